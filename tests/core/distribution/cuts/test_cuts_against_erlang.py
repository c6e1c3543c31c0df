"""Compares with Erlang/OTP what processes observe across each kind of cut."""

import asyncio
from functools import partial
from pathlib import Path

import pytest

from tests.planted.bugs import BUGS
from tests.support import run

from .erlang_nodes import erlang_pair
from .play import CUTS, Observations, play
from .quorate_nodes import quorate_pair

pytestmark = pytest.mark.long

LOST = "[before] 1 [in_flight] [cut] [after] 5"
MESSAGES = {"closed": LOST, "black hole": LOST, "half-open": LOST, "stall": LOST.replace("5", "2 3 4 5")}
DOWN = {
    "closed": "[cut] down noconnection [after]",
    "black hole": "[cut] down noconnection [after]",
    "half-open": "[cut] [after] down noconnection",
    "stall": "[cut] [after]",
}


async def both(compiled: Path, cut: str) -> tuple[Observations, Observations]:
    return await asyncio.gather(play(quorate_pair, cut), play(partial(erlang_pair, compiled), cut))


@pytest.mark.nightly
@pytest.mark.parametrize("cut", CUTS)
def test_processes_observe_the_same_as_in_erlang(cut: str, compiled: Path) -> None:
    ours, theirs = run(both(compiled, cut))
    # The cut was of the kind that its name says.
    assert " ".join(theirs["messages, from node 1"]["b"]) == MESSAGES[cut]
    assert " ".join(theirs["monitor, from node 1"]["a"]) == f"[before] [in_flight] {DOWN[cut]}"
    assert ours == theirs


def test_the_comparison_notices_a_planted_bug(compiled: Path) -> None:
    with BUGS["lost-down"].plant():
        ours, theirs = run(both(compiled, "closed"))
    assert ours["monitor, from node 0"] != theirs["monitor, from node 0"]
