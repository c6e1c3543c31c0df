"""A campaign: nodes with a grace and `lossless_store` meet the outages of a real PostgreSQL.

    python -m tests.troubles.outages [--lossless restart crash promotion] [--lossy 20]

Three nodes run in this process, on real sockets. Through a restart, a crash and the promotion of a synchronous standby, nothing may
restart. A lossy run breaks the promise: it promotes a standby that lacks a takeover. Then no two owners may act.
"""

import argparse
import asyncio
import logging
from collections import defaultdict
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, contextmanager
from dataclasses import dataclass
from time import monotonic
from unittest.mock import patch

import quorate
from quorate.consensus.engines.sql.port import DatabaseProblem
from tests import servers

from .ledger import until

NODES, WORKERS = 3, 9
STEP_S = 0.02
STRETCH_S = 1.0  # a shorter gap between an owner's steps is no gap in its lease
DOWN_S = 4.0  # longer than a lease
LOSSLESS = ("restart", "crash", "promotion")


class Server:
    """PostgreSQL at an address that follows a promotion. Its methods block."""

    def __init__(self, stack):
        self._stack = stack
        self._folder = stack.enter_context(servers.folder())
        self.url = f"postgresql://test@/postgres?host={self._folder}/primary"
        self._running = stack.enter_context(ExitStack())
        self._data = self._folder / "data"
        self._point_at(self._running.enter_context(servers.postgres(self._folder)))

    def crash(self):
        self._running.close()

    def start(self):
        self._running.enter_context(servers.postgres(self._folder, self._data))

    def restart(self):
        """As `pg_ctl restart` does, which would leave a server that this process cannot end."""
        servers.run_postgres_program("pg_ctl", "stop", "-D", self._data, "--mode=fast")
        self._running.close()
        self.start()

    def standby(self, *, is_synchronous):
        """Returns the function that kills the primary, and promotes the standby."""
        follows = ("-c", f"primary_conninfo=host={self._folder} user=test") * is_synchronous
        address = self._stack.enter_context(servers.standby(self.url, *follows))
        if is_synchronous:
            self._run(self.url, "ALTER SYSTEM SET synchronous_standby_names = '*'", "SELECT pg_reload_conf()")
            self._run(self.url, "SELECT pg_sleep(0.2)", "CREATE TABLE replicated ()")

        def promote():
            self._running.close()
            self._run(address, "SELECT pg_promote()")
            self._point_at(address)

        return promote

    def _run(self, address, *statements):
        servers.run_postgres_program("psql", "-d", address, *(f"--command={one}" for one in statements))

    def _point_at(self, address):
        (self._folder / "primary").unlink(missing_ok=True)
        (self._folder / "primary").symlink_to(address.rpartition("=")[2])


class Worker(quorate.Singleton[None], name="worker"):
    """It has no hooks, so each instance is another owner."""

    waits_for_store = True

    def __init__(self, steps):
        self.steps = steps

    async def run(self):
        owner = self.pid.node, self.fence
        while True:
            self.steps[self.name].append((monotonic(), owner))
            await asyncio.sleep(STEP_S)


@dataclass
class Count:
    value: int = 0


class Counter(quorate.Durable[Count], name="counter"):
    def add(self) -> tuple[int, int]:
        self.state.value += 1
        return self.state.value, self.fence


class Device(quorate.GenServer):
    pass


class Cluster:
    def __init__(self, server, nodes, steps):
        self.server, self.nodes, self.steps = server, nodes, steps

    def owners(self):
        return {name: some[-1][1] for name, some in self.steps.items()}

    async def until_all_run(self):
        since = monotonic()
        await until(
            lambda: len(self.steps) == WORKERS and all(one[-1][0] > since for one in self.steps.values())
        )

    def overlaps(self):
        """The steps of owners in the middle of another owner's work."""
        found = []
        for name, some in self.steps.items():
            last, previous = {}, None
            for at, owner in some:
                if owner != previous and at - last.get(owner, -STRETCH_S) < STRETCH_S:
                    found.append((name, owner, previous))
                last[owner], previous = at, owner
        return found


