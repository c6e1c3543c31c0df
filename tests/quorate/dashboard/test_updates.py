"""The stream of a tab: a snapshot, changes, and resuming."""

import copy
import json
from collections.abc import Iterable
from typing import Any

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from quorate.dashboard.query import Query
from quorate.dashboard.updates import INTERVAL_S, STREAM_S, Updates, changes
from quorate.jepsen_like import Simulation

from .support import VIEWER, Operator, operated

VALUES = st.recursive(
    st.none() | st.integers(0, 3) | st.sampled_from("ab"),
    lambda inner: st.lists(inner, max_size=2) | st.dictionaries(st.sampled_from("xy"), inner),
    max_leaves=6,
)


def changed(document: Any, assignments: Iterable[Any]) -> Any:
    root = [copy.deepcopy(document)]
    for path, value in assignments:
        part: Any = root
        keys = [0, *path]
        for key in keys[:-1]:
            part = part[key]
        part[keys[-1]] = value
    return root[0]


@settings(max_examples=60)
@given(VALUES, VALUES)
@example([{"x": None, "y": None}], [{"y": None, "x": None}])
def test_the_changes_turn_one_document_into_the_other_with_its_order_of_keys(old: Any, new: Any) -> None:
    assert json.dumps(changed(old, changes(old, new))) == json.dumps(new)
    assert list(changes(new, new)) == []


@pytest.mark.long
@operated
async def test_a_stream_is_a_snapshot_then_two_small_changes_a_second_and_it_resumes(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(10)
    updates, query = Updates(operator.overview, "epoch"), Query("singletons").checked()

    async def events(last_id: str) -> list[dict[str, Any]]:
        return [
            dict(line.split(": ", 1) for line in event.strip().split("\n")) | {"at": sim.now}
            async for event in updates.stream(query, last_id)
        ]

    first = await sim.start(VIEWER, events(""))
    await operator.start("late")
    second = await sim.start(VIEWER, events(first[-1]["id"]))
    snapshot, *rest = both = first + second
    assert [event["event"] for event in both] == ["snapshot", *["changes"] * len(rest)]
    assert len(first) > STREAM_S and len(first[-1]["data"]) < 100
    assert (
        min(later["at"] - earlier["at"] for earlier, later in zip(both, rest, strict=False))
        >= INTERVAL_S - 1e-6
    )
    shown = json.loads(snapshot["data"])
    for event in rest:
        shown = changed(shown, json.loads(event["data"]))
    assert shown["data"] == await operator.data("singletons") and shown["data"]["total"] == 11
    assert (await sim.start(VIEWER, events("another-1")))[0]["event"] == "snapshot"
