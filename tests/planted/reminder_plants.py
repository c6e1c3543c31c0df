"""Bugs in the reminders, a context manager each, and for each a probe that returns whether the library is right."""

from unittest.mock import patch

from quorate.durable import Durable
from quorate.durable.reminders.times import Times
from quorate.durable.stores.hints import DUE, Front
from quorate.registry.records.hint import IMMEDIATELY, Hint
from quorate.registry.singletons.partitions import partition_machine
from tests.models import Nothing


def reminder_without_a_hint():
    """When an object works out its next time, it leaves its reminders out."""
    return patch.object(Times, "earliest", lambda _: None)


def release_without_a_hint():
    """The spec of a released partition does not say when to start it."""
    encode = partition_machine.encode_released
    return patch.object(
        partition_machine, "encode_released", lambda codec, spec, _, *more: encode(codec, spec, b"", *more)
    )


def front_without_reminders():
    """The front gets only the hints of outboxes. The states still have their times."""
    before = Front.before

    def is_later(changes):
        return changes.get(DUE) and Hint.decode(changes[DUE]).at != IMMEDIATELY

    def without(self, states):
        return before(self, {key: changes for key, changes in states.items() if not is_later(changes)})

    return patch.object(Front, "before", without)


def a_released_partition_is_started_for_its_reminder():
    return an_entity_is_started_for_its_reminder(released=True)


def an_entity_is_started_for_its_reminder(released=False):
    from quorate.jepsen_like import simulate
    from tests.quorate.durable.stores.support import Database, cluster, find, kill_owner

    class Alarm(Durable[Nothing]):
        idle_after_s = 1

        async def set(self):
            await self.set_reminder(self.ring, after_s=12 if released else 2)
            await self.set_reminder(self.earlier, after_s=0)

        def earlier(self):
            """After it, the object works out its next time."""

        def ring(self):
            rung.append(self.name)

    async def main():
        async with cluster(Alarm, states=Database()) as sim:
            await (await find(sim, Alarm, entity=True)).call(Alarm.set)
            await sim.run_for(0.3)
            await (sim.run_for(13) if released else kill_owner(sim))

    rung = []
    simulate(main)
    return rung == ["x"]
