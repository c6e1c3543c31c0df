"""A missing store is never a new, empty cluster: the node is refused, with a cure that works."""

from dataclasses import dataclass
from pathlib import Path

import pytest

import quorate
from quorate import ConfigError, Node
from quorate.asgi import lifespan
from tests.support import run

NAME, COOKIE = "a@127.0.0.1", "only for these tests"


@dataclass
class Count:
    n: int = 0


class Counter(quorate.Durable[Count], name="counter"):
    def add(self):
        self.state.n += 1
        return self.state.n


@quorate.every(60)
async def job(): ...


class Plain(quorate.GenServer):
    pass


def count(*name, **options):
    async def main():
        async with Node(*name, exports=[Counter], **options) as node:
            return await node.entity(Counter, "ada").within(60).call(Counter.add)

    return run(main())


@pytest.fixture(autouse=True)
def in_a_folder(tmp_path, monkeypatch):
    monkeypatch.delenv("QUORATE_STORE", raising=False)
    monkeypatch.setenv("HOME", str(tmp_path))
    (folder := tmp_path / "release #1 100%").mkdir()
    monkeypatch.chdir(folder)


@pytest.mark.parametrize("store", [None, "raft"])
@pytest.mark.parametrize("exported", [Counter, job, quorate.factory(Counter)])
def test_a_node_with_objects_needs_a_store(exported, store):
    with pytest.raises(ConfigError, match=r'would forget .* store="memory"'):
        Node(NAME, cookie=COOKIE, store=store, exports=[exported])


def test_a_node_without_a_store_has_processes_but_refuses_a_later_object():
    node = Node(NAME, cookie=COOKIE, exports=[Plain, Count])
    with pytest.raises(ConfigError, match="would forget counter"):
        node.export(Counter)


def test_memory_may_be_asked_for():
    assert count(NAME, cookie=COOKIE, store="memory") == 1


@pytest.mark.parametrize("begin", [lifespan, quorate.start])
def test_a_worker_needs_a_store_even_for_its_locks(begin):
    with pytest.raises(ConfigError, match="each worker would be a cluster of its own"):
        begin(name=NAME, cookie=COOKIE)


def test_a_node_with_a_name_reads_the_variable(tmp_path, monkeypatch):
    monkeypatch.setenv("QUORATE_STORE", f"sqlite://{tmp_path}/quorate.db")
    assert [count(NAME), count(NAME)] == [1, 2]


def test_the_variable_never_replaces_the_built_in_store(tmp_path, monkeypatch):
    monkeypatch.setenv("QUORATE_STORE", f"sqlite://{tmp_path}/quorate.db")
    name, options = f"{NAME}:9101", {"cookie": COOKIE, "data_dir": "data"}
    with pytest.raises(ConfigError, match='store="raft"'):
        Node(name, **options)
    for node in (
        Node(name, store="raft", **options),
        Node(name, voters=[name], **options),
        Node(NAME, cookie=COOKIE, cluster=[name]),
    ):
        assert node._settings.setup.engine == "raft"


@pytest.mark.parametrize("given", ["sqlite://q.db", "sqlite+aiosqlite:///q.db", Path("q.db")])
@pytest.mark.parametrize("what", ["store", "states"])
def test_a_relative_path_is_refused_with_the_absolute_one(what, given, tmp_path, monkeypatch):
    options = {"store": tmp_path / "store.db"}
    with pytest.raises(ConfigError, match="relative path") as raised:
        count(**options | {what: given})
    assert not [*Path().iterdir()]
    assert count(**options | {what: Path("q.db").absolute()}) == 1
    monkeypatch.chdir(tmp_path)
    assert count(**options | {what: str(raised.value).rpartition(" ")[2]}) == 2
