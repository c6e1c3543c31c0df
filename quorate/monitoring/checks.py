"""Health checks from outside of a node's event loop: from another thread, and by systemd."""

import asyncio
from collections.abc import Iterator
from concurrent.futures import Future
from contextlib import contextmanager

from quorate.core import Timer
from quorate.core.runtime.systemd import ServiceManager
from quorate.node import Node

from .health import Health

ANSWER_S = 2.0  # for which another thread waits for the node's event loop
STATUS_S = 10.0  # between reports to systemd, if it has no watchdog for this process


def health(node: Node, *, timeout_s: float = ANSWER_S) -> Health:
    """Return the health of a node, like `Node.health`, but on any thread.

    On another thread than the node's, this waits for the node's event loop. If that does not respond within `timeout_s`
    seconds, the node is not live.
    """
    try:
        loop = node.kernel.loop
    except RuntimeError:
        return Health(live=True, ready=False, why="the node is not open")
    if asyncio._get_running_loop() is loop:
        return node.health()
    answer: Future[Health] = Future()
    try:
        loop.call_soon_threadsafe(lambda: answer.set_result(node.health()))
        return answer.result(timeout_s)
    except RuntimeError:
        return Health(live=False, ready=False, why="the node's event loop is closed")
    except TimeoutError:
        why = f"the node's event loop has not responded for {timeout_s:g} s"
        return Health(live=False, ready=False, why=why)


@contextmanager
def notify_systemd(node: Node) -> Iterator[None]:
    """Report to systemd while the body runs, for a service of `Type=notify`. Use it on the loop of an open node.

    It sends `READY=1` first and `STOPPING=1` last. In between, it shows `Health.why` in `systemctl status`, and feeds
    the watchdog (`WatchdogSec=`) while the node is live. Without systemd, it sends nothing.
    """
    manager = ServiceManager()
    timer: Timer

    def report() -> None:
        nonlocal timer
        timer = node.runtime.clock.call_later(manager.watchdog_s / 3 or STATUS_S, report)
        found = node.health()
        # One line, because systemd would read another one as an assignment.
        status = "STATUS=" + (" ".join(found.why.split()) or "names and singletons are available")
        manager.tell(*["WATCHDOG=1"] * found.live, status)

    manager.tell("READY=1")
    report()
    try:
        yield
    finally:
        timer.cancel()
        manager.tell("STOPPING=1")
