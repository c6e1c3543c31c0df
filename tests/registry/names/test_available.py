"""Available names: both sides of a partition register them, and afterwards one owner remains."""

import asyncio
from typing import Any

import pytest

from quorate import ConflictLost, Entry, Name, NameTaken, Ref
from quorate.jepsen_like import Simulation
from tests.registry.groups.support import Box, alive, box, merge, owner, simulated

X = Name(Box, "x", "available")


def higher(name: object, a: Entry, b: Entry) -> Entry:
    assert name == a.name == b.name == "x"
    return max(a, b, key=lambda entry: str(entry.metadata))


def lower(name: object, a: Entry, b: Entry) -> Entry:
    return min(a, b, key=lambda entry: str(entry.metadata))


async def apart(sim: Simulation) -> None:
    for short in sim.names:
        sim.isolate(short)
    await sim.run_for(4)


async def healed(sim: Simulation) -> Ref[Box] | None:
    """The owner after a heal, on which all nodes agree."""
    sim.heal()
    await sim.run_for(10)
    (found,) = {sim.node(short).registry.peek(X).value for short in sim.names}
    return found


@simulated()
async def test_a_name_is_taken_for_the_others_and_free_as_soon_as_it_is_given_up(sim: Simulation) -> None:
    first = await owner(sim, "n1", X)
    with pytest.raises(NameTaken) as taken:
        await owner(sim, "n2", X)
    assert taken.value.owner == first.pid and "fence" not in str(taken.value)
    sim.hold("n1", "n2", one_way=True)
    (claim,) = sim.node("n1").registry.claims()
    assert await sim.start("n1", sim.node("n1").registry.unregister(claim)) and not claim.valid()
    second = asyncio.ensure_future(owner(sim, "n2", X))
    await sim.run_for(0.2)
    sim.release("n1", "n2", one_way=True)
    assert await second == await healed(sim)


@pytest.mark.long
@simulated()
async def test_the_earlier_owner_keeps_the_name_whatever_its_node_is_called(sim: Simulation) -> None:
    earlier = await owner(sim, "n3", X)
    await sim.run_for(1)
    await apart(sim)
    later, told = await owner(sim, "n1", X), await owner(sim, "n2", X, on_lost="notify")
    down = sim.start("n1", sim.node("n1").down(later.pid))
    assert await healed(sim) == earlier
    reason = (await down).reason
    assert isinstance(reason, ConflictLost) and reason.name == "x"
    assert [type(item) for item in await told.call(Box.read)] == [ConflictLost]


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(("cut_s", "earlier_wins"), [(115, True), (140, False)])
@simulated()
async def test_an_owner_counts_as_the_earlier_one_for_the_first_two_minutes_of_a_partition(
    sim: Simulation, cut_s: float, earlier_wins: bool
) -> None:
    earlier = await owner(sim, "n3", X)
    assert await sim.start("n1", sim.node("n1").registry.whereis(X)) == earlier
    sim.isolate("n3")
    await sim.run_for(cut_s)
    later = await owner(sim, "n1", X)
    assert await healed(sim) == (earlier if earlier_wins else later)


@pytest.mark.long
@pytest.mark.parametrize("order", ["123", "132", "213", "231", "312", "321"])
@simulated()
async def test_resolve_conflict_chooses_among_three_and_all_states_are_merged(
    sim: Simulation, order: str
) -> None:
    await apart(sim)
    refs = {}
    for short, rank in zip(sim.names, order, strict=True):
        refs[rank] = await owner(sim, short, X, metadata=rank, resolve_conflict=higher, merge=merge)
        await refs[rank].call(Box.add, rank)
    assert await healed(sim) == refs["3"]
    assert [rank for rank, ref in refs.items() if alive(sim, ref)] == ["3"]
    assert sorted(map(str, await refs["3"].call(Box.read))) == ["1", "2", "3"]


@pytest.mark.long
@pytest.mark.parametrize("first", [higher, lower, None, lambda name, a, b: 1 / 0, lambda name, a, b: a.pid])
@simulated()
async def test_one_owner_remains_although_the_nodes_have_different_or_broken_functions(
    sim: Simulation, first: Any
) -> None:
    await apart(sim)
    one = await owner(sim, "n1", X, metadata=1, resolve_conflict=first)
    two = await owner(sim, "n2", X, metadata=2, resolve_conflict=lower if first is higher else higher)
    assert (
        [await healed(sim)]
        == [ref for ref in (one, two) if alive(sim, ref)]
        == [two if first is higher else one]
    )


