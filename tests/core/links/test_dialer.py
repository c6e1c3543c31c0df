"""How a node behaves as a dialer, towards an acceptor that the test controls."""

import dataclasses
import logging
import re

import pytest

from quorate.core.links.config import LinkConfig
from quorate.core.links.dialer import ABSENT_S
from quorate.core.values.frames import Channel, encode_frame
from quorate.jepsen_like import Simulation, simulate
from tests.core.links.support import (
    Knot,
    RawPeer,
    both_loops,
    names_of,
    raw_accept,
    raw_ident,
    raw_link,
    raw_server,
    run_on,
    running,
    until,
)
from tests.support import ManualClock, turns


@both_loops
def test_frames_that_come_before_the_other_lane_is_through_are_kept_until_the_link_is_up(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        async with raw_server(a) as accepted:
            knot = Knot(b, seeds=[a])
            async with running(knot):
                ident = raw_ident(a)
                await until(lambda: len(accepted) == 1)
                await raw_accept(accepted[0], ident)
                early = [b"%d" % n * 5000 for n in range(60)]
                await until(lambda: len(accepted) == 2)
                for payload in early:
                    before = knot.links.counters.bytes_received
                    accepted[0].write(encode_frame(Channel.RAFT, payload))
                    if before < 60_000:  # beyond about this size, the node stops reading
                        await until(lambda before=before: knot.links.counters.bytes_received > before)  # type: ignore[misc]  # bound
                await until(lambda: knot.links.counters.bytes_received > 60_000)
                assert knot.recorder.received_by == {}
                await raw_accept(accepted[1], ident)
                accepted[1].write(encode_frame(Channel.SIGNALS, b"signal"))
                await knot.recorder.until_received(a, Channel.RAFT, 60)
                await knot.recorder.until_received(a, Channel.SIGNALS, 1)
                assert knot.recorder.received_by[a, Channel.RAFT] == early
                assert knot.recorder.events[0][0] == "up"

    run_on(loop, main())


@both_loops
def test_a_peer_that_breaks_the_handshake_right_after_its_ident_is_dialled_again(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        async with raw_server(a) as accepted:
            knot = Knot(b, seeds=[a])
            async with running(knot):
                await until(lambda: len(accepted) == 1)
                with pytest.raises(ConnectionError):
                    await raw_accept(accepted[0], raw_ident(a), garbage=b"x")
                await until(lambda: len(accepted) == 2)

    run_on(loop, main())


def test_two_nodes_behind_one_address_are_not_taken_for_one() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        async with raw_server(a) as accepted:
            knot = Knot(b, seeds=[a])
            async with running(knot):
                await until(lambda: len(accepted) == 1)
                await raw_accept(accepted[0], raw_ident(a, run=b"1" * 16))
                await until(lambda: len(accepted) == 2)
                with pytest.raises(ConnectionError):
                    await raw_accept(accepted[1], raw_ident(a, run=b"2" * 16))
                await until(lambda: "reached different processes" in str(knot.problem_with(a)))
                assert knot.recorder.events == []

    run_on("asyncio", main())


@both_loops
def test_a_dial_names_the_link_that_was_lost_before_it_and_numbers_itself(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        async with raw_server(a) as accepted:
            knot = Knot(b)
            async with running(knot):
                link = await raw_link(b, raw_ident(a, token=b"T" * 16))
                await knot.until_linked(a)
                await link.close()
                await until(lambda: len(accepted) == 1)
                first = await raw_accept(accepted[0], raw_ident(a))
                assert (first.name, first.lost) == (b, b"T" * 16)
                await until(lambda: len(accepted) == 2)
                for lane in accepted:
                    await lane.close()
                await until(lambda: len(accepted) == 3)
                second = await raw_accept(accepted[2], raw_ident(a))
                assert second.lost == b"T" * 16
                assert second.attempt > first.attempt
                assert second.token != first.token

    run_on(loop, main())


async def dialled_and_linked(knot: Knot, accepted: list[RawPeer], name: str) -> None:
    """Accept both lanes of the next link."""
    count = len(accepted) // 2 * 2
    for n in range(2):
        await until(lambda n=n: len(accepted) > count + n)  # type: ignore[misc]  # bound
        await raw_accept(accepted[count + n], raw_ident(name, run=b"r" * 16))
    await knot.until_linked(name)


def test_a_link_that_stood_is_redialled_quickly_and_one_that_breaks_immediately_ever_more_slowly() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        config = LinkConfig(
            heartbeat_s=10.0, heartbeat_timeout_s=50.0, backoff_first_s=0.1, backoff_max_s=6.4, stall_s=1000.0
        )

        async def redial_after(accepted: list[RawPeer], knot: Knot, lived_s: float) -> float:
            """Keep the link up for a while, break it, and return the time until the next dial."""
            for _ in range(int(lived_s / 5.0)):
                for lane in accepted[-2:]:
                    lane.write(encode_frame(Channel.RAFT if lane is accepted[-2] else Channel.SIGNALS, b"x"))
                received = knot.links.counters.frames_received
                await until(lambda received=received: knot.links.counters.frames_received >= received + 2)  # type: ignore[misc]  # bound
                clock.advance(5.0)
            for lane in accepted[-2:]:
                await lane.close()
            await knot.until_alone()
            await turns(20)
            count, began = len(accepted), clock.monotonic()
            while len(accepted) == count:
                clock.advance(0.05)
                await turns(20)
            return clock.monotonic() - began

        async with raw_server(a) as accepted:
            knot = Knot(b, seeds=[a], clock=clock, config=config)
            async with running(knot):
                gaps = []
                for _ in range(5):
                    await dialled_and_linked(knot, accepted, a)
                    gaps.append(await redial_after(accepted, knot, 0.0))
                assert gaps[0] <= 0.2
                assert gaps[4] >= 0.8
                await dialled_and_linked(knot, accepted, a)
                assert await redial_after(accepted, knot, 5.0) <= 0.2

    run_on("asyncio", main())


def test_a_dial_by_another_address_of_a_linked_peer_is_given_up_quietly() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        port = a.rpartition(":")[2]
        config = dataclasses.replace(LinkConfig.local(), listen_host="127.0.0.1")
        left, right = Knot(a, config=config), Knot(b, seeds=[a, f"localhost:{port}"])
        async with running(left, right):
            await right.until_linked(a)
            await until(lambda: right.links.open_connections() == 2 and left.links.open_connections() == 2)
            await turns(50)
            assert right.links.problems() == {}
            assert len(left.recorder.events) == len(right.recorder.events) == 1

    run_on("asyncio", main())


def test_a_peer_that_answers_with_a_name_that_is_none_is_not_linked() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        async with raw_server(a) as accepted:
            knot = Knot(b, seeds=[a])
            async with running(knot):
                await until(lambda: len(accepted) == 1)
                with pytest.raises(ConnectionError):
                    await raw_accept(accepted[0], raw_ident("nobody"))
                await until(lambda: "sent an invalid node name" in str(knot.problem_with(a)))

    run_on("asyncio", main())


def test_a_peer_to_be_left_alone_is_not_linked_by_an_address_that_did_not_say_who_it_is() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a.partition("@")[2]])
        right.links.disconnect(a)
        async with running(left, right):
            await until(lambda: "this node refuses links with" in str(right.problem_with(a)))
            assert left.recorder.events == right.recorder.events == []

    run_on("asyncio", main())


@pytest.mark.long
def test_a_peer_that_starts_a_little_later_is_no_warning_and_one_that_stays_away_is_one(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        knot = Knot(a, seeds=[b], clock=clock)
        async with running(knot):
            await until(lambda: "nothing listens" in str(knot.problem_with(b)))
            assert caplog.records == []
            for _ in range(20):
                await clock.pass_time(ABSENT_S)
                await turns()
            await until(lambda: caplog.records != [])
            for _ in range(20):
                await clock.pass_time(ABSENT_S)
                await turns()

    with caplog.at_level(logging.WARNING, "quorate.links"):
        run_on("asyncio", main())
    assert len(caplog.records) == 1 and "nothing listens" in caplog.text


@pytest.mark.parametrize("redialled", [True, False])
def test_after_a_warning_that_a_peer_is_unreachable_another_says_when_it_is_linked(
    caplog: pytest.LogCaptureFixture, redialled: bool
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        knot = Knot(a, seeds=[b], clock=clock)
        async with running(knot):
            await until(lambda: "nothing listens" in str(knot.problem_with(b)))
            while not caplog.records:
                await clock.pass_time(ABSENT_S)
                await turns()
            if redialled:
                async with raw_server(b) as accepted:
                    while not accepted:
                        clock.advance(0.1)
                        await turns(20)
                    await dialled_and_linked(knot, accepted, b)
            else:
                await (await raw_link(a, raw_ident(b))).close()
                await knot.recorder.until(lambda: bool(knot.recorder.ups(b)))

    with caplog.at_level(logging.WARNING, "quorate.links"):
        run_on("asyncio", main())
    assert len(caplog.records) == 2 and "nothing listens" in caplog.text
    assert "is linked now" in caplog.records[1].getMessage()


def test_the_log_counts_an_outage_from_the_last_data_of_the_lost_link(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(3)
            for cut_s in (20, 14):
                sim.isolate("n3")
                await sim.run_for(cut_s)
                caplog.clear()
                sim.heal()
                await sim.run_for(8)
                logged = [int(text) for text in re.findall(r"after (\d+) s without a link", caplog.text)]
                assert logged and all(cut_s <= seconds <= cut_s + 5 for seconds in logged)

    simulate(main)


def test_a_peer_that_is_dialled_again_and_again_on_demand_is_one_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A node without a data directory tries the nodes of its cluster in turn, and relaxes the one before."""

    async def main() -> None:
        a, b = names_of("ab")
        knot, other = Knot(a, on_demand=True), Knot(b, cookie=b"another cookie for tests")
        async with running(knot):
            async with running(other):
                for _ in range(3):
                    knot.links.connect(b)
                    await until(lambda: "different cookie" in str(knot.problem_with(b)))
                    knot.links.relax(b)
                    await until(lambda: not len(knot.links._dialing))
                assert len(caplog.records) == 1
            async with running(Knot(b)):
                knot.links.connect(b)
                await knot.until_linked(b)

    with caplog.at_level(logging.WARNING, "quorate.links"):
        run_on("asyncio", main())
    assert "different cookie" in caplog.records[0].getMessage()
    assert "is linked now" in caplog.records[1].getMessage()


def test_a_peer_that_is_needed_and_cannot_be_reached_for_long_is_one_warning(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        knot = Knot(a, on_demand=True, clock=clock)
        async with running(knot):
            for attempt in range(10):
                assert knot.links.reach(b) is not None
                await until(lambda: not knot.links._awaited)  # the dial has failed
                assert bool(caplog.records) == (attempt * 1.0 >= ABSENT_S)
                await clock.pass_time(1.0)
                await until(lambda: not len(knot.links._dialing))

    with caplog.at_level(logging.WARNING, "quorate.links"):
        run_on("asyncio", main())
    assert len(caplog.records) == 1 and "nothing listens" in caplog.text
