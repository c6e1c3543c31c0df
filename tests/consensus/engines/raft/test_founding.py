"""Several nodes found a cluster together, or join one that is running already."""

from dataclasses import replace
from functools import partial

import pytest

from quorate.consensus import StoreChannel, VoterPlan
from quorate.consensus.engines.client.protocol import KnownVoters

from .cluster import store_message
from .test_membership import until_voters
from .virtual import run_virtual
from .world import World, put

FOUNDERS = frozenset("abc")
JOINING = VoterPlan(size=3, replace_after_s=3.0, contacts=FOUNDERS)
FOUNDING = replace(JOINING, founders=FOUNDERS)


async def replaced_founders() -> World:
    """The voters are `d`, `e` and `f`. They replaced the founders, which have lost their directories and are down.

    Nothing links the two groups.
    """
    world = World("abcdef")
    world.plans = dict.fromkeys("abc", FOUNDING) | dict.fromkeys("def", JOINING)
    await world.start()
    await world.ready()
    for lost, left in ("a", "bcd"), ("b", "cde"), ("c", "def"):
        world.kill(lost)
        world.lose_directory(lost)
        await until_voters(world, left, "d")
    world.cut = {(a, b) for a in "abc" for b in "def"} | {(b, a) for a in "abc" for b in "def"}
    return world


async def join(world: World) -> None:
    """Wait until the founders belong to the running cluster."""
    await world.until(lambda: {world.clusters.get(name) for name in "abc"} == {world.clusters["d"]})
    await world.ready()
    await world.stop()


@pytest.mark.long
def test_founders_join_a_running_cluster_that_dials_them_a_moment_later() -> None:
    async def main() -> None:
        world = await replaced_founders()
        await world.start("a", "b", "c")
        await world.pass_time(world.timing.election_s)
        world.heal()
        await join(world)

    run_virtual(main())


@pytest.mark.long
def test_founders_that_have_agreed_on_a_cluster_join_a_running_one_instead() -> None:
    async def main() -> None:
        world = await replaced_founders()

        def hold(source: str, target: str, lane: StoreChannel, payload: bytes) -> bool:
            """Lose the answers that say that `c` has agreed."""
            if (source, target, lane) != ("c", "a", StoreChannel.STORE):
                return False
            return isinstance(store_message(payload), KnownVoters) and agreed("c")

        def agreed(name: str) -> bool:
            directory = world.members[name].data_dir
            return directory is not None and directory.cluster_id != b""

        world.hold = hold
        await world.start("a", "b", "c")
        await world.until(lambda: agreed("b") and agreed("c"))
        world.heal()
        await join(world)

    run_virtual(main())


def test_only_founders_agree_on_a_new_cluster() -> None:
    async def main() -> None:
        world = World("abcd")
        world.plans = dict.fromkeys("abc", FOUNDING) | {"d": replace(JOINING, contacts=frozenset("x"))}
        await world.start("a", "b", "d")
        await world.pass_time(5.0)
        await world.start("c")
        await world.until(lambda: "a" in world.clusters)
        directory = world.members["d"].data_dir
        assert directory is not None and not directory.cluster_id
        await world.stop()

    run_virtual(main())


async def run_alone(world: World, *names: str) -> None:
    """Each of these nodes founds a cluster of its own, and stops."""
    for name in names:
        world.plans[name] = VoterPlan(frozenset(name), 1)
        await world.start(name)
        await put(world[name], b"owner", name.encode())
        await world.stop(name)


def failures_of(world: World) -> dict[str, Exception]:
    """Return a dictionary that will contain the error of each running store that fails."""
    failures: dict[str, Exception] = {}
    for store in world.stores:
        store.subscribe_failure(partial(failures.__setitem__, world.name_of(store)))
    return failures


@pytest.mark.parametrize("plan", [VoterPlan.listed("abc"), FOUNDING], ids=["list", "number"])
def test_nodes_that_were_started_alone_before_do_not_serve_side_by_side(plan: VoterPlan) -> None:
    async def main() -> None:
        world = World()
        await run_alone(world, "a", "b", "c")
        world.plans = dict.fromkeys("abc", plan)
        world.cut = {(a, b) for a in "abc" for b in "abc"}
        await world.start()
        failures = failures_of(world)
        await world.until(lambda: all(store.leads() for store in world.stores))
        world.heal()
        await world.until(lambda: len(failures) == 2)
        name, error = next(iter(failures.items()))
        found = "; ".join([name, *sorted({"a", "b", "c"} - {name})])
        assert f"each with names of its own: {found}." in str(error)
        await world.stop()

    run_virtual(main())


def test_a_cluster_with_several_voters_only_refuses_a_node_that_ran_alone() -> None:
    async def main() -> None:
        world = World("abcdefg")
        await run_alone(world, "g")
        world.plans = dict.fromkeys("abc", VoterPlan.listed("abc"))
        await world.start("a", "b", "c")
        await world.ready()
        world.plans = dict.fromkeys("abcdefg", VoterPlan.listed("abcdefg"))
        for name in "abc":
            await world.stop(name)
            await world.start(name)
            await world.ready()
        await world.start("g")
        failures = failures_of(world)
        await world.until(lambda: "g" in failures)
        await world.pass_time(5.0)
        assert failures.keys() == {"g"}
        assert "g; a, b, c. Choose the cluster whose names you need" in str(failures["g"])
        await world.stop()

    run_virtual(main())


def test_a_restored_node_runs_on_if_a_forgotten_one_has_no_majority() -> None:
    async def main() -> None:
        world = World()
        await world.start()
        await world.ready()
        await world.stop()
        world.lose_directory("a")
        await run_alone(world, "a")
        world.plans = {}
        await world.start("a", "b")
        failures = failures_of(world)
        await world.pass_time(10.0)
        assert world["a"].leads() and not failures
        await world.stop()

    run_virtual(main())


def test_a_new_cluster_has_no_more_voters_than_planned() -> None:
    async def main() -> None:
        world = World("abcde")
        world.plans = dict.fromkeys("abcde", VoterPlan(frozenset("abcde"), 3, contacts=frozenset("abcde")))
        await world.start()
        await world.ready()
        assert world["e"].status().voters == ("a", "b", "c")
        await world.stop()

    run_virtual(main())
