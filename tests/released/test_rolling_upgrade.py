"""Three real nodes of the last release are upgraded one by one, while all create singletons, and call objects of each kind."""

import json
import shutil
from collections import defaultdict
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import pytest

from .code import LAST, ROOT, Running, node_names, source_of


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.timeout(300)
def test_nothing_that_was_acknowledged_is_lost_or_repeated(tmp_path, tmp_path_factory):
    shutil.copy(Path(__file__).with_name("rolling.py"), tmp_path / "program.py")
    names = node_names("abc")
    nodes, acknowledged, created = {}, defaultdict(set), []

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
        start(source_of(LAST, tmp_path_factory), *names)
        for name in names:
            finish(nodes[name])
            nodes[name].stop()
            start(ROOT, name)
            with ThreadPoolExecutor(len(nodes)) as threads:
                orders = [threads.submit(node.ask, f"create {name}/{by}") for by, node in nodes.items()]
            created += [key for order in orders for key in json.loads(order.result())]
            other = names[names.index(name) - 1]
            for target in (name, other):
                assert json.loads(nodes[other].ask(f"move {target}")) == target
                assert json.loads(nodes[name if target == other else other].ask(f"find {target}")) == target
        for node in nodes.values():
            finish(node)
        found = json.loads(nodes[names[0]].ask("read"))
        assert json.loads(nodes[names[0]].ask("created")) == {key: [key] for key in created}

    assert found.keys() == acknowledged.keys()
    for label, words in found.items():
        assert acknowledged[label] - set(words) == set(), f"{label} has lost these"
        assert len(words) == len(set(words)), f"{label} has handled a call twice"
