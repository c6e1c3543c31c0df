"""Merges of parked states that the store does not learn of, or that overlap with checkpoints."""

import pytest

from quorate.core import reentrant
from quorate.registry import Name, every
from quorate.registry.records.keys import CHECKPOINTS, HISTORIES, JOBS
from quorate.registry.routing.messages import ParkedStateOffer
from tests.registry.singletons.test_outages import Cautious, add, singles
from tests.registry.support import Ledger, Messages, Singles, Write, next_write, of_state
from tests.support import run, turns


class Saving(Ledger):
    """Makes checkpoints while it handles other messages."""

    @reentrant
    async def save_meanwhile(self) -> None:
        await self.checkpoint(self.n)


class CautiousSaving(Saving, Cautious):
    pass


class Ticking(Saving):
    @every(1, missed="all")
    async def tick(self) -> None:
        pass


async def two_checkpoints(cluster: Singles, kind: type[Saving]) -> Write:
    """The singleton on b begins two checkpoints. The first one hangs, so the second one has to wait."""
    first = next_write(cluster.stores["b"], CHECKPOINTS, "hangs")
    ref = await cluster["b"].get(Name(kind, "x"))
    for _ in range(2):
        ref.cast(Saving.save_meanwhile)
    await cluster.until(lambda: first.count == 1)
    return first


async def merged_on_b(cluster: Singles, after: Write | None = None) -> None:
    """The node a comes back, and the owner merges its state, but only `after` a write that hangs."""

    def has_merged() -> bool:
        return any(what[0] == "reconcile" for _, _, what in Ledger.log)

    Ledger.log.clear()
    cluster.heal("a")
    if after is not None:
        await cluster.clock.pass_time(3.0, 30)
        assert not has_merged()
        after.end()
    await cluster.until(has_merged)


def test_two_owners_that_made_no_checkpoint_lose_nothing_by_merging_the_same_state() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with singles() as cluster:
            await cluster["a"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, Ledger, 1)
            next_write(cluster.stores["a"], CHECKPOINTS, "is unconfirmed")
            ref = await cluster["a"].get(Name(Ledger, "x"))
            assert await ref.call(Ledger.try_to_save) == "unknown"
            await add(cluster, Ledger, 10)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            assert await add(cluster, Ledger, 100) == 101
            store = cluster.stores["b"]
            merge = next_write(store, CHECKPOINTS, "is lost", only=of_state(111), before=store.disconnect)
            cluster.heal("a")
            await cluster.until(lambda: merge.count == 1, step_s=0.05)
            cluster.cut_off("b")
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            cluster.heal("b")
            await cluster.until(lambda: cluster["b"].parked() == 0, 100.0)
            assert await add(cluster, Ledger, 0) == 111

    run(main())


@pytest.mark.parametrize("earlier", ["in doubt", "waiting"])
def test_an_earlier_checkpoint_does_not_count_as_containing_a_merge(earlier: str) -> None:
    async def main() -> None:
        async with singles(CautiousSaving) as cluster:
            await cluster["a"].get(Name(CautiousSaving, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, CautiousSaving, 5)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, CautiousSaving, 100)
            of_merge = next_write(cluster.stores["b"], CHECKPOINTS, "is lost", only=of_state(105))
            if earlier == "in doubt":
                next_write(cluster.stores["b"], CHECKPOINTS, "is lost")
                ref = await cluster["b"].get(Name(CautiousSaving, "x"))
                assert await ref.call(Ledger.try_to_save) == "unknown"
                await merged_on_b(cluster)
            else:
                await merged_on_b(cluster, after=await two_checkpoints(cluster, CautiousSaving))
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            await cluster.runs_on("x", "b")
            assert of_merge.count == 1 and await add(cluster, CautiousSaving, 0) == 105

    run(main(), allow_unhandled=True)


@pytest.mark.long
@pytest.mark.parametrize("behind", ["a checkpoint", "the record of a job"])
def test_a_merge_counts_once_if_the_next_owner_begins_with_a_checkpoint_that_had_to_wait(behind: str) -> None:
    async def main() -> None:
        async with singles(Ticking) as cluster:
            await cluster["a"].get(Name(Ticking, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, Ticking, 1)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, Ticking, 10)
            if behind == "a checkpoint":
                first = await two_checkpoints(cluster, Ticking)
                cluster.heal("a")
                await cluster.clock.pass_time(3.0)  # the merge waits behind them
            else:
                first = next_write(cluster.stores["b"], JOBS, "hangs")
                await cluster.until(lambda: first.count == 1)
                (await cluster["b"].get(Name(Ticking, "x"))).cast(Ticking.save_meanwhile)
                await merged_on_b(cluster)
            next_write(cluster.stores["b"], CHECKPOINTS, "succeeds", after=lambda: cluster.cut_off("b"))
            first.end()
            await turns(100)
            cluster.cut_off("b")
            await cluster["c"].move("x", cluster.full("c"))
            await cluster.runs_on("x", "c")
            await add(cluster, Ticking, 100)
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            cluster.heal("b")
            await cluster.until(lambda: cluster["a"].parked() == cluster["b"].parked() == 0, 100.0)
            assert await add(cluster, Ticking, 0) == 111

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("back", ["before the next start", "after it"])
def test_a_state_that_two_owners_have_merged_counts_once_if_the_next_owner_is_unused(
    back: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with singles() as cluster:
            await cluster["a"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, Ledger, 1)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, Ledger, 10)
            cluster.stores["b"].disconnect()
            cluster.heal("a")
            messages = Messages(monkeypatch)
            await cluster.until(lambda: bool(messages.sent(ParkedStateOffer)), step_s=0.05)
            await turns(60)
            cluster.cut_off("b")
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("c"))
            await cluster.runs_on("x", "c")
            assert await add(cluster, Ledger, 100) == 100
            cluster.heal("a")
            cluster.cut_off("b")
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            assert await add(cluster, Ledger, 0) == 101
            cluster.cut_off("c")
            await cluster["a"].move("x", cluster.full("a"))
            if back == "after it":
                await cluster.runs_on("x", "a")
            cluster.heal("b")
            cluster.cut_off("c")
            await cluster.until(lambda: cluster["b"].parked() == 0, 100.0)
            cluster.heal("c")
            await cluster.until(lambda: cluster["c"].parked() == 0, 100.0)
            assert await add(cluster, Ledger, 0) == 111

    run(main())


def test_a_late_write_of_the_history_does_not_list_a_merged_state_again() -> None:
    async def main() -> None:
        async with singles() as cluster:
            await cluster["a"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            for here, there, by in (("a", "b", 1), ("b", "c", 10)):
                await cluster.runs_on("x", here)
                await add(cluster, Ledger, by)
                cluster.cut_off(here)
                await cluster["c"].move("x", cluster.full(there))
            await cluster.runs_on("x", "c")
            await add(cluster, Ledger, 100)
            late = next_write(cluster.stores["c"], HISTORIES, "is lost")
            cluster.heal("b")
            await cluster.until(lambda: cluster["b"].parked() == 0, 100.0)
            last = next_write(cluster.stores["c"], HISTORIES, "hangs", before=lambda: cluster.cut_off("a"))
            cluster.heal("a")
            await cluster.until(lambda: last.count == 1, 100.0)
            last.end()
            ref = await cluster["c"].get(Name(Ledger, "x"))
            assert await cluster.soon(ref.call(Ledger.save)) == 111
            await late.arrive()
            cluster.kill("c")
            await cluster["b"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, Ledger, 1000)
            cluster.heal("a")
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            assert await add(cluster, Ledger, 0) == 1111

    run(main())
