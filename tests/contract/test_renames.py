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


def hints(caplog):
    """The warnings about the entities' class."""
    return [line for line in caplog.messages if "formerly=" in line and "starts empty" in line]


async def restart(stage, *nodes):
    for node in nodes:
        await stage.sim.stop(node)
        stage.export(nodes=[node])
        await stage.start(node)


def entities(stage):
    return [one for one in stage.subjects if one.kind == "entity"]


@pytest.mark.long
@pytest.mark.slow
@on_stage(DurableProbe)
async def test_a_rename_without_formerly_is_warned_of_once_by_each_node(stage, caplog):
    await stage.tell("save", "old")
    rename(stage)
    await deploy(stage)
    assert not hints(caplog)
    await stage.tell("save", "new", subjects=entities(stage))
    await stage.sim.run_for(1)
    assert len(hints(caplog)) == 3
    for words in ("shop.new/entity/DurableProbe", "name='shop.entity/DurableProbe'"):
        assert words in hints(caplog)[0]
    await stage.sim.run_for(60)
    await deploy(stage)
    await stage.tell("save", "later", subjects=entities(stage))
    await stage.sim.run_for(60)
    assert len(hints(caplog)) == 3


@pytest.mark.long
@pytest.mark.slow
@on_stage(DurableProbe)
async def test_a_rename_in_a_rolling_deploy_is_warned_of_when_the_old_class_stays_away(stage, caplog):
    await stage.tell("save", "old")
    rename(stage)
    await restart(stage, SECOND)
    await stage.call(*entities(stage), "save", "new", via=SECOND)
    await stage.sim.stop(FIRST)  # the only node with the old class comes back
    await stage.sim.run_for(10)
    await stage.start(FIRST)
    await stage.sim.run_for(60)
    assert not hints(caplog)
    await stage.sim.stop(FIRST)
    await stage.sim.run_for(60)
    assert len(hints(caplog)) == 1


@pytest.mark.long
@pytest.mark.slow
@on_stage(DurableProbe)
async def test_a_rename_with_formerly_is_not_warned_of(stage, caplog):
    await stage.tell("save", "old")
    for formerly in (rename(stage), None):
        await deploy(stage, formerly)
        await stage.tell("save", "new", subjects=entities(stage))
        await stage.sim.run_for(60)
    assert not hints(caplog)
