"""`quorate backup`, `restore` and `recover`: the state of a store outside of its cluster."""

import shlex
import sys
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Container, Generator, Mapping, Sequence
from contextlib import ExitStack, asynccontextmanager, closing, contextmanager
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Annotated, Any

import typer

from quorate.consensus.engines.sql.port import LogDatabase
from quorate.core import ConfigError, NodeName, QuorateError
from quorate.core.host.real import (
    RealClock,
    RealEntropy,
    make_temporary_dir,
    open_to_read,
    remove_tree,
    replacing_private_file,
)
from quorate.core.values.passwords import without_password
from quorate.loop import run_command

from . import connect, output
from .failures import CommandFailed
from .options import ACCESS, Access, At, Json

if TYPE_CHECKING:  # slow to import
    from quorate.consensus.engines.raft.backup import Contents
    from quorate.consensus.engines.sql.bulk import Pages
    from quorate.consensus.state.machine import StoreMachine
    from quorate.durable.stores.replica import Page
    from quorate.registry.records.left_states import LeftStates

    from .backup_file import Backup


SHOWN = 8  # digits of a cluster's id
NAMED = 5  # singletons of each node, in a message
KEEP = "Keep the old directories until the new cluster works: a state that is parked in one of them, and was not copied, is nowhere else"

StatesFile = Annotated[
    Path | None,
    typer.Option(
        help="For a backup that lacks the states of --states voters: a states.db that is at least as new.",
        metavar="FILE",
    ),
]


def backup(
    at: At = None,
    access: Access = ACCESS,
    out: Annotated[
        Path | None,
        typer.Option(
            help="The file to write, atomically and with mode 0600. Default: stdout.", metavar="FILE"
        ),
    ] = None,
) -> None:
    """Write the whole store to a file, with the states in its tables or on its voters: quorate backup --out FILE."""
    file = None if out is None or str(out) == "-" else _file_to_replace(out)
    if file is None and sys.stdout.isatty():
        raise typer.BadParameter("a backup is not text: write it to a file, with --out FILE")
    database = access.database()
    with _writing(file) as write:
        if database is not None and (access.store is not None or connect.chosen_node(at, access) is None):
            machine = run_command(_back_up(database, write))
        else:
            machine = run_command(_back_up_node(connect.chosen_node(at, access), access, write))
    warn_of_states_elsewhere(machine, "backup", "Back that database up too")


@contextmanager
def _writing(file: Path | None) -> Generator[Callable[[bytes], object]]:
    if file is None:
        output.make_stdout_private()
        yield sys.stdout.buffer.write
        return
    try:
        with replacing_private_file(file) as opened:
            yield opened.write
    except QuorateError:  # those of the source may be an OSError too
        raise
    except OSError as error:
        raise CommandFailed(f"cannot write the backup to {file}: {error.strerror or error}") from error


def warn_of_states_elsewhere(machine: "StoreMachine", what: str, advice: str) -> None:
    """Say so if the cluster keeps states in the database of its setting `states`."""
    from quorate.durable.stores.coordination import CoordinationStates
    from quorate.durable.stores.records import Stored
    from quorate.durable.stores.transplant import name_of_tables
    from quorate.durable.stores.voters import VoterStates
    from quorate.registry.records.keys import STORED  # slow to import

    used = {Stored.decode(item).store for item in machine.range(STORED)}
    if databases := used - {"", CoordinationStates.name, VoterStates.name, name_of_tables(machine)}:
        output.say(
            f"quorate: this {what} lacks the states of Durable classes, which are in the state store "
            f"({', '.join(sorted(databases))}). {advice}",
            err=True,
        )


def _file_to_replace(out: Path) -> Path:
    """The file that `--out` names, behind any links. Raises `ConfigError`."""
    if out.exists() and not out.is_file():
        raise ConfigError(
            f"--out needs a file, but {out} is a directory, a pipe or a device. Without it, the backup goes to stdout"
        )
    file = out.resolve()
    if not file.parent.is_dir():
        raise ConfigError(f"there is no directory {file.parent} for the backup: create it first")
    return file


