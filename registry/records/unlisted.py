"""The parked states of the first release, which no `History` lists: `parked/<hash of the name>-<fence>.parked`.

Each file is one record: length, CRC-32C, and `[name, fence, node, state]`. That release listed the opposite in the store: the
last fences whose states had reached the next owner. The conversion of a data directory keeps those lists under `RECEIVED`.
"""

from quorate.core import DecodeError, Disk, unpack

from .parking import HEAD, ParkedState, framed
from .state_files import DIRECTORY
from .state_files import read_file as read_file  # noqa: PLC0414 -- for the readers of these files

RECEIVED = b"su/"
_SUFFIX = ".parked"


def unlisted_paths(disk: Disk) -> list[str]:
    """The files, sorted by singleton and then by fence."""
    return [f"{DIRECTORY}/{name}" for name in disk.list(DIRECTORY) if name.endswith(_SUFFIX)]


def decode_unlisted(data: bytes) -> ParkedState:
    """Raises `DecodeError`."""
    body = data[HEAD.size :]
    if data != framed(body):
        raise DecodeError("its length or its checksum is wrong")
    match unpack(body):
        case [bytes(name), int(fence), str(node), bytes(state)]:
            return ParkedState(name, fence, node, state)
    raise DecodeError("it does not hold a parked state")
