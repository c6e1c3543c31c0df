"""`python -m website` builds the pages of `docs/` into `build/site`. Any warning is an error.

The pages are plain Markdown that can be read in the repository. This script copies them to `build/docs`, and adds what
only the site needs:

* a page for each file outside of `docs/` that a page links to, such as an example or a test;
* the API reference, from the docstrings of the names that `reference.md` lists;
* a link from each mention of such a name to its entry;
* `llms.txt`, and each page as Markdown beside its HTML.
"""

import os
import re
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from .api import api_pages, with_linked_tables
from .links import link_names, qualify_search

ROOT = Path(__file__).resolve().parents[1]
DOCS, HERE, BUILD = ROOT / "docs", ROOT / "website", ROOT / "build"
STAGED, SITE = BUILD / "docs", BUILD / "site"

CODE_OR_LINK = re.compile(
    r"^```.*?^```|\[(?P<text>(?:[^\[\]]|\[[^\[\]]*\])*)\]\((?P<path>[\w./-]+)(?P<anchor>#[\w-]+)?\)",
    re.MULTILINE | re.DOTALL,
)
TEST = re.compile(r"`(test_\w+)`")
NOT_SEARCHED = "---\nsearch:\n  exclude: true\n---\n\n"


def place_of(file: Path) -> Path:
    """Where a file or a folder of the repository is among the staged pages."""
    if file.is_relative_to(DOCS):
        return STAGED / file.relative_to(DOCS)
    parts = [part.lstrip(".") for part in file.relative_to(ROOT).parts]  # hidden files are not published
    return STAGED.joinpath("source", *parts[:-1], f"{parts[-1].removesuffix('.md')}.md")


def stage(file: Path) -> None:
    """Write the page of a file or a folder, and those of the files that it links to."""
    place = place_of(file)
    if place.exists():
        return
    place.parent.mkdir(parents=True, exist_ok=True)
    place.touch()  # pages link to each other
    if file.is_dir():
        inside = [one for one in sorted(file.iterdir()) if not one.name.startswith(("_", "."))]
        listing = "".join(f"- [{one.name}]({one.name})\n" for one in inside)
        text = f"# `{file.relative_to(ROOT)}/`\n\n{relinked(listing, file, place)}"
    elif file.suffix == ".md":
        text = relinked(file.read_text(), file.parent, place)
    elif file.is_relative_to(DOCS):
        shutil.copyfile(file, place)
        return
    else:
        text = source_page(file)
    place.write_text(text if file.is_relative_to(DOCS) else NOT_SEARCHED + text)


def relinked(text: str, folder: Path, place: Path) -> str:
    """The text of a page in `folder`, with its links as they are seen from `place`."""

    def replace(found: re.Match[str]) -> str:
        if found["path"] is None:
            return found[0]
        target = (folder / found["path"]).resolve()
        if not target.exists():
            sys.exit(f"{place.relative_to(STAGED)} links to {found['path']}, which does not exist")
        stage(target)
        anchor = found["anchor"] or ""
        if (test := TEST.fullmatch(found["text"])) and target.suffix == ".py":
            anchor = f"#{test[1]}"
        return f"[{found['text']}]({os.path.relpath(place_of(target), place.parent)}{anchor})"

    return CODE_OR_LINK.sub(replace, text)


def source_page(file: Path) -> str:
    """A file as a page. Each test in it has an anchor."""
    language = file.suffix.removeprefix(".") or "text"
    page = f"# `{file.relative_to(ROOT)}`\n"
    for part in re.split(r"\n\n(?=(?:@.*\n)*(?:async )?def test_)", file.read_text()):
        for test in re.findall(r"^(?:async )?def (test_\w+)", part, re.MULTILINE):
            page += f'\n<a id="{test}"></a>\n'
        page += f"\n`````{language}\n{part.strip()}\n`````\n"
    return page


def pages(nav: list[dict[str, Any]]) -> Iterator[tuple[str, str]]:
    """The title and the file of each page in a part of the navigation."""
    for entry in nav:
        for title, value in entry.items():
            yield from pages(value) if isinstance(value, list) else [(title, value)]


def llms_txt(project: dict[str, Any]) -> str:
    """An index of the pages for language models, in the format of llmstxt.org."""
    text = f"# {project['site_name']}\n\n> {project['site_description']}\n"
    for section in project["nav"]:
        text += f"\n## {next(iter(section))}\n\n"
        for title, file in pages([section]):
            published = (
                file if (DOCS / file).exists() else file.replace(".md", ".html")
            )  # the API is only HTML
            text += f"- [{title}]({published})\n"
    return text


def main() -> None:
    project = tomllib.loads((HERE / "zensical.toml").read_text())["project"]
    files = [file for _, file in pages(project["nav"])]
    manual = sorted(page.name for page in DOCS.glob("*.md"))
    api = api_pages((DOCS / "reference.md").read_text())
    if differing := set(files) ^ {*manual, *api}:
        sys.exit(
            f"the pages and the navigation in website/zensical.toml differ: {', '.join(sorted(differing))}"
        )

    shutil.rmtree(STAGED, ignore_errors=True)
    for file in manual:
        stage(DOCS / file)
    shutil.copy(HERE / "style.css", STAGED)
    shutil.copy(HERE / "zensical.toml", BUILD)
    markdown = {page.relative_to(STAGED): page.read_text() for page in STAGED.rglob("*.md")}
    (STAGED / "reference.md").write_text(with_linked_tables(markdown[Path("reference.md")]))
    (STAGED / "api").mkdir()
    for file, text in api.items():
        (STAGED / file).write_text(text)

    command = [sys.executable, "-m", "zensical", "build", "--clean", "--strict"]
    if code := subprocess.run(command, cwd=BUILD, check=False).returncode:
        sys.exit(code)
    link_names(SITE)
    qualify_search(SITE)
    for page, text in markdown.items():
        (SITE / page).write_text(text.removeprefix(NOT_SEARCHED))
    (SITE / "llms.txt").write_text(llms_txt(project))
    print("To read the site: python3 -m http.server --bind 127.0.0.1 --directory build/site")


if __name__ == "__main__":
    main()
