"""Sends signals to processes of other nodes, and handles lost links. `incoming.py` handles the signals that arrive.

For each linked peer, this module keeps the links and monitors between processes of the two nodes, and the pending calls.
They belong to one connection and end with it, so nothing from an old connection arrives after a new one was made.

When a connection is lost, linked processes get an exit signal and monitors a `Down`, both with "noconnection". Pending
calls fail with `NodeDown`. The processes on the other node may still be running. There may be very many notifications,
so they are sent in slices, between which the node does other work. Later events of the same peer, such as a new
connection and its signals, wait until all of them are sent (`aftermath.py`).

A signal to a node that is not linked makes the link layer dial it, and waits for the link. If there can be none, it is as
if the connection was lost.

A signal never reaches a process of an earlier or later start of the node that it was sent to.
"""

import asyncio
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from typing import Any

from quorate.core.errors import EncodeError, LinkError, NodeDown, NotConnected
from quorate.core.goals import reachable
from quorate.core.lanes.signal_lane import AwaitedLane, SignalLane, queued_bytes_of
from quorate.core.links.link import Peer
from quorate.core.processes.calls import Caller, DownCallback, Origin, PendingCall, Request, no_process
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.ports import Entropy
from quorate.core.scheduling.call_context import CURRENT_PID, current_sender
from quorate.core.scheduling.tracing import portable
from quorate.core.values.frames import WhenFull
from quorate.core.values.pid import NOCONNECTION, NOPROC, Alias, Down, MonitorRef, Pid, RemoteName

from . import signals
from .aftermath import Aftermaths
from .incoming import Incoming, Starter
from .peer_state import PeerState, suspend
from .pending_calls import PendingCalls
from .remote_reply import RemoteReply
from .signals import CALL, SEND

REPLY_DIALS_LIMIT = 128  # nodes that are being dialled only because a peer wants replies sent there


