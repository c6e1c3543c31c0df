"""Counts the Python function calls of one operation: `python -m benchmarks calls`. Unlike a time, a count hardly depends on the machine.

A voter and a member run in this process, so a count includes both sides. Each frame that is entered counts, also each resumption
of a coroutine or generator. Frames of this file do not.

The slower the machine, the more of the nodes' timers fire during an operation. So their callbacks do not count. What they cause
later, such as a keepalive, falls into some operations only. So each function counts as often as three of four operations call it.

The rows with a model have three nodes on SQLite, and `CLIENTS` concurrent clients with a key each. They are counted in waves, with
overload control always measuring, as it does on a slow machine. A transfer includes its credit.
"""

import asyncio
import sys
from collections import Counter
from collections.abc import Awaitable, Callable, Mapping
from contextlib import AbstractContextManager, AsyncExitStack
from dataclasses import dataclass
from functools import partial
from itertools import count
from math import inf
from tempfile import TemporaryDirectory
from types import CodeType, FrameType
from typing import Any
from unittest.mock import patch

from pydantic import BaseModel

import quorate
from quorate.core import ProcessConfig, RealClock

from .site import free_ports
from .worker import COOKIE

WARM_UP, OPERATIONS = 30, 80
CLIENTS, IN_A_WAVE, WAVES = 64, 3, 4  # the second: operations of each client
GROWTH = 1.1  # of a recorded count, that the test allows


@dataclass(frozen=True, slots=True)
class Limit:
    recorded: int  # write the new count here when a change shortens the way
    budget: int


LIMITS = {
    "local call to a pid": Limit(recorded=2, budget=2),
    "local call to a singleton": Limit(recorded=15, budget=20),
    "local call to an entity": Limit(recorded=16, budget=24),
    "remote call to a pid": Limit(recorded=42, budget=45),
    "remote call to a singleton": Limit(recorded=65, budget=65),
    "remote call to an entity": Limit(recorded=67, budget=70),
    "write of a Durable, one voter": Limit(recorded=369, budget=400),
    "registration, one voter": Limit(recorded=294, budget=300),
    "routed write with a model": Limit(recorded=179, budget=190),
    "transfer with a model": Limit(recorded=573, budget=550),
}


class Plain(quorate.GenServer):
    def echo(self, value: int) -> int:
        return value


class Cell(quorate.Singleton[None], name="cell"):
    def echo(self, value: int) -> int:
        return value


class Balance(BaseModel):
    cents: int = 0


class Account(quorate.Durable[Balance], name="account"):
    def add(self, amount: int) -> int:
        self.state.cents += amount
        return self.state.cents


class Wallet(quorate.Durable[Balance], name="wallet"):
    def __init__(self, credited: Callable[[], object]) -> None:
        self._credited = credited

    def credit(self) -> int:
        self.state.cents += 1
        self._credited()
        return self.state.cents

    def pay(self, to: int) -> None:
        self.state.cents -= 1
        self.node.entity(Wallet, to).after_save(Wallet.credit)


def uncounted_timers() -> AbstractContextManager[object]:
    """The callbacks of the timers that are set meanwhile run without the profiler."""
    call_later = RealClock.call_later

    def fire(callback: Callable[..., object], *args: object) -> None:
        observe = sys.getprofile()
        sys.setprofile(None)
        try:
            callback(*args)
        finally:
            sys.setprofile(observe)

    def set_timer(clock: RealClock, delay_s: float, *call: object) -> object:
        return call_later(clock, delay_s, fire, *call)

    return patch.object(RealClock, "call_later", set_timer)


