"""Links that are made only when there is something to send."""

import asyncio
import contextlib
import gc
import weakref
from collections.abc import AsyncIterator
from dataclasses import replace

from quorate.core import Channel, Discovery, pack
from quorate.core.lanes.signal_lane import AwaitedLane
from quorate.core.links.config import LinkConfig
from tests.core.links.support import Knot, both_loops, drained, names_of, run_on, running
from tests.support import ManualClock


@both_loops
def test_nodes_on_demand_link_only_when_there_is_something_to_send(loop: str) -> None:
    async def main() -> None:
        r, a, b, c = names_of("rabc")
        hub = Knot(r)
        left, right, other = (Knot(name, seeds=[r], on_demand=True) for name in (a, b, c))
        async with running(hub, left, right, other):
            for knot in (left, right, other):
                await knot.until_linked(r)
            assert [list(knot.links.connected()) for knot in (left, right, other)] == [[r]] * 3

            lane = left.links.reach(b)
            assert isinstance(lane, AwaitedLane)
            assert left.links.reach(b) is lane
            for n in range(100):
                lane.send_signal(pack(n))
            await right.recorder.until_received(a, Channel.SIGNALS, 100)
            lane.send_signal(pack(100))
            await drained(lane)
            await right.recorder.until_received(a, Channel.SIGNALS, 101)
            assert right.recorder.received_by[a, Channel.SIGNALS] == [pack(n) for n in range(101)]
            assert set(left.links.connected()) == {r, b}
            assert set(other.links.connected()) == {r}

    run_on(loop, main())


