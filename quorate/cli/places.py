"""The places between which `quorate store copy` copies: files, etcd, and databases."""

from dataclasses import dataclass
from pathlib import Path
from types import ModuleType
from typing import Protocol

import typer

from quorate.cluster_store import etcd_at, without_etcd
from quorate.consensus.engines.etcd.address import EtcdAddress
from quorate.consensus.engines.raft.backup import Contents, contents_of, later_revision
from quorate.consensus.engines.sql import copying as sql
from quorate.consensus.engines.sql.address import database_at
from quorate.consensus.engines.sql.port import LogDatabase
from quorate.core import ConfigError, NodeName
from quorate.core.runtime.real import RealClock, RealEntropy
from quorate.core.values.passwords import without_password
from quorate.registry.states import journal

from .backup import KEEP, check_states, found_with_states, how_to_start, read_contents


@dataclass(frozen=True, slots=True)
class Original:
    """What a source has. One that is a file or a directory has a `path`."""

    contents: Contents
    path: Path | None = None
    is_backup: bool = False


class Source(Protocol):
    async def read(self) -> Original:
        """Read the store, and change nothing. Raises an error if there is none, or if nodes use it."""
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
    original = await source.read()
    check_states(original.contents, force=force, of_backup=original.is_backup)
    return await target.write(original)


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
        return _Database(database)
    if "://" in text:
        raise ConfigError(
            f"{without_password(text)} is neither a directory nor an address such as postgresql://db/app, "
            "sqlite://quorate.db or etcd://10.0.0.1:2379/name"
        )
    return None


class _Files:
    """A data directory or a backup."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._is_directory = path.is_dir()

    async def read(self) -> Original:
        contents = await read_contents(self._path, self._is_directory)
        return Original(contents, self._path, is_backup=not self._is_directory)


class _NewDirectory:
    def __init__(self, path: str, name: str) -> None:
        NodeName.parse(name)
        self.where = path
        self.how_to_start = how_to_start(name)
        self._name = name

    async def write(self, original: Original) -> dict[str, object]:
        path = Path(self.where)
        return await found_with_states(original.contents, original.path or path, None, path, self._name)


class _Etcd:
    how_to_start = f"Start the nodes with this --store, and with new data directories. {KEEP}"

    def __init__(self, address: EtcdAddress, where: str) -> None:
        self.where = where
        self._address = address

    async def read(self) -> Original:
        found = await _etcd().read_keys(self._address, RealClock())
        return Original(await contents_of(found, found.revision))

    async def write(self, original: Original) -> dict[str, object]:
        machine = original.contents.machine
        count = await _etcd().write_keys(
            self._address, RealClock(), machine.range(b""), _later(machine.revision)
        )
        _warn_of_states_on_voters(original.contents)
        return {"store": self.where, "keys": count}


class _Database:
    how_to_start = (
        "Start the nodes with this --store. Keep the old store until they work, but start no node on it"
    )

    def __init__(self, database: LogDatabase) -> None:
        self.where = database.where
        self._database = database

    async def read(self) -> Original:
        try:
            machine = await sql.read_stopped(self._database, RealClock())
        finally:
            await self._database.close()
        lasting = [item for item in machine.range(b"") if not item.session]
        return Original(await contents_of(lasting, machine.revision))

    async def write(self, original: Original) -> dict[str, object]:
        machine = original.contents.machine
        try:
            count = await sql.write_keys(
                self._database, RealClock(), RealEntropy(), machine.range(b""), _later(machine.revision)
            )
        finally:
            await self._database.close()
        _warn_of_states_on_voters(original.contents)
        return {"store": self.where, "keys": count}


def _later(revision: int) -> int:
    return later_revision(revision, int(RealClock().wall() * 1000))


def _warn_of_states_on_voters(contents: Contents) -> None:
    if journal.floor_in(contents.machine.get(journal.FLOOR)):
        typer.echo(
            "quorate: the states of --states voters were NOT copied, so their Durable classes will not start. They remain in "
            "the old data directories",
            err=True,
        )


async def raise_fences_at(address: str) -> dict[str, object]:
    clock, etcd = RealClock(), etcd_at(address)
    if etcd is None:
        raise ConfigError(
            f"{without_password(address)} is not an address such as etcd://10.0.0.1:2379/name. Other stores raise their fences themselves"
        )
    count, above = await _etcd().raise_fences(etcd, clock, _later)
    return {"store": without_password(address), "keys": count, "above": above}


def _etcd() -> ModuleType:
    try:
        from quorate.consensus.engines.etcd import copying
    except ImportError as error:
        raise without_etcd(error) from error
    return copying
