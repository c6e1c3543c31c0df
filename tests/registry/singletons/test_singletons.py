"""Singletons on three nodes: started once, reachable from everywhere, and still running after their owners' nodes
fail.
"""

import asyncio
import logging
from collections import Counter

import pytest

from quorate.consensus import Delete
from quorate.core import Busy, CallTimeout, EncodeError, MailboxFull, Ref
from quorate.hashing import Ring
from quorate.registry import DoesNotStart, Name, NotASingleton, Singleton, SingletonConflict
from quorate.registry.records.keys import (
    FAILURES,
)
from tests.registry.support import (
    Ledger,
    Singles,
    next_write,
)
from tests.support import run, turns

LEDGER = Name(Ledger, "billing/ledger")


class Other(Singleton[int]):
    pass


async def ledger(singles: Singles, letter: str = "a", key: str = "billing/ledger") -> Ref[Ledger]:
    return await singles[letter].get(Name(Ledger, key))


def test_it_is_started_once_although_three_nodes_ask_and_all_reach_the_same() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            refs = await asyncio.gather(*(singles[letter].get(LEDGER) for letter in "abc"))
            totals = [await ref.call(Ledger.add, 1) for ref in refs]
            assert totals == [1, 2, 3]
            takes = [entry for entry in Ledger.log if entry[2] == ("take_over", None)]
            assert len(takes) == 1 and takes[0][1] == singles.fence("billing/ledger") > 0

    run(main())


