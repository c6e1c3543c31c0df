"""Empty `def` jobs. Their child processes import this module, so it imports nothing else of the benchmarks."""

import os
from collections.abc import Callable

import quorate

COUNT = 20
PERIOD = "BENCHMARK_JOB_PERIOD_S"  # in the environment


def _declare(name: str) -> Callable[[], None]:
    def job() -> None:
        """It does nothing."""

    job.__name__ = job.__qualname__ = name
    globals()[name] = quorate.every(float(os.environ[PERIOD]))(job)
    return job


JOBS = [_declare(f"job{number}") for number in range(COUNT)]
