"""The places between which `quorate store copy` copies: files, etcd, and databases."""

from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager, closing
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from types import ModuleType
from typing import Protocol

import typer

from quorate.cluster_store import etcd_at, without_etcd
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.raft.backup import Contents, contents_of, later_revision
from quorate.consensus.engines.sql import copying as sql
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.bulk import HasBulk, Pages
from quorate.consensus.engines.sql.port import LogDatabase
from quorate.consensus.storage.datadir import set_seal
from quorate.core import ConfigError, NodeName, QuorateError
from quorate.core.host.real import RealClock, RealEntropy
from quorate.core.host.real_disk import RealDisk
from quorate.core.values.passwords import only_scheme, without_password
from quorate.durable.stores import replica, transplant
from quorate.durable.stores.tables import tables_of

from .backup import (
    KEEP,
    check_states,
    floor_on_voters,
    found_with_states,
    how_to_start,
    reading_files,
    unpacked,
    warn_of_states_elsewhere,
    with_states_inside,
)
from .failures import CommandFailed


@dataclass(frozen=True, slots=True)
class Original:
    """What a source has. One that is a file or a directory has a `path`. The `states` from its tables can be read once."""

    contents: Contents
    path: Path | None = None
    is_backup: bool = False
    states: Pages | None = None
    on_voters: AsyncIterator[replica.Page] | None = None  # in a backup


class Source(Protocol):
    def read(self) -> AbstractAsyncContextManager[Original]:
        """Read the store, and change nothing. Raises an error if there is none, or if nodes use it."""
        ...

    async def seal(self, why: str) -> None:
        """Make the store refuse nodes, after `read`."""
        ...

    async def release(self) -> bool:
        """Remove the seal. Returns whether there was one."""
        ...


class Target(Protocol):
    where: str  # without a password
    how_to_start: str

    async def write(self, original: Original) -> dict[str, object]:
        """Found a cluster with higher revisions, and describe it. Raises an error if there is one already.

        No node starts on what an interrupted call has left.
        """
        ...


async def copy_store(source: Source, target: Target, *, force: bool) -> dict[str, object]:
    async with source.read() as original:
        check_states(original.contents, force=force, of_backup=original.is_backup)
        found, contents = await target.write(original), original.contents
    warn_of_states_elsewhere(
        contents.machine,
        "copy",
        "Keep `states` as it is, and run `quorate accept-states` if the nodes ask for it",
    )
    if contents.seal:
        _warn(f"the source is sealed, because {contents.seal}. This copy lacks what was written there")
    elif not original.is_backup:
        await _seal_copied(source, contents, target.where)
    return found


async def _seal_copied(source: Source, copied: Contents, where: str) -> None:
    try:
        await source.seal(f"it was copied to {where}")
    except QuorateError as error:
        _warn(
            f"the source may still accept nodes: {error}. Start none on it, and run `quorate store seal` on it when you can"
        )
    else:
        _warn(
            "the source now refuses nodes. If the copy is a clone, run `quorate store release` on the source"
        )
    try:
        is_unchanged = _lasting(await _contents_of(source)) == _lasting(copied)
    except QuorateError as error:
        raise CommandFailed(
            f"{where} was written, but a node may have used the source during the copy: {error}. Copy it to an empty store again"
        ) from error
    if not is_unchanged:
        raise CommandFailed(
            f"a node has used the source during the copy, so {where} lacks its writes. Do not use it. Stop all nodes, and copy "
            "the source to an empty store again"
        )
    if others := [voter for voter in copied.voters if voter != copied.node]:
        _warn(
            f"the directories of the other voters still accept nodes. Run `quorate store seal DIR` for {', '.join(others)}"
        )


async def seal_store(source: Source) -> None:
    if not (await _contents_of(source)).seal:
        await source.seal("it was given up for a copy with `quorate store seal`")


async def _contents_of(source: Source) -> Contents:
    async with source.read() as original:
        return original.contents


def _lasting(contents: Contents) -> dict[bytes, bytes]:
    return {item.key: item.value for item in contents.machine.range(b"") if not item.session}


def _warn(text: str) -> None:
    typer.echo(f"quorate: {text}", err=True)


def source_at(text: str) -> Source:
    """Raises `ConfigError`."""
    return _server_at(text) or _Files(Path(text))


def target_at(text: str, name: str | None) -> Target:
    """`name` is the node that gets a new directory. Raises `ConfigError`."""
    if (server := _server_at(text)) is not None:
        if name is not None:
            raise ConfigError("--name is for a new data directory")
        return server
    if name is None:
        raise ConfigError("a new data directory needs --name, the node that gets it")
    return _NewDirectory(text, name)


def _server_at(text: str) -> "_Etcd | _Database | None":
    if (etcd := etcd_at(text)) is not None:
        return _Etcd(etcd, without_password(text))
    if (database := database_at(text)) is not None:
        return _Database(text, database.where)
    if "://" in text:
        raise ConfigError(
            f"{only_scheme(text)} is neither a directory nor an address such as postgresql://db/app, "
            "sqlite:///var/lib/app/quorate.db or etcd://10.0.0.1:2379/name"
        )
    return None


