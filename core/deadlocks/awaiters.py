"""Finds the tasks that cannot go on before a future is done.

asyncio's graph of tasks does not tell a wait for all from a wait for any. So this module reads
the callbacks that asyncio itself adds to a future. A callback that it does not know counts as no wait, which never fails a call.
"""

import asyncio
import sys
from collections.abc import Iterable, Iterator
from functools import partial
from typing import Any

from quorate.core.host.internals import expect


def blocking_call_name(thread_id: int | None) -> str:
    """The name of a task for whose result this thread waits."""
    return f"quorate: a synchronous call of thread {thread_id}"


def check_internals() -> None:
    """Warn if the tasks of the running loop do not show what they wait for."""
    otherwise = "a cycle of calls that leads through tasks ends only at its timeout"
    if (task := asyncio.current_task()) is not None:
        expect(task, "_callbacks", "_fut_waiter", otherwise=otherwise)
    expect(asyncio.Queue[None](), "_getters", otherwise=otherwise)


def tasks_awaiting(future: "asyncio.Future[Any]", *, endless: bool = False) -> "Iterator[asyncio.Task[Any]]":
    """Directly, or through other tasks, `gather`, `shield`, `wait_for`, `wait`, `as_completed` and the end of a `TaskGroup`.

    `endless` leaves out the waits that may end while the future goes on: `wait` or `as_completed` with a timeout, and the
    `shield` of a task. That of a plain future counts, because asgiref waits so for each thread.
    """
    seen, stack = {future}, [future]
    while stack:
        for outer in _outers(stack.pop(), endless=endless):
            if asyncio.isfuture(outer) and not outer.done() and outer not in seen:
                seen.add(outer)
                stack.append(outer)
                if isinstance(outer, asyncio.Task):
                    yield outer


def asgiref_caller() -> int | None:
    """The id of the thread whose `async_to_sync` has started the running code, if asgiref shows it."""
    found: Any = sys.modules.get("asgiref.sync")
    for name in ("AsyncToSync", "executors", "current", "_work_thread"):
        found = getattr(found, name, None)
    return getattr(found, "ident", None)


def blocks_thread(task: "asyncio.Task[Any]", thread_id: int | None, caller_id: int | None) -> bool:
    """Whether this thread waits for the task, through Quorate or `async_to_sync`. `caller_id` is the task's `asgiref_caller`."""
    if getattr(task.get_coro(), "__qualname__", "").startswith("AsyncToSync."):
        return caller_id == thread_id
    return task.get_name() == blocking_call_name(thread_id)


def is_abandoned(future: "asyncio.Future[Any]") -> bool:
    """Whether a wait for this future has ended without it, as a `gather` does at the error of another branch."""
    return any(
        asyncio.isfuture(outer) and outer.done()
        for inner in (future, *tasks_awaiting(future))
        for outer in _outers(inner)
    )


def _outers(future: "asyncio.Future[Any]", *, endless: bool = False) -> Iterator[object]:
    for callback, _ in getattr(future, "_callbacks", None) or ():
        yield from _woken_by(callback, future, endless=endless)


def _woken_by(callback: Any, future: object, *, endless: bool) -> Iterable[object]:
    """The futures that stay pending until `future` calls this callback."""
    owner: Any = getattr(callback, "__self__", None)
    if isinstance(owner, asyncio.Task):
        return [owner] if getattr(owner, "_fut_waiter", None) is future else []
    function = callback.func if isinstance(callback, partial) else callback
    if getattr(function, "__module__", None) not in ("asyncio.tasks", "asyncio.taskgroups"):
        return []
    match function.__name__, _closure(function) if owner is None else getattr(owner, "__dict__", None):
        case _, {"timeout_handle": timer} | {"_timeout_handle": timer} if endless and timer is not None:
            return []
        case "_release_waiter", _:
            return list(callback.args)
        case "_inner_done_callback", _ if endless and isinstance(future, asyncio.Task):
            return []
        case "_on_task_done", {"_on_completed_fut": end}:
            return [end]
        case (("_done_callback" | "_inner_done_callback"), {"outer": outer}):  # `gather` and `shield`
            return [outer]
        case "_on_completion", {"waiter": waiter, "counter": pending, "return_when": when}:
            return [waiter] if when != asyncio.FIRST_COMPLETED or pending == 1 else []
        case _, {"todo": pending, "done": queue} | {"_todo": pending, "_done": queue}:  # `as_completed`
            return getattr(queue, "_getters", []) if len(pending) == 1 else []
        case _:
            return []


def _closure(function: Any) -> dict[str, Any]:
    values = [cell.cell_contents for cell in function.__closure__ or ()]
    return dict(zip(function.__code__.co_freevars, values, strict=True))
