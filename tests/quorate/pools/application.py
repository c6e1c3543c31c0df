"""An application with a pool, for real processes. Run as a script, it is a node that may get the manager."""

import asyncio
import json
import os
import socket
import sys

import quorate
from quorate.pools import Orders, Pool, Subprocess

SETTINGS = "POOL_TEST_SETTINGS"  # the arguments that all nodes share, as JSON
DIRECTORY = "POOL_TEST_DIRECTORY"  # also marks the processes of a test
COOKIE = "only-for-the-tests-of-pools"


def own_id() -> str:
    return Orders.read(os.environ).id


def held(port: int) -> str:
    """Report the runner to the test, and block until the test closes the connection."""
    with socket.create_connection(("127.0.0.1", port)) as test:
        test.sendall(f"{own_id()}\n".encode())
        test.recv(1)
    return own_id()


async def commands(port: int, *, waits: bool = True) -> None:
    """Run `held` in the child of a command."""
    program = (
        f"import socket; s = socket.create_connection(('127.0.0.1', {port})); s.send(b'here\\n'); s.recv(1)"
    )
    command = await asyncio.create_subprocess_exec(
        "sh", "-c", '"$@"; true', "-", sys.executable, "-c", program
    )
    if waits:
        await command.wait()


async def directory() -> str:
    return os.getcwd()


def pool(target: str = f"{__name__}:node") -> Pool:
    return Pool(
        "work", Subprocess(target, directory=os.environ[DIRECTORY]), max=4, idle_s=1, boot_s=60, wait_s=90
    )


def node(work: Pool | None = None, **own) -> quorate.Node:
    shared = json.loads(os.environ[SETTINGS])
    return quorate.Node(cookie=COOKIE, exports=[work or pool(), held, commands, directory], **shared | own)


async def main() -> None:
    async with node(**json.loads(sys.argv[1])) as host:
        await host.ready()
        print(host.name, flush=True)
        await asyncio.Event().wait()


if __name__ == "__main__":
    quorate.run(main())
