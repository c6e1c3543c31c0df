"""A pool for code without an event loop, on real processes."""

import os
import subprocess
import sys

import pytest

APP = """
import os
import quorate

POOL = quorate.Pool("sync", quorate.pools.Subprocess("app:node"), max=1, idle_s=0.5)

def pid():
    return os.getpid()

def letters(text):
    yield from text

SETTINGS = {"store": "sqlite://~/quorate.db", "exports": [pid, letters, POOL]}

def node():
    return quorate.Node(**SETTINGS, version="7")
"""
MAIN = """
import os, time
import quorate
from app import POOL, SETTINGS, letters, pid

with quorate.start(**SETTINGS, version="7") as cluster:
    pool = cluster.pool(POOL)
    child = pool.run(pid)
    assert child != os.getpid()
    assert list(pool.stream(letters, "abc")) == ["a", "b", "c"]
    pool.detach(pid)
    with quorate.connect(**SETTINGS) as client:
        assert client.pool(POOL).run(pid) != os.getpid()
    while (status := pool.status()).runners or not status.manager:
        time.sleep(0.1)
    print(status.failed_boots)
"""


@pytest.mark.long
@pytest.mark.nightly
def test_a_background_node_and_a_client_run_functions_in_a_pool(tmp_path):
    (tmp_path / "app.py").write_text(APP)
    (tmp_path / "main.py").write_text(MAIN)
    environment = {**os.environ, "HOME": str(tmp_path)}
    done = subprocess.run(
        [sys.executable, "main.py"],
        cwd=tmp_path,
        env=environment,
        capture_output=True,
        text=True,
        timeout=100,
        check=False,
    )
    assert (done.returncode, done.stdout) == (0, "0\n"), done.stderr
    assert "will not run" not in done.stderr
