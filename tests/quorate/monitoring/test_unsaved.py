"""The metrics and the page show unsaved changes, and warn only of those that are late or acknowledged."""

import asyncio
from dataclasses import asdict

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate.dashboard.alarms import OVERDUE_S
from quorate.metrics import NodeCollector
from quorate.operations import reports
from tests.quorate.dashboard.support import VIEWER, Operator, operating

pytestmark = pytest.mark.long


class Account(quorate.Singleton[int], name="Account"):
    """It saves before it replies."""

    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def add(self):
        self.count += 1


class Votes(Account, name="Votes"):
    def reconcile(self, parked):
        self.count += parked.state - (parked.base or 0)


class Scores(Votes, name="Scores"):
    copy_every_s = 100


class Stuck(Votes, name="Stuck"):
    copy_every_s = 10

    async def hang(self):
        await asyncio.Event().wait()


async def gauges(sim, *names):
    async def scrape():
        families = NodeCollector(sim.node("c"), CollectorRegistry()).collect()
        values = {one.name: one.value for family in families for one in family.samples}
        return [values[f"quorate_{name}"] for name in names]

    return await sim.start("c", scrape())


async def ages(sim):
    return await gauges(sim, "oldest_unsaved_seconds", "save_overdue_seconds")


async def changed_on_c(sim, operator, kind):
    ref = await operator.start("one", kind, on="c")
    await sim.start(VIEWER, ref.call(kind.add))
    return ref


async def cast(sim, ref, method):
    async def send():
        ref.cast(method)

    await sim.start("c", send())


async def row_of_c(sim, operator):
    (row,) = [one for one in (await operator.data("nodes"))["rows"] if one["node"] == sim.full("c")]
    return row


@operating(Votes)
async def test_a_change_ages_until_it_is_saved(sim, operator):
    assert await ages(sim) == [0, 0]
    await changed_on_c(sim, operator, Votes)
    await sim.run_for(3)
    assert await ages(sim) == [pytest.approx(3, abs=0.2), 0]
    await sim.run_for(3)
    assert await ages(sim) == [0, 0]


@operating(Scores)
async def test_a_change_is_not_overdue_within_copy_every_s(sim, operator):
    await changed_on_c(sim, operator, Scores)
    await sim.run_for(90)
    assert await ages(sim) == [pytest.approx(90, abs=0.2), 0]
    row = await row_of_c(sim, operator)
    assert row["oldest_unsaved_s"] > OVERDUE_S and row["alarms"] == []
    await sim.run_for(15)
    assert await ages(sim) == [0, 0]


@operating(Stuck)
async def test_an_overdue_save_is_red_and_in_the_sentence(sim, operator):
    await changed_on_c(sim, operator, Stuck)
    await cast(sim, await sim.start("c", sim.node("c").singleton(quorate.Name(Stuck, "one"))), Stuck.hang)
    await sim.run_for(75)
    assert await ages(sim) == pytest.approx([75, 65], abs=0.5)
    assert (await row_of_c(sim, operator))["alarms"] == ["oldest_unsaved_s"]
    assert "overdue saves on c" in await operator.says()


def test_the_age_on_a_node_of_0_7_0_is_unknown(monkeypatch):
    def as_in_0_7_0(vitals):
        new = ("oldest_unsaved_s", "save_overdue_s")
        return {field: value for field, value in asdict(vitals).items() if field not in new}

    @operating()
    async def story(sim, operator):
        assert (await row_of_c(sim, operator))["oldest_unsaved_s"] == 0
        monkeypatch.setattr(reports, "asdict", as_in_0_7_0)
        await sim.run_for(reports.VITALS_S)
        row = await row_of_c(sim, operator)
        assert row["oldest_unsaved_s"] is None and row["alarms"] == []

    story()


@pytest.mark.parametrize(("kind", "is_at_risk"), [(Account, False), (Votes, True)])
def test_only_a_parked_state_with_acknowledged_changes_is_counted_and_a_warning(kind, is_at_risk):
    @operating(kind)
    async def story(sim, operator):
        await changed_on_c(sim, operator, kind)
        ref = await sim.start("c", sim.node("c").singleton(quorate.Name(kind, "one")))
        opened = (await operator.row("one"))["id"]
        sim.isolate("c")
        await cast(sim, ref, kind.add)
        await sim.run_for(20)
        assert sim.node("c").singletons.parked() == 1
        assert await gauges(sim, "states_parked") == [is_at_risk]
        inside = Operator(sim, seed="c", viewer="c")
        (state,) = (await inside.data("singletons", open=opened))["parked"]["waiting"]
        assert state["level"] == ("warning" if is_at_risk else "plain")
        outside = (await operator.data("singletons", open=opened))["parked"]["waiting"]
        assert [one["text"] for one in outside] == ["a state may be parked on c"] * is_at_risk

    story()
