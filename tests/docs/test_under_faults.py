"""Each class of the README and of Learn that keeps a state runs under faults, as printed, and keeps what it has acknowledged."""

import ast
import random
import re
import sys
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from types import ModuleType

import pytest

import quorate
from quorate.jepsen_like import NodeDied, Simulation, simulate

from .pages import DOCS, README, blocks

LEARN = (DOCS / "index.md").read_text().split("\n## Learn\n")[1].split("\n## ")[0]
PAGES = [README, DOCS / "index.md", *(DOCS / name for name in re.findall(r"\]\((\S+\.md)\)", LEARN))]
FAULTS = ["cut", "pause", "kill", "power cut of all", "deploy"]
UNSAVED_S = 5.5  # "within about 5 s"


@dataclass(frozen=True)
class Use:
    """How to add 1 to a class's count, given a number that is new in each call, and how to read that count."""

    method: str
    arguments: Callable[[int], tuple]
    count: Callable[[quorate.Singleton], int]
    is_entity: bool = False


# By the page, and the first line of the definition.
USES = {
    ("README.md", "class Counter(quorate.Singleton[int])"): Use("add", lambda _: (), lambda one: one.count),
    ("README.md", "class Counter(quorate.Durable[Count], name='counter')"): Use(
        "add", lambda _: (), lambda one: one.state.n, is_entity=True
    ),
    ("tutorial.md", "class Ledger(quorate.Durable[Books], name='Ledger')"): Use(
        "post", lambda _: (1,), lambda one: one.state.balance
    ),
    ("placement.md", "class Room(quorate.Singleton[list[str]], name='room')"): Use(
        "join", lambda number: (f"player {number}",), lambda one: len(one.players)
    ),
    ("placement.md", "class Views(quorate.Singleton[int])"): Use(
        "add", lambda _: (1,), lambda one: one.views
    ),
    ("testing.md", "class Bank(quorate.Singleton[Books])"): Use(
        "deposit", lambda number: (number, 1), lambda one: one.books.balance
    ),
}


def keeps_state(statement):
    """A plain `GenServer` ends with its node, so it promises no state. A loop keeps one in its checkpoint."""
    if isinstance(statement, ast.ClassDef):
        return any(ast.unparse(base) != "quorate.GenServer" for base in statement.bases)
    return any(isinstance(node, ast.Attribute) and node.attr == "checkpoint" for node in ast.walk(statement))


def stateful_programs():
    """The statements of a code block up to each such definition, by the keys of `USES`."""
    for page in PAGES:
        for code in blocks(page.read_text(), "python"):
            statements = ast.parse(code).body
            for end, statement in enumerate(statements, 1):
                if keeps_state(statement):
                    head = next(line for line in ast.unparse(statement).splitlines() if line[0] != "@")
                    yield (page.name, head.removesuffix(":")), statements[:end]


def test_each_program_that_keeps_a_state_is_tried():
    assert sorted(key for key, _ in stateful_programs()) == sorted(USES)


def printed_class(key, monkeypatch):
    """The class of the page, with one more method, which only reads."""
    statements = dict(stateful_programs())[key]
    module = ModuleType("printed")
    monkeypatch.setitem(sys.modules, module.__name__, module)
    exec(compile(ast.Module(statements, []), key[0], "exec"), vars(module))  # noqa: S102 -- our own page

    class Observed(getattr(module, statements[-1].name), name="observed"):
        @quorate.idempotent
        def observe(self):
            return self.pid.node, USES[key].count(self)

    return Observed


class Client:
    """Adds to the count, and notes what became of each call."""

    def __init__(self, sim, kind, use):
        self.sim, self.kind, self.use = sim, kind, use
        self.calls = 0
        self.refused = 0  # calls that certainly had no effect
        self.acknowledged_at = []

    async def ref(self, via):
        node = self.sim.node(via)
        if self.use.is_entity:
            return node.entity(self.kind, "it")
        return await node.singleton(quorate.Name(self.kind, "it"), timeout_s=60)

    async def observe(self):
        owner, count = await (await self.ref("n1")).within(60).call(self.kind.observe)
        return self.sim.short(owner), count

    async def add(self, ref):
        self.calls += 1
        try:
            await ref.call(getattr(self.kind, self.use.method), *self.use.arguments(self.calls))
        except quorate.CallError as error:
            self.refused += error.outcome == "no"
        else:
            self.acknowledged_at.append(self.sim.now)

    async def add_for(self, ref, seconds):
        """It ends with a reply, so a fault that follows meets a change that was just acknowledged."""
        end = self.sim.now + seconds
        while self.sim.now < end:
            await self.sim.run_for(0.25)
            await self.add(ref)

    def in_doubt(self):
        return self.calls - self.refused - len(self.acknowledged_at)


async def strike(sim, fault, owner):
    match fault:
        case "cut":
            sim.isolate(owner)
        case "pause":
            sim.pause(owner)
        case "kill":
            sim.kill(owner)
        case "power cut of all":
            for name in sim.names:
                sim.crash(name)
        case "deploy":
            await sim.stop(owner)


async def recover(sim):
    sim.heal()
    for name in sim.names:
        sim.resume(name)
        sim.restart(name)
    await sim.run_for(8)


async def go_through(fault, client, draw):
    """Inject one fault into the owner, and check the count after the recovery."""
    sim = client.sim
    owner, before = await client.observe()
    acknowledged, in_doubt = len(client.acknowledged_at), client.in_doubt()
    near = await client.ref(owner)
    far = await client.ref(next(name for name in sim.names if name != owner))

    await client.add_for(far, draw.uniform(1, 8))
    struck_at = sim.now
    # Only half of the faults meet a call in progress, because its unknown outcome could hide the loss of another.
    last = sim.start(owner, client.add(near)) if draw.random() < 0.5 else None
    if last is not None:
        await sim.run_for(draw.uniform(0, 0.003))
    await strike(sim, fault, owner)
    unsaved = sum(at > struck_at - UNSAVED_S for at in client.acknowledged_at)
    if fault != "power cut of all":
        await sim.run_for(4)
        await client.add_for(far, 1)
    await recover(sim)
    if last is not None:
        with suppress(NodeDied):
            await last

    replies_first = client.kind.reconcile is not quorate.Singleton.reconcile
    may_lose = unsaved if replies_first and fault in ("kill", "power cut of all") else 0
    expected = before + len(client.acknowledged_at) - acknowledged
    _, count = await client.observe()
    assert expected > before
    assert expected - may_lose <= count <= expected + client.in_doubt() - in_doubt, fault


@pytest.mark.long
@pytest.mark.parametrize("key", USES, ids=lambda key: re.sub(r"\W+", "-", " ".join(key)))
def test_a_program_keeps_what_it_has_acknowledged(key, monkeypatch):
    kind = printed_class(key, monkeypatch)

    async def main(seed):
        draw = random.Random(seed)
        async with Simulation(seed=seed, nodes=3, exports=[kind]) as sim:
            client = Client(sim, kind, USES[key])
            for fault in draw.sample(FAULTS, len(FAULTS)):
                await go_through(fault, client, draw)

    first = 2 * list(USES).index(key)  # each class meets other orders of the faults
    for seed in (first, first + 1):
        simulate(lambda seed=seed: main(seed))
