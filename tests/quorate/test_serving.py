"""`quorate node` as a process: its events, its signals, and errors at the start."""

import asyncio
import io
import json
import os
import re
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from quorate.cli import main
from quorate.cli.failures import DONE, FAILED, INTERRUPTED, USAGE
from quorate.cli.node_command import Orders
from quorate.cli.output import Events
from quorate.core import RealEntropy, RealNetwork
from quorate.core.host.real import RealClock
from tests.ports import free_ports

from .blocking.programs import until
from .node_in_thread import COOKIE

LEDGER = """
import quorate

class Ledger(quorate.Singleton[int]):
    pass
"""


class Served:
    """A running `quorate node --json`."""

    def __init__(self, *arguments: str, cwd: Path) -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-m", "quorate", "node", "--json", *arguments],
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            cwd=cwd,
            env={**os.environ, "QUORATE_COOKIE": COOKIE},
        )
        self.told: list[dict[str, Any]] = []

    def until(self, event: str) -> dict[str, Any]:
        """Read events until one of this kind, and return it."""
        assert self.process.stdout is not None
        for line in self.process.stdout:
            self.told.append(json.loads(line))
            if self.told[-1].get("event") == event:
                return self.told[-1]
        raise AssertionError(f"it ended without {event!r}: {self.told}, {self.process.stderr}")

    def end(self, number: int | None = None) -> tuple[int, str]:
        """Send this signal, wait until the process exits, and return the exit code and stderr."""
        if number is not None:
            self.process.send_signal(number)
        # Do not use communicate(): it bypasses the buffer of `stdout`, and so misses data in it.
        assert self.process.stdout is not None and self.process.stderr is not None
        self.told += [json.loads(line) for line in self.process.stdout]
        err = self.process.stderr.read()
        return self.process.wait(), err

    def events(self) -> list[str]:
        return [record["event"] for record in self.told]


@contextmanager
def serving(*arguments: str, cwd: Path) -> Iterator[Served]:
    served = Served(*arguments, cwd=cwd)
    with served.process:
        try:
            yield served
        finally:
            served.process.kill()  # has no effect if it has exited


@pytest.fixture
def names() -> list[str]:
    ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
    return [f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)]


@pytest.fixture(autouse=True)
def cookie(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)


