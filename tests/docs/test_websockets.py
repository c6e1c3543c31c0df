"""The program of `websockets.md`, as printed, on several servers with real websockets."""

import subprocess
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from websockets.sync.client import ClientConnection, connect

from tests.quorate.test_examples import free_base_port

from .pages import DOCS, blocks, matches, save_program, shell

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

PAGE = (DOCS / "websockets.md").read_text()
PATIENCE_S = 90
# A server that never asks after a silence, so only a publication can wake its sockets.
UNASKING = "import board\n\nboard.CHECK_S = 3600\napp = board.app\n"


class Site:
    """The servers of one board, and the lines that the board must have."""

    def __init__(self, stack: ExitStack, folder: Path) -> None:
        self._stack, self._folder = stack, folder
        self._servers: dict[int, subprocess.Popen[str]] = {}
        self.lines: list[str] = []
        save_program(PAGE, "board.py", folder)
        (folder / "unasking.py").write_text(UNASKING)

    def serve(self, module: str = "board") -> int:
        (command,) = blocks(PAGE, "sh")
        port = free_base_port(())
        command = command.replace("8051", str(port)).replace("board:", f"{module}:")
        self._servers[port] = self._stack.enter_context(shell(f"exec {command}", self._folder))
        next(matches(self._servers[port], "Uvicorn running"))
        return port

    def kill(self, port: int) -> None:
        server = self._servers.pop(port)
        server.kill()
        assert "Traceback" not in (output := server.communicate()[0]), output

    def join(self, port: int, start: int = 0) -> ClientConnection:
        url = f"ws://127.0.0.1:{port}/notes?start={start}"
        client = connect(url, proxy=None, open_timeout=PATIENCE_S, ping_interval=None, close_timeout=0)
        return self._stack.enter_context(client)

    def write(self, client: ClientConnection, text: str) -> None:
        """Add a line through a client that has read all others, and wait until it comes back."""
        self.lines.append(f"id-{len(self.lines)} {text}")
        client.send(self.lines[-1])
        self.expect(client, len(self.lines) - 1)

    def expect(self, client: ClientConnection, start: int, end: int | None = None) -> None:
        for number, line in list(enumerate(self.lines))[start:end]:
            assert client.recv(PATIENCE_S) == f"{number} {line}"


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        yield Site(stack, tmp_path)


def test_publications_alone_bring_each_line_to_the_clients_of_all_servers(site: Site) -> None:
    servers = [site.serve("unasking"), site.serve("unasking")]
    clients = [site.join(port) for port in servers * 2]
    for number, writer in enumerate(clients * 3):
        site.write(writer, "hello")
        for client in clients:
            if client is not writer:
                site.expect(client, number)
    for port in servers:
        site.kill(port)


def test_a_client_that_reconnects_gets_what_it_missed_and_may_repeat_its_lines(site: Site) -> None:
    first = site.serve()
    ada = site.join(first)
    site.write(ada, "starts the board on the only server")
    second = site.serve()
    bob = site.join(second)
    site.expect(bob, 0)
    site.kill(first)
    site.write(bob, "the socket has outlasted the owner")
    ada = site.join(second, start=1)
    ada.send(site.lines[0])
    site.expect(ada, 1)
    site.write(ada, "follows without the repeat")
    site.expect(bob, 2)
    site.kill(second)


@pytest.mark.nightly
def test_a_board_beyond_one_reply_reaches_slow_clients_and_outlasts_all_servers(site: Site) -> None:
    first, second = site.serve(), site.serve("unasking")
    writer, slow, slow_and_unasking = site.join(first), site.join(first), site.join(second)
    site.write(writer, "all have subscribed when they get this")
    site.expect(slow, 0)
    site.expect(slow_and_unasking, 0)
    while sum(map(len, site.lines)) < 20 * 2**20:  # also more than the sockets and the backlog hold
        site.write(writer, "x" * 65_000)
    large = len(site.lines)

    site.expect(slow, 1)  # no later publication shows what it has missed
    for number in range(1, large):  # here, only a later publication does
        site.write(writer, "more")
        site.expect(slow_and_unasking, number, number + 1)

    site.kill(first)
    site.kill(second)
    third = site.serve()
    site.expect(site.join(third), 0)
    site.kill(third)
