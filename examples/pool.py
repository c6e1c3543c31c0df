"""A supervised pool of workers that fetch pages over HTTP from a server that drops every seventh request.

    python pool.py

A worker does not catch the error of a failed request: it crashes, and its supervisor starts another one. The queue monitors every
worker that has taken a page. If the worker crashes, the queue puts the page back. When no pages are left the workers exit, and
with the last of them the pool. The client and the server are plain asyncio.
"""

import argparse
import asyncio
import logging
import sys
from collections import deque

import quorate
from quorate import Down, Process, child

PAGES = 40
WORKERS = 4


class Web(quorate.GenServer):
    """An unreliable HTTP server. Apart from its start and its shutdown, it is plain asyncio."""

    def __init__(self) -> None:
        self.requests = 0
        self.server: asyncio.Server | None = None
        self.continue_with()  # calls of `port` wait until that is done

    async def handle_continue(self, info: object) -> None:
        self.server = await asyncio.start_server(self._answer, "127.0.0.1", 0)

    def port(self) -> int:
        assert self.server is not None
        return int(self.server.sockets[0].getsockname()[1])

    async def terminate(self, reason: object) -> None:
        if self.server is not None:
            self.server.close()

    async def _answer(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        try:
            request = (await reader.readuntil(b"\r\n\r\n")).decode()
            self.requests += 1
            if self.requests % 7:
                page = f"this is {request.split()[1]}"
                writer.write(f"HTTP/1.1 200 OK\r\nContent-Length: {len(page)}\r\n\r\n{page}".encode())
                await writer.drain()
        finally:
            writer.close()


async def get(port: int, path: str) -> str:
    """Return the body of a page. Raises `OSError` or `asyncio.IncompleteReadError`."""
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    try:
        writer.write(f"GET {path} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n".encode())
        head = (await reader.readuntil(b"\r\n\r\n")).decode()
        length = next(line for line in head.splitlines() if line.lower().startswith("content-length:"))
        return (await reader.readexactly(int(length.split(":")[1]))).decode()
    finally:
        writer.close()


class Queue(quorate.GenServer):
    """The pages that are still to be fetched, those that are being fetched, and the results."""

    def __init__(self, paths: list[str]) -> None:
        self.waiting = deque(paths)
        self.taken: dict[quorate.Pid, str] = {}
        self.pages: dict[str, str] = {}
        self.lost = 0

    def take(self, worker: quorate.Pid) -> str | None:
        """Return a page for a worker, or None if none is left."""
        if not self.waiting:
            return None
        self.process.monitor(worker)
        self.taken[worker] = self.waiting.popleft()
        return self.taken[worker]

    def done(self, worker: quorate.Pid, page: str) -> None:
        self.pages[self.taken.pop(worker)] = page

    def handle_down(self, down: Down) -> None:
        path = self.taken.pop(down.pid, None)
        if path is not None:
            self.lost += 1
            self.waiting.append(path)

    def report(self) -> str:
        return f"{len(self.pages)} pages fetched, {self.lost} requests repeated by another worker"


async def work(self: Process, node: quorate.Node) -> None:
    """One worker. It fetches pages until none is left, and crashes on the first error."""
    port = await node.call("web", Web.port)
    while (path := await node.call("queue", Queue.take, self.pid)) is not None:
        await node.call("queue", Queue.done, self.pid, await get(port, path))


class Pool(quorate.Supervisor):
    """The workers. One that crashes is restarted, and when all have finished the pool exits."""

    intensity = 20
    auto_shutdown = "all_significant"

    def __init__(self, node: quorate.Node) -> None:
        worker = child(work, node).options(restart="transient", significant=True)
        super().__init__([worker.options(id=f"worker {number}") for number in range(WORKERS)])


class Fetcher(quorate.Application):
    """The whole program. Each child needs those above it, so it starts after them and stops before them."""

    async def start(self, node: quorate.Node) -> quorate.Ref[quorate.Supervisor]:
        paths = [f"/page/{number}" for number in range(PAGES)]
        return await node.start(
            quorate.Supervisor,
            [
                child(Web).options(name="web"),
                child(Queue, paths).options(name="queue"),
                child(Pool, node).options(name="pool", restart="transient"),
            ],
            strategy="rest_for_one",
        )


async def main(port: int) -> None:
    logging.basicConfig(format="%(message)s")
    logging.getLogger("quorate.process").disabled = True  # no tracebacks: the supervisor's lines are enough
    name, cookie = f"pool@127.0.0.1:{port}", "only-for-an-example"
    async with quorate.Node(name, cookie=cookie, applications=[Fetcher()]) as node:
        pool = node.whereis("pool")
        if pool is not None:
            await node.down(pool)
        print(await node.call("queue", Queue.report))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("port", nargs="?", type=int, default=9101, help="port of the node (9101)")
    try:
        quorate.run(main(parser.parse_args().port))
    except KeyboardInterrupt:
        sys.exit("interrupted before all pages were fetched")
    except quorate.QuorateError as error:
        sys.exit(str(error))
