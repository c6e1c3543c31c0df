"""`quorate whereis` and `quorate release`, with a client in another process whose block hangs."""

import asyncio
import io
import json
import os
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from quorate import Node
from quorate.cli.failures import FAILED
from quorate.registry.names import replacements
from quorate.registry.records.keys import TICKETS
from tests.released.code import ROOT, environment

from .node_in_thread import COOKIE, free_port
from .test_singleton_commands import Cluster, Gateway

pytestmark = pytest.mark.long

HOLDER = """
import contextlib, sys, quorate
with quorate.connect([sys.argv[1]]) as cluster, contextlib.suppress(quorate.ClaimLost):
    with cluster.lock("x", metadata={"day": 3}) as claim:
        print(claim.fence, flush=True)
        for _ in sys.stdin:
            print(claim.valid(), flush=True)
"""


@pytest.fixture(autouse=True)
def settings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.setattr(sys, "stdin", io.StringIO())


@asynccontextmanager
async def stuck(folder: Path) -> AsyncIterator[tuple[Node, asyncio.subprocess.Process, "asyncio.Task[int]"]]:
    """A node, the holder, and a task of the node that waits for the lock and returns its fence."""

    async def wait() -> int:
        async with node.registry.lock("x") as claim:
            return claim.fence

    name, pipe = f"a@127.0.0.1:{await free_port()}", asyncio.subprocess.PIPE
    async with Node(name, voters=[name], data_dir=folder / "a", exports=[Gateway]) as node:
        await node.ready(timeout_s=30)
        holder = await asyncio.create_subprocess_exec(
            sys.executable, "-c", HOLDER, name, stdin=pipe, stdout=pipe, cwd=folder, env=environment(ROOT)
        )
        try:
            assert holder.stdout is not None and await holder.stdout.readline()
            queued = asyncio.Event()
            node.store.watch(TICKETS, lambda _: queued.set())
            waiter = asyncio.create_task(wait())
            await queued.wait()
            yield node, holder, waiter
        finally:
            if holder.returncode is None:
                holder.kill()
                await holder.communicate()


async def ends(holder: asyncio.subprocess.Process) -> bytes:
    """Let the block say whether its claim is valid, and end."""
    assert holder.stdin is not None
    return (await holder.communicate(b"\n"))[0].strip()


def test_a_hung_client_is_named_and_forced(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def main() -> None:
        async with stuck(tmp_path) as (node, holder, waiter):
            prints = Cluster(node, node, capsys).prints
            found = json.loads(await prints("whereis", "x", "--json"))
            assert (found["process_id"], found["lock"], found["metadata"]) == (holder.pid, True, {"day": 3})
            assert [one["process_id"] for one in found["waiters"]] == [os.getpid()]
            assert {str(holder.pid), str(os.getpid())} <= {*(await prints("whereis", "x")).split()}
            fence = found["fence"]
            question, refusal = (await prints("release", "x", code=FAILED)).splitlines()
            assert "End that claim?" in question and f"add --fence {fence}" in refusal
            assert "nothing was released" in await prints("release", "x", f"--fence={fence + 1}", code=FAILED)
            with monkeypatch.context() as briefly:
                briefly.setattr(replacements, "LONGEST_RELEASE_S", 0.2)
                told = await prints("release", "x", "--yes", code=FAILED)
            assert f"Stop process {holder.pid} on {socket.gethostname()}" in told and not waiter.done()
            assert "may still run" in await prints("release", "x", f"--fence={fence}", "--force")
            assert await waiter > fence and await ends(holder) == b"False"
            await prints("ensure", "y", "shop.Gateway")
            assert "is a singleton" in await prints("release", "y", code=FAILED)

    asyncio.run(main())
