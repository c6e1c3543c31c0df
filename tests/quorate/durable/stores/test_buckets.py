"""The records of a state in the coordination store: buckets, and rows that override them."""

import itertools
import json
import random
from dataclasses import dataclass
from pathlib import Path
from typing import Any, cast

import pytest

from quorate import DecodeError, Durable, Fence, Name, Node, Singleton, StateWrite, Table
from quorate.consensus import KeyValue, Put
from quorate.durable.stores import buckets
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import PARTS
from tests.support import run

from .support import cluster, kill_owner
from .test_stores import opened

STORED = Path(__file__).with_name("buckets-2.json")


@dataclass
class RowsState:
    rows: Table[int, str]


class Rows(Durable[RowsState]):
    def fill(self) -> None:
        self.state.rows = dict.fromkeys(range(2000), "x" * 50)

    def put(self, key: int, value: object) -> None:
        self.state.rows[key] = value

    def get(self, key: int) -> Any:
        return self.state.rows[key]


class Planner(Singleton[None]):
    async def fill(self) -> None:
        for number in range(100):
            await self.set_reminder(self.ring, "x" * 1000, after_s=60, name=str(number))

    async def plan(self, text: str) -> None:
        await self.set_reminder(self.ring, text, after_s=60, name="ring")

    def ring(self, text: str) -> None: ...


def rows_on(node: Node) -> list[KeyValue]:
    return [one for one in node.store.peek_range(PARTS).value if one.value.startswith(buckets.ROW)]


async def filled(sim: Simulation) -> Any:
    ref = (await sim.node("n1").singleton(Name(Rows, "x"))).within(30)
    await ref.call(Rows.fill)
    return ref


@pytest.mark.long
def test_a_change_of_one_row_writes_that_row() -> None:
    async def main() -> None:
        async with cluster(Rows) as sim:
            ref, events = await filled(sim), list[Any]()
            await sim.run_for(1)
            sim.node("n1").store.watch(PARTS, events.extend)
            await ref.call(Rows.put, 7, "new")
            await sim.run_for(1)
            assert 0 < sum(len(event.now.value) for event in events) < 100
            await kill_owner(sim)
            assert [await ref.call(Rows.get, key) for key in (7, 8)] == ["new", "x" * 50]

    simulate(main)


def test_reminders_get_no_rows() -> None:
    async def main() -> None:
        async with cluster(Planner) as sim:
            ref = (await sim.node("n1").singleton(Name(Planner, "x"))).within(30)
            await ref.call(Planner.fill)
            for text in ("x" * 2000, "short"):
                await ref.call(Planner.plan, text)
            await sim.run_for(1)
            assert rows_on(sim.node("n1")) == []

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
def test_any_changes_leave_what_a_dict_would_have(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """With few and small buckets, so that they fill with rows, are folded, and become empty."""
    monkeypatch.setattr(buckets, "BUCKETS", 6)
    monkeypatch.setattr("quorate.durable.stores.coordination.LARGE_BYTES", 100)

    async def main() -> None:
        async with opened(None) as found:
            store, rng, model, most = cast("Any", found), random.Random(seed), dict[bytes, bytes](), 0
            fences = (Fence(0, 1, number) for number in itertools.count())
            await store.save(b"o", b"", next(fences), {})
            for step in range(600):
                parts = [
                    b"%d" % rng.randrange(400) for _ in range(300 if step % 300 == 0 else rng.randint(1, 3))
                ]
                changes = {part: None if rng.random() < 0.2 else rng.randbytes(20) for part in parts}
                if step > 500:
                    changes = dict.fromkeys(list(model)[: 1 if len(model) < 40 else 30] or [b""])
                write = StateWrite(b"o", next(fences), Fence(0, 1, 0), {b"k": changes})
                if rng.random() < 0.3 or await store.save_all([write]) == [False]:
                    await store.save(b"o", b"k", write.fence, changes)
                model = {part: value for part, value in (model | changes).items() if value is not None}
                assert await store.load(b"o", b"k") == model
                records = store._store.peek_range(PARTS).value
                assert (len(records) > 1) == bool(model)
                most = max(most, len(records))
            assert not model and 120 < most <= 1 + 6 * (1 + buckets.ROWS_LIMIT)

    run(main())


def test_stored_rows_open_and_those_of_a_later_version_are_refused() -> None:
    stored = json.loads(STORED.read_text())

    async def main() -> None:
        async with opened(None) as found:
            store = cast("Any", found)
            puts = [Put(bytes.fromhex(key), bytes.fromhex(value)) for key, value in stored["records"].items()]
            await store._store.txn([], puts)
            parts = {part.encode(): value.encode() for part, value in stored["parts"].items()}
            assert await store.load(b"owner", b"key") == parts
            assert {key async for page in store.key_pages(b"owner") for key in page} == {b"key"}
            await store._store.txn([], [Put(puts[-1].key, buckets.ROW + b"\3=")])
            with pytest.raises(DecodeError, match="later version"):
                await store.load(b"owner", b"key")

    run(main())
