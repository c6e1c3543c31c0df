"""A node that reaches etcd, but no other node, hands its objects over through the store."""

import asyncio
from contextlib import AsyncExitStack

import pytest

import quorate
from tests import servers
from tests.scenarios.test_isolated_node import Text
from tests.support import run

from .members import Members

COOKIE = "a cookie for tests"


@pytest.mark.long
def test_a_singleton_leaves_a_node_that_refuses_all_links(tmp_path):
    async def main():
        async with Members(tmp_path, 1) as members, AsyncExitStack() as stack:

            async def start(name):
                node = quorate.Node(f"{name}@127.0.0.1", cookie=COOKIE, store=members.address, exports=[Text])
                await (await stack.enter_async_context(node)).ready()
                return node

            owner, name = await start("a"), quorate.Name(Text, "text")
            await (await owner.singletons.get(name, pin=owner.name)).call(Text.add, "a")
            caller, third = await start("b"), await start("c")
            await caller.connect(owner.name)
            lost = asyncio.Event()
            caller.on_nodes(lambda _: caller.is_linked(owner.name) or lost.set())
            for other in (caller, third):
                owner.lowlevel.links.disconnect(other.name)
            await lost.wait()
            assert await (await caller.singleton(name)).within(60).call(Text.add, "b") == "ab"
            assert owner.singletons.isolated

    servers.program("etcd")
    run(main())
