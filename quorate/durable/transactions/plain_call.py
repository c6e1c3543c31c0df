"""How a reminder, or a message of an outbox, calls a method whose changes no transaction records."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any

from quorate.core import Exit, call_method
from quorate.core.scheduling.call_context import CALL_CONTEXT
from quorate.core.servers.reentrancy import ReentrantCall
from quorate.core.servers.replies import for_the_caller

from .way import asks_for_retry

Method = Callable[..., Any]


async def plain_call(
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