@pytest.mark.long
def test_a_node_alone_answers_and_ends_with_0_at_sigterm(
    names: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    with serving("--name", names[0], cwd=tmp_path) as node:
        node.until("session_opened")
        assert main(["status", "--json", "--node", names[0]]) == DONE
        assert json.loads(capsys.readouterr().out)["name"] == names[0]
        assert node.end(signal.SIGTERM) == (DONE, "")
        assert node.events() == ["started", "leader", "session_opened", "draining", "drained", "stopped"]


@pytest.mark.long
def test_a_node_listens_where_it_is_told_and_ctrl_c_ends_it_with_130_and_without_a_traceback(
    names: list[str], tmp_path: Path
) -> None:
    port = names[0].rpartition(":")[2]
    name = f"a@localhost.invalid:{port}"
    with serving("--name", name, "--listen-host", "127.0.0.1", cwd=tmp_path) as node:
        node.until("started")
        assert main(["status", "--node", f"127.0.0.1:{port}"]) == DONE
        assert node.end(signal.SIGINT) == (INTERRUPTED, "")
        assert node.events()[-1] == "stopped" and "draining" not in node.events()


def test_an_event_is_one_write_so_that_no_reader_gets_half_a_line(monkeypatch: pytest.MonkeyPatch) -> None:
    writes: list[str] = []

    class Pipe(io.StringIO):
        def write(self, text: str) -> int:
            writes.append(text)
            return len(text)

    monkeypatch.setattr(sys, "stdout", Pipe())
    Events("a@127.0.0.1", RealClock(), as_json=False).tell("stopped", "all is over")
    (line,) = writes
    assert re.fullmatch(r"\d{4}-\d\d-\d\d \d\d:\d\d:\d\d,\d{3} all is over\n", line)  # the time as in the log


SHOP = """
import quorate

class Till(quorate.GenServer):
    def __init__(self, name):
        self.process.register(name)
        self.file = name
    def terminate(self, reason):
        open(self.file, "w").write(str(reason))

class Shop(quorate.Application):
    async def start(self, node):
        return await node.start(Till, type(self).__name__)

class Kiosk(Shop):
    pass

class Ruin(quorate.Application):
    async def start(self, node):
        raise OSError("no such till")

named = Kiosk()
"""


@pytest.mark.long
def test_applications_run_while_the_node_does(
    names: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "shop.py").write_text(SHOP)
    applications, tills = ("--application", "shop:Shop", "--application", "shop:named"), ("Shop", "Kiosk")
    with serving("--name", names[0], *applications, cwd=tmp_path) as node:
        node.until("started")
        for till in tills:
            assert main(["process", till, "--json", "--node", names[0]]) == DONE
            assert json.loads(capsys.readouterr().out)["kind"] == "Till"
        assert node.end(signal.SIGTERM) == (DONE, "")
        assert [(tmp_path / till).read_text() for till in tills] == ["shutdown"] * 2


@pytest.mark.long
def test_an_application_that_cannot_run_keeps_the_node_from_starting(
    names: list[str], tmp_path: Path
) -> None:
    complaint = "application 'Ruin' could not be started: OSError: no such till"
    (tmp_path / "shop.py").write_text(SHOP)
    with serving("--name", names[0], "--application", "shop:Ruin", cwd=tmp_path) as node:
        code, err = node.end()
    *log, last = err.splitlines()
    assert code == FAILED and f"the {complaint}" in last
    assert complaint in log[0] and log[1].startswith("Traceback") and 'shop.py", line' in err


@pytest.mark.long
def test_a_port_in_use_is_one_line(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as taken:
        address = f"127.0.0.1:{taken.getsockname()[1]}"
        with serving("--name", f"a@{address}", cwd=tmp_path) as node:
            code, err = node.end()
    assert code == FAILED and err.count("\n") == 1 and address in err
    assert node.told[-1]["error"]["exit_code"] == FAILED


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["--name", "a"], "has no '@'"),
        (["--name", "{a}", "--voters", "4"], "must be 1, 3, 5 or 7"),
        (["--name", "{a}", "--voters", "{a},{b},{c}"], "data directory"),
        (["--name", "{a}", "--preset", "moon"], "unknown preset 'moon'"),
        (["--name", "{a}", "--export", "ledger:Ledgre"], "ledger has no 'Ledgre'"),
        (["--name", "{a}", "--export", "json:dumps"], "cannot be exported"),
        (["--name", "{a}", "--application", "ledger:Ledger"], "is not an Application"),
        (
            ["--name", "{a}", "--application", "ledger:Shup"],
            "--application ledger:Shup: ledger has no 'Shup'",
        ),
        (["--name", "{a}", "--seed", "nowhere"], "has no port"),
        (["--name", "{a}", "--weight", "heavy"], "Invalid value"),
    ],
)
def test_a_wrong_setting_is_one_line_and_code_2(
    names: list[str],
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
    arguments: list[str],
    complaint: str,
) -> None:
    (tmp_path / "ledger.py").write_text(LEDGER)
    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "ledger", raising=False)
    known = dict(zip("abc", names, strict=True))
    assert main(["node", *(argument.format(**known) for argument in arguments)]) == USAGE
    err = capsys.readouterr().err
    assert complaint in err and err.count("\n") == 1


def test_the_second_sigterm_stops_the_wait_and_ctrl_c_is_remembered() -> None:
    async def main() -> None:
        orders = Orders()
        orders.terminate()
        assert orders.drain.is_set() and not orders.stop.is_set()
        orders.terminate()
        assert orders.stop.is_set() and not orders.interrupted
        orders.interrupt()
        assert orders.interrupted

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.slow
def test_three_nodes_are_a_cluster_that_the_command_commands(
    names: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "ledger.py").write_text(LEDGER)
    voters = ",".join(names)

    def arguments(name: str) -> list[str]:
        common = ["--name", name, "--voters", voters, "--preset", "local", "--export", "ledger:Ledger"]
        return [*common, "--data-dir", name[0]]

    def ask(*command: str) -> tuple[int, str]:
        code = main([*command, "--json", "--node", names[1]])
        return code, capsys.readouterr().out

    def intrude() -> tuple[int, int]:
        """Start the first node on the directory of the second. Returns the exit code and the lines on stderr."""
        code = main(["node", "--name", names[0], "--voters", voters, "--data-dir", str(tmp_path / "b")])
        err = capsys.readouterr().err
        assert str(tmp_path / "b") in err
        return code, err.count("\n")

    with (
        serving(*arguments(names[0]), cwd=tmp_path) as a,
        serving(*arguments(names[1]), cwd=tmp_path) as b,
        serving(*arguments(names[2]), cwd=tmp_path) as c,
    ):
        for node in (a, b, c):
            node.until("session_opened")
        code, out = ask("status")
        assert code == DONE and sorted(json.loads(out)["store"]["voters"]) == names
        assert ask("names") == (DONE, "[]\n")
        assert ask("whereis", "billing/ledger")[0] == FAILED
        assert ask("move", "billing/ledger", names[1])[0] == FAILED
        assert intrude() == (USAGE, 1), "the directory is in use"
        code, out = ask("drain")
        assert code == DONE and json.loads(out) == {"handed_over": 0, "left": [], "ends": True}
        assert b.end()[0] == DONE and "drained" in b.events()
        assert intrude() == (USAGE, 1), "the directory is another node's"
        assert a.end(signal.SIGTERM)[0] == DONE
        c.process.send_signal(signal.SIGTERM)
        code, err = c.end(signal.SIGTERM)
        assert code in (DONE, FAILED) and "Traceback" not in err, "alone it has no majority to hand over to"


