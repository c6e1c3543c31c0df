"""What type checkers make of streamed replies. Never run: see `api.py`."""

from collections.abc import AsyncGenerator, AsyncIterator
from typing import assert_type

import quorate
from tests.models import Nothing


class Chat(quorate.Durable[Nothing]):
    @quorate.idempotent
    @quorate.reentrant
    @quorate.yields_unsaved
    async def ask(self, text: str, *, most: int = 10) -> AsyncIterator[str]:
        assert_type(quorate.stream_position(), int)
        yield text

    @quorate.raises(KeyError)
    async def sizes(self) -> AsyncGenerator[int, None]:
        yield 1

    async def title(self) -> str:
        return ""


async def streams(ref: quorate.Ref[Chat]) -> None:
    async for token in ref.within(30).stream(Chat.ask, "hello", most=3):
        assert_type(token, str)
    async with ref.stream(Chat.sizes) as sizes:
        assert_type(sizes, quorate.ReplyStream[int])
        assert_type(await anext(sizes), int)
    ref.stream(Chat.ask, 1)  # type: ignore[arg-type]
    ref.stream(Chat.ask)  # type: ignore[call-arg]
    ref.stream(Chat.title)  # type: ignore[arg-type]


def without_a_loop(client: quorate.SyncClient) -> None:
    chat = client.entity(Chat, "ada")
    with chat.stream(Chat.ask, "hello") as tokens:
        assert_type(next(tokens), str)
    chat.stream(Chat.ask, 1)  # type: ignore[arg-type]
