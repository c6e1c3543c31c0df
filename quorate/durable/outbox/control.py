"""What an operator can do with the outbox of an object. Each function is a call, and raises its errors. None creates an entity."""

from typing import Any

from quorate.core import NotCallable, Ref
from quorate.core.servers.late_calls import Variant
from quorate.registry.records.addresses import is_entity
from quorate.registry.routing.messages import ENTITY, IF_EXISTS
from quorate.registry.routing.outbox_calls import DROP, LIST, RETRY
from quorate.registry.routing.router import SingletonRef

from .rows import Unsent, decode_row


async def unsent(ref: Ref[Any]) -> list[Unsent]:
    """The messages that the object has yet to deliver, and those that were refused, oldest first."""
    found: list[Unsent] = []
    after = 0
    while rows := [decode_row(data) for data in await ask(ref, LIST, after, absent=())]:
        found += [row.described() for row in rows]
        after = rows[-1].number
    return found


async def retry(ref: Ref[Any], key: str | None = None) -> int:
    """Try the failed message with this key now, or all of them. Returns their number.

    A refused message is sent as a new one, with another key. One that is `PartlyDone` runs again only if it is named.
    """
    return int(await ask(ref, RETRY, key, absent=0))


async def drop(ref: Ref[Any], key: str | None) -> int:
    """Give up the message with this key, or with None all that have failed. Returns their number.

    The sender's hook is not called. An earlier attempt may have had its effect, or may still have it.
    """
    return int(await ask(ref, DROP, key, absent=0))


async def ask(ref: Ref[Any], method: str, *args: object, absent: object) -> Any:
    """Call one of the library's methods. Returns `absent` for an entity that does not exist."""
    if not (isinstance(ref, SingletonRef) and is_entity((ref.name, ref.key))):
        variant: Any = Variant(method)
        return await ref.call(variant, *args)
    try:  # not `Ref.call`, whose direct way would start the entity
        return await ref._kernel.ask(
            ref.pid, ENTITY, (ref.key, method + IF_EXISTS, args, {}), {}, ref._timeout_s
        )
    except NotCallable as error:
        if error.reason != "no entity":
            raise
        return absent
