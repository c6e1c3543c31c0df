"""The signals that wait to be written to one link, and the order in which they leave. Pure.

Small signals are joined into batches, which stand in one *line*. A large signal begins a *flow*, which holds it and all later signals
of the same sender to the same receiver. The line and the flows take turns, one frame each. So nobody else waits for a large signal.

Fragments are only a *window* ahead of what the receiver has confirmed, because the frames behind them have to wait in the buffers on the
way. The window is small while the line is in use.

The signals of one pair leave in the order in which they were added. If the receiver is not known (None), as with a name, the signal
keeps its place among all signals of its sender.
"""

from collections import deque
from collections.abc import Iterator, Sequence
from itertools import islice, repeat

from quorate.core.values.frames import FRAME_BYTES, Channel, Internal
from quorate.core.values.record import record

from .fragments import SLOTS, announcement, counted_bytes, cut

BATCH_SIGNALS = 64  # at most, so that the receiver can begin while the sender fills the next batch
WINDOW_BYTES = 1024 * 1024
SHARED_WINDOW_BYTES = 128 * 1024
_KEPT_SLOTS = 16
_RUN_FRAGMENTS = 4  # that `only_fragments` returns at most
SHARED_FOR_BYTES = 4 * 1024 * 1024  # of fragments after the last frame of the line
_SIGNALS = Channel.SIGNALS.value
HELD_BYTES = 128  # of memory for each signal in a flow, besides its data


@record(frozen=True, slots=True)
class Outgoing:
    """An encoded signal. `size` includes its attachments. One that is `alone` is not joined with others."""

    payload: bytes
    size: int
    sender: int = 0
    receiver: int | None = None
    attachments: Sequence[bytes] = ()
    alone: bool = False


@record(frozen=True, slots=True)
class Frame:
    """A frame to write, in pieces. It completes so many `signals`."""

    channel: int
    pieces: Sequence[bytes | memoryview]
    size: int
    signals: int


class _Flow:
    """Signals that leave in order. If the first one is large, its fragments are sent in `slot`."""

    __slots__ = ("fragments", "receiver", "sender", "sent_bytes", "signals", "size_bytes", "slot")

    def __init__(self, sender: int, receiver: int | None) -> None:
        self.sender = sender
        self.receiver = receiver
        self.signals: deque[Outgoing] = deque()
        self.size_bytes = 0
        self.slot: int | None = None
        self.fragments: Iterator[memoryview] | None = None
        self.sent_bytes = 0  # of the first signal