async def _back_up(database: LogDatabase, write: Callable[[bytes], object]) -> "StoreMachine":
    """Nothing is written to the database."""
    from quorate.consensus.engines.sql.copying import reading  # slow to import
    from quorate.durable.stores.transplant import uses_tables

    from .backup_file import write_backup

    try:
        async with reading(database, RealClock(), partial(uses_tables, log=database)) as (machine, pages):
            await write_backup(write, machine, pages)
    finally:
        await database.close()
    return machine


async def _back_up_node(node: str | None, access: Access, write: Callable[[bytes], object]) -> "StoreMachine":
    """The states on the voters are read after the store, so they have all that has left its journal."""
    from quorate.consensus.engines.raft.backup import read_backup  # slow to import

    from .backup_file import OF_VOTERS, write_states

    async def pages(first: "Page", others: "AsyncIterator[Page]") -> "AsyncIterator[Page]":
        yield first
        async for page in others:
            yield page

    async with connect.client_of(node, access) as client:
        data = await connect.backup_of_store(client, node)
        machine = (await read_backup(data, "the backup")).machine
        if not (floor := floor_on_voters(machine)):
            write(data)
            return machine
        others = connect.backup_of_states(client, node, floor)
        first = await anext(others, None)  # if this fails, a pipe must not get what looks like a whole backup
        write(data)
        if first is not None:
            await write_states(write, OF_VOTERS, pages(first, others))
            return machine
    output.say(
        f"quorate: this backup lacks the states on the voters, because {node} runs without "
        "--states voters. Ask another voter. Or copy the states of a ready one now, for `quorate restore --states-file`: "
        """sqlite3 DATA_DIR/states.db "VACUUM INTO 'states.backup'\"""",
        err=True,
    )
    return machine


def floor_on_voters(machine: "StoreMachine") -> int:
    """The revision up to which changes of states are only in the replicas of `states="voters"`. 0 if there are none."""
    from quorate.durable.stores import journal  # slow to import
    from quorate.durable.stores.layout import VOTERS_NAME, Layout
    from quorate.durable.stores.records import LAYOUT

    if Layout.decode(machine.get(LAYOUT)).has_left(VOTERS_NAME):
        return 0
    return journal.floor_in(machine.get(journal.FLOOR))


def restore(
    sources: Annotated[
        list[Path],
        typer.Argument(help="A backup, or the data directories of the stopped nodes.", metavar="SOURCE..."),
    ],
    data_dir: Annotated[Path, typer.Option(help="An empty directory for the new node.", metavar="DIR")],
    name: Annotated[str, typer.Option(help="The name of the new node: app@host:port.", metavar="NAME")],
    states_file: StatesFile = None,
    json: Json = False,
    force: Annotated[
        bool, typer.Option("--force", help="Continue without the parked states of directories that are lost.")
    ] = False,
) -> None:
    """Create a new cluster that begins with the state of an old one.

    It gets the store from the directory that has the most, and the parked states from all of them.
    """
    source, *others = sources
    if others and (files := [str(one) for one in sources if not one.is_dir()]):
        raise ConfigError(
            f"nothing was restored, because {files[0]} is not a directory: name either one backup, or only data directories"
        )
    found = run_command(
        _restore(source, source.is_dir(), data_dir, name, states_file, others=others, force=force)
    )
    if json:
        output.print_json(found)
    else:
        output.say(
            f"{data_dir} has {found['keys']:,} keys and {found['parked']:,} parked states. {how_to_start(name)}"
        )


def how_to_start(name: str) -> str:
    return (
        f"Start {name} with it, and then the other nodes with new directories and --cluster {name}; all of them with --voters 3, "
        f"or as many as should vote. Later, start {name} with --cluster and the names of the others, too. {KEEP}"
    )


