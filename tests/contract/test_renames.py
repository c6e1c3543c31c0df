"""A class that was renamed with `formerly` keeps its states through later deploys."""

import pytest

from .probes import DurableProbe, Probe
from .stage import CLIENT, FIRST, SECOND, on_stage


def rename(stage):
    """Give the subjects new classes. Returns their former names by key."""
    formerly = {one.key: [f"shop.{one.cls.__qualname__}"] for one in stage.subjects}
    for one in stage.subjects:
        one.cls = type("New", (one.cls,), {"__module__": "shop", "__qualname__": f"new/{one.key}"})
    return formerly


async def deploy(stage, formerly=None):
    """Restart all nodes, so that only the store remembers earlier names."""
    for node in (FIRST, SECOND, CLIENT):
        await stage.sim.stop(node)
    stage.export(formerly, nodes=(CLIENT, FIRST, SECOND))
    await stage.start(CLIENT, FIRST, SECOND)


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe, DurableProbe)
async def test_a_rename_can_be_rolled_back_and_made_again(stage):
    old = [one.cls for one in stage.subjects]
    await stage.tell("save", "old")
    await deploy(stage, rename(stage))
    await stage.tell("save", "new")
    for one, cls in zip(stage.subjects, old, strict=True):
        one.cls = cls
    await deploy(stage)
    await stage.tell("save", "back")
    await deploy(stage, rename(stage))
    assert await stage.ask("read") == stage.all_are(["old", "new", "back"])


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe, DurableProbe)
async def test_formerly_is_needed_only_once(stage):
    await stage.tell("save", "old")
    formerly = rename(stage)
    await deploy(stage, formerly)
    await stage.tell("save", "new")
    await deploy(stage)
    words = ["old", "new"]
    assert await stage.ask("read") == stage.all_are(words)
    await deploy(stage, formerly)
    assert await stage.ask("read") == stage.all_are(words)
