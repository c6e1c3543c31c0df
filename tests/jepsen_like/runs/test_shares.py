"""Some seeds of `singletons` and `partitioned` have deploys, and their checker finds a placement that overfills the new nodes."""

import pytest

from quorate.jepsen_like import RunSpec
from quorate.jepsen_like.runs.runner import run
from quorate.jepsen_like.runs.shares import has_deploys
from quorate.registry.placement.versions import Versions

SPEC = RunSpec("singletons", nodes=3, seed=3, time_s=3.0, faults="none")


def test_a_quarter_of_the_seeds_of_two_workloads_have_deploys() -> None:
    assert [seed for seed in range(1, 13) if has_deploys("partitioned", seed)] == [3, 7, 11]
    assert not has_deploys("handoff", 3)


@pytest.mark.long
@pytest.mark.nightly
def test_a_canary_and_a_rollback_keep_to_their_shares() -> None:
    record = run(SPEC)
    assert record.outcome == "valid", [str(verdict) for verdict in record.verdicts if not verdict]
    assert [verdict.checked for verdict in record.verdicts if verdict.checker == "shares"] == [2]


@pytest.mark.long
@pytest.mark.nightly
def test_a_placement_that_gives_everything_to_the_newest_nodes_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Versions, "allowed", lambda self, *_, **__: self.newest)
    (shares,) = [verdict for verdict in run(SPEC).verdicts if verdict.checker == "shares"]
    canary, rollback = shares.problems
    assert "had 60 of 60 entities, but the limit is 40" in canary
    assert "had 60 of 60 singletons, but the limit is 33" in rollback
