"""The clients of a `sim_test`: they run operations on the nodes, and record them in the history.

    async def deposit(node: quorate.Node, amount: int) -> int:
        bank = await node.singleton(BANK)
        return await bank.call(Bank.deposit, amount)

    await clients.repeat(lambda: clients.call(deposit, 10))

An operation is an `async def` that gets a node. It runs as part of that node's process, so it is paused and killed with it.
Its arguments and its result must be JSON values. It should make at most one call that has an effect, because an error
such as `NoQuorum` counts as proof that the whole operation had none.
"""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, Protocol

from quorate.core import ConfigError
from quorate.jepsen_like.history import History, Op
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Simulation, Stream
from quorate.jepsen_like.workloads import Outcome
from quorate.jepsen_like.workloads.connections import ConnectedClient, Connection, Dialer
from quorate.node import Node

from .outcomes import Explain, explain_error, outcome_of

Operation = Callable[..., Awaitable[Any]]
Handler = Callable[[Node, Connection], Awaitable[object]]

RETRY_S = 0.1


class Nodes(Protocol):
    """What clients need to know of a cluster, simulated or real."""

    @property
    def now(self) -> float: ...

    @property
    def names(self) -> Sequence[str]: ...

    def ready(self, name: str, /) -> bool: ...

    async def run_for(self, seconds: float, /) -> None: ...


class BaseClients(ABC):
    """What the clients of a simulation and of real processes have in common."""

    def __init__(self, nodes: Nodes, history: History, random: Stream) -> None:
        self.random = random
        self._nodes = nodes
        self._history = history
        self._idle: list[int] = []  # processes of the history that may invoke again

    async def call(
        self, operation: Operation, *args: Any, key: str | None = None, on: str | None = None
    ) -> Op:
        """Run `operation(node, *args)` once, on the node `on` or on any that is ready. Returns the completion.

        Its `type` is "ok" and its `value` the result; or "fail" if nothing happened; or "info" if the outcome is unknown,
        as after a timeout or the death of the node. Errors that no fault explains are raised. In the history, f is the name
        of the function, and the value its argument (a list, if there are several). `key` names the object, for checkers.
        """
        nodes, history = self._nodes, self._history
        name = on or await self._any_node()
        process = self._idle.pop() if self._idle else history.new_process()
        value = args[0] if len(args) == 1 else args or None
        invoked = history.invoke(nodes.now, process, operation.__name__, key, value)
        try:
            type_, result = await self._run(name, operation, args)
        except NodeIsDown:
            type_, result = "fail", {"error": "NodeIsDown"}
        except NodeDied:
            type_, result = "info", {"error": "NodeDied"}
        if type_ != "info":
            self._idle.append(process)
        return history.complete(nodes.now, invoked, type_, result)

    async def insist(
        self,
        operation: Operation,
        *args: Any,
        key: str | None = None,
        on: str | None = None,
        timeout_s: float = 60.0,
    ) -> Any:
        """Repeat `call` until it is "ok", and return the result. Raises `TimeoutError`.

        The operation may take effect more than once, so use this for reads and for idempotent writes.
        """
        until_s = self._nodes.now + timeout_s
        while (done := await self.call(operation, *args, key=key, on=on)).type != "ok":
            if self._nodes.now >= until_s:
                raise TimeoutError(f"{done.f} did not succeed within {timeout_s:g} s: {done.value['error']}")
            await self._nodes.run_for(RETRY_S)
        return done.value

    async def _any_node(self) -> str:
        """Return a ready node. If there is none, return one that is not, after a pause."""
        ready = [name for name in self._nodes.names if self._nodes.ready(name)]
        if not ready:
            await self._nodes.run_for(RETRY_S)
        return self.random.choice(ready or self._nodes.names)

    @abstractmethod
    async def _run(self, name: str, operation: Operation, args: tuple[Any, ...]) -> Outcome:
        """Run an operation in the process of a node. Raises `NodeIsDown` and `NodeDied`."""


class Clients(BaseClients):
    """The clients of one simulation. `random` follows from its seed. `repeat` ends at the simulated time `until_s`.

    While `is_deploying()`, it goes on beyond that time.
    """

    def __init__(
        self,
        sim: Simulation,
        history: History,
        until_s: float,
        explain: Explain = explain_error,
        is_deploying: Callable[[], bool] = lambda: False,
    ) -> None:
        super().__init__(sim, history, sim.tape.stream("clients"))
        self._sim = sim
        self._until_s = until_s
        self._explain = explain
        self._is_deploying = is_deploying
        self._dialer = Dialer(sim.names, sim.ready, sim.clock, sim.tape.stream("connections"))

    async def repeat(
        self, step: Callable[[], Awaitable[object]], *, count: int = 3, every_s: float = 0.5
    ) -> None:
        """Run `count` concurrent loops of `await step()`, until the test's `time_s` and its deploy are over.

        Each loop pauses between its steps, for `every_s` seconds on average. Raises what a step raises.
        """

        async def loop() -> None:
            while self._goes_on():
                await step()
                await self._sim.run_for(self.random.uniform(0.0, 2.0 * every_s))

        tasks = [asyncio.create_task(loop(), name=f"client {number}") for number in range(count)]
        try:
            await asyncio.gather(*tasks)
        finally:
            for task in tasks:
                task.cancel()

    def connect(
        self, handler: Handler, key: str, *, on: str | None = None, drop_every_s: float | None = 10.0
    ) -> ConnectedClient:
        """Start a client that stays connected until the test ends. It first dials the node `on`, or any that is up.

        For each connection, `await handler(node, connection)` runs in the node's process. The connection closes when the
        handler ends or the node dies, and the client then dials again within a second. An error of the cluster only ends
        the handler. Any other fails the test. `key` names the client.

        For as long as `repeat` would run, the client also drops its connection and dials elsewhere, every `drop_every_s`
        seconds on average, or never if that is None. It leaves half of those connections half open.
        """
        if not callable(handler):
            if inspect.iscoroutine(handler):
                handler.close()
            raise ConfigError(f"connect takes an `async def handler(node, connection)`, not {handler!r:.80}")
        if drop_every_s is not None and not drop_every_s > 0:
            raise ConfigError(f"drop_every_s must be positive, or None for never, not {drop_every_s!r}")

        async def serve(connection: Connection) -> None:
            about = {"number": connection.number, "node": connection.node}
            self._history.note(self._sim.now, "connections", "dial", key, about)
            await self._run(connection.node, handler, (connection,))

        client = ConnectedClient(self._dialer, serve, key, on)
        if drop_every_s is not None:
            self._dialer.start(self._drop_at_times(client, drop_every_s))
        return client

    def close(self) -> None:
        """End the clients of `connect`, as `sim_test` does after the test. Raises the first unexplained error of a handler."""
        self._dialer.close()

    async def _drop_at_times(self, client: ConnectedClient, every_s: float) -> None:
        random = self._dialer.random
        while True:
            await self._sim.run_for(random.uniform(0.0, 2.0 * every_s))
            if not self._goes_on():
                return
            client.reconnect(half_open=random.chance(0.5))

    def _goes_on(self) -> bool:
        return self._sim.now < self._until_s or self._is_deploying()

    async def _run(self, name: str, operation: Operation, args: tuple[Any, ...]) -> Outcome:
        node = self._sim.node(name)

        async def run() -> Outcome:
            return await outcome_of(operation(node, *args), self._explain)

        return await self._sim.start(name, run())
