"""Each row of `tests/PROMISES.md` names a test that exists."""

import re

from tests.docs.pages import ROOT


def test_every_promise_names_a_test_that_exists():
    tables = re.findall(r"\| test \|\n.*\n((?:\|.*\n)+)", (ROOT / "tests/PROMISES.md").read_text())
    rows = "".join(tables).splitlines()
    assert rows
    for row in rows:
        links = re.findall(r"\[`(test_\w+)`\]\(([\w./]+)\)", row)
        assert links, row
        for test, path in links:
            assert f"def {test}(" in (ROOT / "tests" / path).read_text(), test
