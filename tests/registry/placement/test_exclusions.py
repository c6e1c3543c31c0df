"""Singletons leave nodes on which they do not start."""

import asyncio

import pytest

from quorate.core import QuorateError, Ref
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.registry import Name, Singleton
from quorate.registry.placement import calm, exclusions
from quorate.registry.placement.exclusions import AT_ONCE, FIRST_S, FORGET_S, LONGEST_S, TRIES, Exclusions

A, B = ("a", 1), ("b", 1)


def excluded(*nodes: tuple[str, int], now: float = 0.0) -> Exclusions:
    """`TRIES` failures on each node, a second apart."""
    made = Exclusions()
    for number, node in enumerate(nodes):
        for _ in range(TRIES):
            made.failed(b"x", 1, node, now + number)
    return made


def test_a_node_is_left_out_after_some_failures_for_longer_each_time() -> None:
    made = Exclusions()
    for _ in range(TRIES - 1):
        made.failed(b"x", 1, A, 0.0)
        assert made.of(b"x", 1, 0.0) == []
    now, pause_s = 0.0, FIRST_S
    for _ in range(8):
        made.failed(b"x", 1, A, now)
        assert made.of(b"x", 1, now + pause_s - 1) == [A]
        now += pause_s
        assert made.of(b"x", 1, now) == [] and b"x" in made.ended(now)
        pause_s = min(2 * pause_s, LONGEST_S)


def test_the_node_that_was_left_out_first_is_tried_again_first() -> None:
    made = excluded(B, A)
    assert made.of(b"x", 1, 2.0) == [B, A]
    made.failed(b"x", 1, B, 3.0)  # tried there, because it starts nowhere
    assert made.of(b"x", 1, 4.0) == [B, A]
    made.failed(b"x", 1, B, FIRST_S)
    assert made.of(b"x", 1, FIRST_S) == [A, B]


def test_a_new_want_and_a_long_time_without_failures_forget_all() -> None:
    made = excluded(A)
    assert made.of(b"x", 2, 0.0) == []
    assert made.ended(FIRST_S + FORGET_S) == [b"x"]
    made.failed(b"x", 1, A, FIRST_S + FORGET_S)
    assert made.of(b"x", 1, FIRST_S + FORGET_S) == []


def test_thousands_of_exclusions_that_end_together_are_reported_some_at_a_time() -> None:
    made, names = Exclusions(), {b"%d" % number for number in range(2 * AT_ONCE + 1)}
    for name in names:
        for _ in range(TRIES):
            made.failed(name, 1, A, 0.0)
    parts = [made.ended(FIRST_S) for _ in range(4)]
    assert [len(part) for part in parts] == [AT_ONCE, AT_ONCE, 1, 0]
    assert set().union(*parts) == names


class Picky(Singleton[int]):
    """Does not start on the nodes in `bad`."""

    bad: frozenset[str] = frozenset()

    def take_over(self, state: int | None) -> None:
        if self.pid.node in Picky.bad:
            raise FileNotFoundError("/etc/shop/key")

    def hand_over(self) -> int:
        return 0

    def where(self) -> str:
        return self.pid.node


async def places(refs: list[Ref[Picky]]) -> list[str]:
    async def place(ref: Ref[Picky]) -> str:
        try:
            return await ref.within(5).call(Picky.where)
        except QuorateError as error:
            return type(error).__name__

    return await asyncio.gather(*map(place, refs))


@pytest.fixture
def short(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(exclusions, "FIRST_S", 10.0)
    monkeypatch.setattr(calm, "REST_S", 10.0)


@pytest.mark.long
@pytest.mark.usefixtures("short")
def test_a_node_that_cannot_start_singletons_does_not_keep_them() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Picky]) as sim:
            Picky.bad = frozenset([sim.full("n3")])
            await sim.run_for(2)
            await sim.stop("n3")
            refs = [await sim.node("n1").singleton(Name(Picky, f"s{number}")) for number in range(8)]
            healthy = {sim.full("n1"), sim.full("n2")}
            assert set(await places(refs)) == healthy
            sim.restart("n3")
            await sim.up("n3")
            await sim.run_for(8)
            assert set(await places(refs)) == healthy
            Picky.bad = frozenset()
            await sim.run_for(15)
            assert set(await places(refs)) == {*healthy, sim.full("n3")}

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("short")
def test_a_singleton_that_starts_nowhere_is_tried_on_all_nodes_in_turn() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Picky]) as sim:
            every = [sim.full(short) for short in sim.names]
            Picky.bad = frozenset(every)
            await sim.run_for(2)
            refs = [await sim.node("n1").singleton(Name(Picky, "s"))]
            await sim.run_for(20)
            assert await places(refs) == ["DoesNotStart"]
            last = every[2]
            Picky.bad = frozenset(every) - {last}
            await sim.run_for(40)
            assert await places(refs) == [last]

    simulate(main)
