"""Sealed messages: what is unsealed equals what was sealed, or an error is raised."""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.consensus.engines.client import protocol
from quorate.consensus.engines.client.leader_client import JOINED_BYTES
from quorate.consensus.raft import Configuration, EntryBatch, RaftConfig, TermRun, decode, encode
from quorate.consensus.raft.messages import LIMIT, AppendRequest
from quorate.consensus.state import commands
from quorate.consensus.state.commands import COMMAND_LIMIT_BYTES
from quorate.consensus.store import Delete
from quorate.consensus.transport import StoreChannel, seal, unseal
from quorate.core import DecodeError


@settings(max_examples=50, deadline=None, database=None, derandomize=True)
@given(st.lists(st.integers(0, 1 << 62) | st.binary(max_size=20) | st.booleans(), max_size=5), st.data())
def test_a_message_with_one_altered_byte_is_never_read(values: list[object], data: st.DataObject) -> None:
    payload = seal(values)
    assert unseal(payload) == values
    at = data.draw(st.integers(0, len(payload) - 1))
    altered = payload[at] ^ data.draw(st.integers(1, 255))
    with pytest.raises(DecodeError, match="damaged"):
        unseal(payload[:at] + bytes([altered]) + payload[at + 1 :])


def test_a_message_without_its_end_is_never_read() -> None:
    payload = seal([3, b"entry"])
    for size in range(len(payload)):
        with pytest.raises(DecodeError):
            unseal(payload[:size])


def test_no_message_is_larger_than_links_are_asked_to_carry() -> None:
    most, config = LIMIT - 1, RaftConfig("a", Configuration(frozenset("abc")))
    command = bytes(COMMAND_LIMIT_BYTES)
    alone = EntryBatch(most, (TermRun(most, 1),), [command])
    count = config.max_batch_entries
    small = [bytes(max(256, config.max_batch_bytes // count))] * count
    many = EntryBatch(most, tuple(TermRun(most - count + at, 1) for at in range(count)), small)
    sizes = [len(protocol.encode(protocol.Propose(most, command)))]
    appends = [seal(encode(AppendRequest(most, most, most, most, most, of))) for of in (alone, many)]
    name = "a" * 300
    sizes += [
        len(protocol.encode(protocol.Relayed(most, name, name, StoreChannel.RAFT, append)))
        for append in appends
    ]
    assert max(*sizes, config.snapshot_chunk_bytes * 2) <= protocol.MESSAGE_LIMIT_BYTES


def test_the_longest_messages_between_stores_can_be_read() -> None:
    """Arrays of a message may have a limited number of members in total."""
    count = RaftConfig("a", Configuration(frozenset("abc"))).max_batch_entries
    entries = EntryBatch(1, tuple(TermRun(term, 1) for term in range(1, count + 1)), [b"x" * 60] * count)
    append = AppendRequest(count, 1, 0, 0, 0, entries)
    assert decode(unseal(seal(encode(append)))) == append
    sessions = tuple(range(protocol.SESSIONS_LIMIT))
    transaction = commands.pack_txn((), (Delete(b"k"),))
    request = commands.encode(commands.Request(1, 1, 1, transaction))
    joined = [protocol.Propose(1, request)] * (JOINED_BYTES // len(request))
    for message in (
        protocol.Renew(1, sessions),
        protocol.Renewed(1, 1, sessions, sessions),
        protocol.Proposals(tuple(joined)),
        protocol.Relayed(1, "a", "b", StoreChannel.RAFT, bytes(COMMAND_LIMIT_BYTES)),
    ):
        assert protocol.decode(protocol.encode(message)) == message
