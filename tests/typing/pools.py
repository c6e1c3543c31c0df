"""What type checkers make of pools. Never run: see `api.py`."""

from collections.abc import AsyncIterator, Iterator
from typing import assert_type

import quorate

VIDEO = quorate.Pool("video", quorate.pools.Subprocess("app:node"), max=4)


def blocking(path: str, *, width: int = 100) -> bytes:
    return path.encode()[:width]


async def waiting(path: str) -> int:
    return len(path)


def frames(path: str) -> Iterator[bytes]:
    yield path.encode()


async def lines(path: str) -> AsyncIterator[str]:
    yield path


class Encoder(quorate.GenServer):
    def __init__(self, codec: str) -> None:
        self.codec = codec


async def with_a_node(node: quorate.Node) -> None:
    pool = node.pool(VIDEO)
    assert_type(await pool.run(blocking, "a", width=3), bytes)
    assert_type(await pool.run(waiting, "a"), int)
    assert_type(await pool.start(blocking, "a"), quorate.Task[bytes])
    assert_type(await pool.start(waiting, "a"), quorate.Task[int])
    assert_type(await pool.start_server(Encoder, "h264"), quorate.Ref[Encoder])
    assert_type(await anext(pool.stream(frames, "a")), bytes)
    assert_type(await anext(pool.stream(lines, "a")), str)
    assert_type(await node.pools(), list[quorate.PoolStatus])
    await pool.detach(blocking, "a")
    await pool.detach(blocking, 1)  # type: ignore[arg-type]


def without_a_loop(client: quorate.SyncClient) -> None:
    pool = client.pool(VIDEO)
    assert_type(pool.run(blocking, "a"), bytes)
    assert_type(pool.run(waiting, "a"), int)
    assert_type(next(pool.stream(frames, "a")), bytes)
    assert_type(next(pool.stream(lines, "a")), str)
