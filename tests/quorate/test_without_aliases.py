"""Today's code needs nothing of `aliases.py`.

Its names that warn would fail any test that uses them. These tests are for the silent ones.
"""

import importlib
import subprocess
import sys
from pathlib import Path

import pytest

WITHOUT = """
import sys, types
aliases = sys.modules["quorate.aliases"] = types.ModuleType("quorate.aliases")
for package in ("root", "core", "consensus", "registry", "module", "harness"):
    setattr(aliases, f"install_in_{package}", lambda *_: None)
import quorate.core
assert not hasattr(quorate.core.ProcessNode, "link_up")
"""
ROOT = Path(__file__).parents[2]


def without_aliases(program):
    done = subprocess.run(
        [sys.executable, "-c", WITHOUT + program], capture_output=True, text=True, cwd=ROOT, check=False
    )
    assert done.returncode == 0, done.stdout[-5000:] + done.stderr[-5000:]


@pytest.mark.long
def test_each_module_can_be_imported_and_a_cluster_works_under_faults():
    without_aliases(
        "import importlib\n"
        "from quorate.cli import main\n"
        "from tests.static.test_layout import sources\n"
        "for name in sorted(sources().keys() - {'quorate.__main__'}): importlib.import_module(name)\n"
        "sys.exit(main('jepsen sim --workload bank --nodes 3 --seeds 1 --time 5 --jobs 1'.split()))"
    )


@pytest.mark.parametrize(
    ("module", "names"),
    [
        ("move", "checked_names finish_move move_directory"),
        ("node_config", "NodeConfig STORE_VARIABLE"),
        ("node_name", "own_name"),
        ("node_options", "NodeOptions MAKES_NODE checked_options require_seconds"),
        ("rejoining", "SecondCluster heal"),
        ("runner_node", "runner_node HOST_VARIABLE"),
    ],
)
def test_with_them_a_module_that_has_moved_keeps_its_names(module, names):
    assert set(names.split()) <= vars(importlib.import_module(f"quorate.{module}")).keys()
