"""`--export module:Class` finds classes in this directory and in installed packages, and explains errors."""

import asyncio
import sys
from pathlib import Path

import pytest

from quorate.cli import main
from quorate.cli.failures import DONE, USAGE
from quorate.cli.imports import load_all
from quorate.core import ConfigError, GenServer

CLASSES = """
class Ledger(quorate.GenServer): ...
class Shop(quorate.Application):
    def start(self): ...
policy = quorate.Topology.of("full-mesh")
"""


@pytest.fixture(autouse=True)
def here(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    for module in ("shop_for_test", "broken_for_test", "needy_for_test"):
        monkeypatch.delitem(sys.modules, module, raising=False)
    return tmp_path


def test_a_class_of_the_current_directory_is_found(here: Path) -> None:
    (here / "shop_for_test.py").write_text("class Outer:\n    class Inner: ...\n")
    (found,) = load_all("--export", ["shop_for_test:Outer.Inner"])
    assert found.__qualname__ == "Outer.Inner"


def test_a_class_that_is_installed_is_found() -> None:
    assert load_all("--export", ["quorate.core:GenServer"]) == [GenServer]


@pytest.fixture
def node(here, monkeypatch):
    """Runs `quorate node` with a module of this text, until the node would open. Returns the exit code."""

    async def run(self):
        assert getattr(sys.modules["shop_for_test"], "loop", None) in (None, asyncio.get_running_loop())
        return DONE

    def node(text, option="--export", name="Ledger"):
        (here / "shop_for_test.py").write_text(f"import asyncio, quorate\n{text}\n{CLASSES}")
        return main(["node", option, f"shop_for_test:{name}"])

    monkeypatch.setenv("QUORATE_COOKIE", "only-for-the-tests-of-loading")
    monkeypatch.setattr("quorate.cli.node_command._Serving.run", run)
    return node


@pytest.mark.parametrize(
    ("option", "name"), [("--export", "Ledger"), ("--application", "Shop"), ("--topology", "policy")]
)
def test_a_module_is_imported_while_no_loop_runs(node, option, name) -> None:
    assert node("assert asyncio._get_running_loop() is None", option, name) == DONE


def test_a_module_that_keeps_the_loop_has_that_of_the_node(node) -> None:
    assert node("loop = asyncio.get_event_loop()") == DONE


@pytest.mark.parametrize("run", ["quorate.run", "asyncio.run"])
def test_a_program_that_runs_when_it_is_imported_is_explained(node, run, capsys) -> None:
    assert node(f"async def main(): print('ran')\n{run}(main())") == USAGE
    out, err = capsys.readouterr()
    assert 'if __name__ == "__main__":' in err and not out
    assert asyncio.run(asyncio.sleep(0, "runs again")) == "runs again"


@pytest.mark.parametrize(
    ("text", "complaint"),
    [
        ("shop_for_test", "write it as module:Class"),
        (":Ledger", "write it as module:Class"),
        ("no_such_module_for_test:Ledger", "there is no module 'no_such_module_for_test'"),
        ("needy_for_test:Ledger", "needs a module that is missing: No module named 'also_missing_for_test'"),
        ("broken_for_test:Ledger", "importing broken_for_test failed: ZeroDivisionError"),
        ("shop_for_test:Ledgre", "shop_for_test has no 'Ledgre'"),
    ],
)
def test_what_cannot_be_found_is_a_mistake_that_is_explained(here: Path, text: str, complaint: str) -> None:
    (here / "shop_for_test.py").write_text("class Ledger: ...\n")
    (here / "broken_for_test.py").write_text("1 / 0\n")
    (here / "needy_for_test.py").write_text("import also_missing_for_test\n")
    with pytest.raises(ConfigError, match=complaint):
        load_all("--export", [text])
