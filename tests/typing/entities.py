"""The types of `node.entities`. Type checkers read this file, and nothing runs it."""

from dataclasses import dataclass
from typing import assert_type

from quorate import Durable, EntityInfo, Node


@dataclass
class Lines:
    lines: dict[str, str]


class Chat(Durable[Lines]):
    def length(self, of: str) -> int:
        return len(self.state.lines[of])

    async def title(self) -> str:
        return ""


class Other(Durable[Lines]):
    def ping(self) -> None:
        pass


async def all_entities(node: Node) -> None:
    chats = node.entities(Chat)
    assert_type(await chats.count(prefix="user-"), int)
    assert_type(await chats.show(7), EntityInfo | None)
    async for length in chats.each(Chat.length, "lines"):
        assert_type(length.value, int)
    async for title in chats.each(Chat.title):
        assert_type(title.value, str)
    chats.each(Chat.length, 1)  # type: ignore[call-overload]
    chats.each(Other.ping)  # type: ignore[call-overload]
