"""Replicas without a link between them, which reach the others."""

from itertools import combinations

import pytest

from quorate.consensus import StoreChannel, Timing, VoterPlan
from quorate.consensus.engines.client.protocol import Propose, Relayed, encode
from quorate.consensus.state.commands import OpenSession
from quorate.consensus.state.commands import encode as encode_command

from .virtual import run_virtual
from .world import World, put


def cut(world: World, *pairs: str) -> None:
    """Cut the links between these pairs of nodes. Both ends notice it."""
    for one, other in map(tuple, pairs):
        world.cut |= {(one, other), (other, one)}
        world[one].peer_down(other)
        world[other].peer_down(one)


def relay_of(world: World, source: str, target: str) -> str:
    """The replica by way of which one reaches another."""
    return world[source]._detours._detours[target].relay


def test_a_replica_without_a_link_to_the_leader_has_a_store() -> None:
    async def main() -> None:
        async with World() as world:
            leader = await world.led_by("a")
            term, session = leader.status().term, world["c"].session.id
            cut(world, "ac")
            for number in range(5):
                await put(world["c"], b"c%d" % number)
                await put(world["a"], b"a%d" % number)
                await world.pass_time(world.timing.session_ttl_s)
            assert world["c"].session.id == session and len(await world["c"].range(b"")) == 10
            assert leader.leads() and leader.status().term == term, "c has no reason to campaign"

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("middle", "abcde")
def test_one_node_that_reaches_all_others_is_enough(middle: str) -> None:
    """Without detours, only it could lead, and no other would reach a majority."""

    async def main() -> None:
        async with World("abcde") as world:
            await world.led_by("a")
            cut(world, *("".join(pair) for pair in combinations("abcde", 2) if middle not in pair))
            for name in "abcde":
                await put(world[name], name.encode())
            await world.pass_time(5 * world.timing.session_ttl_s)
            assert all(store.session.valid() for store in world.stores)
            assert len(await world["e"].range(b"")) == 5

    run_virtual(main())


def test_a_detour_that_ends_is_replaced_by_another() -> None:
    async def main() -> None:
        async with World("abcde") as world:
            await world.led_by("a")
            session = world["e"].session.id
            cut(world, "ae")
            await put(world["e"], b"1")
            relay = relay_of(world, "e", "a")
            cut(world, f"{relay}a")  # the node on the way has to notice and to say it
            await put(world["e"], b"2")
            world.kill(relay_of(world, "e", "a"))
            await put(world["e"], b"3")
            assert world["e"].session.id == session
            world.heal()
            await put(world["e"], b"4")
            await world.pass_time(world.timing.heartbeat_s)
            assert not world["e"]._detours._detours, "there is a link again"

    run_virtual(main())


def test_a_new_replica_without_a_link_to_the_leader_receives_the_log() -> None:
    async def main() -> None:
        async with World(snapshot_after_bytes=2000) as world:
            await world.led_by("a")
            world.kill("c")
            world.lose_directory("c")
            for number in range(100):
                await put(world["a"], b"k%02d" % number)
            world.cut = {("a", "c"), ("c", "a")}
            await world.start("c")
            await world.until(lambda: world["c"].session.valid())
            assert len(await world["c"].range(b"k")) == 100
            assert world["c"].status().role == "follower"

    run_virtual(main())


@pytest.mark.long
@pytest.mark.parametrize("paused", [True, False])
def test_a_relay_that_is_linked_and_does_nothing_is_replaced_in_time(paused: bool) -> None:
    async def main() -> None:
        async with World("abcde", timing=Timing.lan()) as world:
            await world.led_by("a")
            session = world["e"].session.id
            cut(world, "ae")
            await put(world["e"], b"1")
            relay = relay_of(world, "e", "a")
            if paused:
                world.sleep_node(relay)
            else:  # its disk has failed, and its program runs on
                world[relay]._replica.fail(OSError("failed"))
            await world.pass_time(3 * world.timing.session_ttl_s)
            assert world["e"].session.id == session and relay_of(world, "e", "a") != relay
            await put(world["e"], b"2")

    run_virtual(main())


def test_a_replica_that_was_away_accepts_a_relay_that_has_joined_meanwhile() -> None:
    """Otherwise, no majority could be reached, and it could never learn of the relay."""

    async def main() -> None:
        world = World("abcd")
        world.plans = dict.fromkeys("abc", VoterPlan.listed("abc"))
        world.plans["d"] = VoterPlan(frozenset(), 3, frozenset(), contacts=frozenset("abc"))
        await world.start("a", "b", "c")
        await world.led_by("a")
        world.kill("c")
        await world.start("d")
        await world.until(lambda: world["d"].session.valid())
        world.kill("b")
        world.cut |= {("a", "c"), ("c", "a")}
        await world.start("c")
        await world.until(lambda: all(world[name].session.valid() for name in "acd"))
        await put(world["c"], b"k")
        world.heal()
        await world.stop("a", "c", "d")

    run_virtual(main())


def test_only_replicas_speak_for_others_to_a_healthy_one_and_an_invalid_message_is_not_their_fault() -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            command = encode_command(OpenSession(b"n" * 16, "c", 9, b"", 10.0))
            inner = world.store_payload("a", Propose(1, command))
            message = Relayed(0, "c", "a", StoreChannel.STORE, inner)
            sessions = len(await world["a"].sessions())
            world["a"].receive("stranger", StoreChannel.STORE, world.store_payload("a", message))
            assert len(await world["a"].sessions()) == sessions
            nested = world.store_payload("a", message)
            for payload in (b"", inner[:-1], nested):
                passed = Relayed(0, "c", "a", StoreChannel.STORE, payload)
                world["a"].receive("b", StoreChannel.STORE, world.store_payload("a", passed))
            assert len(await world["a"].sessions()) == sessions and encode(message)

    run_virtual(main())


def test_a_detour_stays_when_a_rate_cap_drops_a_large_message(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            cut(world, "ac")
            await put(world["c"], b"before")
            send, dropped, detour = world.send, list[bytes](), world["a"]._detours._detours["c"]

            def capped(source: str, target: str, channel: StoreChannel, payload: bytes) -> bool:
                if (source, target) == ("b", "c") and len(payload) > 1024 and len(dropped) < 3:
                    dropped.append(payload)
                    return False
                return send(source, target, channel, payload)

            monkeypatch.setattr(world, "send", capped)
            await put(world["c"], b"large", bytes(2000))
            assert dropped and world["a"]._detours._detours["c"] is detour

    run_virtual(main())
