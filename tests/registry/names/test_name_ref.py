"""References that follow a name: whom they reach, what they repeat, and what they say when they cannot know."""

import asyncio

import pytest

from quorate import (
    Busy,
    CallCycle,
    CalleeExited,
    CallTimeout,
    Down,
    Name,
    NodeDown,
    NoProcess,
    NotConnected,
    OutcomeUnknown,
    Process,
    Ref,
)
from quorate.jepsen_like import Simulation
from quorate.registry.names import name_ref
from quorate.registry.names.registration import Scope
from tests.registry.groups.support import Box, box, on, owner, simulated

both_scopes = pytest.mark.parametrize("scope", ["strong", "available"])


@pytest.mark.long
@both_scopes
@simulated()
async def test_a_call_waits_for_an_owner_and_follows_the_name(sim: Simulation, scope: Scope) -> None:
    name = Name(Box, "x", scope)
    ref = sim.node("n1").named(name)
    with pytest.raises(NoProcess, match="name 'x' was found, and 1 s are over; nothing happened"):
        await sim.start("n1", ref.within(1).call(Box.place))
    for short in ("n2", "n1", "n3", "n3"):
        calling = sim.start("n1", ref.call(Box.place))
        await sim.run_for(0.5)
        process = await owner(sim, short, name)
        assert await calling == short and ref.pid == process.pid
        sim.node(short).exit(process.pid, "kill")


@pytest.mark.long
@both_scopes
@simulated(nodes=5)
async def test_an_outdated_copy_never_leads_to_a_former_owner(sim: Simulation, scope: Scope) -> None:
    name = Name(Box, "x", scope)
    here, there, elsewhere = [short for short in sim.names if short != sim.leader()][:3]
    former, ref = await owner(sim, there, name), sim.node(here).named(name)
    await sim.start(here, ref.call(Box.read))
    for other in set(sim.names) - {here}:
        sim.hold(other, here, one_way=True)
    await sim.start(there, sim.node(there).registry.unregister(name))
    present = await owner(sim, elsewhere, name)
    assert ref.pid == former.pid
    await on(sim, here, lambda _: ref.cast(Box.add, "cast"))
    calling = sim.start(here, ref.call(Box.add, "call"))
    await sim.run_for(0.6)
    for other in sorted(set(sim.names) - {here}):
        sim.release(other, here, one_way=True)
    await calling
    assert (await former.call(Box.read), await present.call(Box.read)) == ([], ["cast", "call"])


@simulated()
async def test_an_owner_that_has_lost_its_claim_gets_no_more_calls(sim: Simulation) -> None:
    await owner(sim, "n3", "x", on_lost=lambda lost: None)
    ref: Ref[Box] = sim.node("n3").named("x")
    sim.isolate("n3")
    assert await sim.start("n3", ref.call(Box.place)) == "n3"
    await sim.run_for(3)
    with pytest.raises(NoProcess):
        await sim.start("n3", ref.call(Box.place))


@pytest.mark.long
@both_scopes
@pytest.mark.parametrize(
    ("end", "usual"), [("exits", CalleeExited), ("is cut off", NodeDown), ("is slow", CallTimeout)]
)
@simulated()
async def test_an_unknown_outcome_is_called_unknown_and_only_an_idempotent_call_is_repeated(
    sim: Simulation, scope: Scope, end: str, usual: type[Exception]
) -> None:
    name = Name(Box, "x", scope)
    ref = sim.node("n1").named(name).within(2 if end == "is slow" else 30)
    for method in (Box.nap, Box.nap_again):
        first = await owner(sim, "n3", name, wait=True)
        calling = sim.start("n1", ref.call(method, 3))
        await sim.run_for(1)
        if end == "exits":
            sim.node("n3").exit(first.pid, "a bug")
        elif end == "is cut off":
            sim.isolate("n3")
        await sim.run_for(1.5)
        sim.node("n3").exit(first.pid, "a bug")
        second = await owner(sim, "n2", name, wait=True)
        if method is Box.nap or end == "is slow":
            with pytest.raises(OutcomeUnknown, match="outcome is unknown") as raised:
                await calling
            assert isinstance(raised.value, usual)
        else:
            assert await calling == "n2"
        sim.node("n2").exit(second.pid, "kill")
        sim.heal()
        await sim.run_for(5)


@simulated()
async def test_a_repeated_call_that_finds_no_owner_is_still_unknown(sim: Simulation) -> None:
    first = await owner(sim, "n2", "x")
    calling = sim.start("n1", sim.node("n1").named(Name(Box, "x")).call(Box.nap_again, 3))
    await sim.run_for(1)
    sim.node("n2").exit(first.pid, "kill")
    with pytest.raises(OutcomeUnknown):
        await calling


@pytest.mark.long
@pytest.mark.usefixtures("no_relays")
@simulated(nodes=5, members=2)
async def test_an_owner_that_cannot_be_reached_is_said_to_be_so(sim: Simulation) -> None:
    await owner(sim, "n4", "x")
    sim.cut("n4", "n5")
    with pytest.raises(NotConnected, match="the owner of the name 'x' cannot be reached"):
        await sim.start("n5", sim.node("n5").named(Name(Box, "x")).within(20).call(Box.read))


