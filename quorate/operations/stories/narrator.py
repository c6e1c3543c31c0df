"""Tells the story of one activation. `cells.py` reports its messages, and the object itself the rest (see `ObjectListener`).

It only looks: it schedules nothing, keeps no value, and adds no frame to a traceback. So a simulation runs the same with and without it.
"""

from asyncio import CancelledError
from collections.abc import Callable, Mapping, Sequence
from contextvars import ContextVar
from dataclasses import dataclass
from functools import partial
from typing import Any

from quorate.core import Clock, Request
from quorate.core.scheduling.tracing import CALL
from quorate.core.values.message_types import MessageTypes
from quorate.durable.entities.mask import Mask
from quorate.durable.models.mentions import secret_names
from quorate.durable.transactions.parts import Changes, Parts
from quorate.registry.description import description_of
from quorate.registry.records.addresses import Address, describe
from quorate.registry.routing.direct import DirectCaller
from quorate.registry.routing.messages import WAKE
from quorate.registry.routing.outbox_calls import CONFIRM, TICKET
from quorate.registry.singletons.shards.message import LIBRARY, Message

from . import story as kinds
from .story import FAILURES, OF_LIFE, Line, Story
from .wording import (
    NEEDS_TICKET,
    Words,
    of_answer,
    of_changes,
    of_error,
    of_message,
    of_plain_message,
    of_result,
    of_state,
    of_stored_call,
    of_value,
    short_key,
)

_QUIET = (WAKE, CONFIRM)  # the library's own messages, which are told only if they fail


@dataclass(slots=True, eq=False)
class Turn:
    """One message while it is handled. Unless it is `told`, the story had no room for it."""

    story: Story
    method: str
    began_at: float
    told: bool
    number: int = 0
    save_s: float | None = None
    is_repeat: bool = False
    over: bool = False


TURN: ContextVar[Turn | None] = ContextVar("quorate_turn", default=None)
"""The message for which the running code works. Its tasks, and the casts that wait for its commit, inherit it."""


