"""`Outdated`: objects that the program may take for parts of its state, although they are not.

A change of one could not be saved, so it fails its transaction, and is undone: otherwise a second attempt might find its change
made, and succeed. An object is watched until the program lets go of it, or puts it into the state again.

Python does not tell whether a list was changed before or after it left the state. So such a value is *leaving* until its
transaction ends, and is watched from then on.
"""

from collections.abc import Callable, Container, Iterable
from enum import Enum
from typing import NamedTuple

from .owners import Owner, disown
from .reach import mutable_parts
from .snapshot import Snapshot, ids_in
from .unstorable import Unstorable

CURE = (
    "Read it from self.state again, instead of keeping it. To change it only for your own use, copy it first"
)
FEW = 50


class Why(Enum):
    """Outside of transactions, the program may change what it has removed, as when it works a batch off."""

    REMOVED = f"it was replaced or removed, and has then been changed through a reference to the former value. {CURE}"
    COPIED = (
        "it was changed through a reference that does not lead into the state. The state has taken a copy, because the value "
        f"was assigned, was at two places, or was loaded again. {CURE}"
    )


class Origin(NamedTuple):
    path: str
    why: Why
    authors: tuple[object, ...]  # see `Outdated.authors`
    is_source: bool = False  # see `Outdated.add_source`
    is_undone: bool = True  # a change is, when it has failed a transaction


class Outdated(dict[Snapshot, Origin]):
    """The watched snapshots. No object is in two, because each would take the other for a reference of the program."""

    __slots__ = ("_examined", "_ids", "_kept", "_owner", "authors", "leaving")

    def __init__(self, owner: Owner | None) -> None:
        super().__init__()
        self._owner = owner
        # Names the running code. Outside of transactions, only that may change what it has removed.
        self.authors: Callable[[], tuple[object, ...]] = tuple
        self._ids: set[int] = set()  # of the watched objects
        self.leaving: list[tuple[Snapshot, str]] = []
        self._examined = 0  # so many of those were held when `trim_leaving` last ran
        self._kept = FEW  # and so many when it last examined all

    def add(self, former: Iterable[tuple[Snapshot, str]], why: Why, live: Iterable[Snapshot] = ()) -> None:
        """Watch the objects of the `former` snapshots as they are now, except those that are in the state."""
        live_ids = ids_in(live)
        for snapshot, path in former:
            self._watch(snapshot, Origin(path, why, self.authors()), live_ids)

    def add_source(self, snapshot: Snapshot, path: str) -> None:
        """The state has been copied from these objects. Others may use them too: see `release_sources`."""
        ids = snapshot.ids()
        for earlier in [one for one, origin in self.items() if origin.is_source and one.ids() <= ids]:
            self._drop(earlier)  # the new copy has its changes
        self._watch(snapshot, Origin(path, Why.COPIED, (), is_source=True), set())

    def release_sources(self) -> None:
        """The transaction has ended. A change of a source still fails a later one. It is not undone, because it may be another's."""
        for snapshot, origin in self.items():
            if origin.is_source:
                self[snapshot] = origin._replace(is_undone=False)

    def _watch(self, snapshot: Snapshot, origin: Origin, live_ids: set[int]) -> None:
        ids = snapshot.ids()
        rest = snapshot.without((ids & self._ids) | (ids & live_ids))
        if objects := rest.objects():
            self[rest] = origin
            self._ids.update(map(id, objects))

    def _drop(self, snapshot: Snapshot) -> None:
        del self[snapshot]
        self._ids -= snapshot.ids()

    def has_removed(self, value: object) -> bool:
        return any(one.value is value and origin.why is Why.REMOVED for one, origin in self.items())

    def readmit(self, ids: set[int]) -> None:
        """These objects are in the state. Their changes are saved."""
        if ids.isdisjoint(self._ids):
            return
        for snapshot in list(self):
            if not snapshot.changed_apart_from(ids) and (rest := snapshot.without(ids)) is not snapshot:
                self._ids -= snapshot.ids()
                self._ids |= rest.ids()
                self[rest] = self.pop(snapshot)

    def changed(self, why: Why | None = None) -> list[Snapshot]:
        return [one for one, origin in self.items() if why in (None, origin.why) and not one.is_intact()]

    def accept_edits(self, why: Why | None = None) -> set[Why]:
        """Returns the kinds of the objects that had changed."""
        return {self.accept(one) for one in self.changed(why)}

    def accept(self, snapshot: Snapshot) -> Why:
        """Watch its objects as they are now. The snapshot stays as it is, because a replaced table may have it too."""
        self[snapshot.as_now(())] = origin = self.pop(snapshot)
        return origin.why

    def check(self, in_state: set[int]) -> None:
        """Raises `EncodeError` if a change would be lost."""
        self.readmit(in_state)
        for snapshot in self.changed():
            raise Unstorable(self[snapshot].why.value).at(self[snapshot].path)

    def restore(self) -> None:
        for snapshot in self.changed():
            self.take_back(snapshot)

    def take_back(self, snapshot: Snapshot) -> None:
        """It leaves alone what another object has had too, because that may have made the change, and has to notice it."""
        if not self[snapshot].is_undone or (
            self._owner is not None and not self._owner.may_take(snapshot.ids())
        ):
            self.accept(snapshot)
        else:
            snapshot.restore()

    def contest(self) -> None:
        """If what has changed belongs to another object, nobody knows who has changed it, so neither may commit."""
        for snapshot in self.changed():
            if self._owner is not None and (values := self._owner.of_others(snapshot.objects())):
                self._owner.take(values, self[snapshot].path)

    def trim(self, also_in: Container[int]) -> None:
        """See `Snapshot.is_held`."""
        for snapshot in list(self):
            if not snapshot.is_held(also_in) and snapshot.is_intact():
                self._drop(snapshot)
                disown(snapshot.objects())

    def trim_leaving(self, also_in: Container[int], live: Callable[[], list[Snapshot]]) -> None:
        """Drop those that the program has let go of, or has only moved. It examines the older ones when they have doubled."""
        start = 0 if len(self.leaving) >= 2 * self._kept else self._examined
        new, self.leaving, live_ids = self.leaving[start:], self.leaving[:start], None
        while new:
            snapshot, path = new.pop()
            if not snapshot.is_held(also_in):
                disown(snapshot.objects())
                continue
            live_ids = ids_in(live()) if live_ids is None else live_ids
            if (snapshot := snapshot.without(live_ids)).objects():
                self.leaving.append((snapshot, path))
        self._examined = len(self.leaving)
        if not start:
            self._kept = max(FEW, self._examined)

    def watch_leaving(self, live_ids: set[int]) -> None:
        """The transaction has ended. A value may have gained members since its snapshot."""
        leaving, self.leaving, self._examined = self.leaving, [], 0
        for before, path in leaving:
            now = mutable_parts([one for one in before.objects() if id(one) not in live_ids], live_ids)
            now.value = None if id(before.value) in live_ids else before.value
            self.add([(now, path)], Why.REMOVED)
