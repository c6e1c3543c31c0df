"""A ledger of the writes that real nodes have acknowledged, for any database.

    ledger = Ledger()
    async with running(store=url, states=url) as node:
        await ledger.write(node)
        ...  # the trouble
        await ledger.attempt(node)
    async with running(store=url, states=url) as node:
        await ledger.check(node)

Without `states`, the writes go to the log of the store.
"""

import asyncio
import itertools
from contextlib import asynccontextmanager
from dataclasses import dataclass, field

import quorate

PATIENCE_S = 60.0  # for what has to happen; no test that passes waits that long
LOOK_S = 0.05


@dataclass
class Books:
    rows: quorate.Table[int, int | str]
    numbers: list[int | str] = field(default_factory=list)


class Account(quorate.Durable[Books], name="account"):
    """Keeps each number in a field and in a row, which have to agree."""

    def post(self, number):
        self.state.rows[len(self.state.numbers)] = number
        self.state.numbers.append(number)

    def numbers(self):
        assert list(self.state.rows.values()) == self.state.numbers
        return list(self.state.numbers)


@asynccontextmanager
async def running(*name, exports=(), **options):
    """A node that runs the accounts, and is ready."""
    async with quorate.Node(*name, exports=[Account, *exports], **options) as node:
        async with asyncio.timeout(PATIENCE_S):
            await node.ready()
        yield node


async def until(condition):
    """Wait until `condition()` is true, and return its value."""
    async with asyncio.timeout(PATIENCE_S):
        while not (found := condition()):  # noqa: ASYNC110 -- other processes send no events
            await asyncio.sleep(LOOK_S)
    return found


class Ledger:
    """Each write adds a new number to an account. `errors` has those of the writes that failed."""

    def __init__(self, accounts=3):
        self.keys = [f"account {n}" for n in range(accounts)]
        self.acknowledged = {key: set() for key in self.keys}
        self.errors = []
        self._unknown = set()
        self._numbers = itertools.count(1)

    def account(self, node, key):
        return node.entity(Account, key)

    async def attempt(self, node, timeout_s=1.0):
        """Try one write to each account, concurrently. Returns how many were acknowledged."""
        return sum(await asyncio.gather(*(self._post(node, key, timeout_s) for key in self.keys)))

    async def write(self, node):
        """Write to each account until one write is acknowledged."""

        async def write(key):
            while not await self._post(node, key, PATIENCE_S / 4):  # noqa: ASYNC110 -- a retry
                await asyncio.sleep(LOOK_S)

        async with asyncio.timeout(PATIENCE_S):
            await asyncio.gather(*map(write, self.keys))

    @asynccontextmanager
    async def writing(self, node):
        """Keep attempting writes during the block."""

        async def keep_writing():
            while True:
                await self.attempt(node)
                await asyncio.sleep(LOOK_S)

        async with asyncio.TaskGroup() as tasks:
            task = tasks.create_task(keep_writing())
            yield
            task.cancel()

    async def check(self, node):
        """Assert that the accounts have each acknowledged write once, and no write whose outcome was "no".

        A running entity replies from its memory, so give this a node that has started after the trouble.
        """
        for key, acknowledged in self.acknowledged.items():
            found = await self.read(node, key)
            assert not (lost := acknowledged - {*found}), f"{key} has lost the writes {lost}"
            assert len(found) == len({*found}), f"{key} has a write twice: {found}"
            assert {*found} <= acknowledged | self._unknown, f"{key} has a refused write: {found}"

    async def read(self, node, key):
        """The first reply of an account."""
        until_s = asyncio.get_running_loop().time() + PATIENCE_S
        while True:
            try:
                return await self.account(node, key).within(PATIENCE_S / 4).call(Account.numbers)
            except quorate.QuorateError:
                if asyncio.get_running_loop().time() > until_s:
                    raise
            await asyncio.sleep(LOOK_S)

    async def _post(self, node, key, timeout_s):
        self._unknown.add(number := next(self._numbers))
        try:
            await self.account(node, key).within(timeout_s).call(Account.post, number)
        except quorate.QuorateError as error:
            self.errors.append(error)
            if error.outcome == "no":
                self._unknown.remove(number)
            return False
        self.acknowledged[key].add(number)
        return True
