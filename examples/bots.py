"""One live connection for each chat bot. Services such as Telegram answer a second one with 409 Conflict.

In four terminals, in an empty directory:

    python bots.py service
    python bots.py a
    python bots.py b
    python bots.py c

The fake service prints who connects. Stop a node with Ctrl-C or `kill -9`: its bots connect from the others, and the service
refuses none. Pause one with Ctrl-Z: the service still holds its connections, and refuses the new ones until that node wakes up
and closes them.

Each account is a singleton. Its `run` is cancelled, and closes the connection, before it starts on another node.

- A frozen node cannot close its socket, so the service may refuse the next owner. Keep the loop that reconnects.
- Events may be lost or repeated between two connections. If the service can resume from an offset, keep the offset in a `Durable`.
- To end a bot, take its name out of the program's list of accounts, and also call `node.singletons.remove`.
- For thousands of accounts, set `partitioned = True` in the class.
"""

import argparse
import asyncio
import sys
from contextlib import closing, suppress

import quorate

BOTS = ["alice", "bob", "carol", "dave", "erin", "frank"]


class Bot(quorate.Singleton[None]):
    """Holds the connection of the bot whose name it has."""

    def __init__(self, service_port: int) -> None:
        self.service_port = service_port

    async def run(self) -> None:  # it is cancelled before the bot starts on another node
        while True:
            try:
                await self._listen()
            except OSError as error:
                print(f"{self.name}: {error}", flush=True)
            await asyncio.sleep(1)

    async def _listen(self) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", self.service_port)
        with closing(writer):
            writer.write(f"{self.name} {self.pid.node}\n".encode())
            async for line in reader:
                print(f"{self.name}: {line.decode().strip()}", flush=True)


async def service(port: int) -> None:
    connected: set[str] = set()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        bot, _, node = (await reader.readline()).decode().strip().partition(" ")
        status = "409 Conflict" if bot in connected else "200 OK"
        print(f"{bot} from {node}: {status}", flush=True)
        with closing(writer):
            writer.write(f"{status}\n".encode())
            if bot not in connected:
                connected.add(bot)
                with suppress(OSError):
                    await reader.read()
                connected.remove(bot)

    async with await asyncio.start_server(serve, "127.0.0.1", port):
        await asyncio.Event().wait()


async def main(letter: str, port: int) -> None:
    nodes = {each: f"{each}@127.0.0.1:{port + number}" for number, each in enumerate("abc")}
    async with quorate.Node(
        nodes[letter],
        cookie="only-for-an-example",
        voters=list(nodes.values()),
        data_dir=f"bots-data/{letter}",
        exports=[quorate.factory(Bot, port + 100)],
    ) as node:
        print(
            f"{node.name} waits for other nodes: for both at the very first start, later for one", flush=True
        )
        await node.ready(timeout_s=600)
        for bot in BOTS:
            await node.singletons.ensure(quorate.Name(Bot, bot), apart="bots", timeout_s=60)
        raise await node.failed()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("part", choices=["service", *"abc"])
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a (9101); the service is 100 higher"
    )
    given = parser.parse_args()
    try:
        quorate.run(service(given.port + 100) if given.part == "service" else main(given.part, given.port))
    except KeyboardInterrupt:
        print("stopped")
    except (quorate.QuorateError, OSError) as error:
        sys.exit(str(error))
