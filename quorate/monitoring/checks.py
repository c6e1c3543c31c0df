"""Health checks from outside of a node's event loop: from another thread, and by systemd."""

import asyncio
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager
from typing import TypeVar

from quorate.core import Timer
from quorate.core.host.systemd import ServiceManager
from quorate.node import Node

from .health import Health

T = TypeVar("T")

ANSWER_S = 2.0  # for which another thread waits for the node's event loop
STATUS_S = 10.0  # between reports to systemd, if it has no watchdog for this process


def health(node: Node, *, timeout_s: float = ANSWER_S) -> Health:
    """Return the health of a node, like `Node.health`, but on any thread.

    On another thread than the node's, this waits for the node's event loop. If that does not respond within `timeout_s`
    seconds, the node is not live.
    """
    try:
        loop = node.lowlevel.kernel.loop
    except RuntimeError:
        return Health(live=True, ready=False, why="the node is not open")
    if asyncio._get_running_loop() is loop:
        return node.health()
    try:
        return call_on_loop(loop, node.health, timeout_s)
    except TimeoutError as error:
        return Health(live=False, ready=False, why=str(error))


def call_on_loop(loop: asyncio.AbstractEventLoop, read: Callable[[], T], timeout_s: float) -> T:
    """Call `read` on the loop of another thread, and return its result. Raises `TimeoutError`, also if the loop is closed."""
    answer: Future[T] = Future()

    def call() -> None:
        try:
            answer.set_result(read())
        except Exception as error:  # noqa: BLE001 -- raised in the caller
            answer.set_exception(error)

    try:
        loop.call_soon_threadsafe(call)
    except RuntimeError:
        raise TimeoutError("the node's event loop is closed") from None
    try:
        return answer.result(timeout_s)
    except TimeoutError:
        raise TimeoutError(f"the node's event loop has not responded for {timeout_s:g} s") from None


@contextmanager
def notify_systemd(node: Node) -> Iterator[None]:
    """Report to systemd while the body runs, for a service of `Type=notify`. Use it on the loop of an open node.

    It sends `READY=1` first and `STOPPING=1` last. In between, it shows `Health.why` in `systemctl status`, and feeds
    the watchdog (`WatchdogSec=`) while the node is live. Without systemd, it sends nothing.
    """
    manager = ServiceManager()
    timer: Timer | None = None

    def report() -> None:
        nonlocal timer
        timer = node.lowlevel.runtime.clock.call_later(manager.watchdog_s / 3 or STATUS_S, report)
        found = node.health()
        # One line, because systemd would read another one as an assignment.
        status = "STATUS=" + (" ".join(found.why.split()) or "names and singletons are available")
        manager.tell(*["WATCHDOG=1"] * found.live, status)

    manager.tell("READY=1")
    report()
    try:
        yield
    finally:
        if timer is not None:
            timer.cancel()
        manager.tell("STOPPING=1")
