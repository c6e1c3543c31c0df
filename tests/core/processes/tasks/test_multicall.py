"""One call on many nodes."""

import asyncio
from typing import Any

import pytest

from quorate.core import (
    CallTimeout,
    ConfigError,
    NodeDown,
    NotCallable,
    NotConnected,
    ProcessNode,
    RemoteError,
)
from quorate.core.scheduling.call_context import current_process
from tests.core.conftest import Play
from tests.core.nodes import World, run_on


async def by_name(number: int) -> int:
    """Do what the name of the node says."""
    pid = current_process()
    assert pid is not None
    if pid.node.startswith("hangs"):
        await asyncio.Event().wait()
    if pid.node.startswith("raises"):
        raise NotConnected("of the function itself")
    return number


async def others(node: ProcessNode, world: World, *names: str) -> list[ProcessNode]:
    node.export(by_name)
    made = [await world.node(f"{name}@h:{port}", exports=node.exports) for port, name in enumerate(names, 1)]
    for other in made:
        world.join(node, other)
    return made


def test_each_node_has_a_value_a_failure_or_an_unknown_outcome(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        made = await others(node, world, "fine", "raises", "hangs", "hangs-cut", "hangs-deaf")
        fine, raises, late, cut, deaf = made
        bare = await world.node("bare@h:9")
        world.join(node, bare)
        world.wire(deaf, node).paused = True  # not even the start is confirmed
        names = [one.name for one in (*made, bare, node, fine)]
        call = asyncio.ensure_future(node.multicall([*names, "absent@h:8"], by_name, 7, timeout_s=20.0))
        await world.settle()
        world.cut(node, cut)
        world.clock.advance(19.0)
        await world.settle()
        assert not call.done() and len(late.processes()) == len(deaf.processes()) == 1
        world.clock.advance(1.0)
        results = await call
        assert list(results.values.items()) == [(fine.name, 7), (node.name, 7)]
        assert {name: type(error) for name, error in results.failed.items()} == {
            raises.name: RemoteError,
            bare.name: NotCallable,
            "absent@h:8": NotConnected,
        }
        assert {name: type(error) for name, error in results.unknown.items()} == {
            late.name: CallTimeout,
            cut.name: NodeDown,
            deaf.name: CallTimeout,
        }
        await world.settle()
        assert [one.processes() for one in made] == [[]] * 5

    play.one(main)


def test_a_cancelled_caller_leaves_nothing_behind_even_if_a_node_is_silent(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        here, there = await others(node, world, "hangs", "hangs-too")
        world.join(here, there)
        call = asyncio.ensure_future(here.multicall([here.name, there.name], by_name, 7, timeout_s=None))
        await world.settle()
        assert len(here.processes()) == len(there.processes()) == 1
        world.wire(there, here).paused = True
        call.cancel()
        await world.settle()
        assert (here.processes(), there.processes(), here.pending_calls()) == ([], [], 0)

    play.one(main)


def test_the_own_node_is_treated_like_any_other(play: Play) -> None:
    async def main(node: ProcessNode, world: World) -> None:
        with pytest.raises(ConfigError, match="not exported"):
            await node.multicall([node.name], by_name, 7)
        (raises,) = await others(node, world, "raises")
        assert type((await raises.multicall([raises.name], by_name, 7)).failed[raises.name]) is RemoteError
        assert (await node.multicall([], by_name, 7)).values == {}
        with pytest.raises(TypeError, match="not one string"):
            await node.multicall(node.name, by_name, 7)
        members: list[Any] = [{"node": node.name}]
        with pytest.raises(TypeError, match=r"not dict.*one\.node for one in"):
            await node.multicall(members, by_name, 7)
        with pytest.raises(ConfigError, match="'x'"):
            await node.multicall([node.name, "x"], by_name, 7)

    play.one(main)


@pytest.mark.long
def test_a_thousand_nodes_are_called() -> None:
    async def main() -> None:
        world = World()
        node = await world.node()
        names = [one.name for one in await others(node, world, *["fine"] * 1000)]
        assert (await node.multicall(names, by_name, 7)).values == dict.fromkeys(names, 7)
        await world.close()

    run_on("asyncio", main)
