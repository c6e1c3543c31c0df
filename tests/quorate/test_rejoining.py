"""`quorate node` on real processes: a founder that has lost its directory, and a voter with a damaged log."""

import asyncio
import json
import os
import shutil
import signal
from contextlib import ExitStack

import pytest

from quorate.cli import main
from quorate.cli.failures import DONE
from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports

from .blocking.programs import until
from .node_in_thread import COOKIE
from .test_serving import LEDGER, serving

pytestmark = pytest.mark.long


class Cluster:
    """Three voters, founded by the first, with one singleton."""

    def __init__(self, folder, stack, capsys):
        self.folder, self._stack, self._capsys = folder, stack, capsys
        ports = asyncio.run(free_ports(RealNetwork(), RealEntropy(), 3))
        self.names = {letter: f"{letter}@127.0.0.1:{port}" for letter, port in zip("abc", ports, strict=True)}
        self.nodes = {}

    def start(self, letter, *more, voters=3):
        options = ["--name", self.names[letter], "--data-dir", letter, "--export", "ledger:Ledger"]
        options += ["--voters", str(voters), "--cluster", self.names["a"], *more]
        self.nodes[letter] = self._stack.enter_context(serving(*options, cwd=self.folder))
        return self.nodes[letter]

    def ask(self, letter, *command):
        self._capsys.readouterr()
        assert main([*command, "--json", "--node", self.names[letter]]) == DONE
        return json.loads(self._capsys.readouterr().out)

    def wait_for_votes(self):
        until(
            lambda: all(
                self.ask(one, "status")["store"]["role"] in ("leader", "follower") for one in self.names
            )
        )

    def singletons(self, letter):
        return [one["name"] for one in self.ask(letter, "singletons")]

    def signal(self, letters, number):
        for letter in letters:
            self.nodes[letter].process.send_signal(number)
            if number == signal.SIGSTOP:
                os.waitpid(self.nodes[letter].process.pid, os.WUNTRACED)


@pytest.fixture
def cluster(tmp_path, monkeypatch, capsys):
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    (tmp_path / "ledger.py").write_text(LEDGER)
    with ExitStack() as stack:
        cluster = Cluster(tmp_path, stack, capsys)
        for node in [cluster.start(letter) for letter in "abc"]:
            node.until("session_opened")
        cluster.wait_for_votes()
        cluster.ask("a", "ensure", "ledger", "ledger.Ledger")
        yield cluster


@pytest.mark.nightly
def test_a_founder_that_has_founded_again_joins_without_a_restart_of_its_process(cluster):
    cluster.nodes["a"].end(signal.SIGKILL)
    shutil.rmtree(cluster.folder / "a")
    cluster.signal("bc", signal.SIGSTOP)
    node = cluster.start("a", "--states", "voters", voters=1)
    node.until("session_opened")
    assert cluster.singletons("a") == []
    until((cluster.folder / "a" / "states.db").exists, lambda: "the node has not opened its states")
    cluster.signal("bc", signal.SIGCONT)
    node.until("rejoining")
    node.until("session_opened")
    cluster.wait_for_votes()
    assert cluster.singletons("a") == ["ledger"]
    aside = cluster.folder / "a" / "set-aside-1"
    assert (aside / "states.db").exists()
    assert main(["recover", str(aside)]) == DONE
    assert (
        main(
            [
                "restore",
                str(aside),
                "--data-dir",
                str(cluster.folder / "new"),
                "--name",
                "d@127.0.0.1:1",
            ]
        )
        == DONE
    )
    _, err = node.end(signal.SIGINT)
    assert "had founded a second cluster" in err and "Traceback" not in err


@pytest.mark.nightly
def test_a_voter_with_a_damaged_log_heals_itself(cluster):
    for number in range(10):
        cluster.ask("c", "ensure", f"ledger/{number}", "ledger.Ledger")
    cluster.nodes["c"].end(signal.SIGKILL)
    segment = min((cluster.folder / "c" / "log").iterdir())
    damaged = bytearray(segment.read_bytes())
    damaged[500] ^= 1
    segment.write_bytes(damaged)
    cluster.start("c").until("session_opened")
    cluster.wait_for_votes()
    assert len(cluster.singletons("c")) == 11
    assert (cluster.folder / "c" / "set-aside-1" / "log" / segment.name).read_bytes() == damaged
