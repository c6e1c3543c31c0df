"""`quorate backup`, `restore`, `recover` and `store`: the state of a store outside of its cluster."""

import sys
from dataclasses import replace
from pathlib import Path
from types import ModuleType
from typing import TYPE_CHECKING, Annotated, Any

import typer

from quorate.cluster_store import etcd_at, without_etcd
from quorate.consensus.engines.etcd.address import without_password
from quorate.core import ConfigError, NodeName
from quorate.loop import run_command

from . import connect, output
from .failures import CommandFailed
from .options import DEFAULTS, At, Credentials, Json

if TYPE_CHECKING:  # slow to import
    from quorate.consensus.engines.raft.backup import Contents


SHOWN = 8  # digits of a cluster's id

StatesFile = Annotated[
    Path | None,
    typer.Option(
        help="If the nodes used --states voters: a states.db that is at least as new as SOURCE.",
        metavar="FILE",
    ),
]

store_app = typer.Typer(
    name="store", help="Copy a store, or repair one in etcd. Stop all nodes first.", no_args_is_help=True
)


def backup(at: At = None, credentials: Credentials = DEFAULTS) -> None:
    """Write the whole store to stdout: quorate backup > FILE."""
    if sys.stdout.isatty():
        raise typer.BadParameter("a backup is not text: write it to a file, with > FILE")
    for part in connect.backup_parts(at, credentials=credentials):
        sys.stdout.buffer.write(part)


