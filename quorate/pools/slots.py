"""The slots of one pool that the callers of one node wait for and hold.

If no other caller waits, the node keeps a slot for `REUSE_S` after its grant. So calls in sequence skip the manager.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

from quorate.consensus import Session, StoreError
from quorate.core import CallError, Pid, ProcessNode, QuorateError, Ref, sleep
from quorate.core.runtime.backoff import backoff_s
from quorate.registry import DoesNotStart, Name, Singletons

from .declaration import Declaration, manager_name
from .errors import BootFailed, PoolError, PoolFull, PoolTimeout
from .manager import GRANTED, Manager

REUSE_S = 0.05
RETRY_S = 0.05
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

    def missed(self, unlinked: str | None) -> None:
        self.misses += 1
        self.unlinked = (*self.unlinked, unlinked) if unlinked else ()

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
        self._clock = node.runtime.clock
        self._manager: Ref[Manager] | None = None
        self._answers = False  # the manager has replied to the last request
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
            with suppress(QuorateError, RuntimeError):  # the node may be stopping
                self._manager.cast(Manager.release, ticket)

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
        pool, problem = self._pool, ""
        while (left_s := since + pool.wait_s - self._clock.monotonic()) > 0:
            if self._node.kernel.stopping:
                raise PoolError(
                    f"{self._node.name} is stopping, so nothing happened in the pool {pool.name!r}"
                )
            self._tickets += 1
            ticket = f"{self._node.name}/{self._node.creation}/{self._tickets}"
            try:
                answer = await self._ask(ticket, pool.wait_s - left_s, left_s)
            except PoolError:
                raise
            except DoesNotStart as error:
                self._answers = False
                raise PoolError(
                    f"the pool {pool.name!r} has no manager, so nothing happened: {error}"
                ) from None
            except (CallError, StoreError) as error:
                self._answers, answer = False, ["again"]
                self.release(ticket)
                if self._clock.monotonic() < since + pool.wait_s or isinstance(error, StoreError):
                    problem = f" Its manager was last out of reach: {error}."
            except BaseException as error:
                self.release(ticket)
                if not (isinstance(error, RuntimeError) and self._node.kernel.stopping):
                    raise
                continue  # a node that stops makes no reference to the manager
            match answer:
                case [code, Pid() as runner, reusable, *_] if code == GRANTED:
                    return Slot(runner, ticket, self._clock.monotonic() + REUSE_S if reusable else 0.0)
                case ["full", *_]:
                    raise self._full()
                case ["boot", text, *_]:
                    raise BootFailed(f"the pool {pool.name!r} has no runner, so nothing happened: {text}")
                case _:
                    await sleep(
                        self._clock, min(RETRY_S, max(0, since + pool.wait_s - self._clock.monotonic()))
                    )
        if not self._session.valid():
            problem = f" {self._node.name} cannot reach the cluster's store."
        raise PoolTimeout(
            f"the pool {pool.name!r} had no free slot within {pool.wait_s:g} s, so nothing happened.{problem} Call again, or "
            "raise its `max` or `wait_s`"
        )

    async def _ask(self, ticket: str, waited_s: float, left_s: float) -> Sequence[Any]:
        name = manager_name(self._pool.name)
        if not self._answers or self._manager is None:
            if not self._is_hosted(name):
                return ["again"]
            kind: Any = self._node.exports.startable(name)
            began = self._clock.monotonic()
            self._manager = await self._singletons.get(Name(kind, name), timeout_s=left_s)
            spent_s = self._clock.monotonic() - began
            waited_s, left_s = waited_s + spent_s, max(0.001, left_s - spent_s)
        manager = self._manager.within(left_s)
        answer = await manager.call(Manager.acquire, ticket, self._version, self._node.name, waited_s, left_s)
        self._answers = True
        return answer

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
