"""What a row of the table is, and how it is measured.

A row names Quorate's side and its peers. Each is a `Setup`: it starts its processes on a `Site`, and returns a function that
measures one round. The harness warms all of them up, and then lets them take turns, so that a change in the machine's speed
affects them alike. Each row has processes of its own, so it measures the same alone as in a whole run.
"""

import asyncio
import math
import os
import platform
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from .site import NotInstalled, Site, Size

OURS = "Quorate"
MACHINE = f"{os.cpu_count()} cores, Python {platform.python_version()}"  # for a row that stands alone
TURN_LIMIT_MS = 20.0
ROUNDS = 3
REST_S = 0.05  # after a round, so that its remaining work does not slow the next system
UNFINISHED = math.inf  # a round's value for work that has not ended within its time limit

Values = float | Sequence[float]
"""The result of a round: one value for each figure of the row. A peer may leave out the last figures."""
Round = Callable[[], Awaitable[Values]]
Setup = Callable[[Site], Awaitable[Round]]


@dataclass(frozen=True, slots=True)
class Target:
    """A bound on Quorate's value divided by that of a peer, or on the value itself if `absolute`."""

    least: float | None = None
    most: float | None = None
    absolute: bool = False
    peer: str | None = None  # by default, the row's first


@dataclass(frozen=True, slots=True)
class Figure:
    title: str
    unit: str
    target: Target | tuple[Target, ...] | None = None

    @property
    def targets(self) -> tuple[Target, ...]:
        return (self.target,) if isinstance(self.target, Target) else self.target or ()


@dataclass(frozen=True, slots=True)
class Row:
    """`method` is printed by `--list` and on the evidence page. A slow row has its own number of `rounds`, and no warm-up.

    The method of a row that `stands_alone` names its own conditions. So it may join a page that was measured elsewhere.
    """

    name: str
    figures: Sequence[Figure]
    method: str
    ours: Setup
    peers: Mapping[str, Setup] = field(default_factory=dict)
    rounds: int | None = None
    limit_s: float = 900.0
    stands_alone: bool = False


@dataclass(frozen=True, slots=True)
class Result:
    """One figure, with the rounds of each system. The ratio compares Quorate with the row's first peer."""

    row: Row
    figure: Figure
    rounds: Mapping[str, Sequence[float]]
    turn_ms: float | None

    @property
    def turn_too_long(self) -> bool:
        return self.turn_ms is not None and self.turn_ms > TURN_LIMIT_MS

    @property
    def value(self) -> float:
        return median(self.rounds[OURS])

    @property
    def peers(self) -> dict[str, float | None]:
        """The median of each peer, or `None` if it has an unfinished round."""
        return {
            name: None if UNFINISHED in values else median(values)
            for name, values in self.rounds.items()
            if name != OURS
        }

    @property
    def ratio(self) -> float | None:
        return self.compared(Target())

    @property
    def met(self) -> bool | None:
        """Whether all targets are met. `None` if there is none, or if none is missed but one has no verdict."""
        verdicts = {self.meets(target) for target in self.figure.targets}
        if False in verdicts:
            return False
        return True if verdicts == {True} else None

    def compared(self, target: Target) -> float | None:
        """Return the value or the ratio that the target bounds, or `None` if its peer has no figure."""
        if target.absolute:
            return self.value
        theirs = self.peers.get(target.peer or next(iter(self.row.peers), ""))
        return self.value / theirs if theirs else None

    def meets(self, target: Target) -> bool | None:
        if (value := self.compared(target)) is None:
            return None
        return (target.least is None or value >= target.least) and (
            target.most is None or value <= target.most
        )


def tenfold(setup: Callable[[Site, int], Awaitable[Round]], usual: int) -> tuple[Setup, dict[str, Setup]]:
    """Return Quorate's side at ten times the usual size, and its peer at the usual size."""
    return lambda site: setup(site, site.size.of(10 * usual)), {
        f"with {usual:,}:": lambda site: setup(site, site.size.of(usual))
    }


async def measure(row: Row, size: Size, against: Path | None, absent: set[str]) -> list[Result]:
    """Measure a row, also with the Quorate of the checkout `against`. Adds the programs that are missing to `absent`.

    Returns nothing if Quorate's side needs a missing program.
    """
    async with AsyncExitStack() as stack:
        site = await stack.enter_async_context(Site(size))
        setups = {name: setup(site) for name, setup in {OURS: row.ours, **row.peers}.items()}
        if against is not None:
            setups[str(against)] = row.ours(await stack.enter_async_context(Site(size, against)))
        systems = await _set_up(setups, absent)
        if OURS not in systems:
            return []
        if row.rounds is None:
            await _in_turns(systems, 1)
        found = await _in_turns(systems, min(size.rounds, row.rounds or ROUNDS))
        turn_ms = await site.finish()
    return [
        Result(
            row,
            figure,
            {
                name: [values[index] for values in rounds]
                for name, rounds in found.items()
                if index < len(rounds[0])
            },
            turn_ms,
        )
        for index, figure in enumerate(row.figures)
    ]


async def _set_up(setups: Mapping[str, Awaitable[Round]], absent: set[str]) -> dict[str, Round]:
    """Run the setups concurrently. All of them end before a failure is raised, so that none starts a process afterwards."""
    systems: dict[str, Round] = {}
    for name, outcome in zip(
        setups, await asyncio.gather(*setups.values(), return_exceptions=True), strict=True
    ):
        if isinstance(outcome, NotInstalled):
            absent.add(outcome.program)
        elif isinstance(outcome, BaseException):
            raise outcome
        else:
            systems[name] = outcome
    return systems


async def _in_turns(systems: Mapping[str, Round], rounds: int) -> dict[str, list[Sequence[float]]]:
    found: dict[str, list[Sequence[float]]] = {name: [] for name in systems}
    for _ in range(rounds):
        for name, one_round in systems.items():
            values = await one_round()
            found[name].append(values if isinstance(values, Sequence) else [values])
            if name == OURS and UNFINISHED in found[name][-1]:
                raise RuntimeError(f"{OURS} did not finish a round in time")
            await asyncio.sleep(REST_S)
    return found
