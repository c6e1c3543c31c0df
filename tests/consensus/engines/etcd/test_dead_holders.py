"""Only running nodes end sessions in etcd, so a short program has to find out whether the holder of a name lives."""

import asyncio
import subprocess
import sys

import pytest

import quorate
from tests import servers
from tests.support import run

from .members import Members

COOKIE = "a cookie for tests"
DIES = f"""
import os, sys, quorate
async def main():
    async with quorate.Node("a@127.0.0.1", cookie={COOKIE!r}, store=sys.argv[1]) as node:
        await node.ready()
        await node.registry.register("backup", await node.start(quorate.GenServer))
        os._exit(0)
quorate.run(main())
"""


async def register(node):
    await node.ready()
    return await node.registry.register("backup", await node.start(quorate.GenServer))


@pytest.mark.long
def test_a_name_is_taken_only_if_its_holder_renews(tmp_path):
    async def main():
        async with Members(tmp_path, 1) as members:
            await asyncio.to_thread(subprocess.check_call, [sys.executable, "-c", DIES, members.address])
            b, c = (quorate.Node(f"{one}@127.0.0.1", cookie=COOKIE, store=members.address) for one in "bc")
            async with b:
                assert (await register(b)).valid()
                async with c:
                    with pytest.raises(quorate.NameTaken):
                        await register(c)

    servers.program("etcd")
    run(main())
