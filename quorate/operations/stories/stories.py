"""The stories that a node tells: which objects are watched, and by which narrators.

A watcher asks again and again, on each node to which its object may move. So a story begins with the object's start there.
An object is forgotten `WATCH_S` after the last question. While none is watched, the kernel and the shards have no listener.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from typing import TYPE_CHECKING, Any

from quorate.core import Clock, ProcessNode, Timer
from quorate.core.processes.cell import DEPENDENTS
from quorate.registry.errors import ClaimLost, SingletonError
from quorate.registry.records.addresses import Address, describe
from quorate.registry.routing.direct import MOVED
from quorate.registry.routing.router import SingletonRef
from quorate.registry.singletons.shards.activation import Activation
from quorate.registry.singletons.shards.lifecycle import DELETED, Stage
from quorate.registry.singletons.shards.message import Message
from quorate.registry.singletons.shards.shard import SAVED, Shard
from quorate.registry.singletons.shards.site import ShardListener

if TYPE_CHECKING:
    from .narrator import Narrator
    from .story import Line, Story
    from .wording import Words

WATCH_S, LOOK_S = 10.0, 0.5
WATCHED_LIMIT = 32  # objects
LINES_LIMIT, LINES_PER_S = 1000, 200  # of each


@dataclass(slots=True)
class _Watch:
    story: "Story"
    number: int  # tells it from other stories of this node
    until: float


class Stories:
    """`listen` sets the listener of all shards."""

    def __init__(
        self, node: ProcessNode, shards: Mapping[bytes, Shard], listen: Callable[[ShardListener | None], None]
    ) -> None:
        self.watched: dict[Address, _Watch] = {}
        self._node, self._set_listener = node, listen
        self._shards = shards
        self._clock: Clock = node.lowlevel.runtime.clock
        self._story_of: Callable[[Address], Story | None] = self._watched_story
        self._timer: Timer | None = None  # while any object is watched
        self._narrators: dict[object, Narrator] = {}  # by the `Dependents` of their objects

    def read(self, address: Address, cursor: Sequence[int]) -> "tuple[list[int], list[Line]]":
        """Watch an object. Returns a cursor, and the lines after the given one, which may be empty. Raises `SingletonError`."""
        watch = self.watched.get(address)
        if watch is None:
            if len(self.watched) >= WATCHED_LIMIT:
                raise SingletonError(
                    f"{WATCHED_LIMIT} objects are traced already. Close another trace, and wait {WATCH_S:g} s"
                )
            from .story import Story

            watch = self.watched[address] = _Watch(
                Story(LINES_LIMIT, LINES_PER_S), self._node.lowlevel.kernel.new_id(), 0.0
            )
            self._node.lowlevel.kernel.listener = self
            self._set_listener(self)
            if (one := self._running(address)) is not None and self._story_of == self._watched_story:
                self._join(one)
        self._look_later()
        watch.until = self._clock.monotonic() + WATCH_S
        watch.story.tell_gap(self._clock.wall(), self._node.name)
        identity = [self._node.lowlevel.creation, watch.number]
        lines = watch.story.after(cursor[2] if list(cursor[:2]) == identity else 0)
        return [*identity, watch.story.count], lines

    def record(self, clock: Clock, story_of: "Callable[[Address], Story | None]") -> None:
        """From now on, tell the stories of all objects by this clock, and to nobody else. It is for simulations."""
        self._clock, self._story_of = clock, story_of
        self._node.lowlevel.kernel.listener = self
        self._set_listener(self)
        for shard in self._shards.values():
            for one in shard.active.values():
                self._join(one)

    def close(self) -> None:
        if self._timer is not None:
            self._timer.cancel()

    def _look_later(self) -> None:
        if self.watched and self._timer is None:
            self._timer = self._node.lowlevel.runtime.clock.call_later(LOOK_S, self._look)

    def _look(self) -> None:
        for address in [
            address for address, one in self.watched.items() if one.until <= self._clock.monotonic()
        ]:
            del self.watched[address]
            if self._story_of == self._watched_story:
                if (one := self._running(address)) is not None and one.control is not None:
                    from .cells import silence

                    self._listen(one, None)
                    silence(one.control.cell)
                if not self.watched:
                    self._node.lowlevel.kernel.listener = None
                    self._set_listener(None)
                    self._narrators.clear()
        self._timer = None
        self._look_later()

    def _watched_story(self, address: Address) -> "Story | None":
        return self.watched[address].story if address in self.watched else None

    def _running(self, address: Address) -> Activation | None:
        shard = self._shards.get(address[0])
        return None if shard is None else shard.active.get(address[1])

    def _narrator_for(self, one: Activation) -> "Narrator | None":
        from .narrator import Narrator

        story, node = self._story_of((one.shard.lease.name, one.key)), self._node
        return (
            None if story is None else Narrator(story, self._clock, node.name, one.shard.kind, node.exports)
        )

    def _join(self, one: Activation, words: "Callable[[], Words] | None" = None) -> None:
        if one.control is not None and one.server is not None and (narrator := self._narrator_for(one)):
            from .cells import narrate
            from .story import START
            from .wording import Words

            narrator.tell(START, words or partial(Words, f"runs with the fence {one.fence}"))
            self._listen(one, narrator)
            narrate(one.control.cell, narrator)

    def _listen(self, one: Activation, narrator: "Narrator | None") -> None:
        assert one.control is not None
        if narrator is None:
            self._narrators.pop(one.control.dependents, None)
        else:
            self._narrators[one.control.dependents] = narrator
        if one.runtime is not None:
            one.runtime.listen(narrator)

    # See `ShardListener`

    def arrived(self, shard: bytes, message: Message) -> None:
        if self._story_of((shard, message.key)) is not None:
            message.arrived_at = self._clock.monotonic()

    def starts(self, one: Activation, state: object) -> None:
        from .wording import Words, of_value

        text = f"starts with the fence {one.fence}"
        self._join(one, lambda: Words(text) if state is None else of_value(f"{text} and the state", state))

    def stops(self, one: Activation, reason: object) -> None:
        if one.control is not None:
            self._narrators.pop(one.control.dependents, None)
        if (narrator := self._narrator_for(one)) is not None:
            kind, words = _end_of(one, reason)
            narrator.tell(kind, lambda: words)

    # See `Listener`

    def sends(
        self, how: str, to: object, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Callable[[object, BaseException | None], None] | None:
        if (narrator := self._narrators.get(DEPENDENTS.get())) is None:
            return None
        other = describe((to.name, to.key)) if isinstance(to, SingletonRef) else repr(to)
        return narrator.sends(how, other, method, args, kwargs)


def _end_of(one: Activation, reason: object) -> "tuple[str, Words]":
    from .story import CRASH, STOP
    from .wording import Words, of_error, of_value

    if one.stage in DELETED:
        return STOP, Words("has retired")
    if isinstance(reason, ClaimLost):
        return STOP, Words("stops, because its node has lost its lease")
    if isinstance(reason, BaseException):
        starting = one.stage in (Stage.STARTING, Stage.FAILING)
        return CRASH, of_error(one.shard.kind, reason).within(
            "does not start: it " if starting else "crashes: it "
        )
    if reason in (SAVED, MOVED):
        return STOP, Words(
            "has stopped as idle or paused" if one.shard.is_open else "has stopped on this node"
        )
    return STOP, of_value("exits", reason)