@asynccontextmanager
async def cluster():
    async with AsyncExitStack() as running:
        server, steps = Server(running.enter_context(ExitStack())), defaultdict(list)
        options = {
            "store": server.url,
            "exports": [quorate.factory(Worker, steps), Counter],
            "grace_s": 120,
            "lossless_store": True,
            "tune_gc": False,
        }
        nodes = [await running.enter_async_context(quorate.Node(**options)) for _ in range(NODES)]
        await until(lambda: all(len(node.members()) == NODES for node in nodes))
        for number in range(WORKERS):
            name = quorate.Name(Worker, number)
            await nodes[0].singleton(name)
            await nodes[0].singletons.move(name, nodes[number % NODES].name)
        found = Cluster(server, nodes, steps)
        pinned = {number: nodes[number % NODES].name for number in range(WORKERS)}
        await until(lambda: {name: node for name, (node, _) in found.owners().items()} == pinned)
        yield found


async def lossless(kind):
    async with cluster() as one:
        server, node, replies = one.server, one.nodes[0], []
        claim = await node.registry.register("device", await node.start(Device), on_lost="pause")
        counter = node.entity(Counter, "a").within(60)
        promote = (
            await asyncio.to_thread(server.standby, is_synchronous=True) if kind == "promotion" else None
        )

        async def write():
            while True:
                replies.append(await counter.call(Counter.add))

        async with asyncio.TaskGroup() as tasks:
            writing, owners = tasks.create_task(write()), one.owners()
            await until(lambda: replies)
            if kind == "crash":
                await asyncio.to_thread(server.crash)
                await asyncio.sleep(DOWN_S)
            await asyncio.to_thread(promote or (server.start if kind == "crash" else server.restart))
            await until(lambda: all(node.store.session.resumptions for node in one.nodes))
            await one.until_all_run()
            written = len(replies)
            await until(lambda: len(replies) > written + 1)
            writing.cancel()
        assert one.owners() == owners and claim.valid()
        assert replies == [(count, replies[0][1]) for count in range(1, len(replies) + 1)]
        return f"{kind}: nothing has restarted, and {len(replies)} writes count once"


@contextmanager
def cut_off(*nodes):
    with ExitStack() as stack:
        for node in nodes:
            for call in ("read", "append", "sign"):
                stack.enter_context(
                    patch.object(node.store.database, call, side_effect=DatabaseProblem("cut off"))
                )
        yield


async def lossy(number):
    """In odd runs, the nodes that know of the takeover reach the new server only after the former owner has."""
    async with cluster() as one:
        away = one.nodes[number % NODES]
        others = [node for node in one.nodes if node is not away]
        with ExitStack() as late:
            with cut_off(away):
                promote = await asyncio.to_thread(one.server.standby, is_synchronous=False)
                await until(lambda: all(node != away.name for node, _ in one.owners().values()))
                highest = max(fence for _, fence in one.owners().values())
                late.enter_context(cut_off(*others * (number % 2)))
                await asyncio.to_thread(promote)
            await until(away.store.session.valid)
            await asyncio.sleep(STRETCH_S)
        await until(lambda: all(fence > highest for _, fence in one.owners().values()))
        await one.until_all_run()
        assert not one.overlaps(), one.overlaps()
        return f"lossy {number}: no two owners; the former owner has resumed {away.store.session.resumptions} times"


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--lossless", nargs="*", choices=LOSSLESS, default=LOSSLESS)
    parser.add_argument("--lossy", type=int, default=20)
    parser.add_argument("--log", help="a file for the log of the nodes")
    given = parser.parse_args()
    logging.basicConfig(
        handlers=[logging.FileHandler(given.log) if given.log else logging.NullHandler()],
        format="%(asctime)s %(message)s",
    )
    for run, argument in [
        *((lossless, kind) for kind in given.lossless),
        *((lossy, n) for n in range(given.lossy)),
    ]:
        print(asyncio.run(run(argument)), flush=True)


if __name__ == "__main__":
    main()
