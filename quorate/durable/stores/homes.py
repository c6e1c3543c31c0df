"""Which state stores a node uses. A *home* is one of them, with the parts that guard and watch it.

A node has the home that its `states` names, unless the layout says that the states have moved (`layout.py`). During a move it has two.
"""

import asyncio
import logging
from collections.abc import AsyncIterator, Callable, Coroutine, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, NoReturn, Protocol, TypeAlias, TypeGuard

from quorate.consensus import Compare, KeyValue, Store, unchanged
from quorate.consensus.capabilities import capabilities_of
from quorate.core import Clock, ConfigError
from quorate.registry.errors import StateUnavailable

from .availability import Availability
from .checked import CheckedStore, checked, save_all_of
from .coordination import CoordinationStates
from .layout import COORDINATION, TABLES, VOTERS, VOTERS_NAME, Layout, Location
from .lineage import without_user
from .port import Changes, Fence, StateStore
from .records import LAYOUT, Place, Stored
from .setting import StatesSetting
from .tenancy import Tenancy

if TYPE_CHECKING:
    from .voters import VoterStates

log = logging.getLogger("quorate.registry")

States: TypeAlias = "CoordinationStates | VoterStates | CheckedStore"
Task = Callable[[Coroutine[Any, Any, Any]], "asyncio.Task[Any]"]


class Opener(Protocol):
    """Makes the built-in state stores for a node. Methods raise `ConfigError`, whose text has no password."""

    def address(self) -> str:
        """That of the node's `states`, or of the default. "" for an object."""
        ...

    def is_client(self) -> bool:
        """Whether the node runs no singletons or entities."""
        ...

    def names_store(self, address: str) -> bool:
        """Whether this is the URL of the node's `store`."""
        ...

    async def load_driver(self, address: str, clock: Clock) -> None:
        """Import what `open` needs, without holding up the event loop."""
        ...

    def open(self, address: str) -> StateStore: ...

    def for_records(self, address: str) -> str:
        """The address without secrets, as `open` takes it on other nodes."""
        ...


def _is_on_voters(states: StateStore) -> "TypeGuard[VoterStates]":
    if states.name != VOTERS_NAME:
        return False
    from .voters import VoterStates

    return isinstance(states, VoterStates)


