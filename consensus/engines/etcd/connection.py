"""Requests to an etcd cluster. They go to one member, and also to the next one when the reply is late. The first reply counts.

Revisions, and so fences, never fall. So if etcd has gone back to an older state, a connection carries out nothing more.

A faulty member may look like that too: etcd has had stale reads (its issue 20418), and watches that begin too early (20221). So an odd
reply only raises a *doubt*. Until that is resolved, no request starts and no reply counts. Writes resolve it, because they pass
through etcd's log: they must find the same cluster, no lower revision, and the last write that this node has seen.

The messages and stubs are those that the package `aetcd` has generated from etcd's definitions. The channels are ours,
because its client has no TLS, and its watches end with their member.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from math import inf
from typing import Any, Final, NamedTuple
from weakref import WeakSet

import grpc
from aetcd import rpc

from quorate.consensus.errors import (
    NoQuorum,
    OutcomeUnknown,
    Overloaded,
    SessionLost,
    StoreError,
    cause_of,
)
from quorate.consensus.seal import Sealed
from quorate.core import Clock, ConfigError, TooLarge, sleep, timeout
from quorate.core.host.hurry import busy_hurry, patience, subtask
from quorate.core.host.untraced import untraced_context

from .address import RECORDS, EtcdAddress
from .channels import Channels
from .threaded import ThreadedStream, reply_of

log = logging.getLogger("quorate.consensus")

Code = grpc.StatusCode
Request = Any  # the generated classes have no types
Ended = tuple[Any, Any]  # the task of an attempt, and its reply or error

PAUSE_S: Final = 0.05  # before another member is tried
REREAD_S: Final = 1.0  # between two looks at the files of the certificates, while members fail
REFUSED_S: Final = 30.0  # for so long etcd must keep refusing the login before the node asks for a restart
NEVER: Final = RECORDS + b"never"  # after the prefix: a key that does not exist
_NOWHERE: Final = "unix:/dev/null"
# Texts of errors after which a write has certainly not happened, and never will.
_NOT_SENT = (
    "failed to connect",
    "connection refused",
    "no leader",
    "not capable",
    "name resolution",
    "dns resolution",
)
# A member that is being added refuses all requests. The code is UNAVAILABLE up to etcd 3.5, and then FAILED_PRECONDITION.
_LEARNER = ("not supported for learner",)
_NO_LOGIN = ("authentication is not enabled",)
_LOGIN_REFUSED = ("invalid user id or password", "user name is empty")
_TOO_LARGE = ("request is too large", "message larger than max", "too many operations")
_LOGIN_AGAIN = (
    "invalid auth token",
    "user name is empty",
    # A JWT from before a change of users or roles. The second text is the server's internal one for the same error.
    "revision of auth store is old",
    "revision in header is old",
)


ORIGIN: Final = b"cluster/origin"
"""After the prefix: the revision of the store from which the keys were copied.

Fences are revisions, and must never fall, but those of etcd cannot be raised. So the revisions of the port are those of etcd
plus this one. It is negative until all keys are copied. After etcd was restored from a backup, `quorate store raise-fences`
raises it. In a sealed store, `SEAL` and the seal follow the number.
"""
SEAL: Final = b" sealed: "


class Compacted(StoreError):
    """etcd has removed the old state for which a request asked."""


class _Doubt(NamedTuple):
    """What etcd must still have: the highest revision and the last write (or None) that were known before an odd reply."""

    revision: int
    write: Any


class _OddReply(Exception):
    """An attempt's reply has raised a doubt."""


