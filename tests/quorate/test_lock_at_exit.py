"""Python waits for a thread when the program ends, so the lock of that thread has to last as long."""

import subprocess
import sys
from subprocess import PIPE

import pytest

import quorate

PROGRAM = """
import pathlib, sys, threading, quorate

cluster = quorate.start(store=pathlib.Path(sys.argv[1]), processes=quorate.ProcessConfig(exit_deadline_s=0.05))
held = threading.Event()

def work():
    with cluster.lock("invoices") as claim:
        held.set()
        threading.main_thread().join()
        print(claim.valid(), flush=True)
        sys.stdin.read()

threading.Thread(target=work).start()
held.wait()
"""


@pytest.mark.slow
def test_the_block_of_a_thread_keeps_others_out_after_the_main_thread_has_ended(tmp_path):
    command = [sys.executable, "-c", PROGRAM, str(file := tmp_path / "q.db")]
    with (
        quorate.start(store=file) as cluster,
        subprocess.Popen(command, stdin=PIPE, stdout=PIPE, stderr=PIPE, text=True) as program,
    ):
        assert program.stdout.readline() == "False\n"
        with pytest.raises(quorate.NameTaken), cluster.lock("invoices", wait_s=2, idempotent=True):
            pass
        program.stdin.close()
        with cluster.lock("invoices", wait_s=60):
            assert program.wait(60) == 0
        assert "has not stopped in time" not in program.stderr.read()
