"""What happens to a thousand singletons together takes a few lines of the log."""

import asyncio
from typing import ClassVar

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

LINES_LIMIT = 40  # of three nodes together


class Counter(quorate.Singleton[int]):
    failing: ClassVar[str] = ""
    count = 0

    def take_over(self, state: int | None) -> None:
        if self.failing == "take_over":
            raise OSError("the database is down")
        self.count = state or 0

    def hand_over(self) -> int:
        if self.failing == "hand_over" and self.count > 1:
            raise OSError("the database is down")
        return self.count

    def add(self) -> None:
        self.count += 1

    def crash(self) -> None:
        raise ValueError("a bug")

    async def hang(self) -> None:
        await asyncio.Event().wait()


class Partitioned(Counter):
    partitioned = True


async def happen(event: str, sim: Simulation, refs: list[quorate.Ref[Counter]]) -> None:
    def cast() -> None:
        for ref in refs:
            ref.cast({"crash": Counter.crash, "hang": Counter.hang}.get(event, Counter.add))

    if event in ("cut", "close", "take_over"):
        {"cut": sim.isolate, "close": sim.isolate, "take_over": sim.kill}[event](
            "n1" if event == "close" else "n2"
        )
        await sim.run_for(15)
    cast()
    await sim.run_for(3)
    sim.heal() if event != "close" else await sim.node("n1").close()
    if event == "hang":
        await sim.start("n2", sim.node("n2").drain())
    await sim.run_for(15)


EVENTS = [
    (Counter, "take_over", "did not start"),
    (Counter, "hand_over", "crashed"),
    (Counter, "hang", "in progress after"),
    (Counter, "crash", "crashed"),
    (Counter, "close", "were not sent"),
    (Partitioned, "take_over", "did not start"),
    (Partitioned, "hand_over", "crashed"),
    (None, "take_over", "does not start"),
]


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("kind", "event", "text", "count"),
    [
        (Counter, "crash", "crashed", 50),
        *(pytest.param(*one, 1000, marks=pytest.mark.long) for one in EVENTS),
    ],
)
def test_an_event_of_all_singletons_is_logged_once_and_then_counted(
    kind: type[Counter] | None,
    event: str,
    text: str,
    count: int,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def on_first(sim: Simulation) -> None:
        node, names = sim.node("n1"), [f"s{number}" for number in range(count)]
        await node.ready()
        if kind is None:
            refs = [node.entity(Counter, name) for name in names]
        else:
            refs = await asyncio.gather(*(node.singleton(quorate.Name(kind, name)) for name in names))
        await sim.run_for(10)  # until they are spread over the nodes
        await asyncio.gather(*(ref.within(60).call(Counter.add) for ref in refs))
        caplog.clear()
        monkeypatch.setattr(Counter, "failing", event)
        await happen(event, sim, refs)

    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Counter, Partitioned]) as sim:
            await sim.start("n1", on_first(sim))

    simulate(main)
    assert len(caplog.records) <= LINES_LIMIT
    records = [record for record in caplog.records if text in record.getMessage()]
    assert hasattr(records[0], "quorate_name")
    total = sum(getattr(record, "quorate", {}).get("count", 1) for record in records)
    assert total == count if event in ("crash", "close") else total >= count / 4