async def calls_by_file(
    operation: Callable[[], Awaitable[object]], warm_up: int = WARM_UP, times: int = OPERATIONS
) -> dict[str, int]:
    runs: list[Counter[CodeType]] = []

    def observe(frame: FrameType, event: str, _: object) -> None:
        if event == "call" and frame.f_code.co_filename != __file__:
            runs[-1][frame.f_code] += 1

    for _ in range(warm_up):
        await operation()
    for _ in range(times):
        runs.append(Counter())
        sys.setprofile(observe)
        try:
            await operation()
        finally:
            sys.setprofile(None)
    files = Counter[str]()
    for code in dict.fromkeys(code for run in runs for code in run):
        files[code.co_filename] += sorted(run[code] for run in runs)[times // 4]
    return dict((+files).most_common())


async def counts() -> dict[str, Mapping[str, float]]:
    """Return the calls in each file, for each operation of `LIMITS`."""
    return {**await counts_of_one_client(), **await counts_of_many_clients()}


async def counts_of_many_clients() -> dict[str, dict[str, float]]:
    size, credits, all_credited = CLIENTS * IN_A_WAVE, count(1), asyncio.Event()

    def credited() -> None:
        if next(credits) % size == 0:
            all_credited.set()

    async def write(key: int) -> None:
        for _ in range(IN_A_WAVE):
            await nodes[key % 3].entity(Wallet, key).call(Wallet.credit)

    async def transfer(key: int) -> None:
        for distance in range(1, IN_A_WAVE + 1):
            await nodes[key % 3].entity(Wallet, key).call(Wallet.pay, (key + distance) % CLIENTS)

    async def wave(client: Callable[[int], Awaitable[None]]) -> None:
        all_credited.clear()
        await asyncio.gather(*map(client, range(CLIENTS)), all_credited.wait())

    async def calls_of(client: Callable[[int], Awaitable[None]]) -> dict[str, float]:
        return {
            file: calls / size
            for file, calls in (await calls_by_file(partial(wave, client), 1, WAVES)).items()
        }

    with TemporaryDirectory() as folder, uncounted_timers():
        options: dict[str, Any] = {
            "cookie": COOKIE,
            "store": f"sqlite:///{folder}/store",
            "preset": "wan",
            "processes": ProcessConfig(call_timeout_s=60),
        }
        exports = [quorate.factory(Wallet, credited=credited)]
        nodes = [quorate.Node(f"{name}@127.0.0.1", exports=exports, **options) for name in "abc"]
        async with AsyncExitStack() as stack:
            for node in nodes:
                await stack.enter_async_context(node)
                await node.ready()
                node.lowlevel.kernel.overload.watch(inf)
            return {
                "routed write with a model": await calls_of(write),
                "transfer with a model": await calls_of(transfer),
            }


async def counts_of_one_client() -> dict[str, dict[str, int]]:
    name, numbers = f"voter@127.0.0.1:{free_ports(1)[0]}", count()
    node = partial(quorate.Node, cookie=COOKIE)

    async def register() -> None:
        await voter.registry.register(f"name/{next(numbers)}", await voter.start(Plain))

    with TemporaryDirectory() as folder, uncounted_timers():
        async with (
            node(name, voters=[name], data_dir=folder, exports=[Plain, Cell, Account]) as voter,
            node("member@127.0.0.1", cluster=[name]) as member,
        ):
            await voter.ready()
            await member.ready()
            pid, operations = (await voter.start(Plain)).pid, dict[str, Any]()
            for where, caller in (("local", voter), ("remote", member)):
                singleton = await caller.singleton(quorate.Name(Cell, "cell"))
                operations |= {
                    f"{where} call to a pid": partial(caller.ref(pid, Plain).call, Plain.echo, 1),
                    f"{where} call to a singleton": partial(singleton.call, Cell.echo, 1),
                    f"{where} call to an entity": partial(caller.entity(Cell, "key").call, Cell.echo, 1),
                }
            operations["write of a Durable, one voter"] = partial(
                voter.entity(Account, "key").call, Account.add, 1
            )
            operations["registration, one voter"] = register
            return {title: await calls_by_file(operation) for title, operation in operations.items()}


def show(with_files: bool) -> None:
    for title, files in quorate.run(counts()).items():
        calls, limit = round(sum(files.values())), LIMITS[title]
        verdict = "met" if calls <= limit.budget else "missed"
        print(
            f"{title:30} {calls:4} calls in {len(files):3} files | recorded {limit.recorded:3} | budget {limit.budget:3}, {verdict}"
        )
        if with_files:
            print(
                "    "
                + ", ".join(
                    f"{'/'.join(file.split('/')[-2:])} {round(some, 1)}" for file, some in files.items()
                )
            )
