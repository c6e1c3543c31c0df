"""Moves of singletons between live nodes, with messages in transit, and with crashes at every step."""

import asyncio
import gc
from logging import Logger
from math import inf
from types import FunctionType, ModuleType
from typing import Any

import pytest

from quorate.consensus import Delete
from quorate.core import CalleeExited, CallError, Pid, Ref, sleep
from quorate.registry import Name, Singleton
from quorate.registry.records.keys import (
    CHECKPOINTS,
    OWNERS,
    encode_name,
)
from quorate.registry.records.singleton_records import decode_history
from quorate.registry.routing.delivery_machine import Envelope, Flush
from quorate.registry.routing.messages import Plain, StateReceived, StateTransfer
from quorate.registry.routing.route_machine import RoutedMessage
from quorate.registry.singletons.service import HostConfig
from tests.registry.support import (
    Fate,
    Ledger,
    MemoryDisk,
    Messages,
    Singles,
    next_write,
    shrink,
    tables_with,
)
from tests.support import run, turns


async def ledger(singles: Singles, letter: str = "a", key: str = "x") -> Ref[Ledger]:
    return await singles[letter].get(Name(Ledger, key))


def others(singles: Singles, letter: str) -> list[str]:
    return [other for other in singles.nodes if other != letter]


def test_singletons_spread_out_when_they_are_no_longer_pinned() -> None:
    async def main() -> None:
        async with Singles() as singles:
            for key in "xy":
                await singles["a"].get(Name(Ledger, key), pin=singles.full("b"))
                await singles.runs_on(key, "b")
            await singles["a"].move("x", None)
            await singles.clock.pass_time(10.0)
            assert singles.owner("x") == "b", "there was no reason to move it"
            await singles["a"].move("y", None)
            await singles.until(lambda: singles.owner_or_none("y") in ("a", "c"))

    run(main())


def test_under_load_from_three_nodes_a_move_loses_nothing_repeats_nothing_and_keeps_every_order() -> None:
    """Casts and calls from all nodes all the while; the singleton goes round the cluster."""

    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            refs = {letter: await ledger(singles, letter) for letter in "abc"}
            await refs["a"].call(Ledger.add, 0)
            sent = dict.fromkeys("abc", 0)
            calls: list[asyncio.Future[int]] = []
            for round_number in range(6):
                target = "abc"[round_number % 3]
                await singles["a"].move("x", singles.full(target))
                for _ in range(20):
                    for letter, ref in refs.items():
                        for _ in range(3):
                            sent[letter] += 1
                            if sent[letter] % 3:
                                ref.cast(Ledger.add, 1, (letter, sent[letter]))
                            else:
                                calls.append(
                                    asyncio.ensure_future(ref.call(Ledger.add, 1, (letter, sent[letter])))
                                )
                                await asyncio.sleep(0)
                    await turns(2)
                await singles.clock.pass_time(0.2)
            totals = await asyncio.gather(*calls)
            last = await refs["a"].call(Ledger.add, 0)
            assert last == sum(sent.values()) == 1080 and len(set(totals)) == len(totals)
            tags = [what[2] for _, _, what in Ledger.log if what[0] == "add" and what[2]]
            for letter in "abc":
                assert [n for who, n in tags if who == letter] == list(range(1, sent[letter] + 1))
            assert sum(1 for _, _, what in Ledger.log if what[0] == "take_over") >= 6

    run(main())


def test_a_singleton_with_a_reentrant_call_that_never_ends_answers_all_others_and_moves() -> None:
    async def main() -> None:
        async with Singles(config=HostConfig(drain_s=5.0)) as singles:
            ref = (await ledger(singles)).within(0.5)
            source, _ = await ref.call(Ledger.where)
            news = asyncio.ensure_future(ref.within(None).call(Ledger.news))
            await turns()
            target = others(singles, source)[0]
            await singles["a"].move("x", singles.full(target))
            while singles.owner("x") == source:
                answer = asyncio.ensure_future(ref.call(Ledger.add, 1))
                await singles.until(answer.done)
                await answer
                await singles.clock.pass_time(0.1)
            with pytest.raises(CalleeExited):
                await news
            total = asyncio.ensure_future(ref.call(Ledger.add, 0))
            await singles.until(total.done)
            assert total.result() > 20

    run(main())


