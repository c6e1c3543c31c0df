"""What an owner has started ends with it, and a SIGTERM to each process of a service loses no run."""

import contextlib
import re

import psutil
import pytest

from .programs import Programs, is_free, until
from .test_functions import HEAD

pytestmark = pytest.mark.long


def test_the_command_of_a_run_that_times_out_is_gone_before_the_next_run(programs: Programs) -> None:
    programs.write(
        command="from tools import *\nhold()\nsay('holds')\nwait()",
        script=HEAD
        + """
    @quorate.every(0.1, timeout_s=1)
    async def export():
        await (await asyncio.create_subprocess_shell(f"{sys.executable} command.py; true")).wait()

    quorate.run(serve(export))
    """,
    )
    node = programs.start("script.py")
    node.says(r"(?s)holds.*holds")
    node.terminate()
    assert node.wait(90) == 0
    assert "TWO OWNERS" not in node.output() and is_free(programs.folder / "lock")


@pytest.mark.nightly
@pytest.mark.parametrize("kind", ["singleton", "entity"])
def test_terminate_finds_its_command_alive_and_the_next_owner_does_not(programs: Programs, kind: str) -> None:
    programs.write(
        command="import sys\nfrom tools import *\nhold(sys.argv[1])\nopen(sys.argv[2], 'w').close()\nwait()",
        script=HEAD
        + """
    import pathlib, subprocess

    class Browser(quorate.Singleton):
        async def take_over(self, state):
            self.command = await asyncio.create_subprocess_exec(sys.executable, "command.py", "own", f"own{self.fence}")

        async def run(self):
            await asyncio.to_thread(subprocess.run, [sys.executable, "command.py", "thread", f"thread{self.fence}"])

        async def ready(self):
            for name in ("own", "thread"):
                await asyncio.to_thread(wait, f"{name}{self.fence}")

        async def terminate(self, reason):
            await asyncio.gather(asyncio.sleep(0))
            say("terminates with", self.command.returncode)

    async def main():
        for _ in range(2):
            async with quorate.Node(store=pathlib.Path.cwd() / "quorate.db", preset="wan", exports=[Browser]) as node:
                await node.ready()
                ref = node.entity(Browser, "b") if sys.argv[1] == "entity" else await node.singleton(quorate.Name(Browser, "b"))
                await ref.within(60).call(Browser.ready)
        hold("own"), hold("thread")

    quorate.run(main())
    """,
    )
    node = programs.start("script.py", kind)
    assert node.wait(90) == 0, node.output()
    assert set(re.findall("terminates with .*", node.output())) == {"terminates with None"}
    assert not re.search("TWO OWNERS|in a thread|Traceback", node.output()), node.output()


def test_a_drain_finishes_a_run_although_its_process_has_got_sigterm_too(programs: Programs) -> None:
    programs.write(
        script="""
    import pathlib, quorate
    from tools import *

    @quorate.every(0.1)
    def report():
        say("begun")
        wait("go")
        say("finished")

    cluster = quorate.start(exports=[report], store=pathlib.Path.cwd() / "quorate.db")
    if __name__ == "__main__":
        cluster.wait()
    """
    )
    node = programs.start("script.py")
    node.says("begun")
    for process in psutil.Process(node.pid).children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            process.terminate()
    node.terminate()
    (programs.folder / "go").touch()
    until(lambda: node.poll() is not None)
    assert node.output().count("begun") == node.output().count("finished"), node.output()
