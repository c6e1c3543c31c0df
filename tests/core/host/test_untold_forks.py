"""Without a fork, no thread counts as lost. `tests/quorate/test_other_servers.py` has the forks of uWSGI."""

import subprocess
import sys

import pytest

STALE_DUMMY = """
import os, threading, time

class Connection:
    def __del__(self):
        threading.current_thread()  # as a log record does

local = threading.local()
thread = threading.Thread(target=lambda: setattr(local, "connection", Connection()))
thread.start()
thread.join()
while os.path.exists(f"/proc/self/task/{thread.native_id}"):
    time.sleep(0.01)

from quorate.core.host.untold_forks import FORKS, has_lost_threads

print(threading.active_count(), has_lost_threads(), FORKS.untold())
"""


@pytest.mark.long
def test_an_ended_thread_that_python_still_lists_is_no_sign_of_a_fork():
    said = subprocess.check_output([sys.executable, "-c", STALE_DUMMY], text=True)
    assert said.split() == ["2", "False", "False"]
