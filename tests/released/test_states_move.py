"""Three real workers of 0.3.0 are upgraded one by one. Then their states move to tables, under calls, and with two kills.

For a large run: `MOVE_ENTITIES=100000 MOVE_STORE=postgres pytest -s tests/released/test_states_move.py`.
"""

import asyncio
import json
import os
import shutil
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

from quorate.cli import main as command
from quorate.core import RealEntropy, RealNetwork
from tests import servers
from tests.ports import free_ports
from tests.quorate import test_upgrade
from tests.quorate.test_upgrade import ROOT, Running
from tests.registry.states import test_databases

ENTITIES = int(os.environ.get("MOVE_ENTITIES", "60"))
STORE = os.environ.get("MOVE_STORE", "sqlite")

before = test_upgrade.before


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(300 + ENTITIES // 30)
@pytest.mark.parametrize("before", [test_upgrade.LAST], indirect=True)
def test_an_upgraded_cluster_moves_its_states_and_loses_nothing(before, tmp_path):
    shutil.copy(Path(__file__).with_name("accounts.py"), tmp_path / "program.py")
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    a, b, c = (f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True))
    nodes = {}

    def start(source, *names):
        for name in names:
            nodes[name] = Running(name, [store], source, tmp_path)
            running.callback(nodes[name].kill)
        for name in names:
            assert Path(json.loads(nodes[name].line())).is_relative_to(source)
            nodes[name].ask("call")

    def upgrade(name):
        nodes[name].stop()
        start(ROOT, name)

    with servers.folder() as folder, ExitStack() as running:
        store = test_databases.start(STORE, folder, running)
        move = ["states", "move", "tables", "--store", store]
        program = [sys.executable, "-m", "quorate", *move]
        start(before, a, b, c)
        nodes[a].ask(f"fill {ENTITIES}")
        upgrade(a)
        upgrade(b)
        refused = subprocess.run(program, capture_output=True, text=True, cwd=ROOT, check=False)
        assert refused.returncode == 1
        assert f"runs on {c}. Upgrade or stop" in refused.stderr
        upgrade(c)

        nodes[a].ask("doom")  # it is the oldest member, which ends the phases
        first = running.enter_context(subprocess.Popen(program, stderr=subprocess.PIPE, text=True, cwd=ROOT))
        running.callback(first.kill)
        assert "the move is under way" in first.stderr.readline()
        with pytest.raises(AssertionError, match="has ended"):
            nodes[a].line()
        first.kill()
        start(ROOT, a)
        assert command(move) == 0

        for node in nodes.values():
            node.ask("call")
            node.ask("rest")
        nodes[a].ask("carried")
        assert json.loads(nodes[c].ask(f"lost {ENTITIES}")) == []
        acknowledged = set((tmp_path / "acknowledged").read_text().split())
        for added, rung in json.loads(nodes[a].ask("words")):
            assert acknowledged <= set(added) <= set(rung)
