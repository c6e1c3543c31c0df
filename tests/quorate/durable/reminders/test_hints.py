"""A hint is never missing, an owner reads only the near ones, and nobody else sees them."""

import asyncio
import json
from contextlib import asynccontextmanager
from itertools import count, islice
from pathlib import Path
from random import Random

import pytest

from quorate.durable.reminders import pages, waker
from quorate.durable.stores.hints import DUE, FRONT
from quorate.durable.stores.port import Fence
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.hint import HINT_BYTES
from quorate.registry.records.keys import annex_of, encode_name, entities_partition
from tests.quorate.durable.stores.support import Database

from .support import Bell, deploy, seen

PARTITION = entities_partition("bell", encode_name("x"))
ANNEX = annex_of(PARTITION)


@pytest.fixture(scope="module")
def keys():
    """Of one partition."""
    names = (f"k{number}" for number in count())
    return list(
        islice((one for one in names if entities_partition("bell", encode_name(one)) == PARTITION), 24)
    )


@pytest.fixture
def _short_horizon(monkeypatch):
    monkeypatch.setattr(pages, "FAR_S", 10.0)
    monkeypatch.setattr(pages, "EARLY_S", 1.0)
    monkeypatch.setattr(pages, "FAR_LIMIT", 2)
    monkeypatch.setattr(waker, "TIDY_S", 0.2)


class Audited(Database):
    """Looks for missing hints after each write. The share `doubts` of the writes have their effect, and raise."""

    def __init__(self, doubts=0.0):
        super().__init__()
        self.doubts, self.random, self.missing, self.loads = doubts, Random(1), [], []

    async def load(self, owner, key):
        self.loads.append((owner, key))
        return await super().load(owner, key)

    async def save(self, owner, key, fence, changes):
        await super().save(owner, key, fence, changes)
        self.audit()

    def hints(self):
        """Pairs of a key and the time at which a new owner would look at it."""
        for key, hint in self.parts.get((PARTITION, FRONT), {}).items():
            if not pages.is_page(key):
                yield key, hint
            for part in self.parts.get((ANNEX, key), ()):
                yield part[HINT_BYTES:], max(hint, part[:HINT_BYTES])

    def audit(self):
        earliest = dict(sorted(self.hints(), reverse=True))
        for (owner, key), parts in self.parts.items():
            if owner == PARTITION and DUE in parts and earliest.get(key, b"\xff") > parts[DUE]:
                self.missing.append(key)
        if self.random.random() < self.doubts:
            raise ConnectionResetError("the reply is lost")


class Batching(Audited):
    async def entity_keys(self, owner):
        return [key for (its, key), parts in self.parts.items() if its == owner and parts]

    async def save_all(self, writes):
        await self._reach()
        self.last = writes
        stored = [
            all(self._write(one.owner, key, one.fence, changes) for key, changes in one.states.items())
            for one in writes
        ]
        self.audit()
        return stored


@asynccontextmanager
async def alone(database, seed=1, exports=(Bell,)):
    async with Simulation(seed=seed, nodes=1, exports=list(exports), start=False) as sim:
        sim.configure("n1", states=database)
        sim.restart("n1")
        await sim.up("n1")
        yield sim
    assert database.missing == []


def bell(sim, key):
    return sim.node("n1").entity(Bell, key).within(60)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.usefixtures("_short_horizon")
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("kind", [Audited, Batching])
def test_no_hint_is_missing_after_any_write_and_none_is_left(kind, seed, keys):
    random, database, expected = Random(seed), kind(doubts=0.05), {}

    async def change(sim, key, note):
        for _ in range(2):
            expected.pop(key, None)
            if (choice := random.random()) < 0.1:
                await sim.node("n1").entities(Bell).delete(key)
            elif choice < 0.3:
                await bell(sim, key).call(Bell.cancel, "n")
            else:
                await bell(sim, key).call(Bell.set, "ring", note, after_s=random.uniform(0, 40), name="n")
                expected[key] = note

    async def main():
        async with alone(database) as sim:
            for turn in range(40):
                await asyncio.gather(*(change(sim, key, f"{key} {turn}") for key in random.sample(keys, 4)))
                await sim.run_for(random.expovariate(2))
                if turn % 13 == 12:
                    sim.crash("n1")
                    sim.restart("n1")
                    await sim.up("n1")
            await sim.run_for(60)

    simulate(main)
    assert set(expected.values()) <= set(seen.rang) and ANNEX in database.fences
    assert not any(parts for (owner, key), parts in database.parts.items() if owner == ANNEX or key == FRONT)


