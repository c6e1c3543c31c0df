"""An owner takes back a state of its own, after a move was called off."""

from types import SimpleNamespace

from quorate import Singleton
from quorate.consensus import TxnResult
from quorate.registry.description import Description
from quorate.registry.singletons.shards.by_key import PERHAPS_SAVED, StatesByKey
from quorate.registry.singletons.shards.lease import Write
from quorate.registry.singletons.shards.ledger import Left, decoded, fence_bytes
from tests.explore.partition_world import Records
from tests.support import run

FENCE = 7


def test_a_state_that_equals_its_checkpoint_is_kept_if_a_later_write_in_doubt_lands():
    store = Records()

    async def txn(guards, puts, otherwise=()):
        for put in puts:
            store.put(put.key, put.value)
        return TxnResult(True, 0, (store.get(puts[0].key),))

    site = SimpleNamespace(store=store, clock=SimpleNamespace(wall=float), decode_state=bytes)
    lease = SimpleNamespace(name=b"partition", fence=FENCE, site=site, txn=txn)
    description = Description(reconciles=True, hands_over=True)
    shard = SimpleNamespace(lease=lease, site=site, active={}, description=description, note=lambda *_: None)
    shard.kind = Singleton
    states = StatesByKey(shard, SimpleNamespace(may_lack=bool))
    store.put(states.record(b"key").key, fence_bytes(FENCE) + b"first")
    record = states._for_writing(b"key")
    record.doubt = Write(fence_bytes(FENCE) + b"second")
    states._adopting = {b"key"}
    left = Left(b"first", record.revision, FENCE, run=FENCE, base=b"first", doubt=b"second")
    run(states._adopt_one(b"key", left, PERHAPS_SAVED))
    (waiting,) = [decoded(item)[1] for item in states._merges.ledger.waiting()]
    assert (waiting.state, waiting.base) == (b"first", b"second")
