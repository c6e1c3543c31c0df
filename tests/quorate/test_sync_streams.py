"""Streams for code without an event loop, from the handle of `quorate.start` and from a client."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

import quorate
from tests.models import Nothing


class Words(quorate.Durable[Nothing]):
    closed = threading.Event()

    @quorate.raises(KeyError)
    async def say(self, text: str, then: str = "end") -> AsyncIterator[str]:
        try:
            for word in text.split():
                yield word
            if then == "fail":
                raise KeyError(text)
            if then == "hang":
                await asyncio.Event().wait()
        finally:
            self.closed.set()


def test_a_stream_is_read_closed_and_broken_without_a_loop(tmp_path: Path) -> None:
    store = f"sqlite://{tmp_path / 'quorate.db'}"
    with quorate.start(exports=[Words], store=store) as handle:
        handle.ready()
        with quorate.connect(store=store) as client:
            for cluster in (handle, client):
                words = cluster.entity(Words, "key").within(30)
                assert list(words.stream(Words.say, "a b c")) == ["a", "b", "c"]
                failing = words.stream(Words.say, "a", then="fail")
                assert next(failing) == "a"
                with pytest.raises(KeyError):
                    next(failing)

                Words.closed.clear()
                for _ in words.stream(Words.say, "a", then="hang"):
                    break
                assert Words.closed.wait(30)
                Words.closed.clear()
                with words.stream(Words.say, "a", then="hang") as kept:
                    next(kept)
                assert Words.closed.wait(30)
                assert (list(kept), kept.position) == ([], 1)
            left = words.stream(Words.say, "a", then="hang")
            next(left)
        with pytest.raises(RuntimeError, match="closed"):
            next(left)