class Narrator:
    """`current` is the message in progress. Those `aside` are reentrant, or have run ahead of a commit."""

    def __init__(self, story: Story, clock: Clock, node: str, kind: type, types: MessageTypes) -> None:
        schema = description_of(kind).schema
        self.story = story
        self.mask = Mask(types) if schema is None else Mask(types, secret_names(schema.types), schema.types)
        self.current: Turn | None = None
        self.aside: dict[Request, Turn | None] = {}
        self._clock = clock
        self._node = node
        self._kind = kind
        self._expected: tuple[Turn, Line] | None = None

    def tell(
        self, kind: str, words: Callable[[], Words | None], turn: Turn | None = None, **times: Any
    ) -> bool:
        """Add a line if there is room, and return whether it did. Only then are its words made."""
        urgent = kind in FAILURES or kind in OF_LIFE
        if turn is not None and not (turn.told or urgent):
            return False
        if not self.story.has_room(self._clock.monotonic(), urgent=urgent) or (made := words()) is None:
            return False
        self._add(kind, made, turn, **times)
        return True

    def _add(self, kind: str, words: Words, turn: Turn | None, **times: Any) -> None:
        self.confirm()
        self.story.add(
            Line(self._clock.wall(), self._node, turn.number if turn else 0, kind, *words, **times)
        )

    def _turn(self) -> Turn | None:
        turn = TURN.get()
        return (
            turn if turn is not None and turn.story is self.story and (turn.told or not turn.over) else None
        )

    # Messages

    def expect(self, method: str, words: Callable[[], Words], wait_s: float | None) -> Turn:
        """A message may begin now. It is told with `confirm`, or with its first step."""
        now = self._clock.monotonic()
        self.current = turn = Turn(self.story, method, now, method not in _QUIET and self.story.has_room(now))
        if turn.told:
            line = Line(self._clock.wall(), self._node, 0, kinds.MESSAGE, *words(), wait_s=wait_s)
            self._expected = turn, line
        return turn

    def confirm(self) -> None:
        if self._expected is not None:
            (turn, line), self._expected = self._expected, None
            self.story.tell_gap(line.at, self._node)
            turn.number = self.story.messages = self.story.messages + 1
            self.story.add(line._replace(message=turn.number))

    def call_off(self) -> None:
        """The expected message takes another way."""
        if self.current is not None and not (self.current.told or self.current.method in _QUIET):
            self.story.left_out = max(0, self.story.left_out - 1)
        self.current = self._expected = None

    def begins(self, item: object, before: str = "") -> Turn:
        """A message from the mailbox, or from another node, begins."""
        if type(item) is not Request:
            turn = self.expect("", lambda: of_plain_message(item).within(before), None)
        else:
            caller, wait_s = item.caller, None
            is_cast = caller is None
            if type(caller) is Message:
                is_cast = caller.origin is not LIBRARY and not caller.origin.waits
                wait_s = None if caller.arrived_at is None else self._clock.monotonic() - caller.arrived_at
            elif type(caller) is DirectCaller:
                wait_s = 0.0
            words = partial(
                of_message, self.mask, "cast " if is_cast else "call ", item.method, item.args, item.kwargs
            )
            turn = self.expect(item.method, lambda: words().within(before), wait_s)
        self.confirm()
        return turn

    def returned(self, turn: Turn | None, value: object) -> None:
        if turn is not None and turn.told and not turn.over:
            failed, words = of_result(self.mask, turn.method, value)
            kind = kinds.ERROR if failed else kinds.RESULT
            if turn.is_repeat:
                kind, words = (
                    kinds.REPEAT,
                    words.within("is a repeat, so it does not run again; as before, it "),
                )
            elif words.text == NEEDS_TICKET:
                kind = kinds.EARLY
            self._add(kind, words, turn, **self._times(turn))
        self._end(turn)

    def raised(self, turn: Turn | None, error: BaseException) -> None:
        def words() -> Words:
            return Words("is cancelled") if isinstance(error, CancelledError) else of_error(self._kind, error)

        if turn is not None and not turn.over:
            if turn.told:
                self._add(kinds.ERROR, words(), turn, **self._times(turn))
            else:
                name = turn.method.split(" (")[0][:100] or "a message"
                self.tell(kinds.ERROR, lambda: words().within(f"{name} "), **self._times(turn))
        self._end(turn)

    def _times(self, turn: Turn) -> dict[str, Any]:
        return {"took_s": self._clock.monotonic() - turn.began_at, "save_s": turn.save_s}

    def _end(self, turn: Turn | None) -> None:
        if turn is not None:
            turn.over = True
        if turn is self.current:
            self.current = None

    # What it sends

    def sends(
        self, how: str, other: str, method: str, args: Sequence[Any], kwargs: Mapping[str, Any]
    ) -> Callable[[object, BaseException | None], None] | None:
        """See `Listener`."""
        turn, began_at = self._turn(), self._clock.monotonic()

        def words() -> Words:
            call = of_message(self.mask, "", method, args, kwargs)._replace(other=other)
            return call.within("calls ", " of") if how == CALL else call.within("casts ", " to")

        def ended(value: object, error: BaseException | None) -> None:
            if not isinstance(error, GeneratorExit):  # as when its node is gone
                failed, outcome = (
                    of_result(self.mask, method, value) if error is None else (True, of_error(None, error))
                )
                outcome = outcome.within(f"its call of {method.partition(' ')[0]} ")
                took_s = self._clock.monotonic() - began_at
                self._add(kinds.FAILED_CALL if failed else kinds.ANSWER, outcome, turn, took_s=took_s)

        return ended if self.tell(kinds.CALL if how == CALL else kinds.CAST, words, turn) else None

    # See `ObjectListener`

    def loaded(self, parts: Parts) -> None:
        self.tell(
            kinds.LOAD, lambda: (of_state(self.mask, parts) or Words("an empty state")).within("loads ")
        )

    def saves(self, changes: Changes) -> Callable[[BaseException | None], None]:
        return self._saving(
            lambda: (words := of_changes(self.mask, changes.items())) and words.within("saves ")
        )

    def checkpoints(self, state: object) -> Callable[[BaseException | None], None]:
        return self._saving(partial(of_value, "saves a checkpoint", state))

    def _saving(self, words: Callable[[], Words | None]) -> Callable[[BaseException | None], None]:
        turn, began_at = self._turn(), self._clock.monotonic()
        told = self.tell(kinds.SAVE, words, turn)

        def ended(error: BaseException | None) -> None:
            took_s = self._clock.monotonic() - began_at
            if error is not None:
                self.tell(
                    kinds.UNSAVED, lambda: of_error(None, error).within("the save "), turn, took_s=took_s
                )
            elif turn is not None and not turn.over:
                turn.save_s = (turn.save_s or 0.0) + took_s
            elif told:
                self._add(kinds.SAVE, Words("the save is durable"), turn, took_s=took_s)

        return ended

    def recognises_repeat(self) -> None:
        if (turn := self._turn()) is not None:
            turn.is_repeat = True

    def hands_over(self, state: object) -> None:
        self.tell(kinds.LEAVE, partial(of_value, "hands its state over", state))

    def interrupted(self) -> None:
        self.tell(kinds.LEAVE, lambda: Words("is interrupted, because its node has lost its lease"))

    def sets_reminder(self, method: str, arguments: bytes, when: str) -> None:
        self.tell(
            kinds.REMINDER,
            lambda: of_stored_call(self.mask, method, arguments).within("sets the reminder ", f" {when}"),
            self._turn(),
        )

    def cancels_reminder(self, name: str) -> None:
        self.tell(kinds.REMINDER, partial(of_value, "cancels a reminder", name), self._turn())

    def posts(self, key: str, method: str, arguments: bytes, to: Address) -> None:
        def words() -> Words:
            call = of_stored_call(self.mask, method, arguments)._replace(other=describe(to))
            return call.within(f"adds the message {short_key(key)}: ", " to its outbox, for")

        self.tell(kinds.POST, words, self._turn())

    def answered(self, key: str, method: str, to: Address, kind: int, body: bytes) -> None:
        if kind != TICKET:
            failed, words = of_answer(self.mask, kind, body)
            self._of_outbox(kinds.UNDELIVERED if failed else kinds.DELIVERED, key, method, to, words)

    def undelivered(self, key: str, method: str, to: Address, error_type: str, error: str) -> None:
        self._of_outbox(kinds.UNDELIVERED, key, method, to, of_value(f"fails with {error_type}", error))

    def _of_outbox(self, kind: str, key: str, method: str, to: Address, words: Words) -> None:
        words = words.within(f"its message {short_key(key)}: {method} ", ", at")
        self.tell(kind, lambda: words._replace(other=describe(to)))
