"""The application with the formats that 0.6.0 and 0.7.0 have added, and with parked states. It must not change in a way that its data would notice.

It imports no other file of this folder, so that a program can use a copy of it.
"""

import asyncio
from collections import Counter
from dataclasses import dataclass

import quorate

BEFORE_MERGE = []  # functions, which get the object
SLOW_CALLS = []  # the objects in which `add_slowly` has begun
COAT = frozenset({frozendict(size=96)})
PLACE = "größe.example", 4242  # the host name and the process id in each origin
LONG_WORD = "too large for a checkpoint " * 40_000


class Guests(quorate.Singleton[list[str]], name="guests"):
    """A state that is merged twice shows as a repeated word."""

    def take_over(self, state):
        self.words = list(state or [])

    def hand_over(self):
        return self.words

    def reconcile(self, parked):
        for hook in BEFORE_MERGE:
            hook(self)
        self.words += (Counter(parked.state) - Counter(parked.base)).elements()
        self.words += ["interrupted"] * parked.interrupted

    def add(self, word):
        self.words.append(word)

    async def add_slowly(self, word):
        self.words.append(word)
        SLOW_CALLS.append(self.name)
        await asyncio.sleep(3600)

    async def save(self, word):
        self.words.append(word)
        await self.checkpoint(self.words)

    def get_busy(self):
        self.work = asyncio.create_task(asyncio.sleep(3600))

    def read(self):
        return sorted(self.words)

    def place(self):
        return self.pid.node


class Lounge(Guests, name="lounge"):
    partitioned = True


class Nook(Guests, name="nook"):
    partitioned = 64


class Booth(Guests, name="booth"):
    """Its objects are entities."""


class Cloakroom(quorate.Singleton[object], name="cloakroom"):
    """It has no `reconcile`, so up to 0.7.0 a cut drops what it has not saved."""

    def take_over(self, state):
        self.coat = state

    def hand_over(self):
        return self.coat

    def hang(self, coat):
        self.coat = coat

    async def save(self, coat):
        self.coat = coat
        await self.checkpoint(coat)

    def read(self):
        return self.coat


@dataclass
class Weight:
    weight: int | None = None


class Scale(quorate.Durable[Weight], name="scale"):
    """It copies its own checkpoint at each start."""

    own_checkpoints = True

    def take_over(self, state):
        self.inherited = state
        if state is not None:
            self.state.weight = state

    async def weigh(self, weight):
        await self.checkpoint(weight)

    def read(self):
        return self.inherited, self.state.weight


KINDS = {"singleton": Guests, "partitioned": Lounge, "few": Nook, "entity": Booth}
EXPORTS = [*KINDS.values(), Cloakroom, Scale]


def on_sqlite(folder, **options):
    store = f"sqlite://{folder}/store.db"
    return quorate.Node(
        store=store, cookie="only for released data", preset="local", exports=EXPORTS, **options
    )


def name_of(kind, key):
    return quorate.Name(KINDS[kind], f"{kind} {key}")


async def find(node, kind, key):
    if kind == "entity":
        return node.entity(Booth, key).within(60)
    return (await node.singletons.get(name_of(kind, key), timeout_s=60)).within(60)


async def first_on(owner, node, kind, keys=range(1000)):
    """The first key whose object runs on the node `owner`."""
    for key in keys:
        if await (await find(node, kind, key)).call(Guests.place) == owner:
            return key
    raise AssertionError(f"no {kind} runs on {owner}")
