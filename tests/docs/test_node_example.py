"""The example at the head of `help(quorate.Node)` and of `docs/options.md` runs as printed."""

from pathlib import Path

from website.options import node_docstring

from .pages import run


def test_the_example_of_node_runs(tmp_path: Path) -> None:
    example, _ = node_docstring()
    (tmp_path / "example.py").write_text(example)
    assert run("python example.py", tmp_path) == (0, "hello, world\n")
