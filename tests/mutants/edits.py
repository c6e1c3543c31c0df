"""The small mechanical edits that can be made to the functions of a module, and a random sample of them."""

import ast
import copy
import random
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

OTHER_COMPARISON: dict[type[ast.cmpop], type[ast.cmpop]] = {
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
}


@dataclass(frozen=True, slots=True)
class Edit:
    """Replaces `node`, a part of `file`, with the code `new`."""

    file: Path
    node: ast.expr | ast.stmt
    new: str

    def __str__(self) -> str:
        return f"{self.file}:{self.node.lineno}: {ast.unparse(self.node)}  ->  {self.new}"

    def applied_to(self, source: str) -> str:
        node = self.node
        assert node.end_lineno is not None
        lines = source.encode().splitlines(keepends=True)  # columns count bytes
        before = [*lines[: node.lineno - 1], lines[node.lineno - 1][: node.col_offset]]
        after = [lines[node.end_lineno - 1][node.end_col_offset :], *lines[node.end_lineno :]]
        new = f"({self.new})" if isinstance(node, ast.expr) else self.new
        return b"".join([*before, new.encode(), *after]).decode()


def draw(files: Iterable[Path], count: int, seed: int) -> list[Edit]:
    """Returns at most `count` edits, each as likely as any other. The same sources and seed give the same edits."""
    edits = [edit for file in sorted(set(files)) for edit in edits_of(file)]
    return random.Random(seed).sample(edits, min(count, len(edits)))


def edits_of(file: Path) -> Iterator[Edit]:
    for node in _code(ast.parse(file.read_text()), in_function=False):
        match node:
            case ast.If(test) | ast.IfExp(test) | ast.While(test):
                yield Edit(file, test, ast.unparse(ast.UnaryOp(ast.Not(), test)))
            case ast.Compare(ops=[first, *others]):
                changed = copy.copy(node)
                changed.ops = [OTHER_COMPARISON[type(first)](), *others]
                yield Edit(file, node, ast.unparse(changed))
            case ast.BoolOp(operator, values):
                other = ast.Or() if isinstance(operator, ast.And) else ast.And()
                yield Edit(file, node, ast.unparse(ast.BoolOp(other, values)))
            case ast.Constant(bool(value)):
                yield Edit(file, node, str(not value))
            case ast.stmt() if _can_be_dropped(node):
                yield Edit(file, node, "pass")


def _code(parent: ast.AST, *, in_function: bool) -> Iterator[ast.AST]:
    """Yields the nodes inside functions, except those of assertions."""
    in_function = in_function or isinstance(parent, ast.FunctionDef | ast.AsyncFunctionDef)
    for node in ast.iter_child_nodes(parent):
        if isinstance(node, ast.Assert):
            continue
        if in_function:
            yield node
        yield from _code(node, in_function=in_function)


def _can_be_dropped(statement: ast.stmt) -> bool:
    """Assignments to local names stay, because any test would catch the `NameError`."""
    match statement:
        case ast.Expr(ast.Call() | ast.Await()) | ast.Assign([ast.Attribute() | ast.Subscript()]):
            return True
        case _:
            return isinstance(statement, ast.AugAssign | ast.Delete | ast.Raise | ast.Break | ast.Continue)
