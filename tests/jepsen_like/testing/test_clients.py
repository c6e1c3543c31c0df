"""Clients record what is known about each operation, and raise what no fault explains."""

import asyncio

import pytest

import quorate
from quorate.jepsen_like import Clients, History, Simulation

calm = quorate.sim_test(seeds=1, nodes=1, faults="none", time_s=3)


class Thrower(quorate.GenServer):
    def throw(self, name: str) -> None:
        raise {"NoQuorum": quorate.NoQuorum, "KeyError": KeyError}[name]("planted")


async def throw_in_server(node: quorate.Node, name: str) -> None:
    await (await node.start(Thrower)).call(Thrower.throw, name)


async def add(node: quorate.Node, a: int, b: int) -> int:
    await asyncio.sleep(1)
    return a + b


async def refuse(node: quorate.Node) -> None:
    raise quorate.NoQuorum("planted")


@calm
async def test_a_result_is_recorded_with_the_name_and_the_arguments(
    clients: Clients, history: History
) -> None:
    assert await clients.insist(add, 1, 2, key="sum") == 3
    assert [(op.type, op.f, op.key, op.value) for op in history] == [
        ("invoke", "add", "sum", [1, 2]),
        ("ok", "add", "sum", 3),
    ]


@calm
async def test_the_death_of_the_node_is_unknown_and_a_dead_node_fails(
    clients: Clients, sim: Simulation
) -> None:
    await clients.insist(add, 1, 2)
    sim.clock.call_later(0.5, sim.kill, "n1")
    died, down = await clients.call(add, 1, 2), await clients.call(add, 1, 2)
    assert (died.type, down.type) == ("info", "fail")
    assert died.process != down.process


@calm
async def test_a_refusal_proves_no_effect_only_outside_of_a_method(clients: Clients) -> None:
    await clients.insist(add, 1, 2)
    assert (await clients.call(refuse)).type == "fail"
    inside = await clients.call(throw_in_server, "NoQuorum")
    assert (inside.type, inside.value) == ("info", {"error": "NoQuorum"})


@calm
async def test_a_bug_in_a_method_is_raised(clients: Clients) -> None:
    await clients.insist(add, 1, 2)
    with pytest.raises(quorate.RemoteError, match="KeyError"):
        await clients.call(throw_in_server, "KeyError")


@calm
async def test_insisting_has_a_limit(clients: Clients) -> None:
    await clients.insist(add, 1, 2)
    with pytest.raises(TimeoutError, match="refuse did not succeed within 1 s: NoQuorum"):
        await clients.insist(refuse, timeout_s=1)


@calm
async def test_clients_repeat_concurrently_until_the_time_is_over(
    clients: Clients, history: History, sim: Simulation
) -> None:
    began_s = sim.now
    await clients.repeat(lambda: clients.call(add, 1, 2), count=2)
    assert sim.now >= began_s + 3
    assert [op.type for op in history][:3] == ["invoke", "invoke", "ok"]
