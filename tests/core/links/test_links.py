"""Links on real sockets without faults: how nodes find each other, what arrives, and what is refused."""

import asyncio
import logging
import socket
from dataclasses import replace
from typing import Any

import pytest

from quorate.core import SLICE_S, Busy, ConfigError, LinkError, TooLarge, WhenFull
from quorate.core.discovery.static import Static
from quorate.core.links.config import LinkConfig
from quorate.core.links.link import Peer
from quorate.core.links.links import Links
from quorate.core.values.frames import Channel, Internal, encode_frame
from quorate.core.values.packing import pack
from tests.core.links.support import (
    COOKIE,
    PATIENCE_S,
    Knot,
    Recorder,
    both_loops,
    drained,
    free_port,
    names_of,
    raw_ident,
    raw_link,
    run_on,
    running,
    told_in_order,
    until,
)
from tests.support import ManualClock, turns

KIB, MIB = 1024, 1024 * 1024


@both_loops
def test_three_nodes_that_know_one_seed_find_one_another(loop: str) -> None:
    async def main() -> None:
        a, b, c = names_of("abc")
        knots = [Knot(a), Knot(b, seeds=[a]), Knot(c, seeds=[a])]
        async with running(*knots):
            for knot in knots:
                await knot.until_linked(*({a, b, c} - {knot.name}))
            for knot in knots:
                assert all(len(knot.recorder.ups(name)) == 1 for name in {a, b, c} - {knot.name})
                told_in_order(knot.recorder)

    run_on(loop, main())


@both_loops
def test_a_bare_address_and_a_name_both_serve_as_a_seed(loop: str) -> None:
    async def main() -> None:
        a, b, c = names_of("abc")
        knots = [Knot(a), Knot(b, seeds=[a.partition("@")[2]]), Knot(c, seeds=[a])]
        async with running(*knots):
            await knots[0].until_linked(b, c)

    run_on(loop, main())


