"""Implements `quorate node`, which runs one node until it gets a signal.

After SIGTERM or `quorate drain`, the node hands everything over to the other nodes and exits with code 0. A second
SIGTERM makes it exit without waiting for that. After Ctrl-C, it exits immediately with code 130, and its singletons
start elsewhere from their last checkpoint. The node's events are printed on stdout, one per line. A node that has left a
second cluster is started again in the same process, and joins the older one.
"""

import asyncio
import contextlib
import signal
from collections.abc import AsyncIterator, Iterator
from dataclasses import replace
from typing import Any, cast

from quorate.cluster_store import Role
from quorate.consensus import StoreError
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.store import SqlStore
from quorate.core import Address, Application, ConfigError, LinkError, NodeLost, NodeUp
from quorate.core.host.real import RealClock
from quorate.core.links.link import UNNEEDED
from quorate.discovery import parse
from quorate.loop import loop_factory
from quorate.monitoring.checks import notify_systemd
from quorate.node import Node
from quorate.presets import preset_named, times_of
from quorate.registry import DrainReport
from quorate.topology import Topology

from .connect import DEFAULT_NAME
from .failures import DONE, INTERRUPTED, CommandFailed
from .imports import load_all, load_before_the_loop
from .node_options import NodeOptions
from .options import split, tags_of
from .output import Events, drain_result

_ANSWER_TURNS = 20  # turns of the event loop, so that the reply to a client is sent before the links close


class Orders:
    """What signals and clients have asked the node to do: drain, stop waiting for the drain, or exit immediately."""

    def __init__(self) -> None:
        self.drain = asyncio.Event()
        self.stop = asyncio.Event()
        self.interrupted = False

    def terminate(self) -> None:
        """Handle SIGTERM: drain, and stop at the second one."""
        if self.drain.is_set():
            self.stop.set()
        self.drain.set()

    def interrupt(self) -> None:
        """Handle SIGINT: stop."""
        self.interrupted = True
        self.stop.set()
        self.drain.set()

    @contextlib.contextmanager
    def from_signals(self) -> Iterator[None]:
        """Handle signals while the body runs. Has no effect on Windows, where event loops do not support it."""
        loop = asyncio.get_running_loop()
        taken = []
        for number, order in ((signal.SIGTERM, self.terminate), (signal.SIGINT, self.interrupt)):
            with contextlib.suppress(NotImplementedError):
                loop.add_signal_handler(number, order)
                taken.append(number)
        try:
            yield
        finally:
            for number in taken:
                loop.remove_signal_handler(number)


def run_node(options: NodeOptions) -> int:
    """Import the user's modules, and then run `serve` on a new event loop."""
    with asyncio.Runner(loop_factory=loop_factory()) as runner:
        asyncio.set_event_loop(runner.get_loop())  # a module may keep what `get_event_loop()` returns
        try:
            load_before_the_loop("--export", options.export or [])
            load_before_the_loop("--application", options.application or [])
            if _names_a_module(options.topology):
                load_before_the_loop("--topology", [options.topology])
            return runner.run(serve(options))
        finally:
            asyncio.set_event_loop(None)


async def serve(options: NodeOptions) -> int:
    """Run a node until a signal or a client stops it, and return the exit code.

    Raises `ConfigError`, `DataDirError`, `ApplicationFailed`, `CommandFailed` (the port is in use, the disk has failed).
    """
    node = _node(options)
    orders = Orders()
    with orders.from_signals():
        while True:
            async with _metrics(node, options.metrics, per_singleton=options.metrics_per_singleton):
                code = await _Serving(node, options, orders).run()
            if not node.yielded or orders.drain.is_set():
                return code
            node = _node(options)


