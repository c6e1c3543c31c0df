"""Imports the classes of `--export module:Class` and `--application module:Class`."""

import asyncio
import contextlib
import importlib
import inspect
import os
import sys
import threading
from collections.abc import Iterator
from typing import Any

from quorate.core import ConfigError


def load_all(option: str, texts: list[str]) -> list[Any]:
    """Import all `module:Class` in `texts`, also from the current directory. Raises `ConfigError`."""
    if texts:
        search_here()
    return [load(option, text) for text in texts]


def load_before_the_loop(option: str, texts: list[str]) -> None:
    """Import the modules in `texts` while no event loop runs, as Python does. Raises `ConfigError`."""
    with no_programs():
        load_all(option, texts)


@contextlib.contextmanager
def no_programs() -> Iterator[None]:
    """Refuse `asyncio.run` and `quorate.run` in this thread: an unguarded program would run in place of the node."""
    run, importer = asyncio.Runner.run, threading.current_thread()

    def refuse(self: asyncio.Runner, coro: Any, **options: Any) -> Any:
        if threading.current_thread() is not importer:
            return run(self, coro, **options)
        for one in (*inspect.getcoroutinelocals(coro).values(), coro):  # `quorate.run` wraps the user's
            if inspect.iscoroutine(one):
                one.close()
        raise RuntimeError("it runs an event loop when it is imported")

    runner: Any = asyncio.Runner
    runner.run = refuse
    try:
        yield
    finally:
        runner.run = run


def search_here() -> None:
    """Let imports find the modules in the current directory."""
    here = os.getcwd()
    if here not in sys.path:
        sys.path.insert(0, here)


def load(option: str, text: str) -> Any:
    """Import one `module:Class`. Raises `ConfigError`."""
    module_name, colon, path = text.partition(":")
    if not (module_name and colon and path):
        raise ConfigError(f"{option} {text}: write it as module:Class, for example shop.ledger:Ledger")
    try:
        found: Any = importlib.import_module(module_name)
    except ModuleNotFoundError as error:
        if error.name is not None and (module_name == error.name or module_name.startswith(error.name + ".")):
            raise ConfigError(
                f"{option} {text}: there is no module {module_name!r} in this directory or among the installed packages"
            ) from error
        raise ConfigError(
            f"{option} {text}: {module_name} needs a module that is missing: {error}"
        ) from error
    except Exception as error:
        failed = f"{option} {text}: importing {module_name} failed: {type(error).__name__}: {error}"
        if isinstance(error, RuntimeError) and "event loop" in str(error):  # it calls asyncio.run
            failed += (
                f'. {module_name} is a program: put the line that runs it under `if __name__ == "__main__":`'
            )
        raise ConfigError(failed) from error
    for part in path.split("."):
        try:
            found = getattr(found, part)
        except AttributeError:
            raise ConfigError(f"{option} {text}: {module_name} has no {path!r}") from None
    return found
