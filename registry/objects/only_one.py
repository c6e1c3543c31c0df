"""`@only_one("mail/poller")`: a function that runs on one node of the cluster, without a class."""

import asyncio
from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction
from typing import Any

import quorate
from quorate.core import Backoff, current_log, sleep
from quorate.core.children.program import Origin
from quorate.core.runtime.signatures import signature
from quorate.registry.logs import LOGGER
from quorate.registry.records.keys import encode_name

from .functions import Function, class_of, standing_for
from .jobs import require_plain
from .singleton import Singleton

FIRST_DELAY_S, MAX_DELAY_S = 0.1, 30.0  # before a loop that has returned starts again


def only_one(
    name: object,
    *,
    restart: bool | None = None,
) -> "Callable[[Callable[[Singleton[Any]], Awaitable[None]] | Callable[[quorate.Own], None]], type[Singleton[Any]]]":
    """Run a function on exactly one of the nodes that export it. It is started with the first of them.

        @quorate.only_one("mail/poller")
        async def poll(own: quorate.Singleton) -> None:
            while True:
                await fetch_mail(fence=own.fence)
                await asyncio.sleep(10)

        async with quorate.Node("a@10.0.0.1:9100", ..., exports=[poll]): ...

    A plain `def` function may block. It runs in a child process, which is killed before the lease ends, and its `own` is an `Own`.

    If the function raises, it is started again. If it returns, its node stays the owner, and logs a warning; it runs again only
    when its singleton starts again. With `restart=True` it is called again, after 0.1 to 30 s. `restart=False` only turns the
    warning off. The end is not recorded, so the function runs again after each move, failover or deploy. For work that must not be
    repeated, make a checkpoint at its end, and return immediately if `own.state` has it.

    After it was cancelled or its node has died, it waits for one session lifetime before it runs again. `@idempotent`, below this
    decorator, turns that off.

    The name identifies the loop and its checkpoint. The function may be renamed, be moved, or become a job with that `name`.

    The decorated function is a `Singleton` class of that name, with the function as its `run`. Raises `TypeError`, and `EncodeError` for
    what cannot be a name.
    """
    if name is None or callable(name):
        raise TypeError(f'only_one() takes a name, as in @only_one("mail/poller"), not {name!r:.100}')
    if restart is not None and not isinstance(restart, bool):
        raise TypeError(f"restart must be True or False, not {restart!r:.100}")
    encode_name(name)

    def make(function: Callable[[Any], object]) -> type[Singleton[Any]]:
        if not iscoroutinefunction(function):
            require_plain(function)
        try:
            signature(function, follow_wrapped=False).bind(None)
        except TypeError:
            raise TypeError(f"{function.__qualname__} must take one argument, `own`") from None

        async def run(self: Function) -> None:
            await _run(self, restart)

        return class_of(function, name, Origin.here(), run=standing_for(function, run))

    return make


async def _run(server: Function, restart: bool | None) -> None:
    clock, backoff = server._quorate_cell.kernel.clock, Backoff(FIRST_DELAY_S, MAX_DELAY_S)
    task, log = asyncio.current_task(), current_log(LOGGER)
    while True:
        began = clock.monotonic()
        if server._quorate_blocks:
            await server._quorate_in_child().run(None)
        else:
            await server._quorate_function(server)
        if (task is not None and task.cancelling()) or server._quorate_runtime.host().is_deleted:
            return  # it was told to stop
        if not restart:
            break
        if clock.monotonic() - began >= MAX_DELAY_S:
            backoff.reset()
        log.warning(
            "the loop %r has returned, and starts again in %g s", server.name, delay_s := backoff.next_s()
        )
        await sleep(clock, delay_s)
    if restart is None:
        log.warning(
            "the loop %r has returned. This node stays its owner, so it runs nowhere now. Pass restart=True to only_one to "
            "start it again, or restart=False to turn this warning off. In any case it runs again after a move, a failover "
            "or a deploy",
            server.name,
        )
    else:
        log.info("the loop %r has returned. It runs again after a move, a failover or a deploy", server.name)
