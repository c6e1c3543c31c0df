"""Code that drops the coroutine of a checkpoint, a reminder or a retirement fails, so nothing unsaved is acknowledged."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

import pytest

import quorate

CURE = r"has not awaited (self\.\w+)\(\) in test_forgotten_await\.py:\d+.*`await \1\(\.\.\.\)`"


class Forgetful:
    """The methods of each kind of object."""

    def in_def(self: Any) -> None:
        self.checkpoint(1)

    async def before_await(self: Any) -> None:
        self.checkpoint(1)
        await asyncio.sleep(1)

    def in_list(self: Any) -> None:
        _kept = [self.checkpoint(number) for number in (1, 2)]

    @quorate.reentrant
    async def reentrantly(self: Any) -> None:
        self.checkpoint(1)

    @quorate.raises(KeyError)
    def before_declared_error(self: Any) -> None:
        self.checkpoint(1)
        raise KeyError

    def before_exit(self: Any) -> None:
        self.checkpoint(1)
        raise quorate.Exit("normal", reply=1)

    def before_early_reply(self: Any) -> None:
        self.checkpoint(1)
        self.caller().reply(1)

    async def items(self: Any) -> AsyncIterator[int]:
        self.checkpoint(1)
        yield 1

    def by_return(self: Any) -> object:
        return self.checkpoint(1)

    def in_task(self: Any) -> None:
        self.saving = asyncio.create_task(self.checkpoint(1))

    async def in_cancelled_task(self: Any) -> None:
        saving = asyncio.create_task(self.checkpoint(1))
        saving.cancel()
        with suppress(asyncio.CancelledError):
            await saving

    async def remind_of(self: Any, method: str) -> None:
        await self.set_reminder(getattr(self, method), after_s=1)

    async def reminders(self: Any) -> list[str]:
        return list(await self.list_reminders())


class Plain(Forgetful, quorate.Singleton[int], name="plain"):
    def take_over(self, state: int | None) -> None:
        self.count = state or 0

    def set(self) -> None:
        self.count = 7
        self.set_reminder(self.get, after_s=1)

    def cancel(self) -> None:
        self.cancel_reminder(self.get)

    def end(self) -> None:
        self.retire()

    def get(self) -> int:
        return self.count


class Copied(Plain, name="copied"):
    def hand_over(self) -> int:
        return self.count


@dataclass
class Count:
    count: int = 0


class Modelled(Forgetful, quorate.Durable[Count], name="modelled"):
    def take_over(self, state: object) -> None: ...

    def set(self) -> None:
        self.state.count = 7
        self.checkpoint(1)

    def get(self) -> int:
        return self.state.count


KINDS = [Plain, Copied, Modelled]
DROPS = [
    "in_def",
    "before_await",
    "in_list",
    "reentrantly",
    "before_declared_error",
    "before_exit",
    "before_early_reply",
]


@pytest.mark.parametrize("kind", KINDS)
def test_the_message_fails_and_is_undone(kind: Any) -> None:
    with quorate.Sandbox(kind) as box:
        one = box.entity(kind, 1)
        for method in [*DROPS, "set", *(["cancel", "end"] if issubclass(kind, Plain) else [])]:
            with pytest.raises(quorate.RemoteError, match=CURE):
                one.call(getattr(kind, method))
        with pytest.raises(quorate.RemoteError, match=CURE):
            next(iter(one.stream(kind.items)))
        assert one.call(kind.get) == (kind is Copied)  # its checkpoints begin at their calls


@pytest.mark.parametrize("kind", KINDS)
def test_a_coroutine_that_is_passed_on_is_not_dropped(kind: Any) -> None:
    with quorate.Sandbox(kind) as box:
        for method in (kind.by_return, kind.in_task, kind.in_cancelled_task, kind.get):
            box.entity(kind, 1).call(method)


@pytest.mark.parametrize("kind", [Plain, Modelled])
def test_a_reminder_stays_due(kind: Any) -> None:
    with quorate.Sandbox(kind) as box:
        box.entity(kind, 1).call(kind.remind_of, "in_def")
        box.advance(2)
        assert box.entity(kind, 1).call(kind.reminders) == ["in_def"]
        assert "has not awaited self.checkpoint()" in box.problems()[0]


class Starts(Plain, name="starts"):
    def take_over(self, state: int | None) -> None:
        self.set_reminder(self.get, every_s=1)


class Runs(Plain, name="runs"):
    async def run(self) -> None:
        await self.checkpoint(1)
        while not self.count:  # only at the first start
            self.checkpoint(1)
            await asyncio.sleep(1)


class Works(Plain, name="works"):
    @quorate.every(2)
    async def job(self) -> None:
        await self.checkpoint(1)
        if not self.count:  # only before the first restart
            self.checkpoint(1)


class Ends(Plain, name="ends"):
    idle_after_s = 1

    def terminate(self, reason: object) -> None:
        self.checkpoint(1)


def test_a_start_fails() -> None:
    with quorate.Sandbox(Starts) as box, pytest.raises(quorate.DoesNotStart, match=CURE):
        box.entity(Starts, 1).call(Starts.get)


@pytest.mark.parametrize("kind", [Runs, Works])
def test_a_loop_or_a_job_fails(kind: Any) -> None:
    with quorate.Sandbox(kind) as box:
        box.singleton(quorate.Name(kind, "one"))
        box.advance(4)
        assert "has not awaited self.checkpoint()" in box.problems()[0]
        box.advance(10)
        assert box.problems() == []


def test_terminate_is_reported() -> None:
    with quorate.Sandbox(Ends) as box:
        box.entity(Ends, 1).call(Ends.get)
        box.advance(5)
        assert "has not awaited self.checkpoint()" in box.problems()[0]
