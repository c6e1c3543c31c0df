"""The examples do what their docstrings say."""

import asyncio
import os
import pathlib
import re
import signal
import socket
import struct
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports

EXAMPLES = pathlib.Path(__file__).parents[2] / "examples"
LEDGER = EXAMPLES / "ledger.py"
LINE = re.compile(r"balance +(\d+)  on ([abc])@\S+ \(fence (\d+)\)")


def free_base_port(also: tuple[int, ...] = (1, 2)) -> int:
    """Return a free port for which the ports at these offsets are free, too."""

    async def find() -> int:
        network = RealNetwork()
        while True:
            (base,) = await free_ports(network, RealEntropy(), 1)
            try:
                for more in also:
                    server = await network.create_server(asyncio.Protocol, "127.0.0.1", base + more)
                    server.close()
                    await server.wait_closed()
            except OSError, OverflowError:
                continue
            return base

    return asyncio.run(find())


def complaints(stderr: str) -> list[str]:
    """Drop what a busy machine adds: slow callbacks, blocked loops, and links to nodes that are still starting."""
    stderr = re.sub(r"^.* blocked the event loop for .*\n(?: .*\n|\n)*", "", stderr, flags=re.MULTILINE)
    expected = re.compile(r"Executing <.* took .* seconds$|.*: nothing listens at ")
    return [line for line in stderr.splitlines() if not expected.match(line)]


def until_posted(node: "subprocess.Popen[str]", above: int = 0) -> tuple[int, str, int]:
    """Read until the balance is over `above`. Returns the balance, the letter of the node with the ledger, and the fence."""
    assert node.stdout is not None
    for line in node.stdout:
        found = LINE.fullmatch(line.strip())
        if found is not None and int(found[1]) > above:
            return int(found[1]), found[2], int(found[3])
    raise AssertionError("the program exited")