def test_the_start_of_singletons_is_logged_within_a_tenth_of_a_second(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        caplog.set_level(logging.INFO, logger="quorate.registry")
        async with Singles("a") as singles:
            for name in "xy":
                await (await ledger(singles, "a", name)).call(Ledger.add, 1)
            await singles.clock.pass_time(0.1)
            told = [line for line in caplog.messages if " runs " in line]
            assert told == [f"{singles.full('a')} runs 2 singletons ('x', 'y')"]

    run(main())


def test_singletons_move_to_a_node_that_comes_also_when_timers_are_a_little_early(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            for number in range(12):
                await (await ledger(singles, "a", f"room/{number}")).call(Ledger.add, 1)
            exact = singles.clock.call_later
            monkeypatch.setattr(
                singles.clock, "call_later", lambda delay_s, *rest: exact(delay_s - 0.0005, *rest)
            )
            await singles.open("c")
            await singles.until(
                lambda: any(singles.owner(f"room/{number}") == "c" for number in range(12)), 10.0
            )

    run(main())


def test_each_singleton_runs_where_the_ring_says_unless_that_node_is_full() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ring = Ring([singles.full(letter) for letter in "abc"])
            loads: Counter[str | None] = Counter()
            for number in range(12):
                key = f"room/{number}"
                ref = await ledger(singles, "abc"[number % 3], key)
                where, _ = await ref.call(Ledger.where)
                full = loads[ring.owner(key)] >= 1.25 * (number + 1) / 3
                assert (singles.full(where) != ring.owner(key)) == full
                loads[singles.full(where)] += 1

    run(main())


def test_a_reference_that_was_given_to_another_node_outlives_the_node_it_came_from() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(LEDGER, pin=singles.full("c"))
            ref = await ledger(singles, "a")
            sent = singles.nodes["a"].lowlevel.kernel.codec.encode(ref.within(1.0))
            there: Ref[Ledger] = singles.nodes["b"].lowlevel.kernel.codec.decode(sent)
            own = await ledger(singles, "b")
            assert there == own and hash(there) == hash(own) and there.pid.node == singles.full("b")
            assert there != await ledger(singles, "b", "another")
            assert await there.call(Ledger.add, 5) == 5
            singles.kill("a")
            assert await there.call(Ledger.add, 5) == 10

    run(main())


def test_whoever_sends_more_than_can_wait_for_an_owner_is_told_and_nothing_is_lost(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.registry.routing.router.HELD_LIMIT", 100)

    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            for node in singles.nodes:
                singles[node].draining = True
            await singles.until(lambda: all(one.draining for one in singles["a"].members()))
            ref = await ledger(singles, "a")
            singles["a"].draining = False
            sent = 0
            with pytest.raises(Busy, match="billing/ledger"):
                while True:  # it has no owner yet
                    ref.cast(Ledger.add, 1)
                    sent += 1
            assert sent == 100
            with pytest.raises(MailboxFull):
                await ref.call(Ledger.add, 1)
            patient = asyncio.create_task(singles.nodes["a"].lowlevel.kernel.send_patiently(ref.pid, "later"))
            await singles.until(patient.done)
            await patient
            assert await ref.call(Ledger.add, 0) == sent

    run(main())


def test_what_is_no_singleton_or_another_class_is_refused() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await ledger(singles)
            with pytest.raises(SingletonConflict):
                await singles["b"].get(Name(Other, "billing/ledger"))
            with pytest.raises(NotASingleton):
                await singles["b"].get("billing/ledger")  # type: ignore[arg-type]  # the mistake under test

    run(main())


def test_a_node_that_only_asks_for_a_singleton_does_not_run_any() -> None:
    class Work(Singleton[int]):
        def where(self) -> str:
            return self.pid.node

    async def main() -> None:
        async with Singles("ab", apart=True) as singles:
            names = [Name(Work, number) for number in range(8)]
            refs = [await singles["a"].get(name) for name in names]
            status = singles["a"].status()[0]
            assert status.error is not None and "no node exports" in status.error
            waiting = asyncio.ensure_future(refs[0].within(1.0).call(Work.where))
            await singles.until(waiting.done)
            with pytest.raises(CallTimeout, match=r"singleton 0 \(no node exports"):
                await waiting
            singles.nodes["b"].export(Work)
            for ref in refs:
                place = asyncio.ensure_future(ref.call(Work.where))
                await singles.until(place.done)
                assert place.result() == singles.full("b")

    run(main())


def test_a_singleton_survives_that_its_class_is_renamed() -> None:
    class Old(Ledger):
        pass

    class New(Ledger):
        pass

    async def main() -> None:
        async with Singles("ab", apart=True) as singles:
            singles.nodes["a"].export(Old)
            ref = await singles["a"].get(Name(Old, "x"))
            call = asyncio.ensure_future(ref.call(Old.add, 5))
            await singles.until(call.done)
            with pytest.raises(SingletonConflict, match=r"formerly=\['.*Old'\]"):
                await singles["b"].get(Name(New, "x"))
            singles.nodes["b"].export(New, formerly=[singles.nodes["a"].exports.name_of(Old)])
            renamed = await singles["b"].get(Name(New, "x"))
            assert await renamed.call(New.add, 1) == 6
            await singles.soon(singles["b"].move("x", singles.full("b")))
            await singles.runs_on("x", "b")
            assert await renamed.call(New.add, 1) == 7

    run(main())


def test_a_class_that_needs_arguments_is_refused_when_its_node_starts_and_when_it_is_asked_for() -> None:
    class Pooled(Singleton[int]):
        def __init__(self, dsn: str, size: int = 5) -> None: ...

    async def main() -> None:
        async with Singles("a") as singles:
            singles.nodes["a"].exports.export(Pooled)
            with pytest.raises(NotASingleton, match=r"needs dsn.*factory\(Pooled, dsn="):
                await singles["a"].get(Name(Pooled, "x"))
            with pytest.raises(NotASingleton, match="needs dsn"):
                await singles["a"].lowlevel.start()

    run(main())


def test_callers_of_a_singleton_that_does_not_start_learn_why_and_are_served_once_it_does() -> None:
    class Broken(Singleton[int]):
        mended = False

        def take_over(self, state: int | None) -> None:
            if not Broken.mended:
                raise ValueError("no such table: accounts")

        def ping(self) -> str:
            return "pong"

    async def main() -> None:
        async with Singles() as singles:
            for node in singles.nodes.values():
                node.exports.export(Broken)
            ref = (await singles["a"].get(Name(Broken, "x"), pin=singles.full("b"))).within(None)
            for _ in range(2):  # one call that waits, and one that is made when the failure is known
                call = asyncio.ensure_future(ref.call(Broken.ping))
                await singles.until(call.done)
                with pytest.raises(
                    DoesNotStart, match=r"no such table: accounts.* tries, the next one within"
                ):
                    await call
            status = singles["c"].status()[0]
            assert status.error is not None and "no such table" in status.error and status.failed_starts >= 5
            Broken.mended = True
            await singles.until(lambda: singles["c"].status()[0].error is None)
            assert await ref.call(Broken.ping) == "pong"

    run(main())


def test_a_failed_start_is_forgotten_although_the_store_was_away_when_the_singleton_started() -> None:
    class Broken(Ledger):
        mended = False

        def take_over(self, state: int | None) -> None:
            if not Broken.mended:
                raise ValueError("no such table")

    async def main() -> None:
        async with Singles("a") as singles:
            singles.exports.export(Broken)
            ref = await singles["a"].get(Name(Broken, "x"))
            await singles.until(lambda: singles["a"].status()[0].failed_starts == 2)
            late = next_write(singles.stores["a"], FAILURES, "is lost", op=Delete)
            Broken.mended = True
            await singles.until(lambda: singles["a"].status()[0].error is None)
            Broken.mended = False
            ref.cast(Broken.crash)
            await singles.until(lambda: singles["a"].status()[0].error is not None)
            await late.arrive()
            assert await singles.stores["a"].range(FAILURES), "that is a later failure"

    run(main(), allow_unhandled=True)


def test_a_singleton_that_never_starts_logs_one_traceback_and_then_ever_fewer_lines(
    caplog: pytest.LogCaptureFixture,
) -> None:
    class Broken(Singleton[int]):
        why = "no such table"

        def take_over(self, state: int | None) -> None:
            raise ValueError(Broken.why)

    async def main() -> None:
        async with Singles("a") as singles:
            singles.nodes["a"].exports.export(Broken)
            await singles["a"].get(Name(Broken, "x"))
            await singles.until(lambda: singles["a"].status()[0].failed_starts >= 20, 200.0)
            records = [record for record in caplog.records if "did not start" in record.getMessage()]
            assert [record.exc_info is not None for record in records] == [True, False, False, False, False]
            assert "ValueError('no such table') (attempt 16" in records[-1].getMessage()
            Broken.why = "no such column"
            await singles.until(lambda: "column" in (singles["a"].status()[0].error or ""), 20.0)
            assert caplog.records[-1].exc_info is not None and "column" in caplog.records[-1].getMessage()

    run(main())


def test_a_checkpoint_that_cannot_be_encoded_says_that_nothing_was_stored() -> None:
    class Odd(Singleton[object]):
        def take_over(self, state: object) -> None:
            """Checkpoints need this hook."""

        async def save(self) -> str:
            with pytest.raises(EncodeError) as raised:
                await self.checkpoint(object())
            return str(raised.value)

    async def main() -> None:
        async with Singles("a") as singles:
            singles.nodes["a"].exports.export(Odd)
            ref = await singles["a"].get(Name(Odd, "x"))
            text = await ref.call(Odd.save)
            assert text.startswith("checkpoint (builtins.object) cannot be stored, so nothing was stored: ")

    run(main())


def test_when_the_owners_node_dies_it_runs_elsewhere_from_its_checkpoint_after_the_session_is_over() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            ref = await ledger(singles, "a", "x")
            await ref.call(Ledger.add, 5)
            await ref.call(Ledger.save)
            await ref.call(Ledger.add, 100)  # not in the checkpoint
            victim, old = await ref.call(Ledger.where)
            survivors = [letter for letter in "abc" if letter != victim]
            ref = await ledger(singles, survivors[0], "x")
            session = singles.stores[victim].session.id
            singles.kill(victim)
            asked = asyncio.ensure_future(ref.within(60).call(Ledger.where))
            while singles.backend.machine.session(session) is not None:
                assert singles.fence("x") == old and not asked.done()
                await singles.clock.pass_time(0.1)
            await singles.until(asked.done)
            where, fence = asked.result()
            assert where in survivors and fence > old
            assert (("x", fence, ("take_over", 5))) in Ledger.log
            assert await ref.call(Ledger.add, 1) == 6

    run(main())


def test_when_a_node_joins_singletons_move_to_it_only_after_the_membership_was_quiet() -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            keys = [f"room/{number}" for number in range(20)]
            ring = Ring([singles.full(letter) for letter in "abc"])
            for key in keys:
                await (await ledger(singles, "a", key)).call(Ledger.add, 1)
            due = {key for key in keys if ring.owner(key) == singles.full("c")}
            assert due
            await singles.open("c")
            await singles.clock.pass_time(1.5)
            assert not any(singles.owner(key) == "c" for key in keys)
            await singles.clock.pass_time(15.0)
            assert min(len(due), 6) <= sum(singles.owner(key) == "c" for key in keys) <= 7  # its share of 20
            for key in keys:
                assert await (await ledger(singles, "b", key)).call(Ledger.add, 1) == 2

    run(main())


def test_messages_wait_in_order_while_the_lane_to_the_owner_is_full() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            owner, _ = await (await ledger(singles)).call(Ledger.where)
            other = next(letter for letter in "abc" if letter != owner)
            ref = await ledger(singles, other)
            await ref.call(Ledger.add, 0)
            lane = singles.wire.ends[singles.full(other)]
            lane.room.clear()
            for number in range(5):
                ref.cast(Ledger.add, 1, (other, number))
            last = asyncio.ensure_future(ref.call(Ledger.add, 1, (other, 5)))
            await turns()
            assert not last.done()
            lane.room.set()
            assert await last == 6
            tags = [what[2] for _, _, what in Ledger.log if what[0] == "add" and what[2]]
            assert tags == [(other, number) for number in range(6)]

    run(main())


def test_a_link_lost_in_the_turn_in_which_its_lane_is_full_is_no_bug(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Singles() as singles:
            owner, _ = await (await ledger(singles)).call(Ledger.where)
            other = next(letter for letter in "abc" if letter != owner)
            ref = await ledger(singles, other)
            await ref.call(Ledger.add, 0)
            singles.wire.ends[singles.full(other)].room.clear()
            ref.cast(Ledger.add, 1)
            singles.wire.cut(singles.full(other), singles.full(owner), "cut")
            await turns()
            assert [record for record in caplog.records if record.levelname == "ERROR"] == []

    run(main())
