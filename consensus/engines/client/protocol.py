"""The requests of a store to the leader's store, and the responses. Each message is a sealed array (`transport.seal`).

A request carries an id, which its response repeats. Ids belong to the store that sent the request. They are never used
again under the name of its node, not even by a later start, so a late response cannot be taken for another one.
`decode` raises `DecodeError` for anything but a well-formed message.
"""

import re
from enum import IntEnum
from functools import lru_cache

from quorate.consensus.raft import Configuration, NodeId
from quorate.consensus.raft import Message as RaftMessage
from quorate.consensus.raft import decode as decode_raft
from quorate.consensus.raft import encode as encode_raft
from quorate.consensus.raft.membership import configurations_in
from quorate.consensus.raft.messages import AppendRequest, Heartbeat, SnapshotChunk
from quorate.consensus.state.commands import COMMAND_LIMIT_BYTES
from quorate.consensus.transport import StoreChannel, seal, unseal
from quorate.core import DecodeError, record

MESSAGE_LIMIT_BYTES = COMMAND_LIMIT_BYTES + 64 * 1024
"""The largest message between stores, on any channel. A link with a smaller frame limit cannot carry a large command,
and nothing after that command would ever be replicated."""

ID_BYTES = 16  # of the id of a data directory or a cluster
SESSIONS_LIMIT = 1000  # in one message
SNAPSHOT_BYTES = 1 << 20  # of a snapshot that a member asks for at a time
_INTEGER_END = 1 << 63
_VOTER_ID = re.compile(rf".+/[0-9a-f]{{{2 * ID_BYTES}}}")


def voter_id(name: str, dir_id: bytes) -> NodeId:
    """The id of a voter in the Raft core: a node and its data directory. `voters.py` explains why both are needed."""
    return f"{name}/{dir_id.hex()}"


@lru_cache(maxsize=1024)
def name_of(voter: NodeId) -> str:
    """The node's name."""
    return voter.rpartition("/")[0]


def dir_id_of(voter: NodeId) -> bytes:
    """The id of its data directory."""
    return bytes.fromhex(voter.rpartition("/")[2])


