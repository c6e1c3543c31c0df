"""A long time of trouble for the `etcd` engine, with a real etcd of three members, in real time.

    python -m tests.consensus.engines.etcd.trouble --minutes 20

Members of etcd are killed, paused and started again, and nodes are cut off from some members or from all. Meanwhile, clients
on three nodes read, write, and compare and set registers, and the nodes compete for locks that belong to their sessions. Exit
code 1: a register was not linearizable, a lock had two owners at the same time, or a node did not work after the repair.

With `--grace`, all nodes but one have a grace, and the whole of etcd, or one node, is also away for up to twice that time. A lock counts
as held while its session waits, if that resumes. So nobody else may have had it in between.
A run in which no session has resumed fails, too.
"""

import argparse
import asyncio
import random
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from pathlib import Path

from quorate.consensus import Compare, OutcomeUnknown, Put, StoreError, Timing, absent
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.etcd.store import SESSION_S, EtcdStore
from quorate.consensus.session_keeper import Holder
from quorate.core import RealClock, RealEntropy, RealNetwork
from quorate.jepsen_like.checkers import check_claims
from quorate.jepsen_like.history import Completion, History
from quorate.jepsen_like.linear import check_linearizable
from quorate.jepsen_like.real.hosts.forward import Forward
from tests.faulty.network import FaultyNetwork

from .members import Members

NODES = 3
CLIENTS = 3  # per node
LOCKS = 2
NOTHING = -1
EPOCH_S = 10.0  # how long the clients use the same registers, so that the history of each stays short
PAUSE_S = 0.03  # between two operations of a client
FAULTS = ("kill", "pause", "isolate", "cut", "reset")
LONG_FAULTS = ("outage", "long cut")  # of runs with a grace


