"""Repeats a statement that has met a lock or a crowded server. The real database and the simulated one share this."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

from quorate.core import Backoff, Clock, sleep

from .port import DatabaseProblem

T = TypeVar("T")

PATIENCE_S = 8.0  # for a lock or a free connection. An owner of states gives up later, so it learns the cause


class Contended(DatabaseProblem):
    """Another transaction was in the way. Nothing was changed, and the connection is still good."""


def must_wait(problem: DatabaseProblem) -> bool:
    """Whether a statement had no effect because it met a lock, or the server has no connection to spare."""
    return problem.crowded or isinstance(problem, Contended)


async def repeat(clock: Clock, random: Callable[[], float], attempt: Callable[[], Awaitable[T]]) -> T:
    """Repeat an attempt while it `must_wait`. That may outlast the caller's lease, so the statement has to check its own right."""
    until, backoff = clock.monotonic() + PATIENCE_S, Backoff(0.005, 0.5)
    while True:
        try:
            return await attempt()
        except DatabaseProblem as problem:
            if not must_wait(problem) or clock.monotonic() > until:
                raise
        await sleep(clock, backoff.next_s(random()))
