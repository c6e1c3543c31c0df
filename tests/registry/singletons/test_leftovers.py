"""What removed singletons and lost nodes leave behind."""

from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import HostConfig
from quorate.registry.records.keys import ENTITIES
from quorate.registry.records.singleton_records import STEADY_S
from quorate.registry.routing.messages import ParkedStateOffer, ParkedStateRequest
from tests.quorate.durable.stores.support import cluster, find, move, owner
from tests.registry.support import (
    Ledger,
    MemoryDisk,
    Messages,
    Singles,
    shrink,
    tables_with,
)
from tests.support import run


class Errand(quorate.Singleton[None]):
    def ping(self):
        return "pong"

    async def finish(self):
        await self.retire()


@pytest.mark.long
@pytest.mark.parametrize("how", ["remove", "retire"])
def test_a_removed_singleton_leaves_nothing_in_memory_and_its_references_stay_usable(how):
    async def main():
        async with cluster(Errand) as sim:
            node, key = sim.node("n1"), f"errand to {how}"
            before = [len(sim.node(short).processes()) for short in sim.names]
            ref = await find(sim, Errand, entity=False, key=key)
            known = {ref}
            assert await ref.call(Errand.ping) == "pong"
            await move(sim)
            await (node.singletons.remove(key) if how == "remove" else ref.call(Errand.finish))
            await sim.run_for(15)
            assert [len(sim.node(short).processes()) for short in sim.names] == before
            assert tables_with(key) == 0
            with pytest.raises(quorate.NoProcess, match="was removed"):
                await ref.call(Errand.ping)
            await sim.run_for(15)
            assert await find(sim, Errand, entity=False, key=key) in known
            assert await ref.call(Errand.ping) == "pong"

    simulate(main)


@dataclass
class CrawlerState:
    pages: quorate.Table[str, int]


class Crawler(quorate.Durable[CrawlerState]):
    partitioned = True

    def visit(self, pages):
        for page in pages:
            self.state.pages[f"{page:01000}"] = 1
        return len(self.state.pages)


class Visitor(Crawler):
    partitioned = False

    async def finish(self):
        await self.retire()


@pytest.mark.long
@pytest.mark.parametrize("entity", [False, True], ids=["partitioned", "entity"])
def test_a_state_whose_keys_fit_into_no_write_can_be_deleted(entity):
    kind = Visitor if entity else Crawler

    async def main():
        async with cluster(kind, states="voters") as sim:
            ref = await find(sim, kind, entity=entity)
            for first in (0, 400, 800):
                assert await ref.call(kind.visit, list(range(first, first + 400))) == first + 400
            await (ref.call(Visitor.finish) if entity else sim.node("n1").singletons.remove("x"))
            await sim.run_for(2)  # the replicas apply it
            again = await find(sim, kind, entity=entity)
            assert await again.call(kind.visit, [1]) == 1

    simulate(main)


class Plain(quorate.Singleton[int]):
    idle_after_s = 1

    def take_over(self, state):
        self.n = state or 0

    def add(self, by):
        self.n += by
        return self.n


class Counter(Plain):
    def hand_over(self):
        return self.n or None

    def reconcile(self, parked):
        self.n += parked.state - (parked.base or 0)


@pytest.fixture
def soon_expired(monkeypatch):
    shrink(monkeypatch, expiry_s=30.0)


@asynccontextmanager
async def workers(kind, count):
    async with Simulation(seed=2, nodes=1 + count, members=count, exports=[kind], start=False) as sim:
        for short in sim.names:
            sim.configure(short, weight=float(short != "n1"))
            sim.restart(short)
        await sim.run_for(3)
        yield sim


@pytest.mark.long
@pytest.mark.parametrize("kind", [Plain, Counter])
def test_workers_that_are_gone_slow_no_later_failover(kind):
    async def main():
        async with workers(kind, 5) as sim:
            ref, gaps = await find(sim, kind, entity=False), []
            await ref.call(kind.add, 0)
            for _ in range(4):
                sim.crash(owner(sim))
                began = sim.now
                await sim.run_for(2)
                while True:
                    with suppress(quorate.NodeDown):
                        await ref.call(kind.add, 0)
                        break
                gaps.append(sim.now - began)
                await sim.run_for(2 * STEADY_S)  # or the deaths would hold it back
            assert max(gaps) < gaps[0] + 1

    simulate(main)


def test_silent_holders_are_waited_for_together(monkeypatch):
    async def main():
        async with Singles("abcd", config=HostConfig(ask_s=5.0)) as singles:
            await singles["d"].get(quorate.Name(Ledger, "x"))
            for old, new in ((None, "a"), ("a", "b"), ("b", "c"), ("c", "d")):
                if old is not None:
                    singles.stores[old].disconnect()
                await singles["d"].move("x", singles.full(new))
                await singles.until(lambda new=new: singles.owner_or_none("x") == new)
                began, fence = singles.clock.monotonic(), singles.fence("x")
                await singles.until(lambda fence=fence: any(one[1] == fence for one in Ledger.log))
                assert singles.clock.monotonic() < began + 6

    Ledger.log.clear()
    messages = Messages(monkeypatch)
    messages.hold(ParkedStateRequest)
    messages.hold(ParkedStateOffer)
    run(main())


@pytest.mark.long
@pytest.mark.parametrize("kind", [Plain, Counter])
def test_a_worker_that_is_gone_leaves_no_keys(kind, soon_expired):
    async def main():
        async with workers(kind, 2) as sim:
            node, ref = sim.node("n1"), await find(sim, kind, entity=True)
            await ref.call(kind.add, 0)
            sim.kill(owner(sim))
            await sim.run_for(6)
            await ref.call(kind.add, 0)
            await sim.run_for(5)
            assert len(await node.store.range(ENTITIES)) == (kind is Counter)
            await sim.run_for(30)
            assert not await node.store.range(ENTITIES)
            await ref.call(kind.add, 0)
            await sim.run_for(5)
            assert not await node.store.range(ENTITIES)

    simulate(main)


@pytest.mark.parametrize("away_s", [25, 40])
def test_a_state_that_returns_after_its_expiry_is_set_aside(away_s, soon_expired, caplog):
    async def main():
        async with Singles(disks={letter: MemoryDisk() for letter in "abc"}) as singles:
            await singles["a"].get(quorate.Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            ref = await singles["b"].get(quorate.Name(Ledger, "x"))
            await singles.soon(ref.call(Ledger.add, 5))
            singles.cut_off("a")
            for _ in range(away_s):
                await singles.clock.pass_time(1.0)
            singles.heal("a")
            await singles.until(lambda: not singles["a"].parked(), 100.0)
            await singles.clock.pass_time(2.0)
            expired = away_s > 30
            assert await singles.soon(ref.call(Ledger.add, 0)) == (0 if expired else 5)
            assert ("has expired" in caplog.text) == (".aside" in caplog.text) == expired

    run(main())


def test_a_partition_of_a_class_without_hand_over_parks_nothing():
    async def main():
        async with Singles() as singles:
            singles.exports.export(Plain)
            await singles.soon(singles["a"].entity(Plain, "x").within(30).call(Plain.add, 1))
            letter = singles["a"].partitions()[0].owner[0]
            singles.cut_off(letter)
            for _ in range(10):
                await singles.clock.pass_time(1.0)
            assert (singles[letter].running(), singles[letter].parked()) == (0, 0)

    run(main())