class RemoteProcesses:
    """The implementation of `Remote`. Each node has one."""

    def __init__(self, entropy: Entropy) -> None:
        self.kernel: Kernel
        self.incoming: Incoming
        self.start_exported: Starter
        self.reach: Callable[[str], SignalLane | None] = lambda _: None  # see `Links.reach`
        self.forbidden: Callable[[str], LinkError | None] = lambda _: None  # see `Links.forbidden`
        self.peers: dict[str, PeerState] = {}
        self.calls = PendingCalls(entropy)
        self._reply_dials: list[PeerState] = []
        self._aftermaths = Aftermaths(lambda steps: self.kernel.in_slices(steps))

    def open(self, kernel: Kernel, start_exported: Starter) -> None:
        """Called by the node before everything else."""
        self.kernel, self.start_exported = kernel, start_exported
        self.incoming = Incoming(self)

    # -- the links -----------------------------------------------------------------------------------------

    def link_up(self, peer: Peer, lane: SignalLane, on_reported: Callable[[], object]) -> None:
        """A link was made. `on_reported` notifies the rest of the node, after all earlier events of this peer."""
        self._aftermaths.linked(peer.name, lane)
        self._aftermaths.handle(peer.name, partial(self._link_up, peer, lane, on_reported))

    def link_down(
        self, peer: Peer, on_reported: Callable[[], object], unsent: SignalLane | None = None
    ) -> None:
        """A link was lost. Reports it to all processes concerned, then calls `on_reported`. Ignores links already replaced.

        If there is an `unsent` lane, it is lost only to those who wait for `on_reported`: see `LinkListener`.
        """
        self._aftermaths.handle(peer.name, partial(self._link_down, peer, on_reported, unsent))

    def needs(self, name: str) -> bool:
        """Whether processes of this node use the link to this node."""
        peer = self.peers.get(name)
        return name in self._aftermaths.peers or (peer is not None and peer.in_use())

    def not_reached(self, name: str) -> None:
        """No link to this node could be made for the signals that wait for one."""
        self._aftermaths.handle(name, partial(self._not_reached, name))

    def received(self, peer: Peer, frame: bytes) -> None:
        """Handle a frame from a peer. An invalid frame closes the link."""
        if peer.name in self._aftermaths.peers:
            self._aftermaths.hold(peer, frame, self.incoming.handle)
        elif (rest := self.incoming.handle(peer, frame)) is not None:
            self._aftermaths.begin(peer.name, rest, self.peers[peer.name].lane)

    def _link_up(self, peer: Peer, lane: SignalLane, on_reported: Callable[[], object]) -> None:
        state = self.peers.get(peer.name)
        if state is None:
            state = self.peers[peer.name] = PeerState(peer.name, lane)
        elif state.creation != peer.creation:
            self._restarted(state, NOPROC if state.creation < peer.creation else NOCONNECTION)
        state.linked(peer, lane)
        self.kernel.signal(on_reported)

    def _restarted(self, peer: PeerState, reason: str) -> None:
        """Signals wait for a link to this peer, but its creation is another one than was expected."""
        for ours, theirs in peer.links:
            here = Pid(self.kernel.name, self.kernel.creation, ours)
            self.kernel.signal(self.kernel.emit_exit, peer.pid(theirs), here, reason, True)
        peer.links.clear()

    def _link_down(
        self, lost: Peer, on_reported: Callable[[], object], unsent: SignalLane | None
    ) -> Iterator[None] | None:
        peer = self.peers.get(lost.name)
        if peer is None or peer.link_number != lost.link_number:
            return None
        if unsent is not None:
            peer.link_number, peer.lane = 0, unsent
            self.kernel.signal(on_reported)
            return None
        self.peers.pop(lost.name).over = True
        return self._report_lost_link(peer, on_reported)

    def _not_reached(self, name: str) -> Iterator[None] | None:
        peer = self.peers.get(name)
        if peer is None or peer.link_number:
            return None
        self.peers.pop(name).over = True
        return self._report_lost_link(peer, lambda: None)

    def _report_lost_link(self, peer: PeerState, on_reported: Callable[[], object]) -> Iterator[None]:
        """Report a lost link to every process, monitor and call that used it, one per step."""
        for ours, theirs in peer.links:
            here = Pid(self.kernel.name, self.kernel.creation, ours)
            self.kernel.signal(self.kernel.emit_exit, peer.pid(theirs), here, NOCONNECTION, True)
            yield
        monitored_by, peer.monitored_by = peer.monitored_by, {}
        for number, cell in monitored_by.items():
            if cell.monitored_by is not None:
                cell.monitored_by.pop(peer.monitor_ref(number), None)
            yield
        for ref, target, on_down, _ in peer.monitors.values():
            reachable("calls: a lost link fires a monitor")
            self.kernel.signal(on_down, Down(ref, target, NOCONNECTION))
            yield
        for reply_id in list(peer.calls):  # a copy, because some may time out meanwhile
            call = self.calls.take(reply_id)
            if call is not None and not peer.link_number:
                call.fail(self._not_linked(peer.name))
            elif call is not None:
                reachable("calls: a lost link leaves a call in doubt")
                call.fail(
                    NodeDown(
                        f"the link to {peer.name} was lost during the call of {call.method}, so the outcome is unknown"
                    )
                )
            yield
        self.kernel.signal(on_reported)

    # -- outgoing signals, for the kernel (see `Remote`) ---------------------------------------------------

    def send(
        self,
        to: Pid | RemoteName | Alias,
        message: object,
        when_full: WhenFull = WhenFull.WAIT,
        sender: Pid | None = None,
    ) -> None:
        peer = self.peers.get(to.node) or self._begin(to.node)
        if peer is None:
            return
        receiver = None
        if type(to) is Pid:
            receiver = to.serial
            fields = [SEND, receiver, to.creation, message]
        elif isinstance(to, Alias):
            fields = [signals.SEND_ALIAS, to.id, to.creation, message]
        else:
            assert isinstance(to, RemoteName)
            fields = [signals.SEND_NAME, to.name, message]
        attachments: list[bytes] = []
        try:
            payload = self.kernel.codec.encode_attached(fields, attachments, "message", (message,))
        except EncodeError:
            self.kernel.codec.encode(message)  # its error names the part of the message
            raise
        if isinstance(to, RemoteName) or to.creation == peer.creation or self._expected(peer, to.creation):
            sender = sender or CURRENT_PID.get()
            full = peer.lane.send_signal(
                payload, sender.serial if sender else 0, receiver, attachments, when_full
            )
            if full and when_full is WhenFull.WAIT:
                suspend(self.kernel, peer.lane, sender, receiver)

    def request(self, to: Pid | RemoteName, request: Request, when_full: WhenFull = WhenFull.WAIT) -> None:
        call = request.method, request.args, request.kwargs, request.chain, request.trace
        self.send_call(to, *call, request.caller, when_full)

    def send_call(
        self,
        to: Pid | RemoteName,
        method: str,
        args: tuple[Any, ...],
        kwargs: Mapping[str, Any],
        chain: tuple[Pid, ...],
        trace: object,
        caller: Caller | None,
        when_full: WhenFull = WhenFull.WAIT,
    ) -> None:
        kernel, peer = self.kernel, self.peers.get(to.node) or self._begin(to.node)
        receiver: int | None
        if (
            peer is not None
            and isinstance(to, Pid)
            and (to.creation == peer.creation or self._expected(peer, to.creation))
        ):
            serial, life, name, receiver = to.serial, to.creation, "", to.serial
        elif peer is not None and isinstance(to, RemoteName):
            serial, life, name, receiver = 0, peer.creation, to.name, None if to.name else 0
        else:
            if caller is not None:
                ended = peer is not None and isinstance(to, Pid) and to.creation < peer.creation
                caller.fail(no_process(to) if ended else self._not_linked(to.node))
            return
        reply_id, node, creation = 0, "", 0
        if caller is not None:
            if isinstance(caller, PendingCall):  # if the rest raises, the caller cleans up
                reply_id, creation = self.calls.add(peer, caller), kernel.creation
            elif isinstance(caller, RemoteReply):
                reply_id, node, creation = caller.reply_id, caller.node, caller.creation
        callers = signals.plain_chain(chain, kernel.name, kernel.creation) if chain else []
        fields = [CALL, serial, life, name, method, reply_id, node, creation, callers, [*args], {**kwargs}]
        if trace is not None and portable(trace):
            fields.append(trace)
        attachments: list[bytes] = []
        try:
            payload = kernel.codec.encode_attached(fields, attachments, "arguments", None if kwargs else args)
        except EncodeError:
            kernel.codec.encode_call(args, kwargs)  # its error names the argument
            raise
        sender = CURRENT_PID.get()
        full = peer.lane.send_signal(
            payload, sender.serial if sender else 0, receiver, attachments, when_full
        )
        if type(peer.lane) is AwaitedLane and isinstance(caller, PendingCall):
            caller.withdraw = peer.lane.withdrawal()
        if node:
            self._tell_forwarded(peer, node, creation, reply_id)
        elif full and caller is None and when_full is WhenFull.WAIT:  # a caller waits anyway
            suspend(kernel, peer.lane, sender, receiver)

    def _tell_forwarded(self, to: PeerState, node: str, creation: int, reply_id: int) -> None:
        """The caller of a forwarded call has to know which node may be lost."""
        origin = self.peers.get(node)
        if origin is not None and origin.creation == creation and origin is not to:
            origin.post(0, -reply_id, [signals.FORWARDED, reply_id, creation, to.name])

    def start(
        self, node: str, name: str, args: tuple[Any, ...], kwargs: Mapping[str, Any], pending: PendingCall
    ) -> None:
        """Ask a peer to start the server class or process function that it exports as `name`. The reply is a pid."""
        peer = self.peers.get(node) or self._begin(node)
        if peer is None:
            pending.fail(self._not_linked(node))
            return
        attachments: list[bytes] = []
        fields = [
            signals.START,
            name,
            self.calls.add(peer, pending),
            self.kernel.creation,
            [*args],
            {**kwargs},
        ]
        try:
            payload = self.kernel.codec.encode_attached(fields, attachments, "arguments")
        except EncodeError:
            self.kernel.codec.encode_call(args, kwargs)  # its error names the argument
            raise
        peer.lane.send_signal(payload, current_sender(), 0, attachments)
        if type(peer.lane) is AwaitedLane:
            pending.withdraw = peer.lane.withdrawal()

    def link(self, source: Pid, target: Pid) -> None:
        peer, gone = self._living(target)
        if peer is None:
            self.kernel.signal(self.kernel.emit_exit, target, source, gone, True)
            return
        pair = (source.serial, target.serial)
        peer.unlinking.pop(pair, None)
        peer.links[pair] = None
        peer.post(*pair, [signals.LINK, *pair, target.creation])

    def unlink(self, source: Pid, target: Pid) -> None:
        peer, _ = self._living(target)
        if peer is not None:
            pair = (source.serial, target.serial)
            peer.links.pop(pair, None)
            number = peer.unlinking[pair] = self.kernel.new_id()
            peer.post(*pair, [signals.UNLINK, *pair, target.creation, number])

    def exit(self, source: Pid, target: Pid, reason: object, *, linked: bool) -> None:
        peer, _ = self._living(target)
        if peer is not None:
            pair = (source.serial, target.serial)
            if linked:
                peer.links.pop(pair, None)
            body = self.kernel.codec.encode_reason(reason)
            sender = source.serial or current_sender()  # a process may use `node.exit`
            peer.post(sender, target.serial, [signals.EXIT, *pair, target.creation, int(linked), body])

    def monitor(self, ref: MonitorRef, target: Pid, on_down: DownCallback) -> None:
        peer, gone = self._living(target)
        if peer is None:
            self.kernel.answer_soon(on_down, Down(ref, target, gone))
            return
        sender = current_sender()
        peer.monitors[ref.id] = (ref, target, on_down, sender)
        peer.post(sender, target.serial, [signals.MONITOR, ref.id, target.serial, target.creation])

    def demonitor(self, ref: MonitorRef, target: Pid) -> None:
        peer = self.peers.get(target.node)
        if peer is not None and (known := peer.monitors.pop(ref.id, None)) is not None:
            peer.post(known[3], target.serial, [signals.DEMONITOR, ref.id])

    async def drained(self, to: Pid | RemoteName | Alias, sender: Pid | None = None) -> None:
        """See `Remote`."""
        peer = self.peers.get(to.node)
        if peer is not None:
            room = asyncio.Event()
            peer.lane.when_room(
                sender.serial if sender else current_sender(), getattr(to, "serial", None), room.set
            )
            await room.wait()
        await asyncio.sleep(0)  # earlier waiters go first

    def queued_bytes(self, node: str) -> int:
        """See `Remote`."""
        return queued_bytes_of(self.peers[node].lane) if node in self.peers else 0

    # -- peers ---------------------------------------------------------------------------------------------

    def _living(self, target: Pid) -> tuple[PeerState | None, str]:
        """Return the peer on which the process may be running, or None and the exit reason to report instead."""
        peer = self.peers.get(target.node) or self._begin(target.node)
        if peer is None:
            return None, NOCONNECTION
        if target.creation == peer.creation or self._expected(peer, target.creation):
            return peer, ""
        return None, NOPROC if target.creation < peer.creation else NOCONNECTION

    def _begin(self, node: str) -> PeerState | None:
        """Begin a link, because there is a signal for this node. Returns None if it cannot be reached."""
        lane = self.reach(node)
        if lane is None:
            return None
        peer = self.peers[node] = PeerState(node, lane)
        return peer

    def _expected(self, peer: PeerState, creation: int) -> bool:
        """Whether this start of a peer, which is not linked yet, may be the one that will be reached."""
        if peer.link_number or creation < peer.creation:
            return False
        self._restarted(peer, NOPROC)
        peer.creation = creation
        return True

    def reaches(self, node: str, creation: int) -> bool:
        """Whether signals to this start of a node can be sent now, or may wait for a link, which is then begun."""
        peer = self.peers.get(node) or self._begin(node)
        return peer is not None and (creation == peer.creation or self._expected(peer, creation))

    def lane_to(self, node: str, creation: int) -> SignalLane | None:
        """The lane for a reply to this start of a node, or None if the reply has to be dropped.

        A forwarded call may name any node, so the dials for replies are limited, and so are the replies that wait for one.
        """
        peer = self.peers.get(node)
        if peer is not None and peer.link_number:
            return peer.lane if creation == peer.creation else None
        if peer is None:
            self._reply_dials = [one for one in self._reply_dials if not one.link_number and not one.over]
            full = len(self._reply_dials) >= REPLY_DIALS_LIMIT
        else:
            full = isinstance(peer.lane, AwaitedLane) and peer.lane.is_full()
        if full:
            self.kernel.limited_log.warning(
                "a reply to %.300s was dropped, because there is no link to it, and too much waits for links",
                node,
            )
            return None
        if not self.reaches(node, creation):
            return None
        if peer is None:
            self._reply_dials.append(self.peers[node])
        return self.peers[node].lane

    def linked(self) -> dict[str, int]:
        """Return the creation of each linked node, by its name."""
        return {peer.name: peer.creation for peer in self.peers.values() if peer.link_number}

    def has_ended(self, target: Pid) -> bool:
        """See `Remote`."""
        ended = self.incoming.ended
        return bool(ended) and target in ended

    def _not_linked(self, node: str) -> NotConnected:
        return NotConnected(f"{self.forbidden(node) or f'there is no link to {node}'}, so nothing was sent")

    # -- calls whose replies come later --------------------------------------------------------------------

    def origin(self, reply: Caller | None) -> Origin | None:
        """See `Remote`."""
        return (reply.node, reply.creation, reply.reply_id) if isinstance(reply, RemoteReply) else None

    def reply_to(self, origin: Origin) -> RemoteReply:
        return RemoteReply(self.kernel, self.lane_to, *origin)

    def expect(self, node: str, pending: PendingCall) -> int:
        """See `Remote`."""
        peer = self.peers.get(node) or self._begin(node)
        if peer is None:
            raise self._not_linked(node)
        return self.calls.add(peer, pending)
