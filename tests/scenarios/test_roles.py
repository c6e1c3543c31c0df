"""What works on a voter works on a member. Each test runs on two voters, two members, and one of each."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from typing import ClassVar

import pytest

from quorate import Down, GenServer, Name, NameTaken, Node, NoQuorum, Parked, Ref, Singleton
from quorate.consensus import Event, Put
from quorate.core import Runtime
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.simulation.hosts import SimNode
from quorate.jepsen_like.simulation.loop import Group
from quorate.jepsen_like.simulation.simulation import COOKIE

Scenario = Callable[[Simulation, str, str], Awaitable[None]]
PAIRS = {
    "voters": ("n1", "n2"),
    "members": ("n4", "n5"),
    "voter, member": ("n1", "n5"),
    "member, voter": ("n4", "n2"),
}


class Tally(GenServer):
    def __init__(self) -> None:
        self.heard: list[int] = []

    def add(self, number: int) -> list[int]:
        self.heard.append(number)
        return self.heard


class Count(Singleton[int]):
    total = 0
    ticks: ClassVar[list[int]] = []  # the fences of the instances that have worked in the background

    def take_over(self, state: int | None) -> None:
        self.total = state or 0

    def hand_over(self) -> int:
        return self.total

    def reconcile(self, parked: Parked[int]) -> None:
        self.total += parked.state - (parked.base or 0)

    async def run(self) -> None:
        while True:
            self.ticks.append(self.fence)
            await asyncio.sleep(0.1)

    def add(self, number: int) -> int:
        self.total += number
        return self.total

    async def save(self) -> None:
        await self.checkpoint(self.total)

    def where(self) -> str:
        return self.pid.node


class Cart(Singleton[int]):
    items = 0

    def take_over(self, state: int | None) -> None:
        self.items = state or 0

    def hand_over(self) -> int:
        return self.items

    def add(self) -> tuple[int, str]:
        self.items += 1
        return self.items, self.pid.node


def on_each_pair(scenario: Scenario) -> Callable[[str], None]:
    @pytest.mark.parametrize("pair", PAIRS)
    def test(pair: str) -> None:
        async def main() -> None:
            async with Simulation(nodes=5, members=2, exports=[Tally, Count, Cart]) as sim:
                await all_listed(sim)
                await scenario(sim, *PAIRS[pair])

        Count.ticks.clear()
        simulate(main)

    return test


async def all_listed(sim: Simulation) -> None:
    while any(len(sim.node(name).members()) < len(sim.names) for name in sim.names):
        await sim.run_for(0.1)


async def count_on(sim: Simulation, owner: str, caller: str) -> Ref[Count]:
    ref = (await sim.node(caller).singleton(Name(Count, "count"))).within(60)
    await sim.node(caller).singletons.move("count", sim.full(owner))
    while await ref.call(Count.where) != sim.full(owner):
        await sim.run_for(0.1)
    return ref


@pytest.mark.long
@pytest.mark.nightly
@on_each_pair
async def test_messages_arrive_in_order_and_a_monitor_hears_of_a_dead_node(
    sim: Simulation, a: str, b: str
) -> None:
    ref = sim.node(a).ref((await sim.node(b).start(Tally)).pid, Tally)
    for number in range(50):
        ref.cast(Tally.add, number)
    assert await ref.call(Tally.add, 50) == list(range(51))
    downs: list[Down] = []
    sim.node(a).watch(ref.pid, downs.append)
    await sim.run_for(200)  # longer than an unneeded link stays
    assert not downs
    sim.crash(b)
    await sim.run_for(30)
    assert [down.pid for down in downs] == [ref.pid]


@pytest.mark.long
@on_each_pair
async def test_a_name_has_one_owner_until_its_process_exits(sim: Simulation, a: str, b: str) -> None:
    first, second = await sim.node(a).start(Tally), await sim.node(b).start(Tally)
    claim = await sim.node(a).registry.register("tally", first)
    found = await sim.node(b).registry.whereis("tally")
    assert found is not None and found.pid == first.pid
    with pytest.raises(NameTaken):
        await sim.node(b).registry.register("tally", second)
    sim.node(a).exit(first.pid, "kill")
    await sim.run_for(0.5)
    assert (await sim.node(b).registry.register("tally", second)).fence > claim.fence


@pytest.mark.long
@on_each_pair
async def test_a_node_that_is_cut_off_gives_a_name_up_before_another_gets_it(
    sim: Simulation, a: str, b: str
) -> None:
    claim = await sim.node(a).registry.register("tally", await sim.node(a).start(Tally))
    sim.isolate(a)
    await sim.run_for(1)
    while await sim.node(b).registry.whereis("tally") is not None:
        await sim.run_for(0.01)
    assert not claim.valid() and not sim.node(a).health().ready
    with pytest.raises(NoQuorum):
        await sim.node(a).registry.whereis("tally")
    sim.heal()
    await sim.node(a).ready()


@pytest.mark.long
@on_each_pair
async def test_a_watch_sees_every_write_in_order_while_a_voter_dies(sim: Simulation, a: str, b: str) -> None:
    seen: list[Event] = []
    sim.node(a).store.watch(b"k/", seen.extend)
    for number in range(20):
        if number == 10:
            sim.kill("n3")
        await sim.node(b).store.txn([], [Put(b"k/%d" % number, b"")])
    await sim.run_for(5)
    assert [event.now and event.now.key for event in seen] == [b"k/%d" % number for number in range(20)]


@pytest.mark.long
@on_each_pair
async def test_a_singleton_moves_with_its_state_and_loses_no_message(sim: Simulation, a: str, b: str) -> None:
    ref = await count_on(sim, a, "n3")
    moving = asyncio.ensure_future(sim.node(b).singletons.move("count", sim.full(b)))
    for _ in range(200):
        ref.cast(Count.add, 1)
        await sim.run_for(0.005)
    await moving
    assert (await ref.call(Count.add, 0), await ref.call(Count.where)) == (200, sim.full(b))


@pytest.mark.long
@on_each_pair
async def test_a_singleton_of_a_node_that_stops_keeps_its_state(sim: Simulation, a: str, b: str) -> None:
    ref = await count_on(sim, a, b)
    await ref.call(Count.add, 7)
    await sim.stop(a)
    assert await ref.call(Count.add, 0) == 7


@pytest.mark.long
@on_each_pair
async def test_a_singleton_of_a_node_that_dies_goes_on_from_its_checkpoint(
    sim: Simulation, a: str, b: str
) -> None:
    ref = await count_on(sim, a, b)
    await ref.call(Count.add, 7)
    await ref.call(Count.save)
    await ref.call(Count.add, 1)
    sim.crash(a)
    await sim.run_for(10)
    assert await ref.call(Count.add, 0) == 7


@pytest.mark.long
@on_each_pair
async def test_a_singleton_that_is_cut_off_stops_first_and_is_reconciled(
    sim: Simulation, a: str, b: str
) -> None:
    ref = await count_on(sim, a, b)
    await ref.call(Count.add, 7)
    sim.isolate(a)
    await sim.run_for(10)
    assert await ref.call(Count.add, 1) == 1
    sim.heal()
    await sim.run_for(12)
    assert await ref.call(Count.add, 0) == 8
    assert Count.ticks == sorted(Count.ticks) and len(set(Count.ticks)) > 1


@pytest.mark.long
@on_each_pair
async def test_entities_survive_the_stop_of_their_node(sim: Simulation, a: str, b: str) -> None:
    carts = [sim.node(b).entity(Cart, key).within(60) for key in range(30)]
    assert sim.full(a) in {(await cart.call(Cart.add))[1] for cart in carts}
    await sim.stop(a)
    assert {(await cart.call(Cart.add))[0] for cart in carts} == {2}


class Forgetful(Simulation):
    """The node n3 comes back without its data directory."""

    def _make_node(self, group: Group, name: str, runtime: Runtime) -> Node:
        if name != "n3" or self.boot(name) == 1:
            return super()._make_node(group, name, runtime)
        return SimNode(
            group,
            self.full(name),
            cookie=COOKIE,
            cluster=[self.full("n1")],
            runtime=replace(runtime, disk=None),
        )


def test_a_voter_that_comes_back_as_a_member_says_that_its_vote_is_missing(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Forgetful(nodes=4, members=1) as sim:
            await all_listed(sim)
            assert "cannot vote" not in caplog.text
            sim.kill("n3")
            sim.restart("n3")
            await (await sim.up("n3")).ready()
            assert (
                "sim@n3:9000 is a voter of its cluster, but was started without a data directory"
                in caplog.text
            )

    simulate(main)
