"""The messages that hosts and routers exchange about one singleton. All are frozen values.

`delivery_machine.py` and `route_machine.py` define `Envelope`, `Flush`, `Bounce`, `Flushed`, `Lost` and
`RoutedMessage`. The contents of messages and the states of singletons are sent as encoded bytes. If a node
cannot decode one, only that message is affected.

Calls, casts and answers make up most of the traffic, so they are encoded as lists of plain values, which takes
a fifth of the time. All others are exported dataclasses.
"""

from collections.abc import Mapping
from dataclasses import dataclass
from functools import lru_cache
from typing import Any

from quorate.core import (
    Caller,
    Code,
    Codec,
    DecodeError,
    EncodeError,
    Exports,
    Pid,
    TooLarge,
    decode_result,
    encode_error,
    portable,
    record,
)
from quorate.core.distribution.call_results import VALUE
from quorate.registry.errors import DoesNotStart
from quorate.registry.records.singleton_records import Owner

from .delivery_machine import Bounce, Envelope, Flush, Flushed, Lost
from .route_machine import RoutedMessage

MESSAGE = "(message)"  # the method that handles a plain message, in its turn
RECONCILE = "(reconcile)"  # the one that offers parked state
REMINDER = "(reminder)"  # the one that handles a reminder
REENTRANT_REMINDER = REMINDER + " (reentrant)"
WAKE = "(wake)"  # starts an object that has something due
IMPORT = "(import)"  # the method that replaces the state of an entity
DELETE = "(delete)"  # the one that deletes an entity
ENTITY = "(entity)"  # the one that passes (key, method, args, kwargs) on to an entity
IF_EXISTS = " (if it exists)"  # after the name of a method: the call must not create its entity

DOES_NOT_START = 100  # the kind of an answer, beside those of `core`

FORMAT = 1  # part of every exported name; a message with other fields needs another name

router_pid = lru_cache(1024)(Pid)  # a pid is slow to create, and to compare with an equal one


@record(frozen=True, slots=True)
class SingletonMessage:
    """A message about the singleton `name` (in encoded form)."""

    name: bytes
    item: object


@record(frozen=True, slots=True)
class Call:
    """The content of a call or cast within a node."""

    method: str
    args: tuple[Any, ...]
    kwargs: Mapping[str, Any]
    chain: tuple[Pid, ...]
    sender: int | None = None  # see `current_sender`; None if it was packed on its way
    trace: object = None


@record(frozen=True, slots=True)
class PackedCall:
    """The content of a call or cast between nodes."""

    method: str
    arguments: bytes
    chain: tuple[Pid, ...]
    trace: str | None = None


@record(frozen=True, slots=True)
class Plain:
    """The content of a plain message within a node."""

    message: object


@record(frozen=True, slots=True)
class PackedPlain:
    """The content of a plain message between nodes."""

    message: bytes


class DirectCall(list[Any]):
    """A call that may begin on arrival (see `direct.py`), as it is on the wire.

    It has the fields of any call, None for its trace, and then the key of the entity (b"": a singleton) and the method.
    """

    __slots__ = ()

    def as_usual(self) -> object:
        return _from_plain(self[: len(_CALL_KINDS)])


Answer = list[Any]
"""The reply to a call: the name, the call's sequence, and the kind and body in which `core` encodes replies.

A later version may append fields.
"""
ANSWER_KINDS = [bytes, int, int, bytes]


@dataclass(frozen=True, slots=True)
class StateTransfer:
    """The source of a move (`host`) sends the singleton's state. The target replies with `StateReceived`.

    It keeps the state, and uses it if the store makes it the owner after `fence`. `began` is the revision of
    the checkpoint that the singleton started from, if it has not been used since.
    """

    host: Pid
    fence: int
    attempt: int
    state: bytes
    began: int | None


@dataclass(frozen=True, slots=True)
class StateReceived:
    """The target keeps the state while its session `session` is alive. Session 0: it has refused the state."""

    fence: int
    attempt: int
    session: int


@dataclass(frozen=True, slots=True)
class DiscardState:
    """The move was called off, so the target does not need the state any more."""

    fence: int
    attempt: int


