"""A node for `test_rolling_reminders.py`. Each word reaches its object's state through a reminder.

`Unchanged` is the same under both releases. `Gaining` has a model as soon as the library knows models.
"""

import asyncio
import json
import logging
import sys
from dataclasses import dataclass, field

import rolling

import quorate

HAS_MODELS = hasattr(quorate, "transaction")


@dataclass
class Words:
    added: list[str] = field(default_factory=list)
    rung: list[str] = field(default_factory=list)


class Reminding:
    async def add(self, word):
        await self.set_reminder(self.ring, word, after_s=2, name=word)
        self._append("added", word)

    def ring(self, word):
        self._append("rung", word)

    async def read(self):
        return {
            "waiting": len(await self.list_reminders()),
            "added": self._all("added"),
            "rung": self._all("rung"),
        }

    def _all(self, name):
        return getattr(self.state, name) if isinstance(self.state, Words) else self.state.get(name, [])

    def _append(self, name, word):
        if isinstance(self.state, Words):
            self._all(name).append(word)
        else:
            self.state[name] = [*self._all(name), word]


class Unchanged(Reminding, quorate.Durable, name="unchanged"):
    pass


class Gaining(Reminding, quorate.Durable[Words] if HAS_MODELS else quorate.Durable, name="gaining"):
    pass


async def main(name, *voters):
    logging.basicConfig(filename="warnings.log", format=f"%(asctime)s {name} %(message)s")
    place = {"voters": voters, "data_dir": name}
    async with quorate.Node(name, cookie="only-for-this-test", exports=[Unchanged, Gaining], **place) as node:
        await node.ready(timeout_s=60)
        refs = {}
        for kind in (Unchanged, Gaining):
            refs[kind.__name__] = (
                kind,
                await node.singletons.get(quorate.Name(kind, kind.__name__), timeout_s=60),
            )
            refs |= {f"{kind.__name__}/{key}": (kind, node.entity(kind, key)) for key in range(2)}
        callers = {label: rolling.Caller(*one, f"{name}/{node.creation}", 0.4) for label, one in refs.items()}
        print(json.dumps(quorate.__file__), flush=True)
        while order := (await asyncio.to_thread(sys.stdin.readline)).strip():
            if order == "take":
                await node.singletons.move("Gaining", node.name, timeout_s=60)
            print(json.dumps(await rolling.obey(order, refs, callers)), flush=True)
        await node.drain(60)


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
