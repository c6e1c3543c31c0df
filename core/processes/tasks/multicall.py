"""One call on many nodes or processes, with one deadline (like Erlang's `erpc:multicall`): see `Tasks.multicall`."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar

from quorate.core.errors import (
    Busy,
    CallCycle,
    CallError,
    CallTimeout,
    NoProcess,
    NotCallable,
    NotConnected,
    RemoteError,
    ResultLost,
)
from quorate.core.processes.kernel import Kernel
from quorate.core.processes.time_limit import TimeLimit

K = TypeVar("K")
R = TypeVar("R")
Some = TypeVar("Some", bound="Results[Any, Any]")

SLICE = 500  # calls that are ended in one turn of the loop
_CERTAIN = (RemoteError, ResultLost, NoProcess, NotConnected, NotCallable, CallCycle, Busy)


@dataclass(frozen=True)
class Results(Generic[K, R]):
    """The results of one call to many nodes or processes. Each is in exactly one of these, in the order of the calls.

    * `values`: what the function returned.
    * `failed`: the function raised (`RemoteError`, or its error for the caller), its result could not be sent (`ResultLost`),
      or it was not started (`NoProcess`, `NotConnected`, `NotCallable`, `CallCycle`, `Busy`, `EncodeError`, `TooLarge`).
    * `unknown`: the function may have done nothing, a part or all of its work (`CallTimeout`, `NodeDown`, `CalleeExited`).
    """

    values: dict[K, R] = field(default_factory=dict)
    failed: dict[K, Exception] = field(default_factory=dict)
    unknown: dict[K, Exception] = field(default_factory=dict)


class NodeResults(Results[str, R]):
    """The `Results` of a multicall, by node."""


async def call_all(
    results: Some,
    kernel: Kernel,
    targets: Sequence[K],
    call: Callable[[K], Coroutine[Any, Any, Any]],
    timeout_s: float | None,
    *,
    at_once: int = 1,
) -> Some:
    """Run `call(target)` for all targets concurrently, and fill the empty `results`. Calls that are left at the end are cancelled.

    In each turn of the loop, `at_once` calls begin, because each encodes its arguments.
    """
    ended = Results[K, Any]()

    async def record(target: K) -> None:
        try:
            ended.values[target] = await call(target)
        except Exception as error:  # noqa: BLE001 -- it is this target's result
            certain = isinstance(error, _CERTAIN) or not isinstance(error, CallError)
            (ended.failed if certain else ended.unknown)[target] = error

    calls: list[asyncio.Task[None]] = []
    try:
        with suppress(TimeoutError):
            async with TimeLimit(kernel, timeout_s).timeout():
                for target in targets:
                    calls.append(asyncio.create_task(record(target)))
                    if len(calls) % at_once == 0:
                        await asyncio.sleep(0)
                for one in calls:
                    if not one.done():
                        await asyncio.wait([one])
        while calls:
            calls.pop().cancel()
            if len(calls) % SLICE == SLICE - 1:
                await asyncio.sleep(0)
    finally:
        for one in calls:
            one.cancel()
    for count, target in enumerate(targets, 1):
        if count % SLICE == 0:
            await asyncio.sleep(0)
        if target in ended.values:
            results.values[target] = ended.values[target]
        elif target in ended.failed:
            results.failed[target] = ended.failed[target]
        else:
            results.unknown[target] = ended.unknown.get(target) or CallTimeout(
                f"no result from {target} within {timeout_s:g} s, so the outcome is unknown"
            )
    return results
