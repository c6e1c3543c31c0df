"""The game rooms serve players, and their own tests pass."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest
from websockets import ConnectionClosed
from websockets.sync.client import ClientConnection, connect

from .test_cluster_examples import Programs
from .test_examples import EXAMPLES

pytestmark = pytest.mark.long


@pytest.mark.nightly
@pytest.mark.parametrize("faults", ["simulated", pytest.param("real", marks=pytest.mark.nightly)])
def test_its_own_test_passes(faults: str, tmp_path: Path) -> None:
    shutil.copytree(EXAMPLES / "rooms", tmp_path, dirs_exist_ok=True)
    command = [sys.executable, "-m", "pytest", "-q", f"test_room.py::test_{faults}_faults_lose_no_score"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.nightly
def test_sockets_outlast_the_death_of_another_node(tmp_path: Path) -> None:
    with ExitStack() as stack:
        rooms = Programs(stack, tmp_path, "rooms/server.py", ["all"])
        stack.callback(rooms.processes["all"].wait)
        stack.callback(rooms.processes["all"].terminate)
        process_id = int(rooms.next("node a is process")[1].split()[-1])
        rooms.serving()

        def join(offset: int, player: str) -> ClientConnection:
            url = f"ws://127.0.0.1:{rooms.port + 100 + offset}/rooms/17/{player}"
            return stack.enter_context(connect(url, proxy=None, open_timeout=60))

        with pytest.raises(ConnectionClosed, match="no such room"):
            join(0, "ada").recv(60)
        assert rooms.http("a", "/rooms/17?game=darts", "PUT") == {"created": True}
        assert rooms.http("b", "/rooms/17?game=chess", "PUT") == {"created": False}
        ada, bob = join(1, "ada"), join(2, "bob")
        assert json.loads(ada.recv(60)) == json.loads(bob.recv(60)) == {"game": "darts", "scores": {}}
        os.kill(process_id, signal.SIGKILL)
        ada.send("many")
        assert "error" in json.loads(ada.recv(60))
        ada.send("7")
        assert json.loads(bob.recv(60)) == {"game": "darts", "scores": {"ada": 7}}
