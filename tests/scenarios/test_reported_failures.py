"""Failures that users of other systems have reported, as scenarios that must hold here. `README.md` lists them."""

import asyncio
import re
from collections import Counter
from pathlib import Path
from typing import ClassVar

import pytest

from quorate import (
    CallCycle,
    Claim,
    GenServer,
    Name,
    NameTaken,
    QuorateError,
    Ref,
    Singleton,
    Supervisor,
    child,
)
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.placement import calm

from .test_named_bugs import Named, Owner, cut_between, register

ROOT = Path(__file__).parents[2]


class Tally(Singleton[int]):
    """Counts. `acts` has the fence of each step of `work`."""

    starts: ClassVar[list[object]] = []
    acts: ClassVar[list[int]] = []

    def take_over(self, state: int | None) -> None:
        self.count = state or 0
        self.starts.append(self.name)

    def hand_over(self) -> int:
        return self.count

    def add(self, by: int) -> int:
        self.count += by
        return self.count

    def place(self) -> str:
        return self.pid.node

    async def work(self, seconds: int) -> None:
        for _ in range(seconds):
            self.acts.append(self.fence)
            await asyncio.sleep(1)

    async def ask(self, path: list[Ref["Tally"]]) -> int:
        return await path[0].call(Tally.ask, path[1:]) + 1 if path else 0


@pytest.fixture(autouse=True)
def nothing_noted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tally, "starts", [])
    monkeypatch.setattr(Tally, "acts", [])


async def tallies(sim: Simulation, count: int, pin: str | None = None) -> list[Ref[Tally]]:
    """References of n1 to singletons that have counted to 1."""
    await sim.run_for(3)
    singletons = sim.node("n1").singletons
    refs = [await singletons.get(Name(Tally, number), pin=pin and sim.full(pin)) for number in range(count)]
    assert await counts(refs, 1) == [1] * count
    Tally.starts.clear()
    return refs


async def counts(refs: list[Ref[Tally]], by: int = 0) -> list[int]:
    return [await ref.call(Tally.add, by) for ref in refs]


def owners(sim: Simulation, asked: str = "n1") -> list[str | None]:
    return [one.owner and sim.short(one.owner) for one in sim.node(asked).singletons.status()]


async def until_one_is_on(sim: Simulation, short: str) -> None:
    limit = sim.now + 20
    while short not in owners(sim):
        assert sim.now < limit
        await sim.run_for(0.001)


def test_every_test_that_the_table_of_known_failures_names_exists() -> None:
    here = ROOT / "tests/scenarios"
    rows = [row for row in (here / "README.md").read_text().splitlines() if row.startswith("| [")]
    assert rows
    for row in rows:
        named = re.findall(r"\[`(test_\w+)`\]\(([\w/.]+)\)", row)
        assert named, row
        for test, path in named:
            assert f"def {test}(" in (here / path).read_text(), row


# Names


def test_a_name_is_found_on_another_node_as_soon_as_it_is_registered() -> None:
    """horde#22: a look-up right after a registration found nothing."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(2)
            behind = 0
            for number in range(30):
                claim = await register(sim, sim.names[number % 3], f"x/{number}")
                registry = sim.node(sim.names[(number + 1 + number % 2) % 3]).registry
                behind += registry.peek(f"x/{number}").value is None
                found = await registry.whereis(f"x/{number}")
                assert found is not None and found.pid == claim.pid
            assert behind, "a look-up in the cache would have passed too"

    simulate(main)


def test_of_two_processes_of_one_node_that_want_a_name_one_gets_it_and_both_live() -> None:
    """horde#250: after a conflict about a name, no process was left."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(2)
            node = sim.node("n2")
            refs = [await node.start(Owner) for _ in range(2)]
            for name in range(10):
                tries = (node.registry.register(name, ref) for ref in refs)
                results = await asyncio.gather(*tries, return_exceptions=True)
                assert Counter(map(type, results)) == {Claim: 1, NameTaken: 1}
            await sim.run_for(1)
            assert [await ref.call(Owner.whoami) for ref in refs] == [str(ref.pid) for ref in refs]
            assert len(await sim.node("n1").registry.names()) == 10

    simulate(main)


