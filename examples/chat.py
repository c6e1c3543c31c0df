"""A chat on two nodes. Each connection is a process, and each room is a group.

python chat.py      a demo: scripted users talk, and one of them reads too slowly
python chat.py a    runs node a: connect with `nc 127.0.0.1 9201` (or telnet), as often as you like
python chat.py b    runs node b: users of `nc 127.0.0.1 9202` are in the same rooms
"""

import argparse
import asyncio
import sys
from asyncio import StreamReader, StreamWriter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing, suppress

import quorate

HELP = "* /join ROOM, /nick NAME, /who, /rooms, /quit; anything else is sent to the room"
BACKLOG = 1_000  # lines that may wait for a user; then it is disconnected, and delays nobody


async def announce(self: quorate.Process, groups: quorate.Groups, room: str, user: quorate.Pid) -> None:
    """Tell a user who is in the room, and who comes and goes, also by a crash or with a lost node."""
    async with groups.watch(room) as changes:
        async for change in changes:
            old, new = (member.metadata if member else None for member in (change.before, change.now))
            news = f"{old} is now {new}" if old and new else f"{new} is here" if new else f"{old} is gone"
            self.send(user, f"* {news}")


class User(quorate.GenServer):
    """A connection. It is a member of its room, with its nick as the metadata."""

    def __init__(self, groups: quorate.Groups, writer: StreamWriter) -> None:
        self.groups, self.writer = groups, writer
        self.nick, self.room = f"guest-{self.pid.node[0]}{self.pid.serial}", ""

    async def typed(self, line: str) -> None:
        match line.split():
            case ["/join", name]:
                if self.groups.leave(self.room, self.pid):
                    self.process.unlink(self.announcer)
                    self.process.exit(self.announcer, "shutdown")
                self._enter("#" + name.lstrip("#"), self.nick)
                self.announcer: quorate.Pid = self.process.spawn_link(
                    announce, self.groups, self.room, self.pid
                )
                await self.handle_info(f"* you are in {self.room}")
            case ["/nick", nick]:
                self._enter(self.room, nick)
            case ["/who"]:
                nicks = sorted(str(member.metadata) for member in self.groups.members(self.room))
                await self.handle_info(f"* here: {' '.join(nicks)}")
            case ["/rooms"]:
                await self.handle_info(f"* open: {' '.join(map(str, await self.groups.names('#')))}")
            case ["/quit"]:
                raise quorate.Exit("shutdown")
            case [word, *_] if not word.startswith("/"):
                await self.groups.publish_patiently(self.room, f"{self.nick}: {line}", exclude=self.pid)
            case [_, *_]:
                await self.handle_info(HELP)

    def _enter(self, room: str, nick: str) -> None:
        self.groups.join(room, self.pid, metadata=nick, backlog=BACKLOG, when_behind="exit")
        self.room, self.nick = room, nick

    async def handle_info(self, message: str) -> None:
        """Show a line. Until the user has read it, further lines wait in the mailbox."""
        self.writer.write(f"{message}\n".encode())
        with suppress(ConnectionError):
            await self.writer.drain()


@asynccontextmanager
async def chat(letter: str, base_port: int) -> AsyncIterator[quorate.Node]:
    """Run node a or b. Its users connect to its own port + 100."""

    async def come_in(reader: StreamReader, writer: StreamWriter) -> None:
        user = await node.start(User, node.groups, writer)
        node.watch(user.pid, lambda down: writer.transport.abort())
        with suppress(ConnectionError, ValueError, quorate.CallError):  # ValueError: the line is too long
            for line in ("/help", "/join lobby"):
                await user.call(User.typed, line)
            async for data in reader:
                await user.within(None).call(
                    User.typed, "".join(filter(str.isprintable, data.decode(errors="replace")))
                )
        node.exit(user.pid, "shutdown")

    port, seeds = base_port + "ab".index(letter), [f"a@127.0.0.1:{base_port}"]
    node = quorate.Node(f"{letter}@127.0.0.1:{port}", cookie="only-for-an-example", seeds=seeds)
    async with node:
        with closing(await asyncio.start_server(come_in, "127.0.0.1", port + 100, limit=16_000)):
            print(f"connect with: nc 127.0.0.1 {port + 100}", flush=True)
            yield node


async def serve(letter: str, base_port: int) -> None:
    async with chat(letter, base_port) as node:
        raise await node.failed()


async def demo(base_port: int) -> None:
    async def ada_sees(text: str) -> None:
        while text not in (line := (await screen.readline()).decode().strip()):
            pass
        print(f"ada | {line}", flush=True)

    async with chat("a", base_port), chat("b", base_port):
        screen, ada = await asyncio.open_connection("127.0.0.1", base_port + 100)
        _, bob = await asyncio.open_connection("127.0.0.1", base_port + 101)
        ada.write(b"/nick ada\n")
        await ada_sees("guest-b")
        bob.write(b"/nick bob\nHello from the other node!\n")
        await ada_sees("Hello")
        print("---- bob does not read, and ada writes a lot", flush=True)
        ada.writelines([b"and so on " * 1_000 + b"\n"] * 3_000)
        await ada_sees("bob is gone")
    ada.close()
    bob.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", nargs="?", choices=["demo", "a", "b"], default="demo")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a, for both nodes (9101)"
    )
    given = parser.parse_args()
    try:
        quorate.run(demo(given.port) if given.node == "demo" else serve(given.node, given.port))
    except KeyboardInterrupt:
        print("ended")
    except (quorate.QuorateError, OSError) as error:
        sys.exit(f"{error}\nOther ports may be free: python chat.py {given.node} {given.port + 1000}")
