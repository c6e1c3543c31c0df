"""Process groups, with real processes."""

import asyncio
import signal
import sys

import pytest

from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.processes import ProcessGroup
from quorate.jepsen_like.real.hosts.workspace import Workspace
from tests.jepsen_like.real.hosts.programs import FAMILY, alive, evaluator, on_uvloop, until

pytestmark = pytest.mark.long


def test_a_program_gets_its_environment_and_appends_to_its_log(workspace: Workspace) -> None:
    log = workspace.path / "log"

    async def run(word: str) -> int:
        argv = ["sh", "-c", "cat; echo $WORD; echo error >&2; exit 3"]
        return await (await ProcessGroup.start(workspace, argv, env={"WORD": word}, log=log)).wait()

    assert [asyncio.run(run("one")), asyncio.run(run("two"))] == [3, 3]
    assert log.read_text().split() == ["one", "error", "two", "error"]


@on_uvloop
async def test_a_missing_program_is_an_error_of_the_harness(workspace: Workspace) -> None:
    with pytest.raises(HarnessError, match="no-such-program"):
        await ProcessGroup.start(workspace, ["no-such-program"], env={}, log=workspace.path / "log")


@on_uvloop
async def test_descendants_end_with_their_leader_and_other_groups_do_not(workspace: Workspace) -> None:
    log = workspace.path / "family"
    async with evaluator(workspace) as other:
        group = await ProcessGroup.start(workspace, [sys.executable, "-c", FAMILY], env={}, log=log)
        await until(lambda: log.read_text().endswith("\n"))
        family = [group.pid, *sorted(map(int, log.read_text().split()))]
        assert group.pids() == family
        group.terminate()
        assert await group.wait() == -signal.SIGTERM
        assert (alive(family), group.pids(), group.running) == ([], [], False)
        assert await other.ask("1") == "1"


@on_uvloop
async def test_a_cancelled_waiter_does_not_disturb_the_others(workspace: Workspace) -> None:
    async with evaluator(workspace) as process:
        cancelled, *others = (asyncio.create_task(process.group.wait()) for _ in range(3))
        await process.ask("1")
        cancelled.cancel()
        await process.ask("1")
        await process.group.kill()
        assert await asyncio.gather(*others) == [-signal.SIGKILL] * 2


@on_uvloop
async def test_a_paused_group_can_be_resumed_or_killed(workspace: Workspace) -> None:
    async with evaluator(workspace) as process:
        group = process.group
        group.pause()
        await until(group.stopped)
        group.resume()
        assert await process.ask("1") == "1"
        assert not group.stopped()
        group.pause()
        await group.kill()
        for harmless in (group.pause, group.resume, group.terminate):
            harmless()
        assert not group.stopped()
