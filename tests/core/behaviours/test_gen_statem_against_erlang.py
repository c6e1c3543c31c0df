"""Compares our GenStatem with OTP's gen_statem (24 or later): the same machines must react to the same events
alike.

The machines are those of `statem_tables.py`. Erlang runs them in one virtual machine (`tabled_statem.erl`).
We run them here on the simulated event loop. Both write logs of the same form, one list for each machine:

    ["enter", previous, state]   ["event", state, kind, content]   ["terminate", state, reason]
    ["answered", step, value or ["error", value] or "died"]     when a step is over, in the order of the calls

Two differences are mapped. In Erlang, an exception for the caller is a normal reply. When a machine exits,
callers in its mailbox get `NoProcess` here and callers of postponed events get `CalleeExited`; in Erlang both
get the same error. Timeouts that are due at the same instant fire in the order in which they were started, in
both implementations, though Erlang does not promise it.
"""

import asyncio
import json
from collections.abc import Awaitable
from itertools import zip_longest
from pathlib import Path
from typing import Any

import pytest

from quorate.core import (
    EVENT_TIMEOUT,
    STATE_TIMEOUT,
    CalleeExited,
    CallerError,
    Exit,
    From,
    GenStatem,
    NoProcess,
    ProcessNode,
    Ref,
    RemoteError,
)
from tests.core.behaviours.statem_tables import (
    EVENTS_LIMIT,
    KINDS,
    MACHINES,
    Action,
    Reaction,
    Step,
    Table,
    erlang,
    table_of,
)
from tests.core.erlang import act, missing
from tests.core.nodes import World, run_on
from tests.support import ManualClock

Log = list[list[Any]]
SOURCE = Path(__file__).with_name("tabled_statem.erl")
WHICH: dict[str, Any] = {"state": STATE_TIMEOUT, "event": EVENT_TIMEOUT}


class Refusal(Exception):
    """An exception for the caller."""


class Tabled(GenStatem[int]):
    """Does what its table says."""

    def __init__(self, table: Table, log: Log) -> None:
        self.table = table
        self.log = log
        self.handled = 0
        self.waiting: list[From[object]] = []
        self.goto(table.first)
        self.insert(table.start.inserts, 0)
        self.act(table.start.actions, 0)

    def told(self, content: int) -> object:
        return self.event("cast", content)

    def asked(self, content: int) -> object:
        return self.event("call", content)

    def handle_info(self, message: int) -> Any:
        return self.event("info", message)

    def event(self, kind: str, content: int) -> Any:
        return self.slowly(kind, content) if self.table.slow else self.react(kind, content)

    async def slowly(self, kind: str, content: int) -> object:
        await asyncio.sleep(0)
        return self.react(kind, content)

    def react(self, kind: str, content: int) -> object:
        self.handled += 1
        self.log.append(["event", self.state, kind, content])
        reaction = self.table.reaction(self.state, kind, self.handled)
        if reaction.stop is not None:
            self.stop(reaction)
        if reaction.move == "repeat":
            self.repeat_state()
        elif reaction.move != "keep":
            self.goto(reaction.move)
        self.insert(reaction.inserts, 16 * self.handled)
        self.act(reaction.actions, 16 * self.handled)
        self.pay(reaction.pays)
        if kind == "call" and reaction.answer == "early":
            self.reply(self.caller(), self.handled)
        if reaction.postpone:
            self.postpone()
        return self.answer(reaction) if kind == "call" else None

    def answer(self, reaction: Reaction) -> object:
        if reaction.answer == "error":
            raise CallerError(Refusal(self.handled))
        if reaction.answer == "later":
            caller: From[object] = self.caller()
            self.waiting.append(caller)
            return caller.later()
        return self.handled

    def pay(self, pays: bool) -> None:
        if pays:
            for caller in self.waiting:
                self.reply(caller, self.handled)
            self.waiting.clear()

    def stop(self, reaction: Reaction) -> None:
        if reaction.stop == "crash":
            raise ValueError("crash")
        raise Exit(reaction.stop, reply=self.handled) if reaction.farewell else Exit(reaction.stop)

    def insert(self, count: int, label: int) -> None:
        for each in range(count):
            self.next_event(self.event, "internal", label + 8 + each)

    def act(self, actions: tuple[Action, ...], first: int) -> None:
        for label, action in enumerate(actions, first):
            match action.what, action.which:
                case "start", "state":
                    self.state_timeout(action.delay_s, self.event, "state", label)
                case "start", "event":
                    self.event_timeout(action.delay_s, self.event, "event", label)
                case "start", name:
                    self.named_timeout(name, action.delay_s, self.event, name, label)
                case "update", which:
                    self.update_timeout(WHICH.get(which, which), self.event, which, label)
                case _, which:
                    self.cancel_timeout(WHICH.get(which, which))

    def terminate(self, reason: object) -> None:
        self.log.append(["terminate", self.state, "crash" if isinstance(reason, ValueError) else reason])