class Connection:
    """One node's requests to etcd. A reply is late after `attempt_s`. Requests begin with member number `first`."""

    def __init__(
        self,
        address: EtcdAddress,
        clock: Clock,
        attempt_s: float,
        first: int = 0,
        *,
        for_command: bool = False,
    ) -> None:
        self._address = address
        self._clock = clock
        self.attempt_s = attempt_s
        self._channels = Channels(address)
        self._retired: list[Channels] = []  # with older certificates, until their calls have ended
        self._reread_at = -inf
        self._current = first % len(address.members)
        self._token: str | None = None  # None before a login; empty while etcd has authentication off
        self._logins = [asyncio.Lock() for _ in address.members]  # by member, because one may be frozen
        self._refused_since = inf  # the first of the refusals of the login since the last reply
        self._doubt: _Doubt | None = None
        self._resolving = asyncio.Lock()
        self._origin: int | None = None
        self._cluster = 0  # the id of etcd's cluster
        self._reported: set[str] = set()
        self._attempts: WeakSet[asyncio.Task[Any]] = WeakSet()
        self._stream_ends: WeakSet[asyncio.Task[Any]] = WeakSet()
        self._for_command = for_command  # which may use a sealed store
        self.closing = False  # then attempts outlive their callers, so that `close` can wait for them
        self.seal = ""  # known as soon as there was a reply
        self.problem = ""  # the last one, for messages
        self.lost_changes = ""  # how it was noticed that etcd has gone back to an older state
        self.why_restart = ""  # set while etcd keeps refusing the login, which only a new address can change
        self.last_write: Any = None  # a recent one that the node's copy has, as etcd sent it
        self.term = 0  # the highest term of etcd that was seen in a reply
        self.revision = 0  # the highest revision of etcd that was seen

    @property
    def origin(self) -> int:
        """See `ORIGIN`. Known as soon as there was a reply."""
        assert self._origin is not None, "no request was answered yet"
        return self._origin

    @property
    def member(self) -> str:
        """The member to which requests go now."""
        return self._address.members[self._current]

    async def read(
        self, call: Callable[[Any], Any], request: Request, deadline: float, *, large: bool = False
    ) -> Any:
        """Send a request that changes nothing. `call(channel)` returns the method. Raises `NoQuorum`."""
        try:
            return await self.write(call, request, deadline, large=large)
        except OutcomeUnknown as error:
            raise NoQuorum(str(error)) from error

    async def inquire(self, call: Callable[[Any], Any], request: Request, deadline: float) -> Any:
        """Like `read`, but the caller judges the reply and reports a refusal. It is also sent during a doubt."""
        try:
            return await self.write(call, request, deadline, report=False, judged=False)
        except OutcomeUnknown as error:
            raise NoQuorum(str(error)) from error

    async def write(
        self,
        call: Callable[[Any], Any],
        request: Request,
        deadline: float,
        *,
        report: bool = True,
        large: bool = False,
        judged: bool = True,
    ) -> Any:
        """Send a request that has the same effect however often it arrives. `report`: log what an operator has to repair.

        If its reply may be `large`, a member that is working on it gets no second copy. For `judged`, see `inquire`.

        Raises `NoQuorum` if it has certainly not arrived, `OutcomeUnknown` if it may have, and what `error_of` returns.
        """
        sent = False  # whether an attempt that has failed may have arrived
        attempts: dict[asyncio.Task[Any], int] = {}  # and the number of the member that was asked
        ended = asyncio.Queue[Ended]()
        try:
            while True:
                if judged and self._doubt is not None:
                    try:
                        await self.resolve_doubt(deadline)
                    except StoreError as error:
                        if (sent or attempts) and not self.lost_changes:
                            raise OutcomeUnknown(f"it may have happened, but {cause_of(error)}") from error
                        raise
                left_s = deadline - self._clock.monotonic()
                if left_s <= 0:
                    text = f"etcd at {', '.join(self._address.members)} did not reply in time"
                    raise OutcomeUnknown(text) if sent or attempts else NoQuorum(text)
                asked = self._current
                if not large or asked not in attempts.values():
                    sending = self._attempt(call, request, left_s, judged, ended)
                    started = subtask(sending, context=untraced_context())
                    attempts[started] = asked
                    self._attempts.add(started)
                within_s = min(left_s, self.attempt_s)
                try:
                    async with timeout(self._clock, within_s, patience(self._clock, within_s)):
                        attempt, outcome = await ended.get()
                except TimeoutError:
                    self.leave(asked, TimeoutError())
                    continue
                asked = attempts.pop(attempt)
                if not isinstance(outcome, BaseException):
                    if not judged or (self._doubt is None and not self.lost_changes):
                        return outcome
                    outcome = _OddReply()
                try:
                    raise outcome
                except _OddReply:
                    sent = True
                except TimeoutError as error:  # no token yet
                    self.leave(asked, error)
                except StoreError as error:
                    if report:
                        self.report(error)
                    raise
                except grpc.aio.AioRpcError as error:
                    refusal = error_of(error)
                    if refusal is not None:
                        if not sent and not attempts:
                            if report:
                                self.report(refusal)
                            raise refusal from error
                        # Another copy may have been carried out.
                        text = f"etcd did not reply at first, and then refused a copy: {cause_of(refusal)}"
                        raise OutcomeUnknown(text) from error
                    sent = sent or not _was_not_sent(error)
                    self.leave(asked, error)
                await sleep(self._clock, min(PAUSE_S, max(0.0, deadline - self._clock.monotonic())))
        finally:
            if not self.closing:
                for attempt in attempts:
                    attempt.cancel()

    async def _attempt(
        self,
        call: Callable[[Any], Any],
        request: Request,
        timeout_s: float,
        judged: bool,
        ended: asyncio.Queue[Ended],
    ) -> None:
        """It reports its end itself, which saves a turn of the loop."""
        task = asyncio.current_task()
        try:
            ended.put_nowait((task, await self._send(call, request, timeout_s, judged)))
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 -- `write` raises it
            ended.put_nowait((task, error))

    async def stream(self, call: Callable[[Any], Any], *, threaded: bool = False) -> Any:
        """Open a stream to the present member. The caller reads it, and calls `leave` when it breaks."""
        self.check()
        await self._log_in(None, self.attempt_s)
        if threaded and (hurry := busy_hurry()):
            return ThreadedStream(hurry, call(self._channels.threaded(self._current)), self._metadata())
        # In its first step, a stream starts a task that waits for its end. gRPC does not return that task.
        loop = asyncio.get_running_loop()
        others: set[asyncio.Task[Any]] = set()
        loop.call_soon(lambda: others.update(asyncio.all_tasks()))
        stream = untraced_context().run(call(self._channels.plain(self._current)), metadata=self._metadata())
        self._channels.calls.add(stream)
        loop.call_soon(lambda: self._stream_ends.update(asyncio.all_tasks() - others))
        return stream

    def leave(self, asked: int, error: grpc.aio.AioRpcError | TimeoutError) -> None:
        """The member with this number did not do its work: use the next one from now on."""
        if asked == self._current:
            reason = "too late" if isinstance(error, TimeoutError) else error.details()
            self.problem = f"etcd at {self.member} did not reply: {reason}"
            log.debug("%s", self.problem)
            self._current = (asked + 1) % len(self._address.members)
            self._reread_certificates()

    def _reread_certificates(self) -> None:
        """Make new channels if the files have changed. An open connection outlasts its certificates, so a failure is early enough."""
        now = self._clock.monotonic()
        if self.closing or now < self._reread_at + REREAD_S:
            return
        self._reread_at = now
        try:
            if self._channels.are_outdated():
                old, self._channels = self._channels, Channels(self._address)
                self._retired.append(old)
                log.info("the certificates for etcd have changed, and were read again")
        except ConfigError as error:
            self._log_once(logging.WARNING, f"{error}. This node keeps the earlier ones")

    async def _close_retired(self) -> None:
        for channels in [one for one in self._retired if one.are_idle()]:
            await channels.close()
            with suppress(ValueError):  # another attempt was faster
                self._retired.remove(channels)

    @property
    def number(self) -> int:
        """The number of the present member, for `leave`."""
        return self._current

    def check(self) -> None:
        """Raise a `StoreError` if etcd has gone back to an older state."""
        if self.lost_changes:
            raise StoreError(
                f"etcd has lost changes, probably because it was restored from a backup: {self.lost_changes}. Stop all nodes, "
                "raise the fences with `quorate store raise-fences`, and start the nodes again"
            )

    def went_back(self, how: str) -> None:
        """Carry out nothing more, because etcd has gone back to an older state. Raises a `StoreError`."""
        self.lost_changes = self.lost_changes or how
        self.check()

    def doubt(self, how: str) -> None:
        """A reply looks as if etcd had gone back to an older state. Rely on none until `resolve_doubt` has returned."""
        if self._doubt is None:
            log.info("checking whether etcd has lost changes: %s", how)
            self.problem = f"etcd may have lost changes, and has not yet shown otherwise: {how}"
            self._current = (self._current + 1) % len(self._address.members)
        self._doubt = _Doubt(self.revision, self.last_write)

    async def resolve_doubt(self, deadline: float) -> None:
        """Return when there is no doubt. Raises `NoQuorum` at the deadline, and a `StoreError` if etcd has lost changes."""
        try:
            while self._doubt is not None:
                async with (
                    timeout(self._clock, max(0.0, deadline - self._clock.monotonic())),
                    self._resolving,
                ):
                    await self._examine(deadline)
            self.check()
        except TimeoutError:
            raise NoQuorum(self.problem) from None
        except StoreError as error:
            self.report(error)
            raise

    async def _examine(self, deadline: float) -> None:
        """Resolve the present doubt. One that is raised meanwhile needs later writes."""
        if (doubt := self._doubt) is None:
            return
        try:
            missing = await self._what_is_missing(doubt, deadline)
        except NoQuorum:  # possibly early, if one copy of a request was refused
            await sleep(self._clock, PAUSE_S)
            return
        self.lost_changes = self.lost_changes or missing
        if self._doubt is doubt or missing:
            self._doubt = None

    async def _what_is_missing(self, doubt: _Doubt, deadline: float) -> str:
        """Ask by writes that change nothing. Returns "" if etcd has everything. Raises `StoreError`s."""

        async def through_log(*reads: Any) -> Any:
            nothing = rpc.DeleteRangeRequest(key=self._address.prefix + NEVER)
            request = rpc.TxnRequest(success=[*reads, rpc.RequestOp(request_delete_range=nothing)])
            return await self.inquire(lambda channel: rpc.KVStub(channel).Txn, request, deadline)

        how = self._how_odd((await through_log()).header, doubt.revision)
        if how or doubt.write is None:
            return how
        revision = doubt.write.mod_revision
        read = rpc.RangeRequest(key=doubt.write.key, revision=revision)
        try:
            found = await through_log(rpc.RequestOp(request_range=read))
        except Compacted:
            return f"a reply was older than its revision {revision}, which it has compacted since"
        if list(found.responses[0].response_range.kvs) != [doubt.write]:
            return f"what was written at its revision {revision} is missing"
        return ""

    async def wait_for_replies(self) -> None:
        """Wait until no request is under way, or they are late."""
        with suppress(TimeoutError):
            async with timeout(self._clock, self.attempt_s):
                while under_way := [attempt for attempt in self._attempts if not attempt.done()]:
                    await asyncio.wait(under_way)

    async def close(self) -> None:
        """Cancel all calls, and wait until gRPC has reported their end.

        It reports to the event loop that made a call. If that is closed by then, an error is logged in the next loop that uses gRPC.
        It has no way to wait for cancelled calls. So this lets requests end, and waits for the tasks of the streams.
        Then it makes one more call, which fails, because all reports are in one queue.
        """
        await self.wait_for_replies()
        for attempt in list(self._attempts):
            attempt.cancel()
        for channels in (*self._retired, self._channels):
            await channels.close()
        await asyncio.gather(*self._stream_ends, return_exceptions=True)
        async with grpc.aio.insecure_channel(_NOWHERE) as channel:
            with suppress(grpc.aio.AioRpcError):
                await untraced_context().run(channel.unary_unary("/quorate/Close"), b"", timeout=0)

    async def _send(
        self, call: Callable[[Any], Any], request: Request, timeout_s: float, judged: bool
    ) -> Any:
        self.check()
        if self._retired:
            await self._close_retired()
        if self._origin is None:
            key = self._address.prefix + ORIGIN
            found = await self._sent_as_user(
                lambda channel: rpc.KVStub(channel).Range, rpc.RangeRequest(key=key), timeout_s
            )
            number, _, seal = (found.kvs[0].value if found.kvs else b"0").partition(SEAL)
            origin, self.seal = self.read_origin(number), seal.decode(errors="replace")
            if self.seal and not self._for_command:
                raise Sealed(self.seal)
            if origin < 0:
                raise StoreError(
                    f"the copy to {self._address.prefix.decode()} in etcd was interrupted: remove its keys with "
                    f"{self._address.removal()}, and repeat it"
                )
            self._origin = origin
        known = self.revision  # at this moment, because replies may overtake each other
        reply = await self._sent_as_user(call, request, timeout_s)
        if judged and not self.accepts(reply.header, known):
            raise _OddReply
        self.check()
        return reply

    async def _sent_as_user(self, call: Callable[[Any], Any], request: Request, timeout_s: float) -> Any:
        try:
            reply = await self._sent_with_token(call, request, timeout_s)
        except grpc.aio.AioRpcError as error:
            if _means(error, _LOGIN_REFUSED):
                self._login_refused(error)
            raise
        self._refused_since, self.why_restart = inf, ""
        return reply

    def _login_refused(self, error: grpc.aio.AioRpcError) -> None:
        now = self._clock.monotonic()
        self._refused_since = min(self._refused_since, now)
        if now - self._refused_since >= REFUSED_S:
            self.why_restart = (
                f"etcd keeps refusing this node's login ({error.details()}). Correct the user and the password in the address "
                "of the store, and restart this node"
            )

    async def _sent_with_token(self, call: Callable[[Any], Any], request: Request, timeout_s: float) -> Any:
        await self._log_in(None, timeout_s)
        token = self._token
        try:
            return await self._sent(call, request, timeout_s)
        except grpc.aio.AioRpcError as error:
            if not self._address.user or not _means(error, _LOGIN_AGAIN):
                raise
        await self._log_in(token, timeout_s)  # the request was refused, so it may be repeated
        return await self._sent(call, request, timeout_s)

    def read_origin(self, value: bytes) -> int:
        """Read the value of `ORIGIN`. Raises a `StoreError`."""
        try:
            return int(value)
        except ValueError:
            key = (self._address.prefix + ORIGIN).decode()
            raise StoreError(
                f"another program has written {value[:40]!r} to {key} in etcd. Stop all nodes, delete that key, and run "
                "`quorate store raise-fences`"
            ) from None

    def accepts(self, header: Any, known: int = 0) -> bool:
        """Take the state of etcd from a reply, or raise a doubt. It must not be older than `known`, the revision when it was requested."""
        if how := self._how_odd(header, known):
            self.doubt(how)
            return False
        self._cluster = header.cluster_id
        self.revision, self.term = max(self.revision, header.revision), max(self.term, header.raft_term)
        return True

    def _how_odd(self, header: Any, known: int) -> str:
        if header.revision < known:
            return f"its revision was {known} before, and is {header.revision} now"
        if self._cluster not in (0, header.cluster_id):
            return f"its cluster was {self._cluster:x} before, and is {header.cluster_id:x} now"
        return ""

    def report(self, error: Exception) -> None:
        """Log each error that an operator has to repair, once."""
        if type(error) in (StoreError, Overloaded):
            self.problem = str(error)
            self._log_once(logging.ERROR, self.problem)

    def _log_once(self, level: int, text: str) -> None:
        if text not in self._reported:
            self._reported.add(text)
            log.log(level, "%s", text)

    def _sent(self, call: Callable[[Any], Any], request: Request, timeout_s: float) -> Awaitable[Any]:
        if busy_hurry():
            return reply_of(
                call(self._channels.threaded(self._current)).future(request, timeout_s, self._metadata())
            )
        sent: Awaitable[Any] = call(self._channels.plain(self._current))(
            request, timeout=timeout_s, metadata=self._metadata()
        )
        self._channels.calls.add(sent)
        return sent

    def _metadata(self) -> tuple[tuple[str, str], ...]:
        """With `hasleader`, a member without a leader refuses requests, instead of letting them wait."""
        has_leader = ("hasleader", "true")
        return (("token", self._token), has_leader) if self._token else (has_leader,)

    async def _log_in(self, refused: str | None, timeout_s: float) -> None:
        """Get a token, unless there is another one than `refused`. Requests share it, because etcd checks passwords slowly."""
        if not self._address.user or self._token not in (None, refused):
            return
        async with timeout(self._clock, timeout_s), self._logins[self._current]:
            if self._token in (None, refused):
                self._token = None
                request = rpc.AuthenticateRequest(name=self._address.user, password=self._address.password)
                try:
                    reply = await self._sent(
                        lambda channel: rpc.AuthStub(channel).Authenticate, request, timeout_s
                    )
                except grpc.aio.AioRpcError as error:
                    if not _means(error, _NO_LOGIN):
                        raise
                    log.warning(
                        "etcd has authentication off, so the password is not used until it is turned on"
                    )
                    self._token = ""
                else:
                    self._token = reply.token


