"""A campaign: the wallets of `bank` pay each other on real PostgreSQL, while dumps and files are restored and lagging standbys are promoted.

    python -m tests.troubles.restores [--restores 10] [--promotions 3] [--snapshots 3] [--settings tables separate shared]

    tables    `store=URL` alone
    separate  `states=URL`, on a server of its own. Only the states go back
    shared    `states=URL`, in another schema of the store's database. Both go back

Three nodes run in this process, on real sockets. After each loss, the stored states must pass the checker of `bank` without a further
call. An acknowledged payment may be missing only if it was in progress between the beginning of a copy and the end of its restore.
"""

import argparse
import asyncio
import itertools
import json
import logging
from contextlib import AsyncExitStack, ExitStack, asynccontextmanager, suppress
from dataclasses import dataclass
from random import Random
from time import monotonic

import quorate
from quorate.jepsen_like.checkers.transfers import check_transfers
from quorate.jepsen_like.history import History
from quorate.jepsen_like.workloads.bank import PAYMENTS, REMINDERS_S
from quorate.jepsen_like.workloads.wallets import Archive, Declined, Payment, PlainWallet, statements_in
from tests import servers

SETTINGS = ("tables", "separate", "shared")
WALLETS = [f"wallet/{number}" for number in range(12)]
NODES, CLIENTS = 3, 4
PAYMENTS_IN_A_STEP = 25  # before a copy, after it, and after its restore
PAUSE_S, SLOW_S, LOOK_S = 0.1, 0.4, 0.5
PATIENCE_S = 300.0  # for one loss; a run that passes does not wait that long
NO_LIFE = {"wallet": "", "closed_s": 0, "version": 1, "cents": 0, "totals": {"entries": 0}, "journal": []}


class Wallet(PlainWallet, name="slow-wallet"):
    @quorate.raises(Declined)
    async def credit(self, payment: Payment) -> None:
        """Some credits are slow, so that a loss finds them in progress."""
        if payment.id % 3 == 0:
            await asyncio.sleep(SLOW_S)
        super().credit(payment)

    @quorate.reentrant
    @quorate.raises(Declined)
    async def clear(self, payment: Payment) -> None:
        """The inherited method does not await `credit`."""
        async with quorate.transaction(last=True):
            await self.credit(payment)
            if payment.id % 5 == 0 and quorate.delivery_attempt() == 1:
                raise quorate.Retry("the provider is busy")
        await asyncio.sleep(PAUSE_S)


class Context:
    """What the wallets need of a run."""

    sleep = staticmethod(asyncio.sleep)

    @property
    def now(self):
        return monotonic()

    def note(self, *_):
        pass


class Server:
    """PostgreSQL at an address that follows a promotion. Its methods block."""

    def __init__(self, stack):
        self._stack = stack
        self._folder = stack.enter_context(servers.folder())
        self.url = f"postgresql://test@/postgres?host={self._folder}/primary"
        self._primary = stack.enter_context(ExitStack())
        self._point_at(self._primary.enter_context(servers.postgres(self._folder)))

    def dump(self):
        """Returns the function that restores it."""
        path, run = self._folder / "dump", servers.run_postgres_program
        run("pg_dump", "-d", self.url, "-Fc", "-f", path)
        return lambda: run(
            "pg_restore", "-d", self.url, "--clean", "--if-exists", "--single-transaction", path
        )

    def standby(self):
        """Returns the function that kills the primary, and promotes the standby."""
        running = self._stack.enter_context(ExitStack())
        address = running.enter_context(servers.standby(self.url))

        def promote():
            self._primary.close()
            servers.run_postgres_program("psql", "-d", address, "-c", "SELECT pg_promote()")
            self._primary = running
            self._point_at(address)

        return promote

    def snapshot(self):
        """Returns the function that kills the server, and starts it on the files that it has now."""
        folder = self._stack.enter_context(servers.folder())
        running = self._stack.enter_context(ExitStack())
        servers.run_postgres_program(
            "pg_basebackup", "-d", self.url, "-c", "fast", "-N", "-D", folder / "data"
        )

        def go_back():
            self._primary.close()
            self._primary = running
            self._point_at(running.enter_context(servers.postgres(folder, folder / "data")))

        return go_back

    def _point_at(self, address):
        (self._folder / "primary").unlink(missing_ok=True)
        (self._folder / "primary").symlink_to(address.rpartition("=")[2])


@dataclass
class Operation:
    f: str
    key: str
    value: dict
    outcome: str | None = None
    may_be_lost: bool = False


