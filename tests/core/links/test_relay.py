"""A third node carries a link that is cut, and the link returns to the direct way without a loss."""

import asyncio
import itertools
from contextlib import asynccontextmanager
from dataclasses import replace

import pytest

from quorate.cli.certs import issue
from quorate.core import TLS, LinkConfig, NodeName
from quorate.core.host.real import RealNetwork
from quorate.core.links import relay
from quorate.core.links.link import Link
from quorate.core.values.frames import Channel

from .support import Knot, both_loops, names_of, run_on, running, stopped, until

CONFIG = replace(LinkConfig.local(), heartbeat_timeout_s=20, handshake_s=20, stall_s=20, probe_s=1)


class Firewall(RealNetwork):
    """Dials of the `blocked` nodes are refused, or with `drops` wait until the heal."""

    def __init__(self, *blocked, drops=False):
        self.ports, self.drops = {NodeName.parse(name).port for name in blocked}, drops
        self.healed, self.refused = asyncio.Event(), 0

    async def create_connection(self, factory, host, port, **options):
        if port in self.ports and not self.healed.is_set():
            if not self.drops:
                self.refused += 1
                raise ConnectionRefusedError
            await self.healed.wait()
        return await super().create_connection(factory, host, port, **options)


class Members(list):
    def names(self):
        return list(self)

    def creation(self, name):
        return 1 if name in self else None

    def may_relay(self, name):
        return name in self


@asynccontextmanager
async def cut(*relays, drops=False, far=None, **options):
    """`a` cannot dial `b`, which dials nobody. `relays` are the settings of the other nodes, and `far` those of `b`."""
    names = names_of("abcdefghi"[: 2 + len(relays)])
    firewall = Firewall(names[1], drops=drops)
    settings = [{"network": firewall}, far or {}, *relays]
    knots = [
        Knot(name, **{"config": CONFIG, "on_demand": True, **options, **more})
        for name, more in zip(names, settings, strict=True)
    ]
    for knot in knots:
        knot.links.set_members(Members(names))
    async with running(*knots):
        yield firewall, *knots


async def linked(a, b):
    a.links.connect(b.name)
    await a.until_linked(b.name)
    await b.until_linked(a.name)


def via(one, other):
    return one.links.stats()[other.name].via


@pytest.mark.long
@pytest.mark.nightly
@both_loops
@pytest.mark.parametrize(("secured", "drops"), [(False, True), (True, False)])
def test_messages_keep_their_order_through_changing_relays_and_on_the_way_back(
    loop, secured, drops, tmp_path, caplog, monkeypatch
):
    tls = TLS(*issue(tmp_path, ["*@127.0.0.1"])[0]) if secured else None

    def numbered(number):
        return b"%08d" % number + bytes(200_000 * (number % 50 == 7))

    async def flood(sender, receiver, channel, enough):
        for number in itertools.count():
            await receiver.recorder.until_received(sender.name, channel, number - 100)
            if enough.is_set():
                return number
            assert sender.links.send(receiver.name, channel, numbered(number))
            await asyncio.sleep(0)

    async def main():
        async with cut({}, {}, drops=drops, tls=tls) as (firewall, a, b, *relays):
            await linked(a, b)
            c, d = sorted(relays, key=lambda one: one.name != via(a, b))
            assert via(a, b) == via(b, a) == c.name and c.links.relayed_connections() == 2
            enough = asyncio.Event()
            flows = [(*ends, one) for ends in ((a, b), (b, a)) for one in (Channel.SIGNALS, Channel.RAFT)]
            floods = asyncio.gather(*(flood(*flow, enough) for flow in flows))
            await b.recorder.until_received(a.name, Channel.SIGNALS, 200)
            for slow, fast in ((c, d), (d, c)):
                monkeypatch.setattr(
                    Link, "round_trip_s", lambda link, slow=slow: 20 * (link.via == slow.name)
                )
                await until(lambda slow=slow: not slow.links.relayed_connections())
                assert via(a, b) == via(b, a) == fast.name
            firewall.healed.set()
            await until(lambda: not (via(a, b) or via(b, a) or c.links.relayed_connections()))
            enough.set()
            for (sender, receiver, channel), count in zip(flows, await floods, strict=True):
                await receiver.recorder.until_received(sender.name, channel, count)
                received = receiver.recorder.received_by[sender.name, channel]
                assert all(one == numbered(number) for number, one in enumerate(received))
            await stopped(c)
            await stopped(d)
            a.links.send(b.name, Channel.STORE, b"without the relay")
            await b.recorder.until_received(a.name, Channel.STORE, 1)
            assert len(a.recorder.events) == len(b.recorder.events) == 1
            if not drops:
                assert f"{c.name} relays the link to {b.name}, because nothing listens" in caplog.text
                assert "LinkConfig(relay=False)" in caplog.text
                assert "is direct again" in caplog.text

    run_on(loop, main())


@both_loops
def test_another_node_takes_over_from_a_relay_that_stops(loop):
    async def main():
        async with cut({}, {}) as (_, a, b, *relays):
            await linked(a, b)
            first, second = sorted(relays, key=lambda one: one.name != via(a, b))
            await stopped(first)
            await until(lambda: len(b.recorder.ups(a.name)) == len(a.recorder.ups(b.name)) == 2)
            assert via(a, b) == second.name

    run_on(loop, main())


