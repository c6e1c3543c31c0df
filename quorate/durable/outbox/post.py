"""What all outboxes of a node share: the way to other objects, the tickets of receivers, and the list of failing senders."""

from asyncio import Future, Task
from collections import OrderedDict
from collections.abc import Callable, Coroutine, Mapping
from contextlib import suppress
from dataclasses import dataclass
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Protocol

from quorate.consensus import Store
from quorate.core import Backlog, NoProcess, NotCallable, ProcessNode, QuorateError, Ref
from quorate.core.servers.late_calls import Variant
from quorate.durable.stores.losses import NO_PART
from quorate.durable.stores.records import ENDED
from quorate.registry.grace import jeopardy_over
from quorate.registry.records.addresses import Address, is_entity
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import WANTS
from quorate.registry.routing.outbox_calls import CONFIRM, Answer

from .rows import Row

if TYPE_CHECKING:
    from quorate.durable.transactions.journal import Journal

TICKETS_LIMIT = 20_000  # a missing one costs a round trip
RECENT_REFS = 256
CRASHES_LIMIT = 10_000
SHOWN_BYTES = 1024  # larger arguments are not shown to the operator

_variant = lru_cache(maxsize=1024)(Variant)


class Failing(Protocol):
    """An outbox that has `failed` messages, by number. Refused ones are among them."""

    rows: dict[int, Row]
    failed: set[int]


@dataclass(eq=False, slots=True)
class Stalled:
    """What stays in memory of a failing outbox while its entity is stopped. The next start goes on with it.

    `rows` are the failed ones, without large arguments. `calls` are the attempts under way, by the key of their message.
    `until` is the monotonic time of the next attempt.
    """

    address: Address
    rows: dict[int, Row]
    failed: set[int]
    calls: dict[str, Future[Answer | Exception]]
    anchors: Mapping[int, object]  # see `attempts.py`
    until: float

    def left_s(self, now: float) -> float:
        return 0.0 if any(call.done() for call in self.calls.values()) else self.until - now


class Post:
    """`ref(*address)` makes a reference, and `task` starts a task of the node."""

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        directory: Directory,
        ref: Callable[[bytes, bytes], Ref[Any]],
        task: Callable[[Coroutine[Any, Any, Any]], Task[Any]],
    ) -> None:
        self.ref = ref
        self.task = task
        self.token = node.lowlevel.runtime.entropy.token
        self.clock = node.lowlevel.runtime.clock
        self.backlog = Backlog(self.clock)
        self.failing: dict[Address, Failing] = {}
        self.tickets: OrderedDict[Address, bytes] = OrderedDict()
        self.crashes: OrderedDict[str, Row] = (
            OrderedDict()
        )  # by key: messages that have crashed their own sender
        # These two are for `UnmarkedDelivery`.
        self.running: dict[str, float] = {}  # since when, by key
        self.answers: OrderedDict[bytes, tuple[object, Answer]] = OrderedDict()  # the last of each stream
        self.warned: set[object] = set()  # methods, each with a text
        self._recent_ref = lru_cache(RECENT_REFS)(lambda to, timeout_s: ref(*to).within(timeout_s))
        self._store = store
        self._directory = directory

    def epoch(self) -> object:
        """It changes when a database has lost writes. With PostgreSQL as the store, that ends each session."""
        return self._store.session.id, self._store.peek(ENDED).value

    def may_send(self, journal: "Journal | None") -> bool:
        """Whether an attempt may leave now. Unlike a save, it has no fence, so it needs the lease."""
        return can_save(journal) and self._store.session.valid()

    async def lease_decided(self) -> None:
        await jeopardy_over(self._store.session)

    def release(self, stalled: Stalled) -> None:
        """Its entity has started, or has left this node."""
        if self.failing.get(stalled.address) is stalled:
            del self.failing[stalled.address]
        while stalled.calls:
            stalled.calls.popitem()[1].cancel()

    def keep_crash(self, row: Row) -> None:
        self.crashes[row.key] = row._replace(arguments=b"")
        if len(self.crashes) > CRASHES_LIMIT:
            self.crashes.popitem(last=False)

    def keep_ticket(self, of: Address, ticket: bytes) -> None:
        self.tickets[of] = ticket
        if len(self.tickets) > TICKETS_LIMIT:
            self.tickets.popitem(last=False)

    def call(
        self, to: Address, timeout_s: float, method: str, *args: object, **kwargs: object
    ) -> Coroutine[Any, Any, Any]:
        variant: Any = _variant(method)
        return self._recent_ref(to, timeout_s).call(variant, *args, **kwargs)

    async def confirm(self, sender: Address, stream: bytes, number: int) -> bool:
        """Whether a sender will never repeat its messages up to this one. Raises the errors of a call, and of the store."""
        from .control import ask

        try:
            return await ask(self.ref(*sender), CONFIRM, stream, number, absent=True) is True
        except NoProcess, NotCallable:
            return not is_entity(sender) and await self._store.get(WANTS + (sender[1] or sender[0])) is None


async def touch(journal: "Journal") -> bool:
    """See `stores/losses.py`. Returns whether the write is stored, and the object still speaks for its state."""
    if can_save(journal):
        with suppress(QuorateError):  # the object starts again
            await journal.save_apart({NO_PART: None})
    return can_save(journal)


def can_save(journal: "Journal | None") -> bool:
    """Whether the object still speaks for its state, or may again after a jeopardy. Code that runs outside of its process asks this after each `await`."""
    if journal is None:
        return False
    ended = journal.closed or journal.retired is not None or journal.machine.failure is not None
    return not ended and journal.owned.lasts() and journal.host.alive()
