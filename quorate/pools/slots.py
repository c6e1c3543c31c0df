"""The slots of one pool that the callers of one node wait for and hold.

If no other caller waits, the node keeps a slot for `REUSE_S` after its grant. So calls in sequence skip the manager.
"""

import asyncio
import math
from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from quorate.consensus import Session, StoreError
from quorate.core import (
    Busy,
    CalleeExited,
    CallError,
    NodeDown,
    Pid,
    ProcessNode,
    QuorateError,
    Ref,
    sleep,
    timeout,
)
from quorate.core.processes.time_limit import TimeLimit
from quorate.core.runtime.backoff import backoff_s
from quorate.core.scheduling.output_gate import ungated
from quorate.registry import DoesNotStart, Name, Singletons

from .declaration import Declaration, manager_name
from .errors import BootFailed, PoolError, PoolFull, PoolTimeout
from .manager import GRANTED, Manager

REUSE_S = 0.05
RETRY_S, MAX_RETRY_S = 0.05, 0.4
AVOID_S = 30.0  # for which this node prefers other runners to one that it could not reach
UNHOSTED_S = 5.0  # for a node that can run the manager to appear
UNLINKED = 5  # grants of a runner that cannot be reached, before the caller gives up


class Slot:
    __slots__ = ("runner", "ticket", "timed", "until")

    def __init__(self, runner: Pid, ticket: str, until: float) -> None:
        self.runner = runner
        self.ticket = ticket
        self.until = until  # of its reuse
        self.timed = False  # a timer releases it then


class Turn:
    """One caller's place in the queue, which it keeps if a slot turns out to be of no use."""

    __slots__ = ("lost", "misses", "repeats", "since", "unlinked")

    def __init__(self) -> None:
        self.since: float | None = None
        self.misses = self.repeats = 0
        self.unlinked: tuple[str, ...] = ()  # the last runners, if they could not be reached
        self.lost: str | None = None  # why an earlier attempt has an unknown outcome

    def repeat(self, why: str) -> None:
        self.since, self.misses, self.unlinked, self.lost = None, 0, (), why
        self.repeats += 1