class Home:
    """There are a `tenancy` and an `availability` if the states are in a database outside the cluster."""

    def __init__(self, states: StateStore, address: str, store: Store, clock: Clock, task: Task) -> None:
        where = getattr(states, "where", "")
        self.place = Place(states.name, where if isinstance(where, str) else "")
        self.address = address
        self.save_all = save_all_of(states)
        self.tenancy: Tenancy | None = None
        self.availability: Availability | None = None
        self.states: States
        if isinstance(states, CoordinationStates) or _is_on_voters(states):
            self.states = states
        else:
            self.states = database = checked(states)
            self.tenancy = Tenancy(database, store, clock, self._watch, self.place)
            self.availability = Availability(self.tenancy, clock)
        self.setting = StatesSetting(store, self.place) if self.tenancy is None else self.tenancy.setting
        self._task = task
        self._watchers: list[asyncio.Task[Any]] = []

    def is_at(self, location: Location) -> bool:
        return self.place in location.places or (self.address != "" and self.address == location.address)

    def open(self) -> None:
        if self.tenancy is not None and self.availability is not None:
            self.tenancy.open()
            self._watch(self.availability.run())

    def leave(self) -> None:
        for task in self._watchers:
            task.cancel()

    async def aclose(self) -> None:
        """Close a database that was opened for this home."""
        if self.tenancy is not None:
            await self.states.close()

    def _watch(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[Any]":
        self._watchers = [*(one for one in self._watchers if not one.done()), self._task(work)]
        return self._watchers[-1]


class Homes:
    """The homes of one node, according to its copy of the coordination store. `given` is its `states`."""

    def __init__(
        self, store: Store, clock: Clock, task: Task, inside: CoordinationStates, given: StateStore | None
    ) -> None:
        self._store, self._clock, self._task = store, clock, task
        self._inside, self._given = inside, given
        self._opener: Opener | None = None
        self._own = None if given is None else Home(given, "", store, clock, task)
        self._used: list[Home] = []
        self._layout: tuple[KeyValue | None, Layout] = None, Layout()
        self._warned_of: Place | None = None

    def equip(self, opener: Opener) -> None:
        """Call this before the first use. Without an opener, the node cannot follow a move."""
        self._opener = opener
        if self._own is not None:
            self._own.address = opener.address()

    async def close(self) -> None:
        for home in self._used:
            if home is not self._own:
                await home.aclose()

    @property
    def opener(self) -> Opener:
        if self._opener is None:
            raise ConfigError("only a `Node` can open another state store")
        return self._opener

    @property
    def own(self) -> Home | None:
        """The home that the node's `states` names."""
        return self._own

    def log_address(self) -> str:
        """See `Layout.logs`. "" unless the store is in a database."""
        return without_user(getattr(capabilities_of(self._store).database, "where", ""))

    def given_place(self) -> Place | None:
        return None if self._own is None else self._own.place

    def layout(self) -> Layout:
        item = self._store.peek(LAYOUT).value
        if item is not self._layout[0]:
            self._layout = item, Layout.decode(item)
        return self._layout[1]

    def guard(self) -> Compare:
        """Holds while `of` gives the same answers."""
        return unchanged(LAYOUT, self.layout().revision)

    def present(self) -> Home:
        """The home of the cluster's states. During a move it is the source, until all owners have left it."""
        layout, own = self.layout(), self._own
        if layout.revision and (own is None or layout.moves or own.place in layout.outdated):
            return self.at(layout.present)
        if own is not None:
            return self._use(own)
        return self.at(Location(COORDINATION if self._opener is None else self._opener.address()))

    def of(self, stored: Stored) -> Home:
        """The home of the owner with this record."""
        layout = self.layout()
        return self.at(layout.other) if layout.is_in_other(stored) else self.present()

    def in_use(self) -> list[Home]:
        """The homes that owners may have."""
        layout = self.layout()
        return [self.present(), self.at(layout.other)] if layout.is_split else [self.present()]

    def at(self, location: Location) -> Home:
        """The node's own setting comes first, because it may have another login than the recorded one."""
        for home in filter(None, (self._own, *self._used)):
            if home.is_at(location):
                return self._use(home)
        try:
            if location.address not in (COORDINATION, TABLES, VOTERS) and self._may_be_copy():
                raise ConfigError("its `store` has another address than at the move, and may be a copy")
            return self._use(self.visit(location.address))
        except ConfigError as error:
            home = self._home(_Unopened(location, error), location.address)
            if self._opener is not None and self._opener.is_client():
                home.availability = None  # it is ready without, and `connect` takes no `states`
            return self._use(home)

    def visit(self, address: str) -> Home:
        """A new home, which the caller closes. Raises `ConfigError`."""
        if address == COORDINATION:
            return self._home(self._inside, COORDINATION)
        if not address:
            raise ConfigError("the cluster does not know its address")
        return self._home(self.opener.open(address), address)

    def look(self) -> None:
        """Follow the layout. Call this periodically."""
        layout, present = self.layout(), self.present()
        if layout.moves:
            self.at(layout.other)
        if Place(VOTERS_NAME) in layout.outdated:  # their journal still counts on the replicas
            with suppress(ConfigError):  # the store may have been copied to another engine
                self.opener.open(VOTERS)
        self.leave_outdated()
        if self._own not in (None, present) and not layout.moves and self._warned_of != present.place:
            self._warned_of = present.place
            log.warning(
                "the cluster's states have moved to %s, which this node uses. Its `states` still names %s: change or remove that",
                *(present.place, self.given_place()),
            )

    def leave_outdated(self) -> None:
        """Call this when the layout changes, or a home that was opened during a replay of the log reports that it is the wrong one."""
        layout = self.layout()
        # Owners may still use a home that is only another address of the present one.
        for home in [one for one in self._used if one.place in layout.outdated]:
            if not any(map(home.is_at, layout.ends())):
                self._used.remove(home)
                home.leave()
                if home is self._own and self._given is not None:
                    self._own = self._home(self._given, home.address)
                else:
                    self._task(home.aclose())

    def _may_be_copy(self) -> bool:
        """`states` cannot name both ends of a move, so until it has ended, only `Tenancy` keeps a copy out."""
        layout = self.layout()
        return bool(layout.logs) and not layout.moves and self.log_address() not in layout.logs

    def _home(self, states: StateStore, address: str) -> Home:
        return Home(states, address, self._store, self._clock, self._task)

    def _use(self, home: Home) -> Home:
        if home not in self._used:
            self._used.append(home)
            home.open()
        return home


class _Unopened(CheckedStore):
    """Takes the place of a store that this node cannot open, so that its health and its owners say why."""

    def __init__(self, location: Location, cause: ConfigError) -> None:
        self.name, self.where = location.places[0] if location.places else Place(str(location))
        self._why = f"this node needs `states`. It cannot open {location}: {cause}"

    def _refuse(self) -> NoReturn:
        raise StateUnavailable(self._why)

    async def fence(self, owner: bytes) -> NoReturn:
        self._refuse()

    async def fences(self) -> NoReturn:
        self._refuse()

    async def read(self, owner: bytes, key: bytes) -> NoReturn:
        self._refuse()

    def key_pages(self, owner: bytes) -> AsyncIterator[Sequence[bytes]]:
        self._refuse()

    async def write(self, owner: bytes, key: bytes, fence: Fence, changes: Changes, since: Fence) -> None:
        self._refuse()

    async def delete(self, owner: bytes, fence: Fence) -> None:
        self._refuse()

    async def close(self) -> None:
        """Nothing is open."""
