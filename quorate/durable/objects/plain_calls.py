"""How a reminder, or a message of an outbox, calls a method whose changes no transaction records."""

from collections.abc import Callable, Mapping, Sequence
from functools import partial
from inspect import isawaitable, iscoroutine
from typing import Any

from quorate.core import Exit, call_method
from quorate.core.scheduling.call_context import CALL_CONTEXT
from quorate.core.servers.reentrancy import ReentrantCall
from quorate.core.servers.replies import for_the_caller
from quorate.durable.outbox.delivery import UnmarkedDelivery
from quorate.durable.outbox.post import Post
from quorate.durable.reminders.delivery import Due, ReminderRun
from quorate.durable.transactions.way import asks_for_retry
from quorate.registry.routing.outbox_calls import Attempt

Method = Callable[..., Any]


async def remind(server: Any, due: Due) -> None:
    method = server._quorate_methods.get(due.reminder.method)
    run = ReminderRun(server, server._quorate_cell.kernel, method, due)
    await run.run(None, partial(_call, isawaitable, method, server))


async def deliver(post: Post, server: Any, method: Method, fields: Sequence[Any], failures: int) -> Any:
    delivery = UnmarkedDelivery(post, server._quorate_cell.kernel.codec, method, Attempt(*fields), failures)
    return await delivery.run(None, partial(_call, iscoroutine, method, server))


async def _call(
    awaits: Method, method: Method, server: Any, args: Sequence[Any], kwargs: Mapping[str, Any]
) -> None:
    """The delivery ends after this, unless the method fails. So its changes are saved first."""
    try:
        if awaits(result := call_method(method, server, args, kwargs)):
            await result
        server._quorate_runtime.verify()
    except BaseException as error:
        if asks_for_retry(error):
            if (copy := server._quorate_runtime.copy) is not None and type(
                CALL_CONTEXT.get()
            ) is not ReentrantCall:
                copy.undo()
        elif isinstance(error, Exit) or for_the_caller(method, error) is not None:
            server._quorate_runtime.verify()
            await server._quorate_runtime.save_copy()
        raise
    await server._quorate_runtime.save_copy()
