"""What a node does for `quorate trace` and for an object's card: it asks the nodes that have the object, or may get it next.

It keeps nothing, so the watcher can go on with another node. Values leave their node only with `values`.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import Any

from quorate.core import ProcessNode, QuorateError, Request, node_itself
from quorate.registry import Singletons
from quorate.registry.questions import why_no_answer
from quorate.registry.records.addresses import Address, describe

from .pools import is_runner
from .stories.stories import Stories

SERVICE = "quorate.story"
NODES_LIMIT = 16  # that are asked. In a larger cluster, the first lines after a move may be missed
ANSWER_S = 1.0
ANSWER_CHARS = 200_000  # of the lines of one node


class StoryOperations:
    """Adds the operations to an open node. `identity` finds the class that an operator has named."""

    def __init__(
        self, node: ProcessNode, singletons: Singletons, identity: Callable[[object], Awaitable[str]]
    ) -> None:
        self._node = node
        self._singletons = singletons
        self._directory = singletons.lowlevel.survey.directory
        self._identity = identity
        self.stories = Stories(node, singletons.lowlevel.parts.host.shards, singletons.lowlevel.site.listen)
        singletons.lowlevel.stories = self.stories
        node.lowlevel.kernel.services[SERVICE] = self._serve
        node.lowlevel.admin.add("find_object", self._find)
        node.lowlevel.admin.add("story", self._story)

    def close(self) -> None:
        self.stories.close()
        self._node.lowlevel.kernel.services.pop(SERVICE, None)

    async def _find(self, args: Any) -> object:
        from .objects import address_of, target_meant

        target = await target_meant(self._singletons, self._identity, *args)
        return {"target": target, "title": describe(address_of(self._directory, target))}

    async def _story(self, args: Any) -> object:
        """The answers of `Stories.read` by node, for a `Follower`. `missing` says why the owner has not answered."""
        from .objects import address_of

        kind, name, cursors, values = args
        address = address_of(self._directory, (kind, name))
        owner = self._directory.owners.get(address[0])
        answers, missing = dict[str, Any](), list[str]()

        async def ask(node: str) -> None:
            question = address, cursors.get(node, ()), values
            try:
                if node == self._node.name:
                    answers[node] = self._read(*question)
                else:
                    answers[node] = await self._node.lowlevel.kernel.call(
                        node_itself(node), SERVICE, question, {}, ANSWER_S
                    )
            except QuorateError as error:
                if owner is not None and node == owner.node:
                    missing.append(why_no_answer(node, error))

        nodes = self._nodes_for(address, kind, cursors)
        await asyncio.gather(*map(ask, nodes))
        if not nodes:
            missing.append("no running node exports its class")
        return {"answers": answers, "missing": missing, "nodes": nodes, "owner": owner and owner.node}

    def _nodes_for(self, address: Address, kind: str | None, asked: Sequence[str]) -> list[str]:
        directory = self._directory
        if kind is None and (spec := directory.spec(address[1] or address[0])) is not None:
            kind = spec.kind
        owner, assigned = directory.owners.get(address[0]), directory.places.get(address[0], (None, 0))[0]
        able = sorted(
            one.node for one in directory.members.values() if kind in one.exports and not is_runner(one)
        )
        nodes = dict.fromkeys([owner and owner.node, assigned, *asked, *able])
        return [node for node in nodes if node and node in directory.members][:NODES_LIMIT]

    def _serve(self, request: Request) -> None:
        request.reply(self._read(*request.args[:3]))

    def _read(self, address: Address, cursor: Sequence[int], values: bool) -> list[Any]:
        cursor, lines = self.stories.read((address[0], address[1]), cursor)
        plain, room = list[Any](), ANSWER_CHARS
        for line in reversed(lines):
            if (room := room - len(line.text) - len(line.with_values)) < 0:
                break
            plain.append(list(line if values else line._replace(with_values="")))
        return [cursor, plain[::-1]]
