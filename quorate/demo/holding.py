"""Registers names on a node of the demo, and reports when each of them is held and released.

All processes of a machine read the same clock (`CLOCK_BOOTTIME` on Linux). A claim is reported as held once it is
registered. It is reported as released when its process exits, which is shortly after `Claim.valid()` becomes false. So
no claim is reported as released too early.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Any

from quorate.consensus import NoQuorum, OutcomeUnknown, Overloaded
from quorate.core import Clock, ExitSignal, Pid, Process, sleep
from quorate.node import Node
from quorate.registry import Claim, NameTaken

_AT_ONCE = 64  # concurrent registrations and look-ups
_RETRY_S = 0.02  # between two attempts to take a name


class Witness:
    """Reports to the parent which claims are held. `tell` sends one record."""

    def __init__(self, clock: Clock, tell: Callable[[dict[str, Any]], None]) -> None:
        self._clock = clock
        self._tell = tell
        self._claims: dict[str, Claim] = {}

    def held(self, claim: Claim) -> None:
        name = str(claim.name)
        if self._claims.get(name) is not claim and claim.valid():
            self._claims[name] = claim
            self._tell({"event": "held", "key": name, "fence": claim.fence, "at": self._clock.monotonic()})

    def released(self, name: str, reason: str) -> None:
        claim = self._claims.pop(name, None)
        if claim is not None:
            at = self._clock.monotonic()
            self._tell(
                {
                    "event": "released",
                    "key": name,
                    "fence": claim.fence,
                    "at": at,
                    "reason": reason,
                    "valid": claim.valid(),
                }
            )


async def hold(self: Process, name: str, witness: Witness) -> None:
    """A process that has a name, and waits until it loses it."""
    self.trap_exits = True
    reason = "stopped"
    try:
        signal = await self.receive(ExitSignal)
        reason = type(signal.reason).__name__ if isinstance(signal.reason, Exception) else str(signal.reason)
    finally:
        witness.released(name, reason)


class Holding:
    """Registers and looks up names on one node."""

    def __init__(self, node: Node, witness: Witness) -> None:
        self._node = node
        self._witness = witness
        self._clock = node.runtime.clock

    async def register(self, names: list[str]) -> dict[str, int]:
        """Start and register a process for each name. Returns their fences. Raises the errors of `Registry.register`."""
        fences: dict[str, int] = {}

        async def register_one(name: str) -> None:
            fences[name] = (await self._register(name, self._spawn(name))).fence

        await _for_each(names, register_one)
        return fences

    async def take(self, names: list[str]) -> dict[str, Any]:
        """Register names of other nodes when they are free, `_AT_ONCE` at a time.

        For the first three names, this tries continuously. For the others, it waits until this node's copy of the store
        shows them as free. Returns the fences, and how many registrations were refused because the name was taken.
        """
        fences: dict[str, int] = {}
        refused = 0

        async def take_one(name: str) -> None:
            nonlocal refused
            while name not in names[:3] and self._node.registry.peek(name).value is not None:
                await sleep(self._clock, _RETRY_S)
            pid = self._spawn(name)
            while name not in fences:
                try:
                    fences[name] = (await self._register(name, pid)).fence
                except (NameTaken, NoQuorum, OutcomeUnknown, Overloaded) as error:
                    refused += isinstance(error, NameTaken)
                    await sleep(self._clock, _RETRY_S)

        await _for_each(names, take_one)
        return {"fences": fences, "refused": refused}

    async def lookup(self, names: list[str]) -> dict[str, list[Any]]:
        """Look up names linearizably. Returns a pid and a fence for each registered one."""
        found: dict[str, list[Any]] = {}

        async def look_up_one(name: str) -> None:
            entry = await self._node.registry.lookup(name)
            if entry is not None:
                found[name] = [str(entry.pid), entry.fence]

        await _for_each(names, look_up_one)
        return found

    async def probe(self, name: str, timeout_s: float) -> str:
        """Try to register a new name. Returns the type of the error, or "registered"."""
        pid = self._spawn(name)
        try:
            await self._node.registry.register(name, pid, timeout_s=timeout_s)
        except (NoQuorum, OutcomeUnknown) as error:
            return type(error).__name__
        finally:
            self._node.exit(pid, "kill")
        return "registered"

    def _spawn(self, name: str) -> Pid:
        return self._node.spawn(hold, name, self._witness)

    async def _register(self, name: str, pid: Pid) -> Claim:
        claim = await self._node.registry.register(name, pid)
        self._witness.held(claim)
        return claim


async def _for_each(names: Iterable[str], handle: Callable[[str], Awaitable[None]]) -> None:
    """Call `handle` for each name, with at most `_AT_ONCE` concurrent calls."""
    todo = iter(names)

    async def work() -> None:
        for name in todo:
            await handle(name)

    async with asyncio.TaskGroup() as group:
        for _ in range(_AT_ONCE):
            group.create_task(work())
