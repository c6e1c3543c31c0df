"""Commands print tables or JSON. Errors are one line on stderr, with an exit code for the kind of error."""

import contextlib
import io
import json
import os
import re
import subprocess
import sys
import termios
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import typer

from quorate.cli import main
from quorate.cli.app import app
from quorate.cli.failures import DONE, FAILED, UNREACHABLE, USAGE
from quorate.cli.output import drain_result, print_facts, print_rows, print_status
from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import ConfigError

from .node_in_thread import COOKIE, Handlers, answering

STATUS: dict[str, Any] = {
    "name": "a@127.0.0.1:9101",
    "creation": 3,
    "nodes": ["b@127.0.0.1:9102"],
    "processes": 12,
    "store": {
        "engine": "raft",
        "role": "follower",
        "leader": "b@127.0.0.1:9102",
        "term": 7,
        "commit_index": 41,
        "applied_index": 40,
        "revision": 39,
        "keys": 5,
        "session": 8,
        "voters": ["a@127.0.0.1:9101", "b@127.0.0.1:9102"],
    },
    "session_valid_for_s": 2.5,
    "singletons": [
        {
            "name": "billing/ledger",
            "listed": "billing/ledger",
            "kind": "ledger.Ledger",
            "pin": None,
            "assigned": "a@127.0.0.1:9101",
            "owner": "b@127.0.0.1:9102",
            "fence": 17,
            "phase": "idle",
        }
    ],
}
NAMES = [
    {
        "name": f"user/{number:03d}/{'x' * 60}",
        "listed": f"user/{number:03d}/{'x' * 60}",
        "pid": f"<a/{number}>",
        "node": "a@127.0.0.1:9101",
        "fence": number,
        "kind": None,
    }
    for number in range(100, 103)
]
LEDGER = {"name": "ledger", "listed": "ledger", "pid": None, "node": None, "fence": 0, "kind": "shop.Ledger"}
PAGE = 2


async def _status(_: Any) -> object:
    return STATUS


async def _names(args: Any) -> object:
    prefix, after = args
    start = int(after or b"0")
    found = [entry for entry in [*NAMES, LEDGER] if str(entry["name"]).startswith(prefix)]
    more = b"%d" % (start + PAGE) if len(found) > start + PAGE else b""
    return {"names": found[start : start + PAGE], "after": more}


async def _whereis(name: Any) -> object:
    if name == "unsure":
        raise NoQuorum("no majority answers: nothing happened")
    if name == "billing/ledger":
        return STATUS["singletons"][0]
    if name == "paused":
        return {
            "name": "paused",
            "listed": "paused",
            "owner": None,
            "fence": 0,
            "kind": "shop.Ledger",
            "paused": True,
        }
    return NAMES[0] if name == NAMES[0]["name"] else None


async def _move(args: Any) -> object:
    name, node = args
    if node == "nowhere":
        raise ConfigError("there is no node 'nowhere':\n  start it first")
    if name == "unsure":
        raise OutcomeUnknown("it may have happened")
    return None


async def _change_singleton(args: Any) -> object:
    return None


async def _drain(deadline_s: Any) -> object:
    return {"deadline_s": deadline_s}


async def _members(_: Any) -> object:
    row: dict[str, Any] = {"role": "voter", "behind": None, "tags": {}}
    rows = [row | {"node": "a", "running": True}, row | {"node": "b", "running": None}]
    return {"members": rows, "problem": "no leader is known to a"}


async def _cordon(cordoned: Any) -> object:
    return f"asked for {cordoned}"


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    ops: Handlers = {"status": _status, "names": _names, "whereis": _whereis, "move": _move, "drain": _drain}
    more: Handlers = {"members": _members, "change_singleton": _change_singleton, "cordon": _cordon}
    with answering(ops | more) as where:
        yield where


