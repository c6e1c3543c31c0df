"""The time limit of a statement."""

from collections.abc import Awaitable
from typing import TypeVar

from quorate.core import Clock, timeout
from quorate.core.host.hurry import patience

from .port import DatabaseProblem

T = TypeVar("T")

BULK_S = 30.0  # for a statement that makes the tables, or moves a part of a snapshot


class NoReply(DatabaseProblem):
    """The time is over."""


async def within(clock: Clock, limit_s: float, statement: Awaitable[T]) -> T:
    """Raises `DatabaseProblem`."""
    try:
        async with timeout(clock, limit_s, patience(clock, limit_s)):
            return await statement
    except TimeoutError:
        raise NoReply(f"no reply within {limit_s:g} s", in_doubt=True) from None
