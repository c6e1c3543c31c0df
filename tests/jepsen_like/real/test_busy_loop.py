"""The fault `busy-loop` makes a real node's store work ahead of its loop."""

import pytest

from quorate.core import RealClock, sleep
from quorate.core.host.hurry import pace_of


async def is_hurried(node, expected: bool) -> bool:
    """Whether the loop has had several long turns in a row. Waits a while for the expected answer."""
    clock = RealClock()
    pace = pace_of(clock)
    end_s = clock.monotonic() + 4.0
    while (pace.turns > 2) != expected and clock.monotonic() < end_s:
        await sleep(clock, 0.01)
    return pace.turns > 2


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.slow
@pytest.mark.real_cluster(nodes=1)
def test_a_node_has_long_turns_in_a_row_until_the_fault_ends_also_after_a_restart(real_cluster, nemesis):
    with nemesis.fault("busy-loop", "n1", amount=0.25):
        assert real_cluster.insist(is_hurried, True)
        with nemesis.fault("kill-one", "n1"):
            pass
        assert real_cluster.insist(is_hurried, True)
    assert not real_cluster.insist(is_hurried, False)
