"""A warning that a correct program can get is shown to its test, and does not fail it."""

import asyncio
from dataclasses import dataclass

import pytest

import quorate
from quorate.jepsen_like import SimulationError


@dataclass
class Count:
    runs: int = 0


class Advised(quorate.Durable[Count]):
    def begin(self) -> None:
        quorate.Ref.of(self).after_save(Advised.poll)
        self.set_reminder(self.poll, after_s=5)
        self.set_reminder(self.decline, after_s=10)

    def plan_to_decline(self) -> None:
        self.set_reminder(self.decline, after_s=1)

    @quorate.reentrant
    async def poll(self) -> None:
        await asyncio.sleep(3)
        async with quorate.transaction():
            self.state.runs += 1

    @quorate.raises(LookupError)
    def decline(self) -> None:
        raise LookupError

    def fail(self) -> None:
        raise OSError("a real problem")


def decline_a_reminder(box):
    box.entity(Advised, 1).call(Advised.plan_to_decline)
    box.advance(2)


def test_a_notice_is_logged_and_fails_no_test(caplog):
    with quorate.Sandbox(Advised) as box:
        decline_a_reminder(box)
    assert [one.levelname for one in caplog.records if "[notice]" in one.getMessage()] == ["WARNING"]


def test_advice_about_deliveries_fails_no_test_even_as_a_summary(caplog):
    with quorate.Sandbox(Advised) as box:
        for key in "ab":
            box.entity(Advised, key * 200).call(Advised.begin)
        box.advance(15)
    assert all(words in caplog.text for words in ("PartlyDone", "holds up", "not repeated", "like this"))


def test_advice_is_no_problem_unless_the_test_asks_for_it():
    with quorate.Sandbox(Advised) as box:
        box.entity(Advised, 1).call(Advised.begin)
        box.advance(4)
        assert box.problems() == []
        assert "PartlyDone" in box.problems(advice=True)[0] and not box.problems(advice=True)


def test_a_test_can_fetch_a_notice():
    with quorate.Sandbox(Advised) as box:
        decline_a_reminder(box)
        assert "is not repeated" in box.problems()[0] and not box.problems()


def test_advice_hides_no_problem():
    with pytest.raises(SimulationError, match="a real problem"), quorate.Sandbox(Advised) as box:
        decline_a_reminder(box)
        box.entity(Advised, 1).cast(Advised.fail)
