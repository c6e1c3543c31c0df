"""Calls through gRPC's threads, for a busy loop. Those of `grpc.aio` take several turns, which no `Hurry` can shorten."""

import asyncio
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Any

import grpc

from quorate.core.host.hurry import Hurry, result_of

UNREAD = 256  # messages of a stream that may wait for the loop


async def reply_of(call: Any) -> Any:
    """Wait for the future of a call. Raises as `grpc.aio` does."""
    try:
        return await result_of(call)
    except grpc.RpcError as error:
        raise _as_aio(error) from None


class ThreadedStream:
    """Like a stream of `grpc.aio`. Its thread ends with `cancel`."""

    def __init__(self, hurry: Hurry, method: Callable[..., Any], metadata: object) -> None:
        self._requests = SimpleQueue[Any]()
        self._responses = asyncio.Queue[Any]()
        self._room = threading.Semaphore(UNREAD)
        self._call = method(iter(self._requests.get, None), metadata=metadata)
        threading.Thread(target=self._receive, args=[hurry], name="quorate etcd", daemon=True).start()

    async def write(self, request: object) -> None:
        self._requests.put(request)

    async def read(self) -> Any:
        response = await self._responses.get()
        self._room.release()
        if isinstance(response, grpc.RpcError):
            raise _as_aio(response)
        return response

    def cancel(self) -> None:
        self._call.cancel()
        self._requests.put(None)
        self._room.release(UNREAD)

    def _receive(self, hurry: Hurry) -> None:
        with suppress(RuntimeError):  # the loop was closed
            end: object = grpc.aio.EOF  # pyright: ignore[reportAttributeAccessIssue]  # its stubs lack it
            try:
                for response in self._call:
                    self._room.acquire()
                    hurry.call_soon_threadsafe(self._responses.put_nowait, response)
            except grpc.RpcError as error:
                end = error
            hurry.call_soon_threadsafe(self._responses.put_nowait, end)


def _as_aio(error: Any) -> grpc.aio.AioRpcError:
    return grpc.aio.AioRpcError(error.code(), grpc.aio.Metadata(), grpc.aio.Metadata(), error.details())
