"""What leaves a send queue arrives whole and in the order of each pair, and nobody waits for another's large signal."""

import contextlib
import tracemalloc
from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.core import Channel, DecodeError, pack, unpack
from quorate.core.lanes.fragments import SLOTS, Assembly, announcement
from quorate.core.lanes.send_queue import (
    BATCH_SIGNALS,
    SHARED_WINDOW_BYTES,
    WINDOW_BYTES,
    Frame,
    Outgoing,
    SendQueue,
)
from quorate.core.values.codec import SIZE_LIMIT_BYTES
from quorate.core.values.frames import FRAME_BYTES, Internal

LIMIT = 1_500_000


class Wire:
    """A queue and its receiver. Signals are numbered in the order in which they are sent."""

    def __init__(self, limit_bytes: int = LIMIT) -> None:
        self.queue, self.assembly = SendQueue(limit_bytes), Assembly(limit_bytes)
        self.sent: list[Outgoing] = []
        self.arrived: list[int] = []

    def send(self, sender: int, receiver: int | None, size: int = 0, attached: int = 0) -> int:
        number = len(self.sent)
        payload, attachments = (
            pack([number, bytes(size)]),
            [bytes([number % 256]) * attached] * bool(attached),
        )
        self.sent.append(Outgoing(payload, len(payload) + attached, sender, receiver, attachments))
        if attached or not self.queue.join_batch(payload, sender):
            self.queue.add(self.sent[-1])
        return number

    def next_frame(self) -> Frame | None:
        """The receiver confirms only when the sender waits for that."""
        if (frame := self.queue.only_frame() or self.queue.next_frame()) is not None:
            return frame
        self.queue.confirm(self.assembly.received_bytes)
        return self.queue.next_frame()

    def pass_on(self, frames: int = 10**9) -> None:
        while frames and (frame := self.next_frame()) is not None:
            frames -= 1
            data = b"".join(frame.pieces)
            assert len(data) == frame.size <= FRAME_BYTES
            if frame.channel == Internal.BEGIN:
                self.assembly.begin(data)
            elif (whole := data if frame.channel == Channel.SIGNALS else self.assembly.add(data)) is not None:
                signals = unpack(whole) if whole[:1] == b"\xdc" else [unpack(whole)]
                assert len(signals) == frame.signals <= BATCH_SIGNALS
                for signal in signals:
                    sent = self.sent[signal[0]]
                    assert (pack(signal), list(getattr(whole, "attachments", ()))) == (
                        sent.payload,
                        sent.attachments,
                    )
                    self.arrived.append(signal[0])

    def pass_on_a_run(self) -> int:
        """Returns the number of fragments."""
        run = self.queue.only_fragments()
        for pieces in run:
            assert self.assembly.add(b"".join(pieces)) is None
        return len(run)


sends = st.tuples(
    st.integers(0, 2),
    st.sampled_from([0, 1, 1, 2, None]),
    st.sampled_from([0, 0, 0, 30_000, FRAME_BYTES - 5, FRAME_BYTES - 4, 140_000]),
    st.sampled_from([0, 0, 0, 250_000, 1_100_000]),
)


@pytest.mark.long
@settings(max_examples=100)
@given(st.lists(sends | st.integers(1, 6), max_size=50))
def test_all_signals_arrive_and_those_of_a_pair_in_order(
    steps: list[tuple[int, int | None, int, int] | int],
) -> None:
    wire = Wire()
    for step in steps:
        if isinstance(step, int):
            wire.pass_on(step)
            wire.pass_on_a_run()
        else:
            wire.send(*step)
    wire.pass_on()
    assert sorted(wire.arrived) == list(range(len(wire.sent)))
    assert not wire.queue and (wire.queue.line_bytes, wire.queue.flow_bytes, len(wire.assembly)) == (0, 0, 0)
    for index, first in enumerate(wire.arrived):
        for earlier in (number for number in wire.arrived[index:] if number < first):
            one, other = wire.sent[first], wire.sent[earlier]
            assert one.sender != other.sender or (
                None not in (one.receiver, other.receiver) and one.receiver != other.receiver
            )


def test_only_its_own_pair_waits_for_a_large_signal() -> None:
    wire = Wire()
    large, behind = wire.send(1, 7, attached=390_000), wire.send(1, 7)
    others = [wire.send(1, 8), wire.send(2, 7), wire.send(2, None)]
    wire.pass_on(2)
    assert wire.arrived == others
    wire.pass_on()
    assert wire.arrived == [*others, large, behind]


def test_flows_and_the_line_take_turns() -> None:
    wire = Wire()
    long, short = wire.send(1, 7, attached=390_000), wire.send(2, 7, attached=100_000)
    for _ in range(100):
        wire.send(3, 7, 60_000)
    for _ in range(30):
        wire.pass_on(1)
        wire.queue.confirm(wire.assembly.received_bytes)
    assert wire.arrived.index(short) < wire.arrived.index(long) < len(wire.arrived) < 30


