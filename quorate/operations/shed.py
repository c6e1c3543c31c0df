"""What a node does for `quorate shed`: one short step at a time, so that nothing goes on when the command is gone."""

import logging

from quorate.core import ProcessNode
from quorate.registry import Registry
from quorate.registry.names.drain import Drain
from quorate.registry.records.keys import NAMES, encode_prefix

log = logging.getLogger("quorate.node")


async def shed_step(
    node: ProcessNode, registry: Registry, prefix: str, limit: int, *, is_first: bool, with_total: bool
) -> dict[str, int]:
    """End up to `limit` claims within a second. The prefix includes its namespace. `with_total` may raise `NoQuorum`."""
    parts, clock = registry.lowlevel, node.lowlevel.runtime.clock
    key = NAMES + encode_prefix(prefix)
    drain = Drain({"strong": parts.strong, "available": parts.available}, clock, key, max(1, limit))
    if limit > 0:
        if is_first:
            log.warning("%s: an operator asks to end claims to names that begin with %r", node.name, prefix)
        await drain.evict(await drain.claims(), limit)
    claims = await drain.claims()
    return {
        "ended": drain.ended,
        "left": len(claims),
        "total": await drain.total(claims) if with_total else 0,
    }
