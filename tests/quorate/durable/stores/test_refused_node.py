"""The readiness of a node whose database refuses it, or has not replied yet."""

import asyncio
from dataclasses import dataclass

import pytest

import quorate
from quorate.durable.hosting.node_storage import node_storage
from quorate.durable.stores.sqlite import SqliteStates
from quorate.registry.errors import StateUnavailable
from tests.quorate.node_in_thread import free_port
from tests.support import run


@dataclass
class CounterState:
    count: int = 0


class Counter(quorate.Durable[CounterState]):
    def add(self):
        self.state.count = 1


def test_the_probe_fails_until_the_states_of_a_single_node_are_accepted(tmp_path):
    settings = {
        "cookie": "x" * 32,
        "exports": [Counter],
        "states": f"sqlite://{tmp_path}/s.db",
        "preset": "local",
    }

    async def main():
        async with quorate.Node(f"a@127.0.0.1:{await free_port()}", store="memory", **settings) as node:
            await node.ready()
            await node.entity(Counter, 1).call(Counter.add)
        async with quorate.Node(
            f"a@127.0.0.1:{await free_port()}", data_dir=tmp_path / "a", **settings
        ) as node:
            await node.ready()
            tenancy = node_storage(node.singletons).stores.tenancy
            for attempt in (lambda: tenancy.require(b"owner"), lambda: tenancy.probe(write=False)):
                with pytest.raises(StateUnavailable, match="belongs to another cluster"):
                    await attempt()
            assert "belongs to another cluster" in node.health().why
            await tenancy.take()
            await tenancy.probe(write=True)

    run(main())


def test_a_node_is_not_ready_before_the_first_reply_and_ready_waits_for_that(tmp_path):
    async def main():
        replies = asyncio.Event()

        class Slow(SqliteStates):
            async def fence(self, owner):
                await replies.wait()
                return await super().fence(owner)

        name = f"a@127.0.0.1:{await free_port()}"
        async with quorate.Node(
            name, cookie="x" * 32, states=Slow(tmp_path / "s.db"), preset="local"
        ) as node:
            await node.store.get(b"key")
            assert not node.health().ready
            await node.ready()
            assert "has not replied yet" in node.health().why
            replies.set()
            await node.ready()
            assert node.health().ready

    run(main())
