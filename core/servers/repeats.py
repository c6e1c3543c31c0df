"""The one policy for repeating calls: after which errors, how often, how soon, and which error the caller gets in the end.

| rule         | a repeat is safe because    | it repeats after                      | until                       |
|--------------|-----------------------------|---------------------------------------|-----------------------------|
| `IDEMPOTENT` | the method says so          | a break                               | `REPEATS`, or the timeout   |
| `KEYED`      | the receiver keeps replies  | an unknown outcome, and then refusals | the timeout                 |
| `STORED`     | the receiver keeps a record | any error                             | the message is delivered    |

Rules are pure, and `repeat` is their shell. Once an attempt may have had an effect, no refusal of a later attempt reaches the caller.
Repeats add nothing to an overload: a first attempt that raises `CallRefused` ends a call, and no refused attempt leaves its node.
"""

import math
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TypeVar

from quorate.core.errors import (
    Busy,
    CallCycle,
    CalleeExited,
    CallError,
    CallRefused,
    CallTimeout,
    EncodeError,
    NodeDown,
    NoProcess,
    OutcomeUnknown,
    QuorateError,
    SaveInterrupted,
    TooLarge,
)
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.time_limit import TimeLimit
from quorate.core.runtime.backoff import backoff_s
from quorate.core.runtime.timers import sleep

T = TypeVar("T")

REPEATS = 5  # of an idempotent call: it may be the call itself that ends one owner after the other


def is_refusal(error: BaseException) -> bool:
    """Whether an error says that the call was not handled."""
    return isinstance(error, CallError | Busy | EncodeError | TooLarge) and error.outcome == "no"


def is_break(error: BaseException) -> bool:
    """Whether the callee, or the link to it, was lost during the call."""
    return isinstance(error, NodeDown | CalleeExited | SaveInterrupted) and error.outcome == "unknown"


def name_whole_timeout(error: QuorateError, left_s: float | None, timeout_s: float | None) -> None:
    """An attempt had only `left_s` seconds of a call's time. Let its error name the timeout that the caller has set."""
    if left_s is None or timeout_s is None or left_s == timeout_s:
        return
    if error.args and isinstance(text := error.args[0], str):
        error.args = (text.replace(f" {left_s:g} s", f" {timeout_s:g} s"), *error.args[1:])


@dataclass
class Rule:
    """When a call is made again. This base class repeats after any error, up to `limit` times."""

    limit: float = math.inf
    first_delay_s: float = 0.0
    max_delay_s: float = 0.0

    def allows(self, error: QuorateError, failures: int) -> bool:
        """Whether another attempt follows. `failures` includes the attempt that has raised `error`."""
        return failures <= self.limit

    def counts(self, error: QuorateError) -> bool:
        """Whether an attempt that ends with this error is a failure."""
        return True

    def delay_s(self, failures: int) -> float:
        """The wait before the next attempt."""
        return backoff_s(failures - 1, self.first_delay_s, self.max_delay_s)


class _Idempotent(Rule):
    def allows(self, error: QuorateError, failures: int) -> bool:
        return is_break(error) and super().allows(error, failures)


class _Keyed(Rule):
    def allows(self, error: QuorateError, failures: int) -> bool:
        # After `NoProcess`, the object is removed or this node stops. A cycle would form again.
        if isinstance(error, CallTimeout | NoProcess | CallCycle) and not isinstance(error, CallRefused):
            return False
        return failures > 1 if error.outcome == "no" else isinstance(error, OutcomeUnknown)


IDEMPOTENT: Rule = _Idempotent(REPEATS)
KEYED: Rule = _Keyed(first_delay_s=0.02, max_delay_s=0.5)
STORED = Rule(first_delay_s=0.1, max_delay_s=30.0)


async def repeat(
    kernel: Kernel, rule: Rule, timeout_s: float | None, attempt: Callable[[float | None, bool], Awaitable[T]]
) -> T:
    """Make attempts until one succeeds, the rule allows no more, or the time is over.

    `attempt` gets the seconds that are left, and whether it is a repeat. The last error is raised. If that says that nothing
    happened, but an earlier outcome is unknown, the earlier error is raised, with the last one as its cause. A timeout
    stays a `CallTimeout` then, with an unknown outcome.
    """
    clock, limit = kernel.clock, TimeLimit(kernel, timeout_s)
    left_s, failures, again = timeout_s, 0, False
    doubt: QuorateError | None = None
    while True:
        try:
            return await attempt(left_s, again)
        except QuorateError as error:
            name_whole_timeout(error, left_s, timeout_s)
            failures += rule.counts(error)
            again = rule.allows(error, failures)
            if again and (delay_s := min(rule.delay_s(failures), limit.ends_at() - clock.monotonic())) > 0:
                await sleep(clock, delay_s)
            left_s = limit.left_s()
            refused = is_refusal(error) or (again and error.outcome == "no")
            if not again or (left_s is not None and left_s <= 0):
                if refused and doubt is not None:
                    if type(error) is CallTimeout:
                        raise CallTimeout(
                            f"no reply within {timeout_s:g} s, so the outcome is unknown. The call could not be repeated after: {doubt}"
                        ) from error
                    raise doubt from error
                raise
            if not refused:
                doubt = error