def restore(
    source: Annotated[
        Path, typer.Argument(help="A backup, or the data directory of a stopped node.", metavar="SOURCE")
    ],
    data_dir: Annotated[Path, typer.Option(help="An empty directory for the new node.", metavar="DIR")],
    name: Annotated[str, typer.Option(help="The name of the new node: app@host:port.", metavar="NAME")],
    states_file: StatesFile = None,
    json: Json = False,
) -> None:
    """Found a new cluster that begins with the state of an old one. Other nodes then join it with empty directories."""
    found = run_command(_restore(source, source.is_dir(), data_dir, name, states_file))
    if json:
        output.print_json(found)
    else:
        typer.echo(
            f"{data_dir} has {found['keys']:,} keys. Start {name} with it, and then the other nodes with empty "
            f"directories and --cluster {name}; all of them with --voters 3, or as many as should vote. Later, start {name} "
            "with --cluster and the names of the others, too"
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
        typer.echo(
            "\nThese directories belong to different clusters, so none of them can replace another. Repeat this with the "
            "directories of the cluster that you want to continue."
        )
        return
    best = max(found, key=lambda row: (row["term"], row["entry"]))
    missing = set(best["voters"]) - {row["node"] for row in found}
    if missing:
        typer.echo(
            f"\nThe directories of {', '.join(sorted(missing))} are not in this list. They may have more, and their nodes may "
            "still run. Go on only if they are lost for good."
        )
    typer.echo(
        f"\n{best['directory']} has the most, or as much as any other. To continue with it: "
        f"quorate restore {best['directory']} --data-dir NEW --name {best['node']}"
    )


@store_app.callback()
def store() -> None:
    """Copy a store, or repair one in etcd. Stop all nodes first."""


@store_app.command()
def copy(
    source: Annotated[
        str,
        typer.Argument(
            help="The data directory of the node that stopped last, a backup, or etcd://HOST:PORT,.../NAME.",
            metavar="FROM",
        ),
    ],
    target: Annotated[
        str, typer.Argument(help="An empty directory, or etcd://HOST:PORT,.../NAME.", metavar="TO")
    ],
    name: Annotated[
        str | None,
        typer.Option(help="The node that gets the new directory, and founds the cluster.", metavar="NODE"),
    ] = None,
    force: Annotated[
        bool,
        typer.Option("--force", help="Copy even if the latest states of singletons are not in the store."),
    ] = False,
    json: Json = False,
) -> None:
    """Copy all keys to a new store, whose fences are higher. Stop all nodes first, together, and do not kill them.

    Such nodes have saved the states of their singletons. Names are registered again when their processes start.
    """
    found = run_command(_copy(source, Path(source).is_dir(), target, name, force))
    if json:
        output.print_json(found)
    elif name is None:
        typer.echo(
            f"{found['store']} has {found['keys']:,} keys. Start the nodes with this --store, and with empty data directories"
        )
    else:
        typer.echo(
            f"{target} has {found['keys']:,} keys. Start {name} with it, and then the other nodes with empty "
            f"directories and --cluster {name}; all of them with --voters 3, or as many as should vote. Later, start {name} "
            "with --cluster and the names of the others, too"
        )


@store_app.command()
def raise_fences(
    address: Annotated[str, typer.Argument(help="The store: etcd://HOST:PORT,.../NAME.", metavar="STORE")],
    json: Json = False,
) -> None:
    """Make all later fences higher than the earlier ones, after etcd was restored from a backup. Stop all nodes first."""
    found = run_command(_raise_fences(address))
    if json:
        output.print_json(found)
    else:
        typer.echo(
            f"All fences in {found['store']} are above {found['above']} from now on. It has {found['keys']:,} keys. "
            "Start the nodes"
        )


async def _survivors(directories: list[Path]) -> list[dict[str, Any]]:
    from quorate.consensus.engines.raft.backup import read_directory  # slow to import
    from quorate.core.runtime.real_disk import RealDisk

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


async def read_contents(source: Path, is_directory: bool) -> "Contents":
    """Read a backup, or the data directory of a stopped node."""
    from quorate.consensus.engines.raft.backup import read_backup, read_directory
    from quorate.core.runtime.real_disk import RealDisk

    disk = RealDisk(source if is_directory else source.parent)
    try:
        if is_directory:
            return await read_directory(disk)
        file = disk.open(source.name)
        try:
            if file.size() == 0:
                raise CommandFailed(f"{source} is empty: `quorate backup` has failed when it was to write it")
            return await read_backup(file.read(0, file.size()), str(source))
        finally:
            file.close()
    except FileNotFoundError as error:
        raise ConfigError(f"there is no file or directory {without_password(str(source))}") from error
    except ValueError as error:
        raise CommandFailed(f"{source} cannot be restored: {error}") from error
    finally:
        disk.close()


async def found_cluster(contents: "Contents", data_dir: Path, name: str) -> dict[str, object]:
    """Write the data directory of a node that founds a new cluster with these contents."""
    from quorate.consensus.engines.raft.backup import found_with
    from quorate.core.runtime.real import RealClock, RealEntropy
    from quorate.core.runtime.real_disk import RealDisk

    new = RealDisk(data_dir)
    try:
        now_ms = int(RealClock().wall() * 1000)
        await found_with(contents, new, name, token=RealEntropy().token, now_ms=now_ms)
    finally:
        new.close()
    return {"data_dir": str(data_dir), "node": name, "keys": len(contents.machine)}


async def _restore(
    source: Path, is_directory: bool, data_dir: Path, name: str, states_file: Path | None
) -> dict[str, object]:
    NodeName.parse(name)
    return await _found_with_states(
        await read_contents(source, is_directory), source, states_file, data_dir, name
    )


async def _found_with_states(
    contents: "Contents", source: Path, states_file: Path | None, data_dir: Path, name: str
) -> dict[str, object]:
    """`found_cluster`, with the replica of `states="voters"` in `states_file`, or else in the directory `source`.

    The replica may be later than the contents. Their journal must never be replayed on it then, so the new cluster begins
    with an empty one.
    """
    from quorate.consensus.engines.raft.backup import contents_of
    from quorate.registry.states import journal, replica

    machine = contents.machine
    floor, revision = journal.floor_in(machine.get(journal.FLOOR)), machine.revision
    if not floor:
        if states_file is not None:
            typer.echo(f"quorate: {source} has all states itself, so {states_file} is not used", err=True)
        return await found_cluster(contents, data_dir, name)
    file, named = states_file or source / replica.FILE, machine.get(journal.CLUSTER)
    try:
        replica.check_file(file, contents.cluster_id or (named.value if named else b""), floor)
    except OSError as error:
        if states_file is not None:
            raise CommandFailed(f"nothing was restored: {error}") from error
        typer.echo(
            f"quorate: the states on the voters are NOT restored, so their Durable classes will not start ({error}). To "
            f"restore them, use `quorate restore --states-file` with the {replica.FILE} of a node that was ready",
            err=True,
        )
        return await found_cluster(contents, data_dir, name)
    kept = [
        replace(item, value=b"%d" % revision) if item.key == journal.FLOOR else item
        for item in machine.range(b"")
        if not item.session and not item.key.startswith((journal.RECORDS, journal.CLUSTER))
    ]
    found = await found_cluster(await contents_of(kept, revision), data_dir, name)
    mark = replica.Mark((await read_contents(data_dir, True)).cluster_id, revision)
    try:
        replica.restore_file(file, data_dir / replica.FILE, floor, machine.range(journal.RECORDS), mark)
    except OSError as error:
        raise CommandFailed(f"{error}. Run this command again with an empty directory") from error
    return found


async def _copy(
    source: str, is_directory: bool, target: str, name: str | None, force: bool
) -> dict[str, object]:
    from quorate.consensus.engines.raft.backup import contents_of, later_revision
    from quorate.core.runtime.real import RealClock

    clock = RealClock()
    old, new = etcd_at(source), etcd_at(target)
    if new is None and "://" in target:
        raise ConfigError(
            f"{without_password(target)} is neither a directory nor an address such as etcd://10.0.0.1:2379/name"
        )
    if new is None and name is None:
        raise ConfigError("a new data directory needs --name, the node that gets it")
    if new is not None and name is not None:
        raise ConfigError("--name is for a new data directory")
    if old is not None:
        found = await _etcd().read_keys(old, clock)
        contents = await contents_of(found, found.revision)
    else:
        contents = await read_contents(Path(source), is_directory)
    _check_states(contents, force=force, of_backup=old is None and not is_directory)
    if new is not None:
        revision = later_revision(contents.machine.revision, int(clock.wall() * 1000))
        count = await _etcd().write_keys(new, clock, contents.machine.range(b""), revision)
        return {"store": without_password(target), "keys": count}
    assert name is not None
    NodeName.parse(name)
    return await _found_with_states(
        contents, Path(source if old is None else target), None, Path(target), name
    )


def _check_states(contents: "Contents", *, force: bool, of_backup: bool) -> None:
    """Raise `CommandFailed` if the store may lack the latest states of singletons. Warn if it may lack earlier ones."""
    if not force and (where := _states_on_nodes(contents, latest=True)):
        advice = (
            "A backup has only the checkpoints of what was running"
            if of_backup
            else "Start the nodes again, wait until these run, and drain all nodes at the same time. States over 1 MiB remain listed, "
            "and so may partitions whose node was once killed"
        )
        raise CommandFailed(
            f"nothing was copied, because the latest states of some singletons or partitions of entities may not be in the store: "
            f"{where}. {advice}. With --force, they continue from their last checkpoints"
        )
    if where := _states_on_nodes(contents, latest=False):
        typer.echo(
            f"quorate: earlier owners were killed or cut off. If they have left states for `reconcile`, those are not copied: {where}",
            err=True,
        )


def _states_on_nodes(contents: "Contents", *, latest: bool) -> str:
    from quorate.registry.records.keys import CHECKPOINTS, HISTORIES  # slow to import
    from quorate.registry.records.singleton_records import states_on_nodes

    left = states_on_nodes(
        [*contents.machine.range(HISTORIES), *contents.machine.range(CHECKPOINTS)], latest=latest
    )
    return "; ".join(
        f"{len(names):,} on {node}, such as {names[0]!r}" for node, names in sorted(left.items())
    )


async def _raise_fences(address: str) -> dict[str, object]:
    from quorate.consensus.engines.raft.backup import later_revision
    from quorate.core.runtime.real import RealClock

    clock, etcd = RealClock(), etcd_at(address)
    if etcd is None:
        raise ConfigError(
            f"{without_password(address)} is not an address such as etcd://10.0.0.1:2379/name. Other stores raise their fences themselves"
        )
    count, above = await _etcd().raise_fences(
        etcd, clock, lambda revision: later_revision(revision, int(clock.wall() * 1000))
    )
    return {"store": without_password(address), "keys": count, "above": above}


def _etcd() -> ModuleType:
    try:
        from quorate.consensus.engines.etcd import copying
    except ImportError as error:
        raise without_etcd(error) from error
    return copying
