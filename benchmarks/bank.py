"""One workload for every system that stores numbers: clients add to accounts, or pay from one to another.

The clients count what was acknowledged. After each round, the accounts that they changed must have exactly those balances.
A wrong balance or a failed call fails the row.
"""

import asyncio
import itertools
import random
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from dataclasses import asdict, dataclass
from functools import partial
from typing import Any

from .site import Site, Worker, spread
from .worker import LIMIT_S, Host, for_each, rate

ACCOUNTS = 64
WARM_UP = 0.25  # of a round
LOOK_S = 0.005


@dataclass(frozen=True, slots=True)
class Bank:
    """A worker's access to a system, in `host.kept["bank"]`. Accounts start at 0, and each operation moves 1."""

    read: Callable[[int], Awaitable[int]]
    add: Callable[[int], Awaitable[object]] | None = None
    pay: Callable[[int, int], Awaitable[object]] | None = None


@dataclass(frozen=True, slots=True)
class Load:
    """Each client goes round its share of the accounts. With `transfers`, it pays from them to random others."""

    clients: int = 64
    accounts: int = ACCOUNTS
    transfers: bool = False


MANY, ONE_KEY, ONE_CLIENT, TRANSFERS = Load(), Load(accounts=1), Load(clients=1), Load(transfers=True)


async def run_clients(host: Host, own: list[int], fields: dict[str, Any], seconds: float) -> int:
    """Run the clients with the numbers `own`, and return the number of their operations."""
    bank, load, changes, done = host.kept["bank"], Load(**fields), Counter[int](), 0
    shares = [itertools.cycle(range(one % load.accounts, load.accounts, load.clients)) for one in own]

    async def operate(share: Iterator[int]) -> None:
        nonlocal done
        key = to = next(share)
        if load.transfers:
            await bank.pay(key, to := (key + random.randrange(1, load.accounts)) % load.accounts)
            changes[key] -= 1
        else:
            await bank.add(key)
        changes[to] += 1
        done += 1

    await rate([partial(operate, share) for share in host.kept.setdefault("shares", shares)], seconds)
    host.kept["changes"] = changes
    return done


async def acknowledged(host: Host) -> list[tuple[int, int]]:
    return list(host.kept.pop("changes").items())


async def check(host: Host, balances: list[tuple[int, int]], patience_s: float) -> None:
    """A balance may be too low for `patience_s`, because its credits are on their way."""
    read, expected, deadline = host.kept["bank"].read, dict(balances), time.monotonic() + patience_s

    async def check_one(key: int) -> None:
        while (found := await read(key)) != expected[key]:
            if found > expected[key] or time.monotonic() >= deadline:
                raise RuntimeError(f"account {key} has {found}, but {expected[key]} was acknowledged")
            await asyncio.sleep(LOOK_S)

    await for_each(check_one, expected, 16)


class Clients:
    """A `Round` on workers that have a `Bank`. It returns the operations per second. The first is the warm-up, and is shorter.

    If a system `credits_later`, a round of transfers lasts until all credits were read back.
    """

    def __init__(
        self, site: Site, workers: Sequence[Worker], load: Load, *, credits_later: bool = False
    ) -> None:
        self._shares, self._reader, self._load = spread(workers, load.clients), workers[0], asdict(load)
        self._seconds = itertools.chain([WARM_UP * site.size.round_s], itertools.repeat(site.size.round_s))
        self._patience_s = LIMIT_S if credits_later and load.transfers else 0
        self._balances = Counter[int]()

    async def __call__(self) -> float:
        seconds, changes, began = next(self._seconds), Counter[int](), time.perf_counter()
        done = await asyncio.gather(
            *(one.run(run_clients, own, self._load, seconds) for one, own in self._shares)
        )
        ended = time.perf_counter()
        for one, _ in self._shares:
            changes.update(dict(await one.run(acknowledged)))
        self._balances.update(changes)
        balances = [(key, self._balances[key]) for key in changes]
        if self._patience_s:
            await self._reader.run(check, balances, self._patience_s)
            ended = time.perf_counter()
        await self._reader.run(check, balances, 0)
        return sum(done) / (ended - began)