@pytest.mark.slow
@pytest.mark.long
@pytest.mark.nightly
def test_a_cluster_grows_changes_its_voters_and_is_restored_from_a_backup(
    names: list[str], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    a, b, c = names

    def arguments(name: str, *more: str) -> list[str]:
        return ["--name", name, "--preset", "local", *more]

    def ask(*command: str) -> str:
        assert main([*command, "--node", a]) == DONE
        return capsys.readouterr().out

    joined = "--cluster", a, "--data-dir"
    with (
        serving(*arguments(a, "--data-dir", "a"), cwd=tmp_path) as first,
        serving(*arguments(b, *joined, "b"), cwd=tmp_path) as second,
        serving(*arguments("web@127.0.0.1", "--cluster", a), cwd=tmp_path) as member,
    ):
        for node in (first, second, member):
            node.until("session_opened")
        until(
            lambda: (
                [row["role"] for row in json.loads(ask("members", "--json"))]
                == ["leader", "learner", "member"]
            ),
            lambda: ask("members"),
        )
        assert "would be" in ask("members", "promote", b, "--dry-run")
        assert f"{b} now votes" in ask("members", "add", b)
        assert f"{b} no longer votes" in ask("members", "demote", b)
        assert f"{b} now votes" in ask("members", "promote", b)
        assert main(["members", "remove", b, "--node", a]) == FAILED
        assert "is running" in capsys.readouterr().err
        backup = tmp_path / "backup"
        with backup.open("wb") as file:
            command = [sys.executable, "-m", "quorate", "backup", "--node", b]
            assert subprocess.run(command, stdout=file, cwd=tmp_path, check=False).returncode == DONE
    assert main(["recover", str(tmp_path / "a"), str(tmp_path / "b")]) == DONE
    assert "has the most" in capsys.readouterr().out
    for source in (backup, tmp_path / "b"):
        new = str(tmp_path / f"new-{source.name}")
        assert main(["restore", str(source), "--data-dir", new, "--name", c]) == DONE
        with serving(*arguments(c, "--data-dir", new), cwd=tmp_path) as again:
            again.until("session_opened")
        capsys.readouterr()
        assert main(["recover", str(tmp_path / "a"), new]) == DONE
        assert "different clusters" in capsys.readouterr().out


@pytest.mark.parametrize(
    ("content", "why"),
    [(b"", "backup is empty: `quorate backup` has failed"), (b"dear diary", "it is not a backup")],
)
def test_restore_says_what_is_wrong_with_a_file(
    content: bytes, why: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "backup").write_bytes(content)
    arguments = ["--data-dir", str(tmp_path / "new"), "--name", "a@127.0.0.1:9101"]
    assert main(["restore", str(tmp_path / "backup"), *arguments]) == FAILED
    assert why in capsys.readouterr().err
    assert not (tmp_path / "new").exists()


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="systemd runs only on Linux")
def test_systemd_is_told_when_the_node_is_up_and_that_it_lives(
    names: list[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
        manager.bind(str(tmp_path / "notify"))
        manager.settimeout(30)
        monkeypatch.setenv("NOTIFY_SOCKET", str(tmp_path / "notify"))
        monkeypatch.setenv("WATCHDOG_USEC", "300000")
        with serving("--name", names[0], cwd=tmp_path) as node:
            assert manager.recv(1000) == b"READY=1"
            for _ in range(3):
                assert manager.recv(1000).startswith(b"WATCHDOG=1\nSTATUS=")
            assert main(["health", "--node", names[0]]) == DONE
            node.process.send_signal(signal.SIGTERM)
            while not manager.recv(1000).startswith(b"STOPPING=1"):
                pass
