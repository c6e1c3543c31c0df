"""The records of parked states that version 1 of the pieces has written still open."""

import lzma
from pathlib import Path

from quorate.core import Codec, unpack
from quorate.registry.records.parking import decode_deposit
from quorate.registry.records.pieces import DEPOSITED, Pieces, is_complete, joined, shard_of
from quorate.registry.records.singleton_records import History, Missing, decode_history
from quorate.registry.singletons.shards.ledger import Ledger
from tests.explore.partition_world import Records

VERSION_1 = Path(__file__).parent / "pieces-1.msgpack.xz"
SHARD, KEY = b"shard", b"key"
STATE, BASE = b"s" * 700_000, b"b" * 700_000


def stored():
    store = Records()
    for key, value in unpack(lzma.decompress(VERSION_1.read_bytes())):
        store.put(key, value)
    return store


def test_a_state_that_waits_in_pieces_is_read():
    ledger = Ledger(SHARD, stored())
    (item,) = ledger.waiting_for(KEY)
    parked = ledger.whole(item)
    assert (parked.state, parked.base, parked.fence, parked.node) == (STATE, BASE, 7, "a@host:1")
    assert not ledger.spare_pieces()


def test_a_deposit_in_pieces_is_read():
    (pieces,) = Pieces(stored(), DEPOSITED).of(SHARD).values()
    assert is_complete(pieces) and not is_complete(pieces[1:]) and shard_of(pieces[-1]) == SHARD
    (parked,) = decode_deposit(joined(pieces))
    assert (parked.data, parked.checkpoint, parked.fence) == (STATE, BASE, 7)


def test_a_history_with_states_that_were_given_up_is_read():
    history = decode_history(Codec(), stored().get(b"sh/" + SHARD))
    assert history == History(12, "b@host:1", (Missing(7, "a@host:1", 5),), 2, (4, 9))
