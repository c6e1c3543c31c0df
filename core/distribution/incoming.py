"""Handles the signals that arrive from other nodes.

Invalid data from a peer never raises an exception out of this module: it closes the link or drops one message.
"""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Protocol

from quorate.core.errors import Busy, CallError, DecodeError, NotCallable, RemoteError, ResultLost
from quorate.core.lanes.signal_lane import SignalLane
from quorate.core.processes.calls import Request
from quorate.core.processes.cell import Cell
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.safe_logger import SafeLogger
from quorate.core.values.pid import NOPROC, Alias, Down, Pid
from quorate.core.values.text import exception_parts

from . import signals
from .call_results import decode_reason, decode_result
from .peer_state import PeerState
from .pending_calls import PendingCalls
from .remote_reply import RemoteReply
from .signals import REPLY, SEND, Undecodable

log = SafeLogger("quorate.process")

Starter = Callable[[str, tuple[Any, ...], dict[str, Any]], Pid | Awaitable[Pid]]
ENDED_LIMIT = 10_000  # dead processes of other nodes that are remembered


class Peers(Protocol):
    """The part of `RemoteProcesses` that signals need."""

    kernel: Kernel
    peers: dict[str, PeerState]
    calls: PendingCalls
    start_exported: Starter

    def lane_to(self, node: str, creation: int) -> SignalLane | None: ...

    def exit(self, source: Pid, target: Pid, reason: object, *, linked: bool) -> None: ...


