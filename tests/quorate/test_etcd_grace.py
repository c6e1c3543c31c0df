"""Nodes with a grace, through an outage of a real etcd."""

import asyncio
import shutil
from contextlib import AsyncExitStack
from pathlib import Path

import pytest

import quorate
from tests.consensus.engines.etcd.members import Members
from tests.support import run

from .test_node import names

pytestmark = [
    pytest.mark.long,
    pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed"),
]


class Visits(quorate.Singleton[None]):
    """It saves nothing, so a restart would lose its count."""

    count = 0

    def visit(self) -> tuple[int, int]:
        self.count += 1
        return self.count, self.fence


class Device(quorate.GenServer):
    pass


async def until_all(nodes: list[quorate.Node], *, ready: bool) -> None:
    async with asyncio.timeout(40):
        while any(one.health().ready != ready for one in nodes):  # noqa: ASYNC110 -- there is no event for it
            await asyncio.sleep(0.05)


def test_a_stall_and_a_restart_of_etcd_restart_nothing(tmp_path: Path) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members, AsyncExitStack() as stack:
            nodes = [
                await stack.enter_async_context(
                    quorate.Node(
                        name,
                        cookie="a cookie for tests",
                        store=members.address,
                        exports=[Visits],
                        grace_s=120,
                    )
                )
                for name in await names("a", "b")
            ]
            await until_all(nodes, ready=True)
            a, b = nodes
            device = await a.start(Device)
            await a.registry.register("device", device, on_lost="pause")
            refs = [(await b.singleton(quorate.Name(Visits, f"v{n}"))).within(60) for n in range(6)]
            fences = [(await ref.call(Visits.visit))[1] for ref in refs]
            for count, freezes in ((2, True), (3, False)):
                if freezes:
                    members.pause(0)
                else:
                    await members.kill(0)
                await until_all(nodes, ready=False)
                calls = [asyncio.ensure_future(ref.call(Visits.visit)) for ref in refs]
                await asyncio.sleep(1)  # until etcd could have ended the sessions, if it counted its downtime
                assert all(one.health().live for one in nodes) and not any(call.done() for call in calls)
                if freezes:
                    members.resume(0)
                else:
                    await members.start(0)
                assert await asyncio.gather(*calls) == [(count, fence) for fence in fences]
                await until_all(nodes, ready=True)
                assert await b.registry.whereis("device") == device

    run(main())
