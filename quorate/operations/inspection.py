"""Describes processes, singletons and names as plain values, for the command line. Read only."""

import heapq
import re
from collections.abc import Callable
from dataclasses import asdict
from typing import Any

from quorate.core import NoProcess, Pid, ProcessNode, safe_repr, slices
from quorate.members import Member
from quorate.registry import Entry, Listed, Registry, Singletons, SingletonStatus
from quorate.registry.records.literals import text_of_name

from .typed_names import name_meant

SHOWN = 20
_AT_A_TIME = 2_000  # processes examined in one turn of the event loop
_PID = re.compile(r"<?(?:(?P<node>[^/<>]+)/)?(?:(?P<creation>\d+)\.)?(?P<serial>\d+)>?")


async def busiest(node: ProcessNode, limit: int = SHOWN) -> dict[str, Any]:
    """Return the number of processes, and the `limit` with the longest mailboxes, oldest first among equals."""
    pids = node.processes()
    ranked: list[tuple[int, Pid]] = []
    async for part in slices(pids, _AT_A_TIME):
        infos = map(node.process_info, part)
        some = [(info.mailbox, info.pid) for info in infos if info is not None]
        ranked = heapq.nsmallest(limit, ranked + some, key=lambda one: (-one[0], one[1]))
    shown = [_summary(node, pid) for _, pid in ranked]
    return {"processes": len(pids), "shown": [one for one in shown if one is not None]}


def one(node: ProcessNode, text: str, *, state: bool = False) -> dict[str, Any]:
    """Describe one process, given by its local name or pid. With `state`, include the attributes of a server.

    The attributes are those that the server's `format_status` shows. They are read immediately, even while the server
    is handling a message. Raises `NoProcess`.
    """
    pid = find(node, text)
    found = _summary(node, pid)
    info = node.process_info(pid)
    if found is None or info is None:
        raise NoProcess(f"there is no process {text} on {node.name}")
    handling, attributes = node.describe_process(pid)
    rest = asdict(info) | {"links": [str(link) for link in info.links], "handling": handling}
    for key in ("pid", "kind", "name", "status", "mailbox", "mailbox_limit"):
        del rest[key]
    found |= rest
    if info.mailbox_limit is not None:
        found["mailbox_limit"] = f"{info.mailbox_limit.messages}, then {info.mailbox_limit.policy}"
    if state:
        found["state_of_server"] = "this process is not a server" if attributes is None else attributes
    return found


def find(node: ProcessNode, text: str) -> Pid:
    """Find a process by its local name, its pid, or the last number of its pid. Raises `NoProcess`."""
    named = node.whereis(text)
    if named is not None:
        return named
    match = _PID.fullmatch(text.strip())
    if match is None:
        raise NoProcess(
            f"{node.name} has no process with the name {text!r}, which is not a pid like <{node.name}/3.14> either"
        )
    if match["node"] not in (None, node.name):
        raise NoProcess(f"{text} is a process of {match['node']}: use --node to ask that node")
    return Pid(node.name, int(match["creation"] or node.lowlevel.creation), int(match["serial"]))


def node_in(text: str) -> str | None:
    """The node that a pid names, if the text is such a pid."""
    match = _PID.fullmatch(text.strip())
    return match["node"] if match and "@" in (match["node"] or "") else None


def _summary(node: ProcessNode, pid: Pid) -> dict[str, Any] | None:
    info = node.process_info(pid)
    if info is None:
        return None
    return {
        "pid": str(pid),
        "name": info.name,
        "kind": info.kind,
        "status": info.status if info.state == "alive" else info.state,
        "mailbox": info.mailbox,
    }


def member(found: Member, leader: str | None) -> dict[str, Any]:
    """Describe a node of a cluster whose nodes do not keep the store."""
    role = "leader" if found.node == leader else "member"
    return {"node": found.node, "role": role, "running": True, "behind": 0} | labels(found)


def labels(found: Member | None) -> dict[str, Any]:
    """Describe what a node says about itself. One without a session says nothing."""
    if found is None:
        return {"roles": [], "zone": "", "version": "", "tags": {}, "cordoned": False, "library": ""}
    return {
        "roles": sorted(found.roles),
        "zone": found.zone,
        "version": found.version,
        "tags": dict(found.tags),
        "cordoned": found.cordoned,
        "library": found.library,
    } | ({"draining": True} if found.draining else {})


def singleton(found: SingletonStatus) -> dict[str, Any]:
    """Describe a singleton."""
    return asdict(found) | _named(found.name)


def registered(found: Entry) -> dict[str, Any]:
    """Describe the owner of a name."""
    return {
        **_named(found.name),
        "node": found.pid.node,
        "pid": str(found.pid),
        "fence": found.fence,
        "metadata": _plain_parts(found.metadata),
    }


def listed(found: Listed) -> dict[str, Any]:
    """Describe a name of the cluster."""
    return {
        **_named(found.name),
        "node": found.node,
        "pid": str(found.pid) if found.pid is not None else None,
        "fence": found.fence,
        "kind": found.kind,
        "metadata": _plain_parts(found.metadata),
        **({"paused": True} if found.paused else {}),
    }


def _named(name: object) -> dict[str, object]:
    """A name as a value that JSON has too, or as text; and in the form that commands list and take."""
    return {
        "name": name if isinstance(name, str | int | bytes) else _text(name),
        "listed": text_of_name(name),
    }


def _text(value: object, convert: Callable[[object], str] = repr) -> str:
    try:
        return convert(value)
    except ValueError:  # it has an integer with thousands of digits
        return text_of_name(value)


def _plain_parts(value: object) -> object:
    """A value with the lists and dictionaries in it; other objects as text."""
    if value is None or isinstance(value, str | int | float | bytes):
        return value
    if isinstance(value, list | tuple):
        return [_plain_parts(part) for part in value]
    if isinstance(value, dict):
        found = {_text(key, str): _plain_parts(part) for key, part in value.items()}
        return found if len(found) == len(value) else _plain_parts(list(value.items()))  # as for 1 and "1"
    return safe_repr(value)


async def name_of_process(node: ProcessNode, registry: Registry, singletons: Singletons, text: str) -> object:
    """The local name, registered name or singleton that a text stands for, as far as this node knows. See `name_meant`."""

    async def exists(name: object) -> bool:
        local = node.whereis(name) if isinstance(name, str) else None
        return any(one is not None for one in (local, registry.peek(name).value, singletons.status_of(name)))

    return await name_meant(text, exists)


def owner_of(node: ProcessNode, registry: Registry, singletons: Singletons, name: object) -> Pid | str | None:
    """Return the process with a name in the cluster, or the node of a singleton. The result may be out of date."""
    singleton = singletons.status_of(name)
    if singleton is None:
        ref = registry.peek(name).value
        return None if ref is None else ref.pid
    pid = singletons.pid_of(name)
    if pid is None and singleton.owner in (None, node.name):
        raise NoProcess(f"the singleton {name!r} is not running now")
    return pid or singleton.owner