def window_end(offset: int) -> int:
    """Up to where a member gets a snapshot that it asks for from `offset` on."""
    return (offset // SNAPSHOT_BYTES + 1) * SNAPSHOT_BYTES


def read_raft(values: object) -> RaftMessage:
    """Decode a message between Raft cores. Raises `ValueError`, also if a member in it has no valid `voter_id`."""
    message = decode_raft(values)
    if isinstance(message, AppendRequest):
        for _, configuration in configurations_in(message.entries, message.entries.first_index):
            _require_voter_ids(configuration)
    elif isinstance(message, SnapshotChunk):
        _require_voter_ids(message.meta.configuration)
    return message


def _require_voter_ids(configuration: Configuration) -> None:
    for member in sorted(configuration.members):
        if not _VOTER_ID.fullmatch(member):
            raise ValueError(f"{member!r} is not the id of a node and its data directory")


class RefusalReason(IntEnum):
    """Why the leader's store refused a request. In all of these cases, nothing happened."""

    NOT_LEADER = 1
    OVERLOADED = 2
    STOPPED = 3


@record(frozen=True, slots=True)
class Propose:
    """Add this command to the log. The only response is a refusal: the sender sees the command when it is applied."""

    id: int
    command: bytes


@record(frozen=True, slots=True)
class Proposals:
    """Several `Propose`s in one message, in order."""

    items: tuple[Propose, ...]


@record(frozen=True, slots=True)
class AskReceipt:
    """Ask the receiver of proposals to confirm that it has read them. The `id` counts their bytes."""

    id: int


@record(frozen=True, slots=True)
class Receipt:
    """The response: nothing that was sent before the request is on its way any more."""

    id: int


@record(frozen=True, slots=True)
class Barrier:
    """Ask for an index that covers everything that was acknowledged before this request was sent."""

    id: int


@record(frozen=True, slots=True)
class Keepalive:
    """The holder of this session is alive."""

    id: int
    session: int


@record(frozen=True, slots=True)
class Renew:
    """The holders of these sessions are alive: the keepalives of many members, from the replica that serves them."""

    id: int
    sessions: tuple[int, ...]


@record(frozen=True, slots=True)
class Renewed:
    """The response: each session gets what a `Keepalive` would. Those in neither list get none yet."""

    id: int
    index: int
    confirmed: tuple[int, ...]
    gone: tuple[int, ...]


@record(frozen=True, slots=True)
class Confirmed:
    """A quorum confirmed the leader, at this commit index, after it had received the `Barrier` or `Keepalive`."""

    id: int
    index: int


@record(frozen=True, slots=True)
class Gone:
    """The session of the `Keepalive` has ended, or is about to expire."""

    id: int
    session: int


@record(frozen=True, slots=True)
class Refused:
    """The request was refused, so nothing happened. `leader` is the node to ask instead, "" if it is not known."""

    id: int
    why: RefusalReason
    leader: str


@record(frozen=True, slots=True)
class AskVoters:
    """Ask a node who the voters are, as far as it knows. If the sender `joins`, the leader makes it a replica.

    `dir_id` is the data directory of the sender, and `cluster_id` the cluster that it belongs to (b"": none). With a
    `proposal`, the sender wants to found a cluster of that id together with all `founders`. A node without a log must
    join it, durably, before it answers. Without one, an empty sender offers to be a first voter if one of the `founders` needs it.
    """

    id: int
    dir_id: bytes
    cluster_id: bytes = b""
    proposal: bytes = b""
    founders: tuple[str, ...] = ()
    joins: bool = False


@record(frozen=True, slots=True)
class KnownVoters:
    """The answer, with the data directory and cluster of the answering node. `voters` is empty while its log is."""

    id: int
    dir_id: bytes
    cluster_id: bytes
    voters: tuple[str, ...]


@record(frozen=True, slots=True)
class AskLinked:
    """Ask a voter whether it is linked to `node`, which the leader does not reach."""

    id: int
    node: str


@record(frozen=True, slots=True)
class Linked:
    """The answer."""

    id: int
    node: str
    linked: bool


@record(frozen=True, slots=True)
class Leaving:
    """A replica tells the leader, again and again, that its node is being drained. It wants no vote. There is no answer."""

    id: int


@record(frozen=True, slots=True)
class Follow:
    """A member, which keeps no log, asks a replica for what was committed after entry `index`.

    While it receives the snapshot of entry `snapshot` (0: none), it asks for the bytes from `offset` to `window_end`,
    which arrive in several parts. There is a response as soon as there is something to send; with `greet`, immediately.
    """

    id: int
    index: int
    snapshot: int = 0
    offset: int = 0
    greet: bool = False


@record(frozen=True, slots=True)
class LogPart:
    """The response: committed entries, a part of a snapshot, or nothing new. `leader` is "" while none is known.

    With `held_back`, the replica has more, and will send it when the link accepts it.
    """

    id: int
    leader: str
    part: AppendRequest | SnapshotChunk | Heartbeat
    held_back: bool = False


@record(frozen=True, slots=True)
class Relayed:
    """A message between the stores of two nodes that are not linked, by way of a replica that is linked with both.

    With an `id` other than 0, the target replies by the same way. An empty one does nothing else.
    """

    id: int
    source: str
    target: str
    channel: StoreChannel
    payload: bytes


_WHYS = frozenset(int(why) for why in RefusalReason)
_CHANNELS = frozenset(int(channel) for channel in StoreChannel)

LeaderRequest = Propose | Barrier | Keepalive | Renew
LeaderResponse = Confirmed | Gone | Refused | Renewed
MembershipMessage = AskVoters | KnownVoters | AskLinked | Linked | Leaving
FlowMessage = AskReceipt | Receipt
Message = (
    LeaderRequest | Proposals | LeaderResponse | MembershipMessage | FlowMessage | Follow | LogPart | Relayed
)

_PROPOSE, _BARRIER, _KEEPALIVE, _CONFIRMED, _GONE, _REFUSED = range(1, 7)
_ASK_VOTERS, _KNOWN_VOTERS, _PROPOSALS, _ASK_LINKED, _LINKED, _FOLLOW, _LOG_PART = range(7, 14)
_RENEW, _RENEWED, _RELAYED, _ASK_RECEIPT, _RECEIPT, _LEAVING = range(14, 20)


def encode(message: Message) -> bytes:
    """Encode a message. Here and in `decode`, the most frequent ones come first."""
    match message:
        case Propose(number, command):
            return seal([_PROPOSE, number, command])
        case Proposals(items):
            return seal([_PROPOSALS, *[part for item in items for part in (item.id, item.command)]])
        case Follow(number, index, snapshot, offset, greet):
            return seal([_FOLLOW, number, index, snapshot, offset, greet])
        case LogPart(number, leader, part, held_back):
            return seal([_LOG_PART, number, leader, encode_raft(part), held_back])
        case Barrier(number):
            return seal([_BARRIER, number])
        case Keepalive(number, session):
            return seal([_KEEPALIVE, number, session])
        case Renew(number, sessions):
            return seal([_RENEW, number, sessions])
        case Renewed(number, index, confirmed, gone):
            return seal([_RENEWED, number, index, confirmed, gone])
        case Confirmed(number, index):
            return seal([_CONFIRMED, number, index])
        case Gone(number, session):
            return seal([_GONE, number, session])
        case Refused(number, why, leader):
            return seal([_REFUSED, number, int(why), leader])
        case AskVoters(number, dir_id, cluster_id, proposal, founders, joins):
            return seal([_ASK_VOTERS, number, dir_id, cluster_id, proposal, founders, joins])
        case KnownVoters(number, dir_id, cluster_id, voters):
            return seal([_KNOWN_VOTERS, number, dir_id, cluster_id, voters])
        case AskLinked(number, node):
            return seal([_ASK_LINKED, number, node])
        case Linked(number, node, linked):
            return seal([_LINKED, number, node, linked])
        case Relayed(number, source, target, channel, payload):
            return seal([_RELAYED, number, source, target, int(channel), payload])
        case AskReceipt(number):
            return seal([_ASK_RECEIPT, number])
        case Receipt(number):
            return seal([_RECEIPT, number])
        case Leaving(number):
            return seal([_LEAVING, number])


def decode(payload: bytes) -> Message:
    """Decode a message. Raises `DecodeError`."""
    raw = unseal(payload)
    if not isinstance(raw, list) or len(raw) < 2:
        raise DecodeError("a message to a store must be an array that begins with its kind and id")
    if raw[0] == _PROPOSALS:
        if len(raw) % 2 == 0:
            raise DecodeError("proposals must be pairs of an id and a command")
        return Proposals(tuple(map(_proposal, raw[1::2], raw[2::2], strict=False)))
    match raw:
        case [1, int(number), bytes(command)]:
            return _proposal(number, command)
        case [12, int(number), int(index), int(snapshot), int(offset), bool(greet)] if (
            min(index, snapshot, offset) >= 0 and max(index, snapshot, offset) < _INTEGER_END
        ):
            message: Message = Follow(number, index, snapshot, offset, greet)
        case [13, int(number), str(leader), list(part), bool(held_back)]:
            message = LogPart(number, leader, _log_part(part), held_back)
        case [2, int(number)]:
            message = Barrier(number)
        case [3, int(number), int(session)] if 0 <= session < _INTEGER_END:
            message = Keepalive(number, session)
        case [4, int(number), int(index)] if 0 <= index < _INTEGER_END:
            message = Confirmed(number, index)
        case [5, int(number), int(session)] if 0 <= session < _INTEGER_END:
            message = Gone(number, session)
        case [6, int(number), int(why), str(leader)] if why in _WHYS:
            message = Refused(number, RefusalReason(why), leader)
        case [
            7,
            int(number),
            bytes(dir_id),
            bytes(cluster_id),
            bytes(proposal),
            list(founders),
            bool(joins),
        ] if len(dir_id) == ID_BYTES and {len(cluster_id), len(proposal)} <= {0, ID_BYTES}:
            message = AskVoters(number, dir_id, cluster_id, proposal, _names(founders), joins)
        case [8, int(number), bytes(dir_id), bytes(cluster_id), list(voters)] if len(
            dir_id
        ) == ID_BYTES and len(cluster_id) in (0, ID_BYTES):
            message = KnownVoters(number, dir_id, cluster_id, _names(voters))
        case [10, int(number), str(node)]:
            message = AskLinked(number, node)
        case [11, int(number), str(node), bool(linked)]:
            message = Linked(number, node, linked)
        case [14, int(number), list(sessions)]:
            message = Renew(number, _sessions(sessions))
        case [15, int(number), int(index), list(confirmed), list(gone)] if 0 <= index < _INTEGER_END:
            message = Renewed(number, index, _sessions(confirmed), _sessions(gone))
        case [16, int(number), str(source), str(target), int(channel), bytes(content)] if (
            channel in _CHANNELS
        ):
            message = Relayed(number, source, target, StoreChannel(channel), content)
        case [17 | 18 as kind, int(number)]:
            message = AskReceipt(number) if kind == _ASK_RECEIPT else Receipt(number)
        case [19, int(number)]:
            message = Leaving(number)
        case _:
            raise DecodeError(f"invalid message to a store: kind {raw[0]!r} with {len(raw)} parts")
    assert not isinstance(message, Proposals)
    if not 0 <= message.id < _INTEGER_END:
        raise DecodeError("a message's id is out of range")
    return message


def _log_part(values: list[object]) -> AppendRequest | SnapshotChunk | Heartbeat:
    try:
        part = read_raft(values)
    except ValueError as error:
        raise DecodeError(f"a part of the log cannot be decoded: {error}") from error
    if not isinstance(part, (AppendRequest, SnapshotChunk, Heartbeat)):
        raise DecodeError(f"a {type(part).__name__} is no part of the log")
    return part


def _sessions(sessions: list[object]) -> tuple[int, ...]:
    if len(sessions) > SESSIONS_LIMIT:
        raise DecodeError(f"a message may name {SESSIONS_LIMIT} sessions, not {len(sessions)}")
    for session in sessions:
        if type(session) is not int or not 0 <= session < _INTEGER_END:
            raise DecodeError("a session must be an integer from 0 to 2**63 - 1")
    return tuple(sessions)  # type: ignore[arg-type]  # checked above


def _names(names: list[object]) -> tuple[str, ...]:
    if not all(isinstance(name, str) for name in names):
        raise DecodeError("the name of a node and the id of a voter must be strings")
    return tuple(map(str, names))


def _proposal(number: object, command: object) -> Propose:
    if type(number) is not int or not 0 <= number < _INTEGER_END:
        raise DecodeError("a proposal's id must be an integer from 0 to 2**63 - 1")
    if type(command) is not bytes or not 0 < len(command) <= COMMAND_LIMIT_BYTES:
        raise DecodeError("a proposal must hold the bytes of a command")
    return Propose(number, command)
