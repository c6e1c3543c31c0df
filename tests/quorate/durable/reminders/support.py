"""One class with reminders, with and without a model."""

import asyncio
from dataclasses import dataclass, field

from quorate import Durable, Singleton, commit, raises


@dataclass
class Notes:
    notes: list[str] = field(default_factory=list)


@dataclass
class Seen:
    """What has happened outside of the states. The next `failures` deliveries raise."""

    rang: list = field(default_factory=list)
    starts: list = field(default_factory=list)
    failures: int = 0


seen = Seen()


class Bell(Durable[Notes], name="bell"):
    idle_after_s = 1.0

    def take_over(self, state):
        seen.starts.append(self.name)

    def set(self, method, /, *args, **when):
        self.set_reminder(getattr(self, method), *args, **when)

    def cancel(self, name):
        return self.cancel_reminder(name)

    @raises(LookupError)
    async def change_and_fail(self, declared):
        await self.cancel_reminder("kept")
        await self.set_reminder(self.ring, "undone", after_s=0)
        assert list(await self.list_reminders()) == ["ring"]
        raise LookupError if declared else ValueError

    async def look(self):
        return self.state.notes, sorted(await self.list_reminders())

    def ring(self, note):
        self.state.notes.append(note)
        seen.rang.append(note)
        if seen.failures:
            seen.failures -= 1
            raise ValueError("as asked")

    async def ring_slowly(self, seconds):
        self.ring("slow")
        await asyncio.sleep(seconds if len(seen.rang) == 1 else 0)

    async def cancel_commit_and_ring(self):
        self.cancel_reminder(self.cancel_commit_and_ring)
        await commit()
        self.ring("owed")

    def snooze(self, times):
        self.ring(str(times))
        if times:
            self.set_reminder(self.snooze, times - 1, after_s=3)

    async def end_object(self):
        self.ring("poison")
        self.node.exit(self.pid, "kill")
        await asyncio.sleep(1)

    async def finish(self):
        await self.retire()


class PartitionedBell(Bell, name="partitioned bell"):
    partitioned = True


class PlainBell(Singleton[None], name="bell"):
    """It has its reminders in the coordination store."""

    idle_after_s = 1.0

    async def set(self, method, /, *args, **when):
        await self.set_reminder(getattr(self, method), *args, **when)

    async def cancel(self, name):
        await self.cancel_reminder(name)

    def ring(self, note):
        seen.rang.append(note)


async def deploy(sim, kind):
    """Restart a cluster of one node."""
    await sim.stop("n1")
    sim.configure("n1", exports=[kind])
    sim.restart("n1")
    await sim.up("n1")
