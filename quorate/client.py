"""Uses a cluster from a script, a notebook, or a program without an event loop.

with quorate.connect(["a@10.0.0.1:9101"]) as cluster:
    ledger = cluster.singleton(LEDGER)
    print(ledger.call(Ledger.post, 5))

async with quorate.connect(["a@10.0.0.1:9101"]) as node:
    ledger = await node.singleton(LEDGER)
    print(await ledger.call(Ledger.post, 5))
"""

import asyncio
import os
import threading
from collections.abc import Callable, Coroutine, Sequence
from concurrent.futures import CancelledError
from types import TracebackType
from typing import Any, Concatenate, Generic, ParamSpec, TypeVar, overload

from quorate.core import ConfigError, Entropy, GenServer, RealEntropy, Ref, resolve_cookie
from quorate.core.authentication.cookie import Cookie
from quorate.core.authentication.tls import TLSArgument, resolve_tls
from quorate.registry import Name, Singleton, Topic
from quorate.registry.groups.topic import GroupName

from .loop import loop_factory
from .node import Node
from .presets import Preset

P = ParamSpec("P")
R = TypeVar("R")
S = TypeVar("S", bound=GenServer)
One = TypeVar("One", bound=Singleton[Any])
S_co = TypeVar("S_co", bound=GenServer, covariant=True)


class ClientNode(Node):
    """A node without singletons, which `Node.members` does not list."""

    listed = False


