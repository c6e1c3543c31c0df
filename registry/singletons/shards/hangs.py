"""Finds the objects whose message does not end, and reports them as troubles.

A message costs nothing for this. The candidates are the tasks that outlast their place in the `TaskCache`, and they take turns.
"""

import asyncio
from itertools import islice
from typing import NamedTuple

from quorate.core import ProcessNode, Request
from quorate.core.scheduling.pause import Pause
from quorate.core.scheduling.task_driver import TaskDriver, suspended_frames
from quorate.core.servers.server_cell import ServerCell
from quorate.registry.objects.runtime import runtime_of
from quorate.registry.records.failures import Failures
from quorate.registry.records.troubles import HANG, Failure, place_in
from quorate.registry.routing.messages import WAKE

from .activation import Activation

HANGS_S = 300.0  # after which a message is a trouble
WAITED_S = 60.0  # the same, if other messages wait for it
AT_A_LOOK = 200
UNHEARD_LOOKS = 2.5  # after which a trouble is over, if it was not seen again in its turn


class _Seen(NamedTuple):
    """`work` tells one message from the next."""

    work: object
    since: float


def look_for_hangs(node: ProcessNode, failures: Failures, look_s: float) -> None:
    """Call this every `look_s` seconds."""
    lingering, now = node.lowlevel.kernel.task_cache.lingering, node.lowlevel.runtime.clock.monotonic()
    until = now + look_s * (UNHEARD_LOOKS + len(lingering) // AT_A_LOOK)
    for task in list(islice(lingering, AT_A_LOOK)):
        if seen := _look_at(failures, task, lingering.pop(task), now, until):
            lingering[task] = seen


def _look_at(
    failures: Failures, task: asyncio.Task[None], seen: _Seen | None, now: float, until: float
) -> _Seen | None:
    driver = None if task.done() else task.get_coro()
    if not isinstance(driver, TaskDriver) or not isinstance(cell := driver.process, ServerCell):
        return None
    if (runtime := runtime_of(cell.server)) is None or not isinstance(one := runtime.keeper, Activation):
        return None
    holder, message = runtime.awaited_transaction(), cell.last_message()
    stack = ((frame, frame.f_lineno) for frame in suspended_frames(holder or driver))
    frame, where = place_in(one.shard.kind, stack)
    waits = isinstance(one.shard.lease.valid(), Pause)  # for the store, which is no trouble of the object
    if seen is None or seen.work is not (frame or message) or waits:
        return _Seen(frame or message, now)
    others_wait = holder is not None or not all(map(_is_wake, islice(cell.mailbox or (), AT_A_LOOK)))
    limit_s = WAITED_S if others_wait else HANGS_S
    if now >= seen.since + limit_s:
        called = message.method.partition("(")[0].strip() if type(message) is Request and not holder else ""
        method = called or (frame.f_code.co_name if frame else "")  # that of a reminder or a hook
        text = f"it has not returned within {limit_s:g} s"
        address = one.shard.lease.name, one.key
        failures.stuck(HANG, address, method, "", Failure(text, text, where), 1, now, until)
    return seen


def _is_wake(message: object) -> bool:
    """The library sends it while a reminder is due, so also while that runs."""
    return type(message) is Request and message.method == WAKE
