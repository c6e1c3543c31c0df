"""The report of a failed test tells the stories of its objects, and collecting them does not change a run."""

import html
import re
from dataclasses import dataclass, replace
from itertools import combinations

import pytest

import quorate
from quorate.jepsen_like.kept import kept, parse_kept
from quorate.jepsen_like.report import render
from quorate.jepsen_like.runs.campaign import quiet, run_one
from quorate.jepsen_like.runs.driver import Body
from quorate.jepsen_like.runs.spec import RunSpec
from quorate.jepsen_like.testing.trial import Scenario, try_seed


@dataclass
class Cents:
    cents: int = 100


class Purse(quorate.Durable[Cents], name="Purse"):
    async def pay(self, to: str, cents: int) -> None:
        self.state.cents -= cents
        await quorate.commit()
        await self.node.entity(Purse, to).call(Purse.credit, cents)  # the bug: a refusal is not refunded

    @quorate.raises(ValueError)
    def credit(self, cents: int) -> None:
        if self.name == "eve":
            raise ValueError("<b>frozen")
        self.state.cents += cents

    def tip(self, to: str, cents: int) -> None:
        self.node.entity(Purse, to).cast(Purse.credit, cents)

    def post(self, to: str, cents: int) -> None:
        self.node.entity(Purse, to).after_save(Purse.credit_slowly, cents)

    async def credit_slowly(self, cents: int) -> None:
        await quorate.core.sleep(self.node.lowlevel.runtime.clock, 1)
        self.credit(cents)

    def read(self) -> int:
        return self.state.cents

    async def hang(self) -> None:
        await quorate.core.sleep(self.node.lowlevel.runtime.clock, 100)


def trial_of(body):
    async def run(given):
        await body(given["sim"], given["sim"].node("n1"))

    with quiet():
        return try_seed(Scenario("test_payments", run, RunSpec(nodes=3, time_s=2, plan=()), [Purse]), 1)


def failed_trial():
    async def body(sim, node):
        await sim.start("n1", node.entity(Purse, "zoe").call(Purse.read))
        await sim.start("n1", node.entity(Purse, "ada").call(Purse.pay, "bob", 5))
        with pytest.raises(quorate.RemoteError):
            await sim.start("n1", node.entity(Purse, "ada").call(Purse.pay, "eve", 7))
        cents = await sim.start("n1", node.entity(Purse, "ada").call(Purse.read))
        assert cents == 95, f"ada has {cents}"

    return trial_of(body)


def test_the_report_shows_where_the_money_was_lost():
    record = failed_trial().record
    assert [(one.title, one.reason) for one in record.stories] == [
        ("Purse 'ada'", "the failure names it"),
        ("Purse 'eve'", "it has had a failure"),
        ("Purse 'bob'", "it deals with an object that the failure names"),
        ("Purse 'zoe'", ""),
    ]
    assert [line.text.partition(" at ")[0] for line in record.stories[0].lines if line.message == 2] == [
        "call pay('eve', 7)",
        "saves cents = 88",
        "calls credit(7) of Purse 'eve'",
        "its call of credit raises ValueError('<b>frozen')",
        "raises ValueError('<b>frozen')",
    ]
    assert "saves cents = 88" in render(record) and "<b>frozen" not in render(record)
    assert parse_kept(kept(record)).stories == record.stories


def unfolded(record):
    return re.findall(r'<details class="story" open><summary><b>(.*?)</b>', html.unescape(render(record)))


def test_the_relevant_stories_come_first_and_are_unfolded():
    async def body(sim, node):
        for key in (7, 8, "bob", "cyd", "dan"):
            await sim.start("n1", node.entity(Purse, key).call(Purse.read))
        node.entity(Purse, "hal").cast(Purse.hang)
        await sim.start("n1", node.entity(Purse, "ada").call(Purse.pay, "bob", 5))
        with pytest.raises(quorate.RemoteError):
            await sim.start("n1", node.entity(Purse, "zoe").call(Purse.pay, "eve", 7))
        raise AssertionError("ada and Purse 7 have 8 cents")

    record = trial_of(body).record
    relevant = ["Purse 'ada'", "Purse 7", "Purse 'hal'", "Purse 'zoe'", "Purse 'eve'"]
    assert unfolded(record) == relevant == [one.title for one in record.stories[:5]]


def test_the_first_story_is_unfolded_if_none_is_relevant():
    async def body(sim, node):
        for key in ("ada", "bob"):
            await sim.start("n1", node.entity(Purse, key).call(Purse.read))
        raise KeyError

    assert unfolded(trial_of(body).record) == ["Purse 'bob'"]


def trial_with_repeats():
    async def body(sim, node):
        for to in ("bob", "cyd", "dan", "eve"):
            await sim.start("n1", node.entity(Purse, "ada").call(Purse.post, to, 5))
        await sim.run_for(0.5)
        for pair in combinations(sim.names, 2):
            sim.reset(*pair)
        await sim.run_for(10)
        raise AssertionError("bob, cyd or dan")

    return trial_of(body)


def test_a_message_of_an_outbox_that_is_delivered_again_is_marked_as_a_repeat():
    stories = trial_with_repeats().record.stories
    repeats = [[line for line in one.lines if line.kind == "repeat"] for one in stories]
    assert any(repeats)
    assert [sum(line.kind == "message" for line in one.lines) for one in stories[:3]] == [1, 1, 1]
    for begins, ends in filter(None, repeats):
        assert "credit_slowly(5) from the outbox" in begins.text and begins.timing.endswith("a repeat")
        assert ends.text.startswith("is a repeat, so it does not run again; as before, it ")
        assert not (begins.failed or ends.failed)


def test_a_message_that_a_death_has_cut_off_is_marked():
    async def body(sim, node):
        node.entity(Purse, "ada").cast(Purse.hang)
        await sim.run_for(1)
        for name in sim.names:
            sim.kill(name)
        raise KeyError

    (story,) = trial_of(body).record.stories
    hang, death = story.lines[-2:]
    assert (hang.text, hang.failed, death.text) == ("cast hang()", True, "its node is killed")
    assert hang.timing.endswith("never ended")


def test_a_cast_that_its_receiver_has_not_handled_is_marked():
    async def body(sim, node):
        for cents in (1, 2, 3):
            await sim.start("n1", node.entity(Purse, "ada").call(Purse.tip, "bob", cents))
            await sim.run_for(1)
            if cents == 2:
                node.entity(Purse, "bob").cast(Purse.hang)
        raise KeyError("ada")

    casts = [line for line in trial_of(body).record.stories[0].lines if line.kind == "cast"]
    assert [(line.failed, line.timing) for line in casts] == [
        (False, ""),
        (False, ""),
        (True, "never handled"),
    ]


def test_a_valid_run_keeps_no_stories():
    async def body(sim, node):
        await sim.start("n1", node.entity(Purse, "ada").call(Purse.read))

    assert trial_of(body).record.stories == ()


@pytest.mark.long
@pytest.mark.nightly
@pytest.mark.parametrize("workload", ["bank", "streams"])
def test_a_seed_runs_the_same_with_and_without_stories(workload, monkeypatch):
    def hash_of(*, explains):
        monkeypatch.setattr(Body, "explains", explains)
        summary = run_one(replace(RunSpec(), workload=workload, seed=3, nodes=3, time_s=4)).summary
        return summary.trace_hash, summary.outcome, summary.faults

    with quiet():
        assert hash_of(explains=True) == hash_of(explains=False)
