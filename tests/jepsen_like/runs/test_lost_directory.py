"""When a voter comes back with an empty directory, the writes that it had acknowledged are not lost."""

import pytest

from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.runs.runner import RunSpec, run

PLAN = (
    Fault(0.5, "partition-one", 4.0, ("n3",)),  # n1 and n2 acknowledge writes that n3 does not have
    Fault(4.0, "kill-one", 4.0, ("n1",)),
    Fault(4.2, "directory-lost", 0.1, ("n2",)),  # so only n1 has them
)


@pytest.mark.long
def test_a_voter_with_an_empty_directory_does_not_help_to_elect_one_that_misses_writes() -> None:
    record = run(RunSpec("register", nodes=3, seed=1, time_s=12.0, rate=30.0, plan=PLAN))
    assert [fault.kind for fault in record.faults] == ["partition-one", "kill-one", "directory-lost"]
    assert [verdict for verdict in record.verdicts if verdict.outcome == "invalid"] == []
