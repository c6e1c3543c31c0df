"""Pulses: small periodic writes, which show when a node was able to save.

A background save is due at some time, but a node that is cut off or paused cannot make it. The faults alone do not tell when that was
so, because a cut may leave a node with the majority, and an election outlasts its cause.
"""

from quorate.consensus import Put, StoreError
from quorate.node import Node

from .context import RunContext

PERIOD_S = 0.4  # from the end of a write until the next, and the limit of each


async def report_pulses(context: RunContext, name: str, node: Node) -> None:
    """Make the notes of f "pulse" that `checkers/merges.py` reads, until the caller is cancelled."""
    put = Put(f"pulse/{name}".encode(), b"")
    while True:
        has_written = True
        try:
            await node.store.txn([], [put], timeout_s=PERIOD_S)
        except StoreError:
            has_written = False
        value = {"has_written": has_written, "has_lease": bool(node.store.session.valid())}
        context.note("world", "pulse", name, value)
        await context.sleep(PERIOD_S)
