"""A connection that restores itself: a state machine between its callers and an unreliable server.

    python connection.py

        ┌──────────────┐  opened   ┌───────────┐
        │  Connecting  ├──────────>│ Connected │
        └─┬──────────^─┘           └─────┬─────┘
    failed│          │after a while      │lost
        ┌─v──────────┴─┐                 │
        │    Paused    │<────────────────┘
        └──────────────┘

Without a connection, calls wait until there is one. Calls that were in progress when it was lost raise `Lost`. The pauses
between attempts grow. The program also plays the server, which starts late and then fails once.
"""

import argparse
import asyncio
import sys
from collections import deque
from collections.abc import Awaitable
from dataclasses import dataclass

import quorate

# -- messages from the process that holds the socket ---------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Opened:
    writer: asyncio.StreamWriter


@dataclass(frozen=True, slots=True)
class Line:
    text: str


async def socket(self: quorate.Process, owner: quorate.Pid, host: str, port: int) -> None:
    """One connection, from start to end. It is linked with the state machine, so neither outlives the other."""
    try:
        reader, writer = await asyncio.open_connection(host, port)
    except OSError as error:
        raise quorate.Exit(f"no connection: {error.strerror or error}") from None
    try:
        self.send(owner, Opened(writer))
        while line := await reader.readline():
            self.send(owner, Line(line.decode().strip()))
    finally:
        writer.close()
    raise quorate.Exit("the server closed the connection")


# -- the machine ---------------------------------------------------------------------------------------------


@dataclass(frozen=True, slots=True)
class Connecting:
    attempt: int


@dataclass(frozen=True, slots=True)
class Paused:
    attempt: int  # the one that failed; 0: an open connection was lost


@dataclass(frozen=True, slots=True)
class Connected:
    pass


class Lost(Exception):
    """The connection was lost before the reply arrived. The server may or may not have handled the request."""


class Connection(quorate.GenStatem[Connecting | Paused | Connected]):
    """The client of a server that replies to each line with a line, in order."""

    def __init__(self, host: str, port: int) -> None:
        self.host, self.port = host, port
        self.socket: quorate.Pid | None = None
        self.writer: asyncio.StreamWriter | None = None
        self.waiting: deque[quorate.From[str]] = deque()
        self.process.trap_exits = True
        self.goto(Connecting(attempt=1))

    def ask(self, question: str) -> str:
        """Send a question to the server. The state decides whether it is sent now or waits."""
        match self.state:
            case Connecting() | Paused():
                self.postpone()
            case Connected():
                assert self.writer is not None
                self.writer.write(question.encode() + b"\n")
                caller: quorate.From[str] = self.caller()
                self.waiting.append(caller)
                return caller.later()

    def handle_enter(self, previous: Connecting | Paused | Connected) -> Awaitable[None] | None:
        match self.state:
            case Connecting(attempt):
                print(f"connecting, attempt {attempt}", flush=True)
                self.socket = self.process.spawn_link(socket, self.pid, self.host, self.port)
                self.state_timeout(2.0, self._give_up)
            case Connected():
                print("connected", flush=True)
            case Paused(attempt):
                self.state_timeout(min(2.0, 0.05 * 2**attempt), self.goto, Connecting(attempt + 1))
                while self.waiting:
                    self.waiting.popleft().fail(Lost("the connection was lost before the reply arrived"))
        return None

    def handle_info(self, message: object) -> None:
        match self.state, message:
            case Connecting(), Opened(writer):
                self.writer = writer
                self.goto(Connected())
            case Connected(), Line(text):
                self.waiting.popleft().reply(text)

    def handle_exit(self, signal: quorate.ExitSignal) -> None:
        if signal.pid != self.socket:
            raise quorate.Exit(signal.reason)  # from another process: exit, as any process would
        print(signal.reason, flush=True)
        match self.state:
            case Connecting(attempt):
                self.goto(Paused(attempt))
            case Connected():
                self.goto(Paused(attempt=0))

    def _give_up(self) -> None:
        assert self.socket is not None
        self.process.exit(self.socket, "no connection: it took too long")


# -- the server, and the program -----------------------------------------------------------------------------


class Sums:
    """The server. It adds numbers."""

    def __init__(self, port: int) -> None:
        self.port = port
        self.writers: list[asyncio.StreamWriter] = []

    async def start(self, after_s: float = 0.0) -> None:
        await asyncio.sleep(after_s)
        self.server = await asyncio.start_server(self.serve, "127.0.0.1", self.port)

    async def serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.writers.append(writer)
        while line := await reader.readline():
            if line.strip() == b"die":
                self.die()
            else:
                writer.write(b"%d\n" % sum(map(int, line.split(b"+"))))
        writer.close()

    def die(self) -> None:
        self.server.close()
        for writer in self.writers:
            writer.close()
        self.writers.clear()


async def main(base_port: int) -> None:
    sums = Sums(base_port + 1)
    async with quorate.Node(f"asking@127.0.0.1:{base_port}", cookie="only-for-an-example") as node:
        connection = (await node.start(Connection, "127.0.0.1", sums.port)).within(None)
        answer, _ = await asyncio.gather(connection.call(Connection.ask, "1 + 2"), sums.start(after_s=0.5))
        print("1 + 2 =", answer, flush=True)
        print("3 + 4 =", await connection.call(Connection.ask, "3 + 4"), flush=True)
        try:
            await connection.call(Connection.ask, "die")
        except Lost as error:
            print("die:", error, flush=True)
        answer, _ = await asyncio.gather(connection.call(Connection.ask, "5 + 6"), sums.start())
        print("5 + 6 =", answer, flush=True)
    sums.die()
    await sums.server.wait_closed()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument(
        "port",
        nargs="?",
        type=int,
        default=9101,
        help="port of the node (9101); the server uses the next one",
    )
    try:
        quorate.run(main(parser.parse_args().port))
    except KeyboardInterrupt:
        sys.exit("interrupted before the end")
    except (quorate.QuorateError, OSError) as error:
        sys.exit(str(error))
