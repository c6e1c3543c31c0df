"""Of several connections with one peer, one survives: after crossing dials, restarts, and duplicate names."""

import asyncio
import random

import pytest

from quorate.core import NameInUse
from quorate.core.authentication.handshake import Refusal
from quorate.core.host.real import RealClock, RealNetwork
from quorate.core.links.config import LinkConfig
from quorate.core.values.frames import Channel, Internal, Lane, encode_frame
from tests.core.links.support import (
    Knot,
    RawLink,
    Refused,
    both_loops,
    names_of,
    raw_ident,
    raw_lane,
    raw_link,
    run_on,
    running,
    stopped,
    told_in_order,
    until,
)
from tests.faulty.network import FaultyNetwork
from tests.support import ManualClock, turns

B = "b@127.0.0.1:1"


async def settled(left: Knot, right: Knot) -> None:
    """Wait until both are linked without any other connection, and check that it stays so."""

    def both() -> bool:
        return all(
            set(knot.links.connected()) == {other.name} and knot.links.open_connections() == 2
            for knot, other in ((left, right), (right, left))
        )

    await until(both)
    await turns(20)
    assert both()


async def agree(left: Knot, right: Knot, mark: bytes) -> None:
    """Check that messages arrive on both lanes in both directions, so both nodes have kept the same link."""
    for knot, other in ((left, right), (right, left)):
        for channel in (Channel.SIGNALS, Channel.RAFT):
            before = len(other.recorder.received_by.get((knot.name, channel), ()))
            assert knot.links.send(other.name, channel, mark)
            await other.recorder.until_received(knot.name, channel, before + 1)
            assert other.recorder.received_by[knot.name, channel][-1] == mark


@pytest.mark.long
@both_loops
@pytest.mark.parametrize("jitter_s", [0.0, 0.003])
def test_of_dials_that_cross_one_link_survives_and_nobody_sees_it_flap(loop: str, jitter_s: float) -> None:
    """Fifty times, both nodes start and dial at the same time, each with its own network delays."""

    async def main() -> None:
        chance = random.Random(loop)
        for round_ in range(50 if jitter_s == 0.0 else 12):
            a, b = names_of("ab")
            nets = [FaultyNetwork(RealNetwork(), RealClock()) for _ in range(2)]
            for net in nets:
                net.delay(jitter_s * chance.random())
            left, right = Knot(a, seeds=[b], network=nets[0]), Knot(b, seeds=[a], network=nets[1])
            try:
                await asyncio.gather(left.links.start(), right.links.start())
                for _ in range(chance.randrange(5)):
                    left.links.connect(b)
                    right.links.connect(a)
                    await turns(chance.randrange(10))
                await settled(left, right)
                await agree(left, right, b"round %d" % round_)
                for knot, peer in ((left, b), (right, a)):
                    assert [event[0] for event in knot.recorder.events] == ["up"], knot.recorder.events
                    assert knot.links.connected()[peer].link_number == 1
            finally:
                await asyncio.gather(left.links.stop(), right.links.stop())

    run_on(loop, main())


@pytest.mark.long
@both_loops
@pytest.mark.parametrize("faulty", [False, True])
def test_a_stop_at_any_moment_of_a_dial_ends_everything(loop: str, faulty: bool) -> None:
    """If connecting is cancelled, uvloop closes the connection without notifying its protocol."""

    async def main() -> None:
        for moment in range(60):
            a, b = names_of("ab")
            nets = [FaultyNetwork(RealNetwork()) if faulty else RealNetwork() for _ in range(2)]
            knots = [Knot(a, seeds=[b], network=nets[0]), Knot(b, seeds=[a], network=nets[1])]
            for knot in knots:
                await knot.links.start()
            await turns(moment)
            for knot in knots:
                await stopped(knot)
                assert knot.links.open_connections() == 0
                told_in_order(knot.recorder)

    run_on(loop, main())


@pytest.mark.long
@both_loops
def test_links_that_are_reset_again_and_again_come_back_as_one_and_are_told_in_order(loop: str) -> None:
    async def main() -> None:
        chance = random.Random(loop)
        names = names_of("abc")
        nets = [FaultyNetwork(RealNetwork(), RealClock()) for _ in names]
        knots = [Knot(name, seeds=names, network=net) for name, net in zip(names, nets, strict=True)]

        def meshed() -> bool:
            return all(
                len(knot.links.connected()) == 2 and knot.links.open_connections() == 4 for knot in knots
            )

        async with running(*knots):
            for _ in range(6):
                await until(meshed)
                for net in nets:
                    net.delay(0.002 * chance.random())
                for _ in range(chance.randrange(1, 4)):
                    chance.choice(nets).reset_all()
                    await turns(chance.randrange(30))
            await until(meshed)
            for net in nets:
                net.delay(0.0)
            for knot in knots:
                told_in_order(knot.recorder)
                incarnations = [event[3] for event in knot.recorder.events if event[0] == "up"]
                assert incarnations == sorted(set(incarnations))
            await agree(knots[0], knots[1], b"at last")
            await agree(knots[1], knots[2], b"at last")
            assert sum(net.evidence.resets for net in nets) > 0

    run_on(loop, main())


