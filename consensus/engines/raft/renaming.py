"""Gives the replicas in a data directory the names that they have at their new addresses.

Each node rewrites its own directory, and asks no other node. Only the names in the configurations and in the vote change.
Every entry keeps its index and its term, and every replica the id of its directory. So a majority is still a majority of
the same directories, and Raft goes on as after any other restart. If nodes are given different names for a directory, it is
out of reach for some of them, but it never counts twice.

No new name is also an old one, so a rewrite that was interrupted can be repeated. The identity is the last to change.
"""

from collections.abc import Mapping
from dataclasses import replace

from quorate.consensus.engines.client.protocol import dir_id_of, name_of, voter_id
from quorate.consensus.errors import WrongDataDir
from quorate.consensus.raft import NOBODY, Configuration, NodeId, Recovered, Snapshot
from quorate.consensus.raft.membership import configurations_in, encode_configuration
from quorate.consensus.raft.types import EntryBatch, TermRun
from quorate.consensus.storage import DataDir, RaftStorage
from quorate.consensus.storage.datadir import refused
from quorate.consensus.storage.replacement import replace_log
from quorate.formats import format_1


async def rename_replicas(data_dir: DataDir, moved: Mapping[str, str]) -> None:
    """Rewrite the log, if there is one, and then the identity. `moved` has the new names by the old ones.

    Raises `WrongDataDir` if `moved` does not fit the voters; then nothing was renamed. Raises other `DataDirError`s.
    """
    disk, found = data_dir.disk, None
    if data_dir.log_begun:
        await format_1.convert(data_dir)
        storage, found = await RaftStorage.open(data_dir)
        await storage.close()
        _require_all(_last_configuration(found), moved, disk.describe())
    try:
        await data_dir.begin_move()
        if found is not None:
            await replace_log(disk, data_dir.dir_id, data_dir.open_count, _renamed(found, moved))
        await data_dir.rename(moved[data_dir.node])
    except OSError as error:
        raise refused(disk, error) from error


def _last_configuration(found: Recovered) -> Configuration:
    snapshot = found.snapshot
    if logged := configurations_in(found.entries, 1 if snapshot is None else snapshot.meta.index + 1):
        return logged[-1][1]
    return NOBODY if snapshot is None else snapshot.meta.configuration


def _require_all(members: Configuration, moved: Mapping[str, str], where: str) -> None:
    """Each voter has to move, because one that stays would keep the old names of the others."""
    if lacking := sorted({*map(name_of, members.electorate)} - {*moved, *moved.values()}):
        raise WrongDataDir(
            f"{where} was not moved, because moved (--moved) has no new name for these voters: {', '.join(lacking)}. "
            "Name all voters, also those that are lost. If some voters keep their addresses, start this node with an "
            "empty directory instead, and use `quorate members replace`"
        )
    old_names: dict[str, str] = {}
    for old in sorted({*map(name_of, members.members)}):
        new = moved.get(old, old)
        if (other := old_names.setdefault(new, old)) != old:
            raise WrongDataDir(
                f"{where} was not moved, because {other} and {old} would both be {new}. Correct moved (--moved)"
            )


def _renamed(found: Recovered, moved: Mapping[str, str]) -> Recovered:
    """The snapshot and the entries after it, with the new names."""

    def new_id(replica: NodeId) -> NodeId:
        name = name_of(replica)
        return voter_id(moved[name], dir_id_of(replica)) if name in moved else replica

    def new_configuration(old: Configuration) -> Configuration:
        return Configuration(
            *(frozenset(map(new_id, ids)) for ids in (old.voters, old.outgoing, old.learners))
        )

    snapshot, entries, state = found.snapshot, found.entries, found.hard_state
    first = 1 if snapshot is None else snapshot.meta.index + 1
    if snapshot is not None:
        meta = replace(snapshot.meta, configuration=new_configuration(snapshot.meta.configuration))
        snapshot = Snapshot(meta, snapshot.data)
    data = list(entries.data[first - entries.first_index :])
    for index, configuration in configurations_in(entries, first):
        data[index - first] = encode_configuration(new_configuration(configuration))
    runs, end = [], entries.first_index
    for run in entries.runs:
        end += run.count
        if end > first:
            runs.append(TermRun(run.term, min(run.count, end - first)))
    state = replace(state, vote=None if state.vote is None else new_id(state.vote))
    return Recovered(state, snapshot, EntryBatch(first, tuple(runs), data))
