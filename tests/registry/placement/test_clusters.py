"""Conditions, siblings, cordons and deploys, on simulated clusters."""

import asyncio
from collections import Counter
from typing import Any, ClassVar

import pytest

from quorate import CallTimeout, ConfigError, Name, Ref, Singleton, SingletonError, Where
from quorate.jepsen_like import Simulation, simulate


class Tally(Singleton[int]):
    starts: ClassVar[list[tuple[object, str]]] = []

    def take_over(self, state: int | None) -> None:
        self.count = state or 0
        self.starts.append((self.name, self.pid.node))

    def hand_over(self) -> int:
        return self.count

    def add(self) -> int:
        self.count += 1
        return self.count

    def place(self) -> str:
        return self.pid.node


X = Name(Tally, "x")
GPU = Where(roles=["worker"], tags={"gpu": "yes"})


@pytest.fixture(autouse=True)
def no_starts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tally, "starts", [])


async def start(sim: Simulation, **nodes: dict[str, Any]) -> None:
    for short, settings in nodes.items():
        sim.configure(short, **settings)
        sim.restart(short)
    await asyncio.gather(*map(sim.up, nodes))
    await sim.run_for(3)


async def places(sim: Simulation, refs: list[Ref[Tally]]) -> list[str]:
    return [sim.short(await ref.within(20).call(Tally.place)) for ref in refs]


async def some(sim: Simulation, prefix: str, count: int, **settings: Any) -> list[Ref[Tally]]:
    singletons = sim.node("n1").singletons
    return [await singletons.ensure(Name(Tally, f"{prefix}{number}"), **settings) for number in range(count)]


@pytest.mark.long
def test_a_singleton_runs_only_on_nodes_that_meet_its_conditions_and_says_if_there_is_none() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            gpu = {"roles": ["worker"], "tags": {"gpu": "yes"}}
            await start(sim, n1={"roles": ["worker"]}, n2={"tags": {"gpu": "yes"}}, n3=gpu)
            refs = await some(sim, "s", 4, where=GPU)
            assert await places(sim, refs) == ["n3"] * 4
            await refs[0].call(Tally.add)
            await sim.stop("n3")
            Tally.starts.clear()
            await start(sim, n3={"roles": []})  # the singletons are still assigned to it
            with pytest.raises(CallTimeout, match=r"no node .* meets Where\(roles=\['worker'\], tags="):
                await refs[1].call(Tally.place)
            assert Tally.starts == []
            assert all("meets Where" in (one.error or "") for one in sim.node("n2").singletons.status())
            await sim.node("n2").singletons.ensure(Name(Tally, "s0"))  # anywhere
            assert await refs[0].within(20).call(Tally.add) == 2

    simulate(main)


def test_new_conditions_move_a_singleton_and_a_look_up_leaves_them_alone() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            await start(sim, n1={"zone": "a"}, n2={"zone": "b"}, n3={"zone": "c"})
            singletons = sim.node("n1").singletons
            for count, (zone, node) in enumerate([("a", "n1"), ("c", "n3"), ("b", "n2")], 1):
                await singletons.ensure(X, where=Where(zones=[zone, "z"]))
                ref = await singletons.get(X, pin=sim.full("n1"))  # the conditions come first
                await sim.run_for(2)
                assert await places(sim, [ref]) == [node] and await ref.call(Tally.add) == count
            await singletons.ensure(X, where=Where(zones=["z"]))
            await sim.run_for(2)
            assert "does not meet Where(zones=['z'])" in (singletons.status()[0].cannot_move or "")

    simulate(main)


@pytest.mark.long
def test_siblings_share_a_node_only_while_there_are_too_few() -> None:
    async def main() -> None:
        async with Simulation(seed=2, nodes=3, exports=[Tally]) as sim:
            await sim.run_for(3)
            refs = await some(sim, "replica/", 3, apart="replicas")
            await some(sim, "other/", 2)
            assert sorted(await places(sim, refs)) == ["n1", "n2", "n3"]
            assert len(sim.node("n1").singletons.status(prefix="replica/")) == 3
            await sim.stop("n3")
            assert set(await places(sim, refs)) == {"n1", "n2"}
            await start(sim, n3={})
            await sim.run_for(10)
            assert sorted(await places(sim, refs)) == ["n1", "n2", "n3"]

    simulate(main)


