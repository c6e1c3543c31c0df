"""Asks the partitions of a class about their entities, and records those that do not answer. (The model is riak_core's coverage.)

A question goes to the owner of its partition, and is repeated while that moves or fails over. Without an owner, it goes to a node that
can run the class, because that one has the right state store; or, if there is none, to this node. `catalog.py` answers.

A node that has not answered in time is not asked again. For its partitions, this node reads what it can from the stores, and
records them as `missing`.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing, suppress
from itertools import islice
from typing import Any

from quorate.consensus import Store
from quorate.core import DecodeError, NoProcess, node_itself, sleep, timeout
from quorate.registry.errors import IncompleteListing
from quorate.registry.questions import ATTEMPT_S, PATIENCE_S, why_no_answer
from quorate.registry.records.keys import (
    MEMBERS,
    PARTITION,
    PARTITIONS,
    WANTS,
    PartitionName,
    encode_name,
    holds_singletons,
    partition_named,
    partition_of,
)
from quorate.registry.records.members import Member, decode_member
from quorate.registry.singletons.shards.storage import ENTITY_QUESTIONS

from .catalog import Catalog, KeyPage, Look

RETRY_S = 0.1
NO_SERVICE_S = 1.0  # for a node that does not know the question: it may be starting or stopping
AHEAD = 12  # partitions that are asked concurrently
NOTHING = KeyPage([], 0, 0, b"", "")


async def partitions_by_class(store: Store) -> dict[str, list[int]]:
    """The partitions of entities that the cluster has, by the identity of their class. Raises `NoQuorum`."""
    found: dict[str, list[int]] = {}
    after = b""
    while items := await store.page(WANTS + PARTITION, after, PARTITIONS):
        for item in items:
            if not holds_singletons(name := item.key.removeprefix(WANTS)):
                part = partition_named(name)
                found.setdefault(part.kind, []).append(part.number)
        after = items[-1].key
        await asyncio.sleep(0)
    return found


class Coverage:
    """One pass over the class with the identity `kind`. `missing` says, by the number of a partition, why its answer is incomplete."""

    def __init__(self, catalog: Catalog, kind: str, patience_s: float = PATIENCE_S) -> None:
        self.kind = kind
        self.missing: dict[int, str] = {}
        self._catalog = catalog
        self._site = catalog.site
        self._patience_s = patience_s
        self._given_up: dict[str, str] = {}  # nodes, and why
        self._none_suits = False  # the store has confirmed that no node can run the class

    def require_complete(self, found: int) -> None:
        """Raise `IncompleteListing` if a partition is missing."""
        if self.missing:
            raise IncompleteListing(self.kind, dict(sorted(self.missing.items())), found)

    async def partitions(self) -> list[int]:
        """The numbers of those that may have entities, in order. Raises `NoQuorum`."""
        known = (await partitions_by_class(self._site.store)).get(self.kind, [])
        if len(known) == PARTITIONS:
            return known
        others = await self._ask(None, "partitions", self.kind, known)
        if isinstance(others, str):
            self.missing |= dict.fromkeys(sorted({*range(PARTITIONS)} - {*known}), others)
            return known
        return sorted([*known, *others])

    async def pages(
        self, numbers: Sequence[int], prefix: bytes, after: bytes = b"", *, counts: bool = False
    ) -> AsyncGenerator[tuple[int, KeyPage], None]:
        """The pages of these partitions in order, each with its number. In the first partition, they begin `after` a key."""
        loop, waiting = self._site.kernel.loop, iter(numbers)
        asked: deque[tuple[int, asyncio.Task[KeyPage]]] = deque()
        try:
            while True:
                for number in islice(waiting, AHEAD - len(asked)):
                    asked.append((number, loop.create_task(self._page(number, prefix, after, counts))))
                    after = b""
                if not asked:
                    return
                number, page = asked[0][0], await asked[0][1]
                asked.popleft()
                if page.after:
                    asked.appendleft(
                        (number, loop.create_task(self._page(number, prefix, page.after, counts)))
                    )
                yield number, page
                await asyncio.sleep(0)
        finally:
            for _, task in asked:
                task.cancel()

    async def count(self, numbers: Sequence[int], prefix: bytes) -> tuple[int, int]:
        """The number of entities in these partitions, and of those among them that run."""
        count = running = 0
        async with aclosing(self.pages(numbers, prefix, counts=True)) as pages:
            async for _, page in pages:
                count, running = count + page.number, running + page.running
        return count, running

    async def look(self, key: bytes, limit_bytes: int) -> Look | None:
        """One entity, or None if there is none. Its partition may be `missing`. Raises `IncompleteListing` if nothing is found then."""
        number = partition_of(self.kind, key).number
        reply = await self._ask_partition(number, "look", key, limit_bytes)
        look = None if reply is None else Look(*reply[: len(Look._fields)])
        if look is not None and look.problem:
            self.missing.setdefault(number, look.problem)
        if look is not None and look.exists:
            return look
        self.require_complete(0)
        return None

    async def _page(self, number: int, prefix: bytes, after: bytes, counts: bool) -> KeyPage:
        reply = await self._ask_partition(number, "keys", prefix, after, counts)
        page = NOTHING if reply is None else KeyPage(*reply[: len(KeyPage._fields)])
        if page.problem:
            self.missing.setdefault(number, page.problem)
        return page

    async def _ask_partition(self, number: int, question: str, *args: object) -> Sequence[Any] | None:
        """The answer of the owner. Without it, the partition is `missing`, and this returns what the stores have, if they answer."""
        name, own = self._name(number), self._site.node.name
        reply = await self._ask(name, question, name, *args, False)
        if not isinstance(reply, str):
            return reply
        self.missing[number] = reply
        try:
            return None if own in self._given_up else await self._call(own, question, name, *args, True)
        except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
            self._given_up[own] = why_no_answer(own, error)
            return None

    async def _ask(self, name: bytes | None, *question: object) -> Sequence[Any] | str:
        """The answer of the owner of a partition, or of any suitable node (None). If there is none, returns why."""
        site, began = self._site, self._site.now()
        while True:
            owner = None if name is None else site.directory.owners.get(name)
            node = await self._reader() if owner is None else owner.node
            if why := self._why_not(node):
                return why
            try:
                return await self._call(node, *question)
            except Exception as error:  # noqa: BLE001 -- whatever the client of a database raises
                if site.now() - began >= (NO_SERVICE_S if isinstance(error, NoProcess) else self._patience_s):
                    self._given_up[node] = why_no_answer(node, error)
                else:
                    await sleep(site.clock, RETRY_S)

    async def _call(self, node: str, *question: Any) -> Sequence[Any]:
        site, limit_s = self._site, min(self._patience_s, max(ATTEMPT_S, self._patience_s / 2))
        if node == site.node.name:
            async with timeout(site.clock, limit_s):
                return await self._catalog.answer(*question)
        reply: Sequence[Any] = await site.kernel.call(
            node_itself(node), ENTITY_QUESTIONS, question, {}, limit_s
        )
        return reply

    async def _reader(self) -> str:
        """The node to ask instead of an owner. It may be one that cannot be asked, if this node may lack its state store."""
        site, own = self._site, self._site.node
        able = [one.node for one in site.directory.members.values() if one.suits(self.kind)]
        if self._catalog.stores.tenancy is not None:
            able = [name for name in able if not self._why_not(name)]
        elif not able and not self._none_suits:  # this node's copy of the store may be behind
            able = [one.node for one in await self._members() if one.suits(self.kind)]
            self._none_suits = not able
        return min(
            able,
            key=lambda name: (bool(self._why_not(name)), name != own.name, not own.is_linked(name), name),
            default=own.name,
        )

    async def _members(self) -> list[Member]:
        found = []
        for item in await self._site.store.range(MEMBERS):
            with suppress(DecodeError):  # the directory reports it
                found.append(decode_member(self._site.codec, item))
        return found

    def _why_not(self, node: str) -> str:
        own = self._site.node
        if node != own.name and (forbidden := own.lowlevel.link_forbidden(node)):
            return f"the owner cannot be asked: {forbidden}"
        return self._given_up.get(node, "")

    def _name(self, number: int) -> bytes:
        return encode_name(PartitionName(self.kind, number))
