"""Process names with one owner each in the whole cluster: the shell around `registration.py`, over the store.

    claim = await registry.register("billing/ledger", ref)      # NameTaken, NoQuorum
    ref = await registry.whereis("billing/ledger")              # linearizable
    ref = registry.peek("billing/ledger").value                 # from this node's copy, without waiting

The store is the authority over names. A registry writes only for the processes of its own node, in that
node's session. It removes a name as soon as its process is dead, and replaces another owner only if that is
known to be dead. While a claim is valid, no other process can own the name.
"""

import asyncio
import itertools
import logging
from collections.abc import Coroutine, Sequence
from contextvars import Context
from typing import Any, TypeVar, overload

from quorate.consensus import (
    Delete,
    Event,
    Get,
    KeyValue,
    NoQuorum,
    OutcomeUnknown,
    Put,
    SessionLost,
    Store,
    StoreError,
    StoreStopped,
    absent,
    created_at,
    unchanged,
)
from quorate.core import (
    Down,
    EncodeError,
    GenServer,
    Pid,
    ProcessNode,
    QuorateError,
    Ref,
    TooLarge,
    sleep,
)
from quorate.registry.backlog import Backlog
from quorate.registry.errors import ClaimLost, NameTaken, NotLocal, SingletonConflict
from quorate.registry.records.keys import NAMES
from quorate.registry.session import session_id

from .claim import Claim, ClaimRegained
from .held import Held, Owner
from .lookups import Lookups
from .registration import (
    Doubt,
    Doubts,
    Gone,
    Lost,
    Name,
    OfSingleton,
    RegistrationRequest,
    Replace,
    Taken,
    Won,
    checked_lost,
    decide,
    encode_record,
    fence_of,
    key_of,
    term_of,
    want_key_of,
)
from .removals import Removals
from .turns import Line, Turns

log = logging.getLogger("quorate.registry")

S = TypeVar("S", bound=GenServer)
# After these, a transaction may have been carried out, or may still be. A coroutine is closed if its process does not exit in time.
UNSETTLED = (OutcomeUnknown, asyncio.CancelledError, GeneratorExit)
RETRY_S = 0.2
SLICE = 500  # names handled in one turn of the loop: a few milliseconds


