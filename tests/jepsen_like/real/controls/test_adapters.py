"""The clients of the controls record no more than they know. A scripted server stands in for each program."""

import asyncio
import json
import shutil
import socket
import time
from collections.abc import Callable
from typing import Any

import pytest
import uvloop

from quorate.cli import main
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.real.controls.control import NoAnswer, connected
from quorate.jepsen_like.real.controls.erlang import GlobalControl
from quorate.jepsen_like.real.controls.etcd import EtcdControl
from quorate.jepsen_like.real.controls.pysyncobj import PySyncObjControl
from quorate.jepsen_like.real.layout import Layout, RealContext
from quorate.jepsen_like.workloads import CONTROLS, WORKLOADS, PlannedOp, RunContext, Workload, find_workload
from quorate.jepsen_like.workloads.register import NOTHING

READ, WRITE, CAS = (
    PlannedOp(0, 0, "read", "k"),
    PlannedOp(0, 0, "write", "k", 1),
    PlannedOp(0, 0, "cas", "k", [1, 2]),
)
REGISTER = PlannedOp(0, 0, "register", "k", 60.0)
TIMED_OUT = b'HTTP/1.0 503 Unavailable\r\n\r\n{"message": "etcdserver: request timed out"}'


class Recorder(RealContext):
    def __init__(self, port: int) -> None:
        super().__init__(Layout({"n1": [f"127.0.0.1:{port}"]}, time.monotonic(), 0, 1))
        self.entries: list[Op] = []

    def record(self, op: Op) -> None:
        self.entries.append(op)


def acted(workload: Workload, op: PlannedOp, replies: list[bytes] | None) -> History:
    """Carry out `op` against a server that sends these replies and then closes. With None, nothing listens."""

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        for reply in replies or ():
            await reader.read(1 << 16)
            writer.write(reply)
        writer.close()

    async def act(listener: socket.socket) -> History:
        context = Recorder(listener.getsockname()[1])
        async with await asyncio.start_server(serve, sock=listener, start_serving=replies is not None):
            certain = await workload.act(context, "n1", 0, op)
        history = History.merged(context.entries)
        assert certain == (history.pairs(op.f)[0].outcome != "info")
        return history

    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))
        return asyncio.run(act(listener))


def http(reply: object) -> bytes:
    return b"HTTP/1.0 200 OK\r\n\r\n" + json.dumps(reply).encode()


@pytest.mark.parametrize(
    ("control", "op", "reply", "expected"),
    [
        (EtcdControl, READ, http({"kvs": [{"value": "Nw=="}]}), ("ok", 7)),
        (EtcdControl, READ, http({}), ("ok", NOTHING)),
        (EtcdControl, WRITE, http({}), ("ok", 1)),
        (EtcdControl, CAS, http({"succeeded": True}), ("ok", [1, 2])),
        (EtcdControl, CAS, http({}), ("fail", [1, 2])),
        (PySyncObjControl, READ, b"[7, 0]\n", ("ok", 7)),
        (PySyncObjControl, READ, b"[null, 0]\n", ("ok", NOTHING)),
        (PySyncObjControl, WRITE, b"[null, 0]\n", ("ok", 1)),
    ],
)
def test_a_reply_is_recorded(
    control: Callable[[], Workload], op: PlannedOp, reply: bytes, expected: Any
) -> None:
    _, completed = acted(control(), op, [reply])
    assert (completed.type, completed.value) == expected


@pytest.mark.parametrize(
    ("control", "reply"),
    [
        (EtcdControl, b""),
        (EtcdControl, TIMED_OUT),
        (EtcdControl, http({"header": {}})[:-1]),
        (PySyncObjControl, b""),
        *((PySyncObjControl, b"[null, %d]\n" % reason) for reason in range(1, 8)),
    ],
)
def test_after_an_error_a_read_has_failed_and_a_write_is_unknown(
    control: Callable[[], Workload], reply: bytes
) -> None:
    assert [acted(control(), op, [reply])[1].type for op in (READ, WRITE)] == ["fail", "info"]


@pytest.mark.parametrize("control", [EtcdControl, PySyncObjControl])
def test_a_write_that_was_not_sent_has_failed(control: Callable[[], Workload]) -> None:
    assert acted(control(), WRITE, None)[1].type == "fail"


@pytest.mark.parametrize(
    ("replies", "outcome", "confirmed"),
    [
        ([b""], "info", 0),
        ([b"no\n"], "fail", 0),
        ([b"yes\n", b"no\n"], "ok", 0),
        ([b"yes\n", b"yes\n", b"no\n"], "ok", 1),
        ([b"yes\n", b"yes\n", b"yes\n", b""], "ok", 2),
    ],
)
def test_a_claim_in_global_lasts_only_as_long_as_its_owner_confirms_it(
    replies: list[bytes], outcome: str, confirmed: int
) -> None:
    history = acted(GlobalControl(), REGISTER, replies)
    assert history.pairs("register")[0].outcome == outcome
    assert (len(history.notes("held")), len(history.notes("released"))) == (min(confirmed, 1), confirmed)


def test_pysyncobj_is_not_valid_while_an_acknowledged_write_was_not_read() -> None:
    control = PySyncObjControl()
    verdicts, _ = control.check(RunContext(["n1"], history=acted(control, WRITE, [b"[null, 0]\n"])))
    assert ("reads", "unknown") in [(verdict.checker, verdict.outcome) for verdict in verdicts]


@pytest.mark.parametrize("name", CONTROLS)
def test_the_simulation_refuses_a_control_in_one_line(name: str, capsys: pytest.CaptureFixture[str]) -> None:
    assert find_workload(name).name == name and name not in WORKLOADS
    assert main(["jepsen", "sim", "--workload", name]) == 254
    (line,) = capsys.readouterr().err.splitlines()
    assert "runs only on real processes" in line


@pytest.mark.parametrize("name", ["etcd", "erlang-global"])
def test_a_missing_program_stops_the_run_in_one_line(
    name: str, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shutil, "which", lambda _: None)
    assert main(["jepsen", "run", "--workload", name]) == 254
    printed = capsys.readouterr()
    (line,) = (printed.out + printed.err).splitlines()
    assert "is not installed" in line


def test_a_connection_that_was_lost_between_two_requests_gives_no_answer() -> None:
    async def ask(port: int) -> None:
        async with connected(Recorder(port), "n1", 30) as connection:
            connection.writer.transport.abort()
            await connection.writer.wait_closed()
            await connection.ask("whereis k")

    with socket.create_server(("127.0.0.1", 0)) as listener, pytest.raises(NoAnswer):
        uvloop.run(ask(listener.getsockname()[1]))


def test_a_connection_to_etcd_that_was_lost_before_the_request_gives_no_answer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    open_connection = asyncio.open_connection

    async def open_and_lose(host: str, port: int) -> tuple[asyncio.StreamReader, asyncio.StreamWriter]:
        reader, writer = await open_connection(host, port)
        writer.transport.abort()
        await writer.wait_closed()
        return reader, writer

    monkeypatch.setattr(asyncio, "open_connection", open_and_lose)
    with socket.create_server(("127.0.0.1", 0)) as listener, pytest.raises(NoAnswer):
        uvloop.run(EtcdControl().ask_led_term(Recorder(listener.getsockname()[1]), "n1"))