@both_loops
def test_messages_arrive_whole_and_in_the_order_sent_within_their_lane(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        async with running(left, right):
            await left.until_linked(b)
            sizes = [0, 1, 100, 70 * KIB, 3, MIB, 5, 300 * KIB]
            sent = {
                channel: [bytes([50 * channel + n]) * size for n, size in enumerate(sizes * 3)]
                for channel in Channel
            }
            for n in range(len(sizes) * 3):
                for channel in Channel:
                    assert left.links.send(b, channel, sent[channel][n])
                await asyncio.sleep(0)
            for channel in Channel:
                await right.recorder.until_received(a, channel, len(sizes) * 3)
                assert right.recorder.received_by[a, channel] == sent[channel]

    run_on(loop, main())


@both_loops
def test_what_is_sent_in_one_turn_of_the_loop_leaves_in_one_write(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        async with running(left, right):
            await left.until_linked(b)
            await turns(5)
            before = left.links.counters.writes
            for n in range(1000):
                left.links.send(b, Channel.SIGNALS, b"%d" % n)
            assert left.links.counters.writes == before
            await turns(1)
            assert left.links.counters.writes == before + 1
            await right.recorder.until_received(a, Channel.SIGNALS, 1000)

    run_on(loop, main())


@both_loops
def test_a_raft_message_is_written_immediately_with_what_was_queued_before_it(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        async with running(left, right):
            await left.until_linked(b)
            before = left.links.counters.writes
            left.links.send(b, Channel.STORE, b"queued")
            assert left.links.counters.writes == before
            for count in (1, 2):
                left.links.send(b, Channel.RAFT, b"urgent")
                assert left.links.counters.writes == before + count
            await right.recorder.until_received(a, Channel.STORE, 1)
            await right.recorder.until_received(a, Channel.RAFT, 2)

    run_on(loop, main())


@both_loops
def test_what_was_sent_before_a_stop_arrives_and_the_peer_is_told_why_the_link_ended(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        async with running(right):
            async with running(left):
                await left.until_linked(b)
                for n in range(200):
                    left.links.send(b, Channel.SIGNALS, b"%d" % n * 1000)
            assert left.links.open_connections() == 0
            assert left.recorder.downs(b)[0][4] == f"{a} is stopping"
            await right.until_alone()
            assert len(right.recorder.received_by[a, Channel.SIGNALS]) == 200
            assert f"{a} is stopping" in right.recorder.downs(a)[0][4]

    run_on(loop, main())


@both_loops
@pytest.mark.parametrize("channel", [Channel.SIGNALS, Channel.STORE])
def test_messages_that_take_long_to_handle_leave_time_to_others_and_all_arrive(
    loop: str, channel: Channel
) -> None:
    """Even if the sender stops before they are handled."""

    async def main() -> None:
        a, b = names_of("ab")
        clock, sent, in_turn = ManualClock(), [b"%d" % n for n in range(200)], [0]
        left, right = Knot(a, seeds=[b]), Knot(b, clock=clock)

        def handle(*_: object) -> None:
            clock.skip(SLICE_S)
            in_turn[-1] += 1

        right.recorder.on_received = handle
        async with running(right):
            async with running(left):
                await left.until_linked(b)
                for message in sent:
                    left.links.send(b, channel, message)
                while sum(in_turn) < 50:
                    in_turn.append(0)
                    await turns(1)
            await right.until_alone()
            assert right.recorder.received_by[a, channel] == sent
            assert max(in_turn[:-1]) == (2 if channel is Channel.SIGNALS else 16)

    run_on(loop, main())


@both_loops
def test_a_node_that_stops_delivers_large_messages_although_receipts_still_arrive(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a, seeds=[b], config=LinkConfig(close_s=PATIENCE_S)), Knot(b, config=LinkConfig())
        async with running(right):
            async with running(left):
                await left.until_linked(b)
                await right.until_linked(a)
                # The peer hears of the stop only on the signal lane, so it goes on confirming.
                [link] = right.links._peers.links()
                assert link._control._transport is not None
                link._control._transport.pause_reading()
                left.links.send(b, Channel.SIGNALS, bytes(3 * MIB))
                stopping = asyncio.ensure_future(left.links.stop())
                await right.recorder.until(
                    lambda: bool(right.recorder.received_by or right.recorder.downs(a))
                )
                link.close("done")
                await stopping
            assert right.recorder.received_by[a, Channel.SIGNALS] == [bytes(3 * MIB)]

    run_on(loop, main())


def test_nothing_is_sent_to_a_peer_that_is_closing_the_link() -> None:
    """Its system would answer with a reset, and what this node has not read yet would be lost."""

    async def main() -> None:
        a, b = names_of("ab")
        clock, sent = ManualClock(), list[bool]()
        left, right = Knot(a, seeds=[b]), Knot(b, clock=clock)

        def reply(peer: Peer, channel: Channel, payload: bytes) -> None:
            clock.skip(SLICE_S)
            if payload == b"199":  # by now, the other lane has brought the news
                sent.append(right.links.send(a, Channel.STORE, b"reply"))

        right.recorder.on_received = reply
        async with running(right):
            async with running(left):
                await left.until_linked(b)
                for n in range(200):
                    left.links.send(b, Channel.SIGNALS, b"%d" % n)
            await right.until_alone()
            assert sent == [False]

    run_on("asyncio", main())


@pytest.mark.long
def test_busy_links_do_not_lengthen_the_slices_of_each_other() -> None:
    async def main() -> None:
        b, *others = names_of("bacd")
        clock, in_turn = ManualClock(), [0]
        senders, right = [Knot(name, seeds=[b]) for name in others], Knot(b, clock=clock)

        def handle(*_: object) -> None:
            clock.skip(SLICE_S / 10)
            in_turn[-1] += 1

        right.recorder.on_received = handle
        async with running(right, *senders):
            for left in senders:
                await left.until_linked(b)
            for left in senders:
                for _ in range(1000):
                    left.links.send(b, Channel.SIGNALS, b"")
            while sum(in_turn) < 3000:
                clock.skip(0.02)  # other work in this turn
                in_turn.append(0)
                await turns(1)
            assert max(in_turn) <= 4 * 32

    run_on("asyncio", main())


def test_a_busy_node_handles_more_messages_in_each_turn() -> None:
    """Otherwise, they would fall behind for ever."""

    async def main() -> None:
        a, b = names_of("ab")
        clock, in_turn = ManualClock(), [0]
        left, right = Knot(a, seeds=[b]), Knot(b, clock=clock)

        def handle(*_: object) -> None:
            clock.skip(SLICE_S / 10)
            in_turn[-1] += 1

        right.recorder.on_received = handle
        async with running(right, left):
            await left.until_linked(b)
            for _ in range(500):
                left.links.send(b, Channel.SIGNALS, b"")
            while sum(in_turn) < 500:
                clock.skip(0.05)  # other work in this turn
                in_turn.append(0)
                await turns(1)
            first, second, *_ = [count for count in in_turn if count]
            assert (first, second) == (11, 41)

    run_on("asyncio", main())


def test_a_message_to_nobody_is_not_sent() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        knot = Knot(a)
        assert knot.links.send("b@127.0.0.1:1", Channel.SIGNALS, b"x") is False
        async with running(knot):
            assert knot.links.send("b@127.0.0.1:1", Channel.SIGNALS, b"x") is False

    run_on("asyncio", main())


def test_a_message_over_the_limit_of_either_node_is_refused_to_its_sender() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        small = LinkConfig(message_limit_bytes=2 * KIB, control_frame_limit_bytes=KIB)
        left, right = Knot(a), Knot(b, seeds=[a], config=small)
        async with running(left, right):
            await left.until_linked(b)
            await right.until_linked(a)
            for knot, peer in ((left, b), (right, a)):
                for channel, limit in ((Channel.SIGNALS, 2 * KIB), (Channel.RAFT, KIB)):
                    assert knot.links.send(peer, channel, b"x" * limit)
                    with pytest.raises(TooLarge) as raised:
                        knot.links.send(peer, channel, b"x" * (limit + 1))
                    assert (raised.value.size_bytes, raised.value.limit_bytes) == (limit + 1, limit)
            await right.recorder.until(lambda: len(right.recorder.received_by) == 2)
            assert left.recorder.downs(b) == []

    run_on("asyncio", main())


@both_loops
def test_a_peer_that_does_not_read_makes_signals_busy_and_drops_control_messages(loop: str) -> None:
    async def main() -> None:
        (a,) = names_of("a")
        config = LinkConfig(high_water_bytes=MIB, low_water_bytes=MIB // 4, control_buffer_bytes=MIB)
        knot = Knot(a, config=config)
        async with running(knot):
            link = await raw_link(a, raw_ident("b@127.0.0.1:1"))
            await knot.until_linked("b@127.0.0.1:1")
            link.signals.transport.pause_reading()
            link.control.transport.pause_reading()
            with pytest.raises(Busy, match=r"send queue to b@.* is full"):
                for _ in range(1000):
                    knot.links.send("b@127.0.0.1:1", Channel.SIGNALS, b"s" * 50 * KIB)
                    await asyncio.sleep(0)
            results = []
            for _ in range(200):
                results.append(knot.links.send("b@127.0.0.1:1", Channel.RAFT, b"r" * 100 * KIB))
                await asyncio.sleep(0)
            assert results[0] is True
            assert results[-1] is False
            assert knot.links.counters.dropped == results.count(False)
            assert knot.links.stats()["b@127.0.0.1:1"].signals.refused == 1
            waiting = asyncio.create_task(drained(knot.recorder.lanes["b@127.0.0.1:1"]))
            await turns(20)
            assert not waiting.done()
            link.signals.transport.resume_reading()
            await waiting
            assert knot.links.send("b@127.0.0.1:1", Channel.SIGNALS, b"room again")
            await link.close()

    run_on(loop, main())


def test_signals_that_nobody_can_be_refused_wait_in_order_in_a_full_queue() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left = Knot(a, config=replace(LinkConfig.local(), high_water_bytes=MIB, low_water_bytes=MIB // 4))
        right = Knot(b, seeds=[a])
        async with running(left, right):
            await left.until_linked(b)
            lane = left.recorder.lanes[b]
            sent = [b"%d" % number + b"s" * 100 * KIB for number in range(30)]
            with pytest.raises(Busy):
                for payload in sent:
                    lane.send_signal(payload, when_full=WhenFull.REFUSE)
            for payload in sent:
                lane.send_signal(payload, when_full=WhenFull.OWED)
            with pytest.raises(Busy):
                lane.send_signal(b"refused", when_full=WhenFull.REFUSE)
            await right.recorder.until(
                lambda: right.recorder.received_by.get((a, Channel.SIGNALS), [])[-1:] == sent[-1:]
            )
            assert right.recorder.received_by[a, Channel.SIGNALS][-30:] == sent

    run_on("asyncio", main())


@pytest.mark.parametrize("size", [50 * KIB, 100 * KIB], ids=["batches", "fragments"])
def test_a_peer_that_never_keeps_up_is_given_up(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("quorate.core.lanes.signal_sender.RESERVE_BYTES", 8 * MIB)

    async def main() -> None:
        (a,) = names_of("a")
        knot = Knot(
            a, config=LinkConfig(message_limit_bytes=MIB, high_water_bytes=MIB, low_water_bytes=MIB // 4)
        )
        async with running(knot):
            link = await raw_link(a, raw_ident("b@127.0.0.1:1"))
            await knot.until_linked("b@127.0.0.1:1")
            link.signals.transport.pause_reading()
            lane = knot.recorder.lanes["b@127.0.0.1:1"]
            for _ in range(1000):
                if not knot.links.connected():
                    break
                lane.send_signal(b"s" * size, when_full=WhenFull.OWED)
                await asyncio.sleep(0)
            (down,) = knot.recorder.downs("b@127.0.0.1:1")
            assert "does not keep up" in down[-1]
            assert knot.links.counters.bytes_sent < 12 * MIB, "what is queued is dropped, and not copied"
            lane.send_signal(b"to nobody")
            await link.close()

    run_on("asyncio", main())


def test_who_waits_for_room_is_woken_when_the_link_ends() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        knot = Knot(a, config=LinkConfig(high_water_bytes=MIB, low_water_bytes=MIB // 4))
        async with running(knot):
            link = await raw_link(a, raw_ident("b@127.0.0.1:1"))
            await knot.until_linked("b@127.0.0.1:1")
            link.signals.transport.pause_reading()
            with pytest.raises(Busy):
                for _ in range(1000):
                    knot.links.send("b@127.0.0.1:1", Channel.SIGNALS, b"s" * 100 * KIB)
                    await asyncio.sleep(0)
            waiting = asyncio.create_task(drained(knot.recorder.lanes["b@127.0.0.1:1"]))
            await turns(5)
            await link.control.close()
            await waiting
            await knot.until_alone()
            await link.close()

    run_on("asyncio", main())


def test_a_port_in_use_is_a_clear_error_and_nothing_is_left_behind() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        first, second = Knot(a), Knot(a)
        async with running(first):
            with pytest.raises(LinkError, match="the port is in use") as raised:
                await second.links.start()
            assert a.rpartition(":")[2] in str(raised.value)
            assert "ss -ltnp" in str(raised.value)
            await second.links.stop()

    run_on("asyncio", main())


def test_a_host_that_is_not_of_this_machine_is_a_clear_error() -> None:
    async def main() -> None:
        knot = Knot("a@192.0.2.1:9101")
        with pytest.raises(LinkError, match=r"192.0.2.1 is not an address of this machine.*listen_host"):
            await knot.links.start()
        await knot.links.stop()

    run_on("asyncio", main())


def test_a_node_can_listen_elsewhere_than_its_name_says() -> None:
    async def main() -> None:
        a, b = f"a@localhost:{free_port()}", names_of("b")[0]
        left = Knot(a, config=LinkConfig(listen_host="0.0.0.0"))
        right = Knot(b, seeds=[a])
        async with running(left, right):
            await right.until_linked(a)

    run_on("asyncio", main())


@pytest.mark.parametrize("name", ["a"])
def test_a_name_that_is_none_is_a_config_error(name: str) -> None:
    with pytest.raises(ConfigError):
        Knot(name)
    with pytest.raises(ConfigError):
        Knot("a@h:1", seeds=[name])


def test_an_empty_cookie_is_a_config_error() -> None:
    with pytest.raises(ConfigError, match="cookie"):
        Knot("a@h:1", cookie=b"")


def test_white_space_around_a_cookie_does_not_count() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        one, other = Knot(a, cookie=COOKIE + b"\n"), Knot(b, seeds=[a])
        async with running(one, other):
            await one.until_linked(b)

    run_on("asyncio", main())


def test_the_cookie_is_not_in_what_is_shown_of_a_link_s_endpoint() -> None:
    assert "cookie of the tests" not in repr(Knot("a@127.0.0.1:9101").links._endpoint)


def test_a_node_does_not_link_to_itself_under_another_address() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        port = a.rpartition(":")[2]
        knot = Knot(a, seeds=[a, f"localhost:{port}"])
        async with running(knot):
            await until(lambda: knot.refused("reflected") >= 2)
            assert knot.recorder.events == []
            assert knot.links.problems() == {}

    run_on("asyncio", main())


@both_loops
def test_disconnect_holds_against_both_sides_until_connect(loop: str) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        async with running(left, right):
            await left.until_linked(b)
            left.links.disconnect(b)
            assert left.links.connected() == {}
            assert left.recorder.downs(b)[0][4] == f"{a} called disconnect()"
            await until(lambda: left.refused("unwanted") >= 2)
            await right.until_alone()
            assert "has disconnected from this node" in str(right.problem_with(a))
            left.links.connect(b)
            await left.until_linked(b)
            await right.until_linked(a)
            assert right.problem_with(a) is None
            told_in_order(left.recorder)
            told_in_order(right.recorder)

    run_on(loop, main())


def test_features_of_a_peer_are_those_that_both_have() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left = Knot(a, features=frozenset({"x", "y"}))
        right = Knot(b, seeds=[a], features=frozenset({"y", "z"}), creation=7)
        async with running(left, right):
            await left.until_linked(b)
            peer = left.links.connected()[b]
            assert peer.features == {"y"}
            assert peer.creation == 7
            assert str(peer.address) == b.partition("@")[2]

    run_on("asyncio", main())


@pytest.mark.parametrize("dialled_first", [True, False])
def test_nodes_of_different_clusters_refuse_each_other(dialled_first: bool) -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left = Knot(a, cluster=b"" if dialled_first else b"l" * 16)
        right = Knot(b, seeds=[a], cluster=b"r" * 16)
        async with running(left, right):
            if dialled_first:
                await left.until_linked(b)
                assert left.links.connected()[b].cluster == b"r" * 16
                left.links.join(b"l" * 16)
                await left.until_alone()
            await right.recorder.until(lambda: "belongs to another cluster" in str(right.problem_with(a)))
            assert not right.links.connected()

    run_on("asyncio", main())


def test_nodes_without_a_port_get_one() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        left, knots = Knot(a), [Knot("w@127.0.0.1", seeds=[a]), Knot("w@127.0.0.1:0", seeds=[a])]
        found = [await knot.links.listen() for knot in knots]
        assert len(set(found)) == 2 and all(name.startswith("w@127.0.0.1:") for name in found)
        async with running(left, *knots):
            await left.until_linked(*found)
            await knots[0].links.stop()
            await left.recorder.until(lambda: found[0] not in left.links.connected())
            assert len(left.links._dialing) == 1, "nobody will ever listen on the other port again"

    run_on("asyncio", main())


def test_peers_that_a_discovery_proposes_are_dialled_and_its_failures_are_not_the_end() -> None:
    class Moody(Static):
        asked = 0

        async def peers(self) -> set[str]:
            self.asked += 1
            if self.asked == 1:
                raise OSError("the name server is asleep")
            if self.asked == 2:
                raise asyncio.CancelledError  # of a task of its own
            return await super().peers()

    async def main() -> None:
        a, b = names_of("ab")
        discovery = Moody([a, b])
        left = Knot(a, discovery=discovery, config=LinkConfig(discovery_s=0.01))
        async with running(left, Knot(b)):
            await left.until_linked(b)
            assert discovery.asked >= 3

    run_on("asyncio", main())


def test_a_discovery_that_hangs_forgets_or_names_dead_nodes_cuts_nobody_off() -> None:
    class Scripted(Static):
        def __init__(self, *answers: set[str] | None) -> None:
            self.answers = list(answers)
            self.over = asyncio.Event()

        async def peers(self) -> set[str]:
            if not self.answers:
                self.over.set()
                return set()
            answer = self.answers.pop(0)
            return answer if answer is not None else await asyncio.Future[set[str]]()

    async def main() -> None:
        a, b, dead = names_of("abc")
        discovery = Scripted(None, {dead}, {b, dead})
        left = Knot(a, discovery=discovery, config=LinkConfig(discovery_s=0.01))
        async with running(Knot(b), left):
            await left.until_linked(b)
            linked = dict(left.links.connected())
            discovery.answers = [set(), None, {dead}, {"no address"}, set()]
            discovery.over.clear()
            await discovery.over.wait()
            assert left.links.connected() == linked

    run_on("asyncio", main())


def test_a_host_name_is_resolved_again_at_each_dial(monkeypatch: pytest.MonkeyPatch) -> None:
    resolve = socket.getaddrinfo
    addresses = iter(["127.0.0.2", "127.0.0.2"])  # stale: the node is not there

    def moving(host: str, *args: Any, **kwargs: Any) -> Any:
        return resolve(next(addresses, "127.0.0.1") if host == "moved.example" else host, *args, **kwargs)

    async def main() -> None:
        a, b = names_of("ab")
        b = b.replace("127.0.0.1", "moved.example")
        left = Knot(a, seeds=[b], config=LinkConfig.local())
        async with running(Knot(b, config=LinkConfig(listen_host="127.0.0.1")), left):
            await left.until_linked(b)
            assert next(addresses, None) is None

    monkeypatch.setattr(socket, "getaddrinfo", moving)
    run_on("asyncio", main())


def test_a_listener_that_raises_is_logged_and_takes_no_link_down(caplog: pytest.LogCaptureFixture) -> None:
    def fail(*_: object) -> None:
        raise RuntimeError("a bug in the listener")

    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        left.recorder.on_up = fail
        left.recorder.on_received = fail
        async with running(left, right):
            await right.until_linked(a)
            await left.until_linked(b)
            right.links.send(a, Channel.SIGNALS, b"one")
            right.links.send(a, Channel.SIGNALS, b"two")
            await left.recorder.until(lambda: left.links.counters.listener_errors == 3)
            assert left.recorder.received_by[b, Channel.SIGNALS] == [b"one", b"two"]
            assert left.recorder.downs(b) == []

    with caplog.at_level(logging.ERROR):
        run_on("asyncio", main())
    assert "the handler of channel SIGNALS raised" in caplog.text


def test_a_listener_may_send_and_disconnect_from_within() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])

        def welcome(peer: Peer) -> None:
            for _ in range(3):
                assert left.links.send(peer.name, Channel.SIGNALS, b"welcome")

        left.recorder.on_up = welcome

        def enough(peer: Peer, channel: Channel, payload: bytes) -> None:
            right.links.disconnect(peer.name)

        right.recorder.on_received = enough
        async with running(left, right):
            await right.recorder.until(lambda: len(right.recorder.downs(a)) == 1)
            assert right.recorder.received_by[a, Channel.SIGNALS] == [b"welcome"], (
                "nothing arrives after `link_down`"
            )

    run_on("asyncio", main())


def test_a_link_that_its_listener_closes_while_it_comes_up_is_told_up_and_down() -> None:
    async def main() -> None:
        a, b = names_of("ab")
        left, right = Knot(a), Knot(b, seeds=[a])
        left.recorder.on_up = lambda peer: left.links.disconnect(peer.name)
        async with running(left, right):
            await left.recorder.until(lambda: len(left.recorder.downs(b)) == 1)
            told_in_order(left.recorder)
            assert left.links.connected() == {}

    run_on("asyncio", main())


def test_stopping_twice_and_stopping_before_the_start_are_harmless() -> None:
    async def main() -> None:
        knot = Knot(names_of("a")[0])
        await knot.links.stop()
        await knot.links.stop()
        other = Knot(names_of("b")[0])
        async with running(other):
            await other.links.stop()

    run_on("asyncio", main())


def test_a_peer_that_tells_nonsense_names_keeps_its_link_and_nobody_is_dialled() -> None:
    async def main() -> None:
        (a,) = names_of("a")
        knot = Knot(a)
        async with running(knot):
            link = await raw_link(a, raw_ident("b@127.0.0.1:1"))
            await knot.until_linked("b@127.0.0.1:1")
            for payload in (b"\xc1", pack("no list"), pack([1, None, "x", "a@b", a])):
                link.control.write(encode_frame(Internal.NAMES, payload))
            link.control.write(encode_frame(Channel.RAFT, b"still here"))
            await knot.recorder.until(lambda: bool(knot.recorder.received_by))
            assert set(knot.links.problems()) == set()
            await link.close()
            await knot.until_alone()

    run_on("asyncio", main())


def test_an_address_that_others_told_of_once_is_dialled_ever_less_and_then_forgotten() -> None:
    async def main() -> None:
        a, invented, seed = names_of("axs")
        clock = ManualClock()
        knot = Knot(a, seeds=[seed], clock=clock, config=LinkConfig(forget_s=100.0, client_idle_s=1e6))
        async with running(knot):
            link = await raw_link(a, raw_ident("b@127.0.0.1:1"))
            link.control.write(encode_frame(Internal.NAMES, pack([invented])))
            await until(lambda: knot.problem_with(invented) is not None)
            await link.close()
            await knot.until_alone()
            began = clock.monotonic()
            while knot.problem_with(invented) is not None:
                assert clock.monotonic() - began < 300.0
                clock.advance(1.0)
                await turns(20)
            assert knot.problem_with(seed) is not None, "a seed is never forgotten"

    run_on("asyncio", main())


def test_peers_are_told_again_and_again_who_is_linked_here() -> None:
    """Otherwise, two nodes that forgot each other during a long partition would never find each other again."""

    async def main() -> None:
        (a,) = names_of("a")
        clock = ManualClock()
        knot = Knot(
            a, clock=clock, config=LinkConfig(heartbeat_s=50.0, heartbeat_timeout_s=99.0, discovery_s=10.0)
        )
        async with running(knot):
            links = [await raw_link(a, raw_ident(name)) for name in ("b@127.0.0.1:1", "c@127.0.0.1:2")]
            await knot.until_linked("b@127.0.0.1:1", "c@127.0.0.1:2")
            await until(lambda: b"c@127.0.0.1:2" in links[0].control.data)
            for link in links:
                link.control.data.clear()
            clock.advance(10.0)
            clock.advance(10.0)
            await until(lambda: b"c@127.0.0.1:2" in links[0].control.data)
            await until(lambda: b"b@127.0.0.1:1" in links[1].control.data)
            for link in links:
                await link.close()

    run_on("asyncio", main())


def test_links_take_the_default_settings_when_none_are_given() -> None:
    links = Links(Knot("a@h:1").runtime, name="a@h:1", creation=1, cookie=COOKIE, listener=Recorder())
    assert links.name == "a@h:1"
    assert LinkConfig() == LinkConfig.lan()
    assert LinkConfig.local().heartbeat_timeout_s < LinkConfig.lan().heartbeat_timeout_s
    assert LinkConfig.lan().heartbeat_timeout_s < LinkConfig.wan().heartbeat_timeout_s


@pytest.mark.parametrize(
    "wrong",
    [
        {"heartbeat_s": 0.0},
        {"heartbeat_s": 3.0},
        {"backoff_first_s": 0.0},
        {"backoff_first_s": 9.0},
        {"handshake_s": 0.0},
        {"message_limit_bytes": 10},
        {"control_frame_limit_bytes": 2**31},
        {"handshakes_limit": 0},
    ],
)
def test_settings_that_cannot_work_are_config_errors(wrong: dict[str, float]) -> None:
    with pytest.raises(ConfigError, match=next(iter(wrong))):
        LinkConfig(**wrong)  # type: ignore[arg-type]  # all are numbers
