"""The Python function calls of one operation: `python -m benchmarks calls`. Unlike a time, a count hardly depends on the machine.

A voter and a member run in this process, so a count includes both sides. Each resumption of a coroutine counts as a call. A figure is
the least of many operations, because timers add calls to some of them. On a very busy machine they add to all, so the test of
the budgets counts in a simulation.
"""

import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from itertools import count
from tempfile import TemporaryDirectory
from types import FrameType

import quorate
from quorate import Name, Node, Ref

from .etcd import free_ports
from .singletons import COOKIE, Cell, Plain
from .table import Row

WARM_UP, COUNTED = 10, 100  # operations
NOT_COUNTED = ("benchmarks.", "quorate.jepsen_like.")  # modules
BUDGETS = {
    "local call to a singleton": 20,
    "local call to an entity": 24,
    "remote call to a singleton, beyond one to a pid": 20,
    "remote call to an entity, beyond one to a pid": 25,
}


class Account(quorate.Durable):
    def add(self) -> None:
        self.state["count"] = self.state.get("count", 0) + 1


async def function_calls(operation: Callable[[], Awaitable[object]]) -> float:
    """How many functions the operation calls, besides those of the benchmarks and the simulation."""
    counts: list[int] = []

    def observe(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and not frame.f_globals.get("__name__", "").startswith(NOT_COUNTED):
            counts[-1] += 1

    for _ in range(WARM_UP + COUNTED):
        counts.append(0)
        sys.setprofile(observe)
        try:
            await operation()
        finally:
            sys.setprofile(None)
    return min(counts[WARM_UP:])


@asynccontextmanager
async def two_nodes() -> AsyncIterator[tuple[Node, Node]]:
    """A voter that runs all objects, and a member."""
    name = f"voter@127.0.0.1:{free_ports(1)[0]}"
    node = partial(Node, cookie=COOKIE, preset="local")
    with TemporaryDirectory() as folder:
        async with (
            node(name, voters=[name], data_dir=folder, exports=[Cell, Account]) as voter,
            node("member@127.0.0.1", cluster=[name]) as member,
        ):
            await voter.ready(timeout_s=60)
            await member.ready(timeout_s=60)
            yield voter, member


async def of_calls(voter: Node, member: Node) -> dict[str, float]:
    """The counts for calls. They include all keys of `BUDGETS`."""
    pid, found = (await voter.start(Plain)).pid, {}
    for where, node in (("local", voter), ("remote", member)):
        by_pid = found[f"{where} call to a pid"] = await function_calls(
            partial(node.ref(pid, Plain).call, Plain.add)
        )
        refs: dict[str, Ref[Cell]] = {
            "a singleton": await node.singleton(Name(Cell, "cell")),
            "an entity": node.entity(Cell, "key"),
        }
        for what, ref in refs.items():
            calls = found[f"{where} call to {what}"] = await function_calls(partial(ref.call, Cell.add))
            if node is member:
                found[f"remote call to {what}, beyond one to a pid"] = calls - by_pid
    return found


async def of_writes(voter: Node) -> dict[str, float]:
    account, numbers = voter.entity(Account, "key"), count()

    async def register() -> None:
        await voter.registry.register(f"name/{next(numbers)}", await voter.start(Plain))

    return {
        "write of a Durable, one voter": await function_calls(partial(account.call, Account.add)),
        "registration, one voter": await function_calls(register),
    }


def run() -> list[Row]:
    async def counts() -> dict[str, float]:
        async with two_nodes() as (voter, member):
            return await of_calls(voter, member) | await of_writes(voter)

    return [
        Row(
            title,
            "quorate",
            calls,
            "function calls",
            note=f"budget {BUDGETS[title]}" if title in BUDGETS else "",
        )
        for title, calls in (quorate.run(counts()) or {}).items()
    ]
