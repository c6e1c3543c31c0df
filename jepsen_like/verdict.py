"""The verdict of a checker: `valid`, `invalid` or `unknown`, the number of facts checked, and the reasons.

All checkers make their verdicts with `judge`, so that they apply the same rules. A verdict that rests on no facts is
never `valid`.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Literal

Outcome = Literal["valid", "invalid", "unknown"]
PROBLEMS_LIMIT = 20  # how many a verdict lists; the others are only counted


@dataclass(frozen=True, slots=True)
class Verdict:
    """The result of a checker. `checked` counts the facts that it rests on; `summary` is one readable line.

    `problems` is empty if the verdict is valid. Otherwise it lists what is wrong, or why the outcome is unknown.
    A verdict is true only if it is valid, so `assert checker(history)` works.
    """

    checker: str
    outcome: Outcome
    checked: int
    summary: str
    problems: tuple[str, ...] = ()

    @property
    def valid(self) -> bool:
        return self.outcome == "valid"

    def __bool__(self) -> bool:
        return self.valid

    def __str__(self) -> str:
        lines = [f"{self.checker}: {self.outcome}: {self.summary}", *(f"  {text}" for text in self.problems)]
        return "\n".join(lines)


def judge(
    checker: str, problems: Iterable[str], checked: int, summary: str, *, doubts: Iterable[str] = ()
) -> Verdict:
    """Return invalid if there is a problem, else unknown if there is a doubt or nothing was checked, else valid."""
    problems, doubts = list(problems), list(doubts)
    outcome: Outcome = "invalid" if problems else "unknown" if doubts or not checked else "valid"
    reasons = problems or doubts
    if reasons:
        summary = f"{reasons[0]} ({summary})"
    elif not checked:
        summary = "the history holds nothing to check"
    if len(reasons) > PROBLEMS_LIMIT:
        reasons = [*reasons[:PROBLEMS_LIMIT], f"and {len(reasons) - PROBLEMS_LIMIT} more"]
    return Verdict(checker, outcome, checked, summary, tuple(reasons))
