"""A lock observes the waits for its subprocesses, and libraries that inspect those methods see no difference."""

import asyncio
import inspect
import subprocess

from quorate import Node
from tests.support import run


def looks(*methods):
    return [(one.__name__, inspect.iscoroutinefunction(one), inspect.signature(one)) for one in methods]


async def methods_of_subprocesses():
    process = await asyncio.create_subprocess_exec("cat", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
    found = looks(process.stdout.read, process.stdin.drain, process.wait)
    assert (await process.communicate(b"dump"))[0] == b"dump"
    return found + await asyncio.to_thread(methods_of_popen)


def methods_of_popen():
    with subprocess.Popen(["true"]) as process:
        return looks(process.wait, process.communicate)


def test_the_methods_of_a_subprocess_look_the_same_inside_a_lock():
    async def main():
        async with Node("a@127.0.0.1", cookie="only for this test") as node:
            outside = await methods_of_subprocesses()
            async with node.registry.lock("backup"):
                assert await methods_of_subprocesses() == outside

    run(main())
