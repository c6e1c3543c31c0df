"""The rules for partitions do not depend on `Site`, which is what all shards of a node share."""

import ast

from .test_layout import ROOT

NAMES = {"site", "_site"}


def name_of(node: ast.AST) -> str | None:
    return getattr(node, "id", None) or getattr(node, "attr", None)


def test_the_folder_of_partitions_does_not_reach_the_site():
    for path in (ROOT / "registry/singletons/partitions").glob("*.py"):
        assert {*NAMES, "Site"}.isdisjoint(map(name_of, ast.walk(ast.parse(path.read_text())))), path