@both_loops
def test_whoever_waits_for_a_link_that_cannot_be_made_is_told_at_once(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        node = Knot(a, on_demand=True)
        async with running(node):
            lane = node.links.reach(b)
            assert lane is not None
            lane.send_signal(b"lost")
            await node.recorder.until(lambda: ("not reached", b) in node.recorder.events)
            await drained(lane)
            assert node.links.reach(b) is None  # for a moment
            await node.recorder.until(lambda: not node.links.problems())
            assert node.links.reach(b) is not None
            assert node.links.reach(a) is None
            assert node.links.reach("no name") is None

    run_on(loop, main())


def test_a_lost_link_between_nodes_on_demand_is_not_made_again_until_it_is_needed() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left = Knot(a, on_demand=True)
        async with running(left):
            async with running(Knot(b, on_demand=True)):
                assert left.links.reach(b) is not None
                await left.until_linked(b)
            await left.until_alone()
            await left.recorder.until(lambda: not len(left.links._dialing))
            async with running(Knot(b, creation=2, on_demand=True)):
                assert left.links.reach(b) is not None
                await left.until_linked(b)

    run_on("asyncio", main())


def test_a_node_on_demand_uses_the_discovery_until_it_is_linked_with_a_node_of_its_cluster() -> None:
    class Growing(Discovery):
        answer = frozenset[str]()

        async def peers(self) -> set[str]:
            return set(self.answer)

    async def main() -> None:
        r, a, b = names_of("rab")
        found, config = Growing(), replace(LinkConfig.local(), discovery_s=0.01, idle_s=0.01)
        left = Knot(a, on_demand=True, discovery=found, config=config)
        async with running(left, Knot(r), Knot(b, on_demand=True)):
            found.answer = frozenset({b})
            await left.until_linked(b)
            found.answer = frozenset({b, r})
            await left.until_linked(r)
            left.recorder.needed.add(r)
            left.links.join(b"the cluster")
            await left.recorder.until(
                lambda: set(left.links.connected()) == {r} and len(left.links._dialing) == 1
            )

    run_on("asyncio", main())


def test_a_seed_stays_wanted_after_another_part_of_the_node_has_used_its_link() -> None:
    async def main() -> None:
        r, a, b = names_of("rab")
        links = Knot(a, seeds=[r], on_demand=True).links
        for name in (r, b):
            links.connect(name)
            links.relax(name)
        assert [links._dialing.wants(name) for name in (r, b)] == [True, False]

    run_on("asyncio", main())


def on_demand(name: str, clock: ManualClock, *, looks_s: float = 1000.0) -> Knot:
    """A node that looks for idle links every `looks_s` seconds."""
    config = replace(LinkConfig.local(), heartbeat_timeout_s=1000.0, discovery_s=looks_s)
    return Knot(name, on_demand=True, clock=clock, config=config)


@contextlib.asynccontextmanager
async def idle_pair() -> AsyncIterator[tuple[Knot, Knot]]:
    """Two nodes with a link that has been idle for long enough to be closed."""
    clock = ManualClock()
    left, right = (on_demand(name, clock) for name in names_of("ab"))
    async with running(left, right):
        assert left.links.reach(right.name) is not None
        await left.until_linked(right.name)
        await right.until_linked(left.name)
        clock.advance(LinkConfig.local().idle_s)
        yield left, right


async def pass_s(clock: ManualClock, seconds: float) -> None:
    """Let time pass in small steps, with a pause for the sockets after each."""
    for _ in range(round(seconds * 2)):
        clock.advance(0.5)
        await asyncio.sleep(0.001)


def test_a_link_that_neither_node_needs_is_closed() -> None:
    async def main() -> None:
        clock = ManualClock()
        a, b = names_of("ab")
        left, right = (on_demand(name, clock, looks_s=2.0) for name in (a, b))
        async with running(left, right):
            lane = left.links.reach(b)
            assert lane is not None
            lane.send_signal(b"one")
            await right.recorder.until_received(a, Channel.SIGNALS, 1)
            right.recorder.needed.add(a)
            await pass_s(clock, 30)
            assert list(left.links.connected()) == [b]
            right.recorder.needed.clear()
            await pass_s(clock, 30)
            await left.until_alone()
            await right.until_alone()
            assert "neither node needs it" in left.recorder.downs(b)[0][4]

    run_on("asyncio", main())


def test_a_signal_that_meets_the_end_of_an_idle_link_is_sent_over_the_next_one() -> None:
    async def main() -> None:
        async with idle_pair() as (left, right):
            a, b = left.name, right.name
            next(left.links._peers.links()).retire_if_idle()  # the peer is asked, and has not replied yet
            for n in range(10):
                left.recorder.lanes[b].send_signal(pack(n))
            await right.recorder.until_received(a, Channel.SIGNALS, 10)
            assert right.recorder.received_by[a, Channel.SIGNALS] == [pack(n) for n in range(10)]
            assert len(left.recorder.downs(b)) == 1
            assert len(left.recorder.ups(b)) == 2

    run_on("asyncio", main())


def test_signals_that_cross_the_question_whether_a_link_is_needed_keep_it() -> None:
    async def main() -> None:
        async with idle_pair() as (left, right):
            a, b = left.name, right.name
            next(left.links._peers.links()).retire_if_idle()
            right.recorder.lanes[a].send_signal(b"there")
            left.recorder.lanes[b].send_signal(b"here")
            await left.recorder.until_received(b, Channel.SIGNALS, 1)
            await right.recorder.until_received(a, Channel.SIGNALS, 1)
            assert left.recorder.downs(b) == []

    run_on("asyncio", main())


def test_failed_dials_of_nodes_that_never_return_do_not_pile_up() -> None:
    async def main() -> None:
        a, *gone = names_of("abc")
        node, errors = on_demand(a, clock := ManualClock()), []
        async with running(node):
            for name in gone:
                node.links.reach(name)
                await node.recorder.until(lambda: bool(node.links.problems()))
                errors += map(weakref.ref, node.links.problems().values())
                clock.advance(60.0)
                await node.recorder.until(lambda: not node.links.problems())
            gc.collect()
            first, last = (error() for error in errors)
            assert first is None
            assert last is not None and last.__traceback__ is None

    run_on("asyncio", main())
