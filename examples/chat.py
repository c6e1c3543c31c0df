"""A chat on two nodes, with a process for each connection and one for each room.

    python chat.py      a demo: scripted users talk, a connection and a room crash, and a user reads too slowly
    python chat.py a    runs node a: connect with `nc 127.0.0.1 9201` (or telnet), as often as you like
    python chat.py b    runs node b: users of `nc 127.0.0.1 9202` are in the same rooms

A room and its users monitor each other. However a connection ends, its user leaves the room. When a
room crashes, its supervisor restarts it, and the users join it again. A slow reader does not
delay the others: messages wait in the mailbox of its own process, which is killed when that is full.
"""

import argparse
import asyncio
import sys
from asyncio import StreamReader, StreamWriter
from contextlib import suppress

import quorate
from quorate import Down, DynamicSupervisor, Exit, GenServer, MonitorRef, Pid, Process, Ref, RemoteName, child

HELP = "* /join ROOM, /nick NAME, /who, /rooms, /leave, /quit; anything else is sent to the room"
BACKLOG = 1_000  # lines that may wait for a user
EMPTY_S = 60.0  # an empty room is closed after this time


class Room(GenServer):
    """Passes on what a user says to all others in the room."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.members: dict[Pid, tuple[str, MonitorRef]] = {}
        self.idle_timeout_s = EMPTY_S

    @quorate.raises(ValueError)  # raised in the caller; the room does not crash
    def enter(self, user: Pid, nick: str) -> str:
        """Add a user, or change a user's nick. Returns the nicks of all users in the room."""
        if nick in self.who().split():
            raise ValueError(f"there is a {nick} in {self.name} already: take another /nick")
        before, monitor = self.members.get(user) or ("", self.process.monitor(user))
        self.members[user] = nick, monitor
        self._tell(user, f"* {before} is now {nick}" if before else f"* {nick} is here")
        return self.who()

    def who(self) -> str:
        return " ".join(sorted(nick for nick, _ in self.members.values()))

    def say(self, user: Pid, text: str) -> None:
        if user in self.members:
            self._tell(user, f"{self.members[user][0]}: {text}")

    def leave(self, user: Pid, why: str = "left") -> None:
        if user in self.members:
            nick, monitor = self.members.pop(user)
            self.process.demonitor(monitor, flush=True)
            self._tell(user, f"* {nick} is gone: {why}")

    def handle_down(self, down: Down) -> None:
        self.leave(down.pid, down.reason if isinstance(down.reason, str) else "crashed")

    def handle_timeout(self) -> None:
        if not self.members:
            raise Exit("normal")

    def _tell(self, by: Pid, line: str) -> None:
        for user in self.members.keys() - {by}:
            with suppress(quorate.Busy):  # the send queue to its node is full, so it misses this line
                self.process.send(user, line)


class Lobby(GenServer):
    """Opens rooms, and finds them by name."""

    def __init__(self, node: quorate.Node) -> None:
        self.node = node

    async def room(self, name: str) -> Ref[Room]:
        while (pid := self.node.whereis(name)) is None:
            room = child(Room, name).options(id=name, name=name, restart="transient")
            with suppress(quorate.ChildStartFailed):  # its supervisor has just restarted it
                await self.node.call("rooms", DynamicSupervisor.start_child, room)
        return self.node.ref(pid, Room)

    async def rooms(self) -> str:
        return " ".join(room.id for room in await self.node.call("rooms", DynamicSupervisor.which_children))


class User(GenServer):
    """A connection. A second process, `listen`, reads from it. They are linked, so neither outlives the other."""

    room: Ref[Room] | None = None
    room_name: str
    monitor: MonitorRef

    def __init__(self, node: quorate.Node, home: str, reader: StreamReader, writer: StreamWriter) -> None:
        self.node, self.lobby, self.writer = node, RemoteName(home, "lobby"), writer
        self.nick = f"guest-{node.name[0]}{self.pid.serial}"
        self.process.limit_mailbox(BACKLOG, "kill")
        self.process.spawn_link(listen, Ref.of(self), reader, writer)
        self.continue_with("/join #lobby")

    async def handle_continue(self, info: str) -> None:
        await self._show(HELP)
        await self.typed(info)

    async def typed(self, line: str) -> None:
        try:
            await self._obey(line)
        except (quorate.QuorateError, ValueError) as error:
            await self._show(f"* {error}")

    async def _obey(self, line: str) -> None:
        match line.split():
            case ["/join", name]:
                await self._join("#" + name.lstrip("#"))
            case ["/nick", nick]:
                if self.room:
                    await self.room.call(Room.enter, self.pid, nick)
                self.nick = nick
                await self._show(f"* you are {nick}")
            case ["/rooms"]:
                await self._show(f"* open: {await self.node.call(self.lobby, Lobby.rooms)}")
            case ["/who"] if self.room:
                await self._show(f"* here: {await self.room.call(Room.who)}")
            case ["/leave"]:
                self._leave()
            case ["/quit"]:
                self._leave()
                raise Exit("normal")
            case [word, *_] if self.room and not word.startswith("/"):
                self.room.cast(Room.say, self.pid, line)
            case [_, *_]:
                await self._show(HELP)

    async def _join(self, name: str) -> None:
        room = await self.node.call(self.lobby, Lobby.room, name)
        self._leave()
        here = await room.call(Room.enter, self.pid, self.nick)
        self.room, self.room_name, self.monitor = room, name, self.process.monitor(room.pid)
        await self._show(f"* you are in {name}: {here}")

    def _leave(self) -> None:
        if self.room:
            self.process.demonitor(self.monitor, flush=True)
            self.room.cast(Room.leave, self.pid)
            self.room = None

    async def handle_down(self, down: Down) -> None:
        self.room = None
        await self._show(f"* {self.room_name} is gone: joining it again")
        await self.typed(f"/join {self.room_name}")

    async def handle_info(self, message: str) -> None:
        """Show a message from the room. Until that is done, further messages wait in the mailbox."""
        await self._show(message)

    async def _show(self, line: str) -> None:
        self.writer.write(f"{line}\n".encode())
        with suppress(ConnectionError):  # the process that reads will notice it, too
            await self.writer.drain()

    def terminate(self, reason: object) -> None:
        if reason == "mailbox_full":
            self.writer.transport.abort()  # discard what the user has not read