def error_of(error: grpc.aio.AioRpcError) -> Exception | None:
    """The error that a refusal by etcd stands for; None if another member may do better."""
    code, text = error.code(), error.details() or ""
    if _means(error, _LEARNER):
        return None
    if "requested lease not found" in text:
        return SessionLost("the session has ended; nothing happened")
    if _means(error, _TOO_LARGE):
        return TooLarge(f"etcd refused the request: {text}; nothing happened")
    if "has been compacted" in text:
        return Compacted(f"etcd refused the request: {text}; nothing happened")
    if code is Code.RESOURCE_EXHAUSTED:
        return Overloaded(f"etcd refused the request: {text}; nothing happened")
    if code in (
        Code.OUT_OF_RANGE,
        Code.PERMISSION_DENIED,
        Code.UNAUTHENTICATED,
        Code.INVALID_ARGUMENT,
        Code.FAILED_PRECONDITION,
    ):
        return StoreError(f"etcd refused the request: {text}; nothing happened")
    return None


def _was_not_sent(error: grpc.aio.AioRpcError) -> bool:
    return _means(error, _LEARNER) or (error.code() is Code.UNAVAILABLE and _means(error, _NOT_SENT))


def _means(error: grpc.aio.AioRpcError, texts: tuple[str, ...]) -> bool:
    details = (error.details() or "").lower()
    return any(text in details for text in texts)