@pytest.mark.long
def test_a_cordoned_node_keeps_its_singletons_and_gets_no_others() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally]) as sim:
            await sim.run_for(3)
            refs = await some(sim, "s", 9)
            before = Counter(await places(sim, refs))
            sim.node("n2").singletons.cordoned = True
            await sim.run_for(1)
            assert [one.cordoned for one in sim.node("n1").members()] == [False, True, False]
            refs += await some(sim, "t", 9)
            await sim.stop("n3")
            await sim.run_for(10)
            assert Counter(await places(sim, refs)) == {"n2": before["n2"], "n1": 18 - before["n2"]}
            sim.node("n1").singletons.cordoned = True
            await sim.run_for(1)
            with pytest.raises(CallTimeout, match="cordoned"):
                await (await sim.node("n1").singleton(X)).call(Tally.place)
            sim.node("n1").singletons.cordoned = sim.node("n2").singletons.cordoned = False
            await sim.run_for(10)
            assert Counter(await places(sim, refs))["n2"] >= 7

    simulate(main)


@pytest.mark.long
def test_a_rolling_deploy_that_starts_each_new_node_first_moves_each_singleton_once() -> None:
    async def main() -> None:
        async with Simulation(seed=5, nodes=7, members=6, exports=[Tally], start=False) as sim:
            await start(sim, n1={"weight": 0}, n2={"version": "1.9"})
            refs = await some(sim, "s", 30)
            await start(sim, n3={"version": "1.9"}, n4={"version": "1.9"})
            await sim.run_for(10)
            assert sorted(Counter(await places(sim, refs)).values()) == [10, 10, 10]
            assert [await ref.call(Tally.add) for ref in refs] == [1] * 30
            Tally.starts.clear()
            for old, new in (("n2", "n5"), ("n3", "n6"), ("n4", "n7")):
                await start(sim, **{new: {"version": "1.10"}})
                await sim.run_for(6)
                await sim.stop(old)
            await sim.run_for(10)
            assert len(Tally.starts) == 30
            assert set(await places(sim, refs)) == {"n5", "n6", "n7"}
            assert [await ref.call(Tally.add) for ref in refs] == [2] * 30

    simulate(main)


@pytest.mark.parametrize(
    "wrong", [{"roles": "worker"}, {"zones": [1]}, {"tags": ["gpu"]}, {"tags": {"gpu": 1}}]
)
def test_conditions_of_the_wrong_type_are_refused(wrong: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="must be a"):
        Where(**wrong)


def test_clients_that_come_and_go_do_not_keep_a_new_node_empty() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, members=2, exports=[Tally], start=False) as sim:
            await start(sim, n1={})
            await some(sim, "s", 6)
            await start(sim, n2={})
            for _ in range(3):
                await start(sim, n3={"weight": 0})
                await sim.stop("n3")
            assert sim.node("n2").singletons.running() == 3

    simulate(main)


def test_a_move_to_a_node_that_cannot_run_the_singleton_is_refused() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Tally], start=False) as sim:
            await start(sim, n1={"zone": "a"}, n2={"zone": "b"}, n3={"zone": "a", "weight": 0})
            singletons = sim.node("n1").singletons
            await singletons.ensure(X, where=Where(zones=["a"]))
            for node, why in (("n2", r"does not meet Where\(zones=\['a'\]\)"), ("n3", "has the weight 0")):
                with pytest.raises(SingletonError, match=f"{why}, so 'x' was not moved"):
                    await singletons.move(X, sim.full(node))
            assert singletons.status()[0].pin is None

    simulate(main)


def test_a_singleton_can_move_to_a_node_that_has_just_exported_its_class() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            await sim.run_for(3)
            sim.node("n1").export(Tally)
            ref = await sim.node("n1").singleton(X)
            await ref.call(Tally.add)
            sim.node("n2").export(Tally)
            await sim.node("n1").singletons.move(X, sim.full("n2"))
            await sim.run_for(1)
            assert await places(sim, [ref]) == ["n2"]

    simulate(main)
