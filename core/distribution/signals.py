"""The signals between processes of different nodes, and their encoding. Pure.

A signal is a msgpack array: its number, the fields of `SHAPES`, and then the user's values: at most 15 in all. A frame has one
signal, or an array of several. The sending node is the peer of the link, so a signal has only the serial of the sending process. The
receiver is addressed with the creation of its node, so no signal reaches a process of an earlier or later start of that node.

A value that this node cannot decode costs one signal, and not the link. Unknown signals and additional fields are ignored, so that
later versions can add some.
"""

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final

from quorate.core.errors import DecodeError
from quorate.core.lanes.fragments import Attached, size_of
from quorate.core.lanes.send_queue import BATCH_SIGNALS
from quorate.core.values.codec import Codec
from quorate.core.values.frames import FRAME_BYTES
from quorate.core.values.packing import split
from quorate.core.values.pid import NUMBER_LIMIT, Pid

CHAIN_LIMIT = 1000  # callers that wait for one another
LARGE_BYTES = 2048  # from this size on, a message counts for `MailboxLimit.size_bytes`
_SMALL_FIELDS_BYTES = 16 * 1024  # of a signal that is decoded field by field

REFUSED = b""  # in place of a reason: a link or monitor is over the limit, and its target may be alive

SEND: Final = 1  # to, creation; message
SEND_NAME: Final = 2  # a local name of the receiving node; message
SEND_ALIAS: Final = 3  # alias, creation; message
# to, creation, name (if `to` is 0), method, reply_id (0: a cast), reply_node ("": the sender), reply_creation, chain; args, kwargs
CALL: Final = 4  # a trace may follow (see `scheduling/tracing.py`)
REPLY: Final = 5  # reply_id, creation; result
FORWARDED: Final = 6  # reply_id, creation, node: from now on, the call fails if that node is lost
EXIT: Final = 7  # source, to, creation, linked (1: because of a link), encoded reason or REFUSED
LINK: Final = 8  # source, to, creation
UNLINK: Final = 9  # source, to, creation, id
UNLINKED: Final = 10  # source, to, creation, id: acknowledges UNLINK
MONITOR: Final = 11  # id, to, creation
DEMONITOR: Final = 12  # id
GONE: Final = 13  # id, encoded reason or REFUSED: the monitored process has exited, or does not exist
START: Final = 14  # an exported name, reply_id, reply_creation; args, kwargs
FAILURE: Final = 15  # reply_id, creation, kind, body (see `call_results.py`)

SHAPES: dict[int, tuple[tuple[type, ...], int]] = {
    SEND: ((int, int), 1),
    SEND_NAME: ((str,), 1),
    SEND_ALIAS: ((int, int), 1),
    CALL: ((int, int, str, str, int, str, int, list), 2),
    REPLY: ((int, int), 1),
    FORWARDED: ((int, int, str), 0),
    EXIT: ((int, int, int, int, bytes), 0),
    LINK: ((int, int, int), 0),
    UNLINK: ((int, int, int, int), 0),
    UNLINKED: ((int, int, int, int), 0),
    MONITOR: ((int, int, int), 0),
    DEMONITOR: ((int,), 0),
    GONE: ((int, bytes), 0),
    START: ((str, int, int), 2),
    FAILURE: ((int, int, int, bytes), 0),
}
"""The types of the fields of each signal, and the number of values after them."""


@dataclass(frozen=True, slots=True)
class Undecodable:
    """Stands for a value that this node cannot decode."""

    error: DecodeError


def decode(codec: Codec, frame: bytes) -> Sequence[Any] | Iterator[Any]:
    """Return the signals in a frame, which still have to be checked by `fields_of`. Raises `DecodeError`."""
    attachments = frame.attachments if type(frame) is Attached else ()
    is_batch = frame[:1] == b"\xdc"  # no signal has 16 fields or more
    if len(frame) > (FRAME_BYTES if is_batch else codec.limit_bytes):
        raise DecodeError(f"{len(frame)} bytes are too many for a {'batch' if is_batch else 'signal'}")
    if is_batch and (attachments or int.from_bytes(frame[1:3]) > BATCH_SIGNALS):
        raise DecodeError(f"a batch has attachments, or more than {BATCH_SIGNALS} signals")
    try:
        decoded = codec.decode_attached(frame, attachments) if attachments else codec.decode(frame)
    except DecodeError:
        return (
            map(partial(_alone, codec), split(frame)) if is_batch else [_by_fields(codec, frame, attachments)]
        )
    return decoded if is_batch else (decoded,)