class Incoming:
    """See the module. Each node has one."""

    def __init__(self, remote: Peers) -> None:
        self.dropped_messages = 0
        self.ended: dict[Pid, None] = {}
        """Processes that are dead according to their own nodes. The oldest report comes first."""
        self._remote = remote
        self._kernel = remote.kernel
        self._codec = remote.kernel.codec
        self._calls = remote.calls
        self._lane_to = remote.lane_to
        self._starting: set[asyncio.Task[None]] = set()  # for supervisors that other nodes are starting here

    def handle(self, peer: PeerState, frame: bytes) -> None:
        """Handle the signals in a frame, as long as the link lasts."""
        try:
            for signal in signals.decode(self._codec, frame):
                if peer.over:
                    return
                if type(signal) is list and len(signal) == 4:  # the most frequent ones need fewer checks
                    op, number, creation, value = signal
                    if type(number) is int and creation == self._kernel.creation:
                        if op == SEND:
                            self._deliver(peer, self._kernel.cells.get(number), value)
                            continue
                        if op == REPLY:
                            self._on_reply(peer, number, creation, value)
                            continue
                if (fields := signals.fields_of(signal)) is not None:
                    _HANDLERS[signal[0]](self, peer, *fields)
        except DecodeError as error:
            log.error("%s sent an invalid signal, so the link is closed: %s", peer.name, error)
            peer.lane.fail(f"the peer sent an invalid signal: {error}")

    def _cell(self, serial: int, creation: int) -> Cell | None:
        return self._kernel.cells.get(serial) if creation == self._kernel.creation else None

    # -- messages ------------------------------------------------------------------------------------------

    def _on_send(self, peer: PeerState, to: int, creation: int, message: object) -> None:
        self._deliver(peer, self._cell(to, creation), message)

    def _on_send_name(self, peer: PeerState, name: str, message: object) -> None:
        self._deliver(peer, self._kernel.named(name), message)

    def _on_send_alias(self, peer: PeerState, number: int, creation: int, message: object) -> None:
        alias = Alias(self._kernel.name, creation, number)
        if not self._kernel.names.has_alias(alias):
            return
        if type(message) is Undecodable:
            self._drop(peer, message)
            return
        try:
            self._kernel.send(alias, message)
        except Busy:
            self.dropped_messages += 1

    def _deliver(self, peer: PeerState, cell: Cell | None, message: object) -> None:
        """Deliver a message. If the mailbox is full, drop it, because its sender cannot be notified."""
        if cell is None:
            return
        if type(message) is Undecodable:
            self._drop(peer, message)
            return
        try:
            cell.accept(message)
        except Busy:
            self.dropped_messages += 1

    def _drop(self, peer: PeerState, message: Undecodable) -> None:
        self.dropped_messages += 1
        log.warning(
            "a message from %s was dropped because it cannot be decoded: %s", peer.name, message.error
        )

    # -- calls ---------------------------------------------------------------------------------------------

    def _on_call(
        self,
        peer: PeerState,
        to: int,
        creation: int,
        name: str,
        method: str,
        reply_id: int,
        reply_node: str,
        reply_creation: int,
        plain_chain: list[Any],
        args: object,
        kwargs: object,
    ) -> None:
        kernel, reply = self._kernel, None
        cell = kernel.named(name) if name else self._cell(to, creation)
        chain = signals.chain_of(plain_chain) if plain_chain else ()
        if reply_id:
            # A caller that is no process has no other signals that its reply could overtake.
            pair = (to if cell is None else cell.pid.serial), (chain[-1].serial if chain else -reply_id)
            reply = RemoteReply(
                self._codec, self._lane_to, reply_node or peer.name, reply_creation, reply_id, *pair
            )
        try:
            request = Request(method, *signals.arguments(args, kwargs), reply, chain)
        except DecodeError as error:
            log.warning(
                "a call of %.100s from %s was refused because its arguments cannot be decoded: %s",
                method,
                peer.name,
                error,
            )
            if reply is not None:
                reply.fail(
                    NotCallable(f"{kernel.name} cannot decode the arguments, so nothing happened: {error}")
                )
            return
        try:
            if cell is None or chain:
                kernel.request(name or Pid(kernel.name, creation, to), request)
            else:
                cell.accept(request)
        except Busy:
            self.dropped_messages += 1

    def _on_start(
        self, peer: PeerState, name: str, reply_id: int, reply_creation: int, args: object, kwargs: object
    ) -> None:
        reply = RemoteReply(self._codec, self._lane_to, peer.name, reply_creation, reply_id, 0, -reply_id)
        try:
            started = self._remote.start_exported(name, *signals.arguments(args, kwargs))
        except Exception as error:  # noqa: BLE001 -- an __init__ may raise anything, and the caller gets it
            reply.fail(error if isinstance(error, CallError) else RemoteError(*exception_parts(error)))
            return
        if isinstance(started, Pid):
            reply.reply(started)
        else:
            task = self._kernel.loop.create_task(self._answer_when_started(reply, started))
            self._starting.add(task)
            task.add_done_callback(self._starting.discard)

    async def _answer_when_started(self, reply: RemoteReply, started: Awaitable[Pid]) -> None:
        """Reply once a supervisor has started its children."""
        try:
            reply.reply(await started)
        except Exception as error:  # noqa: BLE001 -- as above
            reply.fail(error if isinstance(error, CallError) else RemoteError(*exception_parts(error)))

    def _on_reply(self, peer: PeerState, reply_id: int, creation: int, value: object) -> None:
        pending = self._calls.take(reply_id) if creation == self._kernel.creation else None
        if pending is None:
            return  # too late: the call has timed out or was cancelled
        if type(value) is Undecodable:
            pending.fail(
                ResultLost(f"the call was carried out, but its result cannot be decoded here: {value.error}")
            )
        else:
            pending.reply(value)

    def _on_failure(self, peer: PeerState, reply_id: int, creation: int, kind: int, body: bytes) -> None:
        pending = self._calls.take(reply_id) if creation == self._kernel.creation else None
        if pending is None:
            return
        try:
            _, error = decode_result(self._codec, kind, body)
            if error is None:
                raise DecodeError("a failure has no error")
        except DecodeError as bad:
            pending.fail(bad)
            raise
        pending.fail(error)

    def _on_forwarded(self, peer: PeerState, reply_id: int, creation: int, node: str) -> None:
        pending = self._calls.take(reply_id) if creation == self._kernel.creation else None
        if pending is None:
            return
        now = self._remote.peers.get(node)
        if node == self._kernel.name or now is None or not now.link_number:
            now = peer  # forwarded to this node, or to one without a link: only the loss of `peer` is noticed
        self._calls.put(reply_id, now, pending)

    # -- links and monitors --------------------------------------------------------------------------------

    def _on_exit(
        self, peer: PeerState, source: int, to: int, creation: int, linked: int, body: bytes
    ) -> None:
        if linked and (to, source) in peer.links:
            self._note_ended(peer.pid(source))
        cell = self._cell(to, creation)
        if cell is None:
            return
        if linked:
            peer.links.pop((to, source), None)
        reason = decode_reason(self._codec, body)
        self._kernel.signal(self._kernel.emit_exit, peer.pid(source), cell.pid, reason, bool(linked))

    def _on_link(self, peer: PeerState, source: int, to: int, creation: int) -> None:
        pair = (to, source)
        if pair in peer.unlinking:
            return  # it crossed this node's UNLINK, which removes the link there
        cell = self._cell(to, creation)
        if cell is None:
            self._remote.exit(Pid(self._kernel.name, creation, to), peer.pid(source), NOPROC, linked=True)
            return
        peer.links[pair] = None
        self._kernel.add_link(cell, peer.pid(source))

    def _on_unlink(self, peer: PeerState, source: int, to: int, creation: int, number: int) -> None:
        peer.links.pop((to, source), None)
        cell = self._cell(to, creation)
        if cell is not None and cell.links is not None:
            cell.links.pop(peer.pid(source), None)
        peer.post(to, source, [signals.UNLINKED, to, source, peer.creation, number])

    def _on_unlinked(self, peer: PeerState, source: int, to: int, creation: int, number: int) -> None:
        if peer.unlinking.get((to, source)) == number:
            del peer.unlinking[to, source]

    def _on_monitor(self, peer: PeerState, number: int, to: int, creation: int) -> None:
        cell = self._cell(to, creation)
        if cell is None:
            peer.post(to, None, [signals.GONE, number, self._codec.encode(NOPROC)])
            return
        peer.monitored_by[number] = cell
        self._kernel.add_monitor(cell, peer.monitor_ref(number), partial(self._tell_gone, peer, number))

    def _on_demonitor(self, peer: PeerState, number: int) -> None:
        cell = peer.monitored_by.pop(number, None)
        if cell is not None and cell.monitored_by is not None:
            cell.monitored_by.pop(peer.monitor_ref(number), None)

    def _tell_gone(self, peer: PeerState, number: int, down: Down) -> None:
        if peer.monitored_by.pop(number, None) is not None and not peer.over:
            peer.post(down.pid.serial, None, [signals.GONE, number, self._codec.encode_reason(down.reason)])

    def _on_gone(self, peer: PeerState, number: int, body: bytes) -> None:
        known = peer.monitors.pop(number, None)
        if known is not None:
            ref, target, on_down, _ = known
            if target.creation == peer.creation:  # otherwise, another start of its node has replied
                self._note_ended(target)
            self._kernel.signal(on_down, Down(ref, target, decode_reason(self._codec, body)))

    def _note_ended(self, target: Pid) -> None:
        self.ended[target] = None
        if len(self.ended) > ENDED_LIMIT:
            del self.ended[next(iter(self.ended))]


_HANDLERS: dict[int, Callable[..., None]] = {
    signals.SEND: Incoming._on_send,
    signals.SEND_NAME: Incoming._on_send_name,
    signals.SEND_ALIAS: Incoming._on_send_alias,
    signals.CALL: Incoming._on_call,
    signals.REPLY: Incoming._on_reply,
    signals.FAILURE: Incoming._on_failure,
    signals.FORWARDED: Incoming._on_forwarded,
    signals.EXIT: Incoming._on_exit,
    signals.LINK: Incoming._on_link,
    signals.UNLINK: Incoming._on_unlink,
    signals.UNLINKED: Incoming._on_unlinked,
    signals.MONITOR: Incoming._on_monitor,
    signals.DEMONITOR: Incoming._on_demonitor,
    signals.GONE: Incoming._on_gone,
    signals.START: Incoming._on_start,
}
