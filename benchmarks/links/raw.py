"""Raw uvloop and msgpack in the link benchmark: one TCP connection, without processes, timeouts or authentication.

Each message is `(kind, number, payload)`. Writes are coalesced. A payload over 1 MiB travels in fragments of 64 KiB.
"""

import asyncio
import itertools
import mmap
import socket
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing
from typing import Any, TypeVar, cast

import msgpack

from .method import BATCH, MIB, SMALL_BYTES

T = TypeVar("T")

CALL, MESSAGE, FRAGMENT, COUNT = range(4)
FRAGMENT_BYTES = 64 * 1024
SOCKET_BYTES = 128 * 1024  # by default, megabytes wait in the kernel, and each ping waits behind them


class Connection(asyncio.Protocol):
    def __init__(self) -> None:
        self._pack = msgpack.Packer().pack
        self._unpacker = msgpack.Unpacker(use_list=False)

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            transport.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, option, SOCKET_BYTES)


class Server(Connection):
    _count = 0
    _buffer: mmap.mmap | None = None  # unlike a bytearray, it is not filled with zeros in one step

    def data_received(self, data: bytes) -> None:
        self._unpacker.feed(data)
        replies: list[bytes] = []
        for kind, number, payload in self._unpacker:
            if kind == MESSAGE:
                self._count += 1
            elif kind == CALL:
                replies.append(self._pack((number, payload)))
            elif kind == FRAGMENT:
                self._reassemble(number, payload)
            else:
                replies.append(self._pack((number, self._count)))
                self._count = 0
        if replies:
            self._transport.write(b"".join(replies))

    def _reassemble(self, total_bytes: int, fragment: bytes) -> None:
        if self._buffer is None:
            self._buffer = mmap.mmap(-1, total_bytes, flags=mmap.MAP_PRIVATE)
        self._buffer.write(fragment)
        if self._buffer.tell() == total_bytes:
            self._buffer = None
            self._count += 1


class RawClient(Connection):
    def __init__(self) -> None:
        super().__init__()
        self._loop = asyncio.get_running_loop()
        self._numbers = itertools.count()
        self._pending: dict[int, asyncio.Future[Any]] = {}
        self._unsent: list[bytes] = []
        self._room = asyncio.Event()
        self._room.set()

    def data_received(self, data: bytes) -> None:
        self._unpacker.feed(data)
        for number, reply in self._unpacker:
            self._pending.pop(number).set_result(reply)

    def pause_writing(self) -> None:
        self._room.clear()

    def resume_writing(self) -> None:
        self._room.set()

    def call(self, payload: bytes, kind: int = CALL) -> "asyncio.Future[Any]":
        number = next(self._numbers)
        reply = self._pending[number] = self._loop.create_future()
        self._unsent.append(self._pack((kind, number, payload)))
        if len(self._pending) == 1:
            self._flush()
        elif len(self._unsent) == 1:
            self._loop.call_soon(self._flush)
        return reply

    async def stream(self, payload: bytes, more: Callable[[], bool]) -> int:
        pack, size = self._pack, len(payload)
        while True:
            if size <= SMALL_BYTES:
                await self._write(b"".join([pack((MESSAGE, 0, payload)) for _ in range(BATCH)]))
            elif size <= MIB:
                await self._write(pack((MESSAGE, 0, payload)))
            else:
                for at in range(0, size, FRAGMENT_BYTES):
                    await self._write(pack((FRAGMENT, size, memoryview(payload)[at : at + FRAGMENT_BYTES])))
            if not more():
                return int(await self.call(b"", COUNT))

    def spawn(self, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return asyncio.ensure_future(work())

    def _flush(self) -> None:
        self._transport.write(b"".join(self._unsent))
        self._unsent.clear()

    async def _write(self, data: bytes) -> None:
        self._transport.write(data)
        await (asyncio.sleep(0) if self._room.is_set() else self._room.wait())


@asynccontextmanager
async def serve(address: str) -> AsyncIterator[None]:
    host, port = address.split(":")
    with closing(await asyncio.get_running_loop().create_server(Server, host, int(port))):
        yield


@asynccontextmanager
async def connect(address: str) -> AsyncIterator[RawClient]:
    host, port = address.split(":")
    transport, client = await asyncio.get_running_loop().create_connection(RawClient, host, int(port))
    with closing(transport):
        yield client