def large_sizes(frame: bytes) -> list[int] | None:
    """Return the size of each signal in a frame, or None if they are small on average. Raises `DecodeError`."""
    if frame[:1] != b"\xdc":
        return [size] if (size := size_of(frame)) >= LARGE_BYTES else None
    return list(map(len, split(frame))) if len(frame) >= LARGE_BYTES * int.from_bytes(frame[1:3]) else None


def _alone(codec: Codec, signal: bytes) -> Any:
    try:
        return codec.decode(signal)
    except DecodeError:
        return _by_fields(codec, signal, ())


def _by_fields(codec: Codec, signal: bytes, attachments: Sequence[bytes]) -> list[Any]:
    if not 0x90 < int.from_bytes(signal[:1]) <= 0x9F:
        raise DecodeError("invalid signal: expected an array of 1 to 15 fields")
    fields: list[Any] = []
    # Any field may take as long as a whole signal. So they share a small budget, and only one may exceed it.
    left_bytes, large = _SMALL_FIELDS_BYTES, 0
    for field in split(signal):
        try:
            if len(field) <= left_bytes:
                left_bytes -= len(field)
            elif (large := large + 1) > 1:
                raise DecodeError(
                    "another part of the signal cannot be decoded, or all have too many elements"
                )
            fields.append(codec.decode_attached(field, attachments))
        except DecodeError as error:
            fields.append(Undecodable(DecodeError(str(error))))  # its traceback would make a cycle
    return fields


def fields_of(signal: Any) -> list[Any] | None:
    """Return the fields and values of a decoded signal, without its number. None if this version does not know it.

    Raises `DecodeError`.
    """
    if type(signal) is not list or not signal or type(signal[0]) is not int:
        raise DecodeError("invalid signal: expected an array that begins with a number")
    known = SHAPES.get(signal[0])
    if known is None:
        return None
    types, values = known
    fields = signal[1 : 1 + len(types)]
    if tuple(map(type, fields)) != types or len(signal) <= len(types) + values:
        raise DecodeError(f"signal {signal[0]} has too few fields, or one of a wrong type")
    for field in fields:
        if type(field) is int and not 0 <= field < NUMBER_LIMIT:
            raise DecodeError(f"signal {signal[0]} has a number that is not from 0 to 2^63 - 1")
    return signal[1 : 1 + len(types) + values]


def arguments(args: object, kwargs: object) -> tuple[tuple[Any, ...], dict[str, Any]]:
    """Return the arguments of a call. Raises `DecodeError`."""
    if (
        type(args) is list
        and type(kwargs) is dict
        and (not kwargs or all(type(key) is str for key in kwargs))
    ):
        return tuple(args), kwargs
    for part in (args, kwargs):
        if type(part) is Undecodable:
            raise part.error
    raise DecodeError("expected a list, and a dict whose keys are strings")


def plain_chain(chain: tuple[Pid, ...], node: str, creation: int) -> list[Any]:
    """The callers that wait for a call. Usually that is one process of this start of the sending node, of which the serial is enough."""
    if len(chain) == 1 and chain[0].creation == creation and chain[0].node == node:
        return [chain[0].serial]
    return [[pid.node, pid.creation, pid.serial] for pid in chain]


def chain_of(plain: list[Any], node: str, creation: int) -> tuple[Pid, ...]:
    """The inverse of `plain_chain`, for a call from this start of a node. Raises `DecodeError`."""
    if len(plain) == 1 and type(serial := plain[0]) is int and 0 <= serial < NUMBER_LIMIT:
        return (Pid(node, creation, serial),)
    if len(plain) > CHAIN_LIMIT:
        raise DecodeError(f"invalid chain of calls: expected a list of at most {CHAIN_LIMIT} pids")
    return tuple(map(_pid, plain))


def _pid(value: object) -> Pid:
    match value:
        case [str(node), int(creation), int(serial)] if (
            0 <= creation < NUMBER_LIMIT and 0 <= serial < NUMBER_LIMIT
        ):
            return Pid(node, creation, serial)
    raise DecodeError("invalid pid: expected [node, creation, serial]")
