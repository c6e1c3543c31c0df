"""What a node does for `quorate outbox` and for the operator's page: it finds the messages that fail, and retries or drops them.

An owner starts each object that has unsent messages, and remembers those that fail. So no state store is searched.
A sender is given as text: the class and the key of an entity, or None and the name of a singleton.
Arguments and the texts of errors may hold private data, so they leave their node only with `values`.
"""

import asyncio
import heapq
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import islice
from typing import Any, TypeVar

from quorate.core import NotCallable, ProcessNode, QuorateError, Ref, Request, node_itself
from quorate.registry import NotASingleton, SingletonError, Singletons
from quorate.registry.questions import ATTEMPT_S, why_no_answer
from quorate.registry.records.addresses import Address, describe, is_entity
from quorate.registry.records.keys import decode_name, partition_named
lazy from quorate.durable.hosting.node_storage import node_storage
lazy from quorate.durable.outbox.post import SHOWN_BYTES, Post
lazy from quorate.durable.outbox.rows import Unsent

from .pools import is_runner

SERVICE = "quorate.outbox"
ARGUMENTS = "quorate.outbox.arguments"
LIMIT = 200  # messages in one answer
PER_SENDER = 10  # of them, in a list of all senders
CALL_S = 30.0

T = TypeVar("T")
Plain = dict[str, Any]


class OutboxOperations:
    """Adds the operations to an open node. `identity` finds the class that an operator has named."""

    def __init__(
        self, node: ProcessNode, singletons: Singletons, identity: Callable[[object], Awaitable[str]]
    ) -> None:
        self._node = node
        self._singletons = singletons
        self._directory = singletons.lowlevel.site.directory
        self._identity = identity
        node.lowlevel.kernel.services[SERVICE] = self._serve
        node.lowlevel.kernel.services[ARGUMENTS] = self._serve_arguments
        node.lowlevel.admin.add("failing_messages", self._failing)
        node.lowlevel.admin.add("outbox", self._unsent)
        node.lowlevel.admin.add("change_outbox", self._change)

    @property
    def _post(self) -> Post:
        return node_storage(self._singletons).post

    def close(self) -> None:
        self._node.lowlevel.kernel.services.pop(SERVICE, None)
        self._node.lowlevel.kernel.services.pop(ARGUMENTS, None)

    async def _failing(self, args: Any) -> object:
        """The messages that fail or were refused, of all objects or of one entity. This starts nothing."""
        kind, key, values = args
        directory, missing = self._directory, list[str]()
        if kind is None:
            address = None
            nodes = {one.node for one in directory.members.values() if one.exports and not is_runner(one)}
            tally = self._singletons.lowlevel.tally
            if not nodes:
                missing.append("no node that runs objects is up")
            elif count := len(tally.unowned) + len(tally.failing):
                missing.append(
                    f"singletons and partitions of entities without a working owner cannot be asked ({count:,})"
                )
        else:
            address = await self._address(kind, key)
            owner = directory.owners.get(address[0])
            nodes = {owner.node} if owner else set[str]()
        if not directory.up_to_date:
            missing.append(
                f"{self._node.name} may not know all nodes, because its copy of the store is behind"
            )

        async def ask(node: str) -> Any:
            if node == self._node.name:
                return failing_here(self._node, self._post, address, values)
            try:
                return await self._node.lowlevel.kernel.call(
                    node_itself(node), SERVICE, (address, values), {}, ATTEMPT_S
                )
            except QuorateError as error:
                missing.append(why_no_answer(node, error))
                return {"senders": 0, "messages": [], "more": False}

        answers = await asyncio.gather(*map(ask, sorted(nodes)))
        messages = sorted(
            (one for each in answers for one in each["messages"]), key=lambda one: one["saved_at"]
        )
        return {
            "senders": sum(each["senders"] for each in answers),
            "messages": messages[:LIMIT],
            "more": len(messages) > LIMIT or any(each["more"] for each in answers),
            "missing": sorted(missing),
        }

    def _serve(self, request: Request) -> None:
        request.reply(failing_here(self._node, self._post, *request.args[:2]))

    def _serve_arguments(self, request: Request) -> None:
        request.reply([_shown(self._node, one) for one in request.args[:LIMIT]])

    async def _arguments(self, address: Address, encoded: tuple[bytes, ...]) -> Any:
        """The sender's node knows their types, and so has to hide only the secrets."""
        owner = self._directory.owners.get(address[0])
        if encoded and owner is not None and owner.node != self._node.name:
            with suppress(QuorateError):
                return await self._node.lowlevel.kernel.call(
                    node_itself(owner.node), ARGUMENTS, encoded, {}, ATTEMPT_S
                )
        return [_shown(self._node, one) for one in encoded]

    async def _unsent(self, args: Any) -> object:
        """All messages of one object, those that have failed first."""
        from quorate.durable.outbox import control

        address = await self._address(*args)
        found = sorted(await self._call(address, control.unsent), key=lambda one: not one.attempts)
        shown = await self._arguments(address, tuple(one.arguments for one in found[:LIMIT]))
        messages = [_described(address, *pair, values=True) for pair in zip(found, shown, strict=False)]
        return {
            "senders": min(1, len(found)),
            "messages": messages,
            "more": len(found) > LIMIT,
            "missing": [],
        }

    async def _change(self, args: Any) -> object:
        """Retry or drop a message, or with None all that have failed. Returns their number."""
        from quorate.durable.outbox import control

        action, kind, key, message = args
        change = {"retry": control.retry, "drop": control.drop}[action]
        return await self._call(await self._address(kind, key), lambda ref: change(ref, message))

    async def _call(self, address: Address, call: Callable[[Ref[Any]], Awaitable[T]]) -> T:
        try:
            return await call(self._post.ref(*address).within(CALL_S))
        except NotCallable as error:
            if error.reason != "no method":
                raise
            raise SingletonError(f"{describe(address)} has no outbox: it is not a Durable") from None

    async def _address(self, kind: str | None, text: str) -> Address:
        """Raises `NotASingleton`."""
        from .objects import address_of, target_meant

        kind, name = await target_meant(self._singletons, self._identity, kind, text)
        if kind is not None and not self._directory.is_exported(kind):
            raise NotASingleton(f"no running node exports {kind}, so its outboxes cannot be reached")
        return address_of(self._directory, (kind, name))


