"""A node for `test_rolling_upgrade.py`, which runs with the code of a release and with the present one.

It appends new words to objects of each kind all the time, and obeys one order from each line of its input.
"""

import asyncio
import itertools
import json
import sys

import quorate

KEYS = 4  # objects of each kind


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


class Entity(Words, name="entity"):
    pass


class Partitioned(Words, name="partitioned"):
    partitioned = True


class Stored(quorate.Durable, name="stored"):
    def add(self, word):
        self.state["words"][word] = self.state["words"].get(word, 0) + 1

    def read(self):
        return [word for word, times in self.state["words"].items() for _ in range(times)]


async def objects(node):
    """By a label: the class and a reference."""
    found = {}
    for number in range(KEYS):
        for kind in (Words, Partitioned, Stored):
            name = quorate.Name(kind, f"{kind.__name__}/{number}")
            found[name.key] = kind, await node.singletons.get(name, timeout_s=60)
        for kind in (Entity, Stored):
            found[f"entity {kind.__name__}/{number}"] = kind, node.entity(kind, number)
    return found


class Caller:
    """Calls one object until it is told to stop."""

    def __init__(self, kind, ref, prefix, pause_s=0.05):
        self.pause_s = pause_s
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
            await asyncio.sleep(self.pause_s)


async def obey(order, refs, callers):
    match order:
        case "progress":  # returns when each object has acknowledged further calls
            before = {label: len(caller.acknowledged) for label, caller in callers.items()}
            while any(len(callers[label].acknowledged) < count + 2 for label, count in before.items()):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
            return None
        case "finish":
            for caller in callers.values():
                caller.stops = True
            await asyncio.gather(*(caller.task for caller in callers.values()))
            return {label: caller.acknowledged for label, caller in callers.items()}
        case _:
            return {label: await ref.within(60).call(kind.read) for label, (kind, ref) in refs.items()}


async def main(name, *voters):
    node = quorate.Node(
        name,
        cookie="only-for-this-test",
        voters=voters,
        data_dir=name,
        exports=[Words, Entity, Partitioned, Stored],
    )
    async with node:
        await node.ready(timeout_s=60)
        refs = await objects(node)
        callers = {label: Caller(*one, f"{name}/{node.creation}") for label, one in refs.items()}
        print(json.dumps(quorate.__file__), flush=True)
        while order := await asyncio.to_thread(sys.stdin.readline):
            print(json.dumps(await obey(order.strip(), refs, callers)), flush=True)
        await node.drain(60)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