class SyncRef(Generic[S_co]):
    """A reference for code without an event loop. Its calls raise what those of `Ref` raise."""

    def __init__(self, client: "SyncClient", ref: Ref[S_co]) -> None:
        self._client = client
        self._ref = ref

    @overload
    def call(
        self,
        method: Callable[Concatenate[S_co, P], Coroutine[Any, Any, R]],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> R: ...
    @overload
    def call(self, method: Callable[Concatenate[S_co, P], R], /, *args: P.args, **kwargs: P.kwargs) -> R: ...
    def call(self, method: Callable[Concatenate[S_co, P], Any], /, *args: P.args, **kwargs: P.kwargs) -> Any:
        """Call a method and wait for its result. See `Ref.call`."""
        return self._client.run(self._ref.call(method, *args, **kwargs))

    def cast(
        self, method: Callable[Concatenate[S_co, P], object], /, *args: P.args, **kwargs: P.kwargs
    ) -> None:
        """Call a method without waiting for it. See `Ref.cast`."""

        async def cast() -> None:
            self._ref.cast(method, *args, **kwargs)

        self._client.run(cast())

    def within(self, timeout_s: float | None) -> "SyncRef[S_co]":
        """The same reference with another timeout for its calls, in seconds. None: no timeout."""
        return SyncRef(self._client, self._ref.within(timeout_s))


class LoopThread:
    """An event loop in a thread of its own. It does not exist in forked processes."""

    def __init__(self) -> None:
        self._loop = (loop_factory() or asyncio.new_event_loop)()
        self._process = os.getpid()
        self._ended = False
        self._lock = threading.Lock()  # so that nothing is submitted after the end
        self._thread = threading.Thread(target=self._loop.run_forever, name="quorate client", daemon=True)
        self._thread.start()

    def forked(self) -> bool:
        """Whether this is another process than that of the thread."""
        return os.getpid() != self._process

    def run(self, work: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine and return its result. Raises `RuntimeError` if the thread has ended, or ends meanwhile."""
        if self.forked():
            work.close()
            raise RuntimeError(
                "this process was forked after quorate.connect(), and only its parent can use that connection. Nothing was "
                "sent. Call quorate.connect() in each process, after the fork"
            )
        with self._lock:
            if self._ended:
                work.close()
                raise RuntimeError(
                    "this connection is closed, so nothing was sent: call quorate.connect() again"
                )
            future = asyncio.run_coroutine_threadsafe(work, self._loop)
        try:
            return future.result()
        except CancelledError:
            if not self._ended:
                raise
            raise RuntimeError(
                "the connection was closed during this call, so its outcome is unknown: let calls return before the `with` block ends"
            ) from None

    def end(self) -> None:
        """Cancel what still runs, and end the thread."""
        with self._lock:
            self._ended = True
            ended = asyncio.run_coroutine_threadsafe(_cancel_others(), self._loop)
        ended.result()
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


async def _cancel_others() -> None:
    """Cancel all other tasks of this event loop, and wait for their end."""
    others = asyncio.all_tasks() - {asyncio.current_task()}
    for task in others:
        task.cancel()
    await asyncio.gather(*others, return_exceptions=True)


class SyncClient:
    """A connection for code without an event loop. Any thread may use it. Its node runs in a thread of its own.

    After the `with` block, and in processes that were forked in it, calls raise `RuntimeError`.
    """

    def __init__(self, node: Node, thread: LoopThread) -> None:
        self.node = node
        self._thread = thread

    def run(self, work: Coroutine[Any, Any, R]) -> R:
        """Run a coroutine on the event loop of the node, for example `client.run(client.node.registry.names())`."""
        return self._thread.run(work)

    def singleton(self, name: Name[One]) -> SyncRef[One]:
        """Find a singleton, or have it started. See `Node.singleton`."""
        return SyncRef(self, self.run(self.node.singleton(name)))

    def whereis(self, name: Name[S]) -> SyncRef[S] | None:
        """Find the process with a registered name. See `Registry.whereis`."""
        ref = self.run(self.node.registry.whereis(name))
        return None if ref is None else SyncRef(self, ref)

    def named(self, name: Name[S]) -> SyncRef[S]:
        """Return a reference that follows the owner of a name. See `Registry.named`."""
        return SyncRef(self, self.node.named(name))

    def publish(self, group: Topic[R] | GroupName, message: R) -> int:
        """Send a message to the present members of a group. Returns their number. See `Groups.publish_patiently`."""

        async def publish() -> int:
            await self.node.groups.sync()
            return await self.node.groups.publish_patiently(group, message)

        return self.run(publish())


class Connection:
    """What `connect` returns: a context manager, for `with` and for `async with`. Use it once."""

    def __init__(self, make: Callable[[], Node], ready_s: float) -> None:
        self._make = make
        self._ready_s = ready_s
        self._node: Node | None = None
        self._thread: LoopThread | None = None

    async def __aenter__(self) -> Node:
        if self._node is not None:
            raise RuntimeError("this connection was used before: call connect() again")
        self._node = self._make()
        await self._node.open()
        try:
            await self._node.ready(timeout_s=self._ready_s)
        except BaseException:
            await self._node.close()
            raise
        return self._node

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._node is not None
        await self._node.close()

    def __enter__(self) -> SyncClient:
        self._thread = LoopThread()
        try:
            return SyncClient(self._thread.run(self.__aenter__()), self._thread)
        except BaseException:
            self._thread.end()
            raise

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._thread is not None
        if self._thread.forked():
            return  # the connection is that of the other process
        try:
            self._thread.run(self.__aexit__(kind, error, trace))
        finally:
            self._thread.end()


def connect(
    cluster: Sequence[str],
    *,
    cookie: Cookie | None = None,
    tls: TLSArgument = None,
    exports: Sequence[Any] = (),
    roles: Sequence[str] = (),
    preset: Preset | str = Preset.LAN,
    ready_s: float = 30.0,
    tune_gc: bool = True,
) -> Connection:
    """Connect to a cluster, to call its singletons and named processes.

    `cluster` has the names or addresses of some of its nodes. Without a `cookie`, the one of the `quorate` command is used: `QUORATE_COOKIE`, or
    `~/.quorate.cookie`. `exports` are the types of messages and results. `preset` is that of the cluster. For
    `tune_gc` and `tls`, see `Node`. Without `tls`, the files in `QUORATE_TLS_CERT`, `QUORATE_TLS_KEY` and `QUORATE_TLS_CA`
    are used, if they are set. The certificate must name `client-*@127.0.0.1`, as that of `quorate certs make client` does.
    Members with `Topology.by_role` accept the client only if one of its `roles` is in a pair with one of theirs.

    `async with` gives a `Node`, and `with` a `SyncClient`. The node runs no singletons, and needs no port that others can
    reach. Entering raises `NoQuorum` after `ready_s` seconds, `CookieMismatch`, `TLSMismatch` and `ConfigError`.
    """
    if not cluster or isinstance(cluster, str):
        raise ConfigError(f"cluster must be a list with the names of some nodes, not {cluster!r}")
    entropy: Entropy = RealEntropy()
    secret = cookie or resolve_cookie(cookie_file=None, env=os.environ, entropy=entropy)
    name = f"client-{entropy.token(6).hex()}@127.0.0.1"
    return Connection(
        lambda: ClientNode(
            name,
            cookie=secret,
            tls=tls or resolve_tls(env=os.environ),
            cluster=cluster,
            exports=exports,
            roles=roles,
            preset=preset,
            weight=0,
            tune_gc=tune_gc,
        ),
        ready_s,
    )
