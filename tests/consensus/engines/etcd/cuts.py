"""The cases of the conformance suite in which a node is cut off, on a real etcd: without a grace, and with one.

    python -m tests.consensus.engines.etcd.cuts

They wait for sessions to end in real time, and so need a machine that is not overloaded. That is why `make test` leaves them out.
"""

import asyncio
import sys
import tempfile
import traceback
from collections.abc import AsyncIterator, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import replace
from pathlib import Path

from quorate.consensus import Store, Timing
from quorate.core import RealClock, RealNetwork
from quorate.jepsen_like.real.hosts.forward import Forward
from tests.consensus.conformance.conformance import CUT, Case, Engine, suite
from tests.faulty.network import FaultyNetwork

from .engine import EtcdCluster
from .members import Members


class CutCluster(EtcdCluster):
    """Each node reaches etcd through a network of its own. `timings` are those of the first nodes; the others have `lan`."""

    def __init__(
        self, members: Members, ways: dict[str, tuple[FaultyNetwork, Forward]], timings: Sequence[Timing]
    ) -> None:
        self.ways = ways
        self.timings = dict(zip(ways, timings, strict=False))
        super().__init__(members, len(ways), Timing.lan())

    def timing_for(self, name: str) -> Timing:
        return self.timings.get(name, self.preset)

    def address_for(self, name: str) -> str:
        return f"etcd://127.0.0.1:{self.ways[name][1].port}/test"

    async def cut(self, store: Store) -> None:
        self.ways[self.names[store]][0].isolate()

    async def heal(self, store: Store) -> None:
        self.ways[self.names[store]][0].heal()


@asynccontextmanager
async def start(nodes: int, *timings: Timing) -> AsyncIterator[CutCluster]:
    async with AsyncExitStack() as stack:
        members = await stack.enter_async_context(
            Members(Path(stack.enter_context(tempfile.TemporaryDirectory())), 1)
        )
        ways = {}
        for number in range(nodes):
            network = FaultyNetwork(RealNetwork(), RealClock())
            forward = await stack.enter_async_context(Forward(network, "127.0.0.1", members.client_ports[0]))
            ways[f"n{number}"] = network, forward
        cluster = CutCluster(members, ways, timings)
        for store in cluster.stores:
            stack.push_async_callback(store.close)
            stack.push_async_callback(cluster.heal, store)
        yield cluster


def with_grace(grace_s: float) -> Engine:
    timing = replace(Timing.lan(), grace_s=grace_s)
    return Engine(
        f"a grace of {grace_s:g} s", lambda nodes: start(nodes, *[timing] * nodes), frozenset({CUT})
    )


ENGINE = Engine("no grace", start, frozenset({CUT}))
LEFT_OUT = {"a_node_that_has_lost_a_session_gets_one_that_lasts_longer": "all sessions in etcd are that long"}
SHORT_GRACE_S = 0.2  # it is over before other nodes can end the session
# These expect a node to report its loss while it is still cut off. With a long grace, it waits instead (`test_grace.py`).
REPORT_LOSS = {
    "a_node_that_is_cut_off_knows_that_its_session_is_over_before_anybody_acts_on_it",
    "a_change_of_leader_ends_no_session_but_that_of_the_one_who_is_gone",
    "who_cancelled_is_not_told_of_sessions",
}


async def holds(case: Case, engine: Engine) -> bool:
    if case.name in LEFT_OUT:
        print(f"left out {case.name}: {LEFT_OUT[case.name]}")
        return True
    try:
        await case.run(engine)
    except BaseException:
        if (task := asyncio.current_task()) is not None and task.cancelling():
            raise
        print(f"FAILED {case.name}, with {engine.name}\n{traceback.format_exc()}")
        return False
    print(f"ok     {case.name}, with {engine.name}")
    return True


async def main() -> int:
    results = []
    for case in suite(ENGINE):
        if CUT in case.needs:
            grace_s = SHORT_GRACE_S if case.name in REPORT_LOSS else 120.0
            results += [await holds(case, ENGINE), await holds(case, with_grace(grace_s))]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(asyncio.run(main()))