@dataclass(frozen=True, slots=True)
class ParkedStateRequest:
    """A new owner (`host`) asks for the state that the ownership `fence` left.

    The reply is a `ParkedStateOffer` or `NoParkedState`.
    """

    host: Pid
    fence: int


@dataclass(frozen=True, slots=True)
class ParkedStateOffer:
    """`host` offers the state that the ownership `fence` left on `node`. The other fields are those of
    `ParkedState`.
    """

    host: Pid
    node: str
    fence: int
    state: bytes
    revision: int
    checkpoint: bytes | None
    in_doubt: bytes | None
    holds: tuple[int, ...]
    shared: bytes | None
    interrupted: bool = False
    is_spare: bool = False


@dataclass(frozen=True, slots=True)
class NoParkedState:
    """The ownership `fence` left no state on this node."""

    fence: int


@dataclass(frozen=True, slots=True)
class ParkedStateRefused:
    """`reconcile` raised `error` for the state that the ownership `fence` left."""

    fence: int
    error: str


@dataclass(frozen=True, slots=True)
class BulkBegin:
    """`host` begins to send a large message (see `bulk.py`), and gives up an incomplete one.

    `item` is the message without its large states, or None if none follows. `states` has, for each of them, the fields of `item`
    that it belongs in, and its size. Their parts have the numbers after `number`.
    """

    host: Pid
    number: int
    item: StateTransfer | ParkedStateOffer | None
    states: tuple[tuple[tuple[str, ...], int], ...]


@dataclass(frozen=True, slots=True)
class BulkPart:
    """The next bytes of a large state from `host`."""

    host: Pid
    number: int
    data: bytes


@dataclass(frozen=True, slots=True)
class BulkReceived:
    """The part `number` has arrived at `host`."""

    host: Pid
    number: int


@dataclass(frozen=True, slots=True)
class Probe:
    """`host` asks for a `ProbeReply` (see `probes.py`). If it `leaves`, it takes no further messages."""

    host: Pid
    number: int
    leaves: bool


@dataclass(frozen=True, slots=True)
class ProbeReply:
    number: int


NAMES_ON_THE_WIRE: dict[type, str] = {
    StateTransfer: "Prepare",
    StateReceived: "Prepared",
    DiscardState: "Forget",
    ParkedStateRequest: "Ask",
    ParkedStateOffer: "Offer",
    NoParkedState: "Nothing",
    ParkedStateRefused: "Refused",
    BulkBegin: "BulkBegin",
    BulkPart: "BulkPart",
    BulkReceived: "BulkReceived",
    Owner: "Owner",
    Flush: "Flush",
    Flushed: "Flushed",
    Lost: "Lost",
    Probe: "Probe",
    ProbeReply: "ProbeReply",
}
"""Nodes of other versions know these names, and those of the fields. Neither may change."""


def teach(codec: Codec, exports: Exports) -> None:
    """Make a node able to exchange these messages with others. Repeated calls do nothing."""
    for kind, name in NAMES_ON_THE_WIRE.items():
        exports.export(kind, f"quorate.singleton.{FORMAT}.{name}")
    for kind, to_plain in ((SingletonMessage, _to_plain), (DirectCall, list)):
        codec.extend(kind, Code.SINGLETON_MESSAGE, to_plain, _from_plain)


OTHER, SENT, RETURNED = range(3)


def _to_plain(message: SingletonMessage) -> list[object]:
    item = message.item
    if isinstance(item, Envelope):
        return [message.name, SENT, *_envelope_to_plain(item)]
    if isinstance(item, Bounce):
        return [message.name, RETURNED, *_envelope_to_plain(item.parcel)]
    return [message.name, OTHER, item]


def _envelope_to_plain(envelope: Envelope) -> list[object]:
    router, message = envelope.router, envelope.message
    content = message.body
    sender = router.node, router.creation, router.serial
    plain: list[object] = [*sender, envelope.fence, message.sequence, message.call]
    if isinstance(content, PackedCall):
        plain += content.method, content.arguments, list(content.chain)
        return plain if content.trace is None else [*plain, content.trace]
    assert isinstance(content, PackedPlain)
    return [*plain, content.message]


