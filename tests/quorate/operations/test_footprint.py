"""The estimate of a process's memory."""

import asyncio
import tracemalloc
from dataclasses import dataclass

import pytest

from quorate.operations.footprint import footprint


@dataclass
class Order:
    customer: str
    lines: list[float]


def test_the_estimate_for_a_large_table_of_records_is_near_what_was_allocated() -> None:
    tracemalloc.start()
    try:
        orders = {
            number + 1000: Order(f"customer {number:09d}", [number * 1.5] * 3) for number in range(3000)
        }
        allocated, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert footprint(orders) == pytest.approx(allocated, rel=0.3)


def test_cycles_hostile_objects_and_the_rest_of_the_program_do_no_harm() -> None:
    class Hostile(dict[int, int]):
        def __sizeof__(self) -> int:
            raise ValueError

    cycle: list[object] = [Hostile(), asyncio.Queue(), asyncio, Order, footprint]
    cycle.append(cycle)
    assert footprint(cycle) < 200
