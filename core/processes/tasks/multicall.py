"""One call on many nodes, with one deadline (like Erlang's `erpc:multicall`): see `Tasks.multicall`."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from quorate.core.errors import (
    Busy,
    CallTimeout,
    EncodeError,
    NotCallable,
    NotConnected,
    RemoteError,
    ResultLost,
    TooLarge,
)
from quorate.core.runtime.ports import Clock
from quorate.core.runtime.timers import timeout

R = TypeVar("R")

_CERTAIN = (RemoteError, ResultLost, NotConnected, NotCallable, Busy, EncodeError, TooLarge)


@dataclass(frozen=True)
class NodeResults(Generic[R]):
    """The results of a multicall. Each node is in exactly one of these, in the order in which the nodes were given.

    * `values`: what the function returned.
    * `failed`: the function raised (`RemoteError`), its result could not be sent (`ResultLost`), or it was not started
      (`NotConnected`, `NotCallable`, `Busy`, `EncodeError`, `TooLarge`).
    * `unknown`: the function may have done nothing, a part or all of its work (`CallTimeout`, `NodeDown`, `CalleeExited`).
    """

    values: dict[str, R] = field(default_factory=dict)
    failed: dict[str, Exception] = field(default_factory=dict)
    unknown: dict[str, Exception] = field(default_factory=dict)


async def call_all(
    clock: Clock, nodes: Sequence[str], call: Callable[[str], Coroutine[Any, Any, R]], timeout_s: float | None
) -> NodeResults[R]:
    """Run `call(node)` for all nodes concurrently. Calls that are left at the end are cancelled."""
    ended = NodeResults[R]()

    async def record(node: str) -> None:
        try:
            ended.values[node] = await call(node)
        except Exception as error:  # noqa: BLE001 -- it is this node's result
            (ended.failed if isinstance(error, _CERTAIN) else ended.unknown)[node] = error

    calls: list[asyncio.Task[None]] = []
    try:
        with suppress(TimeoutError):
            async with timeout(clock, timeout_s):
                for node in nodes:
                    calls.append(asyncio.create_task(record(node)))
                    await asyncio.sleep(0)  # the arguments are encoded for one node in each turn of the loop
                if calls:
                    await asyncio.wait(calls)
    finally:
        for one in calls:
            one.cancel()
    return _in_order(ended, nodes, timeout_s)


def _in_order(ended: NodeResults[R], nodes: Sequence[str], timeout_s: float | None) -> NodeResults[R]:
    results = NodeResults[R]()
    for node in nodes:
        if node in ended.values:
            results.values[node] = ended.values[node]
        elif node in ended.failed:
            results.failed[node] = ended.failed[node]
        else:
            results.unknown[node] = ended.unknown.get(node) or CallTimeout(
                f"no result from {node} within {timeout_s:g} s, so the outcome is unknown; its task is told to stop"
            )
    return results