@pytest.mark.slow
def test_the_ledger_survives_the_death_of_its_node(tmp_path: pathlib.Path) -> None:
    base = free_base_port()
    nodes = {
        letter: subprocess.Popen(
            [sys.executable, str(LEDGER), letter, str(base)],
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            cwd=tmp_path,
            env={**os.environ, "PYTHONUNBUFFERED": "1"},
        )
        for letter in "abc"
    }
    try:
        balance, home, fence = until_posted(nodes["a"])
        nodes[home].kill()
        survivor = next(letter for letter in "abc" if letter != home)
        later, elsewhere, higher = until_posted(nodes[survivor], above=balance)
        while elsewhere == home:  # printed before the kill
            later, elsewhere, higher = until_posted(nodes[survivor], above=later)
        assert higher > fence
    finally:
        for node in nodes.values():
            node.kill()
            node.communicate()


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("program", ["pool.py", "connection.py", "ledger.py a"])
def test_an_example_says_which_port_is_in_use_and_what_to_do(program: str, tmp_path: pathlib.Path) -> None:
    name, *arguments = program.split()
    with socket.create_server(("127.0.0.1", 0)) as taken:
        port = taken.getsockname()[1]
        ran = subprocess.run(
            [sys.executable, str(EXAMPLES / name), *arguments, str(port)],
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
            cwd=tmp_path,
        )
    assert (ran.stdout, ran.returncode) == ("", 1)
    assert re.fullmatch(rf".* cannot listen on 127.0.0.1, port {port}: .* another port\n", ran.stderr)


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("program", ["pool.py", "connection.py", "ledger.py", "chat.py"])
def test_an_example_says_what_is_wrong_with_its_arguments(program: str) -> None:
    ran = subprocess.run(
        [sys.executable, str(EXAMPLES / program), "zebra"],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ran.returncode == 2
    usage, complaint = ran.stderr.splitlines()
    assert usage.startswith(f"usage: {program} [-h]")
    assert "'zebra'" in complaint


@pytest.mark.long
def test_the_pool_fetches_all_pages_although_its_workers_crash() -> None:
    ran = subprocess.run(
        [sys.executable, "-W", "error", str(EXAMPLES / "pool.py"), str(free_base_port())],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ran.stdout == "40 pages fetched, 6 requests repeated by another worker\n"
    assert ran.returncode == 0
    told = ran.stderr.splitlines()
    assert len(told) == 6
    assert all("restarting (" in line for line in told)


@pytest.mark.long
def test_the_connection_comes_back_and_keeps_who_asks_waiting() -> None:
    ran = subprocess.run(
        [sys.executable, "-W", "error", "-X", "dev", str(EXAMPLES / "connection.py"), str(free_base_port())],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert complaints(ran.stderr) == []
    assert ran.returncode == 0
    lines = ran.stdout.splitlines()
    assert lines[0] == "connecting, attempt 1"
    assert lines[1].startswith("no connection: ")
    assert lines[2] == "connecting, attempt 2"
    first = lines.index("connected")
    assert lines[first + 1 :] == [
        "1 + 2 = 3",
        "3 + 4 = 7",
        "the server closed the connection",
        "die: the connection was lost before the reply arrived",
        "connecting, attempt 1",
        "connected",
        "5 + 6 = 11",
    ]


# -- the chat ------------------------------------------------------------------------------------------------

CHAT = EXAMPLES / "chat.py"
DOOR = 100  # the offset of the port for users from the port of the node


def chat_ports() -> int:
    return free_base_port((1, DOOR, DOOR + 1))


class Terminal:
    """A user of the chat, with a socket of its own."""

    def __init__(self, port: int) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), timeout=20)
        self.lines = self.socket.makefile("rb")

    def types(self, line: str) -> None:
        self.socket.sendall(line.encode() + b"\n")

    def sees(self, text: str) -> str:
        """Read until a line contains `text`. Returns that line."""
        before = []
        for line in self.lines:
            if text in line.decode():
                return line.decode().strip()
            before.append(line)
        raise AssertionError(f"no {text!r} before the end of {before}")

    def next(self) -> str:
        return self.lines.readline().decode().strip()

    def is_at_its_end(self) -> bool:
        return self.lines.read() == b""

    def close(self) -> None:
        self.lines.close()
        self.socket.close()

    def break_off(self) -> None:
        """Reset the connection, as a machine that has forgotten it would."""
        self.socket.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
        self.close()


class Chat:
    """The chat as a program, and its users."""

    def __init__(self, letter: str, base: int, stack: ExitStack) -> None:
        self.door = base + DOOR + "ab".index(letter)
        self.program = subprocess.Popen(
            [sys.executable, "-W", "error", "-X", "dev", str(CHAT), letter, str(base)],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        self._stack = stack
        stack.callback(self.program.communicate)
        stack.callback(self.program.kill)
        assert self.program.stdout is not None
        assert self.program.stdout.readline() == f"connect with: nc 127.0.0.1 {self.door}\n"

    def user(self, nick: str) -> Terminal:
        terminal = Terminal(self.door)
        self._stack.callback(terminal.close)
        terminal.sees("you are in #lobby")
        terminal.types(f"/nick {nick}")
        while not terminal.next().endswith((f" is now {nick}", f"* {nick} is here")):
            pass
        return terminal


@pytest.fixture
def chats() -> Iterator[ExitStack]:
    with ExitStack() as stack:
        yield stack


@pytest.mark.long
@pytest.mark.nightly
def test_the_chat_shows_itself() -> None:
    ran = subprocess.run(
        [sys.executable, "-W", "error", "-X", "dev", str(CHAT), "demo", str(chat_ports())],
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert ran.returncode == 0
    seen = [line.removeprefix("ada | ") for line in ran.stdout.splitlines() if line.startswith("ada | ")]
    assert seen[1:] == ["bob: Hello from the other node!", "* bob is gone"]
    assert complaints(ran.stderr) == []


def test_the_chat_is_short() -> None:
    assert len(CHAT.read_text().splitlines()) <= 141, "half of what it took without groups"


@pytest.mark.long
def test_users_of_the_chat_talk_in_rooms(chats: ExitStack) -> None:
    chat = Chat("a", chat_ports(), chats)
    ada, bob = chat.user("ada"), chat.user("bob")
    assert ada.sees("is now bob").startswith("* guest-a")
    ada.types("  Good day,  Bob  ")
    assert bob.next() == "ada:   Good day,  Bob"
    ada.types("/nick ann")
    assert (ada.next(), bob.next()) == ("* ada is now ann", "* ada is now ann")
    ada.types("/join tea")
    assert (ada.next(), ada.next(), bob.next()) == ("* you are in #tea", "* ann is here", "* ann is gone")
    ada.types("is anybody here?")
    bob.types("/rooms")
    assert bob.next() == "* open: #lobby #tea"
    bob.types("/join #tea")
    assert (bob.next(), ada.next()) == ("* you are in #tea", "* bob is here")
    ada.types("/who")
    assert ada.next() == "* here: ann bob"
    ada.types("/dance")
    assert ada.next().startswith("* /join ROOM, ")
    ada.types("/quit")
    assert bob.sees("gone") == "* ann is gone"
    assert ada.is_at_its_end()
    bob.types("/rooms")
    assert bob.next() == "* open: #tea"


@pytest.mark.long
def test_however_a_connection_of_the_chat_ends_the_others_hear_of_it_and_go_on(chats: ExitStack) -> None:
    chat = Chat("a", chat_ports(), chats)
    closes, breaks, crashes, bob, carl = map(chat.user, ("ada", "eve", "max", "bob", "carl"))
    bob.sees("is now carl")
    for nick, end in {
        "ada": lambda: closes.socket.shutdown(socket.SHUT_WR),
        "eve": breaks.break_off,
        "max": lambda: crashes.types("x" * 70_000),  # longer than a line may be
    }.items():
        end()
        assert bob.next() == f"* {nick} is gone"
        bob.types(f"on without {nick}")
        assert carl.sees("bob: ") == f"bob: on without {nick}"


@pytest.mark.long
@pytest.mark.nightly
def test_users_of_both_nodes_of_the_chat_are_in_the_same_rooms_until_one_node_dies(chats: ExitStack) -> None:
    base = chat_ports()
    node_a, node_b = Chat("a", base, chats), Chat("b", base, chats)
    ada = node_a.user("ada")
    ada.types("/join tea")
    ada.sees("you are in #tea")
    bob = node_b.user("bob")
    bob.types("/join tea")
    ada.sees("bob is here")
    bob.sees("you are in #tea")
    bob.sees("ada is here")  # each node learns of the other's rows by itself
    ada.types("Hello")
    assert bob.sees("ada: ") == "ada: Hello"
    node_a.program.kill()
    assert bob.sees("gone") == "* ada is gone"
    bob.types("/who")
    assert bob.next() == "* here: bob"


@pytest.mark.long
@pytest.mark.usefixtures("children_take_sigint")
def test_ctrl_c_ends_the_chat_and_lets_its_users_go(chats: ExitStack) -> None:
    chat = Chat("a", chat_ports(), chats)
    ada = chat.user("ada")
    chat.program.send_signal(signal.SIGINT)
    assert ada.is_at_its_end()
    out, errors = chat.program.communicate(timeout=30)
    assert (out, complaints(errors), chat.program.returncode) == ("ended\n", [], 0)


@pytest.mark.long
def test_the_chat_says_which_port_is_in_use_and_what_to_do() -> None:
    base = chat_ports()
    for taken in (base, base + DOOR):
        with socket.create_server(("127.0.0.1", taken)):
            ran = subprocess.run(
                [sys.executable, str(CHAT), "a", str(base)],
                capture_output=True,
                text=True,
                timeout=60,
                check=False,
            )
        assert (ran.stdout, ran.returncode) == ("", 1)
        assert str(taken) in ran.stderr
        assert ran.stderr.endswith(f"Other ports may be free: python chat.py a {base + 1000}\n")
        assert "Traceback" not in ran.stderr
