"""Has the objects of one ownership look at what they have due, and keeps the hints of its partition tidy.

At the time of its hint, an object gets a `Wake` as a message, which starts an entity. That is repeated until its state names a later
time, or none (`agenda.py`). An object that runs has its own timers, so it gets the message only after `REVIEW_S`.

A hint may be needless: the store may have one for an entity that was deleted. So the state is read before the entity is started,
unless this ownership has seen it.
"""

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass
from math import inf

from quorate.core import Backlog, Clock, QuorateError, Timer, backoff_s
from quorate.durable.stores.hints import DUE, EXPIRING
from quorate.durable.stores.owned import Owned, Stores
from quorate.registry.records.hint import Hint
from quorate.registry.timetable import Budget, Timetable

UNDER_WAY = 64  # objects that a node wakes concurrently
REVIEW_S = 5.0
TIDY_S = 5.0  # after which hints follow their states, so that many changes share a write
FIRST_DELAY_S, MAX_DELAY_S = 0.1, 60.0  # before an object that has failed is woken again


@dataclass(eq=False, slots=True, repr=False)
class Wake:
    """The hint for a key, the message to its object, and the receiver of the reply. If it is `certain`, the state says the same."""

    waker: "Waker"
    key: bytes
    hint: bytes
    certain: bool
    deferred: bool = False  # its time has come while its object ran
    tries: int = 0
    in_vain: bool = False  # its class is no `Durable` any more, and has taken what it can handle

    @property
    def is_for_a_time(self) -> bool:
        from .pages import is_page

        return is_page(self.key) or Hint.decode(self.hint).longest_s == inf

    def left_s(self, now: float) -> float:
        return Hint.decode(self.hint).left_s(now)

    @property
    def current(self) -> bool:
        return self.waker.is_current(self)

    def reply(self, value: object) -> None:
        self.in_vain = value is True
        self.waker.again(self, REVIEW_S)

    def fail(self, error: Exception) -> None:
        self.waker.again(self, self.next_delay_s())

    def next_delay_s(self) -> float:
        self.tries += 1
        return backoff_s(self.tries - 1, FIRST_DELAY_S, MAX_DELAY_S)


def wakes_of_node(clock: Clock, budget: Budget) -> Timetable[Wake]:
    """The timetable that all wakers of a node share."""
    return Timetable[Wake](clock, budget, UNDER_WAY, lambda wake: wake.waker.begin(wake))


