"""Implements `quorate runner`, the program of a pool's runner. It imports neither Typer nor Rich, since callers wait for its start.

After SIGTERM, the runner finishes its work and exits. A second SIGTERM ends that work. The last line on stderr says why the runner
has exited. The exit codes are those of `failures.py`, and 4 if it has lost its cluster.

After its work, the runner sends results for up to 60 s. If `DJANGO_SETTINGS_MODULE` is set, it calls `django.setup()`
before it imports the application.
"""

import asyncio
import contextlib
import importlib.util
import inspect
import logging
import os
import signal
import sys
import threading
import traceback
from typing import Any

from quorate.background import importing_for_runner
from quorate.configuration.options import MAKES_NODE
from quorate.configuration.runner import HOST_VARIABLE
from quorate.core import ConfigError
from quorate.core.children.worker import Worker
from quorate.core.runtime.signatures import signature
from quorate.node import Node, runner_node
from quorate.pools import Orders, kept_log, workers
from quorate.pools.keeper import LOST
from quorate.pools.runner import serve

from .failures import DONE, FAILED, UNREACHABLE, complain, exit_code, is_expected
from .imports import load, no_programs, search_here

EXIT_S = 15.0  # for the node to close and the application's threads to end
_MERGED = (
    "original_context",
    "nested_context",
)  # FastAPI merges its lifespans in a closure, with these names


def run(runner: asyncio.Runner, first: Worker | None, target: str, host: str | None) -> int:
    """Continue `runner_start.main`, and return the exit code."""
    try:
        return _run(runner, first, target, host or os.environ.get(HOST_VARIABLE))
    except BaseException as error:
        if not is_expected(error):
            raise
        complain(error)
        return exit_code(error)


def _run(runner: asyncio.Runner, first: Worker | None, target: str, host: str | None) -> int:
    orders = Orders.read(os.environ)
    search_here()
    stuck = _exit_after(orders.boot_s, f"importing {target} has not ended")
    try:
        application = application_node(target)
    except ConfigError as error:
        _exit_after(EXIT_S, "the application's threads have not ended")
        if error.__cause__ is not None:
            traceback.print_exception(error.__cause__, limit=-10)
        raise
    finally:
        stuck.cancel()
    logging.basicConfig(format="%(asctime)s %(levelname)s %(name)s: %(message)s")
    return runner.run(_serve(application, orders, host, first))


def run_child(target: str) -> None:
    """The program of a child that runs the runner's `def` functions."""
    search_here()
    workers.work(lambda: ((node := application_node(target)).exports, node.version))


def application_node(target: str) -> Node:
    """Import `module:name`, and return the node that it is or makes. Raises `ConfigError`."""
    module, _, name = target.partition(":")
    if not (module and name):
        raise ConfigError(f"runner {target}: write it as module:name, for example app:node")
    try:
        with no_programs(), importing_for_runner():
            _set_up_django(target)
            found = load("runner", target)
            if (node := _node_of(found)) is None and _takes_no_arguments(found):
                node = _node_of(found := found())
    except SystemExit as error:
        raise ConfigError(
            f'runner {target}: {module} exits when it is imported. Put its program under `if __name__ == "__main__":`'
        ) from error
    if node is None:
        raise ConfigError(
            f"runner {target}: this is a {type(found).__name__}, which has no node. Name a Node, the result of quorate.start() "
            "or quorate.asgi.lifespan(), a WithNode, or a plain function without arguments that returns one of these"
        )
    node.lowlevel.if_not_open = (
        "a runner of a pool has a node of its own. In `async def` work, quorate.current_runner() returns it; a `def` function "
        "needs quorate.start() or quorate.connect()"
    )
    return node


def _set_up_django(target: str) -> None:
    """Models can be imported only after this, which is otherwise the job of `manage.py` or `wsgi.py`."""
    if os.environ.get("DJANGO_SETTINGS_MODULE") and importlib.util.find_spec("django"):
        try:
            importlib.import_module("django").setup()
        except Exception as error:
            raise ConfigError(
                f"runner {target}: django.setup() failed: {type(error).__name__}: {error}"
            ) from error


def _node_of(found: object) -> Node | None:
    if isinstance(found, Node):
        return found
    candidates: list[Any] = [getattr(getattr(found, "router", None), "lifespan_context", None), found]
    while candidates:
        one = candidates.pop()
        if (make := getattr(one, MAKES_NODE, None)) is not None:
            return _node_of(make())
        if inspect.isfunction(one) and inspect.isfunction(inner := inspect.unwrap(one)):
            parts = inspect.getclosurevars(inner).nonlocals
            candidates += [parts[name] for name in _MERGED if name in parts]
        router = getattr(one, "__self__", None)
        if one == getattr(router, "lifespan_context", None):  # newer releases of FastAPI keep a list
            candidates += getattr(router, "_lifespan_contexts", ())
    return None


def _takes_no_arguments(found: Any) -> bool:
    try:
        signature(found).bind()
    except TypeError, ValueError:
        return False
    return not inspect.iscoroutinefunction(found)


async def _serve(application: Node, orders: Orders, host: str | None, first: Worker | None) -> int:
    drain, task = asyncio.Event(), asyncio.current_task()
    assert task is not None

    def terminate() -> None:
        if drain.is_set():
            _exit_after(EXIT_S, "the runner has not stopped")
            task.cancel()
        drain.set()

    with contextlib.suppress(NotImplementedError):  # on Windows
        asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, terminate)
    try:
        async with await runner_node(application, orders, host) as node:
            sessions: list[object] = [node.store.session.id] if node.store.session.valid() else []
            node.store.session.subscribe(lambda session, _: sessions.append(session))
            log = os.environ.pop(kept_log.VARIABLE, None)
            ending = await serve(node, orders, first=first, drain=drain, log=log)
            failure = FAILED if node.store.session.valid() else LOST if sessions else UNREACHABLE
            _exit_after(EXIT_S, f"{ending.reason}; the runner has not stopped")
    except asyncio.CancelledError:
        if not drain.is_set():
            raise  # Ctrl-C
        _say(f"the runner {orders.id} exits: a second SIGTERM has ended its work")
        return FAILED
    _say(f"the runner {orders.id} exits: {ending.reason}")
    return failure if ending.failed else DONE


def _exit_after(limit_s: float, what: str) -> threading.Timer:
    """End the process unless it ends by itself, or the timer is cancelled. Nobody else may be left to stop this runner."""

    def end() -> None:
        try:
            _say(f"{what} within {limit_s:g} s")
        finally:
            os._exit(FAILED)

    timer = threading.Timer(limit_s, end)
    timer.daemon = True
    timer.start()
    return timer


def _say(text: str) -> None:
    print(f"quorate: {text}", file=sys.stderr, flush=True)