class Entered(Tabled):
    """The same with enter calls."""

    def handle_enter(self, previous: int) -> Awaitable[object] | None:
        self.log.append(["enter", previous, self.state])
        entering = self.table.entering[self.state]
        if entering.stop is not None:
            raise Exit(entering.stop)
        self.act(entering.actions, 16 * self.handled + 4)
        self.pay(entering.pays)
        return asyncio.sleep(0) if self.table.slow else None


class SettlingClock(ManualClock):
    """A clock on which a machine comes to rest before the next timer fires."""

    async def pass_time(self, seconds: float, turns_each: int = 0) -> None:
        end = self._now + seconds
        while self._fire_next(end):
            await settle()
        self._now = end


async def settle() -> None:
    await asyncio.sleep(0.001)  # in simulated time, which passes when no callback is left


class Player:
    """Runs one machine on our side."""

    def __init__(self, world: World, node: ProcessNode, ref: Ref[Tabled], log: Log) -> None:
        self.world = world
        self.node = node
        self.ref = ref
        self.log = log
        self.calls: dict[int, asyncio.Task[object]] = {}

    async def run(self, steps: tuple[Step, ...]) -> Log:
        await settle()
        for number, step in enumerate(steps):
            if self.ref.pid not in self.node.processes():
                break
            await self.step(number, step)
            await settle()
            self.note_answers()
        log = self.log.copy()
        self.node.exit(self.ref.pid, "killed")
        await settle()
        self.note_answers()
        return log

    async def step(self, number: int, step: Step) -> None:
        match step.what:
            case "cast":
                self.ref.cast(Tabled.told, number)
            case "info":
                self.ref.send(number)
            case "call":
                call = self.ref.within(None).call(Tabled.asked, number)
                self.calls[number] = asyncio.create_task(call)
            case "hold":
                await self.node.sys.suspend(self.ref)
            case "release":
                await self.node.sys.resume(self.ref)
            case _:
                await self.world.clock.pass_time(step.seconds)

    def note_answers(self) -> None:
        for number in [number for number, call in self.calls.items() if call.done()]:
            self.log.append(["answered", number, answer_of(self.calls.pop(number))])


def answer_of(call: asyncio.Task[object]) -> object:
    try:
        return call.result()
    except Refusal as refusal:
        return ["error", *refusal.args]
    except CalleeExited, NoProcess, RemoteError:
        return "died"


def ours(tables: list[Table]) -> list[Log]:
    logs: list[Log] = []

    async def main() -> None:
        world = World()
        world.clock = SettlingClock()
        node = await world.node()
        for table in tables:
            log: Log = []
            ref: Ref[Tabled] = await node.start(Entered if table.enters else Tabled, table, log)
            logs.append(await Player(world, node, ref, log).run(table.steps))
        await world.close()

    run_on("simulation", main)
    return logs


def erlangs(tables: list[Table], folder: Path) -> list[Log]:
    terms = folder / "tables"
    terms.write_text("".join(f"{erlang(table)}.\n" for table in tables))
    logs: list[Log] = json.loads(act(SOURCE, folder, str(terms), str(EVENTS_LIMIT)))
    return logs


def difference(number: int, our: Log, their: Log) -> str:
    pairs = enumerate(zip_longest(our, their))
    first = next(index for index, (ours_, theirs_) in pairs if ours_ != theirs_)
    before, here = our[max(0, first - 6) : first], slice(first, first + 3)
    return f"machine {number}, after {before}: ours {our[here]}, Erlang's {their[here]}"


def has_lost_a_timeout(their: Log) -> bool:
    """Whether OTP has run into its own bug. See `handle_event` in `tabled_statem.erl`."""
    return any(entry[0] == "astray" for entry in their)


@pytest.mark.long
def test_a_machine_does_what_it_does_on_gen_statem_of_erlang(tmp_path: Path) -> None:
    if (why := missing()) is not None:
        pytest.skip(why)
    tables = [table_of(number) for number in range(MACHINES)]
    theirs = erlangs(tables, tmp_path)
    assert [
        difference(number, our, their)
        for number, (our, their) in enumerate(zip(ours(tables), theirs, strict=True))
        if our != their and not has_lost_a_timeout(their)
    ] == []
    assert sum(map(has_lost_a_timeout, theirs)) < MACHINES / 5
    assert {entry[2] for log in theirs for entry in log if entry[0] == "event"} == set(KINDS)