@pytest.fixture(autouse=True)
def cookie(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.delenv("QUORATE_NODE", raising=False)


def only_line(text: str) -> str:
    lines = text.splitlines()
    assert len(lines) == 1, text
    assert lines[0].startswith("quorate: ") and "Traceback" not in text
    return lines[0]


# -- results -----------------------------------------------------------------------------------------------


def test_status_shows_the_node_its_store_and_its_singletons(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["status", "--node", address]) == DONE
    shown = capsys.readouterr().out
    for fact in (
        "a@127.0.0.1:9101",
        "follower, term 7",
        "applied 40 of 41",
        "valid for 2.5 s",
        "billing/ledger",
    ):
        assert fact in shown


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        (["status"], STATUS),
        (["names"], [*NAMES, LEDGER]),
        (["names", "user/101"], NAMES[1:2]),
        (["whereis", NAMES[0]["name"]], NAMES[0]),
        (
            ["move", "billing/ledger", "b@127.0.0.1:9102"],
            {"name": "billing/ledger", "node": "b@127.0.0.1:9102"},
        ),
        (["move", "billing/ledger", "--unpin"], {"name": "billing/ledger", "node": None}),
        (["cordon"], {"node": "asked for True", "cordoned": True}),
        (["uncordon"], {"node": "asked for False", "cordoned": False}),
        (["pause", "billing/ledger"], {"name": "billing/ledger", "paused": True}),
        (["resume", "billing/ledger"], {"name": "billing/ledger", "paused": False}),
        (["remove", "billing/ledger", "--yes"], {"name": "billing/ledger", "removed": True}),
        (["drain", "--deadline-s", "3"], {"deadline_s": 3.0}),
    ],
)
def test_json_is_one_document_on_stdout(
    address: str, capsys: pytest.CaptureFixture[str], arguments: list[str], expected: object
) -> None:
    assert main([*arguments, "--json", "--node", address]) == DONE
    assert json.loads(capsys.readouterr().out) == expected


def test_names_that_are_piped_are_one_line_each(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["names", "--node", address]) == DONE
    lines = capsys.readouterr().out.splitlines()
    assert [line.split() for line in lines[1:]] == [
        *([str(entry[key]) for key in ("name", "node", "pid", "fence")] for entry in NAMES),
        ["ledger", "nowhere", "singleton", "shop.Ledger", "0"],
    ]


@pytest.mark.parametrize(
    ("left", "text"),
    [
        ([], "2 singletons handed over"),
        (
            ["a/b"],
            "took it over in time: a/b. It starts again, from the last saved state, when a node that exports",
        ),
        (
            ["x", "y"],
            "2 not handed over, because no other node took them over in time: x, y. They start again",
        ),
    ],
)
def test_a_drain_says_what_becomes_of_singletons_that_are_left(left: list[str], text: str) -> None:
    assert text in drain_result(2, left)


def test_states_that_only_the_library_names_are_described(capsys: pytest.CaptureFixture[str]) -> None:
    print_status({"store": {"engine": "raft", "role": "pre_candidate", "term": 3}})
    print_facts([("owed_answers", 2)])
    shown = capsys.readouterr().out
    assert "raft, no leader, asking for votes, term 3" in shown and "deferred replies  2" in shown


def test_without_a_session_the_status_says_that_owners_may_be_out_of_date(
    capsys: pytest.CaptureFixture[str],
) -> None:
    ledger = {"name": "ledger", "listed": "ledger", "owner": "c@127.0.0.1:9103", "fence": 7}
    print_status({"session_valid_for_s": 2.0, "singletons": [ledger]})
    assert "singleton  runs on " in capsys.readouterr().out
    print_status({"session_valid_for_s": 0.0, "singletons": [ledger]})
    assert "singleton  last known on " in capsys.readouterr().out


