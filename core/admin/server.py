"""The server side of a node's admin interface, and the messages that both sides use.

    REQUEST  msgpack [id, operation, arguments]
    REPLY    msgpack [id, True, result]  or  [id, False, type of error, message]

Messages contain only plain values: None, booleans, numbers, text, bytes, lists and maps. A client is authenticated by
the cookie like a node, but it is not a peer: it has one connection, and other nodes do not learn of it.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable
from contextvars import copy_context
from typing import Any

from quorate.core.errors import ConfigError, DecodeError, EncodeError
from quorate.core.links.connection import Connection
from quorate.core.links.endpoint import Endpoint
from quorate.core.runtime.background import own_task
from quorate.core.runtime.ports import Timer
from quorate.core.values.frames import Internal
from quorate.core.values.packing import pack, unpack
from quorate.core.values.text import text_of_integer

log = logging.getLogger("quorate.links")

_KEYS_LIMIT = 100  # of a dict in the arguments
_REQUESTS_LIMIT = 64  # running at the same time, per client


def encode_request(number: int, op: str, args: object) -> bytes:
    """Raises `EncodeError` if `args` are not plain values."""
    return _pack([number, op, args], f"the arguments of {op!r}")


def decode_request(payload: bytes) -> tuple[int, str, object]:
    """Raises `DecodeError`."""
    match unpack(payload, keys_limit=_KEYS_LIMIT):
        case [int(number), str(op), args]:
            return number, op, args
    raise DecodeError("invalid request: expected [id, operation, arguments]")


def encode_reply(number: int, result: object) -> bytes:
    """An integer beyond 64 bits is sent as text. Raises `EncodeError` if `result` is not a plain value."""
    try:
        return _pack([number, True, result], "the result")
    except EncodeError:
        return _pack([number, True, _with_integers_as_text(result)], "the result")


def _with_integers_as_text(value: object) -> object:
    if isinstance(value, list | tuple):
        return list(map(_with_integers_as_text, value))
    if isinstance(value, dict):
        return {_with_integers_as_text(key): _with_integers_as_text(part) for key, part in value.items()}
    return text_of_integer(value) if isinstance(value, int) and not -(2**63) <= value < 2**64 else value


def encode_error(number: int, error: BaseException) -> bytes:
    return _pack([number, False, type(error).__name__, str(error)], "the error")


def decode_reply(payload: bytes) -> tuple[int, bool, object, str]:
    """Return (id, True, result, "") or (id, False, type of error, message). Raises `DecodeError`."""
    match unpack(payload, keys_limit=len(payload), members_limit=len(payload)):
        case [int(number), True, result]:
            return number, True, result, ""
        case [int(number), False, str(kind), str(text)]:
            return number, False, kind, text
    raise DecodeError("invalid reply: expected [id, True, result] or [id, False, type, message]")


def _pack(value: object, what: str) -> bytes:
    try:
        return pack(value)
    except EncodeError as error:
        raise EncodeError(f"{what} cannot be sent: {error}") from error


Operation = Callable[[Any], Awaitable[object]]


class AdminServer:
    """The operations that a node offers to command-line clients, and the connected clients."""

    def __init__(self, name: str) -> None:
        self.name = name
        self._operations: dict[str, Operation] = {}
        self._sessions: dict[AdminSession, None] = {}  # in the order in which they connected
        self._closed = False

    def add(self, op: str, operation: Operation, *, replace: bool = False) -> None:
        """Offer `op`, which runs `await operation(args)`. Arguments and result are plain values."""
        if op in self._operations and not replace:
            raise ConfigError(f"the operation {op!r} already has a handler")
        self._operations[op] = operation

    async def run(self, op: str, args: object) -> object:
        """Run an operation and return its result. If it raises an exception, the client gets its type and message."""
        operation = self._operations.get(op)
        if operation is None:
            raise ConfigError(f"node {self.name} has no operation {op!r:.100}")
        return await operation(args)

    def accept(self, connection: Connection, endpoint: Endpoint) -> bool:
        """Serve an authenticated client. Returns False if there are too many, or the node is stopping."""
        if self._closed or len(self._sessions) >= endpoint.config.clients_limit:
            return False
        session = AdminSession(connection, endpoint, self.run, self._sessions.pop)
        self._sessions[session] = None
        session.start()
        return True

    async def close(self, reason: str) -> None:
        """Disconnect all clients, and accept no new ones."""
        self._closed = True
        sessions = list(self._sessions)
        for session in sessions:
            session.close(reason)
        for session in sessions:
            await session.finished()


class AdminSession:
    """One connected client. Runs its requests concurrently, and disconnects it after `client_idle_s` without one."""

    def __init__(
        self,
        connection: Connection,
        endpoint: Endpoint,
        handler: Callable[[str, object], Awaitable[object]],
        ended: Callable[["AdminSession"], None],
    ) -> None:
        self._connection = connection
        self._endpoint = endpoint
        self._handler = handler
        self._ended = ended
        self._tasks: dict[asyncio.Task[None], None] = {}  # in the order in which they started
        self._idle: Timer | None = None
        self._over = False

    def start(self) -> None:
        self._wait_idle()
        self._connection.attach(self, frame_limit_bytes=self._endpoint.config.control_frame_limit_bytes)

    def frame(self, connection: Connection, channel: int, payload: bytes) -> None:
        if channel != Internal.REQUEST:
            self.close("the client sent something other than a request")
            return
        try:
            number, op, args = decode_request(payload)
        except DecodeError as error:
            self.close(str(error))
            return
        if len(self._tasks) >= _REQUESTS_LIMIT:
            self.close(f"the client sent more than {_REQUESTS_LIMIT} requests at the same time")
            return
        if connection.queued_bytes > self._endpoint.config.control_buffer_bytes:
            self.close("the client keeps asking, but does not read the replies")
            return
        self._stop_idle()
        task = own_task(
            self._answer(number, op, args), name=f"quorate admin {op[:40]}", context=copy_context()
        )
        self._tasks[task] = None
        task.add_done_callback(self._answered)

    def lane_over(self, connection: Connection, reason: str) -> None:
        self.close(reason)

    def close(self, reason: str) -> None:
        if self._over:
            return
        self._over = True
        self._stop_idle()
        for task in self._other_tasks():
            task.cancel()
        self._connection.close(reason)
        self._ended(self)

    async def finished(self) -> None:
        """Return when no request is running. Call `close` first."""
        await asyncio.gather(*self._other_tasks(), return_exceptions=True)

    def _other_tasks(self) -> list[asyncio.Task[None]]:
        """The requests that are running, without the one that closes its own node."""
        return [task for task in self._tasks if task is not asyncio.current_task()]

    async def _answer(self, number: int, op: str, args: object) -> None:
        try:
            reply = encode_reply(number, await self._handler(op, args))
        except Exception as error:
            log.debug(
                "%s: the request %r of a command-line client failed", self._endpoint.name, op, exc_info=True
            )
            reply = encode_error(number, error)
        limit = self._endpoint.config.control_frame_limit_bytes
        if len(reply) > limit:
            reply = encode_error(
                number, EncodeError(f"the result has {len(reply)} bytes, over the limit of {limit}")
            )
        self._connection.send(Internal.REPLY, reply)

    def _answered(self, task: asyncio.Task[None]) -> None:
        self._tasks.pop(task, None)
        if not self._tasks and not self._over:
            self._wait_idle()

    def _wait_idle(self) -> None:
        self._stop_idle()
        self._idle = self._endpoint.runtime.clock.call_later(
            self._endpoint.config.client_idle_s, self.close, "the client has sent no request for too long"
        )

    def _stop_idle(self) -> None:
        if self._idle is not None:
            self._idle.cancel()
            self._idle = None
