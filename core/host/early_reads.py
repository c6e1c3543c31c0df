"""Reads connections before their loop gets to them, for a `Hurry`.

No loop has a method for that. If a loop lacks what is used here, or a connection is paused, it is left to the loop.
"""

import asyncio
import logging
import os
import select
import time
from asyncio.proactor_events import BaseProactorEventLoop
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Any

from .internals import expect

log = logging.getLogger("quorate.node")

READ_BYTES = 1 << 16
CARRIER = "quorate.carrier"  # for `get_extra_info`: the transport of the loop below one that wraps it

Readers = dict[int, Callable[[], None]]  # by descriptor


def check_loop(loop: asyncio.AbstractEventLoop) -> None:
    """Warn if its connections cannot be read early."""
    otherwise = "a node may lose its session while the turns of its event loop take over 0.1 s"
    if isinstance(loop, BaseProactorEventLoop):
        log.warning(
            "the event loop is busy. With the default loop of Windows, %s. If that happens, use "
            "asyncio.Runner(loop_factory=asyncio.SelectorEventLoop), or SQLite as the store",
            otherwise,
        )
    elif not any(kind.__module__ == "uvloop.loop" for kind in type(loop).__mro__):
        expect(loop, "_selector", otherwise=otherwise, of="the event loop")
        expect(asyncio.Handle, "_run", otherwise=otherwise)


def readers_of(loop: Any, transports: Iterable[asyncio.BaseTransport]) -> Readers:
    found: Readers = {}
    for outer in transports:
        transport = outer.get_extra_info(CARRIER, outer)
        with suppress(AttributeError, KeyError, ValueError, OSError):  # it is closed, relayed or simulated
            descriptor = transport.get_extra_info("socket").fileno()
            if type(transport).__module__ == "uvloop.loop":
                if not transport.is_closing():
                    found[descriptor] = partial(_feed, transport, descriptor)
            elif (handle := loop._selector.get_key(descriptor).data[0]) is not None:
                found[descriptor] = partial(_run, handle)
    return found


def with_data(readers: Readers, wait_ms: int) -> list[int]:
    if not (readers or wait_ms):
        return []
    if not hasattr(select, "poll"):
        return _with_data_on_windows(readers, wait_ms / 1000)
    poll = select.poll()
    for descriptor in readers:
        poll.register(descriptor, select.POLLIN)
    return [descriptor for descriptor, _ in poll.poll(wait_ms)]


def _with_data_on_windows(readers: Readers, wait_s: float) -> list[int]:
    if not readers:  # `select` refuses to wait for nothing
        time.sleep(wait_s)
        return []
    try:
        return select.select(list(readers), [], [], wait_s)[0]
    except OSError, ValueError:  # one was closed, or there are too many
        return []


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
