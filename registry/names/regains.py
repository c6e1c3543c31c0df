"""The strong names that this node has lost, and registers again for processes with `on_lost="regain"`.

A process waits until it has the name again, or has to exit: because a later claim has the name, or `regain_for_s` is over.

If two processes have lost the name one after the other, the earlier one's node may be back first, and know nothing of the later claim.
So the record of a regained claim has its first fence, and the later process replaces that owner (`seniority.py`).
"""

import asyncio
import heapq
import itertools
from collections import deque
from dataclasses import dataclass, replace
from math import inf
from typing import Protocol

from quorate.consensus import KeyValue, Store, StoreStopped
from quorate.core import BackgroundTasks, EncodeError, Pid, ProcessNode, QuorateError, Timer, TooLarge, sleep
from quorate.core.goals import reachable
from quorate.registry.errors import ClaimLost, NameTaken, NotLocal, SingletonConflict
from quorate.registry.logs import log_about

from .claim import Claim, ClaimRegained, Held
from .registration import Entry, RegistrationRequest, rank_in
from .seniority import Rank

RETRY_S = 0.2
SLICE = 500  # names handled in one turn of the loop


class _Names(Protocol):
    """See `StrongNames`."""

    def entry(self, item: KeyValue) -> Entry | None: ...
    def yields(self, asked: RegistrationRequest, item: KeyValue) -> bool: ...
    async def give_way(self, key: bytes, pid: Pid) -> None: ...
    async def regain(self, key: bytes, asked: RegistrationRequest) -> None: ...
    async def replace(self, key: bytes, asked: RegistrationRequest, timeout_s: float | None) -> Claim: ...


@dataclass(slots=True, eq=False)
class _Wait:
    """A lost claim, and the registration that would regain it."""

    claim: Claim
    asked: RegistrationRequest
    replacing: asyncio.Task[None] | None = None


class Regains:
    """The processes of one node that wait to regain names. At most one waits for each name."""

    def __init__(self, names: _Names, node: ProcessNode, store: Store, tasks: BackgroundTasks) -> None:
        self.waiting: dict[bytes, _Wait] = {}  # by name; for others to read
        self._names, self._node, self._store, self._tasks = names, node, store, tasks
        self._clock = node.lowlevel.runtime.clock
        self._due: deque[_Wait] = deque()  # for an attempt; some may be over
        self._running = False
        self._limits: list[tuple[float, int, _Wait]] = []  # a heap; some may be over
        self._numbers = itertools.count()
        self._timer: Timer | None = None

    def add(self, held: Held) -> None:
        """The claim is lost, and its process has been told."""
        claim, asked = held.claim, held.asked
        if (earlier := self.waiting.get(claim.key)) is not None:  # this process has had the name since
            self._fail(earlier, claim.pid)
        rank = Rank(asked.rank.began_ns, asked.rank.first_fence or claim.fence)
        wait = self.waiting[claim.key] = _Wait(claim, replace(asked, rank=rank, start=None, call=None))
        if asked.regain_for_s is not None and asked.regain_for_s < inf:
            part = (1 + self._node.lowlevel.runtime.entropy.random()) / 2
            limit = self._clock.monotonic() + part * asked.regain_for_s, next(self._numbers), wait
            heapq.heappush(self._limits, limit)
            if self._limits[0] is limit:
                self._set_timer()
        self._due.append(wait)
        self.soon()

    def won(self, claim: Claim) -> bool:
        """If the process of this new claim waits for the name, tell it. Returns whether it did."""
        wait = self.waiting.get(claim.key)
        if wait is None or wait.claim.pid != claim.pid:
            return False
        self._end(wait)
        reachable("names: a lost name is regained")
        claim.succeed(wait.claim)
        self._node.lowlevel.kernel.send(claim.pid, ClaimRegained(claim.name, claim.fence, claim))
        return True

    def give_up(self, key: bytes, only: Claim | None) -> None:
        """The program does not want the name any more."""
        if (wait := self.waiting.get(key)) is not None and only in (None, wait.claim):
            self._end(wait)

    def seen(self, item: KeyValue) -> None:
        """A name that is waited for has this record. A later replacement ends the wait, even if its own claim does not last."""
        wait = self.waiting[item.key]
        if rank_in(item.value).began_ns and self._names.yields(wait.asked, item):
            owner = self._names.entry(item)
            if owner is not None and owner.pid != wait.claim.pid:
                self._fail(wait, owner.pid)

    def close(self) -> None:
        self._limits.clear()
        self._set_timer()

    def _is_over(self, wait: _Wait) -> bool:
        return self.waiting.get(wait.claim.key) is not wait

    def _end(self, wait: _Wait) -> None:
        del self.waiting[wait.claim.key]
        if wait.replacing is not None and wait.replacing is not asyncio.current_task():
            wait.replacing.cancel()
        if not self.waiting:
            self._due.clear()
            self._limits.clear()
            self._set_timer()

    def _fail(self, wait: _Wait, owner: Pid | None = None) -> None:
        if not self._is_over(wait):
            self._end(wait)
            self._node.exit(wait.claim.pid, ClaimLost(wait.claim.name, wait.claim.fence, owner))

    # Limits

    def _set_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._limits:
            self._timer = self._clock.call_later(
                max(0.0, self._limits[0][0] - self._clock.monotonic()), self._expire
            )

    def _expire(self) -> None:
        until = max(self._clock.monotonic(), self._limits[0][0])  # a timer may be a tick early
        for _ in range(SLICE):
            if not self._limits or self._limits[0][0] > until:
                break
            self._fail(heapq.heappop(self._limits)[2])
        self._set_timer()

    # Attempts

    def soon(self) -> None:
        """Register the lost names again, if there is a lease."""
        if self._due and self._store.session.valid() and not self._running:
            self._running = True
            self._tasks.start(self._regain_all())

    async def _regain_all(self) -> None:
        while self._due and self._store.session.valid():
            some = [self._due.popleft() for _ in range(min(SLICE, len(self._due)))]
            await asyncio.wait([self._tasks.start(self._regain(wait)) for wait in some])
        self._running = False

    async def _regain(self, wait: _Wait) -> None:
        claim = wait.claim
        try:
            await self._attempt(wait)
        except NameTaken as taken:
            item = self._store.peek(claim.key).value
            if item is not None and self._names.yields(wait.asked, item):
                self._fail(wait, taken.owner)
            elif wait.replacing is None and not self._is_over(wait):
                # Apart from the other names, because it may have to wait for the end of a session.
                wait.replacing = self._tasks.start(self._regain(wait))
                return
        except SingletonConflict:
            self._fail(wait)
        except NotLocal, StoreStopped:
            self.give_up(claim.key, claim)
        except (EncodeError, TooLarge) as error:  # its metadata has changed since it was registered
            log = log_about(self._node, claim.name, claim.fence, claim.pid)
            log.error("cannot register the name %r again: %s", claim.name, error)
            self._fail(wait)
        except QuorateError as error:
            log = log_about(self._node, claim.name, claim.fence, claim.pid)
            log.info("cannot register the name %r again yet, will retry: %s", claim.name, error)
        wait.replacing = None
        if not self._is_over(wait):
            await sleep(self._clock, RETRY_S)
            self._due.append(wait)
            self.soon()

    async def _attempt(self, wait: _Wait) -> None:
        key = wait.claim.key
        await self._names.give_way(key, wait.claim.pid)
        if self._is_over(wait):
            return
        if wait.replacing is None:
            await self._names.regain(key, wait.asked)
        else:
            await self._names.replace(key, wait.asked, None)
