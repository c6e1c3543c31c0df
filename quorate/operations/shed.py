"""What a node does for `quorate shed`: one short step at a time, so that nothing goes on when the command is gone."""

import logging

from quorate.core import ProcessNode
from quorate.registry import Registry
from quorate.registry.names.drain import Drain
from quorate.registry.records.keys import NAMES, encode_prefix

log = logging.getLogger("quorate.node")


class ShedStep(Drain):
    """Ends up to `limit` claims within a second. The prefix includes its namespace."""

    def __init__(self, node: ProcessNode, registry: Registry, prefix: str, limit: int) -> None:
        parts, clock = registry.lowlevel, node.lowlevel.runtime.clock
        key = NAMES + encode_prefix(prefix)
        super().__init__({"strong": parts.strong, "available": parts.available}, clock, key, max(1, limit))
        self._what = node.name, prefix
        self._limit = limit

    async def take(self, *, is_first: bool, with_total: bool) -> dict[str, int]:
        """`total` counts the whole cluster, in the scopes in which this node has such names. That may raise `NoQuorum`."""
        if self._limit > 0:
            if is_first:
                log.warning("%s: an operator asks to end claims to names that begin with %r", *self._what)
            await self._evict(await self._claims(), self._limit)
        claims = await self._claims()
        total = await self._share(claims, among=1) if with_total else 0
        return {"ended": self._ended, "left": len(claims), "total": total}