class Registry(Lookups):
    """The registry of one node. Create it on the loop of an open node, and end it with `close`."""

    def __init__(self, node: ProcessNode, store: Store) -> None:
        super().__init__(node, store)
        self._clock = node.runtime.clock
        self._turns = Turns(self._clock)  # of the operations on each name
        self._held: dict[bytes, Held] = {}
        self._doubts: Doubts[RegistrationRequest] = Doubts()
        self._attempts = itertools.count(1)
        self._owners: dict[Pid, Owner] = {}
        self._to_regain: dict[bytes, Held] = {}  # lost names that are to be registered again
        self._regainer: asyncio.Task[None] | None = None
        self._tasks: dict[asyncio.Task[None], None] = {}  # in the order in which they started
        self._removals = Removals(store, self._clock, self._start)
        self._backlog = Backlog(self._clock, SLICE)  # of claims that have ended
        self._watch = store.watch(NAMES, self._seen)
        self._session_watch = store.session.subscribe(self._session_changed)

    # Registering

    @overload
    async def register(
        self,
        name: Name[S],
        process: Ref[S] | Pid,
        *,
        metadata: object = None,
        lost: Lost = "exit",
        timeout_s: float | None = None,
    ) -> Claim: ...
    @overload
    async def register(
        self,
        name: object,
        process: Ref[Any] | Pid,
        *,
        metadata: object = None,
        lost: Lost = "exit",
        timeout_s: float | None = None,
    ) -> Claim: ...
    async def register(
        self,
        name: object,
        process: Ref[Any] | Pid,
        *,
        metadata: object = None,
        lost: Lost = "exit",
        timeout_s: float | None = None,
    ) -> Claim:
        """Register a process of this node under `name`. If the owner calls this again, `metadata` and `lost`
        are replaced.

        A claim is lost when this node loses its session, because it was cut off from the majority, or paused,
        for some seconds. `lost` says what happens then, before any other process can own the name:

        * `"exit"`: the process gets an exit signal with the reason `ClaimLost`. Its supervisor restarts it,
          and does not count that as a crash. This is the default, because a dead process cannot act as the
          owner.
        * `"notify"`: the process gets `ClaimLost` as a message, and continues without the name.
        * `"regain"`: the process gets `ClaimLost` as a message, and must stop acting as the owner. When the session is back,
          the process is registered again, and gets `ClaimRegained` with a new claim. If another process owns the name by
          then, it gets an exit signal with `ClaimLost` (and its `owner`).

        If a node loses tens of thousands of claims at the same time, notifying all processes may take longer.
        `claim.valid()` is False for all of them immediately.

        Each operation of the store may take `timeout_s` seconds (default: the store's).

        Raises `NameTaken` (with the owner), `SingletonConflict` (a singleton has the name), `NotLocal` (not a
        live process of this node), `NoQuorum` (nothing was registered), `OutcomeUnknown` (the process may own
        the name now; call again to find out), `ClaimLost` (won and lost immediately), `EncodeError`,
        `TooLarge`.
        """
        pid = process if isinstance(process, Pid) else process.pid
        if lost == "regain":  # it will be needed again, as it is now
            metadata = self._codec.decode(self._codec.encode(metadata))
        asked, key = RegistrationRequest(term_of(name), pid, metadata, checked_lost(lost)), key_of(name)
        self._check_local(pid)
        call = next(self._attempts)
        await self._session_id(timeout_s)
        async with self._turns.take(key, timeout_s) as line:
            self._check_local(pid)  # it may have died while this call waited
            attempt, fence = line.seen
            owner = self._living(self._store.peek(key).value) if attempt > call else None
            if owner is not None and owner.fence == fence and owner.pid != pid:
                raise NameTaken(asked.term, owner.pid, fence)  # found while this call waited
            held = self._held.get(key)
            mine = held is not None and held.claim.pid == pid and held.claim.valid()
            if mine and held is not None and await self._update(key, held, asked, timeout_s):
                return held.claim
            return await self._register(key, asked, line, timeout_s)

    async def _register(
        self,
        key: bytes,
        asked: RegistrationRequest,
        line: Line,
        timeout_s: float | None = None,
        *,
        again: bool = False,
    ) -> Claim:
        """`again`: regain a name, unless the process has registered it again itself."""
        want = want_key_of(key)
        while True:
            attempt = next(self._attempts)
            value = encode_record(self._codec, asked.pid, asked.metadata, attempt)
            session = self._store.session.id or await self._session_id(timeout_s)
            put = Put(key, value, session)
            try:
                result = await self._store.txn(
                    [absent(key), absent(want)], [put], [Get(want), Get(key)], timeout_s=timeout_s
                )
            except SessionLost:
                continue
            except UNSETTLED:
                self._doubt(key, Doubt(attempt, session, asked))
                raise
            match decide(self._codec, result, asked.pid, session, attempt, self._kernel.has_ended):
                case Won(fence, winner) if (
                    winner != attempt and fence_of(self._store.peek(key).value) != fence
                ):
                    pass  # an earlier registration, which was removed before the reply came
                case Won(fence, winner) if self._removals.has(key, fence):
                    await self._remove(key, fence, timeout_s)
                case Won(fence, winner):
                    self._doubts.settle(key, winner)
                    claim = self._won(key, asked, winner, fence, session)
                    if (
                        again
                        or winner == attempt
                        or await self._update(key, self._held[key], asked, timeout_s)
                    ):
                        line.seen = attempt, fence
                        return claim
                case Replace(fence):
                    await self._remove(key, fence, timeout_s)
                case Gone():
                    pass
                case Taken(owner):
                    line.seen = attempt, owner.fence
                    raise NameTaken(asked.term, owner.pid, owner.fence)
                case OfSingleton():
                    raise SingletonConflict(
                        f"{asked.term!r} is the name of a singleton, so the process was not registered; choose another "
                        "name, or get the singleton with `node.singleton`"
                    )

    async def _remove(self, key: bytes, fence: int, timeout_s: float | None) -> None:
        """Remove the record of a dead owner, if it is still there. Raises `NoQuorum`."""
        try:
            await self._store.txn([created_at(key, fence)], [Delete(key)], timeout_s=timeout_s)
        except OutcomeUnknown as error:
            raise NoQuorum(
                "nothing was registered, because the store has not confirmed that the record of the dead owner is gone"
            ) from error

    async def _update(
        self, key: bytes, held: Held, asked: RegistrationRequest, timeout_s: float | None
    ) -> bool:
        """Make sure that the store has this metadata. Returns False if the process does not own the name any more.

        Raises `NotLocal` and `ClaimLost` if that ends meanwhile.
        """
        claim = held.claim
        value = encode_record(self._codec, claim.pid, asked.metadata, held.attempt)
        put = Put(key, value, claim.session_id)
        while (known := self._store.peek(key).value) is not None and known.create_revision == claim.fence:
            if known.value != value or held.in_doubt:
                try:
                    result = await self._store.txn(
                        [unchanged(key, known.mod_revision)], [put], timeout_s=timeout_s
                    )
                except SessionLost:
                    return False
                except UNSETTLED:
                    held.in_doubt = True
                    raise
                if not result.succeeded:
                    continue
            held.asked, held.in_doubt = asked, False
            if self._is_dead_here(claim.pid):
                raise NotLocal(
                    f"{claim.pid} exited while it was being registered as {asked.term!r}", claim.pid
                )
            if not claim.valid():
                raise ClaimLost(asked.term, claim.fence)
            return True
        return False

    async def unregister(self, name: object, *, timeout_s: float | None = None) -> bool:
        """Give up a name (or a `Claim`). Returns False if this node has no such name.

        While the store removes the name, the claim is invalid. If nothing was changed, it becomes valid again. Raises
        `NoQuorum` (nothing was changed), `OutcomeUnknown` (the claim has ended, and the removal is retried until it succeeds).
        """
        key = key_of(name.name if isinstance(name, Claim) else name)
        async with self._turns.take(key, timeout_s):
            if key in self._doubts:  # the name may belong to a process of this node
                item = await self._store.get(key, timeout_s=timeout_s)
                if item is not None:
                    self._resolve_doubt(item)
            lost, held = self._to_regain.get(key), self._held.get(key)
            if lost is not None and (not isinstance(name, Claim) or lost.claim is name):
                self._stop_regaining(key, lost)
            self._doubts.give_up(key)
            if held is None or (isinstance(name, Claim) and held.claim is not name):
                return False
            claim = held.claim
            claim.leaving = True
            try:
                await self._store.txn([created_at(key, claim.fence)], [Delete(key)], timeout_s=timeout_s)
            except UNSETTLED:
                self._give_up(key, claim)
                raise
            except StoreError:
                claim.leaving = False
                if self._held.get(key) is not held:  # it was lost meanwhile
                    self._report_lost(key, held)
                raise
            self._forget(key, claim)
            return True

    def claims(self) -> list[Claim]:
        """The claims of this node's processes that are valid now."""
        return [held.claim for held in self._held.values() if held.claim.valid()]

    # Closing

    async def close(self) -> None:
        """Stop the registry. Its claims end now; the names disappear with the session."""
        self._watch.cancel()
        self._session_watch.cancel()
        for owner in self._owners.values():
            self._node.unwatch(owner.monitor)
        self._owners.clear()
        for held in list(self._held.values()):
            held.claim.end()
        self._held.clear()
        for task in list(self._tasks):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)

    # Events from the store

    def _seen(self, events: Sequence[Event]) -> None:
        for event in events:
            self._changed(event)
            held = self._held.get(event.key)
            if (
                held is not None
                and event.revision > held.claim.fence
                and fence_of(event.now) != held.claim.fence
            ):
                self._lose(event.key, held)
            if event.now is not None and event.key in self._doubts:
                self._resolve_doubt(event.now)

    def _session_changed(self, session: int, opened: bool) -> None:
        if opened:
            self._regain_soon()
            return
        self._doubts.session_ended(session)
        lost = [held for held in self._held.values() if held.claim.session_id == session]
        if lost:
            log.warning(
                "the session of %s has ended, because the node was paused, busy or cut off. Names that its processes lose: "
                "%d. Processes that exit because of that: %d",
                self._node.name,
                len(lost),
                len({held.claim.pid for held in lost if held.asked.lost == "exit"}),
            )

        def lose(key: bytes) -> None:
            held = self._held.get(key)
            if held is not None and held.claim.session_id == session:
                self._lose(key, held)

        self._backlog.add(lose, self._held)

    def _lose(self, key: bytes, held: Held) -> None:
        """The process does not own the name any more: end the claim, then notify the process."""
        claim = held.claim
        if self._forget(key, claim) and not claim.leaving:
            self._report_lost(key, held)

    def _report_lost(self, key: bytes, held: Held) -> None:
        """Notify the process in the way that it requested."""
        claim = held.claim
        if self._is_dead_here(claim.pid):
            return
        if self._store.session.id == claim.session_id:
            log.warning("the claim of %s to %r with fence %d is lost", claim.pid, claim.name, claim.fence)
        reason = ClaimLost(claim.name, claim.fence)
        if held.asked.lost == "exit":
            self._node.exit(claim.pid, reason)
            return
        self._node.send(claim.pid, reason)
        if held.asked.lost == "regain":
            earlier = self._to_regain.get(key)
            if earlier is not None:  # this process has had the name since
                self._node.exit(earlier.claim.pid, ClaimLost(claim.name, earlier.claim.fence, claim.pid))
            self._to_regain[key] = held
            self._regain_soon()

    # Registering lost names again

    def _regain_soon(self) -> None:
        if self._to_regain and self._store.session.id and self._regainer is None:
            self._regainer = self._start(self._regain_all())
            self._regainer.add_done_callback(self._regained)

    def _regained(self, _: "asyncio.Task[None]") -> None:
        self._regainer = None
        self._regain_soon()  # a session may have been opened in the meantime

    async def _regain_all(self) -> None:
        """Register the lost names again, a slice at a time, while there is a session."""
        while self._to_regain and self._store.session.id:
            some = list(itertools.islice(self._to_regain.items(), SLICE))
            await asyncio.wait([self._start(self._regain(key, held)) for key, held in some])

    async def _regain(self, key: bytes, held: Held) -> None:
        if not self._turns.is_taken(key):  # otherwise the program itself registers the name, or gives it up
            async with self._turns.take(key) as line:
                if self._to_regain.get(key) is not held or await self._try_to_regain(key, held, line):
                    return
        await sleep(self._clock, RETRY_S)

    async def _try_to_regain(self, key: bytes, held: Held, line: Line) -> bool:
        """Try to register a lost name again. Returns False if that has to be retried."""
        claim = held.claim
        try:
            self._check_local(claim.pid)
            await self._register(key, held.asked, line, again=True)
        except (NameTaken, SingletonConflict) as taken:
            if self._stop_regaining(key, held):
                owner = taken.owner if isinstance(taken, NameTaken) else None
                self._node.exit(claim.pid, ClaimLost(claim.name, claim.fence, owner))
        except (NotLocal, StoreStopped):
            self._stop_regaining(key, held)
        except (EncodeError, TooLarge) as error:  # its metadata has changed since it was registered
            log.error("cannot register the name %r again: %s", claim.name, error)
            if self._stop_regaining(key, held):
                self._node.exit(claim.pid, ClaimLost(claim.name, claim.fence))
        except QuorateError as error:
            log.info("cannot register the name %r again yet, will retry: %s", claim.name, error)
            return False
        return True

    def _stop_regaining(self, key: bytes, held: Held) -> bool:
        """Stop retrying. Returns False if that was done before: the name was regained, or this process was notified."""
        if self._to_regain.get(key) is not held:
            return False
        del self._to_regain[key]
        return True

    # Registrations in doubt

    def _doubt(self, key: bytes, doubt: Doubt[RegistrationRequest]) -> None:
        """The outcome of this registration is unknown. If it is carried out, now or later, the store will show it."""
        if self._store.session.id != doubt.session:
            return
        self._doubts.add(key, doubt)
        item = self._store.peek(key).value
        if item is not None:
            self._resolve_doubt(item)

    def _resolve_doubt(self, item: KeyValue) -> None:
        entry = self._entry(item)
        mine = (self._node.name, self._node.creation)
        if entry is None or (entry.pid.node, entry.pid.creation) != mine:
            return  # another node's attempt may have the same number
        doubt = self._doubts.settle(item.key, entry.attempt)
        if doubt is None:
            return
        if doubt.wanted and not self._is_dead_here(entry.pid):
            self._hold(item.key, doubt.asked, entry.attempt, entry.fence, entry.session)
        else:
            self._removals.add(item.key, entry.fence, entry.session)

    # Claims

    def _won(self, key: bytes, asked: RegistrationRequest, attempt: int, fence: int, session: int) -> Claim:
        held = self._held.get(key)
        if held is not None and held.claim.fence == fence:
            return held.claim
        pid = asked.pid
        if self._is_dead_here(pid):
            self._removals.add(key, fence, session)
            raise NotLocal(f"{pid} exited while it was being registered as {asked.term!r}", pid)
        claim = self._hold(key, asked, attempt, fence, session)
        if not claim.valid() or fence_of(self._store.peek(key).value) != fence:
            self._lose(key, self._held[key])
            raise ClaimLost(asked.term, fence)
        return claim

    def _hold(self, key: bytes, asked: RegistrationRequest, attempt: int, fence: int, session: int) -> Claim:
        pid = asked.pid
        before, lost = self._held.get(key), self._to_regain.get(key)
        if before is not None:  # its loss has not been noticed yet
            self._lose(key, before)
            lost = self._to_regain.get(key)
        claim = Claim(asked.term, pid, fence, self._store.session, session)
        if lost is not None and lost.claim.pid == pid:
            del self._to_regain[key]
            self._node.send(pid, ClaimRegained(claim.name, fence, claim))
        self._held[key] = Held(claim, asked, attempt)
        owner = self._owners.get(pid)
        if owner is None:
            owner = self._owners[pid] = Owner(self._node.watch(pid, self._process_down))
        owner.keys[key] = None
        return claim

    def _forget(self, key: bytes, claim: Claim) -> bool:
        """End a claim. Returns False if it had ended before."""
        held = self._held.get(key)
        if held is not None and held.claim is claim:
            del self._held[key]
            owner = self._owners.get(claim.pid)
            if owner is not None:
                owner.keys.pop(key, None)
                if not owner.keys:
                    self._node.unwatch(owner.monitor)
                    del self._owners[claim.pid]
        return claim.end()

    def _give_up(self, key: bytes, claim: Claim) -> None:
        """End a claim. The name is removed as soon as the store responds."""
        if self._forget(key, claim):
            self._removals.add(key, claim.fence, claim.session_id)

    # Processes

    def _check_local(self, pid: Pid) -> None:
        if (pid.node, pid.creation) != (self._node.name, self._node.creation):
            raise NotLocal(f"{pid} is not a process of {self._node.name}; register it on its own node", pid)
        if self._is_dead_here(pid):
            raise NotLocal(f"{pid} is dead, so it was not registered", pid)

    def _is_dead_here(self, pid: Pid) -> bool:
        here = pid.node == self._node.name and pid.creation == self._node.creation
        return here and self._kernel.find(pid) is None

    def _process_down(self, down: Down) -> None:
        def give_up(key: bytes) -> None:
            held = self._held.get(key)
            if held is not None and held.claim.pid == down.pid:
                self._give_up(key, held.claim)

        owner = self._owners.pop(down.pid, None)
        if owner is not None:
            self._backlog.add(give_up, owner.keys)

    # Internal

    async def _session_id(self, timeout_s: float | None) -> int:
        return await session_id(self._store, self._node, timeout_s)

    def _start(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        task = asyncio.get_running_loop().create_task(work, context=Context())
        self._tasks[task] = None
        task.add_done_callback(self._tasks.pop)
        return task