def test_each_member_is_asked_in_turn_until_one_reaches_the_peer():
    async def main():
        walls = [Firewall() for _ in range(6)]
        async with cut(*({"network": wall} for wall in walls), {}) as (firewall, a, b, *others, bridge):
            for wall, other in zip(walls, others, strict=True):
                wall.ports = firewall.ports
                await linked(a, other)
            await linked(a, b)
            assert via(a, b) == bridge.name

    run_on("asyncio", main())


def test_a_linked_node_without_a_record_is_asked_after_the_members():
    async def main():
        async with cut({}, {}) as (_, a, b, unlisted, member):
            a.links.set_members(Members([a.name, b.name, member.name]))
            await linked(a, unlisted)
            await linked(a, b)
            assert via(a, b) == member.name

            await stopped(member)
            await until(lambda: b.name in a.links.stats() and via(a, b) == unlisted.name)

    run_on("asyncio", main())


def test_a_relay_that_is_too_slow_for_the_first_dial_gets_more_time():
    class Far(RealNetwork):
        async def create_connection(self, *args, **options):
            await asyncio.sleep(0.1)
            return await super().create_connection(*args, **options)

    async def main():
        async with cut({"network": Far()}, config=replace(CONFIG, probe_s=0.04)) as (_, a, b, c):
            await linked(a, b)
            assert via(a, b) == c.name

    run_on("asyncio", main())


def test_a_peer_that_hangs_up_during_the_inner_tls_handshake_is_only_a_failed_dial(tmp_path):
    async def main():
        async with cut({}, tls=TLS(*issue(tmp_path, ["*@127.0.0.1"])[0])) as (_, a, b, _c):
            await stopped(b)
            seen = []

            async def hang_up(reader, writer):
                seen.append(await reader.read(1))
                writer.close()

            async with await asyncio.start_server(hang_up, "127.0.0.1", NodeName.parse(b.name).port):
                a.links.connect(b.name)
                await until(lambda: len(seen) >= 3)
                await stopped(a)

    run_on("asyncio", main())  # it fails if the loop's handler gets an exception


@pytest.mark.parametrize(
    "why", ["it is off", "the far end is off", "no member", "another cluster", "unwanted", "no room"]
)
def test_a_node_does_not_relay(why, monkeypatch):
    off = {"config": replace(CONFIG, relay=False)}
    if why == "no room":
        monkeypatch.setattr(relay, "CONNECTIONS_LIMIT", 0)

    async def main():
        settings = {"it is off": off, "another cluster": {"cluster": bytes(16)}}.get(why, {})
        async with cut(settings, far=off if why == "the far end is off" else None) as (_, a, b, c):
            if why == "no member":
                c.links.set_members(Members([a.name]))
            elif why == "unwanted":
                c.links.disconnect(a.name)
            a.links.connect(b.name)
            await until(lambda: a.problem_with(b.name))
            assert "nothing listens" in str(a.problem_with(b.name))
            assert a.links.cut() == [b.name] and not b.recorder.events
            await until(lambda: not c.links.relayed_connections())

    run_on("asyncio", main())


@both_loops
def test_a_relay_holds_little_for_a_node_that_does_not_read(loop, monkeypatch):
    pipes, run = [], relay._Pipe.run
    monkeypatch.setattr(relay._Pipe, "run", lambda self, near: (pipes.append(self), run(self, near))[1])

    async def main():
        async with cut({}) as (_, a, b, _c):
            await linked(a, b)
            reader = b.links._peers.get(a.name).link._control.transport
            reader.pause_reading()
            for _ in range(12):
                assert a.links.send(b.name, Channel.RAFT, bytes(1 << 20))
            await until(lambda: not pipes[0].near.transport.is_reading())
            assert pipes[0].far.transport.get_write_buffer_size() < 1 << 20
            assert a.links.stats()[b.name].control.queued_bytes > 8 << 20
            reader.resume_reading()
            await b.recorder.until_received(a.name, Channel.RAFT, 12)

    run_on(loop, main())


def test_a_stop_during_a_move_still_sends_what_waits_for_the_relay(monkeypatch):
    pipes, run = [], relay._Pipe.run
    monkeypatch.setattr(relay._Pipe, "run", lambda self, near: (pipes.append(self), run(self, near))[1])

    async def main():
        async with cut({}, config=replace(CONFIG, close_s=20, heartbeat_s=10)) as (firewall, a, b, _c):
            await linked(a, b)
            lagging = pipes[0].near.transport
            lagging.pause_reading()
            assert a.links.send(b.name, Channel.RAFT, bytes(2 << 20))
            firewall.healed.set()
            await until(lambda: not via(a, b))
            move = a.links._peers.get(b.name).link._control.transport
            stopping = asyncio.create_task(a.links.stop())
            await until(lambda: move._new in move._lost)
            lagging.resume_reading()
            await b.recorder.until_received(a.name, Channel.RAFT, 1)
            await stopping

    run_on("asyncio", main())