def recover(
    directories: Annotated[
        list[Path], typer.Argument(help="Data directories of stopped nodes.", metavar="DIR...")
    ],
    json: Json = False,
) -> None:
    """Show how much of the log each surviving data directory has, when a majority of them is lost for good."""
    found = run_command(_survivors(directories))
    if json:
        output.print_json(found)
        return
    columns = ("directory", "node", "cluster", "term", "entry", "keys")
    output.print_rows(columns, [[row[key] for key in columns] for row in found], numbers=columns[3:])
    if len({row["cluster"] for row in found}) > 1:
        output.say()
        output.say(
            "These directories belong to different clusters, so none of them can replace another. Repeat this with the "
            "directories of the cluster that you want to continue."
        )
        return
    best = max(found, key=lambda row: (row["term"], row["entry"]))
    missing = set(best["voters"]) - {row["node"] for row in found}
    if missing:
        output.say()
        output.say(
            f"The directories of {', '.join(sorted(missing))} are not in this list. They may have more, and their nodes may "
            "still run. Continue only if they are lost for good. `restore` then says which states may be lost with them."
        )
    output.say()
    output.say(
        f"{best['directory']} has the most, or as much as any other. To continue with it, and with the "
        f"parked states of all: quorate restore {shlex.join(row['directory'] for row in found)} --data-dir NEW --name {best['node']}"
    )


async def _survivors(directories: list[Path]) -> list[dict[str, Any]]:
    from quorate.consensus.engines.raft.backup import read_directory  # slow to import
    from quorate.core.host.real_disk import RealDisk

    rows: list[dict[str, Any]] = []
    for directory in directories:
        disk = RealDisk(directory)
        try:
            contents = await read_directory(disk)
        finally:
            disk.close()
        rows.append(
            {
                "directory": str(directory),
                "node": contents.node,
                "cluster": contents.cluster_id.hex()[:SHOWN],
                "voters": contents.voters,
                "term": contents.term,
                "entry": contents.index,
                "keys": len(contents.machine),
            }
        )
    return rows


@asynccontextmanager
async def reading_files(source: Path, is_directory: bool) -> "AsyncGenerator[Backup]":
    """Read a backup, also through a link or from a pipe, or the data directory of a stopped node."""
    from quorate.consensus.engines.raft.backup import read_directory
    from quorate.core.host.real_disk import RealDisk

    from .backup_file import Backup, BackupReader

    with ExitStack() as stack:
        try:
            if is_directory:
                with closing(RealDisk(source)) as disk:
                    found = Backup(await read_directory(disk))
            else:
                found = await BackupReader(stack.enter_context(open_to_read(source)), str(source)).read()
        except FileNotFoundError as error:
            raise ConfigError(f"there is no file or directory {without_password(str(source))}") from error
        except ValueError as error:
            raise CommandFailed(f"{source} cannot be restored: {error}") from error
        yield found


@asynccontextmanager
async def unpacked(contents: "Contents", pages: "AsyncIterator[Page] | None") -> AsyncGenerator[Path | None]:
    """A temporary file with the replica of `states="voters"` from a backup, if that has one."""
    from quorate.durable.stores import journal, replica
    from quorate.durable.stores.replica_backup import write_file

    if pages is None:
        yield None
        return
    named = contents.machine.get(journal.CLUSTER)
    with ExitStack() as stack:
        try:
            file = make_temporary_dir("quorate-") / replica.FILE
            stack.callback(remove_tree, file.parent)
            await write_file(file, named.value if named else b"", pages)
        except OSError as error:
            raise CommandFailed(
                f"nothing was restored, because the states cannot be unpacked: {error}. Set TMPDIR to a directory "
                "with room for them"
            ) from error
        yield file


async def with_states_inside(contents: "Contents", pages: "Pages | None") -> "Contents":
    """For a target without tables: the same cluster, with the states in its coordination store."""
    from quorate.consensus.engines.raft.backup import with_keys
    from quorate.durable.stores.transplant import keys_with_states

    if pages is None:
        return contents
    return with_keys(contents, await keys_with_states(contents.machine, pages))


async def _read_directory(directory: Path) -> "Contents":
    async with reading_files(directory, True) as found:
        return found.contents


async def found_cluster(
    contents: "Contents",
    data_dir: Path,
    name: str,
    left: "LeftStates | None" = None,
    write_replica: Callable[[bytes], object] = lambda cluster_id: None,
) -> dict[str, object]:
    """Write the data directory of a node that founds a new cluster with these contents, and has the states that were `left`."""
    from quorate.consensus.engines.raft.backup import found_with
    from quorate.core.host.real_disk import RealDisk

    async def fill(cluster_id: bytes) -> None:
        write_replica(cluster_id)
        if left:
            await left.write(new)

    new = RealDisk(data_dir)
    try:
        now_ms = int(RealClock().wall() * 1000)
        await found_with(contents, new, name, token=RealEntropy().token, now_ms=now_ms, fill=fill)
    finally:
        new.close()
    return {"data_dir": str(data_dir), "node": name, "keys": len(contents.machine), "parked": len(left or ())}