class Bank:
    def __init__(self, nodes, seed):
        self.nodes = nodes
        self.operations = []
        self._random = Random(seed)
        self._ids = itertools.count(1)
        self._archives = []
        self._paid = asyncio.Event()

    async def lose(self, copy, *, goes_on):
        """Take the database back under traffic. Unless that `goes_on`, the cluster has to notice the loss by itself."""
        closing = await self._open_accounts()
        async with self._traffic():
            await self._payments()
            ended = {one.value["id"] for one in self.operations if one.outcome}
            closed = self._close(closing)
            restore, _ = await asyncio.gather(asyncio.to_thread(copy), closed)
            await self._payments()
            await asyncio.to_thread(restore)
            for one in self.operations:
                one.may_be_lost |= one.value["id"] not in ended
            if goes_on:
                await self._payments()

    async def check(self, limit_s):
        """Wait until the stored states are right. Returns how many acknowledged operations they have, and lack."""
        history, until, verdict = History(), monotonic() + limit_s, "the states cannot be read"
        for one in self.operations:
            invoked = history.invoke(0, history.new_process(), one.f, one.key, one.value)
            history.complete(0, invoked, "info" if one.may_be_lost and one.outcome == "ok" else one.outcome)
        while monotonic() < until:
            with suppress(quorate.QuorateError):
                if verdict := check_transfers(history, statements := await self._statements()):
                    found = {entry["id"] for one in statements for entry in one["journal"]}
                    acknowledged = {one.value["id"] for one in self.operations if one.outcome == "ok"}
                    return len(acknowledged & found), len(acknowledged - found)
            await asyncio.sleep(LOOK_S)
        raise AssertionError(verdict)

    async def _statements(self):
        wallets, archives = (self.nodes[0].entities(kind) for kind in (Wallet, Archive))
        found = await asyncio.gather(*map(wallets.show, WALLETS), *map(archives.show, self._archives))
        return [one for info in found if info is not None for one in statements_in(info)]

    async def _open_accounts(self):
        """A partition that a separate database lacks altogether would wait for `accept-states`. Returns the key of a new archive."""
        node = self.nodes[0]
        self._archives.append(key := next(self._ids))
        while True:
            with suppress(quorate.CallError):
                await asyncio.gather(*(node.entity(Wallet, one).call(Wallet.read) for one in WALLETS))
                await node.entity(Archive, key).call(Archive.keep, json.dumps(NO_LIFE))
                return key
            await asyncio.sleep(LOOK_S)

    @asynccontextmanager
    async def _traffic(self):
        async def keep_paying():
            while not over.is_set():
                await self._pay()
                await asyncio.sleep(self._random.uniform(0, 2 * PAUSE_S))

        over = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(CLIENTS):
                tasks.create_task(keep_paying())
            yield
            over.set()

    async def _payments(self):
        for _ in range(PAYMENTS_IN_A_STEP):
            self._paid.clear()
            await self._paid.wait()

    async def _pay(self):
        choice, id_ = self._random.choice, next(self._ids)
        payment = Payment(
            id_, choice(WALLETS), 1 + id_ % 97, choice(PAYMENTS), choice(REMINDERS_S), monotonic()
        )
        await self._call(Wallet.pay, vars(payment), payment, None)

    async def _close(self, id_):
        await self._call(Wallet.close, {"id": id_, "fate": "accepted"}, id_, "accepted")

    async def _call(self, method, value, *args):
        self.operations.append(one := Operation(method.__name__, self._random.choice(WALLETS), value))
        try:
            await self._random.choice(self.nodes).entity(Wallet, one.key).call(method, *args)
        except Declined:
            one.outcome = "fail"
        except quorate.QuorateError as error:
            one.outcome = "fail" if error.outcome == "no" else "info"
        else:
            one.outcome = "ok"
            self._paid.set()


async def campaign(setting, restores, promotions, seed=1, patience_s=PATIENCE_S, snapshots=0):
    async with AsyncExitStack() as running:
        stack = running.enter_context(ExitStack())
        server = Server(stack)
        options = {
            "store": (Server(stack) if setting == "separate" else server).url,
            "states": None if setting == "tables" else f"{server.url}&schema=states",
            "exports": [quorate.factory(Wallet, Context()), Archive],
            "tune_gc": False,
        }
        bank = Bank([await running.enter_async_context(quorate.Node(**options)) for _ in range(NODES)], seed)
        lost = 0
        copies = [server.dump] * restores + [server.standby] * promotions + [server.snapshot] * snapshots
        for number, copy in enumerate(copies, 1):
            async with asyncio.timeout(patience_s):
                await bank.lose(copy, goes_on=number % 2 == 1)
            before, (kept, lost) = lost, await bank.check(patience_s)
            assert lost > before, "nothing was lost, so nothing was tested"
            print(
                f"{setting} {number} ({copy.__name__}): the sum holds; {kept} kept, {lost} taken back",
                flush=True,
            )


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("--restores", type=int, default=10)
    parser.add_argument("--promotions", type=int, default=3)
    parser.add_argument("--snapshots", type=int, default=3)
    parser.add_argument("--settings", nargs="+", choices=SETTINGS, default=SETTINGS)
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--log", help="a file for the log of the nodes")
    given = parser.parse_args()
    logging.basicConfig(
        handlers=[logging.FileHandler(given.log) if given.log else logging.NullHandler()],
        format="%(asctime)s %(message)s",
    )
    for setting in given.settings:
        asyncio.run(
            campaign(setting, given.restores, given.promotions, given.seed, snapshots=given.snapshots)
        )


if __name__ == "__main__":
    main()
