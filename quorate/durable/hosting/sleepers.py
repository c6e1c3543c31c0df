"""The entities of a shard that have stopped as idle, although their outboxes have failed or refused messages.

Their stored hints stay due, so a later owner starts each once, and lists its messages. This owner knows when they have work, and
defers their wakes until then.
"""

from dataclasses import dataclass
from math import inf

from quorate.core import Backlog, Clock
from quorate.durable.outbox.post import Post, Stalled
from quorate.durable.reminders.waker import REVIEW_S, Wake
from quorate.registry.records.hint import Hint
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.message import Message
from quorate.registry.timetable import WAIT_S

from .activation import StoredActivation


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
    """See the port."""

    def __init__(self, clock: Clock, post: Post, stops: Backlog) -> None:
        self._clock, self._post, self._stops = clock, post, stops
        self._by_key: dict[bytes, _Sleeper] = {}

    def __bool__(self) -> bool:
        return bool(self._by_key)

    def stops(self, entity: Activation) -> None:
        """An idle entity has saved its state."""
        runtime = entity.durable if isinstance(entity, StoredActivation) else None
        if runtime is None or runtime.mail is None or not runtime.mail.sender.is_stalled:
            return
        reminders, outbox = runtime.reminders, runtime.mail.sender.suspend()
        sleeper = _Sleeper(outbox, None if reminders is None else reminders.earliest())
        self._by_key[entity.key] = sleeper
        for call in outbox.calls.values():
            call.add_done_callback(lambda _: sleeper.wake_in(0.0))

    def defers(self, message: Message) -> bool:
        wake, sleeper, clock = message.caller, self._by_key.get(message.key), self._clock
        if sleeper is None or type(wake) is not Wake:
            return False
        reminder_s = inf if sleeper.reminder is None else sleeper.reminder.left_s(clock.wall())
        left_s = min(sleeper.outbox.left_s(clock.monotonic()), reminder_s, WAIT_S)
        sleeper.wake = wake if left_s > 0 else None
        if left_s > 0:
            wake.waker.again(wake, left_s)
        return left_s > 0

    def starts(self, key: bytes) -> None:
        """What is known of its times is void from now on. Its messages stay listed, because the start may fail."""
        if (sleeper := self._by_key.get(key)) is not None:
            sleeper.outbox.until = -inf
            sleeper.wake_in(REVIEW_S)

    def began(self, key: bytes) -> None:
        if key in self._by_key:
            self._post.release(self._by_key.pop(key).outbox)

    def close(self) -> None:
        self._stops.add(self.began, list(self._by_key))
