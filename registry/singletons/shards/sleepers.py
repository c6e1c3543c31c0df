"""The entities of a shard that have stopped as idle, although their outboxes have failed or refused messages.

Their stored hints stay due, so a later owner starts each once, and lists its messages. This owner knows when they have work, and
defers their wakes until then.
"""

from dataclasses import dataclass
from math import inf

from quorate.core import Backlog, Clock
from quorate.registry.records.hint import Hint
from quorate.registry.state.due.waker import REVIEW_S, Wake
from quorate.registry.state.outbox.post import Post, Stalled
from quorate.registry.timetable import WAIT_S

from .activation import Activation


@dataclass(slots=True)
class _Sleeper:
    outbox: Stalled
    reminder: Hint | None
    wake: Wake | None = None  # that is deferred

    def wake_in(self, delay_s: float) -> None:
        wake, self.wake = self.wake, None
        if wake is not None:
            wake.waker.again(wake, delay_s)


class Sleepers:
    """`starts` and `began` are for the keys in `by_key`."""

    def __init__(self, clock: Clock, post: Post, stops: Backlog) -> None:
        self._clock, self._post, self._stops = clock, post, stops
        self.by_key: dict[bytes, _Sleeper] = {}

    def stops(self, entity: Activation) -> None:
        """An idle entity has saved its state."""
        if entity.mail is None or entity.runtime is None or not entity.mail.sender.is_stalled:
            return
        reminders, outbox = entity.runtime.reminders, entity.mail.sender.suspend()
        sleeper = _Sleeper(outbox, None if reminders is None else reminders.earliest())
        self.by_key[entity.key] = sleeper
        for call in outbox.calls.values():
            call.add_done_callback(lambda _: sleeper.wake_in(0.0))

    def defer(self, wake: Wake) -> bool:
        """Have a wake repeated later, if its entity has nothing to do yet. Returns whether it is."""
        sleeper, clock = self.by_key.get(wake.key), self._clock
        if sleeper is None:
            return False
        reminder_s = inf if sleeper.reminder is None else sleeper.reminder.left_s(clock.wall())
        left_s = min(sleeper.outbox.left_s(clock.monotonic()), reminder_s, WAIT_S)
        sleeper.wake = wake if left_s > 0 else None
        if left_s > 0:
            wake.waker.again(wake, left_s)
        return left_s > 0

    def starts(self, key: bytes) -> None:
        """What is known of its times is void from now on. Its messages stay listed, because the start may fail."""
        self.by_key[key].outbox.until = -inf
        self.by_key[key].wake_in(REVIEW_S)

    def began(self, key: bytes) -> None:
        if key in self.by_key:
            self._post.release(self.by_key.pop(key).outbox)

    def close(self) -> None:
        self._stops.add(self.began, list(self.by_key))