def failing_here(node: ProcessNode, post: Post, address: Address | None, values: bool) -> Plain:
    """The first failed messages of one sender of this node, or of all."""
    senders = post.failing
    if address is not None:
        senders = {address: senders[address]} if address in senders else {}
    messages: list[Plain] = []
    count = 0
    for of, sender in islice(senders.items(), LIMIT + 1):
        count += len(sender.failed)
        room = min(LIMIT if address else PER_SENDER, LIMIT - len(messages))
        for number in heapq.nsmallest(room, sender.failed):
            one = sender.rows[number].described()
            messages.append(
                _described(of, one, _shown(node, one.arguments) if values else None, values=values)
            )
    return {"senders": len(senders), "messages": messages, "more": count > len(messages)}


def _shown(node: ProcessNode, arguments: bytes) -> Any:
    from quorate.durable.entities.mask import Mask

    return Mask(node.exports).decode(arguments) if 0 < len(arguments) <= SHOWN_BYTES else None


def _described(address: Address, one: Unsent, shown: Any, *, values: bool) -> Plain:
    from quorate.registry.records.literals import text_of_key, text_of_name

    (shard, key), entity = address, is_entity(address)
    args, kwargs = shown if isinstance(shown, list) else (None, None)
    return {
        "class": partition_named(shard).kind if entity else None,
        "sender": text_of_key(key) if entity else text_of_name(decode_name(key or shard)),
        "message": one.key,
        "to": one.to,
        "method": one.method,
        "args": args,
        "kwargs": kwargs,
        "saved_at": one.saved_at.timestamp(),
        "state": "refused" if one.refused else "failing" if one.attempts else "waiting",
        "attempts": one.attempts,
        "error_type": one.error_type,
        "error": one.error if values else None,
    }
