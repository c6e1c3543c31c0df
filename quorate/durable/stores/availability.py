"""Whether a node can use its database of states, for its health.

Only probes and refusals of the whole node decide, because the failure of one owner may be its own, such as a locked row.
The first probe, and each after any failure, also writes. Otherwise a node only reads one record in `IDLE_S`.
For tables beside the log, the node's session shows that the database works. So they are probed only once an owner's request has failed.

A probe's write needs no new room, and touches no state. So a probe also fails while an owner repeats a request for which the database has
no room or permission. The owner repeats it without a caller, so a node that gets no more traffic still recovers.
"""

import asyncio
import errno
import logging
from collections.abc import Callable
from contextlib import suppress

from quorate.consensus import StoreError
from quorate.consensus.engines.sql.port import DatabaseProblem
from quorate.core import Clock, sleep, timeout
from quorate.core.values.passwords import without_quoted_passwords
from quorate.registry.errors import StateUnavailable

from .tenancy import ASK_S, Tenancy

log = logging.getLogger("quorate.registry")

IDLE_S = 30.0
RETRY_S = 2.0  # between two probes, at least
FIRST_RETRY_S = 0.25  # while the node joins its cluster
FAILURES = 3  # of probes in a row, after which a database that has worked counts as unusable
WATCHED = 16  # owners whose requests are refused
FIRST_REPLY_S = 1.0  # for which `Node.ready` waits for the first probe
SQLITE_FULL = 13

Obstacle = Callable[[], Exception | None]
"""Returns the error because of which an owner still repeats a request."""


def _concerns_all(error: Exception | None) -> bool:
    """Whether the database is full, or forbids the use of a table. It also knows the drivers' errors, for a user's own store."""
    return (
        getattr(error, "sqlstate", None) in ("53100", "42501")
        or getattr(error, "code" if isinstance(error, DatabaseProblem) else "sqlite_errorcode", None)
        == SQLITE_FULL
        or (isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT))
    )


class Availability:
    """Probes one node's database while `run` runs."""

    def __init__(self, tenancy: Tenancy, clock: Clock) -> None:
        self._tenancy = tenancy
        self._clock = clock
        self._name = f"the state store ({tenancy.database.name})"
        self._doubted = asyncio.Event()
        self._probed = asyncio.Event()  # the first result is there
        self._failures_left = 1  # a database that has never worked gets no patience
        self._obstacles: dict[Obstacle, None] = {}
        self._why = ""
        self.why_restart = ""  # the problem of the last probe, if only a restart can cure it
        if tenancy.is_beside_log:
            self._failures_left = FAILURES
            self._probed.set()

    def why_not(self) -> str:
        """Why the database cannot be used, or ""."""
        if not self._probed.is_set():
            return f"{self._name} has not replied yet"
        return self._why or self._tenancy.standing_refusal()

    async def first_probe(self) -> None:
        """Wait until the first probe has ended, for at most `FIRST_REPLY_S`."""
        with suppress(TimeoutError):
            async with timeout(self._clock, FIRST_REPLY_S):
                await self._probed.wait()

    def doubt(self, obstacle: Obstacle | None = None) -> None:
        """An owner's request has failed."""
        if obstacle is not None and len(self._obstacles) < WATCHED and _concerns_all(obstacle()):
            self._obstacles[obstacle] = None
        self._doubted.set()

    async def run(self) -> None:
        if self._tenancy.is_beside_log:
            await self._doubted.wait()
        self.doubt()
        while True:
            write = self._doubted.is_set()
            self._doubted.clear()
            if await self._probe(write=write):
                self._probed.set()
            await sleep(self._clock, RETRY_S if self._probed.is_set() else FIRST_RETRY_S)
            with suppress(TimeoutError):
                async with timeout(self._clock, IDLE_S - RETRY_S):
                    await self._doubted.wait()

    async def _probe(self, *, write: bool) -> bool:
        """Returns whether it has a result."""
        try:
            async with timeout(self._clock, ASK_S):
                await self._tenancy.probe(write=write)
            self._raise_obstacle()
        except DatabaseProblem as problem:
            self._failed(f"{self._name} cannot be used: {problem}", needs_restart=problem.needs_restart)
        except StoreError:  # the coordination store's trouble says nothing of the database
            self.doubt()
            return False
        except StateUnavailable as error:
            self._failed(str(error))
        except TimeoutError:
            self._failed(f"{self._name} cannot be used: no reply within {ASK_S:g} s")
        except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
            cause = without_quoted_passwords(str(error).partition("\n")[0])
            self._failed(f"{self._name} cannot be used: {type(error).__name__}: {cause}")
        else:
            if self._why:
                log.info("%s can be used again", self._name)
            self._failures_left, self._why, self.why_restart = FAILURES, "", ""
        return True

    def _raise_obstacle(self) -> None:
        self._obstacles = {one: None for one in self._obstacles if _concerns_all(one())}
        for one in self._obstacles:
            if (error := one()) is not None:
                raise error.with_traceback(None)

    def _failed(self, why: str, *, needs_restart: bool = False) -> None:
        self.why_restart = why if needs_restart else ""
        self.doubt()
        self._failures_left -= 1
        if self._failures_left == 0:
            log.warning("this node is not ready, because %s", why)
        if self._failures_left <= 0:
            self._why = why
