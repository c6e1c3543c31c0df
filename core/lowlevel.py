"""The side of a node that faces the rest of the library: its ports, its kernel, its channels, and the callbacks of its links."""

import contextvars
from collections.abc import Callable, Mapping
from functools import cached_property, partial
from typing import TYPE_CHECKING, Protocol

from .admin.server import AdminServer
from .deadlocks.detector import Detector
from .distribution.remote import RemoteProcesses
from .errors import (
    ConfigError,
    LinkError,
    NoProcess,
)
from .lanes.signal_lane import SignalLane
from .links.connection import Connection
from .links.endpoint import Endpoint
from .links.link import Handler, Peer
from .processes.kernel import Kernel
from .runtime.ports import Runtime
from .runtime.safe_logger import SafeLogger
from .servers.control import ProcessControl
from .servers.server_cell import ServerCell
from .values.address import NodeName
from .values.frames import Channel
from .values.pid import NodeLost, NodeUp, Pid, RemoteName

if TYPE_CHECKING:
    from .children.template import Templates

log = SafeLogger("quorate.node")

NodeEvent = NodeUp | NodeLost


class LinkLayer(Protocol):
    """The part of `Links` that a node uses."""

    async def start(self) -> None: ...

    async def stop(self) -> None: ...

    async def listen(self) -> str: ...

    def send(self, peer: str, channel: Channel, payload: bytes) -> bool: ...

    def connect(self, peer_name: str) -> None: ...

    def relax(self, peer_name: str) -> None: ...

    def reach(self, peer_name: str) -> SignalLane | None: ...

    def forbidden(self, peer_name: str) -> LinkError | None: ...

    def connected(self) -> Mapping[str, Peer]: ...

    def problems(self) -> Mapping[str, LinkError]: ...


class Subscription:
    """A registered callback. After `cancel()`, it is not called again."""

    __slots__ = ("_callback", "_callbacks")

    def __init__(
        self, callbacks: list[Callable[[NodeEvent], object]], callback: Callable[[NodeEvent], object]
    ) -> None:
        self._callbacks = callbacks
        context = contextvars.copy_context()  # not that of the process whose signal closes a link
        self._callback: Callable[[NodeEvent], object] = lambda event: context.copy().run(callback, event)
        callbacks.append(self._callback)

    def cancel(self) -> None:
        if self._callback in self._callbacks:
            self._callbacks.remove(self._callback)


class LowLevel:
    """`node.lowlevel`: what the layers above and below need of a node, and applications do not. It is the node's `LinkListener`."""

    def __init__(self, name: str, runtime: Runtime, creation: int, remote: RemoteProcesses) -> None:
        self.runtime = runtime
        self.creation = creation  # higher at each start of a node with this name
        self.admin = AdminServer(name)
        self.links: LinkLayer | None = None
        self.handlers: dict[Channel, Handler] = {Channel.SIGNALS: remote.received}
        self.if_not_open = "use `async with node:`"  # the advice in the error of `not_open`
        self.deadlocks: Detector  # once the node is open
        self._remote = remote
        self._kernel: Kernel | None = None
        self._on_nodes: list[Callable[[NodeEvent], object]] = []
        self._on_link: list[Callable[[Peer], object]] = []

    @cached_property
    def templates(self) -> "Templates":
        from .children.template import Templates

        return Templates()

    def attach(self, links: LinkLayer) -> None:
        """Set the link layer, whose listener must be this object. The node starts and stops it."""
        if self._kernel is not None:
            raise RuntimeError(f"node {self.admin.name} is already open: attach its links before that")
        self.links = links

    def open(self, kernel: Kernel) -> None:
        """For the node, when it opens."""
        self._kernel = kernel
        self.deadlocks = Detector(kernel, self._remote.calls)

    # Processes

    @property
    def kernel(self) -> Kernel:
        """The node's processes. Raises `RuntimeError` before it is open."""
        if self._kernel is None:
            raise self.not_open()
        return self._kernel

    def not_open(self) -> RuntimeError:
        return RuntimeError(f"node {self.admin.name} is not open: {self.if_not_open}")

    def control(self, pid: Pid) -> ProcessControl:
        """Return the control of a `GenServer` of this node. Raises `NoProcess`."""
        cell = self.kernel.find(pid)
        if not isinstance(cell, ServerCell):
            raise NoProcess(f"there is no GenServer {pid} on {self.admin.name}")
        control = cell.need_control()
        control.kept = True
        return control

    def forward(self, messages: list[object], to: Pid | RemoteName) -> None:
        """Forward messages from `ProcessControl.take_mailbox` to another process, in order. It replies to calls."""
        for message in messages:
            self.kernel.forward(to, message)

    # Links

    def reaches(self, node: str, creation: int) -> bool:
        """Whether signals can be sent to this start of a node. If there is no link, one is made, if possible."""
        return self._remote.reaches(node, creation)

    def link_problem(self, node: str) -> LinkError | None:
        """Why the last dial of a node has failed, if it has."""
        problems = {} if self.links is None else self.links.problems()
        return problems.get(str(NodeName.parse(node, own=True).address)) if problems else None

    def link_forbidden(self, node: str) -> LinkError | None:
        """Why a topology does not allow a link with a node, if that is known."""
        return self._remote.forbidden(node)

    def on_nodes(self, callback: Callable[[NodeEvent], object]) -> Subscription:
        """See `ProcessNode.on_nodes`."""
        return Subscription(self._on_nodes, callback)

    def on_link(self, callback: Callable[[Peer], object]) -> None:
        """Call `callback(peer)` for each new link, before any process hears of it."""
        self._on_link.append(callback)

    def on_channel(self, channel: Channel, handler: Handler) -> None:
        """Call `handler(peer, payload)` for each message on a channel. The node itself handles `SIGNALS`.

        If the handler raises `DecodeError`, the link to that peer is closed and made again. Other exceptions are logged.
        """
        if channel in self.handlers:
            raise ConfigError(f"channel {channel.name} already has a handler")
        self.handlers[channel] = handler

    def send_channel(self, peer: str, channel: Channel, payload: bytes) -> bool:
        """Send one message on a channel. Returns False if there is no link or the send queue is full.

        Raises `TooLarge`.
        """
        return self.links is not None and self.links.send(peer, channel, payload)

    # See `LinkListener`

    def link_up(self, peer: Peer, lane: SignalLane) -> None:
        for callback in self._on_link:
            callback(peer)
        self._remote.link_up(peer, lane, partial(self._announce, NodeUp(peer.name, peer.creation)))

    def link_down(self, peer: Peer, reason: str, unsent: SignalLane | None = None) -> None:
        news = NodeLost(peer.name, peer.creation, reason)
        self._remote.link_down(peer, partial(self._announce, news), unsent)

    def needs(self, peer_name: str) -> bool:
        return self._remote.needs(peer_name)

    def not_reached(self, peer_name: str) -> None:
        self._remote.not_reached(peer_name)

    def client(self, connection: Connection, endpoint: Endpoint) -> bool:
        return self.admin.accept(connection, endpoint)

    def _announce(self, event: NodeEvent) -> None:
        self.kernel.announce(event)
        for callback in list(self._on_nodes):
            try:
                callback(event)
            except Exception:
                log.exception("%s: a callback for %s raised an exception", self.admin.name, event)
