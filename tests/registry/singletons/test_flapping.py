"""Nodes that are cut off and return again and again, while none dies: every state is kept, and counts once."""

import asyncio
from contextlib import suppress
from dataclasses import replace
from typing import Any

import pytest

from quorate.consensus import Put
from quorate.core import QuorateError, Ref
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import Name, Parked, Singleton
from quorate.registry.records.keys import (
    HISTORIES,
    encode_name,
)
from quorate.registry.records.singleton_records import Missing, OwnerRecord, decode_history, encode_history
from quorate.registry.routing.messages import ParkedStateRequest
from quorate.registry.singletons.parts import Parts
from tests.registry.support import (
    Messages,
    next_write,
    shrink,
)

State = dict[str, Any]


class Tally(Singleton[State]):
    """Counts marks. `padding` makes its state large."""

    stuck_on = ""

    def __init__(self) -> None:
        self.marks: dict[str, int] = {}
        self.padding = b""

    async def take_over(self, state: State | None) -> None:
        self.marks, self.padding = (state["marks"], state["padding"]) if state else ({}, b"")
        if self.stuck_on and self.stuck_on in self.pid.node:
            await asyncio.Event().wait()

    def hand_over(self) -> State:
        return {"marks": self.marks, "padding": self.padding}

    async def reconcile(self, parked: Parked[State]) -> None:
        known = parked.base["marks"] if parked.base else {}
        for mark, count in parked.state["marks"].items():
            self.marks[mark] = self.marks.get(mark, 0) + count - known.get(mark, 0)

    def mark(self, mark: str) -> None:
        self.marks[mark] = self.marks.get(mark, 0) + 1

    def grow(self, size: int) -> None:
        self.padding = bytes(size)

    async def work(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    def read(self) -> dict[str, int]:
        return {mark: count for mark, count in self.marks.items() if count}


class Stumbling(Tally):
    """Fails to start once, after some time."""

    fails_on = ""

    async def take_over(self, state: State | None) -> None:
        if self.fails_on == self.pid.node:
            await asyncio.sleep(12)
            Stumbling.fails_on = ""
            raise ConnectionError("the database does not respond")
        await super().take_over(state)


TALLY = Name(Tally, "tally")


@pytest.fixture
def unsaved(monkeypatch: pytest.MonkeyPatch) -> None:
    """The state is not saved in the background, and may be too large for the store."""
    monkeypatch.setattr(Tally, "copy_every_s", 3600.0)


async def begun(sim: Simulation, on: str) -> Ref[Tally]:
    await sim.run_for(2)
    return await sim.node("n1").singletons.get(TALLY, pin=sim.full(on))


async def moved(sim: Simulation, to: str) -> None:
    await sim.node("n1").singletons.move("tally", sim.full(to))
    while owner(sim) != sim.full(to):
        await sim.run_for(0.001)


def owner(sim: Simulation) -> str | None:
    return sim.node("n1").singletons.status()[0].owner


def parked(sim: Simulation) -> list[int]:
    return [sim.node(short).singletons.parked() for short in sim.names]


async def settled(sim: Simulation) -> None:
    """Wait until all sessions are back, and all parked states are taken in."""
    await sim.run_for(8)
    for _ in range(60):
        if not any(parked(sim)):
            break
        await sim.run_for(1)
    await sim.run_for(1)


@pytest.mark.long
@pytest.mark.parametrize("fault", ["cut off", "paused"])
@pytest.mark.usefixtures("unsaved")
def test_a_large_state_survives_the_loss_of_its_new_owner_right_after_the_start(fault: str) -> None:
    """The store has recorded that the state arrived, so the old owner deletes it. The new owner does not know that
    yet.
    """

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            await ref.call(Tally.grow, 2_000_000)

            async def answered_late() -> None:
                if fault == "paused":
                    sim.pause("n3", 6)
                else:
                    sim.isolate("n3")
                await asyncio.sleep(0.5)

            recorded = next_write(sim.node("n3").store, HISTORIES, "succeeds", after=answered_late)
            await moved(sim, "n3")
            await sim.run_for(7)
            assert recorded.count == 1
            sim.heal()
            await settled(sim)
            assert await ref.within(20).call(Tally.read) == {"a": 1}
            assert parked(sim) == [0, 0, 0]

    simulate(main)


@pytest.mark.long
def test_a_node_that_started_with_nothing_is_not_asked_for_earlier_states(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Each new owner would ask for every earlier one, and thousands of singletons may have to start."""

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            messages = Messages(monkeypatch)
            for old, new in (("n2", "n3"), ("n3", "n2"), ("n2", "n3"), ("n3", "n2")):
                sim.kill(old)
                await moved(sim, new)
                sim.restart(old)
                await sim.run_for(5)
            assert await ref.within(20).call(Tally.read) == {}
            assert messages.sent(ParkedStateRequest) == []

    simulate(main)


@pytest.mark.long
def test_the_history_does_not_grow_when_owners_leave_nothing() -> None:
    """It had an entry more after each pause, which made each recovery slower than the one before."""

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            sizes = set()
            for _ in range(6):
                await sim.run_for(4)
                assert owner(sim) == sim.full("n2")
                history = sim.node("n1").store.peek(HISTORIES + encode_name("tally")).value
                assert history is not None
                sizes.add(len(history.value))
                sim.pause("n2", 5)
                await sim.run_for(5)
                assert await ref.within(20).call(Tally.read) == {}
            assert len(sizes) <= 4, (
                "the first; then without an entry, with one, and with one that knows of another"
            )

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("unsaved")
def test_a_state_that_is_being_saved_while_the_session_ends_is_not_forgotten() -> None:
    """The process is dead, and its state not parked yet. The node must not say that it has none."""

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            await ref.call(Tally.grow, 900_000)
            await sim.run_for(3)
            for other in ("n1", "n3"):
                sim.link("n2", other).bandwidth_bytes_s = 1_000_000
            sim.cut("n2", "n3")  # so n2 hands over, and n3 does not answer
            await sim.node("n1").singletons.move("tally", sim.full("n3"))
            await sim.run_for(0.3)
            sim.isolate("n2")
            await sim.run_for(1.2)
            n2 = sim.node("n2")
            process = n2.singletons.pid_of("tally")
            assert process is not None
            n2.lowlevel.kernel.stop_process(process, "kill")
            await sim.run_for(1.5)
            sim.heal()
            await settled(sim)
            assert await ref.within(20).call(Tally.read) == {"a": 1}

    simulate(main)


@pytest.mark.long
@pytest.mark.usefixtures("unsaved")
def test_a_state_that_only_its_new_owner_has_is_not_given_up() -> None:
    """The first start of the new owner fails. Meanwhile, the old one starts again, with nothing on its disk."""

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Stumbling]) as sim:
            await sim.run_for(2)
            name = Name(Stumbling, "tally")
            ref = await sim.node("n1").singletons.get(name, pin=sim.full("n2"))
            await ref.call(Tally.mark, "a")
            await ref.call(Tally.grow, 2_000_000)
            Stumbling.fails_on = sim.full("n3")
            await moved(sim, "n3")
            sim.kill("n2")
            sim.replace_disk("n2")
            sim.restart("n2")
            await sim.run_for(30)
            assert owner(sim) == sim.full("n3") and not Stumbling.fails_on
            assert await ref.within(20).call(Tally.read) == {"a": 1}

    simulate(main)


def test_a_node_that_starts_hears_nothing_of_the_owners_in_its_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """It would send messages to them, and the last of them may be many seconds away."""
    heard: list[tuple[str, str | None]] = []
    owner_changed = Parts.owner_changed

    def listen(parts: Parts, name: bytes, own: OwnerRecord | None, revision: int) -> None:
        heard.append((parts.router.node.name, own.node if own is not None else None))
        owner_changed(parts, name, own, revision)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            await begun(sim, "n2")
            for short in ("n1", "n2", "n1", "n2"):
                await moved(sim, short)
            sim.kill("n3")
            monkeypatch.setattr(Parts, "owner_changed", listen)
            sim.restart("n3")
            await sim.up("n3")
            await sim.run_for(2)
            assert [owner for node, owner in heard if node == sim.full("n3")] == [sim.full("n2")]

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("back_s", [0.01, 0.2, 0.9])
def test_what_a_cut_off_owner_has_reconciled_does_not_count_twice(back_s: float) -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            sim.pause("n2", 4)
            await sim.run_for(3.9)
            await ref.within(20).call(Tally.mark, "b")
            while owner(sim) != sim.full("n2"):
                await sim.run_for(0.001)
            await sim.run_for(back_s)
            sim.isolate("n2")  # it merges its own parked state, and cannot record that
            await sim.run_for(6)
            await ref.within(20).call(Tally.mark, "c")
            sim.heal()
            await settled(sim)
            assert await ref.within(20).call(Tally.read) == {"a": 1, "b": 1, "c": 1}
            assert parked(sim) == [0, 0, 0]

    simulate(main)


@pytest.mark.long
def test_a_state_is_offered_again_to_an_owner_that_moved_away_before_it_dealt_with_it() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            sim.isolate("n2")
            await sim.run_for(8)
            await moved(sim, "n1")
            await ref.within(20).call(Tally.mark, "b")
            working = asyncio.ensure_future(ref.within(30).call(Tally.work, 8))
            sim.heal()
            await sim.run_for(5)  # the offer waits behind that call
            await moved(sim, "n3")
            await moved(sim, "n1")
            with suppress(QuorateError):
                await working
            await settled(sim)
            assert await ref.within(20).call(Tally.read) == {"a": 1, "b": 1}
            assert parked(sim) == [0, 0, 0]

    simulate(main)


@pytest.mark.long
def test_a_singleton_that_hangs_in_take_over_can_be_moved(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Tally, "stuck_on", "n2")

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n1")
            await ref.call(Tally.mark, "a")
            await moved(sim, "n2")
            await sim.run_for(5)
            await sim.node("n1").singletons.move("tally", sim.full("n3"))
            await sim.run_for(40)
            assert owner(sim) == sim.full("n3")
            assert await ref.within(20).call(Tally.read) == {"a": 1}

    simulate(main)


@pytest.mark.long
def test_a_drain_stores_the_state_of_a_singleton_that_hangs_while_it_takes_it_back() -> None:
    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            Tally.stuck_on = "n2"
            sim.cut("n2", "n3")
            await sim.node("n1").singletons.move("tally", sim.full("n3"))  # this move is called off
            await sim.run_for(15)
            sim.heal()
            began = sim.now
            await sim.stop("n2", drain_s=30)
            assert sim.now - began < 40
            assert await ref.within(30).call(Tally.read) == {"a": 1}

    try:
        simulate(main)
    finally:
        Tally.stuck_on = ""


@pytest.mark.long
def test_a_reconcile_that_was_broken_off_is_no_refusal(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink(monkeypatch, refusals=1)
    reconcile = Tally.reconcile

    async def slow(tally: Tally, parked: Parked[State]) -> None:
        await asyncio.sleep(3)
        await reconcile(tally, parked)

    monkeypatch.setattr(Tally, "reconcile", slow)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            sim.isolate("n2")
            await sim.run_for(8)
            await moved(sim, "n1")
            await ref.within(20).call(Tally.mark, "b")
            sim.heal()
            await sim.run_for(2.5)
            sim.pause("n1", 5)
            await settled(sim)
            assert await ref.within(20).call(Tally.read) == {"a": 1, "b": 1}
            assert parked(sim) == [0, 0, 0]

    simulate(main)


@pytest.mark.long
def test_a_busy_owner_does_not_hold_up_what_is_offered_to_others(monkeypatch: pytest.MonkeyPatch) -> None:
    shrink(monkeypatch, offers_under_way=1)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            await sim.run_for(2)
            singletons = sim.node("n1").singletons
            refs = [await singletons.get(Name(Tally, key), pin=sim.full("n2")) for key in ("a", "b", "c")]
            for ref in refs:
                await ref.call(Tally.mark, "before")
            sim.isolate("n2")
            await sim.run_for(8)
            for ref in refs:
                await ref.within(20).call(Tally.mark, "after")
            working = [asyncio.ensure_future(ref.within(200).call(Tally.work, 13)) for ref in refs[:2]]
            sim.heal()
            await sim.run_for(10)
            assert await refs[2].call(Tally.read) == {"before": 1, "after": 1}
            await asyncio.gather(*working)

    simulate(main)


@pytest.mark.long
def test_a_merge_that_fails_after_its_checkpoint_counts_once(monkeypatch: pytest.MonkeyPatch) -> None:
    reconcile = Tally.reconcile

    async def dies(tally: Tally, parked: Parked[State]) -> None:
        await reconcile(tally, parked)
        await tally.checkpoint(tally.hand_over())
        monkeypatch.setattr(Tally, "reconcile", reconcile)
        raise RuntimeError("the last line of reconcile fails")

    monkeypatch.setattr(Tally, "reconcile", dies)

    async def main() -> None:
        async with Simulation(seed=3, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            sim.isolate("n2")
            await sim.run_for(8)
            await ref.within(20).call(Tally.mark, "b")
            sim.heal()
            await settled(sim)
            assert await ref.within(20).call(Tally.read) == {"a": 1, "b": 1}
            assert parked(sim) == [0, 0, 0] and Tally.reconcile is reconcile

    simulate(main)


def test_a_new_owner_waits_only_once_for_a_node_that_it_cannot_reach() -> None:
    """However many owners that node has had, the new owner must not wait once for each of their states."""

    async def main() -> None:
        async with Simulation(seed=2, nodes=3, exports=[Tally]) as sim:
            ref = await begun(sim, "n2")
            await ref.call(Tally.mark, "a")
            one = sim.node("n1")
            earlier = tuple(Missing(fence, sim.full("n2"), 0) for fence in (1, 2, 3))
            key, codec = HISTORIES + encode_name("tally"), one.lowlevel.kernel.codec
            history = replace(decode_history(codec, one.store.peek(key).value), missing=earlier)
            await one.store.txn([], [Put(key, encode_history(codec, history))])
            sim.cut("n2", "n3")
            sim.kill("n2")
            await one.singletons.move("tally", sim.full("n3"))
            await sim.run_for(0.3)
            sim.restart("n2")
            await ref.within(18).call(Tally.mark, "b")

    simulate(main)