async def listen(self: Process, user: Ref[User], reader: StreamReader, writer: StreamWriter) -> None:
    try:
        with suppress(ConnectionError, quorate.CalleeExited):
            while True:
                line = await reader.readline() or b"/quit"
                text = "".join(filter(str.isprintable, line.decode(errors="replace")))
                await user.within(None).call(User.typed, text)
    finally:
        writer.close()
    raise Exit("connection closed")


class Chat(quorate.Application):
    """What runs on each node. (The lobby of b is unused: its users call the one of a.)"""

    def __init__(self, home: str, port: int) -> None:
        self.home, self.port = home, port

    async def start(self, node: quorate.Node) -> Ref[quorate.Supervisor]:
        async def come_in(reader: StreamReader, writer: StreamWriter) -> None:
            user = child(User, node, self.home, reader, writer).options(restart="temporary")
            await node.call("users", DynamicSupervisor.start_child, user)

        rooms, users = (child(DynamicSupervisor).options(id=name, name=name) for name in ("rooms", "users"))
        lobby = child(Lobby, node).options(name="lobby")
        tree = await node.start(quorate.Supervisor, [rooms, lobby, users])
        try:
            self.door = await asyncio.start_server(come_in, "127.0.0.1", self.port)
        except OSError as error:
            raise quorate.ConfigError(f"port {self.port} for users: {error.strerror}") from error
        return tree

    async def stop(self, node: quorate.Node) -> None:
        self.door.close()


def chat(letter: str, base_port: int) -> quorate.Node:
    """Return node a or b. Its users connect to its own port + 100."""
    home, port = f"a@127.0.0.1:{base_port}", base_port + "ab".index(letter)
    node = f"{letter}@127.0.0.1:{port}"
    return quorate.Node(
        node, cookie="only-for-an-example", seeds=[home], applications=[Chat(home, port + 100)]
    )


async def serve(letter: str, base_port: int) -> None:
    async with chat(letter, base_port) as node:
        print(f"connect with: nc 127.0.0.1 {base_port + 'ab'.index(letter) + 100}", flush=True)
        raise await node.failed()


# -- the demo ------------------------------------------------------------------------------------------------


class Script:
    """A scripted user: types lines, and waits until it sees a text."""

    def __init__(self, nick: str, port: int) -> None:
        self.nick, self.port = nick, port

    async def come_in(self) -> None:
        self.reader, self.writer = await asyncio.open_connection("127.0.0.1", self.port)
        self.types(f"/nick {self.nick}")
        await self.sees(f"* you are {self.nick}")

    def types(self, *lines: str) -> None:
        self.writer.writelines(f"{line}\n".encode() for line in lines)

    async def sees(self, text: str) -> None:
        line = ""
        while text not in line:
            line = (await self.reader.readline()).decode().strip()
            print(f"{self.nick:>4} | {line}", flush=True)


async def demo(base_port: int) -> None:
    ada, bob, carl = (
        Script("ada", base_port + 100),
        Script("bob", base_port + 101),
        Script("carl", base_port + 101),
    )
    async with chat("a", base_port) as a, chat("b", base_port) as b:
        await b.connect(a.name)
        await ada.come_in()
        await bob.come_in()
        bob.types("Hello from the other node!")
        await ada.sees("Hello")
        print("---- the process of bob's connection is killed", flush=True)
        (user,) = await b.call("users", DynamicSupervisor.which_children)
        assert user.pid is not None
        a.exit(user.pid, "kill")
        await ada.sees("bob is gone")
        await carl.come_in()
        print("---- the room crashes", flush=True)
        lobby = await a.call("lobby", Lobby.room, "#lobby")
        a.exit(lobby.pid, "a bug")
        await ada.sees("you are in #lobby")
        await carl.sees("you are in #lobby")
        print("---- carl does not read, and ada writes a lot", flush=True)
        ada.types(*["and so on " * 1_000] * 3_000)
        await ada.sees("carl is gone")
    for script in (ada, bob, carl):
        script.writer.close()


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("node", nargs="?", choices=["demo", "a", "b"], default="demo")
    parser.add_argument(
        "port", nargs="?", type=int, default=9101, help="port of node a, the same for both nodes (9101)"
    )
    given = parser.parse_args()
    try:
        quorate.run(demo(given.port) if given.node == "demo" else serve(given.node, given.port))
    except KeyboardInterrupt:
        print("ended")
    except quorate.QuorateError as error:
        sys.exit(f"{error}\nOther ports may be free: python chat.py {given.node} {given.port + 1000}")