async def _restore(
    source: Path,
    is_directory: bool,
    data_dir: Path,
    name: str,
    states_file: Path | None,
    *,
    others: Sequence[Path] = (),
    force: bool = False,
) -> dict[str, object]:
    """`others` are further data directories."""
    from quorate.consensus.engines.raft.backup import with_keys

    NodeName.parse(name)
    if not is_directory:
        return await _restore_backup(source, data_dir, name, states_file)
    found = {one: await _read_directory(one) for one in (source, *others)}
    source, contents = max(found.items(), key=lambda one: (one[1].term, one[1].index))
    if len({one.cluster_id for one in found.values()} - {b""}) > 1:
        raise CommandFailed(
            "nothing was restored: these directories belong to different clusters. See `quorate recover`"
        )
    left = _left_in(found)
    _check_left(contents, left, force=force)
    if left:
        contents = with_keys(contents, left.listed_on(name, contents.machine.range(b"")))
    return await found_with_states(contents, source, states_file, data_dir, name, left)


async def _restore_backup(
    source: Path, data_dir: Path, name: str, states_file: Path | None
) -> dict[str, object]:
    async with reading_files(source, False) as found:
        contents = await with_states_inside(found.contents, found.tables)
        async with unpacked(contents, None if states_file else found.voters) as own_states:
            if where := _listed(_possibly_left(contents, latest=True)):
                output.say(
                    "quorate: a backup has checkpoints, but no state that was only in memory or parked on a node. So these "
                    f"singletons and partitions of entities continue from what they had saved: {where}",
                    err=True,
                )
            return await found_with_states(contents, source, states_file or own_states, data_dir, name)


def _left_in(directories: "Mapping[Path, Contents]") -> "LeftStates":
    from quorate.core.host.real_disk import RealDisk
    from quorate.registry.records.left_states import LeftStates

    left = LeftStates()
    for directory, contents in directories.items():
        with closing(RealDisk(directory)) as disk:
            left.read(contents.node, disk)
    return left


def _check_left(contents: "Contents", left: "LeftStates", *, force: bool) -> None:
    """Raise `CommandFailed` if a directory that was not read may have the latest state of a singleton. Warn of other losses."""
    latest = _possibly_left(contents, latest=True, without=left.nodes)
    lacking = {node: names for node, names in latest.items() if node in contents.replicas}
    # A store of format 1 does not say where states are parked.
    unknown = left.damaged.union(contents.replicas if contents.is_format_1 else ()) - left.nodes
    if lacking or unknown:
        where = _listed(dict.fromkeys(unknown, ()) | lacking)
        damaged = f" (parked/ of {', '.join(sorted(left.damaged))} is damaged)" if left.damaged else ""
        if not force:
            raise CommandFailed(
                "nothing was restored, because the latest states of singletons or partitions of entities may be parked in "
                f"directories that were not read{damaged}: {where}. Name the data directories of these nodes too. If they are "
                "lost, use --force: what was not saved is then lost, and everything continues from its last checkpoint"
            )
        output.say(
            f"quorate: states that may have been parked on these nodes are lost{damaged}: {where}", err=True
        )
    if where := _listed({node: names for node, names in latest.items() if node not in lacking}):
        output.say(
            "quorate: these ran on nodes that have no data directory in the cluster, so they continue from what they had "
            f"saved: {where}",
            err=True,
        )
    _warn_of_earlier_states(contents, without=left.nodes)


