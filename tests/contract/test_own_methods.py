"""A class may give its own meaning to a name that `Singleton` has too. Callers get its method, and the library never calls it."""

from .probes import DurableProbe, Probe
from .stage import SECOND, on_stage


class Own(Probe):
    async def run(self, task):
        await self.save(f"run {task}")
        return task

    async def retire(self, employee="nobody"):
        await self.save(f"retire {employee}")
        return employee

    async def set_reminder(self, text):
        await self.save(f"remind {text}")
        return text


class DurableOwn(Own, DurableProbe):
    pass


@on_stage(Own, DurableOwn)
async def test_methods_named_run_retire_and_set_reminder_are_ordinary_ones(stage):
    for method in ("run", "retire", "set_reminder"):
        assert await stage.ask(method, "x") == stage.all_are("x")
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    assert await stage.ask("read") == stage.all_are(["run x", "retire x", "remind x"])
    assert stage.seen(lambda key: len(stage.world.tries[key])) == stage.all_are(2)