def _node(options: NodeOptions) -> Node:
    tags = tags_of(options.tag)
    name, cookie, discovery = options.name, None, None
    if database_at(options.store) is None:
        name, cookie = DEFAULT_NAME if name is None else name, options.credentials.cookie()
        discovery = parse(options.discover, name=name, cookie=cookie) if options.discover else None
    elif options.discover:
        raise ConfigError("nodes find each other in their database, so leave --discover out")
    elif options.credentials.cookie_file is not None:
        cookie = options.credentials.cookie()
    return Node(
        name,
        cookie=cookie,
        tls=options.credentials.tls(),
        seeds=split(options.seed),
        discovery=discovery,
        voters=_voters(options.voters),
        cluster=split(options.cluster),
        data_dir=options.data_dir,
        role=cast(Role | None, options.role),  # the node checks it
        store=options.store,
        states=options.states,
        exports=load_all("--export", options.export or []),
        applications=[_application(found) for found in load_all("--application", options.application or [])],
        weight=options.weight,
        max_singletons=options.max_singletons,
        roles=split(options.roles),
        zone=options.zone,
        version=options.app_version,
        tags=tags,
        topology=_topology(options.topology),
        listen_host=options.listen_host,
        preset=options.preset,
        links=None if options.relay else replace(times_of(preset_named(options.preset)).links, relay=False),
        watchdog=options.watchdog,
        quick_takeover=options.quick_takeover,
        grace_s=options.grace_s,
        lossless_store=options.lossless_store,
        join_only=options.join_only,
        moved=_moved(options.moved),
    )


@contextlib.asynccontextmanager
async def _metrics(node: Node, at: str | None, *, per_singleton: bool) -> AsyncIterator[None]:
    """Serve the node's metrics at an address, if there is one. Raises `ConfigError`, `CommandFailed`."""
    if at is None:
        if per_singleton:
            raise ConfigError("--metrics-per-singleton needs --metrics HOST:PORT")
        yield
        return
    try:
        address = Address.parse(at)
    except ConfigError as error:
        raise ConfigError(f"--metrics: {error}") from None
    try:
        from prometheus_client import start_http_server

        from quorate.metrics import NodeCollector
    except ImportError as error:
        raise ConfigError(
            f"--metrics needs another package: pip install 'quorate[metrics]' ({error})"
        ) from error
    try:
        server, _ = start_http_server(address.port, address.host)
    except (OSError, UnicodeError) as error:  # the second for some invalid host names
        raise CommandFailed(f"cannot serve metrics at {address}: {error}") from error
    try:
        with NodeCollector(node, per_singleton=per_singleton):
            yield
    finally:
        await asyncio.to_thread(server.shutdown)
        server.server_close()


def _voters(texts: list[str] | None) -> list[str] | int:
    names = split(texts)
    return int(names[0]) if len(names) == 1 and names[0].isdecimal() else names


def _moved(texts: list[str] | None) -> dict[str, str]:
    moved: dict[str, str] = {}
    for text in split(texts):
        old, equals, new = (part.strip() for part in text.partition("="))
        if not equals:
            raise ConfigError(f"--moved: {text!r} is not OLD=NEW, as in a@10.0.0.1:9101=a@10.0.1.1:9101")
        if moved.setdefault(old, new) != new:
            raise ConfigError(f"--moved: {old} has two new names, {moved[old]} and {new}")
    return moved


def _topology(text: str) -> Topology:
    """Return the policy that is named, or import it from `module:name`. Raises `ConfigError`."""
    return Topology.of(load_all("--topology", [text])[0] if _names_a_module(text) else text)


def _names_a_module(topology: str) -> bool:
    return ":" in topology and not topology.startswith("roles:")


def _application(found: Any) -> Application:
    """Return an application, or create one from a class without arguments. Raises `ConfigError`."""
    if isinstance(found, type) and issubclass(found, Application):
        return found()
    if isinstance(found, Application):
        return found
    raise ConfigError(f"--application: {found!r} is not an Application")


