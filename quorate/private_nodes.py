"""The private nodes of Django's tests, which replace those of `quorate.start` and `quorate.django`.

A test's first call opens a node with a store in memory, and the test's end closes it. The node exports no loops, jobs or pools.
Its threads use the test's connections of the ORM, as those of `LiveServerTestCase` do, so objects see the test's transaction.
"""

import asyncio
import inspect
import logging
import threading
import unittest
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any, TypeVar, cast

from quorate.configuration.options import NodeOptions
from quorate.core import ConfigError, Exports
from quorate.core.host.loop_monitor import frames_of
from quorate.core.host.patches import Patches
from quorate.core.values.exports import declared
from quorate.node import Node
from quorate.pools import Pool, PoolRef
from quorate.registry.records.declarations import given_name

log = logging.getLogger("quorate.node")

T = TypeVar("T")
_KEPT = ("applications", "processes", "roles", "zone", "version", "tags")


class Tests:
    """The beginnings and ends of the tests of this process, from `unittest` and from the plugin for pytest."""

    def __init__(self) -> None:
        self.connections: list[Any] | None = None  # of the thread that runs the tests
        self._discards: list[Callable[[], bool]] = []
        self._warned = False

    def include(self, patches: Patches, discard: Callable[[], bool]) -> None:
        """Call `discard` between tests, until `patches` is undone. It returns whether there was a node."""
        patches.share(self._follow_unittest)
        self._discards.append(discard)
        patches.on_undo(lambda: self._discards.remove(discard))

    def begin(self) -> None:
        """Discards too, or the first test of a class would see more than the others."""
        self.connections = _connections()
        if self.end() and not self._warned:
            self._warned = True
            log.warning(
                "each test begins without entities and singletons, so those that were made before it are gone. Make them in "
                "setUp or in a fixture of the test, and not in setUpTestData"
            )

    def end(self) -> bool:
        had_nodes = [discard() for discard in self._discards]
        return any(had_nodes)

    def _follow_unittest(self, patches: Patches) -> None:
        """Neither `unittest` nor Django has a hook for this."""
        run = unittest.TestCase.run

        def isolated(its_own: Callable[..., Any], test: unittest.TestCase, *args: Any, **kwargs: Any) -> Any:
            self.begin()
            try:
                return its_own(test, *args, **kwargs)
            finally:
                self.end()

        patches.wrap(unittest.TestCase, "run", isolated)
        for frame in frames_of(threading.main_thread().ident or 0):
            if frame.f_code is run.__code__:  # a test has begun already
                frame.f_locals["self"].addCleanup(self.end)


TESTS = Tests()


class PrivateNode(Node):
    """The node of one test, with the classes and labels of these options."""

    def __init__(self, options: NodeOptions) -> None:
        exports = _WithoutJobs()
        for thing in options.get("exports", ()):
            exports.export(thing)
        kept: dict[str, Any] = {name: value for name, value in options.items() if name in _KEPT}
        super().__init__(store="memory", topology="none", tune_gc=False, exports=[exports], **kept)
        self._shared = TESTS.connections or _connections()
        # asgiref needs a single thread. The others are for `asyncio.to_thread`.
        self._for_orm = ThreadPoolExecutor(1, initializer=self._share)
        self._for_others = ThreadPoolExecutor(initializer=self._share)

    async def open(self) -> None:
        from asgiref.sync import AsyncToSync

        for connection in self._shared:
            connection.inc_thread_sharing()
        loop = asyncio.get_running_loop()
        loop.set_default_executor(self._for_others)
        cast(Any, AsyncToSync).loop_thread_executors[loop] = self._for_orm
        await super().open()

    async def close(self) -> None:
        from asgiref.sync import AsyncToSync

        try:
            await super().close()
        finally:
            AsyncToSync.loop_thread_executors.pop(asyncio.get_running_loop(), None)
            self._for_orm.shutdown(wait=False, cancel_futures=True)
            shared, self._shared = self._shared, []
            for connection in shared:
                connection.dec_thread_sharing()

    def pool(self, pool: Pool) -> PoolRef:
        raise ConfigError(
            f"the pool {pool.name!r} does not run in Django's tests, because its runners would use the real databases. "
            "Call the function directly, or patch the code that calls the pool"
        )

    def _share(self) -> None:
        from django.db import connections

        for connection in self._shared:
            connections[connection.alias] = connection


class _WithoutJobs(Exports):
    def export(self, thing: T, name: str | None = None, *, formerly: Iterable[str] = ()) -> T:
        kind = declared(thing)
        is_pool_work = inspect.isfunction(kind) and not inspect.iscoroutinefunction(kind)
        if given_name(kind) is None and not is_pool_work:
            super().export(thing, name, formerly=formerly)
        return thing


def _connections() -> list[Any]:
    from django.db import connections

    return list(connections.all())
