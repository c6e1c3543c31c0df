"""Ordered messages between the singleton hosts of all nodes, and the queue that runs their actions one at a time.

Each node has one process for this. Its pid stands for both the node's host and its router. Messages between
two nodes arrive in the order in which they were sent, even if the send queue was full. If a link is lost,
both sides are notified.

Everything that happens to singletons on a node runs inside `submit`, one action after another. All effects of
an action are complete before the next one begins. If an action raises, the others still run.
"""

import logging
from collections import deque
from collections.abc import Callable
from typing import Any, Protocol

from quorate.core import (
    BackgroundTasks,
    Busy,
    Down,
    MonitorRef,
    NodeLost,
    NodeUp,
    Pid,
    ProcessNode,
    QuorateError,
    WhenFull,
    start_proxy,
)
from quorate.core.values.address import has_no_port

from .delivery_machine import Bounce, Envelope, Flushed, Lost
from .messages import Answer, DirectCall, SingletonMessage, pack_content, teach
from .route_machine import RoutedMessage

log = logging.getLogger("quorate.registry")

LINK_S = 5.0  # for a caller's node to make the link for which its replies wait
AVOID_S = 60.0  # by then, a host that leaves has gone
REPLIES = (list, Bounce, Flushed, Lost)  # what hosts send to routers

Message = SingletonMessage | DirectCall | Answer


class Reader(Protocol):
    """Receives the messages and link events of a node."""

    def message_arrived(self, name: bytes, item: object) -> None: ...

    def host_down(self, host: Pid) -> None:
        """This host has become unreachable. Messages that were sent there may be lost."""
        ...

    def not_sent(self, host: Pid, name: bytes) -> None:
        """A message about this singleton is lost, because the host was unreachable already."""
        ...

    def node_up(self, node: str, creation: int) -> None: ...


