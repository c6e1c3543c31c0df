"""Whole runs on real processes. The first one is the smoke run of `make test`; `make jepsen` has the long ones."""

import asyncio
import gc
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import psutil
import pytest

from quorate.cli import main
from quorate.jepsen_like.real import injectors
from quorate.jepsen_like.real.cluster import RealCluster
from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.clocks import FakeClock
from quorate.jepsen_like.real.hosts.workspace import is_alive, sweep
from quorate.jepsen_like.real.networks.backend import Link, Shape
from quorate.jepsen_like.real.networks.proxy import ProxyNetwork
from quorate.jepsen_like.real.runner import RealRun
from quorate.jepsen_like.real.spec import RealSpec
from quorate.jepsen_like.record import RunRecord
from quorate.jepsen_like.report import render
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.jepsen_like.workloads import find_workload

ROOT = Path(__file__).parents[3]
PLANTS = "tests.jepsen_like.real.plants"
QUORATE = [sys.executable, "-m", "quorate"]

EVASIVE = """
import os, signal, socket, sys
os.setpgid(0, 0)
signal.signal(signal.SIGCONT, lambda *_: print("continued", flush=True))
signal.signal(signal.SIGTERM, lambda *_: os._exit(3))
server = socket.create_server((sys.argv[1], int(sys.argv[2])))
while True:
    signal.pause()
"""

pytestmark = [pytest.mark.slow, pytest.mark.timeout(400)]


def run(workload: str, faults: str, time_s: float = 2.0, nodes: int = 3, **fields: Any) -> RunRecord:
    async def work() -> RunRecord:
        return await RealRun(RealSpec(workload, nodes, faults=faults, time_s=time_s, **fields)).run()

    return asyncio.run(work())


def told(record: RunRecord) -> str:
    return "\n".join([*map(str, record.verdicts), *map(str, record.faults)])


def verdict(record: RunRecord, checker: str) -> Verdict:
    (found,) = [one for one in record.verdicts if one.checker == checker]
    return found


def test_singletons_survive_a_kill_and_a_partition(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    options = f"--workload singletons --nodes 3 --time 3 --faults kill-one,partition-one --report {tmp_path}"
    code = main(["jepsen", "run", *options.split()])
    said = capsys.readouterr().out
    assert code == 0, said
    assert said.splitlines()[-1].startswith("valid: ")
    faults = json.loads((tmp_path / "results.json").read_text())["faults"]
    assert {fault["kind"] for fault in faults if fault["evidence"]} == {"kill-one", "partition-one"}
    assert any("killed by the harness" in log.read_text() for log in tmp_path.glob("n?.log"))
    assert main(["jepsen", "report", str(tmp_path / "history.jsonl"), "--out", str(tmp_path / "again")]) == 0


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("workload", "faults", "network"),
    [
        ("registry", "pause-leader,link-reset", "proxy"),
        ("handoff", "restart-drain,link-latency", "auto"),
        ("groups", "directory-lost,partition-one-way", "proxy"),
        ("messages", "rot-cut,partition-bridge", "auto"),
    ],
)
def test_each_workload_is_valid(workload: str, faults: str, network: str) -> None:
    record = run(workload, faults, network=network)
    assert record.outcome == "valid", told(record)
    assert {fault.kind for fault in record.faults} == {*faults.split(",")}


@pytest.mark.long
@pytest.mark.nightly
def test_stale_reads_are_convicted() -> None:
    record = run(f"{PLANTS}:StaleReads", "partition-one", 10.0, rate=60.0)
    assert verdict(record, "linearizable").outcome == "invalid", told(record)
    assert record.windows


@pytest.mark.long
@pytest.mark.nightly
def test_a_lost_write_and_an_unexplained_exit_are_convicted() -> None:
    record = run(f"{PLANTS}:Destructive", "none")
    assert "was acknowledged, and is lost" in verdict(record, "writes").problems[0]
    assert re.match("n2 failed .* exited with code 7", verdict(record, "nodes").problems[0])


@pytest.mark.long
@pytest.mark.nightly
def test_a_run_goes_on_until_clients_are_served() -> None:
    record = run(f"{PLANTS}:SlowToRecover", "kill-all", 1.0, nodes=1)
    assert verdict(record, "evidence").valid, told(record)


