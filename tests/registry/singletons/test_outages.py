"""States of singletons when owners, the store and its replies fail one after another."""

import asyncio
from typing import Any, ClassVar

import pytest

from quorate.consensus import Delete
from quorate.registry import Name, Parked, Singleton
from quorate.registry.records.keys import (
    CHECKPOINTS,
    OWNERS,
    encode_name,
)
from quorate.registry.records.singleton_records import decode_checkpoint
from tests.registry.support import (
    Ledger,
    MemoryDisk,
    Singles,
    next_write,
    of_state,
    shrink,
    to_node,
)
from tests.support import run


class Cautious(Ledger):
    """Does not start while `refuses`, and writes a checkpoint after each merge."""

    refuses: ClassVar[bool] = False
    refused: ClassVar[dict[int | None, str]] = {}  # by state: the first node that did not start with it

    def take_over(self, state: int | None) -> None:
        if self.refuses:
            self.refused.setdefault(state, self.pid.node[0])
            raise ConnectionError("the database is away")
        super().take_over(state)

    async def reconcile(self, parked: Parked[int]) -> None:  # type: ignore[override]
        super().reconcile(parked)
        await self.checkpoint(self.n)


class Plain(Singleton[int]):
    """Does not merge anything."""

    n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0

    def hand_over(self) -> int:
        return self.n

    def add(self, by: int) -> int:
        self.n += by
        return self.n


def singles(*kinds: type[Singleton[int]]) -> Singles:
    cluster = Singles(disks={letter: MemoryDisk() for letter in "abc"})
    for kind in kinds:
        cluster.exports.export(kind)
    return cluster


async def add(cluster: Singles, kind: Any, by: int) -> int:
    """Call the singleton from its own node."""
    ref = await cluster[cluster.owner("x")].get(Name(kind, "x"))
    result: int = await cluster.soon(ref.within(60).call(kind.add, by))
    return result


