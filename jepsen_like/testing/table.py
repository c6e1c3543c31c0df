"""A table that stands in for the user's database in a simulation, and its checker.

The table checks the fences that the code passes, as the recipes of `docs/fences.md` do. The checker does not trust those:
it knows which owner has sent each statement, and compares the owners' real fences.
"""

import asyncio
from collections.abc import Callable, Hashable
from copy import deepcopy
from dataclasses import dataclass, field
from typing import Any

from quorate.core import ConfigError
from quorate.jepsen_like.goals import GoalEvent
from quorate.jepsen_like.simulation.errors import caller
from quorate.jepsen_like.simulation.program import RUNNING, Program
from quorate.jepsen_like.simulation.threads import CURRENT
from quorate.jepsen_like.verdict import Verdict, judge

from .senders import Owner, Senders

LATENCY_S = (0.001, 0.02)
SLOW_SHARE, SLOW_S = 0.1, (0.2, 2.0)  # of writes
HELD_SHARE, HELD_S = 0.8, 20.0  # of the writes whose sender has gone: they wait this long for the next owner
LOOK_S = 0.05
GOAL = "an old owner's write reaches the table after the new owner"

Row = tuple[str, Hashable]  # a name and a key


class FencedTable:
    """Rows in a simulated database, which keeps the highest fence of each `name` and refuses a lower one.

        TABLE = FencedTable()

        offset = await TABLE.aread("mail/poller", "offset", fence=own.fence)     # in `def` code: `read` and `write`
        await TABLE.awrite("mail/poller", "offset", offset + 1, fence=own.fence)

    A statement takes up to 20 ms, and one write in ten up to 2 s. If its sender is cancelled, paused or killed meanwhile, a
    write usually arrives just after the next owner's first statement. A statement without a fence is always accepted.

    Owners are singletons, entities, and the holders of locks and strong names. A lock need not guard all that its holder writes.
    It guards the rows that its holders read or write with a fence, or all rows if they never pass one.
    A holder's late write is wrong only if it changes a guarded row that a later holder has used.

    Each run begins with an empty table, and faults do not affect it. `sim_test` and `SimpleWorkload` add the verdict of
    `check` by themselves. Outside of a simulation, all methods raise `ConfigError`.
    """

    def read(self, name: str, key: Hashable, *, fence: int | None = None) -> Any:
        """Block, and return the value of a row, or None. Raises `PermissionError` if `name` has a higher fence."""
        return self._database().run(Statement(name, key, fence))

    def write(self, name: str, key: Hashable, value: object, *, fence: int | None = None) -> None:
        """Block, and set the value of a row. Raises `PermissionError`, without a change, if `name` has a higher fence."""
        self._database().run(Statement(name, key, fence, writes=True, value=deepcopy(value)))

    async def aread(self, name: str, key: Hashable, *, fence: int | None = None) -> Any:
        """`read`, for `async def` code."""
        return await self._database().arun(Statement(name, key, fence))

    async def awrite(self, name: str, key: Hashable, value: object, *, fence: int | None = None) -> None:
        """`write`, for `async def` code. If it is cancelled, the write still arrives."""
        await self._database().arun(Statement(name, key, fence, writes=True, value=deepcopy(value)))

    def rows(self, name: str) -> dict[Any, Any]:
        """Return the rows of a name immediately, for the assertions of a test."""
        return deepcopy(self._database().rows.get(name, {}))

    def check(self) -> Verdict:
        """Invalid if an old owner's write was accepted after a statement of a later owner, or the latest owner was refused."""
        return check_statements(self._database().arrived)

    def _database(self) -> "_Database":
        program = RUNNING.program
        if program is None:
            raise ConfigError(
                "a FencedTable exists only in a simulation: use it in a sim_test, or under simulate()"
            )
        if self not in program.stand_ins:
            program.stand_ins[self] = _Database(program)
        database: _Database = program.stand_ins[self]
        return database