@pytest.mark.long
@pytest.mark.nightly
def test_a_fault_without_an_effect_makes_the_run_unknown(monkeypatch: pytest.MonkeyPatch) -> None:
    async def do_nothing(self: ProxyNetwork, shapes: Mapping[Link, Shape]) -> None:
        pass

    monkeypatch.setattr(ProxyNetwork, "shape", do_nothing)
    monkeypatch.setattr(injectors, "PATIENCE_S", 0.5)
    record = run("store", "partition-one", 1.0, network="proxy")
    assert record.outcome == "unknown", told(record)
    assert "left no evidence" in verdict(record, "evidence").summary


@pytest.mark.long
def test_the_documented_command_runs_a_program_as_the_nodes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_STORE", "etcd://127.0.0.1:1/production")  # the nodes must not inherit it
    (line,) = re.findall(r'--node-command "(.*)"', (ROOT / "docs/harness.md").read_text())
    record = run("store", "kill-leader,partition-one", node_command=f"{sys.executable} -m {line}")
    assert record.outcome == "valid", told(record)
    assert record.leaders
    assert " is up; " in record.logs["n1"]


@pytest.mark.long
@pytest.mark.nightly
def test_clients_without_a_node_reach_a_program_that_a_probe_has_found_ready() -> None:
    record = run(
        f"{PLANTS}:Pages",
        "kill-one,partition-leader",
        node_command=f"{sys.executable} -m http.server {{port2}} --bind {{listen_host}} -d {{data_dir}}",
        ready="http://{listen_host}:{port2}/",
    )
    assert record.outcome == "valid", told(record)
    assert {fault.kind for fault in record.faults} == {"kill-one", "partition-one"}, "it has no leader"


@pytest.mark.long
@pytest.mark.parametrize("exported", [True, False])
@pytest.mark.nightly
def test_only_the_program_runs_the_classes_of_a_workload(exported: bool) -> None:
    module = "tests.jepsen_like.real.rooms"
    options = "--name {name} --voters {cluster} --data-dir {data_dir} --listen-host {listen_host}"
    command = f"{shlex.join(QUORATE)} node {options}" + f" --export {module}:Room" * exported
    record = run(f"{module}:Visits", "none", 0.5, nodes=1, node_command=command)
    assert record.outcome == ("valid" if exported else "invalid"), told(record)
    assert any(pair.outcome == "ok" for pair in record.history.pairs()) == exported
    assert verdict(record, "goals").valid == exported
    assert record.coverage is not None and record.coverage.observed
    assert ("room" in record.coverage.classes) == exported
    if not exported:
        assert "uses room, which no node of the program runs" in verdict(record, "run").problems[0]


@pytest.mark.long
def test_a_program_that_does_not_start_is_an_error_with_its_output() -> None:
    command = shlex.join([sys.executable, "-c", "raise SystemExit('no licence')"])
    with pytest.raises(HarnessError, match=r"(?s)n1 did not start: .*exited with code 1.*no licence"):
        run("store", "none", nodes=1, node_command=command)


