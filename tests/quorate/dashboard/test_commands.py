"""`quorate top` and `quorate ui` as commands."""

import asyncio
import json
import os
import pty
import re
import signal
import subprocess
import sys
import termios
from pathlib import Path

import pytest

from quorate import Name, Node
from quorate.cli import main as command
from quorate.cli.failures import DONE, FAILED, INTERRUPTED, UNREACHABLE, USAGE
from tests.quorate.node_in_thread import COOKIE, answering, free_port

from .support import Ledger


@pytest.fixture(autouse=True)
def cookie(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)


def test_without_a_terminal_top_prints_a_view_as_text_or_json(capsys: pytest.CaptureFixture[str]) -> None:
    async def main() -> None:
        async with Node("a@127.0.0.1", cookie=COOKIE, store="memory", exports=[Ledger]) as node:
            await (await node.singleton(Name(Ledger, "ledger"))).call(Ledger.post)

            async def top(*arguments: str) -> int:
                return await asyncio.to_thread(
                    command, ["top", "--node", node.name.partition("@")[2], *arguments]
                )

            assert await top() == DONE
            assert capsys.readouterr().out.startswith("1 node on memory; 1 singleton, all owned")
            assert await top("singletons", "--json") == DONE
            assert [row["name"] for row in json.loads(capsys.readouterr().out)["data"]["rows"]] == ["ledger"]
            assert await top("drain", "--of", "b") == FAILED
            assert "there is no node 'b'" in capsys.readouterr().err

    asyncio.run(main())


def test_mistakes_are_one_line_each(capsys: pytest.CaptureFixture[str]) -> None:
    nowhere = f"127.0.0.1:{asyncio.run(free_port())}"
    with answering({}) as older:
        for arguments, code, text in (
            (["top", "--node", nowhere], UNREACHABLE, "nothing listens"),
            (["ui", "--port", "0", "--node", nowhere], UNREACHABLE, "nothing listens"),
            (["ui", "--port", older.partition(":")[2]], FAILED, "Use another --port"),
            (["top", "--node", older], FAILED, "lacks this view"),
            (["top", "--node", "no port"], USAGE, "no port"),
            (["top", "rings"], USAGE, "there is no view 'rings'"),
            (["top", "ring", "--order", "name"], USAGE, "cannot be ordered"),
            (["ui", "--demo", "--node", nowhere], USAGE, "its own nodes"),
            (["ui", "--show-states", "--hide-names"], USAGE, "also hides states"),
        ):
            assert command(arguments) == code
            (line,) = [line for line in capsys.readouterr().err.splitlines() if line.startswith("quorate:")]
            assert text in line


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.usefixtures("children_take_sigint")
@pytest.mark.parametrize("interrupted", [False, True])
def test_top_follows_keys_and_leaves_the_terminal_as_it_was(interrupted: bool) -> None:
    def use(node: str) -> None:
        ours, theirs = pty.openpty()
        before = termios.tcgetattr(theirs)
        arguments = [sys.executable, "-W", "error", "-m", "quorate", "top", "--node", node]
        with subprocess.Popen(
            arguments, stdin=theirs, stdout=theirs, env=os.environ | {"TERM": "xterm"}
        ) as top:

            def until(text: bytes) -> None:
                shown = b""
                while text not in shown:
                    shown += os.read(ours, 65536)

            try:
                until(b"all owned")
                os.write(ours, b"2")
                until(b"restarts")
                top.send_signal(signal.SIGINT) if interrupted else os.write(ours, b"q")
                until(b"\x1b[?1049l")  # back to the normal screen
                assert top.wait(60) == (INTERRUPTED if interrupted else DONE)
                assert termios.tcgetattr(theirs) == before and os.get_blocking(theirs)
            finally:
                top.kill()
                os.close(ours)
                os.close(theirs)

    async def main() -> None:
        async with Node("a@127.0.0.1", cookie=COOKIE, store="memory", exports=[Ledger]) as node:
            await (await node.singleton(Name(Ledger, "ledger"))).call(Ledger.post)
            await asyncio.to_thread(use, node.name)

    asyncio.run(main())


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.usefixtures("children_take_sigint")
def test_the_demo_of_the_page_leaves_no_process_and_no_file(tmp_path: Path) -> None:
    arguments = [sys.executable, "-W", "error", "-m", "quorate", "ui", "--demo", "--port", "0"]
    environment = os.environ | {"TMPDIR": str(tmp_path)}
    with subprocess.Popen(
        arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, env=environment
    ) as ui:
        assert ui.stdout is not None
        printed = ""
        while "#token=" not in printed and (line := ui.stdout.readline()):
            printed += line
        ui.send_signal(signal.SIGINT)
        assert (ui.communicate(timeout=60)[1], ui.returncode) == ("", INTERRUPTED)
    pids = re.findall(r"kill -9 (\d+)", printed)
    assert len(pids) == 3 and list(tmp_path.glob("*/*")) == []
    for pid in pids:
        with pytest.raises(ProcessLookupError):
            os.kill(int(pid), 0)