@pytest.mark.parametrize("how", ["the target dies", "it is sent back"])
def test_a_move_that_is_called_off_before_the_state_was_given_away_leaves_the_state_alone(how: str) -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            source, _ = await ref.call(Ledger.where)
            here = (await ledger(singles, source)).within(None)
            event = asyncio.Event()
            waiting = asyncio.ensure_future(here.call(Ledger.wait, event))
            behind = asyncio.ensure_future(here.call(Ledger.add, 1))
            await turns()
            target = others(singles, source)[0]
            await singles[source].move("x", singles.full(target))
            await singles.clock.pass_time(1.0)
            if how == "the target dies":
                singles.kill(target)
            else:
                await singles[source].move("x", singles.full(source))
            await singles.clock.pass_time(1.0)
            event.set()
            assert await waiting == "done"
            assert await behind == 6
            assert [what for _, _, what in Ledger.log if what == ("take_over", None)] == [("take_over", None)]

    run(main())


@pytest.mark.parametrize("step", [StateTransfer, StateReceived])
@pytest.mark.parametrize("victim", ["source", "target"])
def test_if_either_side_dies_in_the_middle_of_a_move_the_singleton_exists_afterwards_once(
    step: type, victim: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            await ref.call(Ledger.save)
            await ref.call(Ledger.add, 1)
            source, old = await ref.call(Ledger.where)
            target, third = others(singles, source)
            dead = source if victim == "source" else target
            lost = Messages(monkeypatch).hold(step, times=1)
            await singles["a"].move("x", singles.full(target))
            await singles.until(lambda: bool(lost))
            singles.kill(dead)
            ref = await ledger(singles, third)
            answer = asyncio.ensure_future(ref.within(60).call(Ledger.add, 1))
            await singles.until(answer.done)
            if victim == "source":
                assert answer.result() == 6, "from the checkpoint"
                assert singles.owner("x") != source and singles.fence("x") > old
            else:
                assert answer.result() == 7 and singles.owner("x") == source, "the same instance continues"
            await singles.clock.pass_time(10.0, 6)
            running = [
                letter
                for letter in singles.nodes
                for state in singles[letter].status()
                if state.phase == "running"
            ]
            assert running == [singles.owner("x")]

    run(main())


def test_if_the_target_dies_right_after_the_commit_it_goes_on_elsewhere_from_what_was_handed_over() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            source, old = await ref.call(Ledger.where)
            target, third = others(singles, source)
            await singles["a"].move("x", singles.full(target))
            for _ in range(1000):
                if singles.owner("x") == target:
                    break
                await asyncio.sleep(0)
            singles.kill(target)
            # messages sent before the source knows of the commit follow the singleton to the target
            await turns()
            ref = await ledger(singles, third)
            answer = asyncio.ensure_future(ref.within(60).call(Ledger.add, 1))
            await singles.until(answer.done)
            assert answer.result() == 6 and singles.owner("x") != target and singles.fence("x") > old

    run(main())


@pytest.mark.parametrize("lost", ["reply", "commit"])
def test_a_commit_of_unknown_outcome_ends_with_one_owner_who_has_the_state(lost: str) -> None:
    """The reply to the commit is lost (it was carried out), or the commit itself is (it was not)."""

    async def main() -> None:
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            source, old = await ref.call(Ledger.where)
            target, third = others(singles, source)
            store = singles.stores[source]
            if lost == "reply":
                next_write(store, CHECKPOINTS, "succeeds", before=store.lose_next_reply)
            else:
                successor = singles.full(target).encode()
                next_write(store, OWNERS, "is lost", only=lambda op: successor in op.value, times=inf)
            ref = await ledger(singles, third)
            await singles["a"].move("x", singles.full(target))
            await singles.clock.pass_time(0.3)
            answer = asyncio.ensure_future(ref.within(60).call(Ledger.add, 1))
            await singles.until(answer.done)
            assert answer.result() == 6 and singles.fence("x") > old
            if lost == "commit":
                assert singles.owner("x") == source, "under a new fence, so that the old commit can only fail"

    run(main())


def test_a_drained_node_hands_everything_over_and_says_so() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            refs = {key: await ledger(singles, "b", key) for key in ("k1", "k2", "k3", "k4", "k5", "k6")}
            for key, ref in refs.items():
                await ref.call(Ledger.add, len(key))
            mine = sorted(key for key in refs if singles.owner(key) == "a")
            assert mine, "the ring gives a something"
            for ref in refs.values():
                for number in range(30):
                    ref.cast(Ledger.add, 1, number)
            draining = asyncio.ensure_future(singles["a"].drain(10.0))
            await singles.until(draining.done)
            assert draining.result().left == () and draining.result().handed_over == len(mine)
            assert all(singles.owner(key) in "bc" for key in refs)
            for key, ref in refs.items():
                assert await ref.call(Ledger.add, 0) == len(key) + 30

    run(main())


def test_a_drain_does_not_wait_for_a_router_that_is_dead() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            await (await ledger(singles, "c")).call(Ledger.add, 1)
            singles.kill("c")
            await singles.clock.pass_time(1.0)
            started = singles.clock.monotonic()
            draining = asyncio.ensure_future(singles["a"].drain(20.0))
            await singles.until(draining.done)
            assert draining.result().handed_over == 1
            assert singles.clock.monotonic() - started < 10.0

    run(main())


def test_a_drain_waits_until_callers_know_that_the_next_owner_has_their_calls() -> None:
    """Otherwise the end of this node's link could reach them first. Then they had to report an unknown outcome."""

    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            (await ledger(singles, "c")).cast(Ledger.add, 1)
            await turns()
            singles["c"].draining = True
            await turns()
            end = singles.wire.ends[singles.full("c")]
            end.frozen = True
            draining = asyncio.ensure_future(singles["a"].drain(20.0))
            await singles.runs_on("x", "b")
            await singles.clock.pass_time(2.0)
            assert not draining.done()
            end.thaw()
            await singles.until(draining.done, limit_s=1.0)

    run(main())


def test_a_drain_does_not_wait_for_a_router_that_never_got_an_answer_and_dies_meanwhile() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            (await ledger(singles, "c")).cast(Ledger.add, 1)
            await turns()
            singles.wire.ends[singles.full("c")].frozen = True  # it receives nothing any more
            singles.stores["c"].disconnect()
            await singles["b"].move("x", singles.full("b"))
            await singles.runs_on("x", "b")
            started = singles.clock.monotonic()
            draining = asyncio.ensure_future(singles["a"].drain(20.0))
            await turns()
            assert not draining.done()
            singles.kill("c")
            await singles.until(draining.done)
            assert singles.clock.monotonic() - started < 10.0

    run(main())


def test_a_drain_does_not_wait_for_a_router_whose_flush_came_before_the_move_was_known() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            fence = singles.fence("x")
            router = Pid(singles.full("b"), 1, 999)  # a router whose node has not sent its later messages yet
            singles.receive("a", "x", Envelope(router, fence, RoutedMessage(1, Plain("a message"), False)))
            singles.receive("a", "x", Flush(router, fence, 1, over=fence))
            await turns()
            started = singles.clock.monotonic()
            draining = asyncio.ensure_future(singles["a"].drain(20.0))
            await singles.until(draining.done)
            assert draining.result().handed_over == 1
            assert singles.clock.monotonic() - started < 10.0

    run(main())


def test_a_link_that_was_lost_and_is_back_costs_no_call_of_a_later_move() -> None:
    async def main() -> None:
        async with Singles() as singles:
            await singles["a"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            ref = await ledger(singles, "c")
            await singles["c"].move("x", singles.full("b"))
            await singles.runs_on("x", "b")
            await ref.call(Ledger.add, 1)
            await singles["c"].move("x", singles.full("a"))
            await singles.runs_on("x", "a")
            await ref.call(Ledger.add, 1)
            singles.wire.cut(singles.full("b"), singles.full("c"))
            await turns()
            singles.wire.join_all()
            await turns()
            event = asyncio.Event()
            first = asyncio.ensure_future((await ledger(singles, "a")).call(Ledger.wait, event))
            second = asyncio.ensure_future(ref.call(Ledger.add, 1))
            await turns()
            await singles["c"].move("x", singles.full("b"))
            await turns()
            event.set()
            await singles.runs_on("x", "b")
            assert (await first, await second) == ("done", 3)

    run(main())


def test_a_drain_does_not_wait_when_no_other_node_can_take_anything() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            await (await ledger(singles)).call(Ledger.add, 5)
            report = await singles["a"].drain(30.0)  # and no time passes meanwhile
            assert report.left == ("x",)

    run(main())


@pytest.mark.parametrize("where", ["take_over", "a handler", "terminate"])
def test_a_drain_takes_no_longer_than_it_may_when_a_singleton_hangs(where: str) -> None:
    class Hanging(Singleton[int]):
        async def take_over(self, state: int | None) -> None:
            if where == "take_over":
                await asyncio.Event().wait()

        async def work(self) -> None:
            await asyncio.Event().wait()

        def hand_over(self) -> int:
            return 0

        async def terminate(self, reason: object) -> None:
            if where == "terminate":
                await asyncio.Event().wait()

    async def main() -> None:
        async with Singles("ab") as singles:
            for node in singles.nodes.values():
                node.exports.export(Hanging)
            ref = await singles["a"].get(Name(Hanging, "x"), pin=singles.full("a"))
            if where == "a handler":
                ref.cast(Hanging.work)
            await singles.clock.pass_time(1.0)
            draining = asyncio.ensure_future(singles["a"].drain(30.0))
            await singles.until(draining.done, 30.05)  # the steps of the clock are rounded
            assert singles.owner_or_none("x") != "a"

    run(main())


def test_what_cannot_be_handed_over_in_time_is_given_up_with_its_state() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            draining = asyncio.ensure_future(singles["a"].drain(2.0))
            await singles.until(draining.done)
            assert draining.result().left == ("x",) and draining.result().handed_over == 0
            await singles["a"].lowlevel.stop()
            await singles.nodes["a"].close()
            await singles.stores["a"].close()
            await singles.open("a")
            ref = await ledger(singles)
            answer = asyncio.ensure_future(ref.call(Ledger.add, 1))
            await singles.until(answer.done)
            assert answer.result() == 6, "its last state was its checkpoint"

    run(main())


def test_what_was_given_up_with_its_state_is_not_parked_too() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            await (await ledger(singles)).call(Ledger.add, 5)
            fence = singles.fence("x")
            await singles["a"].lowlevel.stop()
            assert singles["a"].parked() == 0, "otherwise the next owner would get it twice"
            assert singles.fence("x") == 0
            item = singles.backend.machine.get(b"sh/" + encode_name("x"))
            assert not decode_history(singles.nodes["a"].lowlevel.kernel.codec, item).lacks(fence)

    run(main())


def test_what_the_store_does_not_take_when_it_is_given_up_is_parked() -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            await (await ledger(singles)).call(Ledger.add, 5)
            singles.stores["a"].disconnect()
            stopping = asyncio.ensure_future(singles["a"].lowlevel.stop())
            await singles.until(stopping.done)
            assert singles["a"].parked() == 1
            singles.stores["a"].connect_again()

    run(main())


@pytest.mark.parametrize("fates", [["fails"], ["is unconfirmed"], ["fails", "is unconfirmed"]])
def test_a_state_counts_once_if_the_store_does_not_confirm_that_it_was_given_up(fates: list[Fate]) -> None:
    async def main() -> None:
        async with Singles("ab", disks={letter: MemoryDisk() for letter in "ab"}) as singles:
            ref = await singles["b"].get(Name(Ledger, "x"), pin=singles.full("a"))
            assert await singles.soon(ref.call(Ledger.add, 5)) == 5
            # The seam that was added last catches a write first.
            writes = [next_write(singles.stores["a"], OWNERS, fate, op=Delete) for fate in reversed(fates)]
            await singles.soon(singles["a"].lowlevel.stop())
            assert all(write.count for write in writes)
            singles.kill("a")
            assert await singles.soon(ref.within(60).call(Ledger.add, 1)) == 6
            await singles.open("a")
            await singles.until(lambda: singles["a"].parked() == 0)
            assert await singles.soon(ref.within(60).call(Ledger.add, 1)) == 7

    run(main())


def test_calls_under_way_to_a_node_that_dies_fail_with_unknown_outcome_and_later_ones_succeed() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await ledger(singles)
            victim, _ = await ref.call(Ledger.where)
            third = others(singles, victim)[0]
            ref = await ledger(singles, third)
            singles.wire.ends[singles.full(victim)].frozen = True
            lost = asyncio.ensure_future(ref.within(60).call(Ledger.add, 1))
            await turns()
            singles.kill(victim)
            later = asyncio.ensure_future(ref.within(60).call(Ledger.add, 1))
            await singles.until(later.done)
            assert later.result() == 1
            with pytest.raises(CallError, match="unknown"):
                await lost

    run(main())


def test_nothing_is_kept_of_messages_for_singletons_that_do_not_exist() -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            router, keys = Pid(singles.full("b"), 1, 999), [f"none/{number}" for number in range(10)]
            for key in keys:
                singles.receive(
                    "a", key, Envelope(router, 10**15, RoutedMessage(1, Plain("a message"), False))
                )
                singles.receive("a", key, StateTransfer(router, 5, 1, b"", None))
            await turns()
            assert tables_with(*keys) >= 10
            await singles.clock.pass_time(15.0)
            assert tables_with(*keys) == 0

    run(main())


def entries_for(singles: Singles, keys: list[str]) -> int:
    """How often the dictionaries and sets of these nodes have the encoded name of one of these singletons.

    It follows references, because `gc.get_objects()` depends on the rest of the process. That list has the objects of other
    threads, and lacks all that any node has frozen.
    """
    names = {encode_name(key) for key in keys}
    seen: dict[int, object] = {}
    pending: list[Any] = [singles]
    entries = 0
    while pending:
        one = pending.pop()
        kind = type(one)
        if id(one) in seen or issubclass(kind, type | ModuleType | Logger):
            continue
        seen[id(one)] = one
        if issubclass(kind, dict | set):
            entries += len(names.intersection(one))
        pending += (one.__closure__ or ()) if kind is FunctionType else gc.get_referents(one)
    return entries


def test_a_lasting_flood_of_messages_for_singletons_that_do_not_exist_does_not_pile_up(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shrink(monkeypatch, unknown_names=10, unknown_names_at_a_tick=0)  # the flood is faster

    async def main() -> None:
        async with Singles("ab") as singles:
            router = Pid(singles.full("b"), 1, 999)
            envelope = Envelope(router, 10**15, RoutedMessage(1, Plain("a message"), False))
            keys, kept = [f"flood/{number}" for number in range(50)], []
            for first in range(0, 50, 10):
                for key in keys[first : first + 10]:
                    singles.receive("a", key, envelope)
                await singles.clock.pass_time(2.0)
                if first in (0, 40):
                    kept.append(entries_for(singles, keys))
            assert 0 < kept[1] <= kept[0]

    run(main())


def test_a_node_stays_until_a_caller_that_came_after_the_move_knows_the_new_owner() -> None:
    async def main() -> None:
        async with Singles() as singles:
            ref = await singles["c"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            singles.stores["c"].disconnect()  # so c does not see the move
            await singles["a"].move("x", singles.full("b"))
            await singles.runs_on("x", "b")
            assert await ref.call(Ledger.add, 1) == 1, "a forwards it"
            draining = asyncio.ensure_future(singles["a"].drain(20.0))
            await singles.clock.pass_time(1.2)
            assert not draining.done(), "if a left now, c could not tell what became of its next calls"
            singles.stores["c"].connect_again()
            await singles.until(draining.done, 2.0)

    run(main())


class Naps(Ledger):
    async def nap(self) -> None:
        await sleep(self.node.lowlevel.runtime.clock, 3.0)


@pytest.mark.parametrize(
    "limit", ["held_for_a_partitioned_singleton", "bytes_held_for_a_partitioned_singleton"]
)
def test_the_limits_for_a_paused_singleton_cost_a_move_no_message(monkeypatch, limit) -> None:
    shrink(monkeypatch, **{limit: 3})

    async def main() -> None:
        async with Singles("ab", Naps) as singles:
            ref = await singles["a"].get(Name(Naps, "x"), pin=singles.full("a"))
            await singles.soon(ref.call(Naps.add, 0))
            ref.cast(Naps.nap)
            for _ in range(20):
                ref.cast(Naps.add, 1)
            await singles["a"].move("x", singles.full("b"))
            await singles.runs_on("x", "b")
            assert await singles.soon(ref.call(Naps.add, 0)) == 20

    run(main())
