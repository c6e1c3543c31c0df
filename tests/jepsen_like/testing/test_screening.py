"""With `--quorate-jobs`, pytest shows what it shows without."""

import re

import pytest

from tests.docs.pages import ROOT, run

pytestmark = pytest.mark.long

TESTS = """
import os, warnings
import quorate
from quorate import sometimes
from tests.jepsen_like.testing.test_losses import Score

PARENT = os.getpid()
small = dict(seeds=6, nodes=1, faults="none", time_s=1)

@quorate.sim_test(seeds=3, time_s=10, exports=[Score])
async def test_hooks_and_goals(sim, clients):
    sometimes(sim.seed == 3, "the last seed")
    await clients.repeat(lambda: clients.call(lambda node: node.singletons.create(quorate.Name(Score, "a"))))

@quorate.sim_test(**small)
async def test_fails(sim):
    assert sim.seed < 4

@quorate.sim_test(**small)
async def test_misses_a_goal(sim):
    sometimes(False, "never")

@quorate.sim_test(**small)
async def test_warns(sim):
    if sim.seed == 3:
        warnings.warn("in seed 3", UserWarning)

@quorate.sim_test(**small, exports=[Score])
async def test_loses(sim):
    if sim.seed > 3:
        await sim.node("n1").entity(Score, "ada").call(Score.score)
        sim.node("n1").entity(Score, "ada").cast(Score.leave)
        await sim.run_for(1)

@quorate.sim_test(**small)
async def test_a_child_dies(sim):
    if os.getpid() != PARENT and sim.seed > 1:
        os._exit(1)
    assert sim.seed < 6

@quorate.sim_test(**small)
async def test_notes_its_process(sim):
    with open("processes", "a") as file:
        print(os.getpid() == PARENT, file=file)
"""


def pytest_in(folder, options):
    folder.mkdir(exist_ok=True)
    (folder / "test_game.py").write_text(TESTS)
    code, output = run(f"pytest -q --tb=short -p pytest_quorate -o pythonpath={ROOT} {options}", folder)
    return code, re.sub(r" at 0x\w+| in [\d.]+s.*|The seeds took.*\n", "", output.replace(str(folder), ""))


@pytest.mark.nightly
def test_verdicts_coverage_warnings_and_reports_are_those_of_one_process(tmp_path):
    alone, forked = tmp_path / "a", tmp_path / "b"
    code, output = pytest_in(alone, "")
    for words in (
        "4 failed, 3 passed",
        "seed 4: invalid",
        "seed 6: invalid",
        "in seed 3",
        "expected_losses=[",
        "reconcile never ran",
    ):
        assert words in output
    assert pytest_in(forked, "--quorate-jobs=2") == (code, output)
    assert (forked / "processes").read_text().split() == ["False"] * 6
    reports = [
        {one.name: one.read_bytes() for one in (folder / "quorate-reports").iterdir()}
        for folder in (alone, forked)
    ]
    assert reports[0] and reports[0] == reports[1]


SHARING = """
import os, pathlib
import pytest, quorate

PARENT = os.getpid()
small = dict(seeds=4, nodes=1, faults="none", time_s=1)

@pytest.fixture
def problems():
    found = []
    yield found
    assert found == []

@quorate.sim_test(**small)
async def test_a_fixture_judges(sim, problems):
    problems.append(sim.seed)

@pytest.mark.usefixtures("problems")
@quorate.sim_test(**small)
async def test_a_fixture_by_its_name(sim):
    assert os.getpid() == PARENT

@pytest.mark.parametrize("size", [1])
@quorate.sim_test(**small)
async def test_a_seed_is_repeated_alone(sim, size):
    if os.getpid() != PARENT:
        pathlib.Path(f"child-{os.getpid()}").touch()
        assert False, "as if another seed had changed its file"
    children = list(pathlib.Path().glob("child-*"))
    assert children
    for child in children:
        with pytest.raises(ProcessLookupError):
            os.kill(int(child.name.removeprefix("child-")), 0)
"""


@pytest.mark.nightly
def test_seeds_that_share_a_fixture_or_a_file_get_the_verdict_of_one_process(tmp_path):
    (tmp_path / "test_sharing.py").write_text(SHARING)
    _, output = run("pytest -q -p pytest_quorate --quorate-jobs=2", tmp_path)
    assert "3 passed, 1 error" in output and "ERROR test_sharing.py::test_a_fixture_judges" in output, output
    assert "ran on one core, because its seeds share the fixture problems" in output
    assert output.count("ran on one core") == 2


@pytest.mark.parametrize("value", ["0", "-1", "all"])
def test_a_wrong_number_of_jobs_is_refused(tmp_path, value):
    code, output = pytest_in(tmp_path, f"--quorate-jobs={value}")
    assert code == pytest.ExitCode.USAGE_ERROR and "must be auto, or a number of processes" in output


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("options", "is_named"), [("", True), ("--quorate-jobs=auto", False), ("--quorate-seed=1", False)]
)
def test_the_summary_of_a_slow_run_names_the_option(tmp_path, options, is_named):
    (tmp_path / "conftest.py").write_text(
        "import os, pytest_quorate\npytest_quorate._SLOW_S = 1e-9\nos.sched_getaffinity = lambda _: {0, 1}\n"
    )
    (tmp_path / "test_game.py").write_text(TESTS)
    code, output = run(f"pytest -q -p pytest_quorate -o pythonpath={ROOT} -k notes {options}", tmp_path)
    assert code == 0 and ("--quorate-jobs=auto uses all 2" in output) == is_named, output
