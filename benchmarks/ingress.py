"""A `Bank` over HTTP: `POST /account/KEY/METHOD`, with JSON each way."""

import asyncio
import json
from collections.abc import Sequence
from typing import Any

from .bank import Bank, Clients, Load
from .harness import Round
from .site import Site
from .worker import Host

WORKERS = 3


class Connections:
    """A minimal HTTP/1.1 client for a port on loopback. A complete one would cost more than the servers that it measures."""

    def __init__(self, port: int) -> None:
        self._port = port
        self._idle: list[tuple[asyncio.StreamReader, asyncio.StreamWriter]] = []

    async def post(self, path: str, argument: object = None) -> Any:
        """Raises `OSError` unless the server reports success."""
        reader, writer = await self._take()
        body = "" if argument is None else json.dumps(argument)
        headers = f"host: 127.0.0.1\r\ncontent-length: {len(body)}\r\n"
        if body:
            headers += "content-type: application/json\r\n"
        writer.write(f"POST {path} HTTP/1.1\r\n{headers}\r\n{body}".encode())
        head = await reader.readuntil(b"\r\n\r\n")
        if not head.startswith(b"HTTP/1.1 2"):
            writer.close()
            raise OSError(f"POST {path} has failed: {(head + await reader.read()).decode()}")
        answer = await reader.readexactly(int(head.lower().split(b"content-length:")[1].split()[0]))
        self._idle.append((reader, writer))
        return json.loads(answer) if answer else None

    async def _take(self) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        while self._idle:
            reader, writer = self._idle.pop()
            if not reader.at_eof():
                return reader, writer
            writer.close()
        return await asyncio.open_connection("127.0.0.1", self._port)


async def connect(host: Host, port: int) -> None:
    post = Connections(port).post
    host.kept["bank"] = Bank(
        read=lambda key: post(f"/account/{key}/read"),
        add=lambda key: post(f"/account/{key}/add"),
        pay=lambda key, to: post(f"/account/{key}/pay", to),
    )


async def clients_of(site: Site, ports: Sequence[int], load: Load) -> Round:
    workers = [await site.worker() for _ in range(min(WORKERS, load.clients))]
    await asyncio.gather(*(one.run(connect, ports[at % len(ports)]) for at, one in enumerate(workers)))
    return Clients(site, workers, load, credits_later=True)
