"""Sends requests of commands to a node.

If the store is in a database and no node is named, the command asks a node of its own (`observer.py`). None stands for that one.
"""

import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING, Any

from quorate.consensus.engines.sql.port import HasCookieFile
from quorate.core import AdminClient, ConfigError, LinkError, RemoteError, sleep
from quorate.core.authentication.cookie import COOKIE_VARIABLE, Cookie
from quorate.core.host.real import real_runtime
from quorate.core.values.saved_text import setting
from quorate.loop import run_command
from quorate.operations.local_client import Client, LocalClient, require_port

from .failures import CommandFailed
from .options import ACCESS, Access

if TYPE_CHECKING:
    from quorate.durable.stores.replica import Page

NODE_VARIABLE = "QUORATE_NODE"
DEFAULT_NODE = "127.0.0.1:9100"
DEFAULT_NAME = f"node@{DEFAULT_NODE}"
DRAIN_S = 30.0
BACKUP_S = 60.0  # for each part
_HOPS = 4  # nodes to ask, in case the process moves meanwhile
# The store cannot answer these.
_OF_ONE_NODE = ("health", "processes", "drain", "cordon", "hidden_states", "accept_states")


def ask(
    node: str | None,
    op: str,
    args: object = None,
    *,
    access: Access = ACCESS,
    timeout_s: float = 10.0,
) -> object:
    """Run the operation `op` on a node, and return its result as plain values.

    For the default of `node`, see `chosen_node`. Raises `ConfigError`, `LinkError`, `CallTimeout`, `RemoteError`, `StoreError`.
    """
    node = chosen_node(node or (_node_variable() if op in _OF_ONE_NODE else None), access)
    if node is None and op in _OF_ONE_NODE:
        raise ConfigError(
            "this command concerns one node, so the store is not enough: add --node with one of those that `quorate members` lists"
        )
    return run_command(_ask(node, op, args, access, timeout_s))


def ask_for_all(node: str | None, op: str, prefix: str, *, access: Access = ACCESS) -> list[dict[str, Any]]:
    """Return all "names" or "singletons" that begin with `prefix`. They are requested in pages. Raises the errors of `ask`."""
    return run_command(_ask_for_all(chosen_node(node, access), op, prefix, access))


def ask_for_process(node: str | None, which: str, *, state: bool, access: Access = ACCESS) -> dict[str, Any]:
    """Return what a process is doing, from the node where it runs. Raises the errors of `ask` and `CommandFailed`."""
    return run_command(_ask_for_process(chosen_node(node, access), which, state, access))


def ask_the_leader(
    node: str | None,
    op: str,
    args: object = None,
    *,
    access: Access = ACCESS,
    timeout_s: float = 10.0,
    join_s: float = 0.0,
) -> object:
    """Run an operation on the node that leads the store, which `node` knows. Raises the errors of `ask`.

    If it concerns a node that has not joined yet, wait for that for `join_s` seconds.
    """

    async def asked() -> object:
        clock = real_runtime().clock
        until = clock.monotonic() + join_s
        while True:
            try:
                return await _ask_the_leader(chosen_node(node, access), op, args, access, timeout_s)
            except RemoteError as error:
                if error.type_name != "NotJoined" or clock.monotonic() >= until:
                    raise
            await sleep(clock, 1.0)

    return run_command(asked())


async def _ask_the_leader(
    node: str | None, op: str, args: object, access: Access, timeout_s: float
) -> object:
    for _ in range(_HOPS):
        match await _ask(node, op, args, access, timeout_s):
            case {"elsewhere": str(node)}:
                pass
            case found:
                return found
    raise CommandFailed("the leader keeps changing: try again")


async def backup_of_store(client: Client, node: str | None) -> bytes:
    """Return a backup of the store. Raises the errors of `ask`."""
    parts: list[bytes] = []
    number = offset = 0
    while True:
        match await client.request("backup", [number, offset], timeout_s=BACKUP_S):
            case {"number": int(number), "size": int(size), "part": bytes(part)}:
                parts.append(part)
                offset += len(part)
            case _:
                raise _another_version(node)
        if offset >= size:
            return b"".join(parts)


