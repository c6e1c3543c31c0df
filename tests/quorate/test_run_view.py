"""The progress of `quorate jepsen run` claims only what was checked."""

from types import SimpleNamespace

import pytest

from quorate.cli.run.view import Progress
from quorate.jepsen_like.verdict import judge


@pytest.mark.parametrize(
    ("checkers", "said"),
    [(["errors"], "not checked yet"), (["errors", "fences"], "so far: nothing wrong found")],
)
def test_nothing_wrong_is_found_only_by_a_checker_of_the_workload(checkers, said) -> None:
    run = SimpleNamespace(
        phase="healing",
        cluster=SimpleNamespace(context=SimpleNamespace(now=1.0, started_s=0.0, entries=[]), findings=[]),
        nemesis=SimpleNamespace(records=()),
        so_far=[judge(name, [], 1, "") for name in checkers],
    )
    assert Progress(run).line().endswith(said)
