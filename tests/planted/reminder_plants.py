"""Bugs in the reminders, a context manager each, and for each a probe that returns whether the library is right."""

from unittest.mock import patch

from quorate.registry import Durable
from quorate.registry.due.times import Times


def reminder_without_a_hint():
    """When an object works out its next time, it leaves its reminders out."""
    return patch.object(Times, "earliest", lambda _: None)


def an_entity_is_started_for_its_reminder():
    from quorate.jepsen_like import simulate
    from tests.registry.states.support import Database, cluster, find, kill_owner

    class Alarm(Durable):
        async def set(self):
            await self.set_reminder(self.ring, after_s=2)

        def ring(self):
            rung.append(self.name)

    async def main():
        async with cluster(Alarm, states=Database()) as sim:
            await (await find(sim, Alarm, entity=True)).call(Alarm.set)
            await kill_owner(sim)

    rung = []
    simulate(main)
    return rung == ["x"]