class SendQueue:
    """See the module. `limit_bytes` is the receiver's limit for a message."""

    def __init__(self, limit_bytes: int) -> None:
        self.flow_bytes = 0  # in all flows ...
        self.begun_bytes = 0  # ... of which these have left as fragments of incomplete signals
        self.frame_bytes = FRAME_BYTES
        self._weight = FRAME_BYTES // BATCH_SIGNALS  # each signal takes that much more room in a batch
        self._batch: list[bytes] = []  # the end of the line
        self._room = FRAME_BYTES  # in the batch
        self._line: deque[Frame | _Flow] = deque()  # a flow stands here first, so that it overtakes nothing
        self._line_bytes = 0
        self._flows: dict[int, dict[int | None, _Flow]] = {}  # by sender and receiver
        self._turns: deque[_Flow] = deque()
        self._flow_is_next = False
        self._slots = list(range(SLOTS))  # free ones
        self._spare_bytes = 2 * limit_bytes  # that the receiver can take in further slots
        self._without_slot = deque[_Flow](), deque[_Flow]()  # with short signals, and with long ones
        self._without_window: deque[_Flow] = deque()
        self.fragment_bytes = 0  # that have left so far
        self.confirmed_bytes: float = 0  # that the receiver has
        self._shared_until = 0

    def __bool__(self) -> bool:
        return bool(self._batch or self._line or self._flows)

    def set_sizes(self, frame_bytes: int, batch_signals: int) -> None:
        """Make smaller batches and fragments from now on, or the usual ones again."""
        self._seal()
        self.frame_bytes = self._room = min(frame_bytes, FRAME_BYTES)
        self._weight = -(-self.frame_bytes // min(batch_signals, BATCH_SIGNALS))

    # -- adding --------------------------------------------------------------------------------------------

    def is_large(self, signal: Outgoing) -> bool:
        return signal.size > self.frame_bytes or bool(signal.attachments)

    def join_batch(self, payload: bytes, sender: int) -> bool:
        """A faster `add` for the usual signal. Returns False if it has done nothing."""
        if len(payload) > self._room or sender in self._flows:
            return False
        self._room -= len(payload) + self._weight
        self._batch.append(payload)
        return True

    def add(self, signal: Outgoing) -> None:
        flows = self._flows.get(signal.sender)
        flow = (flows.get(None) or flows.get(signal.receiver)) if flows else None
        if not flow:
            behind_others = bool(flows) and signal.receiver is None
            if not behind_others and not self.is_large(signal):
                self._add_small(signal)
                return
            flow = _Flow(signal.sender, signal.receiver)
            self._flows.setdefault(signal.sender, {})[signal.receiver] = flow
            if not behind_others:
                self._line_up(flow)
        flow.signals.append(signal)
        self._count(flow, signal.size + HELD_BYTES)

    def _add_small(self, signal: Outgoing) -> None:
        if signal.size > self._room or signal.alone:
            self._seal()
        self._room -= signal.size + self._weight
        self._batch.append(signal.payload)
        if signal.alone:
            self._seal()

    def _seal(self) -> None:
        if self._batch:
            frame = _batched(self._batch)
            self._line.append(frame)
            self._line_bytes += frame.size
            self._batch, self._room = [], self.frame_bytes

    def _line_up(self, flow: _Flow) -> None:
        self._seal()
        self._line.append(flow)

    def _count(self, flow: _Flow, size_bytes: int) -> None:
        flow.size_bytes += size_bytes
        self.flow_bytes += size_bytes

    # -- how much waits ------------------------------------------------------------------------------------

    @property
    def line_bytes(self) -> int:
        return self._line_bytes + self.frame_bytes - self._room - self._weight * len(self._batch)

    @property
    def has_full_batch(self) -> bool:
        """Whether one closed batch waits, and nothing else before the open one."""
        return len(self._line) == 1 and not self._flows

    def backlog(self, sender: int, receiver: int | None, *, first: bool = True) -> int:
        """The bytes that a further signal of this pair would wait for. With `first=False`, without the signal that leaves now."""
        flows = self._flows.get(sender)
        if flows is None:
            return self.line_bytes
        flow = flows.get(None) or flows.get(receiver)
        if flow is None:
            return self.line_bytes
        waiting = flow.size_bytes - (flow.sent_bytes if first else flow.signals[0].size)
        return max(waiting, self.line_bytes)

    def is_held(self, sender: int, receiver: int | None) -> bool:
        """Whether a further signal of this pair would be put into a flow."""
        flows = self._flows.get(sender)
        return flows is not None and (receiver is None or None in flows or receiver in flows)

    # -- taking --------------------------------------------------------------------------------------------

    @property
    def waits_for_receiver(self) -> bool:
        return bool(self._without_window)

    def confirm(self, received_bytes: float) -> None:
        """The receiver has so many bytes of fragments."""
        self.confirmed_bytes = received_bytes
        self._turns.extendleft(reversed(self._without_window))
        self._without_window.clear()

    def only_frame(self) -> Frame | None:
        """A faster `next_frame` for the usual case, in which one batch is all that waits. Otherwise, it returns None."""
        batch = self._batch
        if not batch or self._line or self._flows:
            return None
        self._batch, self._room = [], self.frame_bytes
        return _batched(batch)

    def only_fragments(self) -> list[tuple[bytes, memoryview]]:
        """A faster `next_frame` for a large signal beside which nothing may leave: the pieces of some fragments, never of its last."""
        if len(self._turns) != 1 or self._line or self._batch:
            return []
        flow = self._turns[0]
        if flow.slot is None or flow.fragments is None:
            return []
        window_bytes = self._window_bytes() - (self.fragment_bytes - self.confirmed_bytes)
        room_bytes = min(
            _RUN_FRAGMENTS * FRAME_BYTES, window_bytes, flow.signals[0].size - flow.sent_bytes - 1
        )
        run = list(islice(flow.fragments, max(0, int(room_bytes) // FRAME_BYTES)))
        size = sum(map(len, run))
        flow.sent_bytes += size
        self.fragment_bytes += size
        self.begun_bytes += size
        return list(zip(repeat(bytes([flow.slot])), run))

    def next_frame(self) -> Frame | None:
        """Remove and return the next frame; None if nothing may leave now."""
        while self._turns or self._line or self._batch:
            if self._turns and (self._flow_is_next or not (self._line or self._batch)):
                if (frame := self._turn_of(self._turns.popleft())) is not None:
                    self._flow_is_next = False
                    return frame
                continue
            if not self._line:
                self._seal()
            first = self._line.popleft()
            if isinstance(first, _Flow):
                self._turns.append(first)
            else:
                self._line_bytes -= first.size
                self._flow_is_next = True
                self._shared_until = self.fragment_bytes + SHARED_FOR_BYTES
                return first
        return None

    def _turn_of(self, flow: _Flow) -> Frame | None:
        """The next frame of a flow; None if it has to wait for a slot, or for the window."""
        signal = flow.signals[0]
        without_slot = self._without_slot[bool(counted_bytes(signal.size))]
        if flow.slot is None and not self.is_large(signal):
            frame = self._batch_of(flow)
        elif flow.slot is None and (without_slot or not self._take_slot(flow)):
            without_slot.append(flow)
            return None
        elif self.fragment_bytes - self.confirmed_bytes >= self._window_bytes():
            self._without_window.append(flow)
            return None
        else:
            frame = self._fragment_of(flow, signal)
        if flow.signals:
            self._turns.append(flow)
        else:
            self._end(flow)
        return frame

    def _window_bytes(self) -> int:
        return SHARED_WINDOW_BYTES if self.fragment_bytes < self._shared_until else WINDOW_BYTES

    def _batch_of(self, flow: _Flow) -> Frame:
        signals, room = flow.signals, self.frame_bytes
        taken = [signals.popleft()]
        while signals and not (taken[0].alone or signals[0].alone or self.is_large(signals[0])):
            room -= taken[-1].size + self._weight
            if signals[0].size > room:
                break
            taken.append(signals.popleft())
        self._count(flow, -sum(signal.size + HELD_BYTES for signal in taken))
        return _batched([signal.payload for signal in taken])

    def _take_slot(self, flow: _Flow) -> bool:
        """Long signals leave some slots to the others."""
        long_bytes = counted_bytes(flow.signals[0].size)
        if len(self._slots) <= (_KEPT_SLOTS if long_bytes else 0) or long_bytes > self._spare_bytes:
            return False
        flow.slot = self._slots.pop()
        self._spare_bytes -= long_bytes
        return True

    def _fragment_of(self, flow: _Flow, signal: Outgoing) -> Frame:
        slot = flow.slot
        assert slot is not None
        if flow.fragments is None:
            parts = [signal.payload, *signal.attachments]
            flow.fragments, begin = cut(parts, self.frame_bytes - 1), announcement(slot, parts)
            return Frame(Internal.BEGIN, [begin], len(begin), 0)
        data = next(flow.fragments)
        flow.sent_bytes += len(data)
        self.fragment_bytes += len(data)
        self.begun_bytes += len(data)
        if complete := flow.sent_bytes == signal.size:
            flow.signals.popleft()
            self._count(flow, -signal.size - HELD_BYTES)
            flow.slot, flow.fragments, flow.sent_bytes = None, None, 0
            self.begun_bytes -= signal.size
            self._slots.append(slot)
            self._spare_bytes += counted_bytes(signal.size)
            for waiting in reversed(self._without_slot):
                while waiting and self._take_slot(waiting[0]):
                    self._turns.append(waiting.popleft())
        return Frame(Internal.FRAGMENT, [bytes([slot]), data], 1 + len(data), int(complete))

    def _end(self, flow: _Flow) -> None:
        """A flow is empty. One without a receiver may have waited for it."""
        flows = self._flows[flow.sender]
        del flows[flow.receiver]
        if not flows:
            del self._flows[flow.sender]
        elif len(flows) == 1 and None in flows:
            self._line_up(flows[None])


def _batched(payloads: list[bytes]) -> Frame:
    """A frame with one signal, or with a msgpack array of several."""
    data = payloads[0] if len(payloads) == 1 else b"".join([b"\xdc%b" % len(payloads).to_bytes(2), *payloads])
    return Frame(_SIGNALS, [data], len(data), len(payloads))