class _Files:
    """A data directory or a backup."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._is_directory = path.is_dir()

    @asynccontextmanager
    async def read(self) -> AsyncIterator[Original]:
        async with reading_files(self._path, self._is_directory) as found:
            yield Original(found.contents, self._path, not self._is_directory, found.tables, found.voters)

    async def seal(self, why: str) -> None:
        await self._set_seal(why)

    async def release(self) -> bool:
        if was_sealed := bool(await self._set_seal("")):
            _warn(
                "this directory's fences are below those of its copy. If nodes have used the copy, copy that back instead"
            )
        return was_sealed

    async def _set_seal(self, seal: str) -> str:
        if not self._is_directory:
            raise ConfigError(
                f"{without_password(str(self._path))} is not a data directory. For a file of SQLite, write sqlite://PATH"
            )
        with closing(RealDisk(self._path)) as disk:
            return await set_seal(disk, seal)


class _NewDirectory:
    def __init__(self, path: str, name: str) -> None:
        NodeName.parse(name)
        self.where = path
        self.how_to_start = how_to_start(name)
        self._name = name

    async def write(self, original: Original) -> dict[str, object]:
        path, contents = Path(self.where), await with_states_inside(original.contents, original.states)
        async with unpacked(contents, original.on_voters) as states_file:
            return await found_with_states(contents, original.path or path, states_file, path, self._name)


class _Etcd:
    how_to_start = f"Start the nodes with this --store, and with new data directories. {KEEP}"

    def __init__(self, address: EtcdAddress, where: str) -> None:
        self.where = where
        self._address = address

    @asynccontextmanager
    async def read(self) -> AsyncIterator[Original]:
        found, seal = await _etcd().read_keys(self._address, RealClock())
        yield Original(replace(await contents_of(found, found.revision), seal=seal))

    async def seal(self, why: str) -> None:
        await _etcd().raise_fences(self._address, RealClock(), _later, why)

    async def release(self) -> bool:
        if was_sealed := bool((await _contents_of(self)).seal):
            await self.seal("")
        return was_sealed

    async def write(self, original: Original) -> dict[str, object]:
        _refuse_backup_of_voters(original)
        machine = (await with_states_inside(original.contents, original.states)).machine
        count = await _etcd().write_keys(
            self._address, RealClock(), machine.range(b""), _later(machine.revision)
        )
        _warn_of_states_on_voters(original.contents)
        return {"store": self.where, "keys": count}


class _Database:
    how_to_start = "Start the nodes with this --store. Keep the old store until they work"

    def __init__(self, url: str, where: str) -> None:
        self.where = where
        self._url = url

    @asynccontextmanager
    async def read(self) -> AsyncIterator[Original]:
        async with self._opened() as database:
            machine, seal = await sql.read_stopped(database, RealClock())
            lasting = [item for item in machine.range(b"") if not item.session]
            contents = replace(await contents_of(lasting, machine.revision), seal=seal)
            if isinstance(database, HasBulk) and transplant.uses_tables(machine, database):
                async with database.bulk(writes=False) as bulk:
                    yield Original(contents, states=bulk.pages())
            else:
                yield Original(contents)

    async def seal(self, why: str) -> None:
        async with self._opened() as database:
            await sql.seal(database, RealClock(), why)

    async def release(self) -> bool:
        async with self._opened() as database:
            return await sql.release(database, RealClock(), RealEntropy())

    async def write(self, original: Original) -> dict[str, object]:
        _refuse_backup_of_voters(original)
        machine = original.contents.machine
        async with self._opened() as database:
            items, states = list(machine.range(b"")), None
            if original.states is not None:
                tables = tables_of(database)
                assert tables is not None
                items = transplant.keys_for_tables(machine, tables.name)
                states = partial(transplant.rows_for_cluster, original.states)
            count = await sql.write_keys(
                database, RealClock(), RealEntropy(), items, _later(machine.revision), states
            )
        _warn_of_states_on_voters(original.contents)
        return {"store": self.where, "keys": count}

    @asynccontextmanager
    async def _opened(self) -> AsyncIterator[LogDatabase]:
        database = database_at(self._url)
        assert database is not None
        try:
            yield database
        finally:
            await database.close()


def _later(revision: int) -> int:
    return later_revision(revision, int(RealClock().wall() * 1000))


def _refuse_backup_of_voters(original: Original) -> None:
    if original.on_voters is not None:
        raise ConfigError(
            "this backup has the states of --states voters, which only a data directory can take, so nothing was copied. "
            "Run `quorate restore`, start that node, run `quorate states move` to the store, and copy that cluster"
        )


def _warn_of_states_on_voters(contents: Contents) -> None:
    if floor_on_voters(contents.machine):
        _warn(
            "the states of --states voters were NOT copied, so their Durable classes will not start. They remain in "
            "the old data directories. To keep them, run `quorate states move` on the old cluster, and copy again"
        )


async def raise_fences_at(address: str) -> dict[str, object]:
    clock, etcd = RealClock(), etcd_at(address)
    if etcd is None:
        raise ConfigError(
            f"{only_scheme(address)} is not an address such as etcd://10.0.0.1:2379/name. Other stores raise their fences themselves"
        )
    count, above = await _etcd().raise_fences(etcd, clock, _later)
    return {"store": without_password(address), "keys": count, "above": above}


def _etcd() -> ModuleType:
    try:
        from quorate.consensus.engines.etcd import copying
    except ImportError as error:
        raise without_etcd(error) from error
    return copying
