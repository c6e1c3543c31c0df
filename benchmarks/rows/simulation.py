"""Simulated runs, beside those of an earlier release."""

import asyncio
import gc
import itertools
import logging
import time
from collections.abc import Sequence
from statistics import mean

from benchmarks.harness import Figure, Round, Row, Target
from benchmarks.peers import release
from benchmarks.site import Site
from benchmarks.worker import Host
from quorate.jepsen_like import RunSpec, run_one

RELEASE = "9c7a5bea"
WORKLOADS = ("registry", "singletons", "entities", "durable", "store", "messages", "groups")
TIME_S = 20
ROUNDS = 4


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
        )
    ]
