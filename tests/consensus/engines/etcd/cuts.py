"""The cases of the conformance suite in which a node is cut off, on a real etcd.

    python -m tests.consensus.engines.etcd.cuts

They wait for sessions to end in real time, and so need a machine that is not overloaded. That is why `make test` leaves them out.
"""

import asyncio
import sys
import tempfile
import traceback
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path

from quorate.consensus import Store, Timing
from quorate.core import RealClock, RealNetwork
from quorate.jepsen_like.real.in_process.forward import Forward
from quorate.jepsen_like.real.in_process.network import FaultyNetwork
from tests.consensus.conformance.conformance import CUT, Case, Engine, suite

from .engine import EtcdCluster
from .members import Members


class CutCluster(EtcdCluster):
    """Each node reaches etcd through a network of its own."""

    def __init__(self, members: Members, ways: dict[str, tuple[FaultyNetwork, Forward]]) -> None:
        self.ways = ways
        super().__init__(members, len(ways), Timing.lan())

    def address_for(self, name: str) -> str:
        return f"etcd://127.0.0.1:{self.ways[name][1].port}/test"

    async def cut(self, store: Store) -> None:
        self.ways[self.names[store]][0].isolate()

    async def heal(self, store: Store) -> None:
        self.ways[self.names[store]][0].heal()


@asynccontextmanager
async def start(nodes: int) -> AsyncIterator[CutCluster]:
    async with AsyncExitStack() as stack:
        members = await stack.enter_async_context(
            Members(Path(stack.enter_context(tempfile.TemporaryDirectory())), 1)
        )
        ways = {}
        for number in range(nodes):
            network = FaultyNetwork(RealNetwork(), RealClock())
            forward = await stack.enter_async_context(Forward(network, "127.0.0.1", members.client_ports[0]))
            ways[f"n{number}"] = network, forward
        cluster = CutCluster(members, ways)
        for store in cluster.stores:
            stack.push_async_callback(store.close)
            stack.push_async_callback(cluster.heal, store)
        yield cluster


ENGINE = Engine("etcd", start, frozenset({CUT}))
LEFT_OUT = {"a_node_that_has_lost_a_session_gets_one_that_lasts_longer": "all sessions in etcd are that long"}


async def holds(case: Case) -> bool:
    if case.name in LEFT_OUT:
        print(f"left out {case.name}: {LEFT_OUT[case.name]}")
        return True
    try:
        await case.run(ENGINE)
    except BaseException:
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise
        print(f"FAILED {case.name}\n{traceback.format_exc()}")
        return False
    print(f"ok     {case.name}")
    return True


async def main() -> int:
    return 0 if all([await holds(case) for case in suite(ENGINE) if CUT in case.needs]) else 1


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
