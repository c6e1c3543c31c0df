"""The proof that a huge message delays nobody: it passes while another process makes 1,000 calls a second.

The calls are an open loop. Each starts when it is due, whether or not earlier calls have returned, and its latency counts
from that time. So a blocked event loop counts against every call that was due meanwhile. The latency includes the
lateness of the loop's timer, which is about 1 ms at most.

The same calls are timed before the transfer. On a virtual machine whose host is busy, those may miss the limit, too.
"""

import asyncio
import itertools
import math
import os
import time
from dataclasses import dataclass

import uvloop

from . import child, ours
from .method import MIB, PING_S, SMALL_BYTES, Plan

P99_LIMIT_S = 0.010
LEAD_S = 0.2  # of calls that are not counted
CONTROL_S = 3.0  # of calls before the transfer


@dataclass(frozen=True, slots=True)
class Transfer:
    seconds: float  # from the send until the receiver's confirmation arrived
    latencies_s: list[float]  # of the calls that were due in that time
    control_s: list[float]  # of those that were due before it
    intact: bool


def run(size_mib: int) -> Transfer:
    payload = os.urandom(size_mib * MIB)
    with child.server("ours", Plan()) as address:
        return uvloop.run(_transfer(address, payload))


async def _transfer(address: str, payload: bytes) -> Transfer:
    small, now, ended = os.urandom(SMALL_BYTES), time.perf_counter, math.inf
    latencies: dict[float, float] = {}  # by the time at which the call was due

    async def call(due: float) -> None:
        await client.call(small)
        latencies[due] = now() - due

    async def caller() -> None:
        calls: list[asyncio.Task[None]] = []
        for due in itertools.count(now(), PING_S):
            while now() < due:  # noqa: ASYNC110  # this waits for a time, not for an event
                await asyncio.sleep(PING_S)
            calls.append(asyncio.create_task(call(due)))
            if due > ended:
                break
        await asyncio.gather(*calls)

    async with ours.connect(address) as client:
        calling = client.spawn(caller)
        await asyncio.sleep(LEAD_S + CONTROL_S)
        began = now()
        try:
            received = await client.stream(payload, lambda: False)
        finally:
            ended = now()
            await calling
        intact = received == 1 and await client.last_digest() == await ours.digest(payload)
    during = [latency for due, latency in latencies.items() if due >= began]
    before = [latency for due, latency in latencies.items() if began - CONTROL_S <= due < began]
    return Transfer(ended - began, during, before, intact)
