"""What frequent `def` jobs hold between their runs, and what a run costs."""

import asyncio
import os
import time
from contextlib import suppress
from importlib import import_module

import psutil

import quorate
from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.site import Site
from benchmarks.worker import Host, TurnMeter

COUNT, PERIOD_S, PERIODS = 20, 10.0, 2
SHORT_S = 2.0  # the period of a tiny run


async def open_jobs(host: Host, store: str, count: int, period_s: float, preset: str) -> None:
    os.environ["BENCHMARK_JOB_PERIOD_S"] = str(period_s)
    host.node = quorate.Node(
        store=store, exports=import_module("benchmarks.job_app").JOBS[:count], preset=preset
    )
    await host.node.open()
    await host.node.ready()
    host.meter = TurnMeter()


async def all_have_run(host: Host, count: int) -> None:
    while sum(one.last_result == "ok" for one in await host.node.jobs.list()) < count:  # noqa: ASYNC110 -- there is no event for it
        await asyncio.sleep(0.2)


def _family(root: psutil.Process) -> tuple[int, float, float]:
    """The number of processes, their megabytes, and their processor time with that of their ended children."""
    count, size_bytes, busy_s = 0, 0, 0.0
    for process in (root, *root.children(recursive=True)):
        with suppress(psutil.NoSuchProcess):
            memory = process.memory_full_info()
            size_bytes += getattr(memory, "pss", memory.uss)  # only Linux apportions the shared pages
            count, busy_s = count + 1, busy_s + sum(process.cpu_times()[:4])
    return count, size_bytes / 1e6, busy_s


async def _round(site: Site) -> Round:
    count = site.size.of(COUNT)
    period_s = PERIOD_S if count == COUNT else SHORT_S
    node = await site.worker()
    await node.run(open_jobs, f"sqlite://{site.folder()}/quorate.db", count, period_s, site.size.preset)
    root = psutil.Process(node.process.pid)

    async def between_runs() -> None:
        await asyncio.sleep(period_s - (time.time() + period_s / 10) % period_s)

    async def figures() -> list[float]:
        await node.run(all_have_run, count)
        await between_runs()
        began_s = _family(root)[2]
        await asyncio.sleep((PERIODS - 0.5) * period_s)
        await between_runs()
        processes, megabytes, busy_s = _family(root)
        return [megabytes, processes, 1000 * (busy_s - began_s) / (PERIODS * count)]

    return figures


def rows() -> list[Row]:
    what = f"{COUNT} empty `def` jobs"
    return [
        Row(
            "blocking-jobs",
            [
                Figure(f"{what}: memory between their runs", "MB", Target(most=200, absolute=True)),
                Figure(f"{what}: processes between their runs", ""),
                Figure(f"{what}: processor time for each run", "ms"),
            ],
            f"One node on SQLite runs each job every {PERIOD_S:g} s. The memory is the proportional set size of the node and all "
            "its descendants. The processor time includes the node's writes to the store.",
            _round,
            rounds=1,
        )
    ]
