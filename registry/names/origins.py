"""The *origin* in the record of a name or a ticket: the host, the process id, whether it is a lock, and since when.

An operator may be unable to reach a holder, and a client has no member record. So the name's own record says where to look.
No decision about ownership depends on it. A record may have no origin, as when its metadata leaves no room.

The origin is the fifth and last field: the bytes of the host name, and then `_TAIL`. So a node reads it, and sets the time when it
serves a ticket, without decoding the metadata.
"""

from struct import Struct
from typing import NamedTuple

from quorate.core import Pid, ProcessNode
from quorate.core.processes.proxy import Proxy

_FIVE_FIELDS = b"\x95"
_TAIL = Struct(">BIdB")  # the length of the host name, the process id, the wall clock's time, and the form
_PROCESS, _LOCK = 1, 2  # the forms; another layout needs other numbers
LOCK_END = bytes([_LOCK])  # the last byte of a lock's record
_HOST_BYTES = 255


class Origin(NamedTuple):
    hostname: str
    process_id: int
    since: float
    is_lock: bool


class Origins:
    """Makes the origins for the processes of one node."""

    def __init__(self, node: ProcessNode) -> None:
        locate = node.lowlevel.runtime.locate
        hostname, self._process_id = locate() if locate else ("", 0)
        self._host = hostname.encode()[:_HOST_BYTES]
        self._cells = node.lowlevel.kernel.cells
        self._clock = node.lowlevel.runtime.clock

    def of(self, pid: Pid) -> bytes:
        cell = self._cells.get(pid.serial)
        form = _LOCK if isinstance(cell, Proxy) and cell.label == "Lock" else _PROCESS
        return self._host + _TAIL.pack(len(self._host), self._process_id, self._clock.wall(), form)


def origin_in(record: bytes) -> bytes:
    """The encoded origin in a record, or b"" if it has none."""
    if record.startswith(_FIVE_FIELDS) and len(record) > _TAIL.size and record[-1] in (_PROCESS, _LOCK):
        return record[-_TAIL.size - record[-_TAIL.size] :]
    return b""


def decode_origin(record: bytes) -> Origin | None:
    if not (origin := origin_in(record)):
        return None
    length, process_id, since, form = _TAIL.unpack(origin[-_TAIL.size :])
    return Origin(origin[:length].decode(errors="replace"), process_id, since, form == _LOCK)


def dated(record: bytes, now: float) -> bytes:
    """The same record, with another time."""
    if not origin_in(record):
        return record
    length, process_id, _, form = _TAIL.unpack(record[-_TAIL.size :])
    return record[: -_TAIL.size] + _TAIL.pack(length, process_id, now, form)


def lock_time(record: bytes) -> float | None:
    """The time in the record of a lock, or None for any other record."""
    if record.endswith(LOCK_END) and record.startswith(_FIVE_FIELDS) and len(record) > _TAIL.size:
        return float(_TAIL.unpack(record[-_TAIL.size :])[2])
    return None
