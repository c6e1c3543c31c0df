"""Simulated runs, beside those of an earlier release; and a user's fault test, on all cores and on one."""

import asyncio
import gc
import itertools
import logging
import os
import time
from collections.abc import Sequence
from functools import partial
from statistics import mean

from benchmarks.harness import MACHINE, Figure, Round, Row, Target
from benchmarks.peers import release
from benchmarks.site import HERE, Site
from benchmarks.worker import Host
from quorate.jepsen_like import RunSpec, run_one

RELEASE = "9c7a5bea"
WORKLOADS = ("registry", "singletons", "entities", "durable", "store", "messages", "groups")
TIME_S = 20
ROUNDS = 4
SEEDS = 20  # the default of `sim_test`


def _campaign(workloads: Sequence[str], first_seed: int, time_s: float) -> list[float]:
    """Run each workload with a seed of its own, so that a round has as many plans of faults as runs."""
    logging.disable(logging.CRITICAL)
    gc.freeze()  # as the workers of a campaign do
    figures, began_s = [], time.process_time()
    for seed, workload in enumerate(workloads, first_seed):
        figures.append(run_one(RunSpec(workload=workload, seed=seed, time_s=time_s)).summary.figures)
        gc.collect()
    return [
        len(figures) / (time.process_time() - began_s),
        mean(one["simulated_s"] for one in figures),
        mean(one["messages"] for one in figures),
    ]


async def campaign(host: Host, workloads: Sequence[str], first_seed: int, time_s: float) -> list[float]:
    return await asyncio.to_thread(
        _campaign, workloads, first_seed, time_s
    )  # a simulation has a loop of its own


async def _seeds(site: Site) -> Round:
    workloads = WORKLOADS[: site.size.of(len(WORKLOADS))]
    worker, first_seeds = await site.worker(), itertools.count(1, len(workloads))

    async def one_round() -> Sequence[float]:
        return await worker.run(campaign, workloads, next(first_seeds), site.size.of(TIME_S))

    return one_round


async def _sim_test(site: Site, jobs: str) -> Round:
    alone = ["-c", os.devnull, "-p", "no:cacheprovider"]  # without this project's settings
    options = [f"--quorate-seed=1..{site.size.of(SEEDS)}", f"--quorate-jobs={jobs}"]

    async def seconds() -> float:
        began = time.monotonic()
        pytest = await site.python("-m", "pytest", "-qq", *alone, *options, HERE / "sim_test_app.py")
        if await pytest.process.wait():
            raise RuntimeError("the fault test has failed")
        return time.monotonic() - began

    return seconds


def rows() -> list[Row]:
    return [
        Row(
            "seeds",
            [
                Figure("Simulated runs, by processor time", "/s", Target(least=3)),
                Figure("Simulated time of a run", "s"),
                Figure("Network traffic of a run", "deliveries"),
            ],
            f"The workloads {', '.join(WORKLOADS)}, each on five nodes with {TIME_S} s of all faults, and with its checkers. "
            f"A round runs each of them once. Both versions get the seeds 1 to {ROUNDS * len(WORKLOADS)}, and derive their own "
            "faults and operations from them. Attempts that are repeated count only as processor time.",
            _seeds,
            release.of(RELEASE, _seeds),
            rounds=ROUNDS,
        ),
        Row(
            "sim-test",
            [Figure("A default `sim_test` on all cores", "s", Target(most=1 / 1.6))],
            f"The whole of `pytest --quorate-jobs=auto`, for [a bank](../benchmarks/sim_test_app.py) with {SEEDS} seeds. {MACHINE}.",
            partial(_sim_test, jobs="auto"),
            {"on one core": partial(_sim_test, jobs="1")},
            stands_alone=True,
        ),
    ]