@both_loops
def test_a_restarted_peer_replaces_its_earlier_connection_although_that_was_never_closed(
    loop: str,
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        left = Knot(a, clock=clock, config=LinkConfig(probe_s=1.0))
        async with running(left):
            earlier = await raw_link(a, raw_ident(b, creation=1))
            await left.until_linked(b)
            right = Knot(b, creation=2, seeds=[a])
            async with running(right):
                await until(lambda: Internal.PROBE in dict(earlier.frames(earlier.control)))
                clock.advance(1.1)
                await left.recorder.until(lambda: len(left.recorder.ups(b)) == 2)
                kinds = [(event[0], event[2]) for event in left.recorder.events]
                assert kinds == [("up", 1), ("down", 1), ("up", 2)]
                told_in_order(left.recorder)
                await earlier.control.until_over()
                await agree(left, right, b"the present")
                assert left.recorder.received_by[b, Channel.RAFT] == [b"the present"]
            await earlier.close()

    run_on(loop, main())


def bare(name: str) -> str:
    """Return the address of a node with another host name, so that the dialer does not know the node's name."""
    return f"localhost:{name.rpartition(':')[2]}"


def test_a_dialer_that_finds_a_later_life_of_a_linked_peer_waits_for_the_end_of_the_link(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """The restarted peer only listens, and does not dial."""

    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a, seeds=[bare(b)], config=LinkConfig()), Knot(b, creation=2)
        async with running(left):
            earlier = await raw_link(a, raw_ident(b, creation=1))
            await left.until_linked(b)
            async with running(right):
                await until(lambda: "takes precedence" in caplog.text or len(left.recorder.events) > 1)
                assert len(left.recorder.events) == 1
                await earlier.close()
                await left.recorder.until(lambda: len(left.recorder.ups(b)) == 2)
                assert left.links.connected()[b].creation == 2

    caplog.set_level("DEBUG", "quorate.links")
    run_on("asyncio", main())


def test_a_dialer_that_finds_another_node_with_the_name_of_a_linked_peer_says_so() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a, seeds=[bare(b)], config=LinkConfig()), Knot(b, creation=1)
        async with running(left):
            link = await raw_link(a, raw_ident(b, creation=1))
            await left.until_linked(b)
            async with running(right):
                await until(lambda: isinstance(left.links.problems().get(bare(b)), NameInUse))
                assert "give each node its own name" in str(left.links.problems()[bare(b)])
                assert len(left.recorder.events) == 1
                assert right.recorder.events == []
            await link.close()

    run_on("asyncio", main())


@both_loops
@pytest.mark.parametrize("creation", [6, 5, 4])
def test_a_name_of_a_living_peer_is_refused_to_another_and_the_link_is_left_alone(
    loop: str, creation: int
) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, creation=5, seeds=[a])
        async with running(left, right):
            await left.until_linked(b)
            with pytest.raises(Refused) as raised:
                await raw_lane(a, raw_ident(b, creation=creation))
            assert raised.value.failed.refusal is Refusal.NAME_IN_USE
            assert left.refused("name_in_use") == 1
            await agree(left, right, b"undisturbed")
            assert len(left.recorder.events) == len(right.recorder.events) == 1

    run_on(loop, main())


def test_a_node_whose_name_is_in_use_is_told_to_stop_or_change_it() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, creation=5, seeds=[a])
        twin = Knot(
            b, creation=5, seeds=[a], config=LinkConfig(listen_host="127.0.0.2", backoff_first_s=0.01)
        )
        async with running(left, right, twin):
            await right.until_linked(a)
            await until(lambda: isinstance(twin.problem_with(a), NameInUse))
            assert "stop that one, or start this one under another name" in str(twin.problem_with(a))
            assert twin.recorder.events == []

    run_on("asyncio", main())


def test_a_node_that_one_peer_refuses_for_its_name_links_with_no_other_until_the_name_is_free() -> None:
    """Otherwise it would take the place of the running node at each peer that restarts."""

    async def main() -> None:
        a, b, c = names_of("abc")
        left, restarted = Knot(a), Knot(c)
        config = LinkConfig(listen_host="127.0.0.2", backoff_first_s=0.01, backoff_max_s=0.02)
        twin = Knot(b, creation=5, seeds=[a, c], config=config)
        async with running(left):
            async with running(Knot(b, creation=5, seeds=[a])):
                await left.until_linked(b)
                await twin.links.start()
                await until(lambda: isinstance(twin.problem_with(a), NameInUse))
                await restarted.links.start()
                await until(lambda: restarted.refused("incomplete") > 1 or bool(twin.recorder.events))
                too_early = list(twin.recorder.events)
            await twin.until_linked(a, c)
            await asyncio.gather(stopped(twin), stopped(restarted))
            assert too_early == []

    run_on("asyncio", main())


