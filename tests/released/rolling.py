"""A node for `test_rolling_upgrade.py`, which runs with the code of a release and with the present one.

It appends new words to objects of each kind all the time, and obeys one order from each line of its input.
"""

import asyncio
import itertools
import json
import sys
from dataclasses import dataclass, field

from opentelemetry.sdk.trace import TracerProvider

import quorate
from quorate.integrations.otel import instrument

KEYS = 2  # objects of each kind
CREATED = 18  # singletons for one order


class Words(quorate.Singleton, name="words"):
    """Has its state only in memory, so each move depends on `hand_over`."""

    def take_over(self, state):
        self.words = state or []

    def hand_over(self):
        return self.words

    def add(self, word):
        self.words.append(word)

    def read(self):
        return self.words

    def place(self):
        return self.pid.node


class Named(quorate.GenServer):
    def place(self):
        return self.pid.node


class Entity(Words, name="entity"):
    pass


class Partitioned(Words, name="partitioned"):
    partitioned = True


class Few(Words, name="few"):
    partitioned = 64


@dataclass
class Counts:
    words: quorate.Table[str, int]


# Release 0.7.0 runs these classes without a model, beside nodes that run them with one.
HAS_MODELS = not hasattr(quorate, "StoredState")


class Stored(quorate.Durable[Counts] if HAS_MODELS else quorate.Durable, name="stored"):
    def add(self, word):
        self._words()[word] = self._words().get(word, 0) + 1

    def read(self):
        return [word for word, times in self._words().items() for _ in range(times)]

    def _words(self):
        return self.state.words if HAS_MODELS else self.state["words"]


class Reminded(Stored, name="reminded"):
    """Without a model, a reminder may run twice."""

    async def add(self, word):
        await self.set_reminder(self.ring, word, after_s=1, name=word)

    def ring(self, word):
        self._words()[word] = 1

    async def read(self):
        return None if await self.list_reminders() else super().read()


@dataclass
class Journey:
    under_way: int = 0
    words: list[str] = field(default_factory=list)


class Modelled(quorate.Durable[Journey], name="modelled"):
    """Each word passes a reminder, and the outboxes of two entities."""

    def add(self, word):
        self.state.under_way += 1
        self.set_reminder(self.ring, word, after_s=1, name=word)

    def ring(self, word):
        self.node.entity(Modelled, f"mirror {self.name}").after_save(Modelled.reflect, self.name, word)

    def reflect(self, key, word):
        self.node.entity(Modelled, key).after_save(Modelled.arrive, word)

    def arrive(self, word):
        self.state.under_way -= 1
        self.state.words.append(word)

    def read(self):
        return None if self.state.under_way > 0 else self.state.words


async def settled(kind, ref):
    while (words := await ref.within(60).call(kind.read)) is None:  # noqa: ASYNC110
        await asyncio.sleep(0.1)
    return words


async def objects(node):
    """By a label: the class and a reference."""
    found = {}
    for number in range(KEYS):
        for kind in (Words, Partitioned, Stored):
            name = quorate.Name(kind, f"{kind.__name__}/{number}")
            found[name.key] = kind, await node.singletons.get(name, timeout_s=60)
        for kind in (Entity, Stored, Reminded, Modelled):
            found[f"entity {kind.__name__}/{number}"] = kind, node.entity(kind, number)
    return found


class Caller:
    """Calls one object until it is told to stop."""

    def __init__(self, kind, ref, prefix):
        self.acknowledged = []
        self.stops = False
        self.task = asyncio.create_task(self._call(kind, ref.within(60), prefix))

    async def _call(self, kind, ref, prefix):
        for number in itertools.count():
            if self.stops:
                return
            try:
                await ref.call(kind.add, word := f"{prefix}/{number}")
            except quorate.CallError as error:
                print(f"{word} was not acknowledged: {error}", file=sys.stderr)
            else:
                self.acknowledged.append(word)
            await asyncio.sleep(0.2)


async def create(node, prefix):
    """Each singleton gets its own name as its only word. Returns the names."""

    async def one(key, kind):
        ref = await node.singletons.get(quorate.Name(kind, key), timeout_s=60)
        await ref.within(60).call(Words.add, key)
        return key

    kinds = itertools.islice(itertools.cycle((Words, Partitioned, Few)), CREATED)
    return await asyncio.gather(*(one(f"new {prefix}/{number}", kind) for number, kind in enumerate(kinds)))


async def obey(node, refs, callers, order, target=None):
    match order:
        case "create":
            return await create(node, target)
        case "created":
            names = [one.name for one in node.singletons.status(prefix="new ")]
            return {name: await node.singletons.ref_of(name).within(60).call(Words.read) for name in names}
        case "progress":  # returns when each object has acknowledged further calls
            before = {label: len(caller.acknowledged) for label, caller in callers.items()}
            while any(len(callers[label].acknowledged) < count + 2 for label, count in before.items()):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            return None
        case "move":
            await node.singletons.move("Words/0", target, timeout_s=60)
            async with asyncio.timeout(60):
                while (place := await refs["Words/0"][1].within(60).call(Words.place)) != target:  # noqa: ASYNC110
                    await asyncio.sleep(0.1)
            return place
        case "find":
            named = await node.registry.whereis(quorate.Name(Named, target))
            return await named.within(60).call(Named.place)
        case "finish":
            for caller in callers.values():
                caller.stops = True
            await asyncio.gather(*(caller.task for caller in callers.values()))
            return {label: caller.acknowledged for label, caller in callers.items()}
        case _:
            return {label: await settled(kind, ref) for label, (kind, ref) in refs.items()}


async def main(name, *voters):
    node = quorate.Node(
        name,
        cookie="only-for-this-test",
        voters=voters,
        data_dir=name,
        exports=[Words, Entity, Partitioned, Few, Stored, Reminded, Modelled],
        timing=quorate.Timing(session_ttl_s=30.0, request_s=30.0),  # `Words` would not survive a lost session
    )
    async with node:
        instrument(node, TracerProvider())
        await node.ready(timeout_s=60)
        await node.registry.register(name, await node.start(Named))
        refs = await objects(node)
        callers = {label: Caller(*one, f"{name}/{node.pid.creation}") for label, one in refs.items()}
        print(json.dumps(quorate.__file__), flush=True)
        while order := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await obey(node, refs, callers, *order.split())), flush=True)
        await node.drain(60)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
