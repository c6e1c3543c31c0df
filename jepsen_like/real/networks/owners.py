"""Finds the machine that a loopback connection comes from, by the process that holds the dialling socket."""

import asyncio
import os
import secrets
import socket
import struct
import sys
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from enum import Enum, auto

import psutil

Endpoint = tuple[str, int]

_MARK = "QUORATE_MACHINE"
_RECENT = 32  # how many owners are remembered


class Stranger(Enum):
    """The source of a connection that is not known to come from a node."""

    OUTSIDE = auto()  # the owner belongs to no node
    UNKNOWN = auto()  # the socket was closed already, or its owner cannot be inspected


class Owners:
    """The processes of the nodes.

    A process belongs to a node if it descends from one that was given to `add`, or if it has inherited the
    environment of `command`. The second rule covers daemons, and processes that dial before `add` is called.
    """

    def __init__(self, nodes: Sequence[str]) -> None:
        run = secrets.token_hex(4)
        self._marks = {node: f"{run}-{index}" for index, node in enumerate(nodes)}
        self._recent: dict[psutil.Process, str | Stranger] = {}
        self._roots: dict[psutil.Process, str] = {}
        self._has_inodes = _has_inodes()

    def command(self, node: str, argv: Sequence[str]) -> list[str]:
        return ["env", f"{_MARK}={self._marks[node]}", *argv]

    def add(self, node: str, pid: int) -> None:
        with suppress(psutil.Error):  # it has ended already
            process = psutil.Process(pid)
            self._roots = {root: name for root, name in self._roots.items() if root.is_running()}
            self._roots[process] = node
            self._recent = {owner: was for owner, was in self._recent.items() if was is not Stranger.OUTSIDE}
            self._remember(process, node)

    async def source(self, dialler: Endpoint, listener: Endpoint) -> str | Stranger:
        """Return the node that holds the dialling end of this connection."""
        if not self._has_inodes:
            holds = _by_endpoints(dialler, listener)
        elif inode := _inode(dialler, listener):
            holds = _by_inode(inode)
        else:
            return Stranger.UNKNOWN
        # This process comes first: a child that it is starting holds copies of its sockets.
        if holds(os.getpid()):
            return Stranger.OUTSIDE
        for process, source in reversed(self._recent.items()):
            if holds(process.pid) and process.is_running():
                self._remember(process, source)
                return source
        found = await asyncio.to_thread(self._search, holds)
        if found is None:
            return Stranger.UNKNOWN
        self._remember(*found)
        return found[1]

    def _remember(self, process: psutil.Process, source: str | Stranger) -> None:
        self._recent.pop(process, None)
        self._recent[process] = source
        if len(self._recent) > _RECENT:
            del self._recent[next(iter(self._recent))]

    def _search(self, holds: Callable[[int], bool]) -> tuple[psutil.Process, str | Stranger] | None:
        """Examine all processes of the system. The owner is likely to be one of the newest."""
        for pid in filter(holds, reversed(psutil.pids())):
            with suppress(psutil.Error, OSError):
                process = psutil.Process(pid)
                return process, self._classify(process)
        return None

    def _classify(self, process: psutil.Process) -> str | Stranger:
        for ancestor in _lineage(process):
            if (node := self._roots.get(ancestor)) is not None:
                return node
        environment = process.environ()
        for node, mark in self._marks.items():
            if environment.get(_MARK) == mark:
                return node
        if process.status() == psutil.STATUS_ZOMBIE:  # it has lost its environment meanwhile
            return Stranger.UNKNOWN
        return Stranger.OUTSIDE


def _lineage(process: psutil.Process | None) -> Iterable[psutil.Process]:
    while process is not None:
        yield process
        process = process.parent()


def _by_endpoints(dialler: Endpoint, listener: Endpoint) -> Callable[[int], bool]:
    """Portable, but slow on Linux, where psutil reads the table of all sockets for each process."""

    def plain(address: tuple[str, int] | tuple[()]) -> Endpoint | None:
        return (address[0].removeprefix("::ffff:"), address[1]) if address else None

    def holds(pid: int) -> bool:
        try:
            connections = psutil.Process(pid).net_connections("tcp")
        except psutil.Error, OSError:
            return False
        return any(plain(each.laddr) == dialler and plain(each.raddr) == listener for each in connections)

    return holds


def _by_inode(inode: int) -> Callable[[int], bool]:
    wanted = f"socket:[{inode}]"

    def holds(pid: int) -> bool:
        try:
            descriptors = os.listdir(f"/proc/{pid}/fd")
        except OSError:
            return False
        for descriptor in reversed(descriptors):
            with suppress(OSError):
                if os.readlink(f"/proc/{pid}/fd/{descriptor}") == wanted:
                    return True
        return False

    return holds


def _has_inodes() -> bool:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return _inode(probe.getsockname(), ("0.0.0.0", 0)) == os.fstat(probe.fileno()).st_ino != 0


def _inode(local: Endpoint, remote: Endpoint) -> int:
    """Return the inode of a TCP socket, or 0 if no process holds it or the system cannot tell. See sock_diag(7)."""
    if sys.platform != "linux":
        return 0
    netlink_sock_diag, sock_diag_by_family, nlm_f_request, everything = 4, 20, 1, 0xFFFFFFFF
    hosts = socket.inet_aton(local[0]), socket.inet_aton(remote[0])
    request = (
        struct.pack("=BBxxI", socket.AF_INET, socket.IPPROTO_TCP, everything)
        + struct.pack("!HH16s16s", local[1], remote[1], *hosts)
        + struct.pack("=III", 0, everything, everything)  # any interface, any cookie
    )
    header = struct.pack("=IHHII", 16 + len(request), sock_diag_by_family, nlm_f_request, 0, 0)
    try:
        with socket.socket(socket.AF_NETLINK, socket.SOCK_DGRAM, netlink_sock_diag) as kernel:
            kernel.send(header + request)
            reply = kernel.recv(4096, socket.MSG_DONTWAIT)
    except OSError:
        return 0
    if struct.unpack_from("=H", reply, 4)[0] != sock_diag_by_family:
        return 0
    return int(struct.unpack_from("=I", reply, 16 + 68)[0])  # idiag_inode
