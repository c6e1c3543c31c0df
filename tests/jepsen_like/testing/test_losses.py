"""A warning of lost or doubled data fails a `Sandbox` and a `sim_test` that does not expect it. pytest's summary shows the others."""

import asyncio
from dataclasses import dataclass, field

import pytest

import quorate
from quorate.jepsen_like import RunSpec, SimulationError
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.testing.trial import Scenario, try_seed
from tests.docs.pages import ROOT, run


@dataclass
class Purse:
    coins: int = 0
    notes: list[str] = field(default_factory=list)


class Player(quorate.Durable[Purse]):
    def __init__(self):
        self.outside = []

    def share(self):
        self.state = Purse(notes=self.outside)

    def edit_later(self):
        asyncio.get_running_loop().call_later(1, self.outside.append, "late")

    def look(self):
        return self.state.notes

    def remind(self):
        self.set_reminder(self.poll, after_s=0)

    @quorate.reentrant
    async def poll(self):
        await asyncio.sleep(3)


class Score(quorate.Singleton[int]):
    copy_every_s = 60

    def take_over(self, state):
        pass

    def hand_over(self):
        return 1

    def reconcile(self, parked):
        pass

    def score(self):
        pass

    def leave(self):
        raise quorate.Exit("normal")


def losses(caplog):
    return [one.getMessage() for one in caplog.records if hasattr(one, "quorate_loss")]


def test_a_loss_fails_a_sandbox_unless_the_test_fetches_it():
    words = "so that change is not saved"

    def play(box):
        for method in (Player.share, Player.edit_later, Player.look):
            box.entity(Player, "ada").call(method)
            box.advance(2)

    with pytest.raises(SimulationError, match=words), quorate.Sandbox(Player) as box:
        play(box)
    with quorate.Sandbox(Player) as box:
        play(box)
        assert any(words in text for text in box.problems())


def test_a_loss_fails_a_sandbox_although_its_call_has_raised():
    with pytest.raises(SimulationError, match="since its last copy"), quorate.Sandbox(Score) as box:
        box.entity(Score, "ada").call(Score.score)
        with pytest.raises(quorate.CalleeExited):
            box.entity(Score, "ada").call(Score.leave)


@pytest.mark.parametrize(
    ("expected", "outcome"), [([], "invalid"), (["template"], "invalid"), (["its last copy"], "valid")]
)
def test_a_loss_fails_a_seed_unless_the_test_expects_it(expected, outcome):
    async def body(given):
        for key in "abc":
            await given["sim"].node("n1").entity(Score, key).call(Score.score)
            given["sim"].node("n1").entity(Score, key).cast(Score.leave)
        await given["sim"].run_for(3)

    scenario = Scenario("loss", body, RunSpec(nodes=1, faults="none"), [Score], expected_losses=expected)
    with quiet():
        assert try_seed(scenario, 1).record.outcome == outcome


@pytest.mark.parametrize("expected", ["words", [""], [None]])
def test_expected_losses_are_a_list_of_words(expected):
    with pytest.raises(quorate.ConfigError, match="expected_losses"):
        quorate.sim_test(expected_losses=expected)


def test_other_advice_is_not_marked(caplog):
    with quorate.Sandbox(Player) as box:
        box.entity(Player, "ada").call(Player.remind)
        box.advance(5)
        assert "holds up" in box.problems(advice=True)[0]
    assert losses(caplog) == []


def test_a_drop_and_the_summary_of_its_repeats_are_marked(caplog):
    with quorate.Sandbox(Score) as box:
        for key in "abc":
            box.entity(Score, key).call(Score.score)
            box.entity(Score, key).cast(Score.leave)
        box.advance(5)
        assert len(box.problems()) == 2
    first, others = losses(caplog)
    assert "'a' (Score) has ended" in first and others.startswith("2 more (b, c)")


TESTS = """
import pytest, quorate
from quorate.jepsen_like import Simulation, simulate
from tests.jepsen_like.testing.test_losses import Player, Score

@pytest.fixture
def box():
    with quorate.Sandbox(Player) as box:
        yield box

@pytest.mark.parametrize("number", range(5))
def test_exits(number):
    async def main():
        async with Simulation(seed=1, nodes=1, exports=[Score]) as sim:
            for key in range(5):
                await sim.node("n1").entity(Score, key).call(Score.score)
                sim.node("n1").entity(Score, key).cast(Score.leave)
            await sim.run_for(5)

    simulate(main)

def test_expects(box):
    box.entity(Player, "expected").call(Player.share)
    box.entity(Player, "expected").call(Player.edit_later)
    box.advance(2)
    box.entity(Player, "expected").call(Player.look)
    assert box.problems(advice=True)

@quorate.sim_test(seeds=[4], nodes=1, faults="none", exports=[Player], expected_losses=["template"])
async def test_template(sim):
    for _ in range(2):
        await sim.node("n1").entity(Player, "ada").call(Player.begin)
"""


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("options", ["", "-n 1"])
def test_the_summary_names_a_few_tests_for_each_kind_and_fails_none(tmp_path, options):
    (tmp_path / "test_game.py").write_text(TESTS)
    code, output = run(f"pytest -q -p pytest_quorate -o pythonpath={ROOT} {options}", tmp_path)
    lines = output.partition("data may be lost, or count twice")[2].splitlines()[1:]
    assert code == 0, output
    assert [line for line in lines if line.startswith("test_game.py") and not line.endswith(":")] == [
        f"test_game.py::test_exits[{number}]" for number in range(3)
    ]
    assert sum("since its last copy" in line for line in lines) == 3
    assert "in 2 more" in output and "deepcopy" not in output and "test_expects" not in output
