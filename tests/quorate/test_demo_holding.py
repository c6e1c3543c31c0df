"""A node of the demo takes over hundreds of names without overloading its store."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from quorate import Claim, Node, NoQuorum, OutcomeUnknown, Overloaded, Pid
from quorate.core import RealEntropy, RealNetwork
from quorate.demo.holding import _AT_ONCE, Holding, Witness
from quorate.demo.ports import free_ports
from tests.support import run, turns

NAMES = [f"name/{number}" for number in range(375)]


async def take(before_each: Callable[[str], Awaitable[None]]) -> set[str]:
    """Take all names, and return those that the node then holds. `before_each` precedes each registration."""
    (port,) = await free_ports(RealNetwork(), RealEntropy(), 1)
    async with Node(f"a@127.0.0.1:{port}", cookie="a cookie for tests") as node, asyncio.timeout(60):
        register = node.registry.register

        async def hindered(name: str, pid: Pid) -> Claim:
            await before_each(name)
            return await register(name, pid)

        vars(node.registry)["register"] = hindered
        taken = await Holding(node, Witness(node.runtime.clock, lambda _: None)).take(NAMES)
        return set(taken["fences"])


def test_the_number_of_concurrent_registrations_is_limited() -> None:
    waiting: set[str] = set()
    counts: list[int] = []

    async def delay(name: str) -> None:
        waiting.add(name)
        counts.append(len(waiting))
        await turns()
        waiting.remove(name)

    assert run(take(delay)) == set(NAMES)
    assert max(counts) == _AT_ONCE


@pytest.mark.parametrize("error", [NoQuorum, OutcomeUnknown, Overloaded])
def test_a_registration_is_retried_after_a_transient_error(error: type[Exception]) -> None:
    failed: set[str] = set()

    async def fail_once(name: str) -> None:
        if name not in failed:
            failed.add(name)
            raise error("the store is busy")

    assert run(take(fail_once)) == set(NAMES)
