"""The process of one ownership of a singleton: its unhandled messages, and the state that it has handed over."""

import asyncio
from collections.abc import Iterable

from quorate.consensus import KeyValue
from quorate.core import Pid
from quorate.registry.entities.held_process import HeldProcess
from quorate.registry.entities.partition import Partition
from quorate.registry.entities.reminders import Reminders
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import CHECKPOINT_BYTES, History, OwnerRecord
from quorate.registry.routing.delivery_machine import Envelope
from quorate.registry.routing.messages import ParkedStateOffer, StateTransfer
from quorate.registry.states.owned import Owned

NOT_KNOWN = b""  # no encoded state is empty


class Instance(HeldProcess):
    """See the module. Its runner changes it."""

    __slots__ = (
        "_handing_over",
        "_over",
        "_writing",
        "asked",
        "began",
        "begun",
        "checkpoint",
        "dialling",
        "dropped",
        "encoded",
        "expired",
        "fence",
        "given_up",
        "handed",
        "holds",
        "in_doubt",
        "in_doubt_holds",
        "jobs",
        "over",
        "own",
        "owned",
        "postponed",
        "reconciling",
        "reminders",
        "restarts",
        "saving",
        "shared",
        "state",
        "to_keep",
        "unhandled",
    )

    def __init__(self, own: OwnerRecord) -> None:
        super().__init__()
        self.own = own
        self.fence = own.fence
        self.unhandled: dict[int, Envelope] = {}  # accepted messages by number, in order
        self.dropped: list[int] = []  # the numbers of those that the process had not begun when it exited
        # The revision of the checkpoint that it started from, or None once the singleton has been used.
        self.began: int | None = None
        self.begun = False  # `take_over` has completed for the first time
        self.restarts = False  # it was stopped, and begins again with the state of an earlier owner
        self.jobs: KeyValue | None = None  # the record of when its periodic jobs have run
        self.owned: Owned | None = None  # these two are made when they are first needed
        self.reminders: Reminders | None = None
        self.handed = False  # it has handed over, so it needs its state back before it can continue
        self.state: object = None  # what `hand_over` returned
        self.encoded: bytes | None = None
        self.checkpoint: KeyValue | None = None  # the last one that the store is known to have
        self.in_doubt: bytes | None = None  # a later checkpoint that the store may or may not have taken
        self.in_doubt_holds: tuple[int, ...] = ()  # those of `holds` that it contains
        # A checkpoint that the process is waiting for, while nothing else can change its state. If the
        # session is lost meanwhile, this is the state to park.
        self.saving: bytes | None = None
        # Before it starts: pending requests for earlier states, by fence.
        self.asked: dict[int, asyncio.Future[ParkedStateOffer | None]] = {}
        # By host, while such a request waits for a link: a future that is done if the dial is refused.
        self.dialling: dict[Pid, asyncio.Future[None]] = {}
        self.expired: tuple[int, ...] = ()  # fences of earlier ownerships whose states it has given up
        self.holds: dict[int, None] = {}  # fences of earlier ownerships whose states it contains
        # What this owner has in common with a later one that also has them, until the store certainly knows that this one does.
        self.shared: bytes | None = None
        self.postponed: dict[int, float] = {}  # since when offers have had to wait, by fence
        # Offers that it is handling, by the fences of all states in them.
        self.reconciling: dict[int, ParkedStateOffer] = {}
        # A state that is too large for the store, to be kept until the new owner has it on disk.
        self.to_keep: ParkedState | None = None
        self._writing: asyncio.Lock | None = None
        self._handing_over: asyncio.Lock | None = None
        self.given_up: asyncio.Future[bool] | None = None  # on retiring: whether the store took its state
        self.over = False  # the process is dead, or will never be started
        self._over: asyncio.Event | None = None

    @property
    def interrupted(self) -> bool:
        """See `HeldProcess`. No message changes the state of a partition."""
        return super().interrupted and not isinstance(self.server, Partition)

    def ended(self) -> None:
        """The process is dead, or will never be started."""
        self.over = True
        if self.reminders is not None:
            self.reminders.stop()
        self.owned = self.reminders = None  # they refer to this instance
        if self._over is not None:
            self._over.set()

    async def until_ended(self) -> None:
        if not self.over:
            self._over = self._over or asyncio.Event()
            await self._over.wait()

    def handing_over(self) -> asyncio.Lock:
        """The lock that separates handing the state over from taking it back."""
        if self._handing_over is None:
            self._handing_over = asyncio.Lock()
        return self._handing_over

    def took(self, fences: Iterable[int], state: bytes) -> None:
        """The singleton contains the states of these ownerships now. The store has to record that, unless it has."""
        new = [fence for fence in fences if fence not in self.holds]
        if new:
            self.holds.update(dict.fromkeys(new))
            self.shared = state

    def merged(self, offer: ParkedStateOffer, history: History) -> None:
        """`reconcile` has merged this state. A later owner that also has it can tell what both have in common only if both states
        began with the same checkpoint.
        """
        known = 0 if self.checkpoint is None else self.checkpoint.mod_revision
        same = any(one.fence == offer.fence and one.base == known for one in history.missing)
        alone = self.shared is None and self.in_doubt is None and same
        self.took(held_by(offer), offer.state if alone else NOT_KNOWN)

    def has(self, fence: int, history: History) -> bool:
        """Whether this singleton has the state that the ownership `fence` left, or will have it in a moment."""
        return fence in self.holds or fence in self.reconciling or not history.lacks(fence)

    def dealt_with(self, fences: Iterable[int]) -> None:
        """The states of these ownerships are taken in, or may be offered again."""
        for fence in fences:
            self.reconciling.pop(fence, None)

    def mark_used(self) -> None:
        self.began = None

    def check_use(self) -> None:
        """Clear `began` if the singleton has acted by itself since it started: with a timer, a task or a child."""
        control = self.control
        if control is not None and (
            control.used or (control.dependents is not None and control.dependents.used)
        ):
            self.began = None

    def does_one_thing(self) -> bool:
        """Whether only the message in progress, or `take_over`, can change the state of the singleton."""
        control = self.control
        return control is not None and not (control.dependents or control.reentrant_calls)

    def writing(self) -> asyncio.Lock:
        """The lock for writing its checkpoint or history, because each write is guarded by the previous one."""
        if self._writing is None:
            self._writing = asyncio.Lock()
        return self._writing

    def is_small(self) -> bool:
        """Whether the state that was handed over fits into the store."""
        return self.encoded is not None and len(self.encoded) <= CHECKPOINT_BYTES


def held_by(found: StateTransfer | ParkedStateOffer) -> tuple[int, ...]:
    """The fences of all ownerships whose states the transfer or offer contains."""
    return (found.fence, *found.holds) if isinstance(found, ParkedStateOffer) else (found.fence,)
