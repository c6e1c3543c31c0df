"""What the schedulers share: one of their processes owns a name, and records each run before it starts it.

The store keeps the time of the last run of each job. Only the owner of the name can write it, and it only grows. So no run
starts twice, and the next owner knows which runs are due. A run is lost if its owner dies between the record and the start.
"""

import asyncio
import logging
import struct
from collections.abc import Awaitable, Callable
from contextlib import suppress
from datetime import UTC, datetime
from weakref import WeakValueDictionary

from quorate.consensus import NoQuorum, OutcomeUnknown, Overloaded, Put, created_at, unchanged
from quorate.core import GenServer, sleep
from quorate.node import Node
from quorate.registry import Claim, ClaimLost
from quorate.registry.records.keys import NAMES, RUNS

log = logging.getLogger("quorate.integrations")

RETRY_S = 0.2
_TIME = struct.Struct(">d")  # seconds since 1970
_TRANSIENT = (NoQuorum, OutcomeUnknown, Overloaded)


class Tenure:
    """One period in which this process owns the name. Use it on the event loop of the node."""

    def __init__(self, node: Node, claim: Claim) -> None:
        self.claim = claim
        self._node = node
        self._prefix = RUNS + claim.key.removeprefix(NAMES) + b"\0"
        self._recording: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    async def last_runs(self) -> dict[str, datetime]:
        """The time of the last recorded run of each job. Raises what `Store.range` raises."""
        records = await self._node.store.range(self._prefix)
        return {one.key.removeprefix(self._prefix).decode(): _time(one.value) for one in records}

    async def record(self, job: str, at: datetime) -> bool:
        """Record the run of a job for the time `at`. Returns whether the caller may start it now.

        While the store does not reply, this tries again for as long as the claim is valid.
        """
        async with self._recording.setdefault(
            job, asyncio.Lock()
        ):  # or each could take the other's write for its own
            return await self._record(job, at)

    async def _record(self, job: str, at: datetime) -> bool:
        store, claim = self._node.store, self.claim
        key, value = self._prefix + job.encode(), _TIME.pack(at.timestamp())
        sent = recorded = False
        while claim.valid():
            if recorded:
                return True
            try:
                last = await store.get(key)
                if last is None or _time(last.value) < _time(value):
                    # `unchanged`: a request that was given up and arrives late must not set the record back.
                    guards = [
                        created_at(claim.key, claim.fence),
                        unchanged(key, last.mod_revision if last else 0),
                    ]
                    sent = True
                    recorded = (await store.txn(guards, [Put(key, value)])).succeeded
                elif sent and last.value == value:
                    recorded = True
                else:
                    log.warning("the job %s is not run for %s: it has run for %s", job, at, _time(last.value))
                    return False
            except _TRANSIENT:
                await sleep(self._node.runtime.clock, RETRY_S)
        log.warning("the job %s is not run for %s here: this process no longer owns %r", job, at, claim.name)
        return False


class Standby(GenServer):
    """The process under which the name is registered."""


async def compete(node: Node, name: str, take_over: Callable[[Tenure], Awaitable[None]]) -> None:
    """Wait for the name, and again whenever it is lost. Call `take_over` each time. Cancelling releases the name.

    If `take_over` fails because the store does not reply, it is called again.
    """
    standby = await node.start(Standby)
    try:
        while True:
            with suppress(ClaimLost, *_TRANSIENT):
                claim = await node.registry.register(name, standby, wait=True, on_lost=lambda lost: None)
                await take_over(Tenure(node, claim))
                log.info("this process owns %r with fence %d, and runs its jobs", name, claim.fence)
                await claim.lost()
                log.warning("this process has lost %r, and starts no jobs until it owns it again", name)
            await sleep(node.runtime.clock, RETRY_S)
    except (Exception, asyncio.CancelledError):  # not `GeneratorExit`: then the event loop is gone
        node.exit(standby.pid, "shutdown")
        raise


def _time(value: bytes) -> datetime:
    return datetime.fromtimestamp(_TIME.unpack(value)[0], UTC)
