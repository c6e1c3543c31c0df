"""What the owner of an entity does with the message `IMPORT`. The reply is an outcome, and the reason if that is "refused".

Only the shard writes, while the entity does not run and its messages wait. So the state need not be readable, and nothing that
the entity has derived from it survives. A running entity looks at the message in its turn, and stops only if there is something to write.
"""

import asyncio
from collections.abc import Callable
from typing import Any

from quorate.core import CalleeExited, TooLarge
from quorate.durable.stores.owned import Owned, Save
from quorate.registry.singletons.shards.activation import Home
from quorate.registry.singletons.shards.by_key import state_in

from .lines import Order, plan
from .tags import TOO_DEEP


async def carry_out(
    shard: Home, owned: Callable[[], Owned], key: bytes, args: tuple[Any, ...], *, runs: bool
) -> list[str] | None:
    """Returns the reply, or None if the entity has to stop first. Raises `CalleeExited` if the outcome is unknown."""
    if not shard.description.durable:
        return ["refused", "only the state of a Durable can be imported"]
    try:
        order = Order(*args)
        token, parts = await owned().load(key).result()
        if not parts and state_in(shard.states.record(key).last):
            return ["refused", "the entity has only a checkpoint. Call it first, or delete it"]
        kernel = shard.site.kernel
        outcome, changes = await plan(order, shard.kind, parts, kernel.codec, kernel.config.message_elements)
        if changes and order.dry_run:
            await owned().require_room(key, changes)
    except RecursionError:
        return ["refused", TOO_DEEP]
    except Exception as error:  # noqa: BLE001 -- a line may have anything, and the user's checks may raise anything
        return ["refused", f"{str(error) or repr(error):.1000}"]
    if changes and not order.dry_run:
        if runs:
            return None
        ended: asyncio.Queue[Exception | None] = asyncio.Queue()
        owned().save(Save(key, token, changes, lambda _, error: ended.put_nowait(error)))
        if isinstance(failure := await ended.get(), TooLarge) and failure.outcome == "no":
            return ["refused", str(failure)]
        if failure is not None:
            raise CalleeExited(
                f"{shard.describe(key)} may or may not have been imported: {failure}", str(failure)
            )
    return [outcome, ""]
