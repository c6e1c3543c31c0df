"""`sim_test` under a real pytest, with other plugins."""

import importlib.util
import re
import tomllib
from pathlib import Path

import pytest

import quorate
from quorate.jepsen_like import History, Simulation
from tests.docs.pages import ROOT, run

PYTEST = "pytest -q -p pytest_quorate"
FAILING = """
import pytest, quorate
from quorate.jepsen_like import Fault

FAULTS = [Fault(0.1, "pause-one", 0.4, ("n1",)), Fault(1.0, "kill-one", 0.05, ("n1",))]

@pytest.mark.parametrize("word", ["a b"])
@quorate.sim_test(seeds=5, nodes=1, faults=FAULTS, shrink_s=1000)
async def test_restart(sim, word):
    await sim.run_for(2)
    if sim.seed >= 3 and sim.boot("n1") > 1:
        pytest.fail(f"restarted at {sim.trace_hash()}")

@quorate.sim_test(seeds=1, nodes=1, faults=FAULTS)
async def test_hurry():
    pass
"""
PASSING = """
import quorate

@quorate.sim_test(seeds=2, nodes=1, faults="none")
async def test_simulated(sim):
    await sim.run_for(1)
    quorate.sometimes(sim.seed == 2, "the second seed")

async def test_of_the_other_plugin():
    pass
"""


class TestInAClass:
    @pytest.mark.parametrize("number", [7])
    @quorate.sim_test(seeds=[4, 9], nodes=1, faults="none")
    async def test_a_test_gets_fixtures_and_a_fresh_history_for_each_seed(
        self, sim: Simulation, history: History, number: int, tmp_path: Path, request: pytest.FixtureRequest
    ) -> None:
        assert (number, len(history)) == (7, 0) and tmp_path == request.getfixturevalue("tmp_path")
        history.note(sim.now, "test", "seen")
        quorate.sometimes(sim.seed == 4, "the first seed")
        quorate.sometimes(sim.seed == 9, "the last seed")


def test_a_plain_function_and_a_test_without_seeds_are_refused() -> None:
    with pytest.raises(quorate.ConfigError, match="async def"):
        quorate.sim_test()(lambda: None)  # type: ignore[arg-type, return-value]  # the mistake under test
    with pytest.raises(quorate.ConfigError, match="at least one seed"):
        quorate.sim_test(seeds=0)


@pytest.mark.long
@pytest.mark.nightly
def test_under_xdist_a_failing_seed_is_shrunk_and_reported_and_its_commands_replay_it(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(FAILING)
    code, output = run(f"{PYTEST} -n 2 --quorate-report=kept", tmp_path)
    assert code == 1 and "2 failed" in output, output
    for line in ("seed 3: invalid", "shrunk from 2 faults to 1", "seed 1: unknown"):
        assert line in output, output
    assert all((tmp_path / page).exists() for page in re.findall(r"report: (\S+)", output))
    assert len(list((tmp_path / "kept").glob("*.html"))) == 3

    whole, small = re.findall(r"^E +replay: pytest (.*)", output, re.MULTILINE)[:2]
    failure = re.findall(r"Failed: restarted at \w+", output)[0]
    assert failure in run(f"{PYTEST} {whole}", tmp_path)[1]
    again = run(f"{PYTEST} {small}", tmp_path)[1]
    assert "Failed: restarted at" in again and failure not in again


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize(
    ("plugin", "options"),
    [("pytest_asyncio", "-o asyncio_mode=auto"), ("anyio", "-p no:asyncio -o anyio_mode=auto")],
)
def test_plugins_for_async_tests_leave_it_alone(tmp_path: Path, plugin: str, options: str) -> None:
    if importlib.util.find_spec(plugin) is None:
        pytest.skip(f"{plugin} is not installed")
    (tmp_path / "test_it.py").write_text(PASSING)
    code, output = run(f"{PYTEST} {options} -k 'not trio'", tmp_path)
    assert code == 0 and "2 passed" in output, output


@pytest.mark.long
def test_the_entry_point_does_not_import_quorate_and_may_also_be_named_with_p(tmp_path: Path) -> None:
    points = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["pytest11"]
    ((name, module),) = points.items()
    info = tmp_path / "installed-1.dist-info"
    info.mkdir()
    (info / "METADATA").write_text("Name: installed\nVersion: 1\n")
    (info / "entry_points.txt").write_text(f"[pytest11]\n{name} = {module}\n")
    (tmp_path / "test_it.py").write_text("import sys\ndef test_it(): assert 'quorate' not in sys.modules")
    for option in ("", "-p pytest_quorate"):
        code, output = run(f"python -m pytest {option} --quorate-seed=1", tmp_path)
        assert code == 0, output


@pytest.mark.long
@pytest.mark.nightly
def test_the_replay_of_one_seed_names_the_goals_that_it_missed(tmp_path: Path) -> None:
    (tmp_path / "test_it.py").write_text(PASSING)
    code, output = run(f"{PYTEST} -k simulated --quorate-seed=1", tmp_path)
    assert code == 0 and re.search(r"need not reach the goals.*\n  sometimes\('the second seed'\)", output), (
        output
    )