@pytest.mark.long
@pytest.mark.nightly
def test_faults_that_miss_the_program_are_no_evidence_and_its_crash_at_sigterm_is_found(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The program leaves the process group and libfaketime behind, and notes when it was stopped."""
    script = tmp_path / "program.py"
    script.write_text(EVASIVE)
    monkeypatch.setattr(injectors, "PATIENCE_S", 5.0)
    clock = FakeClock.unavailable() is None
    record = run(
        f"{PLANTS}:Pages",
        "pause-one,restart-drain" + ",clock-jump" * clock,
        1.0,
        nodes=1,
        node_command=f"env -u LD_PRELOAD {sys.executable} {script} {{listen_host}} {{port}}",
    )
    assert "continued" in record.logs["n1"]
    assert "exited with code 3 after SIGTERM" in verdict(record, "nodes").problems[0]
    without = {fault.kind for fault in record.faults if not fault.evidence}
    assert without == {"restart-drain", *["clock-jump"] * clock}


@pytest.mark.long
@pytest.mark.parametrize(
    ("workload", "outcome"), [("BrokenChecker", "unknown"), ("AssertingChecker", "invalid")]
)
@pytest.mark.nightly
def test_a_checker_that_fails_does_not_lose_the_run(workload: str, outcome: str) -> None:
    record = run(f"{PLANTS}:{workload}", "none", 0.5, nodes=1)
    assert record.outcome == outcome and len(record.history)
    assert "no balance in check" in verdict(record, "checkers").summary


@pytest.mark.long
@pytest.mark.nightly
def test_a_step_that_begins_after_the_end_of_its_lease_is_convicted() -> None:
    options = f"--workload {PLANTS}:Stalling --nodes 3 --time 14 --rate 40 --faults none".split()
    planted = [sys.executable, "-m", "tests.planted", "with", "gate-left-open", "--"]
    done = subprocess.run(
        [*planted, *QUORATE, "jepsen", "run", *options], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 1, done.stdout + done.stderr
    assert re.search(r"fence\s+\d+\s+was\s+accepted", done.stdout)


@contextmanager
def harness(report: Path) -> Iterator[tuple[subprocess.Popen[str], list[psutil.Process]]]:
    """Start the command, and yield it with its descendants when it has injected a fault."""
    options = f"--workload store --nodes 3 --time 100 --faults pause --report {report}".split()
    with subprocess.Popen(
        [*QUORATE, "jepsen", "run", *options], stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True
    ) as process:
        try:
            assert process.stderr is not None
            next(line for line in process.stderr if re.search(r" [1-9]\d* faults?;", line))
            yield process, psutil.Process(process.pid).children(recursive=True)
        finally:
            process.kill()


@pytest.mark.long
@pytest.mark.nightly
def test_an_interrupted_run_is_unknown_and_leaves_nothing(tmp_path: Path) -> None:
    with harness(tmp_path) as (process, children):
        process.send_signal(signal.SIGINT)
        assert process.wait() == 130
    assert json.loads((tmp_path / "results.json").read_text())["outcome"] == "unknown"
    assert len(children) >= 3
    assert not any(map(is_alive, children))


def briefly(report: Path) -> int:
    options = f"--workload store --nodes 1 --time 0.5 --faults none --report {report}"
    return main(["jepsen", "run", *options.split()])


@pytest.mark.long
@pytest.mark.nightly
def test_interrupts_of_the_checkers_and_of_the_report_do_not_lose_the_run(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    released = threading.Event()

    def hanging(*_: object) -> None:
        while not released.wait(0.05):  # as an impatient user does
            os.kill(os.getpid(), signal.SIGINT)

    def interrupted(record: RunRecord) -> str:
        released.set()
        signal.raise_signal(signal.SIGINT)
        return render(record)

    monkeypatch.setattr(find_workload("store"), "check", hanging)
    monkeypatch.setattr("quorate.cli.run.command.render", interrupted)
    assert briefly(tmp_path) == 130
    assert json.loads((tmp_path / "results.json").read_text())["outcome"] == "unknown"


@pytest.mark.long
@pytest.mark.nightly
def test_one_interrupt_after_the_run_lets_the_checkers_finish(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def collect(self: RealCluster) -> dict[str, str]:
        for _ in range(2):  # `timeout` signals its child, and then the whole group
            signal.raise_signal(signal.SIGTERM)
        loop = asyncio.get_running_loop()

        def slow(*_: object) -> tuple[list[Verdict], list[Any]]:
            asyncio.run_coroutine_threadsafe(asyncio.sleep(0.1), loop).result(10)
            return [judge("slow", [], 1, "")], []

        monkeypatch.setattr(self.workload, "check", slow)
        return {}

    monkeypatch.setattr(RealCluster, "collect", collect)
    assert briefly(tmp_path) == 130
    assert json.loads((tmp_path / "results.json").read_text())["outcome"] == "valid"


@pytest.mark.long
@pytest.mark.nightly
def test_interrupts_end_a_workload_that_blocks_the_harness(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def settle(*_: object) -> None:
        children.extend(set(psutil.Process().children()) - before)
        while True:
            signal.raise_signal(signal.SIGINT)

    before = set(psutil.Process().children())
    children: list[psutil.Process] = []
    monkeypatch.setattr("quorate.cli.run.command.BLOCKED_S", 0.01)
    monkeypatch.setattr(find_workload("store"), "settle", settle)
    (tmp_path / "index.html").write_text("valid, from an earlier run")
    assert briefly(tmp_path) == 130
    assert children and not any(map(is_alive, children))
    assert not (tmp_path / "index.html").exists() and (tmp_path / "previous/index.html").exists()
    gc.collect()  # an open socket would warn


@pytest.mark.long
def test_the_next_run_removes_what_a_killed_harness_has_left(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("TMPDIR", str(tmp_path))  # so that no concurrent test removes it first
    monkeypatch.setattr("tempfile.tempdir", None)
    with harness(tmp_path / "report") as (process, children):
        process.kill()
        process.wait()
    sweep()
    while any(map(is_alive, children)):  # the holders of namespaces exit by themselves
        psutil.wait_procs(children, timeout=0.1)
    assert not list(tmp_path.glob("quorate-jepsen-*/*"))
