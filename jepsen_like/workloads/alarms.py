"""The alarms of the bank workload: entities that set one reminder, so far ahead that their partition is released first.

Nobody calls an alarm again, or looks at its state, and it sends nothing. So only the stored hints of its reminder can start it.
"""

from dataclasses import dataclass
from typing import ClassVar

import quorate
from quorate.jepsen_like.history import History
from quorate.jepsen_like.verdict import Verdict, judge

from .context import RunContext

AFTER_S = (4.0, 9.0, 12.0, 12.0, 15.0)  # a partition is released after about 6 s, if 3 s are left
CALL_S, LOOK_S = 3.0, 0.5


@dataclass
class Dial:
    """An alarm has no state but its reminder."""


class Alarm(quorate.Durable[Dial], name="bank-alarm"):
    idle_after_s: ClassVar[float | None] = 0.5

    def __init__(self, context: RunContext) -> None:
        self._context = context

    def wind(self, number: int) -> None:
        self.set_reminder(self.ring, number, after_s=AFTER_S[number % len(AFTER_S)])

    def ring(self, number: int) -> None:
        self._context.note("witness", "rang", None, number)


async def wind(context: RunContext, node: quorate.Node, number: int) -> None:
    await node.entity(Alarm, number).within(CALL_S).call(Alarm.wind, number)
    context.note("witness", "wound", None, number)


def _silent(history: History) -> list[int]:
    return sorted({op.value for op in history.notes("wound")} - {op.value for op in history.notes("rang")})


async def await_rings(context: RunContext, until_s: float) -> None:
    while _silent(context.history) and context.now < until_s:
        await context.sleep(LOOK_S)


def check_alarms(history: History) -> Verdict:
    count = len(history.notes("wound"))
    problems = [f"alarm {number} has set its reminder, but has not rung" for number in _silent(history)]
    return judge("alarms", problems, count, f"{count:,} entities were started only by their reminders")
