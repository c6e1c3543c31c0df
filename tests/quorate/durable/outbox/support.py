"""Accounts that pay each other, on the stage of the contract."""

import asyncio
import functools
import inspect
from dataclasses import dataclass, field

import quorate
from quorate.durable.outbox import control
from quorate.jepsen_like import simulate
from tests.contract.stage import CLIENT, staged, subject_of


class NotWanted(Exception):
    pass


@dataclass
class Book:
    items: list[int | str] = field(default_factory=list)


class Methods:
    def __init__(self, world):
        self.world = vars(world).setdefault("outbox", Seen())

    def take_over(self, state):
        self.world.starts.append(self.name)

    def terminate(self, reason):
        self.world.stops.append(self.name)

    def send(self, to, *items, method="receive"):
        for item in items:
            to.after_save(getattr(type(self), method), item)

    def send_by(self, to, method, item):
        self.send(to, item, method=method)

    def send_and_fail(self, to, item):
        self.send(to, item)
        raise ZeroDivisionError

    async def send_and_retire(self, to, *items):
        self.send(to, *items)
        await self.retire()

    @quorate.raises(NotWanted)
    def receive(self, item):
        self.world.attempts.append((item, quorate.delivery_key()))
        if item in self.world.unwanted:
            raise NotWanted(item)
        if item in self.world.broken:
            raise OSError("the printer is on fire")
        self._add(item)

    async def receive_and_retire(self, item):
        self.receive(item)
        await self.retire()

    async def receive_in_halves(self, item):
        self._add("half")
        await quorate.commit()
        self.receive(item)

    def receive_with_reply(self, item):
        self.caller().reply("early")
        self.receive(item)

    @quorate.reentrant
    async def receive_slowly(self, item):
        self.world.attempts.append((item, quorate.delivery_key()))
        if item in self.world.broken and quorate.delivery_attempt() == 1:
            raise quorate.Retry
        await asyncio.sleep(item)

    def attempt(self):
        try:
            self.world.code(self)
        except Exception as error:  # noqa: BLE001 -- the test looks at it
            return f"{type(error).__name__}: {error}"


class Typed(Methods, quorate.Durable[Book]):
    def _add(self, item):
        self.state.items.append(item)

    def items(self):
        return self.state.items


class Plain(Methods, quorate.Singleton):
    def _add(self, item):
        pass


@quorate.on_refused
def refund(self, refused):
    assert isinstance(refused.error, NotWanted) and refused.method == "receive"
    self._add(f"back {refused.args[0]}")
    if "hook" in self.world.broken:
        raise OSError("the hook has failed")


class Seen:
    def __init__(self):
        self.starts, self.stops, self.attempts = [], [], []
        self.unwanted, self.broken = set(), set()

    @property
    def tried(self):
        return [item for item, _ in self.attempts]


class Pair:
    """A sender `a` and a receiver `b`, to which `to` refers."""

    def __init__(self, stage):
        self.stage, self.sim, self.call = stage, stage.sim, stage.call
        self.a, self.b = stage.subjects
        self.seen = vars(stage.world).setdefault("outbox", Seen())

    async def operator(self, action, *args):
        return await self.sim.start(CLIENT, getattr(control, action)(self.back.within(60), *args))

    async def items(self, one, after_s=2):
        await self.sim.run_for(after_s)
        return await self.call(one, "items")

    async def exists(self, one):
        node = self.sim.node(CLIENT)
        if one.kind == "entity":
            return await self.sim.start(CLIENT, node.entities(one.cls).show(one.key)) is not None
        return node.singletons.status_of(one.key) is not None


def with_pair(receiver=None, **attributes):
    """Make a test of `async def test(pair, ...)`. Its parameter `kind` chooses the objects."""

    def decorate(story):
        @functools.wraps(story)
        def test(**given):
            kind, style = given.get("kind", "entity"), given.get("style", Typed)
            bases = {"A": style, "B": receiver or style}
            subjects = [
                subject_of(kind, type(name, (base,), {}), **attributes) for name, base in bases.items()
            ]

            async def main():
                async with staged(subjects) as stage:
                    pair = Pair(stage)
                    pair.back, pair.to = await stage.each(lambda one: stage.sim.start(CLIENT, stage.ref(one)))
                    await story(pair, **given)

            simulate(main)

        test.__signature__ = inspect.Signature(list(inspect.signature(story).parameters.values())[1:])
        return test

    return decorate
