"""What the store has of a delivery in progress, and how many writes that takes."""

import asyncio
from datetime import UTC, datetime
from itertools import count, islice
from typing import Any

import pytest

from quorate import Singleton, reentrant
from quorate.core import TooLarge
from quorate.durable.stores.owned import Owned
from quorate.hashing import hash64
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import PARTITIONS, encode_name


@pytest.mark.parametrize("trouble", ["raise", "kill"])
@pytest.mark.parametrize(
    ("who", "runs"), [("itself", 2), ("itself, then a call", 1), ("a concurrent call", 1), ("retire", 1)]
)
def test_a_delivery_that_is_cut_short_is_repeated_only_if_it_has_cancelled_itself(
    who: str, runs: int, trouble: str
) -> None:
    begun: list[int] = []
    billed: list[int] = []

    async def main() -> None:
        started, cancelled = asyncio.Event(), asyncio.Event()

        class Plan(Singleton[None]):
            @reentrant
            async def begin(self) -> None:
                await self.set_reminder(self.bill, every_s=2)
                if "call" in who:
                    await started.wait()
                    await self.cancel_reminder("bill")
                    cancelled.set()

            async def bill(self) -> None:
                begun.append(1)
                if who != "a concurrent call":
                    await self.cancel_reminder("bill")
                    assert await self.list_reminders() == {}
                if who == "retire":
                    await self.retire()
                started.set()
                if "call" not in who:
                    cancelled.set()
                await asyncio.sleep(1)
                if trouble == "raise" and len(begun) == 1:
                    raise OSError("the bank is away")
                billed.append(1)

        async with Simulation(seed=1, nodes=1, exports=[Plan]) as sim:
            await sim.start("n1", sim.node("n1").entity(Plan, "ada").within(30).call(Plan.begin))
            await cancelled.wait()
            if trouble == "kill":
                sim.kill("n1")
                sim.restart("n1")
                await sim.up("n1")
            await sim.run_for(20)
            assert len(begun) == runs
            assert bool(billed) == (runs == 2)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("fit", [True, False])
def test_deliveries_that_are_due_together_share_writes_that_fit(
    fit: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    writes: list[int] = []
    rung: list[object] = []
    save = Owned.save_reminders

    async def counted(self: Owned, changes: Any) -> None:
        if len(changes) > 1 and not fit:
            raise TooLarge("too many buckets", size_bytes=2, limit_bytes=1)
        writes.append(len(changes))
        await save(self, changes)

    class Alarm(Singleton[None]):
        async def set(self, at: Any) -> None:
            await self.set_reminder(self.ring, at=at)

        def ring(self) -> None:
            rung.append(self.name)

    async def main() -> None:
        async with Simulation(seed=1, nodes=1, exports=[Alarm]) as sim:
            node = sim.node("n1")
            at = datetime.fromtimestamp(node.lowlevel.runtime.clock.wall() + 10, UTC)
            keys = list(islice((key for key in count() if hash64(encode_name(key)) % PARTITIONS == 0), 48))
            for key in keys:
                await node.entity(Alarm, key).call(Alarm.set, at)
            monkeypatch.setattr(Owned, "save_reminders", counted)
            await sim.run_for(15)
            assert len(rung) == len(set(rung)) == len(keys) and sum(writes) == 2 * len(keys)
            assert len(writes) <= len(keys) / 2 or not fit

    simulate(main)
