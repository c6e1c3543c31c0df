"""Three real nodes of the last release are upgraded one by one, while all call objects of each kind."""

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
def test_nothing_that_was_acknowledged_is_lost_or_repeated(before, tmp_path):
    shutil.copy(Path(__file__).with_name("rolling.py"), tmp_path / "program.py")
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    names = [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]
    nodes, acknowledged = {}, defaultdict(set)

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

    with ExitStack() as running:
        start(before, *names)
        for name in names:
            finish(nodes[name])
            nodes[name].stop()
            start(ROOT, name)
        for node in nodes.values():
            finish(node)
        found = json.loads(nodes[names[0]].ask("read"))

    assert found.keys() == acknowledged.keys()
    for label, words in found.items():
        assert acknowledged[label] - set(words) == set(), f"{label} has lost these"
        assert len(words) == len(set(words)), f"{label} has handled a call twice"