def test_a_process_that_its_supervisor_restarts_gets_its_name_again() -> None:
    """otp#10285: the name of the dead process was still registered when its successor started."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(2)
            node = sim.node("n2")
            # A single `NameTaken` would be one restart too many.
            await node.start(Supervisor, [child(Named, node.registry, "x")], intensity=10)
            for left in reversed(range(11)):
                await sim.run_for(0.1)
                found: Ref[GenServer] | None = await node.registry.whereis("x")
                assert found is not None
                if left:
                    node.exit(found.pid, "kill")

    simulate(main)


@pytest.mark.parametrize("leads", [False, True])
def test_the_name_of_a_process_whose_machine_lost_power_blocks_nobody(leads: bool) -> None:
    """swarm#92: look-ups hung while a node was gone. swarm#90: the name of a dead process stayed taken."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(2)
            victim = next(short for short in sim.names if (short == sim.leader()) == leads)
            other = next(short for short in sim.names if short != victim)
            old = await register(sim, victim, "x")
            sim.crash(victim)
            found = await sim.node(other).registry.whereis("x", timeout_s=2.0)
            assert found is None or found.pid == old.pid
            await sim.run_for(6)
            assert (await register(sim, other, "x")).fence > old.fence

    simulate(main)


def test_live_processes_keep_their_names_while_the_links_of_their_node_are_reset() -> None:
    """horde#291: names were lost when the others saw their node go down and come up."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(2)
            short = next(short for short in sim.names if short != sim.leader())
            claim, resets = await register(sim, short, "x"), 0
            for pause_s in (0.3, 0.5, 1.0, 2.0) * 4:
                resets += sum(sim.reset(short, other) for other in sim.names if other != short)
                await sim.run_for(pause_s)
            found = await sim.node("n1").registry.lookup("x")
            assert resets >= 32 and claim.valid() and found is not None and found.fence == claim.fence

    simulate(main)


@pytest.mark.long
def test_names_singletons_and_restarts_leave_nothing_in_the_store() -> None:
    """swarm#106, horde#200: the registry grew with everything that had ever been in it."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await sim.run_for(3)
            before = sim.node("n1").store.status().keys
            await tallies(sim, 10)
            for number in range(10):
                sim.node("n2").exit((await register(sim, "n2", f"x/{number}")).pid, "kill")
                await register(sim, "n3", f"y/{number}")
            await sim.stop("n3")
            sim.restart("n3")
            for number in range(10):
                await sim.node("n1").singletons.remove(number)
            await sim.run_for(5)
            assert sim.node("n1").store.status().keys == before

    simulate(main)


# Singletons


def test_singletons_keep_their_states_if_the_target_dies_among_their_moves() -> None:
    """swarm#67: a process was gone if the node that it was handed to died."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            refs = await tallies(sim, 20, "n2")
            singletons = sim.node("n1").singletons
            await asyncio.gather(*(singletons.move(number, sim.full("n3")) for number in range(20)))
            await until_one_is_on(sim, "n3")
            assert "n2" in owners(sim)
            sim.crash("n3")
            await sim.run_for(10)
            assert await counts(refs) == [1] * 20

    simulate(main)


@pytest.mark.long
def test_a_handler_that_outlasts_the_handoff_never_runs_beside_the_next_owner() -> None:
    """akka.net#6973: when the handoff timed out, a second instance was started."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            [ref] = await tallies(sim, 1, "n2")
            ref.cast(Tally.work, 35)
            await sim.run_for(1)
            await sim.node("n1").singletons.move(0, sim.full("n3"))
            await sim.run_for(33)
            assert Tally.starts == []
            await sim.run_for(3)
            assert sim.short(await ref.call(Tally.place)) == "n3"
            await ref.call(Tally.work, 2)
            assert Tally.acts == sorted(Tally.acts) and list(Counter(Tally.acts).values()) == [35, 2]

    simulate(main)


def test_singletons_that_all_nodes_ask_for_concurrently_start_once() -> None:
    """orleans#9855: duplicate activations in a stable cluster."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await sim.run_for(3)

            async def add(short: str, number: int) -> int:
                return await (await sim.node(short).singleton(Name(Tally, number))).call(Tally.add, 1)

            totals = await asyncio.gather(
                *(add(short, number) for number in range(20) for short in sim.names)
            )
            assert Counter(totals) == {1: 20, 2: 20, 3: 20} and len(Tally.starts) == 20

    simulate(main)


@pytest.mark.long
def test_the_death_of_a_node_restarts_only_its_own_singletons() -> None:
    """orleans#9074: when one of three nodes died, about two thirds of the grains were lost."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            refs = await tallies(sim, 30)
            before = [sim.short(await ref.call(Tally.place)) for ref in refs]
            sim.crash("n3")
            await sim.run_for(12)
            assert len(Tally.starts) == before.count("n3") > 0
            assert await counts(refs) == [1] * len(refs)

    simulate(main)