class Trouble:
    """One run. `History` gets the time of this machine's clock, which all nodes share."""

    def __init__(self, seed: int, kinds: Sequence[str] = FAULTS, grace_s: float = 0.0) -> None:
        self.rng = random.Random(seed)
        self.kinds = [*kinds, *LONG_FAULTS] if grace_s else kinds
        self.grace_s = grace_s
        self.clock = RealClock()
        self.began_s = self.clock.monotonic()
        self.history = History(origin_s=self.began_s)
        self.members: Members
        self.networks: list[FaultyNetwork] = []
        self.stores: list[EtcdStore] = []
        self.down: set[int] = set()
        self.faults = 0
        self.over = False

    async def run(self, folder: Path, seconds: float) -> list[str]:
        """Returns what went wrong."""
        async with AsyncExitStack() as stack:
            self.members = await stack.enter_async_context(Members(folder, NODES))
            for number in range(NODES):
                await self._start_node(stack, number)
            work = [self._client(store, number) for number, store in enumerate(self.stores * CLIENTS)]
            work += [self._rival(number, lock) for number in range(NODES) for lock in range(LOCKS)]
            tasks = [asyncio.ensure_future(one) for one in work]
            ends_at = self.clock.monotonic() + seconds
            while self.clock.monotonic() < ends_at:
                await self._fault()
            await self._repair()
            problems = await self._probe()
            self.over = True
            await asyncio.gather(*tasks)
        if self.grace_s:
            sessions = [store._keeper.session for store in self.stores]
            print(f"resumed, by node: {[one.resumptions for one in sessions]}")
            problems += [] if any(one.resumptions for one in sessions) else ["no session has resumed"]
        registers = check_linearizable(self.history, "cas-register", initial=NOTHING).verdict
        for verdict in (registers, check_claims(self.history)):
            print(f"{verdict.outcome}: {verdict.summary}")
            problems += [] if verdict.valid else [*verdict.problems[:5], verdict.summary]
        return problems

    async def _start_node(self, stack: AsyncExitStack, number: int) -> None:
        network = FaultyNetwork(RealNetwork(), self.clock)
        self.networks.append(network)
        forwards = [
            await stack.enter_async_context(Forward(network, "127.0.0.1", port))
            for port in self.members.client_ports
        ]
        hosts = ",".join(f"127.0.0.1:{forward.port}" for forward in forwards)
        store = EtcdStore(
            holder=Holder(f"n{number}", 1),
            address=EtcdAddress.parse(f"etcd://{hosts}/trouble"),
            clock=self.clock,
            entropy=RealEntropy(),
            timing=replace(Timing.lan(), grace_s=self.grace_s if number else 0.0),
        )
        stack.push_async_callback(store.close)
        self.stores.append(store)

    # Faults

    async def _fault(self) -> None:
        """Make one thing fail, wait, and usually repair it."""
        self.faults += 1
        member, network = self.rng.randrange(NODES), self.rng.choice(self.networks)
        match self.rng.choice(self.kinds):
            case "kill" if member not in self.down:
                await self.members.kill(member)
                self.down.add(member)
            case "pause" if member not in self.down:
                self.members.pause(member)
                await asyncio.sleep(self.rng.uniform(0.2, 6.0))
                self.members.resume(member)
            case "isolate":
                network.isolate()
            case "cut":
                network.cut("127.0.0.1", self.members.client_ports[member])
            case "reset":
                network.reset_all()
            case "long cut":
                network.isolate()
                await asyncio.sleep(self.rng.uniform(SESSION_S, 2 * self.grace_s))
            case "outage":
                await self._outage()
        await asyncio.sleep(self.rng.uniform(0.1, 5.0))
        if self.rng.random() < 0.7:
            network.heal()
        while self.down and (len(self.down) > 1 or self.rng.random() < 0.6):
            await self._restart(min(self.down))

    async def _outage(self) -> None:
        """All members are frozen or killed, for longer than a lease."""
        running, freezes = sorted({*range(NODES)} - self.down), self.rng.random() < 0.5
        for member in running:
            if freezes:
                self.members.pause(member)
            else:
                await self.members.kill(member)
        await asyncio.sleep(self.rng.uniform(SESSION_S, 2 * self.grace_s))
        for member in running:
            if freezes:
                self.members.resume(member)
            else:
                await self.members.start(member)

    async def _restart(self, member: int) -> None:
        self.down.remove(member)
        await self.members.start(member)

    async def _repair(self) -> None:
        for network in self.networks:
            network.heal()
        for member in sorted(self.down):
            await self._restart(member)

    async def _probe(self) -> list[str]:
        """Each node must be able to write again."""
        problems = []
        for number, store in enumerate(self.stores):
            until = self.clock.monotonic() + 20
            while True:
                try:
                    await store.txn([], [Put(b"probe", b"")])
                    break
                except StoreError as error:
                    if self.clock.monotonic() > until:
                        problems.append(f"n{number} does not work after the repair: {error}")
                        break
        return problems

    # Clients

    async def _client(self, store: EtcdStore, number: int) -> None:
        process = self.history.new_process()
        while not self.over:
            epoch = int((self.clock.monotonic() - self.began_s) / EPOCH_S)
            key = f"r/{epoch}/{self.rng.randrange(3)}"
            if not await self._operation(store, process, key):
                process = self.history.new_process()
            await asyncio.sleep(PAUSE_S)

    async def _operation(self, store: EtcdStore, process: int, key: str) -> bool:
        f, old, new = self.rng.choice(("read", "write", "cas")), self.rng.randrange(4), self.rng.randrange(4)
        value = {"read": None, "write": new, "cas": [old, new]}[f]
        invoked = self.history.invoke(self.clock.monotonic(), process, f, key, value)
        kind: Completion = "ok"
        result: object = value
        name = key.encode()
        try:
            if f == "read":
                item = await store.get(name)
                result = NOTHING if item is None else int(item.value)
            elif f == "write":
                await store.txn([], [Put(name, b"%d" % new)])
            elif not (
                await store.txn([Compare(name, "value", "==", b"%d" % old)], [Put(name, b"%d" % new)])
            ).succeeded:
                kind = "fail"
        except OutcomeUnknown:
            kind = "info"
        except StoreError:
            kind = "fail"
        self.history.complete(self.clock.monotonic(), invoked, kind, result)
        return kind != "info"

    async def _rival(self, number: int, lock: int) -> None:
        """Take a lock whenever it is free, and keep it until this node's session ends."""
        store, name, key = self.stores[number], f"n{number}", f"lock/{lock}"
        while not self.over:
            session = store.session.id
            if not store.session.valid():
                await asyncio.sleep(PAUSE_S)
                continue
            try:
                result = await store.txn([absent(key.encode())], [Put(key.encode(), name.encode(), session)])
            except StoreError:
                await asyncio.sleep(PAUSE_S)
                continue
            if not result.succeeded or store.session.id != session or not store.session.valid():
                await asyncio.sleep(PAUSE_S)
                continue
            claim = {"fence": result.revision, "owner": name}
            self.history.note(self.clock.monotonic(), f"{name}/{lock}", "held", key, claim)
            # This process may be too busy to notice the end in time, so record when the session was known to end.
            until = self.clock.monotonic()
            while store.session.id == session and not self.over:
                now = self.clock.monotonic()
                if left_s := store.session.valid_for_s():
                    until = now + left_s
                await asyncio.sleep(PAUSE_S)
            until = min(until, self.clock.monotonic())
            self.history.note(until, f"{name}/{lock}", "released", key, claim)


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.consensus.engines.etcd.trouble",
        description=__doc__,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    parser.add_argument("--minutes", type=float, default=20.0)
    parser.add_argument("--seed", type=int, default=int(time.time()))
    parser.add_argument(
        "--faults", nargs="+", choices=FAULTS, default=FAULTS, metavar="FAULT", help=", ".join(FAULTS)
    )
    parser.add_argument("--grace", type=float, default=0.0, metavar="SECONDS")
    options = parser.parse_args()
    trouble = Trouble(options.seed, options.faults, options.grace)
    with tempfile.TemporaryDirectory() as folder:
        problems = asyncio.run(trouble.run(Path(folder), 60 * options.minutes))
    print(f"{trouble.faults} faults in {options.minutes:g} minutes, seed {options.seed}", *problems, sep="\n")
    return 1 if problems else 0


if __name__ == "__main__":
    sys.exit(main())