def test_a_state_that_an_owner_could_not_start_with_never_replaces_a_later_checkpoint() -> None:
    async def main() -> None:
        async with singles(Cautious) as cluster:
            await cluster["c"].get(Name(Cautious, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            assert await add(cluster, Cautious, 5) == 5
            Cautious.refuses = True
            cluster.stores["a"].disconnect()  # its links still work
            await cluster.until(lambda: 5 in Cautious.refused)
            first = Cautious.refused[5]
            then = next(letter for letter in "bc" if letter != first)
            cluster.kill("a")
            cluster.cut_off(first)
            Cautious.refuses = False
            await cluster.runs_on("x", then)
            assert await add(cluster, Cautious, 100) == 100
            await cluster.soon(cluster[then].lowlevel.give_up())
            await cluster.soon(cluster[then].lowlevel.stop())
            cluster.kill(then)
            cluster.heal(first)
            await cluster.runs_on("x", first)
            assert await add(cluster, Cautious, 0) == 100

    try:
        run(main(), allow_unhandled=True)
    finally:
        Cautious.refuses, Cautious.refused = False, {}


def test_an_unused_owner_that_stops_without_the_store_leaves_nothing_in_the_way_of_the_missing_state() -> (
    None
):
    async def main() -> None:
        Ledger.log.clear()
        async with singles() as cluster:
            await cluster["c"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            assert await add(cluster, Ledger, 5) == 5
            cluster.cut_off("a")
            await cluster.until(lambda: cluster.owner_or_none("x") in ("b", "c"))
            unused = cluster.owner("x")
            cluster.stores[unused].disconnect()
            await cluster.soon(cluster[unused].lowlevel.stop())
            cluster.kill(unused)
            await cluster.clock.pass_time(10.0)
            await cluster.open(unused)
            await cluster.clock.pass_time(10.0)
            cluster.heal("a")
            await cluster.until(lambda: cluster["a"].parked() == 0)
            await cluster.runs_on("x", cluster.owner("x"))
            assert await add(cluster, Ledger, 0) == 5
            assert not any(what[0] == "reconcile" for _, _, what in Ledger.log)

    run(main())


@pytest.mark.parametrize("before_the_repeat", [True, False])
def test_a_merge_counts_once_however_late_its_checkpoint_arrives(before_the_repeat: bool) -> None:
    async def main() -> None:
        async with singles(Cautious) as cluster:
            await cluster["c"].get(Name(Cautious, "x"))
            await cluster.until(lambda: cluster.fence("x") > 0)
            first = cluster.owner("x")
            assert await add(cluster, Cautious, 5) == 5
            cluster.cut_off(first)
            await cluster.until(lambda: cluster.owner_or_none("x") not in (first, None))
            assert await add(cluster, Cautious, 1) == 1
            store = cluster.stores[cluster.owner("x")]
            late = next_write(store, CHECKPOINTS, "is lost", only=of_state(6))
            cluster.heal(first)
            await cluster.until(lambda: late.count == 1, step_s=0.01)
            if not before_the_repeat:
                await cluster.until(lambda: cluster[first].parked() == 0)
            assert (await late.arrive()).succeeded == before_the_repeat
            await cluster.until(lambda: cluster[first].parked() == 0)
            assert await add(cluster, Cautious, 0) == 6

    run(main(), allow_unhandled=True)


def test_a_state_counts_once_if_a_late_checkpoint_arrives_while_its_owner_renews_its_record(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with singles() as cluster:
            ref = await cluster["c"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            assert await add(cluster, Ledger, 5) == 5
            fence, store = cluster.fence("x"), cluster.stores["a"]
            apply = cluster.backend.commit

            def apply_and_cut(command: bytes) -> object:
                done = apply(command)
                if cluster.fence("x") != fence and store.connected:
                    cluster.cut_off("a")  # before it hears that its record was renewed
                return done

            late = next_write(store, CHECKPOINTS, "is lost")
            assert await ref.call(Ledger.try_to_save) == "unknown"
            next_write(store, OWNERS, "is lost", only=to_node(cluster.full("b")))
            next_write(store, OWNERS, "succeeds", only=to_node(cluster.full("a")), before=late.arrive)
            with monkeypatch.context() as patch:
                patch.setattr(cluster.backend, "commit", apply_and_cut)
                await cluster["c"].move("x", cluster.full("b"))
                await cluster.until(lambda: not store.connected, 60.0)
            await cluster.until(lambda: cluster.owner_or_none("x") in ("b", "c"), 60.0)
            assert await cluster.soon(ref.within(60).call(Ledger.add, 0)) == 5
            cluster.heal("a")
            await cluster.until(lambda: cluster["a"].parked() == 0, 60.0)
            assert await cluster.soon(ref.within(60).call(Ledger.add, 0)) == 5

    run(main())


def stored(cluster: Singles) -> object:
    """The state in the checkpoint of `x`."""
    codec, item = (
        cluster.nodes["a"].lowlevel.kernel.codec,
        cluster.backend.machine.get(CHECKPOINTS + encode_name("x")),
    )
    assert item is not None
    return codec.decode(decode_checkpoint(codec, item).data)


def test_while_the_store_does_not_answer_only_one_checkpoint_is_in_doubt() -> None:
    async def main() -> None:
        async with Singles("a") as cluster:
            ref = await cluster["a"].get(Name(Ledger, "x"))
            next_write(cluster.stores["a"], CHECKPOINTS, "is unconfirmed", times=2)
            for outcome, state in (("unknown", 1), ("unknown", 1), ("saved", 3)):
                await ref.call(Ledger.add, 1)
                assert (await ref.call(Ledger.try_to_save), stored(cluster)) == (outcome, state)

    run(main())


def test_a_late_copy_of_the_first_checkpoint_replaces_no_newer_one() -> None:
    """A new owner makes the parked state that it begins with its first checkpoint."""

    async def main() -> None:
        async with Singles("ab") as cluster:
            ref = await cluster["b"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.soon(ref.call(Ledger.add, 5))
            late = next_write(cluster.stores["b"], CHECKPOINTS, "is lost", only=of_state(5))
            cluster.stores["a"].disconnect()
            await cluster.runs_on("x", "b")
            assert await add(cluster, Ledger, 1) == 6 == await ref.call(Ledger.save)
            await late.arrive()
            assert stored(cluster) == 6

    run(main())


def test_a_node_whose_store_took_the_state_but_did_not_confirm_it_does_not_call_it_lost(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Singles() as cluster:
            await cluster["c"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            assert await add(cluster, Ledger, 5) == 5
            lost = next_write(cluster.stores["a"], OWNERS, "is unconfirmed", op=Delete)
            await cluster.soon(cluster["a"].lowlevel.stop())
            assert lost.count and cluster["a"].parked() == 0

    run(main())
    assert [record.getMessage() for record in caplog.records if record.levelname != "INFO"] == []


@pytest.mark.long
@pytest.mark.parametrize("kind", [Ledger, Cautious])
def test_a_state_that_two_owners_have_merged_counts_once(
    kind: type[Ledger], caplog: pytest.LogCaptureFixture
) -> None:
    """The first of them was cut off before the store knew, and had made a checkpoint of its own before."""

    async def main() -> None:
        Ledger.log.clear()

        def merges() -> int:
            return sum(what[0] == "reconcile" for _, _, what in Ledger.log)

        async with singles(Cautious) as cluster:
            await cluster["a"].get(Name(kind, "x"))
            await cluster.until(lambda: cluster.fence("x") > 0)
            first = cluster.owner("x")
            await add(cluster, kind, 10)
            cluster.cut_off(first)
            await cluster.until(lambda: cluster.owner_or_none("x") not in (first, None))
            second = cluster.owner("x")
            await add(cluster, kind, 100)
            ref = await cluster[second].get(Name(kind, "x"))
            assert await cluster.soon(ref.call(Ledger.save)) == 100
            cluster.stores[second].disconnect()
            cluster.heal(first)
            await cluster.until(lambda: merges() == 1, step_s=0.05)
            cluster.cut_off(second)
            await cluster.until(lambda: merges() == 2, 200.0)
            await cluster.clock.pass_time(5.0)
            cluster.heal(second)
            await cluster.until(lambda: not any(one.parked() for one in cluster.singletons.values()), 100.0)
            assert await add(cluster, kind, 0) == 110

    run(main(), allow_unhandled=True)
    assert "not known what they have in common" not in caplog.text


class Worker(Ledger):
    """Counts in a task that ends. What `take_over` itself does in a task is no use of the singleton."""

    works: ClassVar[bool] = False

    async def take_over(self, state: int | None) -> None:  # type: ignore[override]
        await asyncio.gather(asyncio.sleep(0))
        self.n = state or 0
        if self.works:
            self.task = asyncio.ensure_future(self.work())

    async def work(self) -> None:
        await asyncio.sleep(0)
        self.n += 100


@pytest.mark.parametrize("works", [True, False])
def test_what_a_singleton_has_done_in_a_task_that_has_ended_counts(works: bool) -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with singles(Worker) as cluster:
            await cluster["c"].get(Name(Worker, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            assert await add(cluster, Worker, 5) == 5
            cluster.cut_off("a")
            Worker.works = works
            await cluster.until(lambda: cluster.owner_or_none("x") in ("b", "c"))
            await cluster.runs_on("x", cluster.owner("x"))
            Worker.works = False
            second = cluster.owner("x")
            await cluster.soon(cluster[second].lowlevel.give_up())
            await cluster.soon(cluster[second].lowlevel.stop())
            cluster.kill(second)
            await cluster.until(lambda: cluster.owner_or_none("x") in ("b", "c"))
            cluster.heal("a")
            await cluster.until(lambda: cluster["a"].parked() == 0)
            await cluster.runs_on("x", cluster.owner("x"))
            assert await add(cluster, Worker, 0) == (105 if works else 5)
            assert any(what[0] == "reconcile" for _, _, what in Ledger.log) == works

    run(main())


class Hasty(Ledger):
    async def reconcile(self, parked: Parked[int]) -> None:  # type: ignore[override]
        super().reconcile(parked)
        await asyncio.gather(self.checkpoint(self.n))


def test_a_checkpoint_that_reconcile_makes_in_a_task_contains_the_merged_state() -> None:
    async def main() -> None:
        async with singles(Hasty) as cluster:
            await cluster["c"].get(Name(Hasty, "x"))
            await cluster.until(lambda: cluster.fence("x") > 0)
            first = cluster.owner("x")
            await add(cluster, Hasty, 5)
            cluster.cut_off(first)
            await cluster.until(lambda: cluster.owner_or_none("x") not in (first, None))
            await add(cluster, Hasty, 1)
            store = cluster.stores[cluster.owner("x")]
            lost = next_write(store, CHECKPOINTS, "is unconfirmed")
            cluster.heal(first)
            await cluster.until(lambda: lost.count == 1 and cluster[first].parked() == 0)
            assert await add(cluster, Hasty, 0) == 6

    run(main(), allow_unhandled=True)


class Unable(Ledger):
    def reconcile(self, parked: Parked[int]) -> None:
        self.log.append((self.name, self.fence, ("reconcile", parked.state)))
        raise ValueError("cannot merge")


def test_a_state_that_cannot_be_merged_is_given_up_by_a_node_without_a_disk_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shrink(monkeypatch, refused_s=28)

    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as cluster:
            cluster.exports.export(Unable)
            await cluster["c"].get(Name(Unable, "x"))
            await cluster.until(lambda: cluster.fence("x") > 0)
            first = cluster.owner("x")
            await add(cluster, Unable, 5)
            cluster.cut_off(first)
            await cluster.until(lambda: cluster.owner_or_none("x") not in (first, None))
            await add(cluster, Unable, 1)
            ref = await cluster[cluster.owner("x")].get(Name(Unable, "x"))
            await cluster.soon(ref.call(Ledger.save))
            cluster.heal(first)
            await cluster.until(lambda: cluster[first].parked() == 0, 100.0)
            await cluster.clock.pass_time(60.0)
            assert sum(what[0] == "reconcile" for _, _, what in Ledger.log) == 5

    run(main(), allow_unhandled=True)
