"""The layout of the library: imports without cycles."""

import ast
from pathlib import Path

ROOT = Path(__file__).parents[2]
FOLDERS = ("core", "hashing", "consensus", "registry", "jepsen_like", "quorate")


def sources() -> dict[str, Path]:
    """The files by the names of their modules. (The links in `quorate/` are left out.)"""
    found = {}
    for folder in FOLDERS:
        for path in sorted((ROOT / folder).rglob("*.py")):
            parts = path.relative_to(ROOT).with_suffix("").parts
            if folder != "quorate":
                parts = ("quorate", *parts)
            if not any(parent.is_symlink() for parent in path.parents):
                found[".".join(parts).removesuffix(".__init__")] = path
    return found


def imports(name: str, path: Path, modules: dict[str, Path]) -> set[str]:
    """The modules of ours that a file imports, also those for the type checker alone."""
    found = set()
    package = name if path.name == "__init__.py" else name.rpartition(".")[0]
    for node in ast.walk(ast.parse(path.read_text())):
        if isinstance(node, ast.ImportFrom):
            base = node.module or ""
            if node.level:
                above = package.split(".")[: len(package.split(".")) - node.level + 1]
                base = ".".join([*above, *filter(None, [node.module])])
            for alias in node.names:
                found.add(f"{base}.{alias.name}" if f"{base}.{alias.name}" in modules else base)
    return {module for module in found if module in modules and module != name}


def cycles(graph: dict[str, set[str]]) -> list[list[str]]:
    """The strongly connected components of more than one module (Tarjan)."""
    order: dict[str, int] = {}
    low: dict[str, int] = {}
    stack: list[str] = []
    found: list[list[str]] = []

    def visit(name: str) -> None:
        order[name] = low[name] = len(order)
        stack.append(name)
        for other in sorted(graph[name]):
            if other not in order:
                visit(other)
                low[name] = min(low[name], low[other])
            elif other in stack:
                low[name] = min(low[name], order[other])
        if low[name] == order[name]:
            component = stack[stack.index(name) :]
            del stack[stack.index(name) :]
            if len(component) > 1:
                found.append(sorted(component))

    for name in sorted(graph):
        if name not in order:
            visit(name)
    return found


def test_one_import_cycle_is_left() -> None:
    """A table and its rows: each process knows the kernel of its node."""
    modules = sources()
    files = {name: path for name, path in modules.items() if path.name != "__init__.py"}
    graph = {name: imports(name, path, modules) & set(files) for name, path in files.items()}
    graph["quorate.registry.objects.singleton"].remove("quorate.node")  # only for the type of `self.node`
    assert cycles(graph) == [["quorate.core.processes.cell", "quorate.core.processes.kernel"]]
