"""The file of `--attach`: the nodes of a cluster, and the shell commands (hooks) that act on them.

`docs/harness.md` has an example, and the hooks for kills, pauses and partitions. Further rules:

* `link-loss` needs the hooks `loss` (with `{percent}`), `mend` and `dropped`.
* `link-latency` needs `delay` (with `{delay_ms}` and `{jitter_ms}`), and `link-bandwidth` needs `bandwidth` (with
  `{bytes_per_s}`). `mend` undoes them, and `delayed` prints a growing counter. These hooks are tested only with stand-ins.
* Hooks run with `sh` in the file's folder. `{node}`, `{host}`, `{port}` and the node's own keys are replaced without
  quoting. A link's hooks act in one direction, towards `{to_node}`. The output of `logs` goes into the report.
* `kill` and `stop` must return after the exit. A hook that undoes a fault must succeed if there is nothing to undo.
* A hook that fails, or outlasts `timeout_s` (90), makes the verdict unknown.
* If the harness is killed, the next run undoes its faults, from `$XDG_STATE_HOME/quorate`.
* With TLS, the certificate must name `client@` and the clients' host.
"""

import re
import tomllib
from collections.abc import Collection, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from quorate.core import Address, ConfigError, NodeName
from quorate.core.values.saved_text import read_saved

NODE_HOOKS = ("pid", "kill", "stop", "start", "pause", "resume", "paused", "logs")
LINK_HOOKS: Mapping[str, tuple[str, ...]] = {
    "cut": (),
    "loss": ("percent",),
    "delay": ("delay_ms", "jitter_ms"),
    "bandwidth": ("bytes_per_s",),
    "mend": (),
    "dropped": (),
    "delayed": (),
}
"""The hooks of a link, with the placeholders for their amounts."""

NEEDS: Mapping[str, tuple[str, str]] = {
    "kill": ("start", "pid"),
    "stop": ("start", "pid"),
    "pause": ("resume", "paused"),
    "cut": ("mend", "dropped"),
    "loss": ("mend", "dropped"),
    "delay": ("mend", "delayed"),
    "bandwidth": ("mend", "delayed"),
}
"""For each hook that injects a fault: the hook that undoes it, and the hook that observes its effect."""

TIMEOUT_S = 90.0
FILE_LIMIT_BYTES = 16 << 20

_PLACEHOLDER = re.compile(r"(?<![${])\{([a-z][a-z_0-9]*)\}")
_SHORT_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_-]*")


@dataclass(frozen=True, slots=True)
class RemoteNode:
    """One node. `name` is its full name, or empty if it is another program. `ports` are `port`, `port2` and `port3`."""

    name: str
    host: str
    ports: tuple[int, int, int]
    variables: Mapping[str, str]


@dataclass(frozen=True, slots=True)
class Attachment:
    """A checked file. The nodes of the clients listen on `client_host`, from `client_port` upwards (0: any free ports)."""

    path: Path
    nodes: Mapping[str, RemoteNode]
    hooks: Mapping[str, str]
    timeout_s: float = TIMEOUT_S
    client_host: str = ""
    client_port: int = 0

    def command(self, hook: str, node: str, to: str | None = None, **amounts: object) -> str:
        """Return a hook for a node, or for its link `to` another. Raises `KeyError` for an unknown placeholder."""
        others = {} if to is None else self.nodes[to].variables
        values = {**self.nodes[node].variables, **{f"to_{key}": others[key] for key in others}, **amounts}
        return _PLACEHOLDER.sub(lambda found: str(values[found[1]]), self.hooks[hook])


def read_attachment(path: Path) -> Attachment:
    """Read and check a file. Raises `ConfigError`."""
    try:
        text = read_saved(path, str(path), FILE_LIMIT_BYTES)
    except OSError as error:
        raise ConfigError(f"cannot read {path}: {error.strerror}") from error
    try:
        return _parse(path.resolve(), tomllib.loads(text))
    except (ConfigError, ValueError, RecursionError) as error:
        raise ConfigError(f"{path}: {error}") from error


def _parse(path: Path, document: dict[str, Any]) -> Attachment:
    _table(document, "the file", ("timeout_s", "clients", "nodes", "hooks"))
    clients = _table(document.get("clients", {}), "[clients]", ("host", "port"))
    hooks = _table(document.get("hooks", {}), "[hooks]", (*NODE_HOOKS, *LINK_HOOKS))
    nodes = {name: _node(name, table) for name, table in _table(document.get("nodes", {}), "[nodes]").items()}
    timeout_s, host = document.get("timeout_s", TIMEOUT_S), clients.get("host", "")
    if not nodes:
        raise ConfigError("it has no nodes: add a table such as [nodes.n1]")
    if not isinstance(timeout_s, int | float) or not timeout_s > 0:
        raise ConfigError(f"timeout_s must be a positive number, not {timeout_s!r}")
    if not isinstance(host, str):
        raise ConfigError(f"the host of [clients] must be a string, not {host!r}")
    port = _port(clients["port"], "[clients]") if "port" in clients else 0
    attachment = Attachment(path, nodes, hooks, timeout_s, host, port)
    for hook in hooks:
        _check_hook(attachment, hook)
    return attachment


def _table(value: Any, where: str, known: Collection[str] | None = None) -> dict[str, Any]:
    if not isinstance(value, dict):
        raise ConfigError(f"{where} must be a table")
    if known is not None and (unknown := [key for key in value if key not in known]):
        raise ConfigError(f"{where} has the unknown key {unknown[0]!r}: use {', '.join(known)}")
    return value


def _port(value: object, where: str) -> int:
    if not isinstance(value, int) or not 0 < value < 65536:
        raise ConfigError(f"{where} has the invalid port {value!r}")
    return value


def _node(short: str, value: Any) -> RemoteNode:
    where = f"[nodes.{short}]"
    table = _table(value, where)
    if not _SHORT_NAME.fullmatch(short):
        raise ConfigError(f"{where}: a short name has only letters, digits, - and _")
    if ("name" in table) == ("address" in table):
        raise ConfigError(f'{where} needs either name = "app@host:port" or address = "host:port"')
    if taken := [key for key in ("node", "host", "port") if key in table]:
        raise ConfigError(f"{where} cannot set {taken[0]}, which follows from its name")
    name = str(table.get("name", ""))
    address = NodeName.parse(name).address if "name" in table else Address.parse(str(table["address"]))
    port2, port3 = (_port(table.get(key, address.port), where) for key in ("port2", "port3"))
    variables = {**table, "node": short, "host": address.host, "port": address.port}
    return RemoteNode(
        name, address.host, (address.port, port2, port3), {key: str(variables[key]) for key in variables}
    )


def _check_hook(attachment: Attachment, hook: str) -> None:
    command = attachment.hooks[hook]
    if not isinstance(command, str) or not command.strip():
        raise ConfigError(f"the hook {hook} must be a shell command, not {command!r}")
    if missing := [other for other in NEEDS.get(hook, ()) if other not in attachment.hooks]:
        raise ConfigError(f"the hook {hook} also needs {' and '.join(missing)}")
    amounts = dict.fromkeys(LINK_HOOKS.get(hook, ()), 0)
    for node in attachment.nodes:
        try:
            attachment.command(hook, node, node if hook in LINK_HOOKS else None, **amounts)
        except KeyError as error:
            raise ConfigError(f"the hook {hook} has no value for {{{error.args[0]}}} on {node}") from None
