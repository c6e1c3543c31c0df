"""`Outdated`: objects that the program may take for parts of its state, although the state has copies in their place.

A change of one could not be saved, so it fails its message. An object is watched until the program lets go of it, or puts it into
the state again.
"""

from collections.abc import Container, Iterable

from .remembered import REMEMBERED
from .snapshot import Snapshot, ids_in
from .unstorable import Unstorable


class Outdated(dict[Snapshot, str]):
    """The snapshots, with their paths. No object is in two, because each would take the other for a reference of the program."""

    __slots__ = ()

    def add(self, former: Iterable[tuple[Snapshot, str]], live: Iterable[Snapshot] = ()) -> None:
        """Watch the objects of the `former` snapshots, except those that are still in the state."""
        known = ids_in([*self, *live])
        for snapshot, path in former:
            if objects := (rest := snapshot.without(known)).objects():
                self[rest] = path
                known.update(map(id, objects))

    def readmit(self, ids: set[int]) -> None:
        """These objects are in the state again."""
        for snapshot in list(self):
            if snapshot.is_intact() and (rest := snapshot.without(ids)) is not snapshot:
                self[rest] = self.pop(snapshot)

    def take_out(self, ids: set[int]) -> list[tuple[Snapshot, str]]:
        """These objects are assigned again, with any changes. Returns their snapshots, for an undo."""
        taken = [
            (snapshot, self.pop(snapshot))
            for snapshot in list(self)
            if not ids.isdisjoint(map(id, snapshot.objects())) and not snapshot.changed_apart_from(ids)
        ]
        self.add((snapshot.without(ids), path) for snapshot, path in taken)
        return taken

    def accept_edits(self) -> bool:
        """Leave the program's own objects as they are now. Returns whether any had changed."""
        edited = [one for one in self if one.owner is not None and not one.is_intact()]
        for snapshot in edited:
            snapshot.take()
        return bool(edited)

    def check(self) -> None:
        for snapshot, path in self.items():
            if not snapshot.is_intact():
                raise Unstorable(
                    "it was changed through a reference that no longer leads into the state. The state has taken a copy, because "
                    "the value was assigned, was at two places, or was loaded again. Read it from self.state after each commit "
                    "and in each message, instead of keeping it"
                ).at(path)

    def trim(self, also_in: Container[int]) -> None:
        """See `Snapshot.is_held`."""
        for snapshot in list(self):
            if not snapshot.is_held(also_in, discount=REMEMBERED.references) and snapshot.is_intact():
                del self[snapshot]
