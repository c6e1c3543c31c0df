"""The states that the nodes of a stopped cluster have left in their directories, and how a new cluster gets them.

They are all parked on its first node, and its store lists them there. From then on, they are ordinary parked states.
"""

from collections.abc import Container, Sequence
from dataclasses import replace
from math import inf

from quorate.consensus import KeyValue
from quorate.core import Codec, Disk
from quorate.formats.old_data import unlisted_paths

from .keys import CHECKPOINTS, DEPOSITS, HISTORIES, MEMBERS, OWNERS
from .members import decode_member, member_key
from .parking import ParkedState, Parking, decode_deposit
from .singleton_records import History, decode_history, decode_owner, encode_history, states_on_nodes
from .state_files import DIRECTORY, read_file, write_file


class LeftStates:
    """What has been read so far. `nodes` are those that can have left nothing else."""

    def __init__(self) -> None:
        self.nodes: set[str] = set()
        self.damaged: set[str] = set()  # nodes of which some states cannot be read
        self._states: dict[tuple[bytes, int], ParkedState] = {}
        self._unlisted: dict[str, bytes] = {}  # by path

    def __len__(self) -> int:
        return len(self._states) + len(self._unlisted)

    def read(self, node: str, disk: Disk) -> None:
        """Add what is in the data directory of a stopped node, and change nothing there. Raises `OSError`."""
        parking = Parking(disk)
        for name in parking.names():
            self._states |= {(name, state.fence): state for state in parking.of(name)}
        self._unlisted |= {path: read_file(disk, path) for path in unlisted_paths(disk)}
        (self.damaged if parking.has_lost_states else self.nodes).add(node)

    def listed_on(self, node: str, items: Sequence[KeyValue]) -> list[KeyValue]:
        """The keys of a store, with `node` in the histories in place of those that were read. Raises `DecodeError`.

        An old member record of that name is left out, because it may say that the node has no states.
        """
        codec, moved = Codec(), dict.fromkeys(self.nodes | self.damaged, node)

        def changed(item: KeyValue) -> KeyValue:
            history = decode_history(codec, item)
            missing = tuple(replace(one, node=moved.get(one.node, one.node)) for one in history.missing)
            last = history.node and moved.get(history.node, history.node)
            return replace(item, value=encode_history(codec, replace(history, node=last, missing=missing)))

        kept = [item for item in items if item.key != member_key(node)]
        return [changed(item) if item.key.startswith(HISTORIES) else item for item in kept]

    async def write(self, disk: Disk) -> None:
        """Park all states in a new data directory, durably. Raises `OSError`."""
        parking = Parking(disk)
        try:
            for state in self._states.values():
                parking.add(state)
            await parking.written()
        finally:
            parking.close()
        if parking.failed:
            raise OSError("the parked states could not be written")
        for path, data in self._unlisted.items():
            disk.make_dir(DIRECTORY)
            await write_file(disk, path, data)
        await disk.sync_dir()


def possibly_left(
    items: Sequence[KeyValue], *, latest: bool, without: Container[str] = ()
) -> dict[str, list[object]]:
    """`states_on_nodes` for all keys of a store, apart from the nodes `without`. Raises `DecodeError`.

    An ownership does not count if its node has said that it has nothing of it, or hands nothing over. One of format 1
    has no history, and counts as long as it has its record. A state that is deposited in the store does not count.
    """
    codec = Codec()
    members = [decode_member(codec, item) for item in items if item.key.startswith(MEMBERS)]
    nothing_before = {member.node: member.nothing_before for member in members}
    all_saved_since = {member.node: member.session for member in members if not member.may_hand_over}
    histories: dict[bytes, tuple[KeyValue, History]] = {}
    for item in items:
        if item.key.startswith(HISTORIES):
            histories[item.key] = item, decode_history(codec, item)
        elif item.key.startswith(OWNERS):
            key, own = HISTORIES + item.key.removeprefix(OWNERS), decode_owner(codec, item)
            histories.setdefault(key, (item, History(own.fence, own.node)))
    records = [item for item in items if item.key.startswith(CHECKPOINTS)]
    deposits = {item.key: item.value for item in items if item.key.startswith(DEPOSITS)}
    for key, (item, history) in histories.items():
        ended = history.ended(0)
        void = [
            one.fence
            for one in ended.missing
            if not nothing_before.get(one.node, 0) <= one.fence < all_saved_since.get(one.node, inf)
        ]
        if deposit := deposits.get(DEPOSITS + key.removeprefix(HISTORIES)):
            # The base of an ownership that is not listed yet depends on a revision, which a copy changes.
            void += [state.fence for state in decode_deposit(deposit) if history.find(state.fence)]
        records.append(replace(item, key=key, value=encode_history(codec, ended.without(void))))
    found = states_on_nodes(records, latest=latest)
    return {node: names for node, names in found.items() if node not in without}