@dataclass(slots=True, eq=False)
class Statement:
    """A read or a write. `after` is the first accepted statement of a later owner, if that has arrived earlier."""

    name: str
    key: Hashable
    fence: int | None
    writes: bool = False
    value: Any = None
    line: str = field(default_factory=caller)
    owner: Owner | None = None
    sent_s: float = 0.0
    arrived_s: float | None = None
    refused_by: "Statement | None" = None
    after: "Statement | None" = None
    abandoned: bool = False
    harmless: bool = False  # a holder's write that changes no row of a later holder

    def __str__(self) -> str:
        what = f"wrote {self.key!r} = {self.value!r:.60}" if self.writes else f"read {self.key!r}"
        fence = "without a fence" if self.fence is None else f"with fence={self.fence}"
        return f"{self.owner or 'the test'} {what} {fence} ({self.line})"


def check_statements(statements: list[Statement]) -> Verdict:
    """Judge the statements of one table, in the order of their arrival."""
    problems: list[str] = []
    fenced_rows = _fenced_rows(statements)
    for one in statements:
        refuser = one.refused_by
        matters = one.writes and not one.harmless and _is_guarded(one, fenced_rows)
        if matters and one.after is not None and refuser is None:
            wrong = next(
                (each for each in (one, one.after) if each.owner and each.fence != each.owner.fence), None
            )
            problems.append(
                f"{one.name}: an old owner's write was accepted after the new owner had taken over"
                f"\n    {one.sent_s:7.3f} s  {one}, but the write was delayed"
                f"\n    {one.after.arrived_s:7.3f} s  {one.after}"
                f"\n    {one.arrived_s:7.3f} s  the delayed write arrived, and the table accepted it"
                + ("" if wrong is None else f"\n    Pass the owner's current fence at {wrong.line}.")
            )
        elif refuser is not None and one.after is None and _needs_acceptance(one.owner, refuser):
            problems.append(
                f"{one.name}: the table refused the latest owner"
                f"\n    {refuser.arrived_s:7.3f} s  {refuser}"
                f"\n    {one.arrived_s:7.3f} s  {one}, and was refused"
                "\n    Pass the owner's current fence, and give each singleton or entity a name of its own."
            )
    refused = sum(one.refused_by is not None for one in statements)
    return judge("table", problems, len(statements), f"{len(statements):,} statements, {refused:,} refused")


def _fenced_rows(statements: list[Statement]) -> dict[str, set[Row]]:
    """For each lock or strong name whose holders have passed a fence: the rows for which they did."""
    rows: dict[str, set[Row]] = {}
    for one in statements:
        if one.owner is not None and one.owner.holds and one.fence is not None:
            rows.setdefault(repr(one.owner.name), set()).add((one.name, one.key))
    return rows


def _is_guarded(statement: Statement, fenced_rows: dict[str, set[Row]]) -> bool:
    owner = statement.owner
    if owner is None or not owner.holds:
        return True
    rows = fenced_rows.get(repr(owner.name))
    return rows is None or (statement.name, statement.key) in rows


def _needs_acceptance(latest: Owner | None, refuser: Statement) -> bool:
    """Whether the refusal of this owner is a mistake. A holder may pass fences that have nothing to do with its claim."""
    earlier = refuser.owner
    if latest is None or earlier is None:
        return False
    if latest.holds or earlier.holds:
        return latest.name == earlier.name and refuser.fence == earlier.fence < latest.fence
    return True


def check_tables(program: Program) -> list[Verdict]:
    """Return the verdict of each table that a run has used."""
    return [check_statements(one.arrived) for one in _databases(program)]


def goals_of_tables(program: Program) -> list[GoalEvent]:
    """A test of fences proves nothing unless some seed has a late write. Holders set no goal, which released tests might miss."""
    writes = [one for database in _databases(program) for one in database.arrived if one.writes]
    writes = [one for one in writes if one.owner and not one.owner.holds]
    late = any(one.after is not None for one in writes)
    return [{"kind": "sometimes", "name": GOAL, "held": late, "where": one.line} for one in writes[:1]]


def _databases(program: Program) -> list["_Database"]:
    return [one for one in program.stand_ins.values() if isinstance(one, _Database)]


