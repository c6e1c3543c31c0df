"""The time from the SIGKILL of a voter until its singleton answers a client from another one, with and without a watchdog."""

import asyncio
import logging
import os
import sys
import time
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import quorate

from .etcd import free_ports
from .table import Row, measured

COOKIE = "the cookie of the failover benchmark"
ROUNDS = {True: 3, False: 2}  # with and without a watchdog; the latter take seconds each
SETTLE_S = {True: 1.5, False: 0.3}  # for the links of a restarted node, and the imports of its watchdog


class Probe(quorate.Singleton[None]):
    def where(self) -> str:
        return self.pid.node


PROBE = quorate.Name(Probe, "probe")


class Voters:
    """Three processes of `quorate node`."""

    def __init__(self, folder: Path, watchdog: bool) -> None:
        self.names = [f"{app}@127.0.0.1:{port}" for app, port in zip("abc", free_ports(3), strict=True)]
        self.watchdog = watchdog
        self._folder = folder
        self._options = ["--export", f"{__name__}:Probe", *["--watchdog"] * watchdog]
        self.processes: dict[str, asyncio.subprocess.Process] = {}

    async def start(self, name: str) -> None:
        self.processes[name] = await asyncio.create_subprocess_exec(
            sys.executable, "-m", "quorate", "node", "--name", name, "--voters", ",".join(self.names),
            "--data-dir", str(self._folder / name[0]), *self._options,
            env={**os.environ, "QUORATE_COOKIE": COOKIE},
            stdout=asyncio.subprocess.DEVNULL, stderr=asyncio.subprocess.DEVNULL,
        )  # fmt: skip

    async def kill_all(self) -> None:
        for process in self.processes.values():
            with suppress(ProcessLookupError):
                process.kill()
            await process.wait()


async def one_round(client: quorate.Node, voters: Voters, role: str) -> float:
    """Move the singleton to a node with this role, kill that node, and start it again. Returns milliseconds."""
    while len(client.members()) < len(voters.names):  # noqa: ASYNC110 -- not measured
        await asyncio.sleep(0.02)
    ref = (await client.singleton(PROBE)).within(30.0)
    leader = client.store.status().leader
    victim = next(name for name in voters.names if (name == leader) == (role == "leader"))
    await client.singletons.move(PROBE, victim)
    await asyncio.sleep(SETTLE_S[voters.watchdog])
    if await ref.call(Probe.where) != victim or client.store.status().leader != leader:
        return await one_round(client, voters, role)
    started = time.perf_counter()
    voters.processes[victim].kill()
    answer = victim
    while answer == victim:
        with suppress(quorate.NodeDown):  # it was sent before the client noticed the death
            answer = await ref.call(Probe.where)
    took_s = time.perf_counter() - started
    await voters.processes[victim].wait()
    await voters.start(victim)
    return 1000 * took_s


async def rows(watchdog: bool) -> list[Row]:
    found = []
    with TemporaryDirectory() as folder:
        voters = Voters(Path(folder), watchdog)
        try:
            for name in voters.names:
                await voters.start(name)
            async with quorate.connect(voters.names, cookie=COOKIE, exports=[Probe]) as client:
                for role in ("follower", "leader"):
                    rounds = [await one_round(client, voters, role) for _ in range(ROUNDS[watchdog])]
                    system = "quorate" if watchdog else "quorate, no watchdog"
                    title = f"{role} killed → its singleton answers elsewhere"
                    found.append(measured(title, system, "ms", rounds, "preset lan"))
        finally:
            await voters.kill_all()
    return found


def run() -> list[Row]:
    logging.disable(logging.WARNING)  # the client reports each lost link
    try:
        return asyncio.run(rows(watchdog=True)) + asyncio.run(rows(watchdog=False))
    finally:
        logging.disable(logging.NOTSET)
