"""A child that a program has forked exits with its own code."""

import subprocess
import sys

import pytest

PROGRAM = """
import os, sys, quorate

def fork(in_child=lambda: None):
    if not (child := os.fork()):
        in_child()
        sys.exit(7)
    print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)

with quorate.start(store=f"sqlite://{os.getcwd()}/q.db") as cluster:
    cluster.ready()
    fork()
    fork(cluster.ready)
    fork(fork)
    fork(lambda: os.closerange(0, 1000))  # as a daemon does
    print(cluster.health().live, flush=True)
fork()
"""


@pytest.mark.long
def test_while_the_node_runs_and_after_its_stop(tmp_path):
    command = [sys.executable, "-W", "ignore", "-c", PROGRAM]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=120, check=True)
    assert (done.stdout.split(), done.stderr) == (["7", "7", "7", "7", "7", "True", "7"], "")
