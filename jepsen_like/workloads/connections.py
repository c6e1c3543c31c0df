"""Clients that stay connected to one node, as devices do to a gateway, and dial again when their connection closes.

A connection carries no data. It only tells the gateway's code for how long to run. `sim_test` and the workload `registry`
both use these clients.
"""

import asyncio
import contextvars
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from typing import Any

from quorate.core import Clock, ConfigError, sleep
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, Stream

REDIAL_S = 0.05, 1.0  # the range of a client's wait before it dials again


class Connection:
    """The connection `number`, from 1 on, of the client `key`. It leads to `node`, a short name such as "n1"."""

    def __init__(self, key: str, number: int, node: str) -> None:
        self.key, self.number, self.node = key, number, node
        self._closed = asyncio.Event()
        self._abandoned = False

    def __repr__(self) -> str:
        state = "closed" if self.closed else "half open" if self.half_open else "open"
        return f"<connection {self.number} of {self.key} to {self.node}, {state}>"

    @property
    def closed(self) -> bool:
        """Whether the gateway or the client has closed it, or its node has died."""
        return self._closed.is_set()

    @property
    def half_open(self) -> bool:
        """Whether the client has left it without a word. A real gateway cannot know that, so only fakes and tests may ask."""
        return self._abandoned and not self.closed

    def close(self) -> None:
        """Close the connection. If the client still uses it, it soon dials again."""
        self._closed.set()

    async def wait_closed(self) -> None:
        """Wait until it is `closed`."""
        await self._closed.wait()


Serve = Callable[[Connection], Awaitable[object]]
"""Runs the gateway's code for a connection on its node. May raise `NodeDied` and `NodeIsDown`."""


class Dialer:
    """What the clients of one run share. Create it in the harness, so that no fault of a node stops them."""

    def __init__(
        self, names: Sequence[str], ready: Callable[[str], bool], clock: Clock, random: Stream
    ) -> None:
        self.names, self.clock, self.random = names, clock, random
        self._ready = ready
        self._context = contextvars.copy_context()
        self._tasks: dict[asyncio.Task[None], None] = {}
        self._error: BaseException | None = None

    def choose_node(self, avoid: str | None = None) -> str:
        """Return a node that is ready, and is not `avoid`, as far as there is one."""
        ready = [name for name in self.names if self._ready(name)]
        return self.random.choice([name for name in ready if name != avoid] or ready or self.names)

    def start(self, work: Coroutine[Any, Any, None]) -> None:
        """Run `work` in the harness, until `close`."""
        task = asyncio.create_task(work, name="connected client", context=self._context.copy())
        self._tasks[task] = None
        task.add_done_callback(self._done, context=self._context.copy())

    def close(self) -> None:
        """End all clients. Raises the first error that the code of a connection has raised."""
        for task in self._tasks:
            task.cancel()
        if self._error is not None:
            raise self._error

    def _done(self, task: asyncio.Task[None]) -> None:
        del self._tasks[task]
        if not task.cancelled() and (error := task.exception()) is not None and self._error is None:
            self._error = error


class ConnectedClient:
    """A client that stays connected. `connections` are all that it has dialled, the oldest first."""

    def __init__(self, dialer: Dialer, serve: Serve, key: str, on: str | None = None) -> None:
        self.key = key
        self.connections: list[Connection] = []
        self._dialer = dialer
        self._serve = serve
        self._dial(on or dialer.choose_node())

    @property
    def newest(self) -> Connection:
        """The only connection that the client uses. If it is closed, the client is about to dial again."""
        return self.connections[-1]

    def reconnect(self, *, on: str | None = None, half_open: bool = False) -> None:
        """Leave the newest connection, and at once dial the node `on`, or another that is up.

        With `half_open`, the old connection is not closed, as after a cut: its gateway notices nothing.
        """
        old = self.newest
        self._dial(on or self._dialer.choose_node(avoid=old.node))
        if half_open:
            old._abandoned = True
        else:
            old.close()

    def _dial(self, node: str) -> None:
        if node not in self._dialer.names:
            raise ConfigError(f"there is no node {node!r}, only {', '.join(self._dialer.names)}")
        connection = Connection(self.key, len(self.connections) + 1, node)
        self.connections.append(connection)
        self._dialer.start(self._be_served(connection))
        self._dialer.start(self._dial_after(connection))

    async def _be_served(self, connection: Connection) -> None:
        try:
            await self._serve(connection)
        except NodeDied, NodeIsDown:
            pass
        finally:
            connection.close()

    async def _dial_after(self, connection: Connection) -> None:
        await connection.wait_closed()
        await sleep(self._dialer.clock, self._dialer.random.uniform(*REDIAL_S))
        if connection is self.newest:
            self._dial(self._dialer.choose_node())
