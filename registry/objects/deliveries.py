"""How reminders and the messages of outboxes reach an object that is no `Durable`. Stored state does the rest of their work."""

from collections.abc import Callable, Sequence
from contextvars import ContextVar
from typing import Any

from quorate.core import From, reentrant
from quorate.registry.routing.messages import REENTRANT_REMINDER, REMINDER
from quorate.registry.routing.outbox_calls import DELIVER

# It is emptied at the end of the method, because tasks may keep their context for ever.
RUNNING_WAY: ContextVar[Sequence[Any]] = ContextVar("quorate_way", default=())
_LISTED = "_quorate_listed"

Method = Callable[..., Any]


def unrecorded_ways(methods: dict[str, Method]) -> dict[str, Method]:
    variants = {name + DELIVER: _at_least_once(one) for name, one in methods.items() if name.isidentifier()}
    return variants | {REMINDER: remind, REENTRANT_REMINDER: _remind_reentrantly}


async def remind(server: Any, due: object) -> None:
    storage = await server._quorate_runtime.host().storage()
    await storage.remind(server, due)


@reentrant
async def _remind_reentrantly(server: Any, due: object) -> None:
    await remind(server, due)


def _at_least_once(method: Method) -> Method:
    async def deliver(server: Any, /, *fields: Any, failures: int = 0) -> Any:
        storage = await server._quorate_runtime.host().storage()
        return await storage.deliver(server, method, fields, failures)

    return reentrant(deliver) if hasattr(method, "_quorate_reentrant") else deliver


def caller_of_delivery() -> From[Any] | None:
    """The running message of an outbox is its method's `caller()`."""
    return next((way for way in RUNNING_WAY.get() if isinstance(way, From)), None)


def count_as_repeated(error: BaseException) -> None:
    vars(error)[_LISTED] = True


def is_repeated(error: BaseException) -> bool:
    """Whether it has failed a reminder, or a message of an object to itself. Then operators see only the trouble of that. Ask once."""
    return bool(vars(error).pop(_LISTED, False))


def count_as_crash(error: BaseException) -> None:
    """Have operators see it as a crash, although its message is repeated."""
    vars(error).pop(_LISTED, None)
