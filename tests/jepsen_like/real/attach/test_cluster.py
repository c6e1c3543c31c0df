"""`quorate jepsen run --attach` against three `quorate node` processes, with the hooks of examples/attach/ssh.toml."""

import json
import signal
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from .machines import HOSTS, Site, running_site, unavailable

pytestmark = [pytest.mark.long, pytest.mark.timeout(400)]

PATIENCE_S = 240.0


@pytest.fixture
def site(tmp_path: Path) -> Iterator[Site]:
    if (problem := unavailable()) is not None:
        pytest.skip(problem)
    with running_site(tmp_path) as site:
        yield site


@contextmanager
def harness(site: Site, options: str) -> Iterator[subprocess.Popen[str]]:
    with site.harness(*options.split()) as process:
        try:
            yield process
        finally:
            process.kill()


def finished(site: Site, options: str, code: int) -> str:
    with harness(site, options) as process:
        output = " ".join("".join(process.communicate(timeout=PATIENCE_S)).split())
    assert process.returncode == code, output
    return output


def until_seen(site: Site, process: subprocess.Popen[str], *words: str) -> None:
    end_s = time.monotonic() + PATIENCE_S
    while not {*words} <= {fault.split()[1] for fault in site.faults()}:
        assert process.poll() is None, process.communicate()
        assert time.monotonic() < end_s


def replace_hooks(site: Site, **hooks: str) -> None:
    text = site.file.read_text()
    for hook, command in hooks.items():
        text = text.replace(f"\n{hook} = ", f"\n{hook} = {json.dumps(command)} # ")
    site.file.write_text(text)


def test_a_cluster_is_valid_under_the_faults_of_its_hooks_and_again_in_a_second_run(site: Site) -> None:
    report = site.path / "report"
    faults = "kill-leader,pause-one,restart-drain,partition-one"
    output = finished(site, f"--workload register --time 1 --rate 40 --faults {faults} --report {report}", 0)
    assert "of 4 kinds, all of them with evidence" in output
    assert site.faults() == []
    assert "app@10.0.0.1:9101" in (report / "n1.log").read_text()
    assert "killed" not in "".join(path.read_text() for path in report.glob("*.client.log"))
    finished(site, "--workload register --time 1 --rate 40 --faults none", 0)


def test_a_hook_that_succeeds_and_does_nothing_is_no_evidence(site: Site) -> None:
    replace_hooks(site, kill="true")
    output = finished(site, "--workload register --time 0.1 --faults kill-one", 2)
    assert "left no evidence" in output


def test_a_hook_that_fails_makes_the_verdict_unknown_and_its_fault_is_undone(site: Site) -> None:
    replace_hooks(site, pause="ssh {host} systemctl kill --signal STOP; echo no route >&2; exit 255")
    output = finished(site, "--workload register --faults pause-one", 2)
    assert "exited with code 255 (no route)" in output
    assert site.faults() == []


def test_ctrl_c_undoes_the_faults_and_a_node_that_exited_by_itself_is_a_finding(site: Site) -> None:
    with harness(site, "--workload register --time 600 --faults partition-one") as process:
        until_seen(site, process, "table")
        site.on(HOSTS[0], "systemctl kill --signal KILL; systemctl stop")
        process.send_signal(signal.SIGINT)
        output = " ".join(process.communicate(timeout=PATIENCE_S)[0].split())
    assert process.returncode == 130
    assert "of n1 exited before" in output
    assert site.faults() == [f"{HOSTS[0]} down"]


def test_the_next_run_undoes_the_faults_of_a_harness_that_was_killed(site: Site) -> None:
    # This harness never gets to undo anything.
    replace_hooks(site, pause="ssh {host} systemctl kill --signal STOP; kill -KILL $PPID")
    finished(site, "--workload register --faults pause-one", -signal.SIGKILL)
    assert len(site.faults()) == 1
    site.on(HOSTS[0], "nft add table ip own_rules")
    assert "Ran the hook resume for n" in finished(site, "--workload singletons --time 1 --faults none", 0)
    assert site.faults() == [f"{HOSTS[0]} table"]
    assert "the data of an earlier run of singletons" in finished(site, "--workload handoff", 254)