@pytest.mark.long
@both_scopes
@simulated()
async def test_casts_wait_for_an_owner_in_order_but_not_for_ever_nor_without_limit(
    sim: Simulation, scope: Scope, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(name_ref, "HELD_LIMIT", 500)
    ref = sim.node("n1").named(Name(Box, "x", scope))
    await on(sim, "n1", lambda _: ref.send("too early"))
    await sim.run_for(6)
    for number in range(0, 500, 2):
        ref.send(number)
        ref.cast(Box.add, number + 1)
    with pytest.raises(Busy):
        ref.send("too many")
    calling = sim.start("n1", ref.call(Box.read))
    await owner(sim, "n2", "x", scope=scope)
    assert await calling == list(range(500))


@both_scopes
@simulated()
async def test_a_reference_can_be_sent_and_outlives_the_node_that_it_came_from(
    sim: Simulation, scope: Scope
) -> None:
    name, keeper = Name(Box, "x", scope), await box(sim, "n2")
    await sim.start("n1", sim.node("n1").ref(keeper.pid, Box).call(Box.add, sim.node("n1").named(name)))
    await sim.stop("n1")
    await owner(sim, "n3", name)
    (ref,) = await keeper.call(Box.read)
    assert isinstance(ref, Ref) and ref == sim.node("n2").named(name)
    assert await sim.start("n2", ref.call(Box.place)) == "n3"


@simulated(nodes=1)
async def test_the_bytes_of_a_reference_never_change(sim: Simulation) -> None:
    assert (
        sim.node("n1").lowlevel.kernel.codec.encode(sim.node("n1").named("x"))
        == b"\xc7\x0e\x21\x92\xa6strong\xc4\x04n/sx"
    )


@simulated()
async def test_a_monitor_gets_one_down_for_the_present_owner(sim: Simulation) -> None:
    reasons: list[object] = []

    async def watch(self: Process) -> None:
        for _ in range(2):
            await sim.node("n1").named("x").monitor(self)
            reasons.append((await self.receive(match=Down)).reason)

    process = await owner(sim, "n2", "x")
    await on(sim, "n1", lambda node: node.spawn(watch))
    await sim.run_for(1)
    sim.node("n2").exit(process.pid, "done")
    await sim.run_for(1)
    assert reasons == ["done", "noproc"]


@simulated()
async def test_a_cycle_of_calls_through_names_is_noticed(sim: Simulation) -> None:
    class Relay(Box):
        async def relay(self, path: list[Ref["Relay"]]) -> str:
            try:
                return await path[0].call(Relay.relay, path[1:])
            except CallCycle:
                return "a cycle"

    for short in ("n1", "n2"):
        await sim.node(short).registry.register(short, await sim.node(short).start(Relay))
    one, two = (sim.node("n3").named(Name(Relay, short)) for short in ("n1", "n2"))
    assert await sim.start("n3", one.call(Relay.relay, [two, one])) == "a cycle"


@both_scopes
@simulated(nodes=1)
async def test_a_stream_of_casts_that_began_before_the_owner_holds_no_call_up(
    sim: Simulation, scope: Scope
) -> None:
    ref = sim.node("n1").named(Name(Box, "x", scope))

    async def produce() -> None:
        while True:
            ref.cast(Box.place)
            await asyncio.sleep(0)

    producing = sim.start("n1", produce())
    await owner(sim, "n1", "x", scope=scope)
    assert await sim.start("n1", ref.within(0.1).call(Box.place)) == "n1"
    producing.cancel()


@simulated()
async def test_a_cast_that_waits_for_a_remote_owner_has_its_arguments_as_they_were(sim: Simulation) -> None:
    buffer: list[object] = [1]
    await on(sim, "n1", lambda node: node.named(Name(Box, "x")).cast(Box.add_new, buffer))
    buffer.clear()
    process = await owner(sim, "n2", "x")
    await sim.run_for(1)
    assert await process.call(Box.read) == [1]


@simulated(nodes=5, members=2)
async def test_the_last_casts_of_a_node_that_closes_are_sent_or_logged(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    process = await owner(sim, "n1", "x", scope="available")
    await on(sim, "n5", lambda node: node.named(Name(Box, "x", "available")).send("last"))
    await on(sim, "n5", lambda node: node.named("nobody").send("lost"))
    await sim.stop("n5", drain_s=None)
    await sim.run_for(1)
    assert await process.call(Box.read) == ["last"] and "the name 'nobody' was dropped" in caplog.text


@pytest.mark.usefixtures("no_relays")
@simulated(nodes=5, members=2)
async def test_a_call_without_a_time_limit_ends_with_its_node(sim: Simulation) -> None:
    await owner(sim, "n4", "x")
    sim.cut("n4", "n5")
    calling = sim.start("n5", sim.node("n5").named(Name(Box, "x")).within(None).call(Box.read))
    await sim.run_for(1)
    await sim.start("n5", sim.node("n5").registry.lowlevel.close())
    await sim.run_for(1)
    assert calling.done() and isinstance(calling.exception(), NotConnected)
