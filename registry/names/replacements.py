"""How a strong name is taken from its owner: `register(..., replace=True)`, and `quorate release`.

1. The replacer's node puts a request into the store, under its own session. It lists names, each with the fence of its owner,
   and the time at which its replacement began.
2. The owner's node ends the claim, triggers `on_lost`, and deletes the name. If it does not respond, its session ends.
3. The replacer registers the name as any process would, and its node deletes the request.

So the two nodes need no link, and a request gives no right to a name. Because of the fence, it never affects a later owner.

A replacer asks only an owner that is earlier than itself (`seniority.py`), and raises `NameTaken` for a later one. Until 3, all nodes
leave the name for a moment to the replacer that began last. If an earlier process gets it anyway, the replacer begins again.

A *release* is such a request without a replacer, so the name goes to its first standby. A lock's name is deleted when its block has
ended, or immediately if the release is *forced*. Even then, only the owner's node deletes it: no other node can know that the claim
has ended.
"""

import asyncio
import itertools
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Literal, NamedTuple, Protocol

from quorate.consensus import (
    Event,
    KeyValue,
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    Put,
    SessionLost,
    Store,
    StoreStopped,
    created_at,
)
from quorate.consensus.downtime import RETURN_S
from quorate.core import (
    BackgroundTasks,
    Backlog,
    DecodeError,
    Kernel,
    Pid,
    QuorateError,
    pack,
    sleep,
    timeout,
    unpack,
)
from quorate.registry.errors import NameTaken
from quorate.registry.groups.changes import Watchers
from quorate.registry.local import local_cell
from quorate.registry.records.keys import NAMES, REPLACEMENTS

from .claim import Claim
from .registration import Entry, RegistrationRequest, encode_record, fence_of
from .removals import Removals

BATCH = 120  # names in one request
LOOK_S = 0.4  # between two checks that the replacers and their session are alive
PRECEDENCE_S = 1.0  # for which a registration leaves a free name to a replacer
RELEASE_S, LONGEST_RELEASE_S = 5.0, 60.0  # bounds of the default wait of a release

_REFUSED = (NoQuorum, Overloaded)
_RELEASE, _FORCE = "release", "force"  # the fifth field of a request; a replacement has none

Wanted = tuple[bytes, RegistrationRequest]
Release = Literal["released", "gone", "held"]


class _Names(Protocol):
    """See `StrongNames`."""

    watchers: Watchers

    def living(self, item: KeyValue | None) -> Entry | None: ...
    def yields(self, asked: RegistrationRequest, item: KeyValue) -> bool: ...
    def surrender(self, key: bytes, fence: int, successor: Pid | None, force: bool) -> None: ...
    async def register(self, key: bytes, asked: RegistrationRequest, timeout_s: float | None) -> Claim: ...
    async def register_free(
        self, wanted: Sequence[Wanted], timeout_s: float | None
    ) -> list[Claim | QuorateError | None]: ...


@dataclass(slots=True, eq=False)
class _Request:
    """Bids against the owners in one session."""

    key: bytes
    owners: int  # their session
    bids: dict["_Bid", None] = field(default_factory=dict)
    error: QuorateError | None = None


@dataclass(slots=True, eq=False)
class _Bid:
    """The process `pid` of this node wants the name that was registered with `fence`."""

    key: bytes
    fence: int
    pid: Pid
    began_ns: int
    request: _Request
    waited: asyncio.Future[None]

    def wake(self) -> None:
        if not self.waited.done():
            self.waited.set_result(None)


class _Favourite(NamedTuple):
    """The bid, of any node, to which others leave a name."""

    fence: int
    began_ns: int
    request: bytes
    pid: Pid


