"""Links the names in the built pages to their API entries, and gives the entries their full names in the search.

The manual is also read in the repository, and docstrings with `help`. So neither has markup for these links.
"""

import json
import os
import re
from pathlib import Path

ENTRY = re.compile(r'<h\d id="quorate\.([\w.]+)"')
# Headings, links and blocks of code match as a whole, so that the code in them is left alone.
INLINE_CODE = re.compile(r"<(h\d|a|pre)\b.*?</\1>|<code>(?P<text>[^<]+)</code>", re.DOTALL)
# A name, or a call of it: `Ref`, `@quorate.cron`, `await node.drain(30.0)`, `help(quorate.Node)`.
MENTION = re.compile(
    r"help\((quorate\.[\w.]+)\)|(?:await |async with |@)?([\w.]+)(?:\([^()]*\))?(?: as \w+)?"
)
PAGE = re.compile(r"docs/([\w-]+)\.md(#[\w-]+)?")
TITLE = re.compile(r"<h1\b[^>]*>([^<]+)")

# The classes of the variables that the manual uses.
VARIABLES = {
    "box": "Sandbox",
    "claim": "Claim",
    "clients": "jepsen_like.Clients",
    "cluster": "SyncClient",
    "groups": "Groups",
    "nemesis": "jepsen_like.Nemesis",
    "node": "Node",
    "parked": "Parked",
    "ref": "Ref",
    "registry": "Registry",
    "sim": "jepsen_like.Simulation",
    "singletons": "Singletons",
}
# The names that mean the same wherever they stand alone. A bare `run` or `start` may be any method or argument.
BARE_NAMES = """
    Ref.after_save Registry.compare_and_set Registry.lookup Registry.peek Registry.peek_names Registry.register
    Registry.register_many Registry.unregister Registry.whereis Registry.whereis_or_start Singleton.checkpoint
    Singleton.hand_over Singleton.reconcile Singleton.take_over asgi.lifespan jepsen_like.Clients.insist
    jepsen_like.FencedTable jepsen_like.SimpleWorkload jepsen_like.Simulation jepsen_like.simulate
    idempotent on_refused only_one raises reentrant sim_test yields_unsaved
"""
BARE = {name.rpartition(".")[2]: name for name in BARE_NAMES.split()}
FOREIGN = ("evidence.html", "horde.html")  # their bare names are those of workloads and of other libraries


def meanings(name: str, *, within: str, bare: bool) -> list[str]:
    """The entries that a name may mean, the likeliest first. `within` is the entry whose text has the name."""
    if name.startswith("quorate."):
        return [name.removeprefix("quorate.")]
    owner, _, member = name.rpartition(".")
    if variable := VARIABLES.get(owner.removeprefix("node.")):
        return [f"{variable}.{member}"]
    found = [name] if name[0].isupper() else []
    if within and not owner:
        found += [f"{within}.{name}", f"{within.rpartition('.')[0]}.{name}"]
    return [*found, BARE[name]] if bare and name in BARE else found


class Linker:
    """Knows the entries and the pages of a built site."""

    def __init__(self, site: Path) -> None:
        self._site = site
        self._pages = {
            name: page for page in site.glob("api/*.html") for name in ENTRY.findall(page.read_text())
        }

    def link(self, page: Path) -> None:
        within, signature = "", ""

        def linked(found: re.Match[str]) -> str:
            nonlocal within, signature
            if found["text"] is not None:
                is_argument = f'<span class="n">{found["text"]}</span>' in signature
                return found[0] if is_argument else self._link(found["text"], page, within) or found[0]
            if entry := ENTRY.match(found[0]):
                within, signature = entry[1], ""
            elif within and found[1] == "pre" and not signature:
                signature = found[0]
            return found[0]

        page.write_text(INLINE_CODE.sub(linked, page.read_text()))

    def _link(self, text: str, page: Path, within: str) -> str | None:
        if (named := PAGE.fullmatch(text)) and (target := self._site / f"{named[1]}.html").exists():
            title = TITLE.findall(target.read_text())[0]
            return f'<a href="{os.path.relpath(target, page.parent)}{named[2] or ""}">{title}</a>'
        if mention := MENTION.fullmatch(text):
            for name in meanings(mention[1] or mention[2], within=within, bare=page.name not in FOREIGN):
                if name in self._pages and name != within:
                    file = os.path.relpath(self._pages[name], page.parent)
                    return f'<a href="{file}#quorate.{name}"><code>{text}</code></a>'
        return None


def link_names(site: Path) -> None:
    """Link the names in the manual and in the API reference."""
    linker = Linker(site)
    for page in [*site.glob("*.html"), *site.glob("api/*.html")]:
        linker.link(page)


def qualify_search(site: Path) -> None:
    """Call an entry "whereis (Registry)" in the search, because several classes have a `whereis`.

    The search prefers a match at the start of a title, and then the earlier item. So the short names come first.
    """
    file = site / "search.json"
    index = json.loads(file.read_text())
    for item in index["items"]:
        owner, _, name = item["location"].partition("#quorate.")[2].rpartition(".")
        if name:
            item["title"] = f"{name} ({owner})" if owner else name
    index["items"].sort(key=lambda item: len(item["title"].partition(" (")[0]))
    file.write_text(json.dumps(index))
