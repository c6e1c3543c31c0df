"""`@only_one("mail/poller")`: a function that runs on one node of the cluster, without a class."""

from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction, signature
from typing import Any

from quorate.registry.records.keys import encode_name

from .blocking import Own
from .functions import loop_class
from .jobs import require_plain
from .singleton import Singleton


def only_one(
    name: object,
) -> Callable[[Callable[[Singleton[Any]], Awaitable[None]] | Callable[[Own], None]], type[Singleton[Any]]]:
    """Run a function on exactly one of the nodes that export it. It is started with the first of them.

        @quorate.only_one("mail/poller")
        async def poll(own: quorate.Singleton) -> None:
            while True:
                await fetch_mail(fence=own.fence)
                await asyncio.sleep(10)

        async with quorate.Node("a@10.0.0.1:9100", ..., exports=[poll]): ...

    A plain `def` function may block. It runs in a child process, which is killed before the lease ends, and its `own` is an `Own`.

    The decorated function is a `Singleton` class of that name, with the function as its `run`. Raises `TypeError`, and `EncodeError` for
    what cannot be a name.
    """
    if name is None or callable(name):
        raise TypeError(f'only_one() takes a name, as in @only_one("mail/poller"), not {name!r:.100}')
    encode_name(name)

    def make(function: Callable[[Any], object]) -> type[Singleton[Any]]:
        if not iscoroutinefunction(function):
            require_plain(function)
            try:
                signature(function, follow_wrapped=False).bind(None)
            except TypeError:
                raise TypeError(f"{function.__qualname__} must take one argument, `own`") from None
        return loop_class(function, name)

    return make