class Slots:
    """`version` is None for a client, which uses that of the manager."""

    def __init__(
        self,
        node: ProcessNode,
        session: Session,
        singletons: Singletons,
        pool: Declaration,
        version: str | None,
    ) -> None:
        self._node, self._singletons, self._pool, self._version = node, singletons, pool, version
        self._clock = node.lowlevel.runtime.clock
        self._manager: Ref[Manager] | None = None
        self._answers = False  # the manager that was found last has sent no caller away since
        self._found_at = -math.inf
        self._finding = asyncio.Lock()
        self._problem = ""  # why none is found
        self._unlinked: dict[str, float] = {}  # the nodes of runners, with the end of `AVOID_S`
        self._session = session
        self._unhosted_since: float | None = None
        self._spare: list[Slot] = []
        self._asking = self._tickets = 0

    def spare(self) -> Slot | None:
        """A slot that this node has already."""
        return self._spare.pop() if self._spare else None

    def give_back(self, slot: Slot) -> None:
        """The work in a slot has ended."""
        left_s = slot.until - self._clock.monotonic()
        if left_s <= 0 or self._asking:
            self.release(slot.ticket)
            return
        self._spare.append(slot)
        if not slot.timed:
            slot.timed = True
            self._clock.call_later(left_s, self._expire, slot)

    def _expire(self, slot: Slot) -> None:
        slot.until = 0.0
        if slot in self._spare:
            self._spare.remove(slot)
            self.release(slot.ticket)

    def release(self, ticket: str) -> None:
        """If the manager does not hear of it, the ticket expires."""
        if self._manager is not None:
            with suppress(QuorateError, RuntimeError), ungated():  # the node may be stopping
                self._manager.cast(Manager.release, ticket)

    def missed(self, slot: Slot, turn: Turn, *, unlinked: bool = False) -> None:
        """A slot was of no use, and nothing has happened in it. `unlinked`: its runner cannot be reached."""
        self.release(slot.ticket)
        turn.misses += 1
        turn.unlinked = (*turn.unlinked, slot.runner.node) if unlinked else ()
        if unlinked:
            self._unlinked[slot.runner.node] = self._clock.monotonic() + AVOID_S

    async def take(self, turn: Turn) -> Slot:
        """Wait for a slot. Raises `PoolError`."""
        pool = self._pool
        if turn.since is None:
            turn.since = self._clock.monotonic()
        self._require_link(turn)
        if turn.misses > 1:
            await sleep(self._clock, backoff_s(turn.misses - 2, RETRY_S, 1.0))
        if (slot := self.spare()) is not None:
            return slot
        if self._asking >= pool.max_waiting + pool.max * pool.max_concurrency:
            raise self._full()
        self._asking += 1
        try:
            return await self._wait(turn.since)
        finally:
            self._asking -= 1

    async def _wait(self, since: float) -> Slot:
        pool = self._pool
        limit = TimeLimit(self._node.lowlevel.kernel, pool.wait_s, since)
        while (until := limit.ends_at()) > self._clock.monotonic():
            if self._finding.locked() or not self._answers:
                with suppress(TimeoutError):
                    async with timeout(self._clock, until - self._clock.monotonic()), self._finding:
                        await self._find_manager(until)
                if not self._answers:
                    continue
            match await self._ask(since, until):
                case [code, Pid() as runner, reusable, *_], ticket if code == GRANTED:
                    return Slot(runner, ticket, self._clock.monotonic() + REUSE_S if reusable else 0.0)
                case ["full", *_], _:
                    raise self._full()
                case ["boot", text, *_], _:
                    raise BootFailed(f"the pool {pool.name!r} has no runner, so nothing happened: {text}")
                case _:
                    pass
        problem = self._problem
        if not self._session.valid():
            problem = f" {self._node.name} cannot reach the cluster's store."
        raise PoolTimeout(
            f"the pool {pool.name!r} had no free slot within {pool.wait_s:g} s, so nothing happened.{problem} Call again, or "
            "raise its `max` or `wait_s`"
        )

    async def _ask(self, since: float, until: float) -> tuple[Sequence[Any], str]:
        """Returns the manager's answer, and the ticket."""
        assert self._manager is not None
        self._require_running()
        node, now, found = self._node, self._clock.monotonic(), self._found_at
        self._tickets += 1
        ticket, left_s = f"{node.name}/{node.lowlevel.creation}/{self._tickets}", max(0.001, until - now)
        if self._unlinked:
            self._unlinked = {runner: end for runner, end in self._unlinked.items() if end > now}
        answer: Sequence[Any] = ["again"]
        try:
            with ungated():
                answer = await self._manager.within(left_s).call(
                    Manager.acquire,
                    ticket,
                    self._version,
                    node.name,
                    now - since,
                    left_s,
                    list(self._unlinked),
                )
        except NodeDown, CalleeExited, Busy:
            pass  # no manager has the ticket for long
        except CallError, StoreError, DoesNotStart:
            self.release(ticket)
        except BaseException as error:
            self.release(ticket)
            if isinstance(error, RuntimeError):
                self._require_running()
            raise
        if answer[0] == "again" and found == self._found_at and self._clock.monotonic() < until:
            self._answers = False
        return answer, ticket

    async def _find_manager(self, until: float) -> None:
        """Return when a manager has answered. One caller does this, and the others follow it in a turn of the loop each."""
        name, attempts = manager_name(self._pool.name), 0
        pause_s = self._found_at + RETRY_S - self._clock.monotonic()
        while not self._answers:
            if pause_s > 0:
                await sleep(self._clock, pause_s)
            pause_s, attempts = backoff_s(attempts, RETRY_S, MAX_RETRY_S), attempts + 1
            self._require_running()
            if not self._is_hosted(name):
                self._problem = " No running node with a weight over 0 exports it."
                continue
            kind: Any = self._node.exports.startable(name)
            left_s = max(0.001, until - self._clock.monotonic())
            try:
                self._problem = self._problem or " Its manager has not replied."
                self._manager = await self._singletons.get(Name(kind, name), timeout_s=left_s)
                with ungated():
                    await self._manager.within(left_s).call(Manager.status)
            except DoesNotStart as error:
                raise PoolError(
                    f"the pool {self._pool.name!r} has no manager, so nothing happened: {error}"
                ) from None
            except (CallError, StoreError) as error:
                self._problem = f" Its manager was last out of reach: {error}."
            except RuntimeError:  # a node that stops makes no reference to the manager
                self._require_running()
                raise
            else:
                self._answers, self._problem, self._found_at = True, "", self._clock.monotonic()

    def _require_running(self) -> None:
        if self._node.lowlevel.kernel.stopping:
            raise PoolError(
                f"{self._node.name} is stopping, so nothing happened in the pool {self._pool.name!r}"
            ) from None

    def _is_hosted(self, name: str) -> bool:
        """Whether a node can run the manager. Raises `PoolError` if this node has known for a while that none can."""
        hosted, now = any(one.suits(name) for one in self._singletons.members()), self._clock.monotonic()
        if hosted or not self._session.valid():
            self._unhosted_since = None
        elif self._unhosted_since is None:
            self._unhosted_since = now
        elif now - self._unhosted_since >= min(UNHOSTED_S, self._pool.wait_s / 2):
            raise PoolError(
                f"no running node with a weight over 0 exports the pool {self._pool.name!r}, so it has no manager, and nothing "
                "happened. Start such a node, or add the Pool to the `exports` of one"
            )
        return hosted

    def _require_link(self, turn: Turn) -> None:
        if turn.unlinked:
            runner, links = turn.unlinked[-1], self._node.lowlevel
            forbidden = links.link_forbidden(runner)
            if forbidden is not None or turn.unlinked.count(runner) >= UNLINKED:
                raise PoolError(
                    f"{self._node.name} cannot link with the runner {runner}, so nothing happened: "
                    f"{forbidden or links.link_problem(runner) or 'it cannot be reached'}. Callers connect to runners directly, so "
                    "the network and the topology must allow links with the role 'quorate-runner'"
                )

    def _full(self) -> PoolFull:
        return PoolFull(
            f"{self._pool.max_waiting} callers wait for the pool {self._pool.name!r} already, so nothing happened. Wait and call "
            "again, or raise its `max` or `max_waiting`"
        )
