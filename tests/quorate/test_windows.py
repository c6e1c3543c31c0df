"""What runs without the POSIX modules and functions, and what says that it cannot. Windows itself is only imitated."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.core.links.support import free_port

pytestmark = pytest.mark.long

HERE = Path(__file__).parent
IMPORTS = """
import importlib, pkgutil, warnings
warnings.simplefilter("ignore", DeprecationWarning)
for name in quorate.__all__:
    getattr(quorate, name)
left_out = "__main__", ".jepsen_like.real.", ".demo", ".cli.run.", ".dashboard.playground", ".dashboard.shop"
for module in pkgutil.walk_packages(quorate.__path__, "quorate."):
    if not any(one in module.name for one in left_out):
        try:
            importlib.import_module(module.name)
        except ModuleNotFoundError as error:  # an extra may be missing
            assert "Windows" not in str(error), module.name
"""
SERVES = """
from fastapi.testclient import TestClient
from app import app

with TestClient(app) as client:
    client.portal.call(client.app_state["node"].ready)
    print("replies", [client.post("/count/ada").json() for _ in range(2)], flush=True)
    input()
"""
COUNTER = """
from dataclasses import dataclass

@dataclass
class Count:
    n: int = 0

class Counter(quorate.Durable[Count], name="counter"):
    def add(self):
        self.state.n += 1
        return self.state.n

async def main():
    async with quorate.Node({}, exports=[Counter]) as node:
        print(await node.entity(Counter, "ada").within(60).call(Counter.add))

quorate.run(main())
quorate.run(main())
"""
CONTEXTS = """
import ssl
contexts = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), ssl.create_default_context()
contexts[0].verify_mode = ssl.CERT_REQUIRED
"""
STARTS = """
with quorate.start(store="sqlite://~/q.db") as cluster:
    cluster.ready(timeout_s=60)
"""
BLOCKS = """
import time
import quorate

starts = []

@quorate.only_one("poll")
def poll(own):
    starts.append(own.fence)
    time.sleep(3600)
"""
CRASHES = """
from blocks import poll, starts

with quorate.Sandbox(poll) as box:
    box.advance(seconds=15)
    box.restart(crash=True)
    box.advance(seconds=15)
print(len(starts))
"""
ENCODED = """
from unittest.mock import patch
from quorate.consensus.engines.sql.sqlite_url import sqlite_path

url = "sqlite:///C%3A%5Capp%5Cq.db"
print(sqlite_path(url), flush=True)
with patch("os.path.isfile", return_value=True), patch("os.access", return_value=True):  # as 0.5.0 has left it
    print(sqlite_path(url.replace("///", "////")))
"""
READS_EARLY = """
import asyncio, socket
from quorate.core.host.early_reads import check_loop, with_data

with asyncio.Runner() as runner:
    check_loop(runner.get_loop())
sender, receiver = socket.socketpair()
with sender, receiver:
    sender.send(b"x")
    print(with_data({sender.fileno(): print, receiver.fileno(): print}, 10_000) == [receiver.fileno()])
"""


@pytest.fixture
def windows(tmp_path):
    def start(code):
        imitation = f"import runpy, sys; runpy.run_path({str(HERE / 'as_on_windows.py')!r}); import quorate\n"
        return subprocess.Popen(
            [sys.executable, "-c", imitation + code],
            cwd=tmp_path,
            env=os.environ | {"HOME": str(tmp_path)},
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )

    return start


def ended(process):
    with process:
        try:
            return process.communicate("\n", 120)[0], process.returncode
        finally:
            process.kill()


def command(line):
    return f"from quorate.cli import main; sys.exit(main({line.split()}))"


@pytest.mark.nightly
def test_all_modules_but_those_of_real_runs_can_be_imported(windows):
    assert ended(windows(IMPORTS)) == ("", 0)


def test_the_example_of_the_readme_runs(windows, tmp_path):
    readme = (HERE.parents[1] / "README.md").read_text()
    (tmp_path / "app.py").write_text(re.search(r"# app\.py\n(.*?)```", readme, re.DOTALL)[1])
    with windows(SERVES) as server:
        said = ""
        while not all(one in said for one in ("loop polls", "cron job", "replies")):
            line = server.stdout.readline()
            assert line, said
            said += line
        rest, code = ended(server)
    assert code == 0 and "[1, 2]" in said + rest and "Traceback" not in said + rest, said + rest


@pytest.mark.nightly
@pytest.mark.parametrize(
    "arguments",
    [
        "store='sqlite://~/q.db', states='sqlite://~/s.db'",
        "'a@127.0.0.1:{}', data_dir='data', states='voters'",
    ],
)
def test_states_outlast_their_node(windows, arguments):
    said, code = ended(windows(COUNTER.format(arguments.format(free_port())) + STARTS))
    assert (re.findall(r"^\d$", said, re.MULTILINE), code) == (["1", "2"], 0) and "Traceback" not in said, (
        said
    )


@pytest.mark.nightly
def test_seeds_run_in_several_processes(windows):
    said, code = ended(windows(command("jepsen sim --workload register --seeds 1..2 --jobs 2")))
    assert code == 0 and "2 seeds: 2 valid" in said, said


def test_a_sandbox_restarts_a_blocking_loop(windows, tmp_path):
    (tmp_path / "blocks.py").write_text(BLOCKS)
    assert ended(windows(CRASHES)) == ("2\n", 0)


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("dev", "counts", "words"),
    [(True, ["1", "2"], "poll does not run on this node"), (False, [], "QUORATE_DEV=1")],
)
def test_only_development_mode_starts_without_a_blocking_loop(windows, tmp_path, dev, counts, words):
    (tmp_path / "blocks.py").write_text(BLOCKS)
    program = COUNTER.format(f"store='sqlite://~/q.db', dev={dev}").replace("[Counter]", "[Counter, poll]")
    said, _ = ended(windows("from blocks import poll" + program))
    assert re.findall(r"^\d$", said, re.MULTILINE) == counts, said
    assert words in said
    assert ("Traceback" not in said) == dev


def test_a_selector_loop_is_read_early(windows):
    assert ended(windows(READS_EARLY)) == ("True\n", 0)


def test_the_encoded_path_of_django_is_decoded_unless_a_file_has_that_name(windows):
    said, _ = ended(windows(ENCODED))
    assert said.splitlines()[0] == r"C:\app\q.db"
    assert said.splitlines()[-1] == "/C%3A%5Capp%5Cq.db"


def test_a_url_may_begin_with_a_drive(windows):
    code = (
        "from quorate.consensus.engines.sql.sqlite_url import *; print(sqlite_path('sqlite:///C:/app/q.db'))"
    )
    assert ended(windows(code)) == ("C:/app/q.db\n", 0)


@pytest.mark.nightly
@pytest.mark.parametrize(
    "code",
    [
        pytest.param("quorate.Node(store='sqlite://~/q.db', watchdog=True)", id="watchdog"),
        pytest.param(command("once backup --store sqlite://~/q.db -- true"), id="once"),
        pytest.param(command("jepsen run"), id="real runs"),
        pytest.param(command("demo"), id="demo"),
        pytest.param(command("ui --demo"), id="demo of the page"),
        pytest.param(CONTEXTS + COUNTER.format("store='sqlite://~/q.db', tls=contexts"), id="TLS"),
    ],
)
def test_what_cannot_work_says_so(windows, code):
    said, exit_code = ended(windows(code))
    assert exit_code and re.search("POSIX system|on Windows", said) and "Windows has no" not in said, said
