"""`@only_one("mail/poller")`: a function that runs on one node of the cluster, without a class."""

from collections.abc import Awaitable, Callable
from inspect import iscoroutinefunction
from typing import Any

from quorate.registry.records.keys import encode_name

from .singleton import Singleton


def only_one(name: object) -> Callable[[Callable[[Singleton[Any]], Awaitable[None]]], type[Singleton[Any]]]:
    """Run a function on exactly one of the nodes that export it. It is started with the first of them.

        @quorate.only_one("mail/poller")
        async def poll(own: quorate.Singleton) -> None:
            while True:
                await fetch_mail(fence=own.fence)
                await asyncio.sleep(10)

        async with quorate.Node("a@10.0.0.1:9100", ..., exports=[poll]): ...

    The decorated function is a `Singleton` class of that name, with the function as its `run`. Raises `TypeError`, and `EncodeError` for
    what cannot be a name.
    """
    if name is None or callable(name):
        raise TypeError(f'only_one() takes a name, as in @only_one("mail/poller"), not {name!r:.100}')
    encode_name(name)

    def make(function: Callable[[Singleton[Any]], Awaitable[None]]) -> type[Singleton[Any]]:
        if not iscoroutinefunction(function):
            raise TypeError(f"{function!r:.100} must be an `async def` function")

        async def run(self: Singleton[Any]) -> None:
            await function(self)

        same = {key: getattr(function, key) for key in ("__module__", "__qualname__", "__doc__")}
        return type(function.__name__, (Singleton,), {**same, "run": run, "_quorate_only_one": name})

    return make
