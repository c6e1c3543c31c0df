"""Turns under a session: numbers are never reused, the window is respected, and no caller is forgotten."""

import asyncio
from collections import deque

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from quorate.consensus.engines.client import admission
from quorate.consensus.engines.client.admission import (
    LEAST,
    WINDOW,
    WINDOW_BYTES,
    Admission,
    Congestion,
    RequestWindow,
)
from quorate.consensus.engines.client.protocol import Receipt
from quorate.consensus.errors import NoQuorum, Overloaded, StoreStopped
from quorate.consensus.state.commands import COMMAND_LIMIT_BYTES, REQUEST_LIMITS
from quorate.consensus.store import Timing
from quorate.consensus.transport import StoreChannel
from tests.support import ManualClock, run, turns

from .cluster import store_message
from .virtual import run_virtual
from .world import World, put


def test_the_window_is_within_what_replicas_remember() -> None:
    assert REQUEST_LIMITS.requests > WINDOW
    assert REQUEST_LIMITS.size_bytes > WINDOW_BYTES + COMMAND_LIMIT_BYTES


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 1 << 20), st.integers(0, 1 << 30)), max_size=200))
def test_numbers_grow_and_the_floor_is_the_oldest_one_that_is_still_wanted(
    steps: list[tuple[bool, int, int]],
) -> None:
    requests = RequestWindow(7)
    wanted: dict[int, int] = {}
    weights: dict[int, int] = {}
    last = 0
    for begin, size_bytes, which in steps:
        if begin and requests.room():
            sequence = requests.begin(which % (1 << 20))  # an estimate
            assert sequence == last + 1
            last = sequence
            requests.weigh(sequence, size_bytes)
            wanted[sequence] = weights[sequence] = size_bytes
        elif wanted:
            sequence = sorted(wanted)[which % len(wanted)]
            del wanted[sequence]
            requests.end(sequence)
        assert requests.floor == min(wanted, default=last + 1)
        held = [weights[sequence] for sequence in range(requests.floor, last + 1)]
        assert requests.room() == (len(held) < WINDOW and sum(held) < WINDOW_BYTES)


def serve(
    timing: Timing, per_s: float, *, slower: float = 1.0, slower_from: int = 10_000
) -> tuple[Congestion, float]:
    """A store that handles `per_s` items a second, in order, for endless callers. Some of the items are keepalives.

    With the item `slower_from`, everything becomes `slower`. Also returns the least time that the session had left.
    """
    congestion = Congestion(timing)
    now, valid_until, ask_at, look_at = 0.0, 0.9 * timing.session_ttl_s, 0.0, 0.0
    waiting: deque[float | None] = deque()  # None: a request; otherwise, when a keepalive was sent
    under_way, shortest_s = 0, timing.session_ttl_s
    for number in range(20_000):
        if number == slower_from:
            per_s /= slower
        if now >= ask_at:
            waiting.append(now)
            ask_at = now + timing.keepalive_s
        while under_way < congestion.size:
            waiting.append(None)
            under_way += 1
        now += 1.0 / per_s
        sent_at = waiting.popleft()
        if sent_at is None:
            congestion.answered(under_way)
            under_way -= 1
        else:
            valid_until = sent_at + 0.9 * timing.session_ttl_s
        if now >= look_at:
            congestion.look(now, (valid_until - now) / (0.9 * timing.session_ttl_s), under_way)
            look_at = now + timing.heartbeat_s / 2
        shortest_s = min(shortest_s, valid_until - now)
    return congestion, shortest_s


@pytest.mark.long
@given(st.floats(30.0, 30_000.0), st.sampled_from([Timing.local(), Timing.lan(), Timing.wan()]))
@example(36.0, Timing.lan())  # too slow for a limit that begins with 64
@settings(max_examples=30)
def test_keepalives_come_in_time_however_slow_the_processors_are(per_s: float, timing: Timing) -> None:
    congestion, shortest_s = serve(timing, per_s)
    assert congestion.size >= LEAST
    assert shortest_s > 0.0 or LEAST / per_s > 0.3 * timing.session_ttl_s


