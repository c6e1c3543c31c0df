"""A `Durable` that becomes a `Singleton` keeps its reminders."""

import pytest

from quorate import Durable, Name, Ref, Singleton
from quorate.jepsen_like import simulate
from tests.models import Nothing

from .support import deploy, seen
from .test_hints import Batching, alone
from .test_reminder_rows import rows_in

pytestmark = pytest.mark.parametrize("form", ["entity", "singleton", "partitioned"])


class Methods:
    idle_after_s = 1.0

    async def set(self, name):
        await self.set_reminder(self.ring, name, after_s=5, name=name)

    async def cancel(self, name):
        await self.cancel_reminder(name)

    def ring(self, name):
        seen.rang.append(name)

    def send(self):
        Ref.of(self).after_save(Methods.fail)

    def fail(self):
        raise OSError


def run(form, before, after=()):
    class Stored(Methods, Durable[Nothing], name="bell"):
        partitioned = form == "partitioned"

    class Unstored(Methods, Singleton[None], name="bell"):
        partitioned = form == "partitioned"

    async def main():
        async with alone(database) as sim:
            for kind, calls in ((Stored, before), (Unstored, after)):
                await deploy(sim, kind)
                node = sim.node("n1")
                for call in calls:
                    ref = (
                        node.entity(kind, "x") if form == "entity" else await node.singleton(Name(kind, "x"))
                    )
                    await ref.call(*call)
                assert kind is Unstored or rows_in(database)
            await sim.run_for(15)
        assert not rows_in(database) and not database.missing

    database = Batching()
    simulate(main)


def test_they_are_delivered_once_without_a_call(form, caplog):
    run(form, [(Methods.set, "a")])
    assert seen.rang == ["a"] and "Durable" not in caplog.text


def test_its_first_message_can_cancel_one(form):
    run(form, [(Methods.set, "a"), (Methods.set, "b")], [(Methods.cancel, "a")])
    assert seen.rang == ["b"]


def test_its_unsent_messages_get_a_warning(form, caplog):
    run(form, [(Methods.set, "a"), (Methods.send,)])
    assert seen.rang == ["a"] and caplog.text.count("until the class is a Durable again") == 1
