"""Which states a copy of the store would leave behind."""

import pytest

from quorate.consensus import KeyValue
from quorate.core import Codec
from quorate.registry.records.keys import CHECKPOINTS, HISTORIES, PartitionName, encode_name
from quorate.registry.records.singleton_records import (
    Checkpoint,
    History,
    Missing,
    encode_checkpoint,
    encode_history,
    states_on_nodes,
)


@pytest.mark.parametrize(("saved_by", "latest"), [(None, True), (3, True), (5, True), (9, False)])
def test_a_missing_state_is_the_latest_until_a_later_owner_has_saved_one(
    saved_by: int | None, latest: bool
) -> None:
    """The ownership 5 has left a state on c. The last owner, 9, may have been unused, and then has saved nothing."""
    name, codec = encode_name("s"), Codec()
    values = {HISTORIES + name: encode_history(codec, History(9, None, (Missing(5, "c", 0),)))}
    if saved_by is not None:
        values[CHECKPOINTS + name] = encode_checkpoint(codec, Checkpoint(saved_by, b""))
    items = [KeyValue(key, value, 1, 1, 1, 0) for key, value in values.items()]
    assert states_on_nodes(items, latest=latest) == {"c": ["s"]}
    assert states_on_nodes(items, latest=not latest) == {}


def test_the_missing_states_of_a_partition_stay_the_latest() -> None:
    """A later owner may have saved other entities only."""
    part, codec = PartitionName("Cart", 7), Codec()
    values = {
        HISTORIES + encode_name(part): encode_history(codec, History(9, None, (Missing(5, "c", 0),))),
        CHECKPOINTS + encode_name(part): encode_checkpoint(codec, Checkpoint(9, b"")),
    }
    items = [KeyValue(key, value, 1, 1, 1, 0) for key, value in values.items()]
    assert states_on_nodes(items, latest=True) == {"c": [part]}