@pytest.mark.long
def test_far_hints_are_neither_read_nor_listed_and_are_deleted_with_their_entities(keys):
    async def main():
        async with alone(database := Batching()) as sim:
            for key in keys:
                await bell(sim, key).call(Bell.set, "ring", key, after_s=86_400)
            assert set(database.last[0].states) == {FRONT, encode_name(keys[-1])}
            await sim.run_for(waker.TIDY_S + 1)
            assert len(database.parts[PARTITION, FRONT]) == 1
            database.loads.clear()
            await deploy(sim, Bell)
            await sim.run_for(10)
            assert database.loads == [(PARTITION, FRONT)]
            bells = sim.node("n1").entities(Bell)
            assert sorted([key async for key in bells.keys(prefix="")]) == sorted(keys)
            await bells.delete(keys[0])
            await bell(sim, keys[1]).call(Bell.finish)
            await bell(sim, keys[2]).call(Bell.cancel, "ring")
            await sim.run_for(waker.TIDY_S + 1)
            assert sorted(key for key, _ in database.hints()) == sorted(map(encode_name, keys[3:]))

    simulate(main)


def test_a_partition_without_hints_reads_none_and_a_postponed_reminder_writes_none():
    async def main():
        async with alone(database := Audited()) as sim:
            await bell(sim, "x").call(Bell.ring, "a")
            await deploy(sim, Bell)
            await bell(sim, "x").call(Bell.ring, "b")
            assert (PARTITION, FRONT) not in database.loads
            database.written.clear()
            for _ in range(10):
                await bell(sim, "x").call(Bell.set, "ring", "c", after_s=20)
                await sim.run_for(1)
            assert len(database.written) == 1 + 10
            await sim.run_for(18.5)
            assert seen.rang == ["a", "b"]
            await sim.run_for(1)
            assert seen.rang == ["a", "b", "c"]

    simulate(main)


def test_a_hint_does_not_start_an_entity_that_an_earlier_release_has_deleted():
    async def main():
        async with alone(database := Audited()) as sim:
            await bell(sim, "x").call(Bell.set, "ring", "a", after_s=5)
            await deploy(sim, Bell)
            del database.parts[PARTITION, encode_name("x")]
            await sim.run_for(6 + waker.TIDY_S)
            assert seen.starts == ["x"] and database.is_empty()

    simulate(main)


def test_a_database_that_has_gone_back_brings_its_hints_back(keys):
    async def main():
        async with alone(database := Audited()) as sim:
            await bell(sim, keys[0]).call(Bell.set, "ring", "a", after_s=1)
            go_back = database.snapshot()
            await sim.run_for(15)
            go_back()
            await bell(sim, keys[1]).call(Bell.look)
            await sim.run_for(1)
            assert seen.rang == ["a", "a"]

    simulate(main)


def test_all_partitions_of_a_node_share_one_budget_for_waking(monkeypatch):
    class Slow(Bell, name="bell"):
        async def take_over(self, state):
            seen.starts.append(self.name)
            await asyncio.sleep(0.2)
            concurrent.append(len(seen.starts))
            seen.starts.remove(self.name)

    async def main():
        async with alone(Audited()) as sim:
            await asyncio.gather(
                *(bell(sim, key).call(Bell.set, "ring", key, after_s=5) for key in "abcdefgh")
            )
            seen.starts.clear()
            await deploy(sim, Slow)
            await sim.run_for(8)

    concurrent = []
    monkeypatch.setattr(waker, "UNDER_WAY", 3)
    simulate(main)
    assert sorted(seen.rang) == list("abcdefgh") and max(concurrent) == 3


def test_a_new_cluster_delivers_the_reminders_of_a_database_in_the_first_format(keys):
    """The file has a reminder for each of the keys: the last with its hint in the front, and the others in a page."""
    database = Audited()
    for row in json.loads(Path(__file__).with_name("hints-1.json").read_text()):
        owner, key, part, value = map(bytes.fromhex, row.split(" "))
        database.parts.setdefault((owner, key), {})[part] = value
        database.fences[owner] = Fence(0, 100, 100)
    database.fences[b"cluster/hints/bell"] = Fence(0, 0, 1)

    async def main():
        async with alone(database) as sim:
            await sim.node("n1").ready()
            sim.jump("n1", 2 * 86_400)
            await sim.node("n1").singletons.accept_state_store()
            await sim.run_for(5)

    simulate(main)
    assert sorted(seen.rang) == sorted(keys)


@pytest.mark.long
@pytest.mark.usefixtures("_short_horizon")
@pytest.mark.parametrize("place", [ANNEX, PARTITION], ids=["to a page", "to the front"])
def test_a_hint_that_moves_is_not_missing_after_the_loss_of_a_write(keys, place):
    class Lossy(Audited):
        armed = False

        def _write(self, owner, key, fence, changes):
            if self.armed and owner == place and sum(map(bool, changes.values())) > 1:
                self.armed = False
                return True
            return super()._write(owner, key, fence, changes)

    async def main():
        async with alone(database := Lossy()) as sim:
            await asyncio.gather(
                *(bell(sim, key).call(Bell.set, "ring", key, after_s=20) for key in keys[:4])
            )
            if place == PARTITION:
                await sim.run_for(1)
                await deploy(sim, Bell)
            database.armed = True
            await sim.run_for(30)
            assert not database.armed and not database.missing

    simulate(main)
    assert sorted(seen.rang) == sorted(keys[:4])
