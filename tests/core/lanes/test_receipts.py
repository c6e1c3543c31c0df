"""Fragments are confirmed rarely while they have the lane to themselves, but always before their sender has waited long."""

from collections.abc import Callable

from quorate.core.lanes.receipts import DELAY_S, Receipts
from quorate.core.lanes.send_queue import SHARED_FOR_BYTES, WINDOW_BYTES
from quorate.core.values.frames import FRAME_BYTES
from tests.support import ManualClock


class Receiver:
    """Gets two fragments in each read."""

    def __init__(self) -> None:
        self.clock = ManualClock()
        self.sent: list[int] = []
        self.received_bytes = self.batches = 0
        self._after_read: list[Callable[[], object]] = []
        self.receipts = Receipts(self.clock, self._after_read.append, self.sent.append)

    def read(self, size_bytes: int = 2 * FRAME_BYTES) -> None:
        for _ in range(size_bytes // (2 * FRAME_BYTES)):
            for _ in range(2):
                self.received_bytes += FRAME_BYTES
                self.receipts.arrived(self.received_bytes, self.batches)
            while self._after_read:
                self._after_read.pop()()


def test_a_lone_large_signal_gets_a_receipt_for_each_half_window() -> None:
    receiver = Receiver()
    receiver.read(WINDOW_BYTES)
    receiver.clock.advance(DELAY_S)
    assert receiver.sent == [WINDOW_BYTES // 2, WINDOW_BYTES]


def test_less_than_half_a_window_is_confirmed_after_the_delay() -> None:
    receiver = Receiver()
    for count in (1, 2):
        receiver.read()
        assert len(receiver.sent) == count - 1
        receiver.clock.advance(DELAY_S)
        assert receiver.sent[count - 1 :] == [receiver.received_bytes]


def test_beside_small_signals_each_read_is_confirmed_for_as_long_as_the_window_is_small() -> None:
    receiver = Receiver()
    receiver.batches += 1
    receiver.read(SHARED_FOR_BYTES)
    assert receiver.sent == list(range(2 * FRAME_BYTES, SHARED_FOR_BYTES + 1, 2 * FRAME_BYTES))
    receiver.sent.clear()
    receiver.read(WINDOW_BYTES)
    assert len(receiver.sent) == 2


def test_nothing_is_confirmed_after_the_end_of_the_link() -> None:
    receiver = Receiver()
    receiver.read()
    receiver.receipts.stop()
    receiver.clock.advance(DELAY_S)
    assert not receiver.sent