class Replacements:
    """One node's part in replacements: for its replacers, for its owners, and for registrations that have to give way."""

    def __init__(self, names: _Names, kernel: Kernel, store: Store, tasks: BackgroundTasks) -> None:
        self._names, self._kernel, self._store, self._tasks = names, kernel, store, tasks
        self._numbers = itertools.count()
        self._bids: dict[bytes, dict[_Bid, None]] = {}  # by name
        self._unsent: dict[tuple[int, float | None], _Request] = {}  # by the owners' session and time limit
        self._requests: dict[bytes, _Request] = {}  # of this node, while their callers wait
        self._stored: dict[bytes, list[bytes]] = {}  # the names in the requests of all nodes
        self._newest: dict[bytes, _Favourite] = {}  # by name
        self._removals = Removals(store, kernel.clock, tasks)
        self._reading, self._waking = Backlog(kernel.clock, 4), Backlog(kernel.clock, 2 * BATCH)
        self._watch = store.watch(NAMES, self._names_changed)

    def close(self) -> None:
        self._watch.cancel()
        for request in self._requests.values():
            request.error = StoreStopped(f"{self._kernel.name} has stopped; nothing was registered")
            self._waking.add(_Bid.wake, request.bids)

    # The replacer

    async def register(
        self, key: bytes, asked: RegistrationRequest, timeout_s: float | None, bid: _Bid | None = None
    ) -> Claim:
        has_asked = False
        while True:
            bid = bid or self._bid(key, asked, timeout_s)
            try:
                if bid is not None:
                    await bid.waited
                    if bid.request.error is not None:
                        raise bid.request.error.with_traceback(None)
                    has_asked = True
                    local_cell(self._kernel, asked.pid)
                return await self._names.register(key, asked, timeout_s)
            except NameTaken as taken:
                item = self._store.peek(key).value
                if item is not None and fence_of(item) == taken.fence and self._names.yields(asked, item):
                    raise
            except _REFUSED as error:
                if has_asked:
                    raise _half_done(error) from error
                raise
            finally:
                self._withdraw(bid)
            bid = None

    async def register_free(
        self, wanted: Sequence[Wanted], timeout_s: float | None
    ) -> list[Claim | QuorateError | None]:
        """Like `StrongNames.register_free`. The names of each former node share a transaction, so none waits for another node."""
        results: list[Claim | QuorateError | None] = [None] * len(wanted)
        bids: dict[int, _Bid] = {}
        groups: dict[_Request | None, list[int]] = {}

        async def together(request: _Request | None, indexes: list[int]) -> None:
            for index in indexes if request else ():
                await bids[index].waited
            if not (request and request.error):
                try:
                    got = await self._names.register_free([wanted[index] for index in indexes], timeout_s)
                except NoQuorum as error:
                    got = [error] * len(indexes)
                for index, one in zip(indexes, got, strict=True):
                    results[index] = _half_done(one) if request and isinstance(one, _REFUSED) else one
            await asyncio.gather(*(alone(index) for index in indexes if results[index] is None))

        async def alone(index: int) -> None:
            try:
                results[index] = await self.register(*wanted[index], timeout_s, bids.get(index))
            except QuorateError as error:
                results[index] = error

        try:
            for index, (key, asked) in enumerate(wanted):
                with suppress(QuorateError):  # `register` raises it again
                    if bid := self._bid(key, asked, timeout_s):
                        bids[index] = bid
                    groups.setdefault(bid.request if bid else None, []).append(index)
            await asyncio.gather(*itertools.starmap(together, groups.items()))
        finally:
            for bid in bids.values():
                self._withdraw(bid)
        return results

    def _bid(self, key: bytes, asked: RegistrationRequest, timeout_s: float | None) -> _Bid | None:
        """Ask the owner to give the name up. Returns None if this node knows no earlier owner that can be asked now."""
        item, kernel, session = self._store.peek(key).value, self._kernel, self._store.session.id
        if item is None or not session or self._names.watchers.closed or self._names.yields(asked, item):
            return None
        request = self._unsent.get((item.session, timeout_s))
        if request is None or item.session == session:  # one record tells whether another node is dead
            owner = self._names.living(item)
            if owner is None or owner.pid == asked.pid:
                return None
        local_cell(kernel, asked.pid)
        if asked.metadata is not None:  # a mistake must not cost the owner its name
            encode_record(kernel.codec, asked.pid, asked.metadata, 2**63 - 1)
        if request is None or not 0 < len(request.bids) < BATCH:
            request = self._unsent[item.session, timeout_s] = self._new_request(session, item.session)
            self._tasks.start(self._send(request, session, timeout_s))
        bid = _Bid(
            key, item.create_revision, asked.pid, asked.rank.began_ns, request, kernel.loop.create_future()
        )
        request.bids[bid] = self._bids.setdefault(key, {})[bid] = None
        return bid

    def _new_request(self, session: int, owners: int) -> _Request:
        request = _Request(REPLACEMENTS + b"%d/%d" % (session, next(self._numbers)), owners)
        self._requests[request.key] = request
        return request

    async def _send(self, request: _Request, session: int, timeout_s: float | None) -> None:
        """Store a request with the bids of the last turn. Then wake those whose process or session ends."""
        self._unsent.clear()
        kernel = self._kernel
        try:
            if bids := [
                [bid.key, bid.fence, bid.pid.serial, bid.began_ns]
                for bid in request.bids
                if not kernel.has_ended(bid.pid)
            ]:
                put = Put(request.key, pack([request.owners, kernel.name, kernel.creation, bids]), session)
                await self._store.txn([], [put], timeout_s=timeout_s)
            while request.bids and self._store.session.id == session:
                await sleep(kernel.clock, LOOK_S)
                self._waking.add(self._look_at, request.bids)
        except SessionLost:
            pass  # the replacers begin again
        except QuorateError as error:
            request.error = error
        self._waking.add(_Bid.wake, request.bids)

    def _look_at(self, bid: _Bid) -> None:
        # A watch that begins while the keys of a session are being removed may miss the rest of them.
        if self._kernel.has_ended(bid.pid) or fence_of(self._store.peek(bid.key).value) != bid.fence:
            bid.wake()

    def _names_changed(self, events: Sequence[Event]) -> None:
        if self._bids:
            over = [
                bid
                for event in events
                for bid in self._bids.get(event.key, ())
                if event.revision > bid.fence and not bid.waited.done() and fence_of(event.now) != bid.fence
            ]
            self._waking.add(_Bid.wake, over)

    def _withdraw(self, bid: _Bid | None) -> None:
        if bid is not None and bid in bid.request.bids:
            del bid.request.bids[bid], self._bids[bid.key][bid]
            if not self._bids[bid.key]:
                del self._bids[bid.key]
            if not bid.request.bids:
                del self._requests[bid.request.key]
                self._remove(bid.request.key)

    def _remove(self, request: bytes) -> None:
        if (item := self._store.peek(request).value) is not None and not self._names.watchers.closed:
            self._removals.add(request, item.create_revision, item.session)

    # The operator

    async def release(
        self, key: bytes, fence: int, session: int, *, force: bool, wait_s: float | None
    ) -> Release:
        """Ask for the end of the claim with this fence, and wait until its record is removed.

        Returns "gone" if there was no such claim, and "held" if the record remains after `wait_s`. The claim may then have ended.
        The default wait outlasts the session of an owner that does not respond. Raises the errors of `Store.txn`.
        """
        item, kernel = await self._store.get(key), self._kernel
        if item is None or item.create_revision != fence:
            return "gone"
        if wait_s is None:
            wait_s = min(max(await self._longest_silence_s(item.session), RELEASE_S), LONGEST_RELEASE_S)
        rows = [[key, fence, kernel.pid.serial]]
        value = pack([item.session, kernel.name, kernel.creation, rows, _FORCE if force else _RELEASE])
        request = self._new_request(session, item.session)
        try:
            result = await self._store.txn([created_at(key, fence)], [Put(request.key, value, session)])
            return await self._await_release(key, fence, session, wait_s) if result.succeeded else "gone"
        except SessionLost as error:
            raise NoQuorum(
                f"{kernel.name} has lost its session, so nothing was released; try again"
            ) from error
        finally:
            del self._requests[request.key]
            self._remove(request.key)

    async def _longest_silence_s(self, session: int) -> float:
        """For how long a session may last without its holder. After an outage, one with a grace gets time to return."""
        for one in await self._store.sessions():
            if one.id == session:
                return 2 * one.ttl_s + (RETURN_S if one.grace_s else 0.0)
        return 0.0

    async def _await_release(self, key: bytes, fence: int, session: int, wait_s: float) -> Release:
        clock = self._kernel.clock
        until = clock.monotonic() + wait_s
        with suppress(*_REFUSED, StoreStopped), self._names.watchers.expect(key) as changed:
            while True:
                changed.clear()
                if fence_of(await self._store.get(key)) != fence:
                    return "released"
                if self._store.session.id != session:  # the request ends with it
                    break
                if clock.monotonic() >= until:
                    return "held"
                with suppress(TimeoutError):
                    async with timeout(clock, LOOK_S):
                        await changed.wait()
        raise OutcomeUnknown(
            f"{self._kernel.name} has lost the store after it asked for the release, so the claim may have ended; try again"
        )

    # All nodes

    def requests_changed(self, events: Sequence[Event]) -> None:
        self._reading.add(self._read, events)

    def _read(self, event: Event) -> None:
        request, item = event.key, event.now
        for key in self._stored.pop(request, ()):
            if key in self._newest and self._newest[key].request == request:
                del self._newest[key]
        if item is None or self._names.watchers.closed:
            return
        if item.session == self._store.session.id and request not in self._requests:
            self._remove(request)  # it has arrived after its callers gave up
            return
        try:
            owners, node, creation, rows, *more = unpack(item.value)
            bids = [  # a release, and a node of 0.7.0, give no time
                (
                    key,
                    _Favourite(int(fence), int(rest[0]) if rest else 0, request, Pid(node, creation, serial)),
                )
                for key, fence, serial, *rest in rows
            ]
        except (DecodeError, TypeError, ValueError) as error:
            self._kernel.limited_log.error(
                "cannot decode the record %r, so it is ignored: %s", request, error
            )
            return
        concerns_us = owners == self._store.session.id and self._store.peek(request).value is not None
        if more and more[0] in (_RELEASE, _FORCE):
            for key, bid in bids if concerns_us else ():
                self._names.surrender(key, bid.fence, None, force=more[0] == _FORCE)
            return
        self._stored[request] = [key for key, _ in bids]
        for key, bid in bids:
            best = self._newest.get(key, bid)
            if (bid.fence, bid.began_ns) >= (best.fence, best.began_ns):
                self._newest[key] = bid
            if concerns_us:
                self._names.surrender(key, bid.fence, bid.pid, force=False)

    def replacer_of(self, key: bytes) -> Pid | None:
        return self._newest[key].pid if key in self._newest else None

    def is_reserved(self, key: bytes, pid: Pid) -> bool:
        """Whether a name is free, or is being given up, for a process other than `pid`."""
        if key not in self._newest:
            return False
        best = self._newest[key]
        return best.pid != pid and fence_of(self._store.peek(key).value) in (0, best.fence)

    async def give_way(self, key: bytes, pid: Pid) -> None:
        """Wait while a name `is_reserved`, but no longer than `PRECEDENCE_S`."""
        clock = self._kernel.clock
        until = clock.monotonic() + PRECEDENCE_S
        while self.is_reserved(key, pid) and clock.monotonic() < until:
            with self._names.watchers.expect(key) as changed, suppress(TimeoutError):
                async with timeout(clock, PRECEDENCE_S / 10):
                    await changed.wait()


def _half_done(error: Exception) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"the process was not registered ({type(error).__name__}), but the former owner may have lost the name; try again"
    )
