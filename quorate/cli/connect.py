"""Sends requests of commands to a node."""

import os
from typing import Any

from quorate.core import AdminClient, ConfigError, RemoteError, sleep
from quorate.core.runtime.real import real_runtime
from quorate.loop import run_command

from .failures import CommandFailed
from .options import DEFAULTS, Credentials

NODE_VARIABLE = "QUORATE_NODE"
DEFAULT_NODE = "127.0.0.1:9100"
DEFAULT_NAME = f"node@{DEFAULT_NODE}"
DRAIN_S = 30.0
_HOPS = 4  # nodes to ask, in case the process moves meanwhile


def ask(
    node: str | None,
    op: str,
    args: object = None,
    *,
    credentials: Credentials = DEFAULTS,
    timeout_s: float = 10.0,
) -> object:
    """Run the operation `op` on a node, and return its result as plain values.

    `node` defaults to the environment variable `QUORATE_NODE`, then to 127.0.0.1:9100. Raises `ConfigError`,
    `LinkError`, `CallTimeout`, `RemoteError`.
    """
    return run_command(_ask(chosen_node(node), op, args, credentials, timeout_s))


def ask_for_all(
    node: str | None, op: str, prefix: str, *, credentials: Credentials = DEFAULTS
) -> list[dict[str, Any]]:
    """Return all "names" or "singletons" that begin with `prefix`. They are requested in pages. Raises the errors of `ask`."""
    return run_command(_ask_for_all(chosen_node(node), op, prefix, credentials))


def ask_for_process(
    node: str | None, which: str, *, state: bool, credentials: Credentials = DEFAULTS
) -> dict[str, Any]:
    """Return what a process is doing, from the node where it runs. Raises the errors of `ask` and `CommandFailed`."""
    return run_command(_ask_for_process(chosen_node(node), which, state, credentials))


def ask_the_leader(
    node: str | None,
    op: str,
    args: object = None,
    *,
    credentials: Credentials = DEFAULTS,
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
                return await _ask_the_leader(chosen_node(node), op, args, credentials, timeout_s)
            except RemoteError as error:
                if error.type_name != "NotJoined" or clock.monotonic() >= until:
                    raise
            await sleep(clock, 1.0)

    return run_command(asked())


async def _ask_the_leader(
    node: str, op: str, args: object, credentials: Credentials, timeout_s: float
) -> object:
    for _ in range(_HOPS):
        match await _ask(node, op, args, credentials, timeout_s):
            case {"elsewhere": str(node)}:
                pass
            case found:
                return found
    raise CommandFailed("the leader keeps changing: try again")


def backup_parts(node: str | None, *, credentials: Credentials = DEFAULTS) -> list[bytes]:
    """Return a backup of the store. Raises the errors of `ask`."""
    return run_command(_backup_parts(chosen_node(node), credentials))


async def _backup_parts(node: str, credentials: Credentials) -> list[bytes]:
    parts: list[bytes] = []
    number = offset = 0
    async with _client(node, credentials) as client:
        while True:
            match await client.request("backup", [number, offset], timeout_s=60.0):
                case {"number": int(number), "size": int(size), "part": bytes(part)}:
                    parts.append(part)
                    offset += len(part)
                case _:
                    raise _another_version(node)
            if offset >= size:
                return parts


async def _ask_for_process(node: str, which: str, state: bool, credentials: Credentials) -> dict[str, Any]:
    for _ in range(_HOPS):
        match await _ask(node, "process", [which, state], credentials, 10.0):
            case {"elsewhere": str(node)}:
                pass
            case dict(found):
                return found
            case _:
                raise _another_version(node)
    raise CommandFailed(f"{which} keeps moving between nodes: try again")


async def _ask_for_all(node: str, op: str, prefix: str, credentials: Credentials) -> list[dict[str, Any]]:
    names: list[dict[str, Any]] = []
    after = b""
    async with _client(node, credentials) as client:
        while True:
            match await client.request(op, [prefix, after], timeout_s=10.0):
                case {"after": bytes(after), **page} if isinstance(some := page.get(op), list):
                    names += some
                case _:
                    raise _another_version(node)
            if not after:
                return names


def _another_version(node: str) -> ConfigError:
    return ConfigError(f"{node} runs another version than this command: use the command of that version")


def chosen_node(node: str | None) -> str:
    """The node of `--node`, or else the default."""
    return node or os.environ.get(NODE_VARIABLE) or DEFAULT_NODE


def _client(node: str, credentials: Credentials) -> AdminClient:
    return AdminClient(real_runtime(), node, credentials.cookie(), tls=credentials.tls())


async def _ask(node: str, op: str, args: object, credentials: Credentials, timeout_s: float) -> object:
    async with _client(node, credentials) as client:
        return await client.request(op, args, timeout_s=timeout_s)