def test_a_terminal_shows_pids_in_one_piece_if_there_is_room(monkeypatch: pytest.MonkeyPatch) -> None:
    class Terminal(io.StringIO):
        def isatty(self) -> bool:
            return True

    monkeypatch.setenv("COLUMNS", "80")
    monkeypatch.setattr(sys, "stdout", shown := Terminal())
    pid = "<sessions@10.0.0.17:9101/1797914175772.667>"
    print_rows(("name", "owner", ""), [("short", pid, "no such table " * 9)])
    assert pid in shown.getvalue()


def test_without_a_leader_the_members_are_those_that_the_node_reaches(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["members", "--node", address]) == UNREACHABLE
    told = capsys.readouterr()
    assert [line.split(maxsplit=2) for line in told.out.splitlines()[1:]] == [
        ["a", "voter", "running"],
        ["b", "voter", "not reached"],
    ]
    assert "no leader is known to a" in only_line(told.err)
    assert main(["members", "--json", "--node", address]) == UNREACHABLE
    assert json.loads(capsys.readouterr().out)["error"]["message"] == "no leader is known to a"


def test_a_singleton_is_where_its_owner_is(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["whereis", "billing/ledger", "--node", address]) == DONE
    assert capsys.readouterr().out.splitlines()[1].split() == ["billing/ledger", "b@127.0.0.1:9102", "17"]


def test_a_paused_singleton_is_nowhere(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["whereis", "paused", "--node", address]) == FAILED
    assert capsys.readouterr().out.splitlines()[1].split() == ["paused", "paused", "0"]


