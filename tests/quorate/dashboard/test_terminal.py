"""`quorate top`: the views in 80 columns, and its keys."""

from dataclasses import replace

import pytest
from rich.console import Console

from quorate.dashboard.query import KEYS, Query
from quorate.dashboard.terminal import Drawing
from quorate.dashboard.top import Screen
from quorate.jepsen_like import Simulation

from .support import Operator, operated


class Terminal:
    def __init__(self, operator: Operator) -> None:
        self.screen = Screen(replace(Query().checked(), limit=5))
        self._operator = operator

    async def shows(self, keys: str = "") -> str:
        for key in keys:
            self.screen.press(key)
        query = self.screen.query
        self.screen.document = await self._operator.read(
            **{field: getattr(query, field) for field in Query.__slots__}
        )
        console = Console(width=80, color_system=None)
        with console.capture() as captured:
            console.print(self.screen, crop=False)
        assert max(map(len, captured.get().splitlines())) <= 80
        return captured.get()


@pytest.mark.long
@operated
async def test_each_view_fits_80_columns_with_all_its_figures_also_after_a_failure(
    sim: Simulation, operator: Operator
) -> None:
    await operator.start_many(6)
    await operator.start("a long name, [red]with markup\x1b[2J " + "x" * 200)
    terminal = Terminal(operator)
    await terminal.shows()
    sim.kill("b")
    await sim.run_for(8)
    expected = {
        "now": "b was lost: its session ended",
        "singletons": "fence phase since restarts mailbox saved",
        "jobs": "job schedule state last result took next",
        "entities": "There are no entities.",
        "nodes": "node state role version owned loop fsync behind unsaved skew session",
        "processes": "class status mailbox loop memory",
        "ring": "If a node joins:",
        "store": "behind fsync log snapshot free disk",
        "drain": "Do not drain a",
        "pools": "There are no pools.",
        "names": "name kind node process id fence age waiters waited",
    }
    for view, key in KEYS.items():
        shown = await terminal.shows(key)
        assert ("pool" in shown) == (view == "pools")
        assert "2 of 3 voters" in shown and expected[view] in " ".join(shown.split()) and "\x1b" not in shown
    shown = await terminal.shows("2/long\n")
    assert "a long" in shown and "restarts" in shown and "running" in shown


@pytest.mark.long
@operated
async def test_the_keys_page_sort_filter_and_open(sim: Simulation, operator: Operator) -> None:
    await operator.start_many(12)
    terminal = Terminal(operator)
    assert "1-5 of 12, by name" in await terminal.shows("2s")
    for first in (6, 11, 11):
        assert f"ledger/{first - 1:02d}" in await terminal.shows(">")
    assert "1-2 of 2 that match 'ledger/1'" in await terminal.shows("/ledger/1q\x7f\n")
    assert "ledger/11  Ledger  running" in await terminal.shows("jjj\n")
    assert "of 2" in await terminal.shows("\x1b")
    await terminal.shows("6")
    assert "hidden, unless its class defines format_status" in await terminal.shows("\n")
    assert "drain a" in await terminal.shows("9") and "drain b" in await terminal.shows("n")
    await terminal.shows("7")
    assert "If a leaves" in await terminal.shows("n")
    assert not terminal.screen.ended
    terminal.screen.press("q")
    assert terminal.screen.ended


def test_long_names_lose_their_middle_because_they_differ_at_the_end() -> None:
    nodes = [f"payments-worker-7d9f8b6c5d-{end}" for end in ("abcde", "vwxyz")]
    moves = [{"from": nodes[0], "to": nodes[1], "count": 77, "names": ["tenants/acme/" * 9 + "last"]}]
    data = {"verdict": "", "level": "ok", "checks": [], "moves": moves}
    console = Console(width=80, color_system=None)
    with console.capture() as captured:
        console.print(Drawing({"view": "drain", "nodes": {}, "data": data}, Query()))
    assert all(part in captured.get() for part in ("abcde", "vwxyz", "77", "last"))
