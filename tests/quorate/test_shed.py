"""`quorate shed`: its rounds in the simulation, and its choice of nodes with real ones."""

import asyncio
import json
import os
import random
import socket
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

import pytest

from quorate import ConfigError, GenServer, LinkError, Node
from quorate.cli import main as command
from quorate.cli import shed, shedding
from quorate.cli.failures import DONE, FAILED, UNREACHABLE, USAGE
from quorate.cli.shedding import Gateway, Shedding
from quorate.jepsen_like import Simulation, simulate
from quorate.node import admin_client_of

from .node_in_thread import COOKIE, free_port

pytestmark = pytest.mark.long

GATEWAYS = ("a", "b", "c", "d")


class Socket(GenServer):
    pass


class Fleet:
    """Devices that dial one of the gateways that are `up` within a second, whenever their claim ends."""

    def __init__(self, sim: Simulation) -> None:
        self.sim = sim
        self.up: Sequence[str] = GATEWAYS
        self.places: dict[int, str] = {}
        self.ends: list[float] = []
        self._random = random.Random(1)

    def counts(self) -> list[int]:
        return [[*self.places.values()].count(short) for short in GATEWAYS]

    async def dial(self, device: int, short: str) -> None:
        async def serve() -> None:
            node = self.sim.node(short)
            claim = await node.namespace("shop").registry.register(
                f"device/{device}", await node.start(Socket)
            )
            self.places[device] = short
            await claim.lost()

        while True:
            await self.sim.start(short, serve())
            del self.places[device]
            self.ends.append(asyncio.get_running_loop().time())
            await asyncio.sleep(self._random.uniform(0.05, 1))
            short = self._random.choice(self.up)

    async def shed(
        self, *shorts: str, per_s: int = 100, among: int | None = None
    ) -> tuple[Shedding, list[Gateway]]:
        async def run() -> tuple[Shedding, list[Gateway]]:
            own = self.sim.node("ops")
            async with AsyncExitStack() as stack:
                gateways = [
                    Gateway(name, await stack.enter_async_context(admin_client_of(own, name)))
                    for name in map(self.sim.full, shorts)
                ]
                work = Shedding(own.lowlevel.runtime.clock, gateways, "shop::device/", per_s, among)
                await work.run()
                return work, gateways

        return await self.sim.start("ops", run())


@asynccontextmanager
async def fleet_of(*counts: int) -> AsyncIterator[Fleet]:
    async with Simulation(seed=1, nodes=[*GATEWAYS, "ops"], members=2) as sim:
        fleet = Fleet(sim)
        places = [short for short, count in zip(GATEWAYS, counts, strict=True) for _ in range(count)]
        devices = [asyncio.create_task(fleet.dial(*place)) for place in enumerate(places)]
        while len(fleet.places) < len(places):
            await sim.run_for(0.5)
            assert not any(device.done() and device.result() for device in devices)
        try:
            yield fleet
        finally:
            for device in devices:
                device.cancel()
            await asyncio.gather(*devices, return_exceptions=True)


def test_gateways_are_evened_out_after_a_deploy_and_a_sticky_balancer_ends_the_rounds() -> None:
    async def main() -> None:
        async with fleet_of(35, 31, 14, 0) as fleet:
            work, gateways = await fleet.shed(*GATEWAYS, among=4)
            assert max(fleet.counts()) <= work.goal == 22 and sum(fleet.counts()) == 80
            assert [one.had for one in gateways] == [35, 31, 14, 0]
            assert [one.left for one in gateways] == fleet.counts()
            assert sum(one.ended for one in gateways) == len(fleet.ends) < 120

            fleet.up, had = ["a"], fleet.counts()[0]
            work, (one,) = await fleet.shed("a")
            assert work.over_goal() == [one] and one.ended == one.left == had

    simulate(main)


def test_the_rate_is_shared_and_a_lost_node_does_not_stop_the_others() -> None:
    async def main() -> None:
        async with fleet_of(30, 10, 0, 30) as fleet:
            fleet.up = ["c"]
            running = asyncio.create_task(fleet.shed("a", "b", "d", per_s=4))
            await fleet.sim.run_for(4.9)
            assert len(fleet.ends) == 20
            fleet.sim.kill("d")
            _, (a, b, d) = await running
            assert (a.ended, a.left, b.ended, b.left) == (30, 0, 10, 0)
            assert (d.had, d.left) == (30, None) and isinstance(d.problem, LinkError)

            fleet.up = ["a"]
            running = asyncio.create_task(fleet.shed("c", per_s=2))
            await fleet.sim.run_for(3.2)
            fleet.sim.isolate("ops")  # the gateway does not learn that the command is gone
            ended = len(fleet.ends)
            await fleet.sim.run_for(20)
            assert len(fleet.ends) <= ended + 2 and (await running)[1][0].problem

    simulate(main)


def test_the_command_chooses_nodes_and_tells_what_went_wrong(
    capsys: pytest.CaptureFixture[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("QUORATE_COOKIE", COOKIE)
    monkeypatch.setattr(shedding, "RETURN_S", (0.0, 0.0))
    url = f"sqlite://{tmp_path}/quorate.db"

    async def prints(*arguments: str, code: int = DONE) -> str:
        assert await asyncio.to_thread(command, [*arguments, "--store", url]) == code
        told = capsys.readouterr()
        return " ".join((told.out + told.err).split())

    async def main() -> None:
        async with Node("a@127.0.0.1", store=url) as a, Node("b@127.0.0.1", store=url) as b:
            for node in (a, b):
                await node.ready()
                await node.registry.register(f"device/{node.name}", await node.start(Socket))
            await a.registry.register("device/x", await a.start(Socket), scope="available")
            await a.registry.register("other", await a.start(Socket))
            assert await prints("names", "device/", "--count") == "3"
            assert "no name there begins" in await prints("shed", "device/*", a.name)
            assert "say whose claims end" in await prints("shed", "device/", "--node", a.name, code=USAGE)
            assert "prefix is empty" in await prints("shed", "", a.name, code=USAGE)
            assert "only 2" in await prints("shed", "device/", "--among=3", code=USAGE)
            absent = f"c@127.0.0.1:{await free_port()}"
            assert f"{absent} ? 0 ?" in await prints("shed", "device/", absent, code=UNREACHABLE)
            with monkeypatch.context() as old:
                old.delitem(b.lowlevel.admin._operations, "shed")
                told = await prints("shed", "device/", "--pid", str(os.getppid()), code=USAGE)
            assert f"{a.name} 2 2 0 {b.name} ? 0 ?" in told and "runs Quorate 0.7.0" in told
            assert json.loads(await prints("shed", "device/", b.name, "--json")) == {
                "goal": 0,
                "nodes": [{"node": b.name, "had": 1, "ended": 1, "left": 0, "problem": None}],
            }
            assert [entry.name for entry in await a.registry.names()] == ["other"]
            assert a.health().ready and b.health().ready
            monkeypatch.setattr(socket, "gethostname", lambda: "elsewhere")
            assert "no member" in await prints("shed", "device/", f"--pid={os.getpid()}", code=FAILED)

    asyncio.run(main())


def test_containers_with_one_host_name_are_not_mistaken_for_this_one() -> None:
    place = {"hostname": socket.gethostname(), "process_id": os.getpid()}
    with pytest.raises(ConfigError, match="several machines"):
        shed._nodes_in(os.getpid(), {"gw@127.0.0.1:1": place, "gw@127.0.0.2:1": place})
