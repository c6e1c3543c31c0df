"""Small disks and injected system calls, as a real process experiences them."""

import asyncio
import os
import signal
from collections.abc import Sequence

import pytest

from quorate.jepsen_like.real.errors import HarnessError
from quorate.jepsen_like.real.hosts.disks import SmallDisk, SyscallFault
from quorate.jepsen_like.real.hosts.workspace import Workspace
from tests.jepsen_like.real.hosts.programs import Evaluator, evaluator, on_uvloop, until

pytestmark = pytest.mark.long

FOREVER_S = 1000.0  # longer than a test may take


@pytest.fixture
def mounts() -> None:
    if reason := SmallDisk.unavailable():
        pytest.skip(reason)


@pytest.fixture
def strace() -> None:
    if reason := SyscallFault.unavailable():
        pytest.skip(reason)


async def open_file(process: Evaluator, name: str) -> str:
    """Let the process consent to tracing and open a file. Returns the descriptor."""
    module = "__import__('importlib').import_module('quorate.jepsen_like.real.hosts.disks')"
    assert await process.ask(f"{module}.allow_tracing()") == "None"
    return await process.ask(f"os.open({name!r}, os.O_WRONLY | os.O_CREAT | os.O_APPEND)")


def on_a_thread(expression: str) -> str:
    return f"ThreadPoolExecutor().submit(lambda: {expression}).result()"


@pytest.mark.usefixtures("mounts")
@on_uvloop
async def test_a_small_disk_fills_up_recovers_and_outlasts_its_node(workspace: Workspace) -> None:
    def wrap(argv: Sequence[str]) -> list[str]:
        return ["env", "MACHINE=n1", *argv]

    directory = workspace.path / "a disk"
    disk = SmallDisk(workspace, directory)
    await disk.open(wrap)
    page = os.statvfs(disk.path).f_frsize
    async with evaluator(workspace, disk.command) as process:
        assert await process.ask("os.environ['MACHINE'] + os.getcwd()") == f"n1{workspace.path}"
        write = f"os.write({await open_file(process, 'a disk/data')}, bytes({page}))"
        await disk.fill(page)
        assert not disk.full()
        assert [await process.ask(write), await process.ask(write)] == [str(page), "ENOSPC"]
        assert disk.full()
        await disk.free()
        assert await process.ask(write) == str(page)
    async with evaluator(workspace, disk.command) as process:
        assert await process.ask("os.path.getsize('a disk/data')") == str(2 * page)
    assert (os.listdir(disk.path), os.listdir(directory)) == (["data"], [])
    await disk.close()
    with pytest.raises(HarnessError, match="not mounted"):
        disk.full()


@on_uvloop
async def test_a_disk_that_cannot_be_mounted_says_why(workspace: Workspace) -> None:
    with pytest.raises(HarnessError, match=r"Cannot mount .* no machine"):
        await SmallDisk(workspace, workspace.path / "disk").open(lambda argv: ["echo", "no machine"])


@pytest.mark.usefixtures("strace")
@on_uvloop
async def test_syncs_fail_on_old_and_new_threads_until_the_fault_stops(workspace: Workspace) -> None:
    async with evaluator(workspace) as process:
        fd = await open_file(process, "data")
        await process.ask(f"(pool := ThreadPoolExecutor(1)).submit(os.fsync, {fd}).result()")
        syncs = [
            f"os.fsync({fd})",
            f"pool.submit(os.fsync, {fd}).result()",
            on_a_thread(f"os.fdatasync({fd})"),
        ]
        fault = await SyscallFault.start(workspace, process.group, "sync-error", workspace.path)
        for count, sync in enumerate(syncs):
            assert fault.count() == count
            assert await process.ask(sync) == "EIO"
        await fault.stop()
        assert [await process.ask(sync) for sync in syncs] == ["None"] * 3
        assert fault.count() == 3


@pytest.mark.usefixtures("strace", "mounts")
@on_uvloop
async def test_only_writes_to_files_in_the_directory_fail(workspace: Workspace) -> None:
    disk = SmallDisk(workspace, workspace.path / "disk")
    await disk.open(list)
    async with evaluator(workspace, disk.command) as process:
        fds = [await open_file(process, "disk/data"), await open_file(process, "other"), "1"]
        for directory, expected in [
            (workspace.path / "empty", ["1", "1", "1"]),
            (workspace.path / "disk", ["EIO", "1", "1"]),
            (workspace.path, ["EIO", "EIO", "1"]),
        ]:
            fault = await SyscallFault.start(workspace, process.group, "write-error", directory)
            assert [await process.ask(f"os.write({fd}, b'x')") for fd in fds] == expected
            await fault.stop()
            assert fault.count() == expected.count("EIO")
    await disk.close()


@pytest.mark.nightly
@pytest.mark.usefixtures("strace")
@pytest.mark.parametrize("meanwhile", ["nothing", "pause", "swallowed pause", "kill"])
@on_uvloop
async def test_a_long_delay_holds_up_neither_stop_nor_kill(workspace: Workspace, meanwhile: str) -> None:
    async with evaluator(workspace) as process:
        group, fd = process.group, await open_file(process, "data")
        fault = await SyscallFault.start(workspace, group, "sync-slow", workspace.path, FOREVER_S)
        answer = asyncio.create_task(process.ask(on_a_thread(f"os.fsync({fd})")))
        await until(fault.count)
        assert not answer.done()
        if meanwhile.endswith("pause"):
            group.pause()
            await until(group.stopped)
            if meanwhile == "swallowed pause":  # the effect of what strace does now and then
                os.kill(group.pid, signal.SIGCONT)
        elif meanwhile == "kill":
            await asyncio.wait_for(group.kill(), 20)
            assert await group.wait() == -signal.SIGKILL
        await fault.stop()
        if meanwhile.endswith("pause"):
            await until(group.stopped)
            group.resume()
        assert await answer == ("" if meanwhile == "kill" else "None")
        assert fault.count() == 1


@pytest.mark.usefixtures("strace")
@on_uvloop
async def test_a_second_fault_on_one_process_is_refused(workspace: Workspace) -> None:
    async with evaluator(workspace) as process:
        await open_file(process, "data")
        fault = await SyscallFault.start(workspace, process.group, "sync-error", workspace.path)
        with pytest.raises(HarnessError, match="Cannot inject sync-slow"):
            await SyscallFault.start(workspace, process.group, "sync-slow", workspace.path, 1)
        await fault.stop()
