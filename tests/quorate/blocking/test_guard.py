"""The guard of a child process, without a cluster."""

import asyncio
import errno
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from quorate.core.children.guarded_child import Ending, GuardedChild
from quorate.core.host.real_disk import RealDisk

from .programs import Programs, is_free, until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")

# It ignores SIGTERM, and so does its child, which holds the same lock. With an argument, that leaves the process group.
STUBBORN = """
    import os, signal, sys
    from tools import *
    signal.signal(signal.SIGTERM, signal.SIG_IGN)
    hold()
    guard = os.getppid()
    if not os.fork():
        sys.argv[1:] and os.setsid()
        say("runs under", guard, open(f"/proc/{guard}/stat").read().split()[3], ".")
    wait()
"""
PARENT = """
    import asyncio, os, signal, sys
    from quorate.core.children.guarded_child import GuardedChild
    from quorate.core.host.real_disk import RealDisk
    from quorate.core.children.watchdog_process import WatchdogProcess
    from tools import *
    import witness

    def lasts_s():
        if not os.path.exists("pause"):
            return 600
        os.remove("pause")
        asyncio.get_running_loop().call_soon(os.killpg, 0, signal.SIGSTOP)
        return 0.3

    async def main():
        lock = RealDisk("data").lock()
        if os.path.exists("watched"):
            WatchdogProcess(witness.main, "watchdog").tell(b"line")
        child = GuardedChild([sys.executable, "-S", "stubborn.py", *sys.argv[1:]], lasts_s, grace_s=0.1, environment={})
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, child.stop)
        say("ready")
        say("ended:", *await child.ended())

    asyncio.run(main())
"""
WITNESS = """
    import os
    from quorate.core.children import watchdog_process
    from tools import *

    def main(parent):
        os.dup2(2, 1)
        watchdog_process.EXIT_S = 0.3
        say("watches")
        say("testimony:", watchdog_process.last_line_of(parent))
"""


class Guarded:
    def __init__(self, programs: Programs, *arguments: str) -> None:
        programs.write(parent=PARENT, stubborn=STUBBORN, witness=WITNESS)
        self.parent = programs.start("parent.py", *arguments)
        self.parent.says("ready")
        self.guard, self.backstop = map(int, self.parent.says(r"runs under (\d+) (\d+) \.").groups())
        self.is_dead = lambda: is_free(programs.folder / "lock")
        assert not self.is_dead()

    def freeze(self) -> None:
        for process in (self.backstop, self.guard):
            os.kill(process, signal.SIGSTOP)
            until(lambda: Path(f"/proc/{process}/stat").read_text().split()[2] == "T")  # noqa: B023 -- called here


@pytest.mark.long
def test_the_children_of_a_paused_parent_are_killed(programs: Programs) -> None:
    one = Guarded(programs, "leaves")
    (programs.folder / "pause").touch()
    os.waitpid(one.parent.pid, os.WUNTRACED)
    until(one.is_dead)
    one.parent.send_signal(signal.SIGCONT)
    one.parent.says("ended: expired -9")


@pytest.mark.long
def test_children_that_ignore_sigterm_are_killed(programs: Programs) -> None:
    one = Guarded(programs, "leaves")
    one.parent.terminate()
    one.parent.says("ended: stopped -9")
    assert one.is_dead()


@pytest.mark.long
@pytest.mark.parametrize(
    ("victim", "number"), [("guard", signal.SIGKILL), ("guard", signal.SIGSTOP), ("backstop", signal.SIGKILL)]
)
def test_children_do_not_outlive_their_guard(programs: Programs, victim: str, number: int) -> None:
    one = Guarded(programs, "leaves")
    os.kill(getattr(one, victim), number)
    one.parent.says("ended: unguarded")
    assert one.is_dead()


@pytest.mark.long
def test_the_group_dies_if_all_who_watch_it_are_killed(programs: Programs) -> None:
    one = Guarded(programs)
    one.freeze()
    for process in (one.parent.pid, one.guard, one.backstop):
        os.kill(process, signal.SIGKILL)
    until(one.is_dead)


@pytest.mark.long
def test_no_death_is_proven_while_a_child_lives(programs: Programs) -> None:
    (programs.folder / "watched").touch()
    one, lock = Guarded(programs, "leaves"), programs.folder / "data/lock"
    one.parent.says("watches")
    one.freeze()
    try:
        one.parent.kill()
        one.parent.wait()
        until(lambda: "testimony:" in one.parent.output())
        assert "testimony: None" in one.parent.output()
        assert not is_free(lock)
    finally:
        os.kill(one.guard, signal.SIGCONT)
        os.kill(one.backstop, signal.SIGCONT)
    until(lambda: is_free(lock))
    assert one.is_dead()


def ending_of(
    *command: str, lasts_s: float = 600, meanwhile: Callable[[GuardedChild], None] = lambda child: None
) -> Ending:
    async def run() -> Ending:
        child = GuardedChild(command, lambda: lasts_s, grace_s=600, environment={"CODE": "7"})
        meanwhile(child)
        return await child.ended()

    return asyncio.run(run())


def test_what_a_command_leaves_behind_is_ended() -> None:
    assert ending_of("sh", "-c", "sleep 600 & exit $CODE") == ("exited", 7)


def test_a_command_that_does_not_exist_is_reported() -> None:
    assert ending_of("/no/such/command") == ("refused", errno.ENOENT)


def test_no_command_starts_after_its_lease(tmp_path: Path) -> None:
    assert ending_of("touch", str(tmp_path / "ran"), lasts_s=0).why == "expired"
    assert not (tmp_path / "ran").exists()


def test_a_guard_does_not_keep_the_directory_of_a_node_that_has_closed(tmp_path: Path) -> None:
    disk = RealDisk(tmp_path / "data")
    lock = disk.lock()

    def close(child: GuardedChild) -> None:
        lock.release()
        disk.close()
        assert is_free(tmp_path / "data/lock")
        child.kill()

    ending_of("sleep", "600", meanwhile=close)
