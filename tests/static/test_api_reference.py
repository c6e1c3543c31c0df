"""The API reference has the public names, links them, and hides nothing that the manual uses."""

import re

import pytest

from tests.docs.pages import DOCS, PAGES
from website import api, internals, links

REFERENCE = (DOCS / "reference.md").read_text()


def test_each_name_in_the_opening_tables_links_to_its_entry():
    pages = api.api_pages(REFERENCE)
    found = re.findall(r"\]\((api/[\w.-]+)#([\w.]+)\)", api.with_linked_tables(REFERENCE))
    assert found.count(("api/names-and-locks.md", "quorate.Registry")) == 2
    for file, name in found:
        assert f"::: {name}\n" in pages[file]


def test_errors_and_the_contents_of_modules_have_one_entry_each():
    topics = api.topics_of(REFERENCE)
    assert {"NameTaken", "ClaimLost"} <= set(topics["Errors"])
    assert "asgi.lifespan" in topics["Integrations"]
    entries = [name for names in topics.values() for name in names]
    assert len({id(api.resolve(name)) for name in entries}) == len(entries)
    assert {*internals.CONSTRUCTORS.split(), *internals.MEMBERS} <= set(entries)


def test_the_manual_uses_no_member_that_the_reference_hides():
    manual = "".join(page.read_text() for page in PAGES if not page.name.startswith("upgrading"))
    for name in internals.MEMBERS:
        used = re.findall(rf"\b{name}\.(\w+)", manual, re.IGNORECASE)
        assert set(used) & set(internals.internal_members(name)) == set(), name


def linked(site, file, html):
    """The page after its names were linked, in a site with a few entries."""
    names = [
        "Claim",
        "run",
        "Node.drain",
        "Node.close",
        "Registry.register",
        "Registry.lookup",
        "Registry.names",
    ]
    (site / "api").mkdir(exist_ok=True)
    (site / "api/one.html").write_text("".join(f'<h2 id="quorate.{name}">{name}</h2>' for name in names))
    (site / "names.html").write_text('<h1 id="names">Names and groups<a></a></h1>')
    (site / file).write_text(html)
    links.link_names(site)
    return (site / file).read_text()


@pytest.mark.parametrize(
    ("text", "entry"),
    [
        ("Claim", "Claim"),
        ("quorate.run", "run"),
        ("help(quorate.Claim)", "Claim"),
        ("register", "Registry.register"),
        ("await node.drain(30.0)", "Node.drain"),
        ("node.registry.names", "Registry.names"),
    ],
)
def test_a_name_in_the_manual_links_to_its_entry(tmp_path, text, entry):
    code = f"<code>{text}</code>"
    assert linked(tmp_path, "page.html", code) == f'<a href="api/one.html#quorate.{entry}">{code}</a>'


def test_headings_links_examples_and_ambiguous_names_are_not_linked(tmp_path):
    html = '<h2><code>Claim</code></h2><a href="x"><code>Claim</code></a><pre><code>Claim</code></pre><code>run</code>'
    assert linked(tmp_path, "page.html", html) == html


def test_the_names_of_other_libraries_are_not_linked(tmp_path):
    html = "<code>register</code><code>Horde.Registry.lookup</code>"
    assert linked(tmp_path, "horde.html", html) == html


def test_a_docstring_links_to_pages_and_to_members_of_its_class_but_not_its_arguments(tmp_path):
    head = '<h3 id="quorate.Node.stop">stop</h3><pre><span class="n">drain</span></pre><code>drain</code>'
    assert linked(tmp_path, "api/two.html", f"{head}<code>close</code><code>docs/names.md</code>") == (
        f'{head}<a href="one.html#quorate.Node.close"><code>close</code></a><a href="../names.html">Names and groups</a>'
    )


def test_the_names_that_the_links_know_exist():
    for name in [*links.VARIABLES.values(), *links.BARE.values()]:
        api.resolve(name)