_HEAD = [bytes, int, str, int, int, int, int, bool]
_CALL_KINDS = [*_HEAD, str, bytes, list]
_PLAIN_KINDS = [*_HEAD, bytes]
_DIRECT_KINDS = [*_CALL_KINDS, type(None), bytes, str]


def _from_plain(plain: Any) -> SingletonMessage | DirectCall:
    """Compares lists of types, because a `match` statement with patterns takes ten times as long."""
    kinds = list(map(type, plain)) if type(plain) is list else []
    form = plain[1] if len(kinds) > 1 else None
    if form == SENT and kinds[:14] == _DIRECT_KINDS:
        return DirectCall(plain[:14])
    is_call = kinds[:11] == _CALL_KINDS
    if (is_call or kinds[:9] == _PLAIN_KINDS) and form in (SENT, RETURNED):
        name, _, node, creation, serial, fence, sequence, call, *rest = plain
        trace = portable(rest[3]) if len(rest) > 3 else None
        content = PackedCall(rest[0], rest[1], tuple(rest[2]), trace) if is_call else PackedPlain(rest[0])
        envelope = Envelope(router_pid(node, creation, serial), fence, RoutedMessage(sequence, content, call))
        return SingletonMessage(name, envelope if form == SENT else Bounce(envelope))
    if len(kinds) >= 3 and kinds[0] is bytes and form == OTHER:
        return SingletonMessage(plain[0], plain[2])
    raise DecodeError("an invalid message about a singleton")


def encode_failure(codec: Codec, error: Exception) -> tuple[int, bytes]:
    """The kind and body of an answer that raises `error` in the caller."""
    if isinstance(error, DoesNotStart):
        return DOES_NOT_START, codec.encode(str(error))
    return encode_error(codec, error)


def decode_answer(codec: Codec, kind: int, body: bytes) -> tuple[Any, Exception | None]:
    """The result of a call, or the error for its caller. Raises `DecodeError`."""
    if kind == DOES_NOT_START:
        return None, DoesNotStart(str(codec.decode(body)))
    return decode_result(codec, kind, body)


def give_answer(codec: Codec, caller: Caller, kind: int, body: bytes) -> None:
    """Pass an answer to its caller. Raises `DecodeError` if it is invalid."""
    if kind == VALUE:
        try:
            value = codec.decode(body)
        except DecodeError:
            pass  # `decode_answer` has the error for the caller
        else:
            caller.reply(value)
            return
    value, error = decode_answer(codec, kind, body)
    if error is None:
        caller.reply(value)
    else:
        caller.fail(error)


def pack_content(codec: Codec, content: object) -> object:
    """Encode the content of a message for another node. Raises `EncodeError`, `TooLarge`."""
    if isinstance(content, Call):
        arguments = codec.encode_call(content.args, content.kwargs)
        return PackedCall(content.method, arguments, content.chain, portable(content.trace))
    if isinstance(content, Plain):
        return PackedPlain(codec.encode(content.message))
    return content


def size_of(codec: Codec, content: object) -> int:
    """The bytes of a message's content when it is encoded. 0 if it cannot be, which only an owner on the same node accepts."""
    if isinstance(content, PackedCall | PackedPlain):
        return len(content.arguments if isinstance(content, PackedCall) else content.message)
    assert isinstance(content, Call | Plain)
    parts = [*content.args, dict(content.kwargs)] if isinstance(content, Call) else [content.message]
    attachments: list[bytes] = []
    try:
        return len(codec.encode_attached(parts, attachments)) + sum(map(len, attachments))
    except TooLarge as error:
        return error.size_bytes
    except EncodeError:
        return 0


def unpack_content(codec: Codec, content: object) -> Call | Plain:
    """Decode the content of a message for the owner. Raises `DecodeError`."""
    if isinstance(content, PackedCall):
        args, kwargs = codec.decode_call(content.arguments)
        return Call(content.method, tuple(args), kwargs, content.chain, None, content.trace)
    if isinstance(content, PackedPlain):
        return Plain(codec.decode(content.message))
    assert isinstance(content, (Call, Plain))
    return content
