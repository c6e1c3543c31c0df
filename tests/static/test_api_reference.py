"""The API reference has the public names, links them, and hides nothing that the manual uses."""

import re

from tests.docs.pages import DOCS, PAGES
from website import api, internals

REFERENCE = (DOCS / "reference.md").read_text()


def test_each_name_in_the_opening_tables_links_to_its_entry():
    pages = api.api_pages(REFERENCE)
    links = re.findall(r"\]\((api/[\w.-]+)#([\w.]+)\)", api.with_linked_tables(REFERENCE))
    assert links.count(("api/names-and-locks.md", "quorate.Registry")) == 2
    for file, name in links:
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


def test_names_in_docstrings_are_linked_but_not_in_headings_links_or_examples(tmp_path):
    unchanged = (
        '<h2 id="quorate.Claim"><code>Claim</code></h2><h2 id="quorate.run">run</h2>'
        '<a href="x"><code>Claim</code></a><pre><code>Claim</code></pre><code>run</code>'
    )
    (tmp_path / "names.html").touch()
    page = tmp_path / "api" / "one.html"
    page.parent.mkdir()
    page.write_text(f"{unchanged}<code>Claim</code><code>docs/names.md</code>")
    api.link_docstrings(tmp_path)
    assert page.read_text() == (
        f'{unchanged}<a href="one.html#quorate.Claim"><code>Claim</code></a>'
        '<a href="../names.html"><code>docs/names.md</code></a>'
    )
