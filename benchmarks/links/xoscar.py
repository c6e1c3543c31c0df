"""xoscar in the link benchmark. Its one-way message is `tell`, which the receiver acknowledges."""

import asyncio
import importlib
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import Any, TypeVar

from .method import BATCH, SMALL_BYTES

T = TypeVar("T")


class ActorClient:
    def __init__(self, echo: Any, sink: Any) -> None:
        self._echo, self._sink = echo.echo, sink

    def call(self, payload: bytes) -> Awaitable[object]:
        reply: Awaitable[object] = self._echo(payload)
        return reply

    async def stream(self, payload: bytes, more: Callable[[], bool]) -> int:
        tell, batch = self._sink.take.tell, BATCH if len(payload) <= SMALL_BYTES else 1
        while True:
            await asyncio.gather(*(tell(payload) for _ in range(batch)))
            if not more():
                return int(await self._sink.report())

    def spawn(self, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return asyncio.ensure_future(work())


@asynccontextmanager
async def serve(address: str) -> AsyncIterator[None]:
    xoscar: Any = importlib.import_module("xoscar")

    class Receiver(xoscar.Actor):  # type: ignore[misc]  # xoscar may not be installed
        count = 0

        def echo(self, payload: bytes) -> bytes:
            return payload

        def take(self, payload: bytes) -> None:
            self.count += 1

        def report(self) -> int:
            count, self.count = self.count, 0
            return count

    async with await xoscar.create_actor_pool(address, n_process=0):
        for uid in ("echo", "sink"):
            await xoscar.create_actor(Receiver, address=address, uid=uid)
        yield


@asynccontextmanager
async def connect(address: str) -> AsyncIterator[ActorClient]:
    xoscar: Any = importlib.import_module("xoscar")
    echo, sink = [await xoscar.actor_ref(address=address, uid=uid) for uid in ("echo", "sink")]
    yield ActorClient(echo, sink)
