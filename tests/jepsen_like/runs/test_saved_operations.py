"""A saved run with an operation that its workload lacks is refused, and gets no verdict."""

import json

import pytest

from quorate.core import ConfigError
from quorate.jepsen_like.runs.campaign import check_spec
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.workloads import WORKLOADS

MINE = "tests.jepsen_like.real.rooms:Visits"


def saved(workload, f):
    operation = {"at_s": 0.5, "client": 0, "f": f, "key": "r0"}
    return json.dumps({"workload": workload, "faults": "none", "operations": [operation]})


@pytest.mark.parametrize(
    ("workload", "f", "complaint"),
    [
        ("register", "READ", "no operation 'READ', so nothing was run. Use cas, read, write"),
        ("singletons", "mvoe", "no operation 'mvoe'"),  # which it would take for "act"
        (MINE, "READ", "Use the name of a method of"),
        ("register", ["read"], "must be a string"),
    ],
)
def test_a_mistyped_operation_is_refused(workload, f, complaint):
    with pytest.raises(ConfigError, match=complaint):
        check_spec(RunSpec.parse(saved(workload, f)))


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("nodes", [1, 5])
def test_whatever_a_workload_plans_is_accepted(nodes):
    for workload in WORKLOADS:
        spec = RunSpec(workload, nodes=nodes, seed=nodes, faults="none", time_s=200).settled()
        assert spec.operations
        check_spec(spec)