@pytest.mark.long
@simulated()
async def test_a_loser_whose_winner_is_gone_before_the_merge_gets_the_name_back(sim: Simulation) -> None:
    async def too_late(loser: Ref[Box], winner: Ref[Box]) -> None:
        assert not claim.valid()
        sim.kill("n1")
        await merge(loser, winner)

    await apart(sim)
    await owner(sim, "n1", X)
    second = await box(sim, "n2")
    claim = await sim.start("n2", sim.node("n2").registry.register(X, second, merge=too_late))
    sim.heal()
    await sim.run_for(15)
    assert claim.valid() and alive(sim, second) and sim.node("n3").registry.peek(X).value == second


@pytest.mark.long
@simulated()
async def test_a_merge_is_repeated_after_a_lost_link_and_after_any_error(
    sim: Simulation, caplog: pytest.LogCaptureFixture
) -> None:
    tries: list[float] = []

    async def unlucky(loser: Ref[Box], winner: Ref[Box]) -> None:
        tries.append(sim.now)
        if len(tries) == 1:
            await winner.within(0.1).call(Box.nap, 0.2)
        if len(tries) == 2:
            raise ConnectionResetError("another service")

    await apart(sim)
    first, second = await owner(sim, "n1", X), await owner(sim, "n2", X, merge=unlucky)
    assert await healed(sim) == first
    await sim.run_for(2)
    assert not alive(sim, second) and len(tries) == 3
    assert "will be repeated: another service" in caplog.text and "may be lost" not in caplog.text


@pytest.mark.long
@pytest.mark.usefixtures("no_relays")
@simulated()
async def test_the_conflict_between_two_nodes_that_cannot_link_waits_for_their_link(sim: Simulation) -> None:
    sim.cut("n1", "n3")
    await sim.run_for(4)
    first, second = await owner(sim, "n1", X), await owner(sim, "n3", X)
    await sim.run_for(5)
    assert [sim.node(short).registry.peek(X).value for short in sim.names] == [first, first, second]
    assert await healed(sim) == first and not alive(sim, second)


@pytest.mark.long
@pytest.mark.slow
@simulated()
async def test_thousands_of_conflicts_are_resolved_without_a_long_turn(sim: Simulation) -> None:
    await apart(sim)
    for short in ("n1", "n2"):
        ref = await box(sim, short)
        wanted = [(number, ref) for number in range(5000)]
        await sim.start(
            short, sim.node(short).registry.register_many(wanted, scope="available", on_lost="notify")
        )
    await healed(sim)
    assert [len(sim.node(short).registry.claims()) for short in sim.names] == [5000, 0, 0]
    assert max(map(sim.longest_turn_s, sim.names)) < 0.05


async def greet(loser: Ref[Box], winner: Ref[Box]) -> None:
    await winner.call(Box.place)


@pytest.mark.long
@pytest.mark.parametrize("merging", [None, greet])
@simulated()
async def test_two_processes_that_each_win_one_of_their_two_names_both_live(
    sim: Simulation, merging: Any
) -> None:
    one, two = (
        await owner(sim, "n1", "a", scope="available", merge=merging),
        await owner(sim, "n2", "b", scope="available", merge=merging),
    )
    await sim.run_for(1)
    await apart(sim)
    for short, name, ref in (("n1", "b", one), ("n2", "a", two)):
        await sim.start(short, sim.node(short).registry.register(name, ref, scope="available", merge=merging))
    await healed(sim)
    assert [sim.node("n3").registry.peek(name, scope="available").value for name in "ab"] == [one, two]
    assert [[type(item) for item in await ref.call(Box.read)] for ref in (one, two)] == [[ConflictLost]] * 2


@pytest.mark.long
@simulated()
async def test_a_name_that_is_given_up_during_its_merge_does_not_come_back(sim: Simulation) -> None:
    async def give_up(loser: Ref[Box], winner: Ref[Box]) -> None:
        assert await sim.node("n2").registry.unregister(X)
        sim.kill("n1")
        await merge(loser, winner)

    await apart(sim)
    await owner(sim, "n1", X)
    second = await owner(sim, "n2", X, merge=give_up)
    sim.heal()
    await sim.run_for(15)
    assert alive(sim, second) and sim.node("n2").registry.peek(X).value is None
