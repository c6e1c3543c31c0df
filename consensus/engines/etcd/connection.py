"""Requests to an etcd cluster. They go to one member, and also to the next one when the reply is late. The first reply counts.

Revisions, and so fences, never fall. So if etcd has gone back to an older state, a connection carries out nothing more.

The messages and stubs are those that the package `aetcd` has generated from etcd's definitions. The channels are ours,
because its client has no TLS, and its watches end with their member.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final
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
from quorate.core.runtime.hurry import busy_hurry, patience, subtask
from quorate.core.runtime.untraced import untraced_context

from .address import EtcdAddress
from .threaded import ThreadedStream, reply_of

log = logging.getLogger("quorate.consensus")

Code = grpc.StatusCode
Request = Any  # the generated classes have no types
Ended = tuple[Any, Any]  # the task of an attempt, and its reply or error

PAUSE_S: Final = 0.05  # before another member is tried
_NOWHERE: Final = "unix:/dev/null"
_OPTIONS: Final = [
    # etcd closes connections that ask more often than every 5 s, or while there are no calls.
    ("grpc.keepalive_time_ms", 6000),
    ("grpc.keepalive_timeout_ms", 5000),
    ("grpc.http2.max_pings_without_data", 0),
    ("grpc.http2.bdp_probe", 0),  # its pings count, too
    ("grpc.initial_reconnect_backoff_ms", 100),
    ("grpc.min_reconnect_backoff_ms", 100),
    ("grpc.max_reconnect_backoff_ms", 1000),
    ("grpc.max_receive_message_length", -1),
    ("grpc.use_local_subchannel_pool", 1),  # two nodes in a process share nothing
]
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
        self._credentials = credentials = _credentials(address) if address.tls else None
        self._channels = [
            grpc.aio.insecure_channel(member, options=_OPTIONS)
            if credentials is None
            else grpc.aio.secure_channel(member, credentials, options=_OPTIONS)
            for member in address.members
        ]
        self._threaded: dict[str, grpc.Channel] = {}  # by member, once the loop has been busy
        self._current = first % len(self._channels)
        self._token: str | None = None  # None before a login; empty while etcd has authentication off
        self._logins = [asyncio.Lock() for _ in self._channels]  # by member, because one may be frozen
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

    async def write(
        self,
        call: Callable[[Any], Any],
        request: Request,
        deadline: float,
        *,
        report: bool = True,
        large: bool = False,
    ) -> Any:
        """Send a request that has the same effect however often it arrives. `report`: log what an operator has to repair.

        If its reply may be `large`, a member that is working on it gets no second copy.

        Raises `NoQuorum` if it has certainly not arrived, `OutcomeUnknown` if it may have, and what `error_of` returns.
        """
        sent = False  # whether an attempt that has failed may have arrived
        attempts: dict[asyncio.Task[Any], int] = {}  # and the number of the member that was asked
        ended = asyncio.Queue[Ended]()
        try:
            while True:
                left_s = deadline - self._clock.monotonic()
                if left_s <= 0:
                    text = f"etcd at {', '.join(self._address.members)} did not reply in time"
                    raise OutcomeUnknown(text) if sent or attempts else NoQuorum(text)
                asked = self._current
                if not large or asked not in attempts.values():
                    started = subtask(self._attempt(call, request, left_s, ended), context=untraced_context())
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
                    return outcome
                try:
                    raise outcome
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
        self, call: Callable[[Any], Any], request: Request, timeout_s: float, ended: asyncio.Queue[Ended]
    ) -> None:
        """It reports its end itself, which saves a turn of the loop."""
        task = asyncio.current_task()
        try:
            ended.put_nowait((task, await self._send(call, request, timeout_s)))
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 -- `write` raises it
            ended.put_nowait((task, error))

    async def stream(self, call: Callable[[Any], Any], *, threaded: bool = False) -> Any:
        """Open a stream to the present member. The caller reads it, and calls `leave` when it breaks."""
        self.check()
        await self._log_in(None, self.attempt_s)
        if threaded and (hurry := busy_hurry()):
            return ThreadedStream(hurry, call(self._threaded_channel()), self._metadata())
        # In its first step, a stream starts a task that waits for its end. gRPC does not return that task.
        loop = asyncio.get_running_loop()
        others: set[asyncio.Task[Any]] = set()
        loop.call_soon(lambda: others.update(asyncio.all_tasks()))
        stream = untraced_context().run(call(self._channels[self._current]), metadata=self._metadata())
        loop.call_soon(lambda: self._stream_ends.update(asyncio.all_tasks() - others))
        return stream

    def leave(self, asked: int, error: grpc.aio.AioRpcError | TimeoutError) -> None:
        """The member with this number did not do its work: use the next one from now on."""
        if asked == self._current:
            reason = "too late" if isinstance(error, TimeoutError) else error.details()
            self.problem = f"etcd at {self.member} did not reply: {reason}"
            log.debug("%s", self.problem)
            self._current = (asked + 1) % len(self._channels)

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
        while self._threaded:
            self._threaded.popitem()[1].close()
        await asyncio.gather(*(channel.close() for channel in self._channels))
        await asyncio.gather(*self._stream_ends, return_exceptions=True)
        async with grpc.aio.insecure_channel(_NOWHERE) as channel:
            with suppress(grpc.aio.AioRpcError):
                await untraced_context().run(channel.unary_unary("/quorate/Close"), b"", timeout=0)

    async def _send(self, call: Callable[[Any], Any], request: Request, timeout_s: float) -> Any:
        self.check()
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
        self._learn(reply.header, known)
        self.check()
        return reply

    async def _sent_as_user(self, call: Callable[[Any], Any], request: Request, timeout_s: float) -> Any:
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

    def _learn(self, header: Any, known: int) -> None:
        """Take the state of etcd from a reply. It must not be older than `known`, the revision when the request was sent."""
        if self.lost_changes:
            return
        if header.revision < known:
            self.lost_changes = f"its revision was {known} before, and is {header.revision} now"
        elif self._cluster not in (0, header.cluster_id):
            self.lost_changes = f"its cluster was {self._cluster:x} before, and is {header.cluster_id:x} now"
        self._cluster = header.cluster_id
        self.revision, self.term = max(self.revision, header.revision), max(self.term, header.raft_term)

    def report(self, error: Exception) -> None:
        """Log each error that an operator has to repair, once."""
        if type(error) in (StoreError, Overloaded):
            self.problem = str(error)
            if self.problem not in self._reported:
                self._reported.add(self.problem)
                log.error("%s", error)

    def _sent(self, call: Callable[[Any], Any], request: Request, timeout_s: float) -> Awaitable[Any]:
        if busy_hurry():
            return reply_of(call(self._threaded_channel()).future(request, timeout_s, self._metadata()))
        sent: Awaitable[Any] = call(self._channels[self._current])(
            request, timeout=timeout_s, metadata=self._metadata()
        )
        return sent

    def _threaded_channel(self) -> grpc.Channel:
        if (member := self.member) not in self._threaded:
            self._threaded[member] = (
                grpc.insecure_channel(member, _OPTIONS)
                if self._credentials is None
                else grpc.secure_channel(member, self._credentials, _OPTIONS)
            )
        return self._threaded[member]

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


def _credentials(address: EtcdAddress) -> grpc.ChannelCredentials:
    try:
        ca, key, cert = (
            path.read_bytes() if path else None for path in (address.ca, address.key, address.cert)
        )
    except OSError as error:
        raise ConfigError(f"cannot read the certificates for etcd: {error}") from error
    return grpc.ssl_channel_credentials(ca, key, cert)
