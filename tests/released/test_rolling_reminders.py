"""Three real nodes of 0.3.0 are upgraded one by one, while all set reminders, and one class gains its model."""

import asyncio
import json
import shutil
from collections import defaultdict
from contextlib import ExitStack
from pathlib import Path

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.quorate import test_upgrade
from tests.quorate.test_upgrade import ROOT, Running

before = test_upgrade.before


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(300)
@pytest.mark.parametrize("before", [test_upgrade.LAST], indirect=True)
def test_each_reminder_runs_and_the_log_warns_of_old_owners(before, tmp_path):
    shutil.copy(Path(__file__).with_name("rolling.py"), tmp_path)
    shutil.copy(Path(__file__).with_name("reminding.py"), tmp_path / "program.py")
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    names = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]
    nodes, acknowledged, log = {}, defaultdict(set), tmp_path / "warnings.log"

    def start(source, *some):
        for name in some:
            nodes[name] = Running(name, names, source, tmp_path)
            running.callback(nodes[name].kill)
        for name in some:
            assert Path(json.loads(nodes[name].line())).is_relative_to(source)
        for node in nodes.values():
            node.ask("progress")

    def finish(node):
        for label, words in json.loads(node.ask("finish")).items():
            acknowledged[label].update(words)

    def upgrade(name):
        finish(nodes[name])
        nodes[name].stop()
        start(ROOT, name)

    with ExitStack() as running:
        start(before, *names)
        upgrade(names[0])
        nodes[names[0]].ask("take")
        while "gaining uses after_save, or reminders with a model" not in log.read_text():
            nodes[names[0]].ask("progress")
        nodes[names[2]].ask("take")  # back to an old node
        upgrade(names[1])
        upgrade(names[2])
        for node in nodes.values():
            finish(node)
        found = {}
        while not found or any(one["waiting"] for one in found.values()):
            found = json.loads(nodes[names[0]].ask("read"))

    assert "unchanged uses" not in log.read_text()
    for label, one in found.items():
        assert acknowledged[label] <= set(one["added"]) <= set(one["rung"]), label
        assert len(one["added"]) == len(set(one["added"])), label
