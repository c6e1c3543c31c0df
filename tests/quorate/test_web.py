"""The workers of a real web server share one singleton, while they are killed in turn."""

import http.client
import os
import signal
import subprocess
import sys
import time
from pathlib import Path

import pytest

from quorate.core import RealEntropy, RealNetwork
from tests.ports import free_ports
from tests.support import run

from .node_in_thread import COOKIE

APP = """
import os
import quorate
from quorate.asgi import WithNode


class Counter(quorate.Singleton[int]):
    n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0

    def hand_over(self) -> int:
        return self.n

    async def incr(self) -> int:
        self.n += 1
        await self.checkpoint(self.n)
        return self.n


COUNTER = quorate.Name(Counter, "counter")


async def answer(scope, receive, send) -> None:
    assert scope["type"] == "http"
    counter = await scope["state"]["node"].singleton(COUNTER)
    body = f"{await counter.within(30).call(Counter.incr)} {os.getpid()}".encode()
    await send({"type": "http.response.start", "status": 200, "headers": [(b"connection", b"close")]})
    await send({"type": "http.response.body", "body": body})


def node() -> quorate.Node:
    return quorate.Node(
        "web@127.0.0.1",
        cookie=os.environ["QUORATE_COOKIE"],
        cluster=[os.environ["KEEPER"]],
        preset="local",
        exports=[Counter],
    )


app = WithNode(answer, node, drain_s=1.0)
"""
WORKERS = 4
PATIENCE_S = 60.0


def ask(port: int) -> tuple[int, int] | None:
    """Count once. Returns the new number and the worker that answered; None if the worker died meanwhile."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
    try:
        connection.request("POST", "/")
        response = connection.getresponse()
        body = response.read()
    except OSError, http.client.HTTPException:
        return None
    finally:
        connection.close()
    if response.status != 200:
        return None  # the owner of the counter was killed: the outcome is unknown
    number, _, worker = body.decode().partition(" ")
    return int(number), int(worker)


@pytest.mark.long
def test_workers_that_are_killed_in_turn_share_a_counter(tmp_path: Path) -> None:
    (tmp_path / "counting.py").write_text(APP)
    keeper_port, port = run(free_ports(RealNetwork(), RealEntropy(), 2))
    keeper = f"a@127.0.0.1:{keeper_port}"
    env = {**os.environ, "QUORATE_COOKIE": COOKIE, "KEEPER": keeper}
    node = [sys.executable, "-m", "quorate", "node", "--name", keeper, "--data-dir", "a", "--preset", "local"]
    web = [sys.executable, "-m", "uvicorn", "counting:app", f"--port={port}", f"--workers={WORKERS}"]
    with (
        subprocess.Popen(node, cwd=tmp_path, env=env, stdout=subprocess.DEVNULL) as first,
        subprocess.Popen(web, cwd=tmp_path, env=env, stdout=subprocess.DEVNULL) as server,
    ):
        try:
            numbers: list[int] = []
            killed: set[int] = set()
            until = time.monotonic() + 3 * PATIENCE_S
            while len(killed) < WORKERS or len(numbers) < 10 * WORKERS:
                assert time.monotonic() < until, (
                    f"only {len(numbers)} answers, and {len(killed)} workers killed"
                )
                answered = ask(port)
                if answered is None:
                    time.sleep(0.05)
                    continue
                number, worker = answered
                numbers.append(number)
                if len(numbers) >= 10 * (len(killed) + 1) and worker not in killed:
                    killed.add(worker)
                    os.kill(worker, signal.SIGKILL)
            assert numbers == sorted(set(numbers)), "each answer counts, and none of them is lost"
        finally:
            server.terminate()
            server.wait(PATIENCE_S)
            first.terminate()
