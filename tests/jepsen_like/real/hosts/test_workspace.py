"""Workspaces leave nothing behind, and a sweep touches only what dead harnesses left."""

import asyncio
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor

import psutil
import pytest

from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.processes import ProcessGroup
from quorate.jepsen_like.real.hosts.workspace import Workspace, sweep
from tests.jepsen_like.real.hosts.programs import FAMILY, alive, evaluator, on_uvloop, until

HARNESS = """
import asyncio, sys
from quorate.jepsen_like.real.hosts import processes, workspace

async def main():
    with workspace.Workspace() as mine:
        log = mine.path / "log"
        group = await processes.ProcessGroup.start(mine, [sys.executable, "-c", sys.argv[1]], env={}, log=log)
        while not log.read_text().endswith("\\n"):
            await asyncio.sleep(0.01)
        print(mine.path, group.pid, log.read_text(), flush=True)
        await group.wait()

workspace._is_in_memory = lambda path: False
asyncio.run(main())
"""


@pytest.mark.long
@pytest.mark.usefixtures("workspace")
def test_leaving_a_workspace_kills_its_processes_and_removes_it() -> None:
    with Workspace() as mine:
        log = mine.path / "log"
        argv = ["env", "-i", sys.executable, "-c", FAMILY]  # only the ledger knows these
        group = asyncio.run(ProcessGroup.start(mine, argv, env={}, log=log))
        asyncio.run(until(lambda: log.read_text().endswith("\n")))
        family = group.pids()
    assert len(family) == 4
    assert alive(family) == []
    assert not mine.path.exists()
    assert asyncio.run(group.wait()) == -signal.SIGKILL


@pytest.mark.long
def test_a_sweep_removes_what_a_killed_harness_left(workspace: Workspace) -> None:
    env = {**os.environ, "TMPDIR": str(workspace.path.parent.parent)}
    argv = [sys.executable, "-c", HARNESS, FAMILY]
    with subprocess.Popen(argv, env=env, stdout=subprocess.PIPE, text=True) as harness:
        try:
            assert harness.stdout
            path, *pids = harness.stdout.readline().split()
            leader, *children = map(int, pids)
            assert sweep() == []
            os.kill(children[1], signal.SIGSTOP)
        finally:
            harness.kill()
    if sys.platform == "linux":
        asyncio.run(until(lambda: not alive([leader])))
    assert alive(children) == children
    (sentence,) = sweep()
    assert sentence.startswith(f"Removed {path}")
    assert alive([leader, *children]) == []
    assert list(workspace.path.parent.iterdir()) == [workspace.path]


@pytest.mark.long
@on_uvloop
async def test_a_sweep_spares_reused_ids_and_foreign_files(workspace: Workspace) -> None:
    base = workspace.path.parent
    dead, foreign, link = base / f"run-{'0' * 12}", base / "notes", base / f"run-{'1' * 12}"
    dead.mkdir()
    foreign.mkdir()
    link.symlink_to(foreign)
    async with evaluator(workspace) as process:
        pid = process.group.pid
        (dead / ".processes").write_text(f"{pid} {psutil.Process(pid).create_time() - 1}\n{pid}")
        assert len(sweep()) == 1
        assert await process.ask("1") == "1"
    assert set(base.iterdir()) == {workspace.path, foreign, link}


@pytest.mark.long
@pytest.mark.usefixtures("workspace")
def test_concurrent_sweeps_never_take_a_workspace_in_use() -> None:
    def run(_: int) -> bool:
        with Workspace() as mine:
            assert all(sentence.startswith("Removed") for sentence in sweep())
            return mine.path.is_dir()

    with ThreadPoolExecutor(4) as pool:
        assert all(pool.map(run, range(40)))


def test_a_base_directory_that_others_can_write_is_refused(workspace: Workspace) -> None:
    workspace.path.parent.chmod(0o777)
    with pytest.raises(HarnessError, match="not a private directory"), Workspace():
        pass
    with pytest.raises(HarnessError, match="not a private directory"):
        sweep()


@pytest.mark.long
@pytest.mark.usefixtures("workspace")
def test_a_foreign_shell_survives_although_its_child_has_the_marker() -> None:
    with Workspace() as mine:
        script = f"{mine.marker}=x sh -c 'echo $$; exec sleep 600'; read line; echo $line"
        shell = subprocess.Popen(
            ["sh", "-c", script],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        assert shell.stdout
        child = int(shell.stdout.readline())
    assert shell.communicate("survived\n")[0] == "survived\n"
    assert alive([child]) == []
