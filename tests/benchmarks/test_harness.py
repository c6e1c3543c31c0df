"""The harness of the benchmarks, with rows that return given values. The real rows run at their tiny size."""

import asyncio
import re
import subprocess
import sys
import time

import pytest

from benchmarks import report
from benchmarks.__main__ import GROUPS, chosen, run
from benchmarks.harness import UNFINISHED, Figure, Row, Target, measure
from benchmarks.site import CHECKOUT, TINY, Size, need
from benchmarks.worker import TurnMeter

# One row stands for a group whose rows each start a dozen processes.
SAMPLES = {"million": "million-sqlite", "classes": "classes-running"}


def returning(*values, log=None):
    async def setup(site):
        left = iter(values)

        async def one_round():
            value = next(left)
            if log is not None:
                log.append(value)
            return value

        return one_round

    return setup


async def not_installed(site):
    need("no-such-program")


def measured(row, size=TINY, absent=None):
    return asyncio.run(measure(row, size, None, set() if absent is None else absent))


def test_systems_take_turns_and_the_warm_up_does_not_count():
    log = []
    figure = Figure("Writes", "/s", Target(least=1.5))
    row = Row("row", [figure], "", returning(1, 30, 50, log=log), {"peer": returning(2, 10, 30, log=log)})

    (result,) = measured(row, Size(rounds=2))

    assert log == [1, 2, 30, 10, 50, 30]
    assert (
        report.line(result)
        == "row: Writes\n    40/s (30 to 50) | peer 20/s | ratio 2 | target ratio ≥ 1.5, met"
    )


def test_a_target_has_no_verdict_if_its_peer_is_not_installed():
    figure, absent = Figure("Call", "µs", Target(most=1)), set()
    row = Row("row", [figure], "", returning(3), {"peer": not_installed, "floor": returning(1)}, rounds=1)

    (result,) = measured(row, absent=absent)

    assert (result.ratio, result.met, absent) == (None, None, {"no-such-program"})


def test_a_failed_row_is_reported_and_the_next_one_is_measured(capsys):
    async def failing(site):
        await (await site.start(sys.executable, "-c", "exit('out of luck')")).ask("anything")

    figures = [Figure("Memory", "MB", Target(most=2, absolute=True))]
    rows = [Row("first", figures, "", failing), Row("second", figures, "", returning(3), rounds=1)]

    (result,), failed = asyncio.run(run(rows, TINY, None))

    assert (result.value, failed) == (3, ["first"])
    out, err = capsys.readouterr()
    assert "out of luck" in err
    assert out.endswith("Targets missed: second\nFailed: first\n")


def test_a_narrow_miss_shows_its_digits_and_a_peer_may_lack_a_figure():
    figures = [Figure("All", "s"), Figure("Part", "s", Target(most=1, absolute=True))]

    _, part = measured(Row("row", figures, "", returning([2, 1.01]), {"peer": returning([3])}, rounds=1))

    assert report.line(part) == "row: Part\n    1 s | target ≤ 1 s, missed with 1.01"


def test_each_peer_can_have_its_own_target():
    figure = Figure("Move", "s", (Target(most=0.5), Target(most=1, peer="fast")))
    peers = {"slow": returning(8), "fast": returning(1)}

    (result,) = measured(Row("row", [figure], "", returning(2), peers, rounds=1))

    assert result.met is False
    assert report.line(result).endswith("target ratio ≤ 0.5, met | target ratio to fast ≤ 1, missed with 2")


def test_a_peer_with_an_unfinished_round_gets_no_figure_and_no_verdict():
    figure, peers = Figure("Move", "s", Target(most=1)), {"peer": returning(4, UNFINISHED, 4)}

    (result,) = measured(Row("row", [figure], "", returning(2, 2, 2), peers, rounds=3), Size())

    assert result.met is None
    assert report.line(result) == "row: Move\n    2 s | peer did not finish 1 of 3 rounds | target ratio ≤ 1"


def test_an_unfinished_round_of_quorate_fails_its_row():
    with pytest.raises(RuntimeError, match="Quorate did not finish"):
        measured(Row("row", [Figure("Move", "s")], "", returning(UNFINISHED), rounds=1))


def test_the_meter_sees_a_long_turn():
    async def main():
        meter, began = TurnMeter(), time.thread_time()
        while time.thread_time() < began + 0.03:
            pass
        while meter.longest_s < 0.001:  # noqa: ASYNC110 -- until its next timer
            await asyncio.sleep(0)
        return meter.longest_s

    assert asyncio.run(main()) >= 0.03


def test_names_are_unique_and_methods_refer_to_rows_that_exist():
    rows = [row for rows in GROUPS.values() for row in rows()]
    names = [row.name for row in rows]

    assert len({*names, *GROUPS}) == len(names) + len(GROUPS)
    assert {name for row in rows for name in re.findall(r"\b[Aa]s (?:in )?`([\w-]+)`", row.method)} <= set(
        names
    )


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.timeout(600)
@pytest.mark.skipif(sys.platform != "linux", reason="the benchmarks need Linux")
@pytest.mark.parametrize("group", [SAMPLES.get(group, group) for group in GROUPS])
def test_every_row_runs_at_its_tiny_size(group):
    command = [sys.executable, "-m", "benchmarks", "--tiny", group]

    out = subprocess.run(command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True, check=True).stdout

    assert set(re.findall(r"^([a-z0-9-]+): ", out, re.MULTILINE)) == {row.name for row in chosen([group])}
