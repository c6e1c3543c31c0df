"""Merges of parked states that the store does not learn of, or that overlap with checkpoints."""

import asyncio
from typing import Any

import pytest

from quorate.consensus import OutcomeUnknown, Put
from quorate.registry import Name
from quorate.registry.records.keys import CHECKPOINTS
from tests.registry.singletons.test_outages import Cautious, Plain, add, singles, writes
from tests.registry.support import Ledger
from tests.support import run


def test_two_owners_that_made_no_checkpoint_lose_nothing_by_merging_the_same_state() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with singles() as cluster:
            await cluster["a"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, Ledger, 1)
            store, txn = cluster.stores["a"], cluster.stores["a"].txn

            async def unconfirmed(*args: Any, **kwargs: Any) -> Any:
                store.txn = txn  # type: ignore[method-assign]
                await txn(*args, **kwargs)
                raise OutcomeUnknown("no reply in time")

            store.txn = unconfirmed  # type: ignore[method-assign]
            (runner,) = cluster["a"]._host.runners.values()
            with pytest.raises(OutcomeUnknown):
                await runner.checkpoint(cluster.fence("x"), 1)
            await add(cluster, Ledger, 10)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            assert await add(cluster, Ledger, 100) == 101
            cluster.stores["b"].disconnect()
            cluster.heal("a")
            await cluster.until(lambda: Ledger.log[-1][2][0] == "reconcile", step_s=0.05)
            cluster.cut_off("b")
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            cluster.heal("b")
            await cluster.until(lambda: cluster["b"].parked() == 0, 100.0)
            assert await add(cluster, Ledger, 0) == 111

    run(main())


@pytest.mark.parametrize("earlier", ["in doubt", "waiting"])
def test_an_earlier_checkpoint_does_not_count_as_containing_a_merge(earlier: str) -> None:
    async def main() -> None:
        async with singles(Cautious) as cluster:
            await cluster["a"].get(Name(Cautious, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, Cautious, 5)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, Cautious, 100)
            txn, tries = cluster.stores["b"].txn, list[Any]()

            async def flaky(if_: Any, then: Any, else_: Any = (), **kwargs: Any) -> Any:
                if writes(Put, CHECKPOINTS)(then):
                    tries.append(then)
                    if len(tries) in ((1, 3) if earlier == "in doubt" else (2,)):
                        raise OutcomeUnknown("the request was lost")
                return await txn(if_, then, else_, **kwargs)

            cluster.stores["b"].txn = flaky  # type: ignore[method-assign]
            (runner,) = cluster["b"]._host.runners.values()
            instance = runner.instance
            assert instance is not None
            saving = asyncio.ensure_future(runner.checkpoint(instance.fence, 100))
            if earlier == "in doubt":
                with pytest.raises(OutcomeUnknown):
                    await saving
                cluster.heal("a")
            else:
                async with instance.writing():
                    cluster.heal("a")
                    await cluster.until(lambda: bool(instance.holds))
                await saving
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            await cluster.runs_on("x", "b")
            assert await add(cluster, Cautious, 0) == 105

    run(main(), allow_unhandled=True)


def test_a_merge_counts_once_if_the_next_owner_begins_with_a_checkpoint_that_had_to_wait() -> None:
    async def main() -> None:
        async with singles() as cluster:
            await cluster["a"].get(Name(Ledger, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, Ledger, 1)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, Ledger, 10)
            (runner,) = cluster["b"]._host.runners.values()
            instance = runner.instance
            assert instance is not None
            async with instance.writing():
                saving = asyncio.ensure_future(runner.checkpoint(instance.fence, 10))
                await asyncio.sleep(0)
                cut = asyncio.ensure_future(instance.writing().acquire())  # nothing is written after it
                cluster.heal("a")
                await cluster.until(lambda: bool(instance.holds))
            await saving
            await cut
            cluster.cut_off("b")
            instance.writing().release()
            await cluster["c"].move("x", cluster.full("c"))
            await cluster.runs_on("x", "c")
            await add(cluster, Ledger, 100)
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            cluster.heal("b")
            await cluster.until(lambda: cluster["b"].parked() == 0, 100.0)
            assert await add(cluster, Ledger, 0) == 111

    run(main())


@pytest.mark.parametrize(("kind", "merged", "total"), [(Ledger, 101, 111), (Plain, 100, 10)])
@pytest.mark.parametrize("back", ["before the next start", "after it"])
def test_a_state_that_two_owners_have_merged_counts_once_if_the_next_owner_is_unused(
    back: str, kind: Any, merged: int, total: int
) -> None:
    async def main() -> None:
        async with singles(Plain) as cluster:
            await cluster["a"].get(Name(kind, "x"), pin=cluster.full("a"))
            await cluster.runs_on("x", "a")
            await add(cluster, kind, 1)
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("b"))
            await cluster.runs_on("x", "b")
            await add(cluster, kind, 10)
            cluster.stores["b"].disconnect()
            cluster.heal("a")
            (runner,) = cluster["b"]._host.runners.values()
            await cluster.until(lambda: bool(runner.instance and runner.instance.holds), step_s=0.05)
            cluster.cut_off("b")
            cluster.cut_off("a")
            await cluster["c"].move("x", cluster.full("c"))
            await cluster.runs_on("x", "c")
            assert await add(cluster, kind, 100) == 100
            cluster.heal("a")
            cluster.cut_off("b")
            await cluster.until(lambda: cluster["a"].parked() == 0, 100.0)
            assert await add(cluster, kind, 0) == merged
            cluster.cut_off("c")
            await cluster["a"].move("x", cluster.full("a"))
            if back == "after it":
                await cluster.runs_on("x", "a")
            cluster.heal("b")
            cluster.cut_off("c")
            await cluster.until(lambda: cluster["b"].parked() == 0, 100.0)
            cluster.heal("c")
            await cluster.until(lambda: cluster["c"].parked() == 0, 100.0)
            assert await add(cluster, kind, 0) == total

    run(main())
