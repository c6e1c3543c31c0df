"""A part gets what it needs. Only one that uses much of `Site` may have all of it."""

import ast

import pytest

from .test_layout import ROOT, sources

LEAST = 7  # members
MAKER = "quorate.registry.singletons.parts"
NAMES = {"site", "_site"}


def name_of(node: ast.AST) -> str | None:
    return getattr(node, "id", None) or getattr(node, "attr", None)


def has_needless_site(source: str) -> bool:
    """Whether a module takes or keeps a `Site`, and uses few of its members."""
    nodes = list(ast.walk(ast.parse(source)))
    attributes = [one for one in nodes if isinstance(one, ast.Attribute)]
    takes = any(isinstance(one, ast.alias) and one.name == "Site" for one in nodes)
    keeps = any(one.attr in NAMES and isinstance(one.ctx, ast.Store) for one in attributes)
    return (takes or keeps) and len({one.attr for one in attributes if name_of(one.value) in NAMES}) < LEAST


def test_a_part_that_needs_few_members_gets_only_those():
    texts = {name: path.read_text() for name, path in sources().items() if "jepsen_like" not in name}
    assert [
        name for name, text in texts.items() if name != MAKER and "site" in text and has_needless_site(text)
    ] == []


def test_the_folder_of_partitions_does_not_reach_the_site():
    for path in (ROOT / "registry/partitions").glob("*.py"):
        assert {*NAMES, "Site"}.isdisjoint(map(name_of, ast.walk(ast.parse(path.read_text())))), path


@pytest.mark.parametrize("source", ["from .site import Site\nsite.clock", "self._site = host.site"])
def test_the_rule_finds_a_needless_site(source):
    assert has_needless_site(source)