class Waker:
    """The `Watcher` of an ownership. `runs(key)` says whether an object runs, and `deliver` sends it the message."""

    def __init__(
        self,
        owned: Owned,
        stores: Stores,
        timetable: Timetable[Wake],
        runs: Callable[[bytes], bool],
        deliver: Callable[[Wake], None],
    ) -> None:
        from .pages import Pages

        self._owned = owned
        self._stores = stores
        self._clock = stores.clock
        self._timetable = timetable
        self._runs = runs
        self._deliver = deliver
        self._backlog = Backlog(stores.clock)
        self._wakes: dict[bytes, Wake] = {}  # for the hints in the front, and for the objects that run
        self._pages = Pages(owned)
        self._near: list[Wake] = []  # pages whose time has come
        self._outdated: dict[bytes, bytes] = {}  # hints that may be in pages
        self._claim = 1  # under which it has last tidied
        self._timer: Timer | None = None
        self._tidies = self._untidy = self._stopped = False

    # For the owner

    def open(self) -> None:
        self._untidy = True
        if not self._tidies and not self._stopped:
            self._cancel_timer()
            self._tidies = True
            self._stores.task(self._tidy())

    def found(self, keys: Iterable[bytes]) -> None:
        self._backlog.add(self._consider, keys)

    def saw(self, key: bytes, due: bytes | None) -> None:
        earlier = self._wakes.get(key)
        if earlier is not None and earlier.hint == due:
            earlier.certain = True
            if self._owned.front is not None and key in self._owned.front.wanted:
                self._tidy_later()
            return
        if due is not None and self._outdated.get(key) == due:
            del self._outdated[key]
        elif earlier is not None and earlier.certain and self._owned.keeps_hints:
            self._outdated.setdefault(key, earlier.hint)
        self._put(key, due, certain=True)
        self._tidy_later()

    def is_due(self, key: bytes) -> bool:
        wake = self._wakes.get(key)
        return wake is not None and wake.left_s(self._clock.wall()) <= 0

    @property
    def is_settled(self) -> bool:
        """Whether the front was read, and the store has all hints as they should be."""
        front = self._owned.front
        return front is not None and not (front.wanted or self._tidies or self._untidy)

    def next_hint(self) -> Hint | None:
        """The hint that is due first. Call this only while the waker `is_settled`."""
        assert self._owned.front is not None
        now = self._clock.wall()
        hints = map(Hint.decode, self._owned.front.stored.values())
        return min(hints, key=lambda hint: hint.left_s(now), default=None)

    def gone(self, key: bytes) -> None:
        """An object has stopped, and its timers with it."""
        self._forget_if_paged(EXPIRING + key)
        wake = self._wakes.get(key)
        if wake is None or not self._timetable.waits(wake):
            return
        if wake.deferred:
            self._timetable.add(wake, min(wake.next_delay_s(), REVIEW_S))
        else:
            self._forget_if_paged(key)

    def stop(self) -> None:
        self._stopped = True
        self._cancel_timer()
        wakes, self._wakes = self._wakes, {}
        self._backlog.add(self._timetable.remove, wakes.values())

    # For its wakes

    def is_current(self, wake: Wake) -> bool:
        return self._wakes.get(wake.key) is wake

    def begin(self, wake: Wake) -> None:
        from .pages import is_page

        deferred, wake.deferred = wake.deferred, True
        if not (wake.current and self._owned.lasts()) or (self._runs(wake.key) and not deferred):
            self.again(wake, REVIEW_S)
        elif is_page(wake.key):
            self._near.append(wake)
            self.open()
        elif wake.certain or wake.key.startswith(EXPIRING):
            self._deliver(wake)
        else:
            self._stores.task(self._verify(wake))

    def again(self, wake: Wake, least_s: float) -> None:
        self._timetable.done(wake)
        if wake.current:
            self._timetable.add(wake, least_s)

    # Internal

    async def _verify(self, wake: Wake) -> None:
        parts = None
        with suppress(QuorateError):  # the start reports it
            _, parts = await self._owned.load(wake.key).result()
        if wake.current and parts is not None and DUE not in parts:
            self._put(wake.key, None)
        if wake.current:
            self._deliver(wake)
        else:
            self._timetable.done(wake)

    def _consider(self, key: bytes) -> None:
        """Wait for a hint of the front, unless a better one is known."""
        front, known = self._owned.front, self._wakes.get(key)
        hint = None if front is None else front.wanted.get(key, front.stored.get(key))
        if hint is not None and (known is None or hint < known.hint):
            self._put(key, hint)

    def _put(self, key: bytes, hint: bytes | None, *, certain: bool = False) -> None:
        if (earlier := self._wakes.pop(key, None)) is not None:
            self._timetable.remove(earlier)
        if hint is not None and not self._stopped:
            wake = self._wakes[key] = Wake(self, key, hint, certain)
            self._timetable.add(wake)

    def _forget_if_paged(self, key: bytes) -> None:
        from .pages import FAR_S

        front, wake = self._owned.front, self._wakes.get(key)
        paged = front is not None and key not in front.stored and key not in front.wanted
        if paged and wake is not None and not self._runs(key) and wake.left_s(self._clock.wall()) > FAR_S:
            self._put(key, None)

    def _cancel_timer(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tidy_later(self) -> None:
        self._untidy = True
        if self._timer is None and self._owned.keeps_hints and not (self._tidies or self._stopped):
            self._timer = self._clock.call_later(TIDY_S, self.open)

    async def _tidy(self) -> None:
        self._untidy = False
        try:
            await self._tidy_once()
        except QuorateError as error:
            self._untidy = True
            if self._owned.lasts():
                self._stores.report(self._owned.name, error)
        self._tidies = False
        if self._untidy:
            self._tidy_later()

    async def _tidy_once(self) -> None:
        front = await self._owned.load_front()
        await self._owned.flush(front)
        outdated, self._outdated = self._outdated, {}
        if self._claim == front.claim:  # or else the writes that have outdated them may be lost
            await self._pages.drop(front, outdated)
        self._claim = front.claim
        while self._near:
            await self._pages.unload(front, self._near[0].key)
            self._put(self._near[0].key, None)
            self._timetable.done(self._near.pop(0))
        self._backlog.add(self._forget_if_paged, await self._pages.spill(front, self._clock.wall()))
