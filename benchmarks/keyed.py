"""A call with a key, beside a plain call to the same kind of `Durable`: `python -m benchmarks keyed`.

Three voters in processes of their own keep the states, and this process calls. The two kinds of calls take turns. An entity keeps each
key, so the later rounds meet thousands of them.
"""

import itertools
import time
from collections.abc import Awaitable, Callable

import quorate

from .singletons import LIMIT_S, cluster, each
from .table import Row, measured

ROUNDS = 5
CALLS = {1: 400, 64: 2000}  # in each round, by the number of entities


class Account(quorate.Durable, name="account"):
    def pay(self, amount: int) -> int:
        self.state["paid"] = paid = self.state.get("paid", 0) + amount
        return int(paid)


async def rows() -> list[Row]:
    keys, found = itertools.count(), []
    async with cluster(f"--export={__name__}:Account") as made:

        async def pay(system: str, number: int, calls: int) -> None:
            ref = made.node.entity(Account, f"{system}/{number}").within(LIMIT_S)
            for _ in range(calls):
                await (ref.once(next(keys)) if system == "quorate" else ref).call(Account.pay, 1)

        def paying(system: str, calls: int) -> Callable[[int], Awaitable[None]]:
            return lambda number: pay(system, number, calls)

        for entities, calls in CALLS.items():
            rounds: dict[str, list[float]] = {"quorate": [], "without a key": []}
            for _, system in itertools.product(range(1 + ROUNDS), rounds):
                began = time.perf_counter()
                await each(paying(system, calls // entities), range(entities))
                rounds[system].append((time.perf_counter() - began) / (calls // entities * entities) * 1e6)
            title = f"a call with a key, {entities} at a time"
            found += [measured(title, system, "µs", times[1:]) for system, times in rounds.items()]
    return found


def run() -> list[Row]:
    return quorate.run(rows()) or []
