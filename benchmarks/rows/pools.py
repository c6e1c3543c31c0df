"""Elastic pools with `Subprocess`, beside `ProcessPoolExecutor` with `loop.run_in_executor`."""

import asyncio
import multiprocessing
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from concurrent.futures import ProcessPoolExecutor
from functools import partial
from typing import Any

from benchmarks import pool_app as app
from benchmarks.harness import Figure, Round, Row, Setup, Target
from benchmarks.site import Site, free_ports
from benchmarks.worker import LIMIT_S, Host, TurnMeter, median_us

PEER = "`ProcessPoolExecutor`"
SMALL = bytes(range(64))
JOBS, STEPS, JOB_S = 8, 2_000_000, 0.15
TURNS = 3

Run = Callable[..., Awaitable[Any]]
"""Takes a function and its arguments."""
Workload = Callable[[Host, float, int], Awaitable[Sequence[float]]]
"""Takes the seconds of a round, and the steps of a job."""


async def open_app(host: Host, name: str, data_dir: str) -> None:
    host.node = app.node(name, data_dir)
    await host.node.open()
    await host.node.ready()
    host.meter = TurnMeter()


async def no_runners(host: Host) -> None:
    async with asyncio.timeout(LIMIT_S):
        while any(pool.runners for pool in await host.node.pools()):  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(0.05)


async def no_executors(host: Host) -> None:
    while host.kept:
        await asyncio.to_thread(host.kept.popitem()[1].shutdown)


def _executor(host: Host, processes: int) -> Run:
    if (key := str(processes)) not in host.kept:
        host.kept[key] = ProcessPoolExecutor(processes, multiprocessing.get_context("spawn"))
    return partial(asyncio.get_running_loop().run_in_executor, host.kept[key])


async def _warm_us(run: Run, fn: object, seconds: float) -> float:
    assert await run(fn, SMALL) == SMALL
    return await median_us(lambda: run(fn, SMALL), seconds)


async def warm_pool(host: Host, seconds: float, steps: int) -> list[float]:
    return [await _warm_us(host.node.pool(app.warm).run, fn, seconds) for fn in (app.echo, app.echo_async)]


async def warm_executor(host: Host, seconds: float, steps: int) -> list[float]:
    return [await _warm_us(_executor(host, 1), app.echo, seconds)] * 2


async def _seconds(work: Awaitable[object]) -> float:
    began = time.perf_counter()
    await work
    return time.perf_counter() - began


async def _imports_s() -> float:
    """The seconds until a fresh interpreter has imported the application. Its exit does not count."""
    began, code = time.monotonic(), f"import time, {app.__name__}; print(time.monotonic())"
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-P", "-c", code, stdout=asyncio.subprocess.PIPE
    )
    imported, _ = await process.communicate()
    if process.returncode:
        raise RuntimeError(f"{app.__name__} cannot be imported")
    return float(imported) - began


async def cold_pool(host: Host, seconds: float, steps: int) -> list[float]:
    await host.node.pool(app.cold).status()  # the manager runs
    imports_s = await _imports_s()
    cold_s = await _seconds(host.node.pool(app.cold).run(app.echo, SMALL))
    await no_runners(host)
    return [cold_s, cold_s - imports_s]


async def cold_executor(host: Host, seconds: float, steps: int) -> list[float]:
    began = time.perf_counter()
    await _executor(host, 1)(app.echo, SMALL)
    cold_s = time.perf_counter() - began
    await no_executors(host)
    return [cold_s]


async def _jobs(run: Run, fn: object, size: float) -> set[int]:
    """Returns the processes that have worked."""
    return set(await asyncio.gather(*(run(fn, size) for _ in range(JOBS))))


async def _ratio(one: Run, two: Run, fn: object, size: float, turns: int) -> float:
    times = [[await _seconds(_jobs(run, fn, size)) for run in (one, two)] for _ in range(turns)]
    return sum(alone for alone, _ in times) / sum(together for _, together in times)


async def _speedup(one: Run, two: Run, steps: int) -> list[float]:
    # All processes start first, so that none starts or exits while the other pool is timed.
    async with asyncio.timeout(LIMIT_S):
        while [len(await _jobs(run, app.compute, STEPS // 20)) for run in (one, two)] != [1, 2]:
            pass
    return [
        await _ratio(one, two, app.compute, steps, TURNS),
        await _ratio(one, two, app.compute_for, JOB_S * steps / STEPS, 1),
    ]


async def two_runners(host: Host, seconds: float, steps: int) -> list[float]:
    found = await _speedup(host.node.pool(app.one).run, host.node.pool(app.two).run, steps)
    await no_runners(host)
    return found


async def two_processes(host: Host, seconds: float, steps: int) -> list[float]:
    return await _speedup(_executor(host, 1), _executor(host, 2), steps)


def _ours(work: Workload) -> Setup:
    async def setup(site: Site) -> Round:
        data_dir, caller = site.folder(), await site.worker()
        await caller.run(open_app, f"app@127.0.0.1:{free_ports(1)[0]}", str(data_dir))
        site.at_finish.append(caller.bind(no_runners))
        return caller.bind(work, site.size.round_s, site.size.of(STEPS))

    return setup


def _peer(work: Workload) -> dict[str, Setup]:
    async def setup(site: Site) -> Round:
        caller = await site.worker()
        site.at_finish.append(caller.bind(no_executors))
        return caller.bind(work, site.size.round_s, site.size.of(STEPS))

    return {PEER: setup}


def rows() -> list[Row]:
    return [
        Row(
            "pool-call",
            [
                Figure("a call of a `def` function on a warm runner", "µs", Target(most=1.5)),
                Figure("the same with `async def` (the peer: `def`)", "µs"),
            ],
            "The median of calls in sequence to a `def` function, with 64 bytes each way. The caller's node is the only voter.",
            _ours(warm_pool),
            _peer(warm_executor),
        ),
        Row(
            "pool-cold",
            [
                Figure("the first call of a `def` function on an empty pool", "s"),
                Figure(
                    "the part of it beyond the imports of a fresh interpreter",
                    "s",
                    Target(most=0.5, absolute=True),
                ),
            ],
            "As `pool-call`, but the call has to start a process, which imports the application. "
            "The peer starts its process with `spawn`.",
            _ours(cold_pool),
            _peer(cold_executor),
            rounds=3,
        ),
        Row(
            "pool-speedup",
            [
                Figure(
                    "two runners against one, on work for the processor", "times", Target(1.8, absolute=True)
                ),
                Figure("the same with jobs of a fixed processor time", "times"),
            ],
            f"The time of {JOBS} concurrent calls of a Python loop with {STEPS:,} steps on one warm runner, divided by that on two, "
            f"over {TURNS} turns. The speed of a shared core varies, and may fall when the other one is busy. Jobs that each use "
            f"{JOB_S} s of processor time leave that out, and show what the pool itself costs.",
            _ours(two_runners),
            _peer(two_processes),
            rounds=3,
        ),
    ]