async def found_with_states(
    contents: "Contents",
    source: Path,
    states_file: Path | None,
    data_dir: Path,
    name: str,
    left: "LeftStates | None" = None,
) -> dict[str, object]:
    """`found_cluster`, with the replica of `states="voters"` in `states_file`, or else in the directory `source`.

    The replica may be later than the contents. Their journal must never be replayed on it then, so the new cluster begins
    with an empty one. It also has to look for the replica's hints.
    """
    from quorate.consensus.engines.raft.backup import contents_of
    from quorate.durable.stores import journal, replica
    from quorate.durable.stores.hints import FRONT, RESTORED
    from quorate.registry.records.keys import HAS_HINTS, is_partition

    machine = contents.machine
    floor, revision = journal.floor_in(machine.get(journal.FLOOR)), machine.revision
    if not floor:
        if states_file is not None:
            output.say(f"quorate: {source} has all states itself, so {states_file} is not used", err=True)
        return await found_cluster(contents, data_dir, name, left)
    file, named = states_file or source / replica.FILE, machine.get(journal.CLUSTER)
    try:
        replica.check_file(file, contents.cluster_id or (named.value if named else b""), floor)
    except OSError as error:
        if states_file is not None:
            raise CommandFailed(f"nothing was restored: {error}") from error
        if floor_on_voters(machine):
            output.say(
                f"quorate: the states on the voters are NOT restored, so their Durable classes will not start ({error}). To "
                f"restore them, use `quorate restore --states-file` with the {replica.FILE} of a node that was ready",
                err=True,
            )
        return await found_cluster(contents, data_dir, name, left)
    items = {
        item.key: replace(item, value=b"%d" % revision) if item.key == journal.FLOOR else item
        for item in machine.range(b"")
        if not item.session and not item.key.startswith((journal.RECORDS, journal.CLUSTER))
    }
    for owner in filter(is_partition, replica.owners_with(file, FRONT)):
        items[HAS_HINTS + owner] = replace(items[journal.FLOOR], key=HAS_HINTS + owner, value=RESTORED)
    kept = [items[key] for key in sorted(items)]

    def write_replica(cluster_id: bytes) -> None:
        mark = replica.Mark(cluster_id, revision)
        replica.restore_file(file, data_dir / replica.FILE, floor, machine.range(journal.RECORDS), mark)

    return await found_cluster(await contents_of(kept, revision), data_dir, name, left, write_replica)


def check_states(contents: "Contents", *, force: bool, of_backup: bool) -> None:
    """Raise `CommandFailed` if the store may lack the latest states of singletons. Warn if it may lack earlier ones."""
    if not force and contents.is_format_1:
        raise CommandFailed(
            "nothing was copied, because this directory has format 1, whose store does not say where states are "
            "parked. Start all nodes with this version, wait until their singletons run, and drain them at the same time. Or "
            "use `quorate restore` with all their directories. With --force, singletons continue from their last checkpoints"
        )
    if not force and (where := _listed(_possibly_left(contents, latest=True))):
        advice = (
            "A backup has only the checkpoints of what was running. That does not concern `self.state` of Durable classes"
            if of_backup
            else "Start the nodes again, wait until these run, and drain all nodes at the same time. States over 1 MiB remain listed, "
            "and so may partitions of entities whose node was once killed. From data directories to a new one, `quorate restore` takes "
            "parked states along"
        )
        raise CommandFailed(
            f"nothing was copied, because the latest states of some singletons or partitions of entities may not be in the store: "
            f"{where}. {advice}. With --force, they continue from their last checkpoints"
        )
    _warn_of_earlier_states(contents)


def _warn_of_earlier_states(contents: "Contents", without: Container[str] = ()) -> None:
    if where := _listed(_possibly_left(contents, latest=False, without=without)):
        output.say(
            f"quorate: earlier owners were killed or cut off. If they have left states for `reconcile`, those are not copied: {where}",
            err=True,
        )


def _possibly_left(
    contents: "Contents", *, latest: bool, without: Container[str] = ()
) -> dict[str, list[object]]:
    from quorate.registry.records.left_states import possibly_left  # slow to import

    return possibly_left(contents.machine.range(b""), latest=latest, without=without)


def _listed(left: Mapping[str, Sequence[object]]) -> str:
    """By node: the number of singletons, and the first names."""
    return "; ".join(
        f"{len(names):,} on {node}, such as {', '.join(map(repr, names[:NAMED]))}"
        if names
        else f"any on {node}"
        for node, names in sorted(left.items())
    )