class SingletonTransport:
    """The transport of one node."""

    def __init__(self, node: ProcessNode, reader: Reader) -> None:
        teach(node.lowlevel.kernel.codec, node.exports)
        self._node = node
        self._kernel = node.lowlevel.kernel
        self._reader = reader
        self._acts: deque[tuple[Callable[..., object], tuple[Any, ...]]] = deque()
        self.acting = False  # an action runs, so later ones wait
        self.handlers: dict[type, Callable[[Any], object]] = {}
        """By type: what handles direct calls and answers, outside `submit`."""
        self._watched: dict[Pid, MonitorRef] = {}
        self._avoided: set[Pid] = set()
        # By node: messages that wait for space in the link's send queue. They may be large states of thousands of
        # singletons. The link itself would be closed if it had to keep so much.
        self._waiting: dict[str, deque[tuple[Pid, Message]]] = {}
        # By node: replies that wait for a link, because perhaps only the caller's node can make it.
        self._unlinked: dict[str, list[tuple[Pid, Message]]] = {}
        self._tasks = BackgroundTasks(node.lowlevel.kernel.loop)
        self.task = self._tasks.start  # for work that has to wait, and reports its result through `submit`
        self._subscription = node.on_nodes(self._node_event)
        process = start_proxy(node.lowlevel.kernel, self.arrived, "singletons")
        self.pid, process.handlers = process.pid, self.handlers

    def submit(self, act: Callable[..., object], *args: Any) -> None:
        """Run `act(*args)` after the present action, and after everything that was submitted before."""
        self._acts.append((act, args))
        if self.acting:
            return
        self.acting = True
        try:
            while self._acts:
                act, args = self._acts.popleft()
                try:
                    act(*args)
                except Exception:
                    log.exception("bug in quorate: %r failed", act)
        finally:
            self.acting = False

    # Messages

    def reachable(self, host: Pid) -> bool:
        """Whether messages to this host can be sent now, or may wait for a link, which is then begun."""
        return host == self.pid or self._node.lowlevel.reaches(host.node, host.creation)

    def linked(self, host: Pid) -> bool:
        """Whether there is a link to this host's node now, and the host does not leave."""
        return host == self.pid or (self._node.is_linked(host.node) and host not in self._avoided)

    def avoid(self, host: Pid) -> None:
        """This host leaves. From now on, the router's messages to it are returned without being sent."""
        self._avoided.add(host)
        self._node.lowlevel.runtime.clock.call_later(AVOID_S, self._avoided.discard, host)

    def peers(self) -> list[Pid]:
        """The hosts to which this one has sent anything over the present links."""
        return list(self._watched)

    def never_links(self, node: str) -> bool:
        """Whether that is another node, and one of the two opens no port."""
        return node != self.pid.node and (has_no_port(node) or has_no_port(self.pid.node))

    def is_full(self, host: Pid) -> bool:
        """Whether messages to this host wait for space in the send queue."""
        return host.node in self._waiting

    def send(self, to: Pid, name: bytes, item: object) -> None:
        """Send a message about a singleton.

        If the link is lost, `host_down` is called; if there can be none, `not_sent`. A reply waits for `LINK_S` until there is a
        link, made by either node. Raises `EncodeError`, and `TooLarge` if the arguments of a call are too large.
        """
        if to == self.pid:
            self.submit(self._reader.message_arrived, name, item)
            return
        if isinstance(item, Envelope):
            item = self._packed(item)
        elif isinstance(item, Bounce):
            item = Bounce(self._packed(item.parcel))
        message = item if isinstance(item, list) else SingletonMessage(name, item)
        if isinstance(item, REPLIES) and (to.node in self._unlinked or not self._node.is_linked(to.node)):
            self._keep(to, message)
        elif type(item) is list and to in self._watched:
            self.post(to, message)
        else:
            self._send(to, message)

    def _keep(self, to: Pid, reply: Message) -> None:
        """Keep a reply until there is a link."""
        self.reachable(to)
        if to.node not in self._unlinked:
            kept: list[tuple[Pid, Message]] = []
            self._unlinked[to.node] = kept
            self._node.lowlevel.runtime.clock.call_later(LINK_S, self._drop, to.node, kept)
        self._unlinked[to.node].append((to, reply))

    def _drop(self, node: str, kept: list[tuple[Pid, Message]]) -> None:
        """No link was made with this node, so these replies are lost."""
        if self._unlinked.get(node) is kept:
            del self._unlinked[node]
            for host in dict.fromkeys(to for to, _ in kept):
                self.submit(self._reader.host_down, host)

    def _send(self, to: Pid, message: Message) -> None:
        if not self._node.lowlevel.reaches(to.node, to.creation):
            self.submit(self._reader.not_sent, to, message[0] if isinstance(message, list) else message.name)
            return
        self.watch(to)
        self.post(to, message)

    def post(self, to: Pid, message: Message) -> None:
        """Send to a host that is watched. Raises as `send` does.

        The sender is this transport, whichever process has caused the message, so that all messages keep their order.
        """
        if self._avoided and to in self._avoided and self._returns(message):
            return
        queue = self._waiting.get(to.node)
        if queue is not None:
            self._kernel.codec.encode_attached([message], [])  # raise `EncodeError` now, not later
            queue.append((to, message))
            return
        try:
            self._kernel.remote.send(to, message, WhenFull.REFUSE, self.pid)
        except Busy:
            self._waiting[to.node] = queue = deque([(to, message)])
            self.task(self._empty(to.node, queue))

    def _returns(self, message: Message) -> bool:
        match message.as_usual() if isinstance(message, DirectCall) else message:
            case SingletonMessage(name=name, item=Envelope(router=self.pid) as envelope):
                self.submit(self._reader.message_arrived, name, Bounce(envelope))
                return True
            case _:
                return False

    def watch(self, host: Pid) -> None:
        """Have `host_down` called when this host becomes unreachable."""
        if host not in self._watched and host != self.pid:
            self._watched[host] = self._node.watch(host, self._down)

    def _packed(self, envelope: Envelope) -> Envelope:
        message = envelope.message
        content = pack_content(self._kernel.codec, message.body)
        if content is message.body:
            return envelope
        packed = RoutedMessage(message.sequence, content, message.call)
        return Envelope(envelope.router, envelope.fence, packed)

    async def _empty(self, node: str, queue: deque[tuple[Pid, Message]]) -> None:
        """Send the waiting messages as space becomes available."""
        while queue:
            await self._kernel.remote.drained(queue[0][0], self.pid)
            try:
                while queue:
                    self._kernel.remote.send(*queue[0], WhenFull.REFUSE, self.pid)
                    queue.popleft()
            except Busy:
                continue
            except QuorateError as error:
                log.error("a singleton message to %s was not sent: %s", node, error)
                queue.popleft()
        if self._waiting.get(node) is queue:
            del self._waiting[node]

    def arrived(self, message: object) -> None:
        """Handle a message from another node."""
        if type(message) is SingletonMessage:
            self.submit(self._reader.message_arrived, message.name, message.item)
        else:
            log.warning("%s dropped a message of an unknown type", self.pid)

    # Links

    def _down(self, down: Down) -> None:
        self._watched.pop(down.pid, None)
        self.submit(self._reader.host_down, down.pid)

    def _node_event(self, event: NodeUp | NodeLost) -> None:
        if isinstance(event, NodeUp):
            for to, reply in self._unlinked.pop(event.node, ()):
                self._send(to, reply)
            self.submit(self._reader.node_up, event.node, event.creation)
        elif event.node in self._waiting:
            self._waiting.pop(event.node).clear()

    async def close(self) -> None:
        """Stop the transport. Messages that still wait are dropped."""
        self._unlinked.clear()
        self._subscription.cancel()
        for ref in self._watched.values():
            self._node.unwatch(ref)
        await self._tasks.close()
        self._node.lowlevel.kernel.stop_process(self.pid, "shutdown")