@both_loops
def test_a_name_of_a_peer_that_does_not_answer_is_given_to_the_one_that_claims_it(loop: str) -> None:
    """The linked peer is gone, but its connections are still open."""

    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        left = Knot(a, clock=clock, config=LinkConfig(probe_s=1.0))
        async with running(left):
            dead = await raw_link(a, raw_ident(b, creation=5))
            await left.until_linked(b)
            claim = asyncio.create_task(raw_link(a, raw_ident(b, creation=5)))
            await until(lambda: any(channel == Internal.PROBE for channel, _ in dead.frames(dead.control)))
            assert not claim.done()
            clock.advance(1.1)
            link = await claim
            await left.recorder.until(lambda: len(left.recorder.ups(b)) == 2)
            told_in_order(left.recorder)
            assert "did not answer" in left.recorder.downs(b)[0][4]
            await dead.close()
            await link.close()

    run_on(loop, main())


def test_a_peer_whose_answer_to_a_probe_is_behind_other_data_keeps_its_name() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        left = Knot(a, clock=clock, config=LinkConfig(probe_s=1.0))
        async with running(left):
            busy = await raw_link(a, raw_ident(b, creation=5))
            await left.until_linked(b)
            claim = asyncio.create_task(raw_lane(a, raw_ident(b, creation=6)))
            await until(lambda: Internal.PROBE in dict(busy.frames(busy.control)))
            clock.advance(0.6)
            busy.control.write(encode_frame(Channel.RAFT, b"data"))
            await left.recorder.until_received(b, Channel.RAFT, 1)
            clock.advance(0.5)
            assert left.recorder.downs(b) == []
            await until(lambda: [kind for kind, _ in busy.frames(busy.control)].count(Internal.PROBE) == 2)
            token = dict(busy.frames(busy.control))[Internal.PROBE]
            busy.control.write(encode_frame(Internal.PROBE_REPLY, token))
            with pytest.raises(Refused) as raised:
                await claim
            assert raised.value.failed.refusal is Refusal.NAME_IN_USE
            await busy.close()

    run_on("asyncio", main())


def test_a_claim_that_waits_for_a_probe_gets_the_name_when_the_link_ends_meanwhile() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        left = Knot(a, clock=clock, config=LinkConfig(probe_s=1.0))
        async with running(left):
            dying = await raw_link(a, raw_ident(b, creation=5))
            await left.until_linked(b)
            claim = asyncio.create_task(raw_link(a, raw_ident(b, creation=5)))
            await until(lambda: any(channel == Internal.PROBE for channel, _ in dying.frames(dying.control)))
            await dying.close()
            link = await claim
            await left.recorder.until(lambda: len(left.recorder.ups(b)) == 2)
            assert left.refused("name_in_use") == 0
            await link.close()

    run_on("asyncio", main())


def test_a_claimant_that_hangs_up_while_it_waits_changes_nothing() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        clock = ManualClock()
        left = Knot(a, clock=clock, config=LinkConfig(probe_s=1.0))
        async with running(left):
            quiet = await raw_link(a, raw_ident(b, creation=5))
            await left.until_linked(b)
            claim = asyncio.create_task(raw_lane(a, raw_ident(b, creation=5)))
            await until(lambda: any(channel == Internal.PROBE for channel, _ in quiet.frames(quiet.control)))
            claim.cancel()
            await asyncio.gather(claim, return_exceptions=True)
            quiet.control.write(encode_frame(Internal.HEARTBEAT, b""))
            await until(lambda: left.links.open_connections() == 3)
            clock.advance(1.1)
            await turns(20)
            await quiet.close()

    run_on("asyncio", main())


def test_a_later_dial_of_the_same_life_replaces_the_link_and_an_earlier_one_does_not() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        left = Knot(a)
        async with running(left):
            first = await raw_link(a, raw_ident(B, run=b"r" * 16, attempt=10))
            await left.until_linked(B)
            with pytest.raises(Refused) as raised:
                await raw_lane(a, raw_ident(B, run=b"r" * 16, attempt=9))
            assert raised.value.failed.refusal is Refusal.DUPLICATE
            second = await raw_link(a, raw_ident(B, run=b"r" * 16, attempt=11))
            await left.recorder.until(lambda: len(left.recorder.ups(B)) == 2)
            told_in_order(left.recorder)
            for link in (first, second):
                await link.close()

    run_on("asyncio", main())


def test_a_first_lane_is_replaced_by_a_later_one_before_the_link_is_up() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        left = Knot(a)
        async with running(left):
            early = await raw_lane(a, raw_ident(B, run=b"r" * 16, attempt=1))
            late = raw_ident(B, run=b"r" * 16, attempt=2)
            control = await raw_lane(a, late)
            await early.until_over()
            signals = await raw_lane(a, late, Lane.SIGNALS)
            await left.until_linked(B)
            assert len(left.recorder.events) == 1
            await RawLink(control, signals).close()

    run_on("asyncio", main())
