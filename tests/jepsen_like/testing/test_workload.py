"""What a `SimpleWorkload` does in real runs."""

import pytest

from quorate.jepsen_like.history import History
from tests.jepsen_like.real.rooms import Visits


@pytest.mark.parametrize(("result", "outcome"), [(2, "valid"), (3, "invalid")])
def test_the_model_judges_a_history_with_an_operation_in_progress(result: int, outcome: str) -> None:
    history = History()
    history.invoke(0.0, 0, "visit", "hall", None)
    history.complete(2.0, history.invoke(1.0, 1, "visit", "hall", None), "ok", result)
    assert [one.outcome for one in Visits().check_so_far(history)] == [outcome]