@pytest.mark.parametrize("held", [False, True])
def test_small_signals_leave_in_batches(held: bool) -> None:
    wire = Wire()
    wire.send(1, 7, attached=int(held))
    for _ in range(1000):
        wire.send(1, 7)
    wire.pass_on(4 + 1000 // BATCH_SIGNALS)
    assert len(wire.arrived) == 1001


@pytest.mark.parametrize(("count", "size"), [(3 * SLOTS, 1), (5, 1_900_000)])
def test_large_signals_wait_until_the_receiver_has_room_for_them(count: int, size: int) -> None:
    wire = Wire(2_000_000)
    for sender in range(count):
        wire.send(sender, 1, attached=size)
    wire.pass_on()
    assert len(wire.arrived) == count


def test_a_medium_signal_does_not_wait_for_the_end_of_long_ones() -> None:
    wire, long = Wire(1 << 30), bytes(1 << 21)
    for sender in range(SLOTS):
        wire.queue.add(Outgoing(b"x", 1 + len(long), 1 + sender, 1, [long]))
    medium = wire.send(0, 1, 70_000)
    wire.pass_on(5 * SLOTS)
    assert wire.arrived == [medium]


@pytest.mark.parametrize("shared", [False, True])
def test_fragments_are_only_a_window_ahead_of_the_receiver_and_other_signals_pass(shared: bool) -> None:
    wire = Wire(1 << 30)
    if shared:
        wire.send(2, 7)
    wire.send(1, 7, attached=2 * WINDOW_BYTES)
    ahead = sum(frame.size for frame in iter(wire.queue.next_frame, None))
    assert 0 <= ahead - (SHARED_WINDOW_BYTES if shared else WINDOW_BYTES) < FRAME_BYTES + 100
    wire.send(2, 7)
    assert wire.queue.waits_for_receiver and len(list(iter(wire.queue.next_frame, None))) == 1


def test_a_run_of_fragments_keeps_to_the_window_and_delays_no_other_signal() -> None:
    wire = Wire(1 << 30)
    large = wire.send(1, 7, attached=2 * WINDOW_BYTES)
    wire.pass_on(1)
    assert sum(iter(wire.pass_on_a_run, 0)) > 10
    assert wire.queue.fragment_bytes <= WINDOW_BYTES
    wire.queue.confirm(wire.assembly.received_bytes)
    small = wire.send(2, 7)
    assert wire.pass_on_a_run() == 0
    wire.pass_on()
    assert wire.arrived == [small, large]


@contextlib.contextmanager
def allocating_at_most(size_bytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        assert tracemalloc.get_traced_memory()[1] <= size_bytes
    finally:
        tracemalloc.stop()


def test_an_attachment_is_copied_only_into_its_place_at_the_receiver() -> None:
    data, queue, assembly, whole = bytes(8 << 20), SendQueue(1 << 30), Assembly(1 << 30), None
    queue.confirm(len(data))
    with allocating_at_most(9 << 20):
        queue.add(Outgoing(b"x", 1 + len(data), attachments=[data]))
        assembly.begin(b"".join(getattr(queue.next_frame(), "pieces", ())))
        while (frame := queue.next_frame()) is not None:
            whole = assembly.add(b"".join(frame.pieces))
    assert getattr(whole, "attachments", None) == [data]


@pytest.mark.parametrize(
    "frames",
    [
        [b""],
        [b"\0\0\0\0\1\0"],
        [announcement(SLOTS, [b"x"])],
        [announcement(0, [b"x", b""])],
        [announcement(0, [b"x"])] * 2,
        [announcement(0, [bytes(LIMIT), b"x"])],
        [announcement(slot, [bytes(LIMIT)]) for slot in range(3)],
    ],
    ids=["empty", "odd", "no such slot", "empty part", "slot in use", "too large", "too many"],
)
def test_an_invalid_beginning_is_refused(frames: list[bytes]) -> None:
    assembly = Assembly(LIMIT)
    for frame in frames[:-1]:
        assembly.begin(frame)
    with pytest.raises(DecodeError):
        assembly.begin(frames[-1])


@pytest.mark.parametrize("fragment", [b"", b"\1a", b"\0abc"])
def test_an_invalid_fragment_is_refused(fragment: bytes) -> None:
    assembly = Assembly(LIMIT)
    assembly.begin(announcement(0, [b"ab", b"c"]))
    with pytest.raises(DecodeError):
        assembly.add(fragment)


def test_only_the_attachments_of_a_signal_may_be_larger_than_a_value() -> None:
    assembly, large = Assembly(1 << 30), bytes(SIZE_LIMIT_BYTES + 1)
    assembly.begin(announcement(0, [bytes(SIZE_LIMIT_BYTES), large]))
    with pytest.raises(DecodeError, match="without its attachments"):
        assembly.begin(announcement(1, [large, b"x"]))
