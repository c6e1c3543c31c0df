"""Reads connections before their loop gets to them, for a `Hurry`.

No loop has a method for that. If a loop lacks what is used here, or a connection is paused, it is left to the loop.
"""

import asyncio
import os
import select
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from .internals import expect

READ_BYTES = 1 << 16

Readers = dict[int, Callable[[], None]]  # by descriptor


def check_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Warn if its connections cannot be read early."""
    otherwise = "a node may lose its session while the turns of its event loop take over 0.1 s"
    expect(select, "poll", otherwise=otherwise)
    if not any(kind.__module__ == "uvloop.loop" for kind in type(loop).__mro__):
        expect(loop, "_selector", otherwise=otherwise, of="the event loop")
        expect(asyncio.Handle, "_run", otherwise=otherwise)


def readers_of(loop: Any, transports: Iterable[asyncio.BaseTransport]) -> Readers:
    found: Readers = {}
    for transport in transports:
        with suppress(AttributeError, KeyError, ValueError, OSError):  # it is closed, relayed or simulated
            descriptor = transport.get_extra_info("socket").fileno()
            if type(transport).__module__ == "uvloop.loop":
                if not transport.is_closing():
                    found[descriptor] = partial(_feed, transport, descriptor)
            elif (handle := loop._selector.get_key(descriptor).data[0]) is not None:
                found[descriptor] = partial(_run, handle)
    return found


def with_data(readers: Readers, wait_ms: int) -> list[int]:
    if not ((readers or wait_ms) and hasattr(select, "poll")):
        return []
    poll = select.poll()
    for descriptor in readers:
        poll.register(descriptor, select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(wait_ms)]


def read_ready(readers: Readers) -> bool:
    """Read the connections that have data. Returns whether there were any."""
    ready = with_data(readers, 0)
    for descriptor in ready:
        readers[descriptor]()
    return bool(ready)


def _run(handle: asyncio.Handle) -> None:
    if not handle.cancelled():
        handle._run()


def _feed(transport: Any, descriptor: int) -> None:
    """The loop itself reports the end of the connection."""
    if transport.is_closing() or not transport.is_reading():
        return
    try:
        if transport.get_extra_info("sslcontext") is None:
            if data := os.read(descriptor, READ_BYTES):
                transport.get_protocol().data_received(data)
        elif hasattr(tls := transport.get_extra_info("uvloop.sslproto"), "get_buffer") and (
            size := os.readv(descriptor, [tls.get_buffer(READ_BYTES)])
        ):
            tls.buffer_updated(size)
    except BlockingIOError:
        pass
    except Exception as error:
        transport.abort()
        if not isinstance(error, OSError):
            raise
