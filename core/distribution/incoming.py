"""Handles the signals that arrive from other nodes.

Invalid data from a peer never raises an exception out of this module: it closes the link or drops one message.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from itertools import repeat
from typing import Any, Protocol

from quorate.core.errors import Busy, CallCycle, CallError, DecodeError, NotCallable, RemoteError, ResultLost
from quorate.core.goals import reachable
from quorate.core.lanes.fragments import Attached
from quorate.core.lanes.signal_lane import SignalLane
from quorate.core.links.link import Peer
from quorate.core.processes.calls import Request
from quorate.core.processes.cell import Cell
from quorate.core.processes.kernel import Kernel
from quorate.core.runtime.background import own_task
from quorate.core.runtime.slices import SLICE_S
from quorate.core.scheduling.call_context import check_cycle
from quorate.core.scheduling.tracing import portable
from quorate.core.values.pid import NOCONNECTION, NOPROC, NUMBER_LIMIT, Alias, Down, Pid
from quorate.core.values.text import exception_parts

from . import signals
from .call_results import decode_reason, decode_result
from .peer_state import PeerState
from .pending_calls import PendingCalls
from .remote_reply import RemoteReply
from .signals import CALL, LARGE_BYTES, REFUSED, REPLY, SEND, Undecodable

Starter = Callable[[str, tuple[Any, ...], dict[str, Any]], Pid | Awaitable[Pid]]
ENDED_LIMIT = 10_000  # dead processes of other nodes that are remembered
_CALL_LENGTH = 11  # of a `CALL` without a trace
_UNTIMED_CALLS = 8  # between two readings of the clock


class Peers(Protocol):
    """The part of `RemoteProcesses` that signals need."""

    kernel: Kernel
    peers: dict[str, PeerState]
    calls: PendingCalls
    start_exported: Starter

    def lane_to(self, node: str, creation: int) -> SignalLane | None: ...


class Incoming:
    """See the module. Each node has one."""

    def __init__(self, remote: Peers) -> None:
        self.dropped_messages = 0
        self.ended: dict[Pid, None] = {}
        """Processes that are dead according to their own nodes. The oldest report comes first."""
        self._remote = remote
        self._kernel = remote.kernel
        self._codec = remote.kernel.codec
        self._log = remote.kernel.limited_log
        self._size_bytes = 0  # of the signal that is being handled, if it is large
        self._calls = remote.calls
        self._lane_to = remote.lane_to
        self._starting: set[asyncio.Task[None]] = set()  # for supervisors that other nodes are starting here

    def handle(self, sender: Peer, frame: bytes, rest: Iterator[Any] | None = None) -> Iterator[None] | None:
        """Handle the signals in a frame for some milliseconds, as long as its link lasts.

        If some are left then, returns steps for `in_slices`, which come back here with the `rest`.
        Small messages, replies and calls are most frequent, so they are checked without `signals.fields_of`.
        """
        peer, kernel = self._remote.peers.get(sender.name), self._kernel
        if peer is None or peer.link_number != sender.link_number:
            return None
        calls, began, self._size_bytes = 0, 0.0, 0
        try:
            batch = rest or iter(signals.decode(self._codec, frame))
            if rest is None and (len(frame) >= LARGE_BYTES or type(frame) is Attached):
                batch = self._weighed(batch, sizes) if (sizes := signals.large_sizes(frame)) else batch
            for signal in batch:
                if peer.over:
                    break
                length = len(signal) if type(signal) is list else 0
                if length == 4 and not self._size_bytes and type(signal[3]) is not Undecodable:
                    op, number, life, value = signal
                    if type(op) is type(number) is type(life) is int and life == kernel.creation:
                        if op == SEND and (cell := kernel.cells.get(number)) is not None:
                            try:
                                cell.accept(value)
                            except Busy:
                                self.dropped_messages += 1
                            continue
                        if op == REPLY and (pending := self._calls.take(number)) is not None:
                            pending.reply(value)
                            continue
                if length >= _CALL_LENGTH and type(signal[0]) is int and signal[0] == CALL:
                    self._on_call(peer, signal)
                    if (calls := calls + 1) % _UNTIMED_CALLS:
                        continue
                elif (fields := signals.fields_of(signal)) is not None:
                    _HANDLERS[signal[0]](self, peer, *fields)
                now = kernel.clock.monotonic()
                began = began or now
                if now - began > SLICE_S and not (peer.over or kernel.scheduler.overtime.allows(began, now)):
                    return self._handle_rest(sender, frame, batch)
        except DecodeError as error:
            self._invalid(peer, error)
        return None

    def _weighed(self, batch: Iterator[Any], sizes: list[int]) -> Iterator[Any]:
        for signal, self._size_bytes in zip(batch, sizes, strict=False):
            yield signal

    def _handle_rest(self, sender: Peer, frame: bytes, rest: Iterator[Any]) -> Iterator[None]:
        while True:
            yield from repeat(None, self._kernel.config.slice_messages)  # ends this turn
            if self.handle(sender, frame, rest) is None:
                return

    def _invalid(self, peer: PeerState, error: DecodeError) -> None:
        self._log.error("%s sent an invalid signal, so the link is closed: %.1000s", peer.name, error)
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
        names = self._kernel.names
        if not names.has_alias(alias):
            return
        if number in names.priority and type(message) is not Undecodable:
            names.by_alias[number].accept_first(message)
        else:
            self._deliver(peer, names.by_alias[number], message)

    def _deliver(self, peer: PeerState, cell: Cell | None, message: object) -> None:
        """Deliver a message. If the mailbox is full, drop it, because its sender cannot be notified."""
        if cell is None:
            return
        if type(message) is Undecodable:
            self._drop(peer, message)
            return
        try:
            if self._size_bytes:
                cell.accept_large(message, self._size_bytes)
            else:
                cell.accept(message)
        except Busy:
            self.dropped_messages += 1

    def _drop(self, peer: PeerState, message: Undecodable) -> None:
        self.dropped_messages += 1
        self._log.warning(
            "a message from %s was dropped because it cannot be decoded: %.1000s", peer.name, message.error
        )

    # -- calls ---------------------------------------------------------------------------------------------

    def _on_call(self, peer: PeerState, signal: list[Any]) -> None:
        """Handle a `CALL`, whose fields are not checked yet. Raises `DecodeError`."""
        trace = None
        if len(signal) > _CALL_LENGTH:
            signal, trace = signal[:_CALL_LENGTH], portable(signal[_CALL_LENGTH])
        _, to, creation, name, method, reply_id, reply_node, reply_creation, plain_chain, args, kwargs = (
            signal
        )
        if not (
            type(to) is type(creation) is type(reply_id) is type(reply_creation) is int
            and type(name) is type(method) is type(reply_node) is str
            and type(plain_chain) is list
            and 0 <= to | creation | reply_id | reply_creation < NUMBER_LIMIT
        ):
            signals.fields_of(signal)  # raises
        kernel, reply = self._kernel, None
        cell = kernel.named(name) if name else kernel.cells.get(to) if creation == kernel.creation else None
        chain = signals.chain_of(plain_chain, peer.name, peer.creation) if plain_chain else ()
        if reply_id:
            # A caller that is no process has no other signals that its reply could overtake.
            pair = (to if cell is None else cell.pid.serial), (chain[-1].serial if chain else -reply_id)
            reply = RemoteReply(
                self._kernel, self._lane_to, reply_node or peer.name, reply_creation, reply_id, *pair
            )
        try:
            if type(args) is list and type(kwargs) is dict and not kwargs:
                request = Request(method, tuple(args), kwargs, reply, chain, trace)
            else:
                request = Request(method, *signals.arguments(args, kwargs), reply, chain, trace)
        except DecodeError as error:
            self._log.warning(
                "a call of %.100s from %s was refused because its arguments cannot be decoded: %.1000s",
                method,
                peer.name,
                error,
            )
            refusal = NotCallable(f"{kernel.name} cannot decode the arguments, so nothing happened: {error}")
            kernel.note_refusal(reply, "", refusal)
            if reply is not None:
                reply.fail(refusal)
            return
        try:
            if cell is None:  # it may be for a service of the node, such as the start of a task
                with kernel.quota.charging(peer.name):
                    # A call to the node itself that was made before the link has no creation.
                    target = Pid(kernel.name, creation, to) if creation or to else kernel.pid
                    kernel.request(name or target, request)
                return
            if chain and type(plain_chain[0]) is not int:
                check_cycle(chain, cell.pid)
            if reply is not None and cell.serve(request):
                return
            if self._size_bytes:
                cell.accept_large(request, self._size_bytes)
            else:
                cell.accept(request)
        except CallCycle as cycle:
            request.fail(cycle)
        except Busy:
            self.dropped_messages += 1

    def _on_start(
        self, peer: PeerState, name: str, reply_id: int, reply_creation: int, args: object, kwargs: object
    ) -> None:
        reply = RemoteReply(self._kernel, self._lane_to, peer.name, reply_creation, reply_id, None, -reply_id)
        try:
            with self._kernel.quota.charging(peer.name):
                started = self._remote.start_exported(name, *signals.arguments(args, kwargs))
        except (Exception, SystemExit) as error:  # noqa: BLE001 -- whatever __init__ raises, the caller gets
            reply.fail(error if isinstance(error, CallError) else RemoteError(*exception_parts(error)))
            return
        if isinstance(started, Pid):
            reply.reply(started)
        else:
            task = own_task(self._answer_when_started(reply, started), loop=self._kernel.loop)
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
            reachable("calls: a late reply is dropped")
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
            pending.fail(bad.with_outcome("unknown"))
            raise
        pending.fail(error)

    def _on_forwarded(self, peer: PeerState, reply_id: int, creation: int, node: str) -> None:
        now = self._remote.peers.get(node)
        if node == self._kernel.name or now is None or not now.link_number:
            now = peer  # forwarded to this node, or to one without a link: only the loss of `peer` is noticed
        if creation == self._kernel.creation:
            self._calls.move(reply_id, now)

    # -- links and monitors --------------------------------------------------------------------------------

    def _on_exit(
        self, peer: PeerState, source: int, to: int, creation: int, linked: int, body: bytes
    ) -> None:
        if linked and (to, source) in peer.links and body != REFUSED:
            self._note_ended(peer.pid(source))
        cell = self._cell(to, creation)
        if cell is None:
            return
        if linked:
            peer.links.pop((to, source), None)
        reason = self._reason(peer, body)
        self._kernel.signal(self._kernel.emit_exit, peer.pid(source), cell.pid, reason, bool(linked))

    def _on_link(self, peer: PeerState, source: int, to: int, creation: int) -> None:
        pair = (to, source)
        if pair in peer.unlinking:
            return  # it crossed this node's UNLINK, which removes the link there
        cell = self._cell(to, creation)
        if cell is None:
            signal = [signals.EXIT, to, source, peer.creation, 1, self._codec.encode(NOPROC)]
            self._tell_missing(peer, to, creation, source, signal)
            return
        if len(peer.links) >= self._kernel.config.peer_links and pair not in peer.links:
            self._over_limit(peer, "link", "peer_links")
            peer.post(to, source, [signals.EXIT, to, source, peer.creation, 1, REFUSED])
            return
        peer.links[pair] = None
        self._kernel.add_link(cell, peer.pid(source))

    def _on_unlink(self, peer: PeerState, source: int, to: int, creation: int, number: int) -> None:
        if creation == self._kernel.creation:
            peer.links.pop((to, source), None)
        cell = self._cell(to, creation)
        if cell is not None and cell.links is not None:
            cell.links.pop(peer.pid(source), None)
        peer.post(to, source, [signals.UNLINKED, to, source, peer.creation, number])

    def _on_unlinked(self, peer: PeerState, source: int, to: int, creation: int, number: int) -> None:
        if peer.unlinking.get((to, source)) == number:
            del peer.unlinking[to, source]

    def _on_monitor(self, peer: PeerState, number: int, to: int, creation: int) -> None:
        self._on_demonitor(peer, number)  # a repeated number replaces the earlier monitor
        cell = self._cell(to, creation)
        if cell is None:
            self._tell_missing(peer, to, creation, None, [signals.GONE, number, self._codec.encode(NOPROC)])
            return
        if len(peer.monitored_by) >= self._kernel.config.peer_monitors:
            self._over_limit(peer, "monitor", "peer_monitors")
            peer.post(to, None, [signals.GONE, number, REFUSED])
            return
        peer.monitored_by[number] = cell
        self._kernel.add_monitor(cell, peer.monitor_ref(number), partial(self._tell_gone, peer, number))

    def _on_demonitor(self, peer: PeerState, number: int) -> None:
        cell = peer.monitored_by.pop(number, None)
        if cell is not None and cell.monitored_by is not None:
            cell.monitored_by.pop(peer.monitor_ref(number), None)

    def _tell_missing(
        self, peer: PeerState, serial: int, creation: int, receiver: int | None, signal: list[Any]
    ) -> None:
        def tell() -> None:
            if not peer.over:
                peer.post(serial, receiver, signal)

        self._kernel.held_exits.tell(Pid(self._kernel.name, creation, serial), tell)

    def _tell_gone(self, peer: PeerState, number: int, down: Down) -> None:
        if peer.monitored_by.pop(number, None) is not None and not peer.over:
            peer.post(down.pid.serial, None, [signals.GONE, number, self._codec.encode_reason(down.reason)])

    def _on_gone(self, peer: PeerState, number: int, body: bytes) -> None:
        known = peer.monitors.pop(number, None)
        if known is not None:
            ref, target, on_down, _ = known
            if (
                target.creation == peer.creation and body != REFUSED
            ):  # another start of its node proves nothing
                self._note_ended(target)
            self._kernel.signal(on_down, Down(ref, target, self._reason(peer, body)))

    def _over_limit(self, peer: PeerState, what: str, setting: str) -> None:
        self._log.warning(
            "a %s from %s was refused, because that node has reached the limit of %d (ProcessConfig.%s)",
            what,
            peer.name,
            getattr(self._kernel.config, setting),
            setting,
        )

    def _reason(self, peer: PeerState, body: bytes) -> object:
        """A refusal becomes "noconnection", the one reason that does not claim that the process is dead."""
        if body != REFUSED:
            return decode_reason(self._codec, body)
        self._log.warning(
            '%s refused a link or monitor, which therefore gets "noconnection". Raise ProcessConfig.peer_links or peer_monitors there',
            peer.name,
        )
        return NOCONNECTION

    def _note_ended(self, target: Pid) -> None:
        self.ended[target] = None
        if len(self.ended) > ENDED_LIMIT:
            del self.ended[next(iter(self.ended))]


_HANDLERS: dict[int, Callable[..., None]] = {
    signals.SEND: Incoming._on_send,
    signals.SEND_NAME: Incoming._on_send_name,
    signals.SEND_ALIAS: Incoming._on_send_alias,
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