@pytest.mark.long
@pytest.mark.parametrize(("timing", "per_s"), [(Timing.lan(), 2000.0), (Timing.local(), 7500.0)])
def test_a_session_survives_when_the_processors_become_four_times_slower(
    timing: Timing, per_s: float
) -> None:
    """At whatever moment between two keepalives that happens."""
    moments = range(
        10_000, 10_000 + round(2 * timing.keepalive_s * per_s), round(timing.keepalive_s * per_s / 6)
    )
    assert min(serve(timing, per_s, slower=4.0, slower_from=moment)[1] for moment in moments) > 0.0


def test_an_outage_does_not_make_a_node_slow_afterwards() -> None:
    congestion = Congestion(Timing.lan())
    congestion.size = 200
    for tick in range(100):
        congestion.look(tick * 0.05, 0.0, 200)
    assert congestion.size == 100
    for under_way in range(200, 0, -1):
        congestion.answered(under_way)
    assert 100 <= congestion.size < 102
    congestion.look(99.0, 0.0, 3)  # so few requests are no reason
    assert congestion.size >= 100


def test_who_waits_for_the_end_of_congestion_is_let_in_as_others_leave() -> None:
    async def main() -> None:
        turnstile = Admission(ManualClock(), Timing.lan(), Sessions())
        inside = [await turnstile.acquire(1e9, 0) for _ in range(LEAST)]
        waiting = acquire(turnstile)
        await turns(3)
        assert not waiting.done()
        turnstile.release(*inside[5])
        await turns(3)
        assert waiting.done()

    run(main())


class Sessions:
    """The id of the valid session; 0 for none."""

    def __init__(self) -> None:
        self.id = 1

    def __call__(self) -> int:
        return self.id


def uncongested(session: Sessions | None = None, clock: ManualClock | None = None) -> Admission:
    turnstile = Admission(clock or ManualClock(), Timing.lan(), session or Sessions())
    turnstile.congestion.size = WINDOW
    return turnstile


def acquire(
    turnstile: Admission, deadline: float = 1e9, size_bytes: int = 0
) -> "asyncio.Future[tuple[RequestWindow, int]]":
    return asyncio.ensure_future(turnstile.acquire(deadline, size_bytes))


def test_who_finds_no_room_is_let_in_later_first_come_first_served() -> None:
    async def main() -> None:
        turnstile = uncongested()
        inside = [await turnstile.acquire(1e9, 0) for _ in range(WINDOW)]
        waiting = [acquire(turnstile) for _ in range(5)]
        await turns(3)
        assert len(turnstile) == 5 and turnstile.enter() is None
        turnstile.release(*inside[1])  # the oldest one is still under way, so no result can be forgotten
        await turns(3)
        assert len(turnstile) == 5
        turnstile.release(*inside[0])
        await turns(3)
        assert [turn.done() for turn in waiting] == [True, True, False, False, False]
        assert [turn.result()[1] for turn in waiting[:2]] == [WINDOW + 1, WINDOW + 2]
        assert not acquire(turnstile).done()  # no caller overtakes those that wait

    run(main())


def test_without_a_session_everybody_waits_and_a_new_one_counts_from_one() -> None:
    async def main() -> None:
        session = Sessions()
        turnstile = uncongested(session)
        old, sequence = await turnstile.acquire(1e9, 0)
        assert (old.session, sequence) == (1, 1)
        session.id = 0
        waiting = [acquire(turnstile) for _ in range(3)]
        await turns(3)
        turnstile.admit()
        assert not any(turn.done() for turn in waiting)
        session.id = 9
        turnstile.admit()
        await turns(3)
        assert [(turn.result()[0].session, turn.result()[1]) for turn in waiting] == [(9, 1), (9, 2), (9, 3)]
        turnstile.release(old, sequence)
        assert waiting[0].result()[0].floor == 1

    run(main())