class _Serving:
    def __init__(self, node: Node, options: NodeOptions, orders: Orders) -> None:
        self._node = node
        self._options = options
        self._orders = orders
        self._events = Events(options.name or node.name, RealClock(), as_json=options.json)
        self._drain_s = options.drain_s
        self._drained: asyncio.Future[DrainReport] = asyncio.get_running_loop().create_future()
        node.lowlevel.admin.add("drain", self._asked_to_drain, replace=True)

    async def run(self) -> int:
        opening = asyncio.ensure_future(self._node.open())
        try:
            opened = await _first(opening, self._orders.drain.wait())
        except LinkError as error:
            raise CommandFailed(str(error)) from error
        if opened:  # otherwise it has cleaned up itself
            if isinstance(self._node.store, SqlStore):  # its name is complete only now
                self._events = Events(self._node.name, RealClock(), as_json=self._options.json)
            try:
                failure = await self._work()
            finally:
                await self._node.close()
            if failure is not None and not self._node.yielded:
                raise CommandFailed(f"the node has failed: {failure}")
            if failure is not None and not self._orders.drain.is_set():
                self._events.tell(
                    "rejoining", "has left a second cluster: starting again, to join the older one"
                )
                return DONE
        self._events.tell("stopped", "stopped")
        return INTERRUPTED if self._orders.interrupted else DONE

    async def _work(self) -> Exception | None:
        """Report events until the node is drained or has failed. Returns the failure."""
        node, orders, events = self._node, self._orders, self._events
        store = node.store.status()
        if store.engine == "memory":
            about = "its store is in memory"
        elif isinstance(node.store, SqlStore):
            about = f"its store is {node.store.database.where}"
        elif store.voters:
            about = f"voters: {', '.join(store.voters)}"
        else:
            about = "looking for its cluster"
        events.tell("started", f"{node.name} is up; {about}", creation=node.lowlevel.creation)
        subscriptions = [
            node.on_nodes(self._node_event),
            node.store.session.subscribe(self._session_event),
            node.store.subscribe_leader(self._leader_event),
        ]
        for peer in node.nodes():  # links made during the start
            events.tell("node_up", f"linked to {peer}", peer=peer)
        leader = node.store.status().leader
        if leader is not None:
            self._leader_event(leader)
        if node.store.session.valid():
            self._session_event(node.store.session.id, True)
        failing = asyncio.ensure_future(node.failed())
        try:
            with notify_systemd(node):
                failed = await _first(failing, orders.drain.wait())
            if not failed:
                await self._drain()
        finally:
            for subscription in subscriptions:
                subscription.cancel()
            failing.cancel()
        return failing.result() if failing.done() and not failing.cancelled() else None

    async def _drain(self) -> None:
        if self._orders.stop.is_set():
            return
        self._events.tell(
            "draining", "draining: handing everything over (a second SIGTERM exits without waiting)"
        )
        draining = asyncio.ensure_future(self._hand_over())
        try:
            if not await _first(draining, self._orders.stop.wait()):
                return
        except StoreError as error:
            raise CommandFailed(f"stopped without handing over: {error}") from error
        report = draining.result()
        left = [str(name) for name in report.left]
        self._events.tell(
            "drained",
            f"drained: {drain_result(report.handed_over, left)}",
            handed_over=report.handed_over,
            left=left,
        )
        self._drained.set_result(report)
        for _ in range(_ANSWER_TURNS):
            await asyncio.sleep(0)

    async def _hand_over(self) -> DrainReport:
        return await self._node.drain(self._drain_s)

    async def _asked_to_drain(self, deadline_s: Any) -> object:
        """Handle `quorate drain`. The reply is sent when everything is handed over, just before the node exits."""
        if not isinstance(deadline_s, int | float) or deadline_s < 0:
            raise ConfigError(f"the deadline must be a number of seconds, 0 or more, not {deadline_s!r}")
        self._drain_s = float(deadline_s)
        self._orders.drain.set()
        report = await asyncio.shield(self._drained)
        return {"handed_over": report.handed_over, "left": [str(name) for name in report.left], "ends": True}

    def _node_event(self, event: NodeUp | NodeLost) -> None:
        if isinstance(event, NodeUp):
            self._events.tell("node_up", f"linked to {event.node}", peer=event.node)
        elif UNNEEDED in event.reason:  # the reason of the peer is quoted
            self._events.tell("node_down", f"closed the idle link to {event.node}", peer=event.node)
        else:
            self._events.tell("node_down", f"lost the link to {event.node}: {event.reason}", peer=event.node)

    def _session_event(self, session: int, opened: bool) -> None:
        if opened:
            self._events.tell("session_opened", f"session {session} is open", session=session)
        else:
            self._events.tell(
                "session_lost",
                f"session {session} is lost: names and singletons are unavailable",
                session=session,
            )

    def _leader_event(self, leader: str | None) -> None:
        self._events.tell("leader", f"the leader is {leader or 'unknown'}", leader=leader)


async def _first(main: "asyncio.Future[Any]", order: Any) -> bool:
    """Wait for `main` or `order`, whichever is first. Returns True if `main` is done, False if it was cancelled."""
    ordered = asyncio.ensure_future(order)
    try:
        await asyncio.wait({main, ordered}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        ordered.cancel()
        if not main.done():
            main.cancel()
            await asyncio.wait({main})
    if main.cancelled():
        return False
    main.result()
    return True