class _Database:
    """The content of a table in one run."""

    def __init__(self, program: Program) -> None:
        self.rows: dict[str, dict[Hashable, Any]] = {}
        self.arrived: list[Statement] = []
        self._program = program
        self._senders = Senders(program)
        self._row_users: dict[
            tuple[str, Hashable, str], Statement
        ] = {}  # of the latest holder of a lock or name
        self._highest: dict[str, Statement] = {}  # by name: the statement that has raised the fence
        self._latest: dict[tuple[str, object], Statement] = {}  # the first that the latest owner got accepted

    def run(self, statement: Statement) -> Any:
        program, thread = self._program, CURRENT.thread
        if thread is None:  # as a blocking driver on the event loop does, it blocks the node
            self._sign(statement)
            self._apply(statement)
            if program.place().group is not None:
                program.sleep(program.delays.uniform(*LATENCY_S))
            return _result(statement)
        thread.require_run()
        self._send(statement, thread.wake, lambda: thread.killed)
        try:
            thread.wait(lambda: statement.arrived_s is not None)
        finally:
            statement.abandoned = True
        return _result(statement)

    async def arun(self, statement: Statement) -> Any:
        arrived = asyncio.Event()
        self._send(statement, arrived.set, lambda: False)
        try:
            await arrived.wait()
        finally:
            statement.abandoned = True
        return _result(statement)

    def _sign(self, statement: Statement) -> None:
        statement.owner = self._senders.current(statement.fence)
        statement.sent_s = self._program.place().now()

    def _send(self, statement: Statement, arrived: Callable[[], None], killed: Callable[[], bool]) -> None:
        self._sign(statement)
        program, place, delays = self._program, self._program.place(), self._program.delays
        slow = statement.writes and delays.chance(SLOW_SHARE)
        held_until_s = statement.sent_s + (HELD_S if statement.writes and delays.chance(HELD_SHARE) else 0.0)

        def arrive() -> None:
            gone = statement.abandoned or place.stalled or killed()
            if gone and program.loop.now < held_until_s and statement.owner and not self._later(statement):
                program.loop.call_at_world(program.loop.now + LOOK_S, arrive, (), program.outside.copy())
            else:
                self._apply(statement)
                arrived()

        when = statement.sent_s + delays.uniform(*(SLOW_S if slow else LATENCY_S))
        program.loop.call_at_world(when, arrive, (), program.outside.copy())

    def _later(self, statement: Statement) -> Statement | None:
        """Return an accepted statement of a later owner."""
        owner = statement.owner
        latest = None if owner is None else self._latest.get((statement.name, repr(owner.name)))
        return latest if owner and latest and latest.owner and latest.owner.fence > owner.fence else None

    def _apply(self, statement: Statement) -> None:
        name, owner = statement.name, statement.owner
        statement.arrived_s, statement.after = self._program.loop.now, self._later(statement)
        self.arrived.append(statement)
        if statement.fence is not None:
            highest = self._highest.setdefault(name, statement)
            assert highest.fence is not None
            if statement.fence < highest.fence:
                statement.refused_by = highest
                return
            if statement.fence > highest.fence:
                self._highest[name] = statement
        if owner is not None and statement.after is None:
            latest = self._latest.get((name, repr(owner.name)))
            if latest is None or latest.owner != owner:
                self._latest[name, repr(owner.name)] = statement
        if owner is not None and owner.holds:
            self._use_row(statement, owner)
        if statement.writes:
            self.rows.setdefault(name, {})[statement.key] = statement.value
        else:
            statement.value = self.rows.get(name, {}).get(statement.key)

    def _use_row(self, statement: Statement, holder: Owner) -> None:
        row = statement.name, statement.key, repr(holder.name)
        last = self._row_users.get(row)
        if last is not None and last.owner is not None and last.owner.fence > holder.fence:
            statement.after = last
            statement.harmless = statement.value == self.rows.get(statement.name, {}).get(statement.key)
        else:
            self._row_users[row] = statement
            statement.harmless = True


def _result(statement: Statement) -> Any:
    if statement.refused_by is not None:
        raise PermissionError(f"{statement.name} has a later owner than fence {statement.fence}")
    return deepcopy(statement.value)