async def backup_of_states(client: Client, node: str | None, floor: int) -> "AsyncIterator[Page]":
    """The pages of the node's replica of `states="voters"`. There are none if it has no replica, or is too old to send it.

    Raises `CommandFailed`, and the errors of `ask`.
    """
    from quorate.durable.stores.replica import Page  # slow to import

    number = 0
    while True:
        try:
            reply = await client.request("backup_states", [number, floor], timeout_s=BACKUP_S)
        except RemoteError as error:
            if "has no operation" in error.text:
                return
            raise CommandFailed(
                f"no backup was made, because {node} cannot send the states: {error.text}. Ask a voter that is ready"
            ) from error
        match reply:
            case None:
                return
            case {"number": int(number), "position": int(position), "rows": [*rows], "rest": rest}:
                yield Page(position, rows, rest)
            case _:
                raise _another_version(node)
        if rest is None:
            return


async def _ask_for_process(node: str | None, which: str, state: bool, access: Access) -> dict[str, Any]:
    for hop in range(_HOPS):
        try:
            answer = await _ask(node, "process", [which, state], access, 10.0)
        except LinkError as error:
            if not (hop and str(node).startswith("client-")):
                raise
            raise LinkError(
                f"{which} is on {node}, a client that cannot be asked from here. `quorate whereis` shows its host and process id"
            ) from error
        match answer:
            case {"elsewhere": str(node)}:
                pass
            case dict(found):
                return found
            case _:
                raise _another_version(node)
    raise CommandFailed(f"{which} keeps moving between nodes: try again")


async def _ask_for_all(node: str | None, op: str, prefix: str, access: Access) -> list[dict[str, Any]]:
    names: list[dict[str, Any]] = []
    after = b""
    async with client_of(node, access) as client:
        while True:
            match await client.request(op, [prefix, after], timeout_s=10.0):
                case {"after": bytes(after), **page} if isinstance(some := page.get(op), list):
                    names += some
                case _:
                    raise _another_version(node)
            if not after:
                return names


def expect(kind: type[Any], answer: object, op: str) -> Any:
    """Return the answer to `op`. Raises `ConfigError` if it has another type."""
    if not isinstance(answer, kind):
        raise ConfigError(
            f"the node runs another version than this command: its reply to {op!r} has another format"
        )
    return answer


def _another_version(node: str | None) -> ConfigError:
    return ConfigError(f"{node} runs another version than this command: use the command of that version")


def chosen_node(node: str | None, access: Access) -> str | None:
    """The node to ask, or None for the database: the first of `--node`, `--store`, their variables, and 127.0.0.1:9100."""
    node = setting(node or "")
    if not node and access.store is None:
        node = _node_variable()
    return node or (DEFAULT_NODE if access.database() is None else None)


def _node_variable() -> str:
    return setting(os.environ.get(NODE_VARIABLE, ""))


async def cookie_of(access: Access) -> Cookie:
    """The cookie that is given, else those of the database, else the user's. Raises `ConfigError`, `DatabaseProblem`."""
    database = access.database()
    if database is None or access.cookie_file is not None or COOKIE_VARIABLE in os.environ:
        return access.cookie()
    from quorate.consensus.engines.sql.copying import identity_of  # slow to import

    try:
        runtime = real_runtime()
        stored = (await identity_of(database, runtime.clock)).cookie  # the node may be of release 0.7.0
        if isinstance(database, HasCookieFile):
            return [database.private_cookie(runtime.entropy), stored]
        return stored
    finally:
        await database.close()


@asynccontextmanager
async def client_of(node: str | None, access: Access) -> AsyncIterator[Client]:
    """A connected client of a node, or of the database (None)."""
    if node is not None:
        require_port(node)
        async with AdminClient(real_runtime(), node, await cookie_of(access), tls=access.tls()) as client:
            yield client
        return
    from .observer import observing  # slow to import

    async with observing(access) as observer:
        yield LocalClient(observer)


async def _ask(node: str | None, op: str, args: object, access: Access, timeout_s: float) -> object:
    async with client_of(node, access) as client:
        return await client.request(op, args, timeout_s=timeout_s)
