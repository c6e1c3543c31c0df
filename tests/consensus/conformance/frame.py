"""The frame of the conformance suite: what an engine has to provide, and how cases are declared and run.

An engine takes part with an `Engine` whose `start` opens a `Cluster`::

    async with engine.start(3) as cluster:
        cluster.stores           # three running nodes of one cluster

A cluster implements `pass_time`, and those of `cut`/`heal`, `suspend`/`resume`, `crash`/`restart` that its engine lists
in `can`. Cases that need more are left out for it. Operations are awaited through `do`, which lets time pass meanwhile,
so that both real clocks and clocks moved by hand work.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from typing import Any, TypeVar

from quorate.consensus.store import Store, Timing

T = TypeVar("T")

CUT = "cut"  # a node can be disconnected from all others, and connected again
SUSPEND = "suspend"  # a node can be prevented from sending keepalives
RESTART = "restart"  # a node can be killed, and started again with what is on its disk


class Cluster(ABC):
    """A running cluster of one engine."""

    timing: Timing
    stores: list[Any]
    step_s = 0.01  # the step of time in `do` and `until`
    nodes_vote = True  # otherwise, the voters are servers that run elsewhere

    @abstractmethod
    async def pass_time(self, seconds: float) -> None:
        """Let this much time pass on every node, with turns of the loop."""

    async def cut(self, store: Store) -> None:
        """Disconnect the store's node from all others, in both directions."""
        raise NotImplementedError

    async def heal(self, store: Store) -> None:
        """Connect the node again."""
        raise NotImplementedError

    async def suspend(self, store: Store) -> None:
        """Prevent the node from sending keepalives and from opening sessions."""
        raise NotImplementedError

    async def resume(self, store: Store) -> None:
        raise NotImplementedError

    async def crash(self, store: Store) -> None:
        """Kill the store's node. It stops immediately and notifies nothing."""
        raise NotImplementedError

    async def restart(self, store: Store) -> Store:
        """Start the node of a crashed store again. The new store replaces the old one in `stores`."""
        raise NotImplementedError

    async def do(self, operation: Awaitable[T], *, within_s: float = 60.0) -> T:
        """Await an operation while time passes. Fails if it takes longer than `within_s`."""
        task = asyncio.ensure_future(operation)
        try:
            await self.until(task.done, within_s=within_s)
        finally:
            if not task.done():
                task.cancel()
        return await task

    async def until(self, condition: Callable[[], object], *, within_s: float = 30.0) -> None:
        """Let time pass until the condition holds. Fails if this takes longer than `within_s`."""
        passed_s = 0.0
        while not condition():
            assert passed_s < within_s, "what was waited for did not happen"
            await self.pass_time(self.step_s)
            passed_s += self.step_s

    async def ready(self) -> None:
        """Wait until every node has a session, one of them leads, and all know of a leader."""
        await self.until(lambda: all(store.session.valid() for store in self.stores))
        await self.until(lambda: sum(store.leads() for store in self.stores) == 1)
        await self.until(lambda: all(store.status().leader is not None for store in self.stores))

    def leader(self) -> Store:
        (leader,) = [store for store in self.stores if store.leads()]
        return leader  # type: ignore[no-any-return]

    def followers(self) -> list[Store]:
        return [store for store in self.stores if not store.leads()]


@dataclass(frozen=True)
class Engine:
    """How to start clusters of one engine, and what they support."""

    name: str
    start: Callable[[int], AbstractAsyncContextManager[Cluster]]
    can: frozenset[str] = field(default_factory=frozenset)


@dataclass(frozen=True)
class Case:
    """One statement of the port, as a test on a cluster with a given number of nodes."""

    check: Callable[[Cluster], Coroutine[Any, Any, None]]
    nodes: int
    needs: frozenset[str]

    @property
    def name(self) -> str:
        return self.check.__name__

    def suits(self, engine: Engine) -> bool:
        return self.needs <= engine.can

    async def run(self, engine: Engine) -> None:
        async with engine.start(self.nodes) as cluster:
            await cluster.ready()
            await self.check(cluster)


CASES: list[Case] = []


def case(
    *needs: str, nodes: int = 1
) -> Callable[
    [Callable[[Cluster], Coroutine[Any, Any, None]]], Callable[[Cluster], Coroutine[Any, Any, None]]
]:
    """Declare a case. Its name is the statement that it tests."""

    def declare(
        check: Callable[[Cluster], Coroutine[Any, Any, None]],
    ) -> Callable[[Cluster], Coroutine[Any, Any, None]]:
        CASES.append(Case(check, nodes, frozenset(needs)))
        return check

    return declare