def test_who_waited_is_weighed_before_the_next_one_is_let_in() -> None:
    """A thousand large writes that wait for a session must not be sent to the leader together."""

    async def main() -> None:
        session = Sessions()
        session.id = 0
        turnstile = uncongested(session)
        waiting = [acquire(turnstile, size_bytes=WINDOW_BYTES // 4) for _ in range(9)]
        await turns(3)
        session.id = 1
        turnstile.admit()
        await turns(3)
        assert [turn.done() for turn in waiting] == [True] * 4 + [False] * 5
        turnstile.release(*waiting[0].result())
        await turns(3)
        assert sum(turn.done() for turn in waiting) == 5
        for turn in waiting[5:]:
            turn.cancel()

    run(main())


def test_a_turn_that_nobody_takes_any_more_is_not_lost() -> None:
    async def main() -> None:
        turnstile = uncongested()
        inside = [await turnstile.acquire(1e9, 0) for _ in range(WINDOW)]
        gone, other, next_ = acquire(turnstile), acquire(turnstile), acquire(turnstile)
        await turns(3)
        other.cancel()  # while it waits
        turnstile.release(*inside[0])
        gone.cancel()  # in the very turn in which it was admitted
        await turns(3)
        requests, sequence = inside[1]
        turnstile.release(requests, sequence)
        await turns(3)
        assert next_.done() and not next_.cancelled()
        for each in [*inside[2:], next_.result()]:
            turnstile.release(*each)
        assert requests.floor == requests.begin(0)  # every number has been released

    run(main())


def test_who_waits_too_long_is_told_so_and_the_others_keep_their_places() -> None:
    async def main() -> None:
        session, clock = Sessions(), ManualClock()
        session.id = 0
        turnstile = uncongested(session, clock)
        hasty, patient = acquire(turnstile, clock.monotonic() + 5.0), acquire(turnstile)
        await turns(3)
        clock.advance(4.4)
        await turns(3)
        assert len(turnstile) == 2
        clock.advance(0.2)  # the remaining time would not be enough for a reply
        await turns(3)
        assert isinstance(hasty.exception(), NoQuorum) and len(turnstile) == 1
        turnstile.fail_all(lambda: StoreStopped("over"))
        await turns(3)
        assert isinstance(patient.exception(), StoreStopped)

    run(main())


def test_who_waits_in_vain_while_others_are_answered_hears_that_there_is_too_much_to_do() -> None:
    async def main() -> None:
        clock = ManualClock()
        turnstile = uncongested(clock=clock)
        inside = [await turnstile.acquire(1e9, 0) for _ in range(WINDOW)]
        for answered, error in (True, Overloaded), (False, NoQuorum):
            waiting = acquire(turnstile, clock.monotonic() + 5.0)
            await turns(3)
            clock.advance(1.0)
            if answered:
                turnstile.release(*inside[1], answered=True)
            clock.advance(4.0)
            await turns(3)
            assert isinstance(waiting.exception(), error)

    run(main())


def test_what_is_urgent_goes_first() -> None:
    async def main() -> None:
        turnstile = uncongested()
        inside = [await turnstile.acquire(1e9, 0) for _ in range(WINDOW)]
        other = acquire(turnstile)
        urgent = [asyncio.ensure_future(turnstile.acquire(1e9, 0, urgent=True)) for _ in range(2)]
        await turns(3)
        for gone in inside[:2]:
            turnstile.release(*gone)
        await turns(3)
        assert [turn.done() for turn in (other, *urgent)] == [False, True, True]
        other.cancel()
        await turns(3)

    run(main())


def test_the_queue_itself_has_an_end() -> None:
    async def main() -> None:
        session = Sessions()
        session.id = 0
        turnstile = uncongested(session)
        limit, admission.WAITING_LIMIT = admission.WAITING_LIMIT, 3
        try:
            waiting = [acquire(turnstile) for _ in range(4)]
            await turns(3)
            assert isinstance(waiting[3].exception(), Overloaded)
            assert not any(turn.done() for turn in waiting[:3])
        finally:
            admission.WAITING_LIMIT = limit
        for turn in waiting[:3]:
            turn.cancel()
        await turns(3)

    run(main())


def test_proposals_that_wait_for_a_lost_receipt_are_sent_after_the_next_one() -> None:
    async def main() -> None:
        async with World() as world:
            await world.led_by("a")
            lost: list[bytes] = []

            def lose(source: str, target: str, lane: StoreChannel, payload: bytes) -> bool:
                if lane is StoreChannel.STORE and not lost and isinstance(store_message(payload), Receipt):
                    lost.append(payload)
                    return True
                return False

            world.hold = lose
            await asyncio.gather(*(put(world["b"], key, bytes(600_000)) for key in (b"one", b"two")))
            assert lost

    run_virtual(main())
