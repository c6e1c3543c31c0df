"""All that differs between the three kinds of object. `tests/contract/test_policy.py` tries each row.

|                              | singleton                   | partitioned singleton       | entity                      |
|------------------------------|-----------------------------|-----------------------------|-----------------------------|
| `keys`: which ones run       | the one                     | those listed in the store   | those with a message        |
|   after a crash              | the shard ends with it      | it starts again in place    | the next message starts it  |
|   after a failed start       | other nodes try             | again, after 0.1 to 30 s    | its callers fail            |
|   `retire`                   | deletes its spec            | marks its spec              | deletes its state           |
| `states`: a checkpoint       | that of the shard           | a record for each key       | the same                    |
|   the cargo                  | its state                   | what the store did not take | the same                    |
| `alone`: a call outlasts     | the move is called off,     | the call is cancelled       | the same                    |
|   the deadline of a move     | unless the node stops       |                             |                             |
|   once it has handed over    | it stays until the commit   | it is saved and stopped     | the same                    |
| `patience`: a deferred reply | fails in a move             | delays the move             | the same                    |
"""

from quorate.registry.records.keys import holds_singletons, is_partition

from .by_key import StatesByKey
from .quiescence import Patience
from .shard import Keys, Policy, Shard
from .solo import OneKey, WholeState


def _residents(shard: Shard) -> Keys:
    from .residents import Residents

    return Residents(shard)


def _on_demand(shard: Shard) -> Keys:
    from .on_demand import OnDemand

    return OnDemand(shard)


_OF_MANY = Patience(2, 4, 1.25, deferred=True)  # they need longer to be at rest together

SOLO = Policy(
    "singleton", OneKey, WholeState, alone=True, patience=Patience(0.1, 0.9, 1), retired_reason="removed"
)
RESIDENT = Policy(
    "singleton", _residents, StatesByKey, alone=False, patience=_OF_MANY, retired_reason="retired"
)
ON_DEMAND = Policy(
    "entity", _on_demand, StatesByKey, alone=False, patience=_OF_MANY, retired_reason="retired"
)


def policy_of(name: bytes) -> Policy:
    """The policy of the shard with this encoded name."""
    if not is_partition(name):
        return SOLO
    return RESIDENT if holds_singletons(name) else ON_DEMAND
