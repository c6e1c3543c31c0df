"""Quorate in the link benchmark: two nodes with the default settings, with or without TLS."""

import asyncio
import hashlib
import subprocess
import sys
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any, TypeVar

import quorate
from benchmarks.peers import free_address

from .method import BATCH, SMALL_BYTES

T = TypeVar("T")

COOKIE = "only-for-the-link-benchmark"


class Echo(quorate.GenServer):
    def echo(self, payload: bytes) -> bytes:
        return payload


async def sink(self: quorate.Process) -> None:
    """Count payloads. On request, report their number since the last report, or the digest of the last one."""
    count, last = 0, b""
    while True:
        message = await self.receive()
        if isinstance(message, bytes):
            count, last = count + 1, message
        elif message[0] == "count":
            self.send(message[1], count)
            count = 0
        else:
            self.send(message[1], await digest(last))


async def digest(payload: bytes) -> str:
    return (await asyncio.to_thread(hashlib.sha256, payload)).hexdigest()


class NodeClient:
    def __init__(self, node: quorate.Node, echo: quorate.Ref[Echo], receiver: quorate.Pid) -> None:
        self._node, self._echo, self._sink = node, echo, receiver

    def call(self, payload: bytes) -> Awaitable[object]:
        return self._echo.call(Echo.echo, payload)

    async def stream(self, payload: bytes, more: Callable[[], bool]) -> int:
        async def sender(process: quorate.Process) -> int:
            to = self._sink
            while True:
                if len(payload) > SMALL_BYTES:
                    await process.send_patiently(to, payload)
                else:
                    for _ in range(BATCH):
                        process.send(to, payload)
                await asyncio.sleep(0)
                if not more():
                    return int(await self._ask_sink("count", process))

        return await self._run(sender)

    def spawn(self, work: Callable[[], Awaitable[T]]) -> Awaitable[T]:
        return self._run(lambda _: work())

    async def last_digest(self) -> str:
        """Return the digest of the last payload that arrived."""
        return str(await self._run(partial(self._ask_sink, "digest")))

    async def _ask_sink(self, question: str, process: quorate.Process) -> Any:
        process.monitor(self._sink)
        await process.send_patiently(self._sink, (question, process.pid))
        answer = await process.receive()
        if isinstance(answer, quorate.Down):
            raise ConnectionError(f"the receiver was lost, so nothing was measured: {answer.reason}")
        return answer

    def _run(self, work: Callable[[quorate.Process], Awaitable[T]]) -> "asyncio.Future[T]":
        result: asyncio.Future[T] = asyncio.get_running_loop().create_future()

        async def body(process: quorate.Process) -> None:
            try:
                result.set_result(await work(process))
            except (quorate.QuorateError, ConnectionError) as error:
                result.set_exception(error)

        self._node.spawn(body)
        return result


def make_certificates(folder: str) -> None:
    command = [sys.executable, "-m", "quorate", "certs", "make", "--dir", folder, "*@127.0.0.1"]
    subprocess.run(command, check=True, capture_output=True, text=True)


def _node(app: str, address: str, certificates: str | None) -> quorate.Node:
    options: dict[str, Any] = {}
    if certificates is not None:
        folder = Path(certificates)
        options["tls"] = quorate.TLS(
            folder / "_@127.0.0.1.pem", folder / "_@127.0.0.1.key", folder / "ca.pem"
        )
    return quorate.Node(f"{app}@{address}", cookie=COOKIE, exports=[Echo, sink], **options)


@asynccontextmanager
async def serve(address: str, certificates: str | None = None) -> AsyncIterator[None]:
    async with _node("server", address, certificates):
        yield


@asynccontextmanager
async def connect(address: str, certificates: str | None = None) -> AsyncIterator[NodeClient]:
    async with _node("client", free_address(), certificates) as node:
        server = f"server@{address}"
        yield NodeClient(node, await node.start_on(server, Echo), await node.spawn_on(server, sink))