@pytest.mark.long
def test_all_singletons_answer_after_each_of_several_partitions() -> None:
    """horde#186: a process was gone everywhere after a partition had healed."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=5, exports=[Tally]) as sim:
            refs = await tallies(sim, 10)
            for minority, seconds in ((["n1", "n2"], 6.0), (["n2", "n3"], 2.5), (["n4", "n5"], 4.0)):
                cut_between(sim, minority, [short for short in sim.names if short not in minority])
                await sim.run_for(seconds)
                sim.heal()
                await sim.run_for(6)
                assert await counts(refs) == [1] * 10
            assert Tally.starts

    simulate(main)


@pytest.mark.long
def test_a_rebalance_ends_although_the_new_node_dies_in_it_and_starts_again() -> None:
    """akka#29034: rebalancing waited for ever for a node that had crashed."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=4, members=1, exports=[Tally]) as sim:
            await sim.run_for(2)
            await sim.stop("n4")
            refs = await tallies(sim, 40)
            sim.restart("n4")
            await sim.up("n4")
            await sim.run_for(4)
            await until_one_is_on(sim, "n4")
            assert owners(sim).count("n4") < 8
            sim.crash("n4")
            await sim.run_for(0.5)
            sim.restart("n4")
            await sim.run_for(calm.STEADY_S + 15)
            assert all(one.owner == one.assigned for one in sim.node("n1").singletons.status())
            assert owners(sim).count("n4") >= 8 and await counts(refs) == [1] * 40

    simulate(main)


@pytest.mark.long
def test_a_rolling_deploy_in_place_moves_nothing_back_before_its_end(monkeypatch: pytest.MonkeyPatch) -> None:
    """akka#27367: shards were rebalanced to nodes that were about to be stopped."""
    monkeypatch.setattr(calm, "REST_S", 40.0)

    async def main() -> None:
        async with Simulation(seed=5, nodes=3, exports=[Tally]) as sim:
            await tallies(sim, 30)
            for short in sim.names:
                had = owners(sim).count(short)
                Tally.starts.clear()
                await sim.stop(short)
                assert len(Tally.starts) == had
                sim.configure(short, version="2")
                sim.restart(short)
                await sim.run_for(9)
                assert len(Tally.starts) == had
            await sim.run_for(calm.REST_S)
            assert len(Tally.starts) == had + 10
            refs = [await sim.node("n1").singleton(Name(Tally, number)) for number in range(30)]
            assert await counts(refs) == [1] * 30

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("victim", ["n2", "n3"], ids=["source", "target"])
@pytest.mark.parametrize("fault", ["reset", "pause", "isolate"])
def test_a_fault_at_any_moment_of_a_move_costs_no_state(fault: str, victim: str) -> None:
    """The moves begin one after the other, so the fault finds each at another step. Other tests kill either side."""

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            refs = await tallies(sim, 16, "n2")
            moves: list[asyncio.Future[None]] = []
            while "n3" not in owners(sim) and len(moves) < len(refs):
                moves.append(sim.start("n1", sim.node("n1").singletons.move(len(moves), sim.full("n3"))))
                await sim.run_for(0.0005)
            assert "n3" in owners(sim) and len(moves) > 4
            if fault == "reset":
                assert sum(sim.reset(victim, other) for other in sim.names if other != victim)
            elif fault == "pause":
                sim.pause(victim, 5)
            else:
                sim.isolate(victim)
            await sim.run_for(5)
            sim.heal()
            await sim.run_for(8)
            for result in await asyncio.gather(*moves, return_exceptions=True):
                assert isinstance(result, QuorateError | None)
            assert await counts(refs) == [1] * 16

    simulate(main)


def test_a_cycle_of_calls_between_singletons_of_several_nodes_is_reported() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await sim.run_for(3)
            singletons = sim.node("n1").singletons
            a, b, c = [await singletons.get(Name(Tally, short), pin=sim.full(short)) for short in sim.names]
            assert await a.call(Tally.ask, [b, c]) == 2
            for path in ([a], [b, a], [b, c, b]):
                with pytest.raises(QuorateError, match=CallCycle.__name__):
                    await a.call(Tally.ask, path)
                await sim.run_for(1)

    simulate(main)


def test_take_over_can_call_a_singleton_and_register_a_name_at_each_move() -> None:
    """The last owner may still have the name for a moment. Then the start fails, and the next one has the same state."""

    async def main() -> None:
        class Door(Singleton[int]):
            async def take_over(self, state: int | None) -> None:
                node = sim.node(sim.short(self.pid.node))
                await (await node.singleton(Name(Tally, 0))).call(Tally.add, 1)
                await node.registry.register("door", self.pid)
                self.moves = state or 0

            def hand_over(self) -> int:
                return self.moves + 1

            def read(self) -> int:
                return self.moves

        async with Simulation(seed=3, nodes=3, exports=[Tally, Door]) as sim:
            await tallies(sim, 1)
            for number in range(5):
                target = sim.full(sim.names[number % 3])
                door = await sim.node("n1").singletons.get(Name(Door, "d"), pin=target)
                await sim.run_for(1)
                found = await sim.node("n1").registry.lookup("door")
                assert found is not None and found.pid.node == target
                assert await door.call(Door.read) == number

    simulate(main)
