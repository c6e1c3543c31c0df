"""The messages workload reports no problem if there is none."""

import pytest

from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.runs.runner import RunSpec, run


@pytest.mark.long
def test_what_a_node_sent_to_a_peer_that_it_never_reached_may_be_missing() -> None:
    """n2 is cut off when n1 restarts, sends on its old link to n1, and is killed before it notices."""
    plan = (
        Fault(2.0, "partition-halves", 4.0, ("n2",)),
        Fault(2.05, "kill-one", 0.3, ("n1",)),
        Fault(4.2, "kill-one", 0.5, ("n2",)),
    )
    record = run(RunSpec("messages", nodes=3, seed=28, time_s=8.0, rate=4.0, plan=plan))
    (order,) = [verdict for verdict in record.verdicts if verdict.checker == "order"]
    assert order.valid, order
