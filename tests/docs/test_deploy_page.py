"""The programs of `deploy.md` run as printed, and a changed method behaves as the page says."""

import json
import signal
from dataclasses import dataclass
from pathlib import Path
from urllib.request import ProxyHandler, Request, build_opener

import pytest

import quorate
from quorate.jepsen_like import Simulation, simulate

from .pages import DOCS, matches, save_program, shell


@pytest.mark.long
def test_the_web_application_is_ready_and_keeps_its_ledger_across_a_restart(tmp_path: Path) -> None:
    save_program((DOCS / "tutorial.md").read_text(), "ledger.py", tmp_path)
    save_program((DOCS / "deploy.md").read_text(), "web.py", tmp_path)
    command = "QUORATE_STORE=sqlite://$PWD/quorate.db exec uvicorn web:app --port 0"
    http = build_opener(ProxyHandler({}))
    for balance in (5, 10):
        with shell(command, tmp_path) as server:
            url = next(matches(server, r"running on (http://\S+)"))[1]
            with http.open(Request(f"{url}/ledger/5", method="POST"), timeout=60) as reply:
                assert json.load(reply) == balance
            for probe in ("livez", "readyz"):
                with http.open(f"{url}/{probe}", timeout=60) as reply:
                    assert reply.status == 200
            server.send_signal(signal.SIGTERM)
            assert "Traceback" not in server.communicate(timeout=60)[0]


@pytest.mark.long
def test_the_worker_stops_cleanly_at_sigterm(tmp_path: Path) -> None:
    save_program((DOCS / "tutorial.md").read_text(), "ledger.py", tmp_path)
    save_program((DOCS / "deploy.md").read_text(), "worker.py", tmp_path)
    with shell("QUORATE_STORE=sqlite://$PWD/quorate.db exec python worker.py", tmp_path) as worker:
        next(matches(worker, "^ready"))
        worker.send_signal(signal.SIGTERM)
        assert "Traceback" not in worker.communicate(timeout=60)[0]
        assert worker.returncode == 0


@dataclass
class Count:
    n: int = 0


class Old(quorate.Durable[Count], name="changed"):
    def add(self, amount: int) -> int:
        self.state.n += amount
        return self.state.n

    def echo(self, value: int) -> int:
        return value


class New(quorate.Durable[Count], name="changed"):
    def add(self, amount: int, times: int = 1) -> int:
        self.state.n += amount * times
        return self.state.n

    def echo(self, value: str) -> str:
        return value

    def reset(self) -> None:
        self.state.n = 0


def test_an_old_owner_takes_only_the_calls_that_fit_its_own_methods() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3, exports=[Old]) as sim:
            sim.configure("n3", exports=[New], weight=0)
            sim.crash("n3")
            sim.restart("n3")
            await sim.run_for(10)
            await sim.node("n1").singleton(quorate.Name(Old, "one"))
            ref = await sim.node("n3").singleton(quorate.Name(New, "one"))

            assert await ref.call(New.add, 2) == 2
            with pytest.raises(quorate.NotCallable):
                await ref.call(New.add, 2, times=1)
            with pytest.raises(quorate.NotCallable):
                await ref.call(New.reset)
            ref.cast(New.reset)
            assert await ref.call(New.add, 0) == 2
            assert await ref.call(New.echo, "unchecked") == "unchecked"

    simulate(main)