def test_a_removal_that_nobody_confirms_changes_nothing(
    address: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    for answer in ("n\n", "\n", ""):
        monkeypatch.setattr("sys.stdin", io.StringIO(answer))
        assert main(["remove", "billing/ledger", "--node", address]) == FAILED
        assert capsys.readouterr().err.endswith("quorate: nothing was removed\n")


def test_the_node_to_ask_comes_from_the_environment_too(
    address: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_NODE", address)
    assert main(["whereis", str(NAMES[0]["name"])]) == DONE
    assert "a@127.0.0.1:9101" in capsys.readouterr().out


# -- errors ------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("arguments", "code", "complaint"),
    [
        (["whereis", "nobody"], FAILED, "no process has the name 'nobody'"),
        (["whereis", "unsure"], UNREACHABLE, "no majority answers"),
        (["move", "x", "nowhere"], FAILED, "there is no node 'nowhere': start it first"),
        (["move", "unsure", "b@127.0.0.1:9102"], UNREACHABLE, "it may have happened"),
    ],
)
def test_an_error_of_the_node_is_one_line_and_a_code(
    address: str, capsys: pytest.CaptureFixture[str], arguments: list[str], code: int, complaint: str
) -> None:
    assert main([*arguments, "--node", address]) == code
    assert complaint in only_line(capsys.readouterr().err)


def test_an_error_with_json_is_a_document_too(address: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["whereis", "nobody", "--json", "--node", address]) == FAILED
    told = capsys.readouterr()
    only_line(told.err)
    assert json.loads(told.out) == {
        "error": {"type": "CommandFailed", "message": "no process has the name 'nobody'", "exit_code": 1}
    }


@pytest.mark.parametrize(
    ("arguments", "complaint"),
    [
        (["statsu"], "No such command 'statsu'"),
        (["status", "--nod", "x"], "No such option"),
        (["whereis"], "Missing argument"),
        (["move", "x"], "give a NODE, or --unpin"),
        (["ensure", "x"], "Missing argument"),
        (["ensure", "", "shop.Ledger"], "the name is empty"),
        (["ensure", "x", "shop.Ledger", "--tag", "gpu"], "is not KEY=VALUE"),
        (["drain", "--deadline-s", "soon"], "Invalid value"),
        (["status", "--node", "9101"], "has no port"),
        (["status", "--node", "a@b"], "has no port"),
    ],
)
def test_a_mistake_on_the_command_line_is_one_line_and_code_2(
    capsys: pytest.CaptureFixture[str], arguments: list[str], complaint: str
) -> None:
    assert main(arguments) == USAGE
    assert complaint in only_line(capsys.readouterr().err)


def test_where_nobody_listens_the_code_says_not_reachable(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["status", "--node", "127.0.0.1:1"]) == UNREACHABLE
    assert "nothing listens at 127.0.0.1:1" in only_line(capsys.readouterr().err)


def test_a_node_of_another_name_is_not_the_one_that_was_asked_for(
    address: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["status", "--node", f"other@{address}"]) == UNREACHABLE
    assert "but other@" in only_line(capsys.readouterr().err)


def test_a_wrong_cookie_is_a_wrong_setting(
    address: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", "another cookie for tests")
    assert main(["status", "--node", address]) == USAGE
    assert "has a different cookie" in only_line(capsys.readouterr().err)


def test_a_cookie_that_others_can_read_is_refused(
    address: str, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    file = tmp_path / "cookie"
    file.write_text(COOKIE)
    file.chmod(0o644)
    assert main(["status", "--node", address, "--cookie-file", str(file)]) == USAGE
    assert "chmod 600" in only_line(capsys.readouterr().err)
    file.chmod(0o600)
    assert main(["status", "--node", address, "--cookie-file", str(file)]) == DONE


# -- help --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("arguments", [[], ["-h"], ["--help"], ["--help", "node"]])
def test_help_names_every_command_once_and_the_common_ones_first(arguments, capsys) -> None:
    assert main(arguments) == DONE
    shown = capsys.readouterr().out
    listed = re.findall(r"^  ([a-z-]+)  ", shown, re.MULTILINE)
    assert listed[:7] == ["demo", "node", "status", "health", "drain", "ui", "jepsen"]
    assert sorted(listed) == sorted(typer.main.get_command(app).commands)
    assert max(map(len, shown.splitlines())) <= 80


@pytest.mark.long
def test_each_command_has_its_own_help(capsys) -> None:
    waiting = [([name], command) for name, command in typer.main.get_command(app).commands.items()]
    for words, command in waiting:
        waiting += [([*words, name], below) for name, below in getattr(command, "commands", {}).items()]
        assert main([*words, "--help"]) == DONE
        assert f"quorate {' '.join(words)} " in capsys.readouterr().out


def test_the_version_is_that_of_the_package(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--version"]) == DONE
    assert capsys.readouterr().out.startswith("quorate 0.")


# -- as a process ------------------------------------------------------------------------------------------


@pytest.mark.long
def test_a_reader_that_has_enough_is_no_error_to_talk_about(address: str) -> None:
    command = subprocess.Popen(
        [sys.executable, "-m", "quorate", "names", "--node", address],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
    )
    assert command.stdout is not None and command.stderr is not None
    command.stdout.close()
    assert command.stderr.read() == b""
    command.stderr.close()
    assert command.wait(20) == DONE


@pytest.mark.long
def test_a_terminal_of_80_columns_is_not_overflown(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("COLUMNS", raising=False)
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (24, 80))
    with subprocess.Popen(
        [sys.executable, "-m", "quorate", "names", "--node", address], stdout=theirs, stdin=theirs
    ) as command:
        os.close(theirs)
        shown = b""
        with contextlib.suppress(OSError):  # Linux reports a closed terminal this way
            while part := os.read(ours, 4096):
                shown += part
        assert command.wait(20) == DONE
    os.close(ours)
    lines = [_without_colours(line) for line in shown.decode().splitlines()]
    assert len(lines) > len(NAMES) + 1 and max(len(line.rstrip()) for line in lines) <= 80
    assert str(NAMES[0]["name"])[:8] in shown.decode()


def _without_colours(line: str) -> str:
    while (start := line.find("\x1b[")) >= 0:
        end = next(i for i in range(start + 2, len(line)) if line[i].isalpha())
        line = line[:start] + line[end + 1 :]
    return line
