"""The order in which the planner considers singletons after a change of the members."""

import pytest

from quorate.registry.placement.placement import SLICE, Planner

from .test_placement import member, wanted


@pytest.mark.parametrize("position", [0, -1])
def test_the_singleton_of_a_lost_node_is_assigned_in_the_first_slice(position):
    names = [b"%d" % number for number in range(3 * SLICE)]
    inputs = {name: wanted(name, assigned="a", owner="a") for name in names}
    orphan = names[position]
    inputs[orphan] = wanted(orphan, assigned="lost")
    planner = Planner(inputs.get)
    planner.members_changed({"a": member("a")}, names, 0.0)
    assert [planner.next(0.0) for _ in range(3)] == [[], [], []], "it counts them first"
    assert [one.name for one in planner.next(0.0)] == [orphan]
