"""Where the three kinds of object differ.

| | singleton | partitioned singleton | entity |
|---|---|---|---|
| runs | always | always | for a message or a reminder, until it is idle |
| a crash | it starts again, with a higher fence | it starts again in place | the next message starts it |
| a failed start | other nodes try | again in place, after 0.1 to 30 s | its callers fail immediately |
| a call outlasts a move's deadline | the move is called off, unless the node stops | the call is aborted | the same |
| what goes with a move | the copy of its state | the same, up to 1 MiB | the same, up to 1 MiB |
| a parked state arrives | it is adopted if the object is unused, else reconciled | the same | the same |
| `retire` | the name ends | the name ends | the next message starts a new one |

For each kind, a fence never falls: `on_stage` checks that at the end of each test.
"""

import asyncio
from dataclasses import replace
from itertools import count, pairwise

import pytest

import quorate

from .probes import DurableProbe, Probe, Reconciles
from .stage import CLIENT, FIRST, KINDS, SECOND, on_stage

IDLE_S = 0.5
DEADLINE_S = 30  # of a move


class Terminates(Reconciles):
    def terminate(self, reason):
        self.world.terminated.add(self.name)


def nodes_of(stage):
    """By key: the nodes of all starts so far."""
    return stage.seen(lambda key: [start.node for start in stage.world.tries[key]])


def of_kind(stage, kind):
    return [one for one in stage.subjects if one.kind == kind]


async def neighbours_of(stage):
    """For each subject that lives in a partition, start another one there, with its own key as its state."""

    def neighbour(one):
        partition = stage.singletons.partition_of(one.cls, one.key)
        keys = (f"{one.key}/{n}" for n in count())
        return replace(
            one, key=next(k for k in keys if stage.singletons.partition_of(one.cls, k) == partition)
        )

    pairs = [(one, neighbour(one)) for one in stage.subjects if one.kind != "singleton"]
    await stage.each(lambda pair: stage.call(pair[1], "note", pair[1].key[-20:]), pairs)
    for pair in pairs:
        if pair[0].kind == "partitioned":
            assert len({stage.singletons.status_of(one.key).partition for one in pair}) == 1
    return [other for _, other in pairs]


async def assert_kept(stage, neighbours, nodes):
    """The neighbours have their states, and have started only on these nodes."""
    assert await stage.ask("read", subjects=neighbours) == {one.key: [one.key[-20:]] for one in neighbours}
    for one in neighbours:
        assert [start.node for start in stage.world.tries[one.key]] == nodes, one.key


# -- keys that run ---------------------------------------------------------------------------------------------------


@on_stage(Probe, Terminates, DurableProbe, idle_after_s=IDLE_S)
async def test_singletons_always_run_and_entities_from_a_message_until_they_are_idle(stage):
    assert nodes_of(stage) == stage.by_kind(singleton=[FIRST], partitioned=[FIRST], entity=[])
    await stage.tell("note", "a")
    await stage.sim.run_for(4 * IDLE_S)
    assert stage.world.terminated == {"entity/Terminates"}
    assert await stage.ask("read") == stage.all_are(["a"])
    assert nodes_of(stage) == stage.by_kind(singleton=[FIRST], partitioned=[FIRST], entity=[FIRST, FIRST])


@on_stage(Probe, DurableProbe)
async def test_the_next_owner_starts_singletons_unasked_and_entities_for_a_reminder(stage):
    await stage.tell("ring_in", 8)
    stage.sim.kill(FIRST)
    await stage.sim.run_for(7)
    moved = [FIRST, SECOND]
    assert nodes_of(stage) == stage.by_kind(singleton=moved, partitioned=moved, entity=[FIRST])
    await stage.sim.run_for(2)
    assert nodes_of(stage) == stage.all_are(moved)
    assert stage.seen(lambda key: len(stage.world.rings[key])) == stage.all_are(1)
    assert all(first.fence < second.fence for first, second in stage.world.tries.values())


# -- a crash ---------------------------------------------------------------------------------------------------------


@on_stage(Probe, Reconciles, DurableProbe)
async def test_after_a_crash_singletons_start_again_and_entities_wait_for_a_message(stage):
    neighbours = await neighbours_of(stage)
    await stage.tell("save", "a")
    await stage.tell("note", "b")
    assert await stage.ask("fail") == stage.seen(
        lambda key: quorate.CalleeExited if "Durable" in key else quorate.RemoteError
    )
    await stage.sim.run_for(2)
    again = [FIRST, FIRST]
    assert nodes_of(stage) == stage.by_kind(singleton=again, partitioned=again, entity=[FIRST])
    assert await stage.ask("read") == stage.all_are(["a", "b"])
    assert nodes_of(stage) == stage.all_are(again)
    for one in of_kind(stage, "singleton"):
        crashed, restarted = stage.world.tries[one.key]
        assert crashed.fence < restarted.fence
    await assert_kept(stage, neighbours, [FIRST])


# -- a failed start --------------------------------------------------------------------------------------------------


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe, DurableProbe)
async def test_after_a_failed_start_only_a_singleton_with_its_own_owner_tries_another_node(stage):
    world, sim = stage.world, stage.sim
    neighbours = await neighbours_of(stage)
    await stage.tell("save", "a")
    world.broken = FIRST
    await stage.ask("fail")
    world.tries.update(stage.seen(lambda key: []))

    for tries in (1, 2):
        began, entities = sim.now, of_kind(stage, "entity")
        assert set((await stage.ask("read", subjects=entities)).values()) == {quorate.DoesNotStart}
        assert sim.now - began < 0.1
        assert [len(world.tries[one.key]) for one in entities] == [tries, tries]

    refused = quorate.DoesNotStart
    assert await stage.ask("read") == stage.by_kind(singleton=["a"], partitioned=refused, entity=refused)
    await sim.run_for(85)
    nodes = stage.seen(lambda key: {start.node for start in world.tries[key]})
    assert nodes == stage.by_kind(singleton={FIRST, SECOND}, partitioned={FIRST}, entity={FIRST})
    assert [len(world.tries[one.key]) for one in entities] == [3, 3]
    for one in of_kind(stage, "partitioned"):
        delays_s = [later.at - earlier.at for earlier, later in pairwise(world.tries[one.key])]
        assert delays_s[0] < 1 and max(delays_s) == pytest.approx(30, abs=1)
        assert "the tool is missing" in str(stage.singletons.status_of(one.key))

    world.broken = None
    await sim.run_for(31)
    assert await stage.ask("read") == stage.all_are(["a"])
    await assert_kept(stage, neighbours, [FIRST])


# -- a call that outlasts the deadline of a move ---------------------------------------------------------------------


async def slow_calls(stage, takes_s):
    await stage.tell("save", "a")
    calls = asyncio.ensure_future(stage.ask("save_slowly", "slow", takes_s))
    await stage.sim.run_for(0.1)
    return calls


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe, DurableProbe)
async def test_a_move_waits_for_a_call_until_its_deadline(stage):
    calls = await slow_calls(stage, DEADLINE_S - 2)
    await stage.pin(SECOND)
    assert await calls == stage.all_are(None)
    await stage.until_on(SECOND)
    assert await stage.ask("read") == stage.all_are(["a", "slow"])


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe, DurableProbe)
async def test_a_longer_call_keeps_a_singleton_where_it_is_and_is_aborted_in_a_partition(stage):
    calls = await slow_calls(stage, 1.5 * DEADLINE_S)
    await stage.pin(SECOND)
    await stage.sim.run_for(1.4 * DEADLINE_S)
    owners = {one.key: stage.owner(one) for one in stage.subjects}
    assert owners == stage.by_kind(singleton=FIRST, partitioned=SECOND, entity=SECOND)
    aborted = quorate.CalleeExited
    assert await calls == stage.by_kind(singleton=None, partitioned=aborted, entity=aborted)
    await stage.until_on(SECOND)  # the move is tried again
    assert await stage.ask("read") == stage.by_kind(singleton=["a", "slow"], partitioned=["a"], entity=["a"])


@on_stage(Probe, DurableProbe)
async def test_a_node_that_stops_aborts_a_long_call_of_each_kind(stage):
    calls = await slow_calls(stage, 2 * DEADLINE_S)
    await stage.sim.stop(FIRST, drain_s=4)
    assert await calls == stage.all_are(quorate.CalleeExited)
    assert await stage.ask("read") == stage.all_are(["a"])


# -- what goes with a move -------------------------------------------------------------------------------------------


@on_stage(Probe, Reconciles, DurableProbe)
async def test_unsaved_states_go_with_a_move_each_to_its_key_and_are_then_durable(stage):
    neighbours = await neighbours_of(stage)
    await stage.tell("save", "a")
    await stage.tell("note", "b")
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    assert await stage.ask("read") == stage.all_are(["a", "b"])
    await assert_kept(stage, neighbours, [FIRST, SECOND])
    stage.sim.kill(SECOND)
    await stage.until_on(FIRST)
    assert await stage.ask("read") == stage.all_are(["a", "b"])
    await assert_kept(stage, neighbours, [FIRST, SECOND, FIRST])


@on_stage(Reconciles, copy_every_s=60)
async def test_a_state_too_large_for_a_checkpoint_moves_only_with_an_owner_of_its_own(stage):
    neighbours = await neighbours_of(stage)
    await stage.tell("save", "a")
    await stage.tell("note", "x" * 1_100_000)
    await stage.pin(SECOND)
    await stage.sim.run_for(10)
    owners = {one.key: stage.owner(one) for one in stage.subjects}
    assert owners == stage.by_kind(singleton=SECOND, partitioned=FIRST, entity=FIRST)
    assert await stage.ask("read") == stage.all_are(["a", "x" * 20])
    assert await stage.ask("read", subjects=neighbours) == {one.key: [one.key[-20:]] for one in neighbours}


class Stubborn(Probe):
    def hand_over(self):
        if "b" in self.words:
            self.fail()
        return self.words


class StubbornAndSeldom(Stubborn, Reconciles):
    copy_every_s = 60


@on_stage(Stubborn, StubbornAndSeldom)
async def test_if_hand_over_raises_the_next_owner_goes_on_from_the_last_copy(stage):
    await stage.tell("save", "a")
    assert await stage.ask("note", "b") == stage.seen(
        lambda key: None if "Seldom" in key else quorate.RemoteError
    )
    await stage.pin(SECOND)
    await stage.until_on(SECOND)
    assert await stage.ask("read") == stage.all_are(["a"])


# -- a parked state arrives ------------------------------------------------------------------------------------------


async def cut_off(stage):
    stage.sim.isolate(FIRST)
    await stage.until_on(SECOND)
    await stage.sim.run_for(1)


async def come_back(stage):
    stage.sim.heal()
    await stage.sim.run_for(8)


def assert_offered(stage, offer):
    """Each object that defines `reconcile` got exactly this."""
    assert stage.world.offered == {f"{kind}/Reconciles": [offer] for kind in KINDS}


@pytest.mark.long
@pytest.mark.slow
@on_stage(Probe, Reconciles, DurableProbe)
async def test_a_parked_state_is_adopted_if_nobody_has_used_the_object(stage):
    await stage.tell("save", "a")
    await stage.tell("note", "parked")
    await cut_off(stage)
    await come_back(stage)
    assert await stage.ask("read") == stage.all_are(["a", "parked"])
    assert not stage.world.offered


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    ("use", "words"), [(["read"], ["a"]), (["save", "b"], ["a", "b"])], ids=["read", "saved"]
)
@on_stage(Reconciles)
async def test_a_parked_state_does_not_replace_that_of_a_used_object(stage, use, words):
    await stage.tell("save", "a")
    await stage.tell("note", "parked")
    await cut_off(stage)
    await stage.tell(*use)
    await come_back(stage)
    assert await stage.ask("read") == stage.all_are(words)
    assert_offered(stage, (["a", "parked"], ["a"]))


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize(
    ("use", "words"), [(["read"], ["a"]), (["save", "b"], ["a", "b"])], ids=["read", "saved"]
)
@on_stage(Terminates, idle_after_s=6)
async def test_an_entity_counts_as_used_after_it_has_become_idle(stage, use, words):
    await stage.tell("save", "a")
    await stage.tell("note", "parked")
    await cut_off(stage)
    await stage.tell(*use)
    stage.world.terminated.clear()
    await stage.until(lambda: "entity/Terminates" in stage.world.terminated)
    await come_back(stage)
    assert await stage.ask("read") == stage.all_are(words)


@pytest.mark.long
@pytest.mark.slow
@pytest.mark.parametrize("event", ["cut", "stop"])
@on_stage(Probe, Reconciles, DurableProbe)
async def test_half_a_message_is_neither_adopted_nor_offered(stage, event):
    """Nobody uses the objects meanwhile, so a whole state would be adopted."""
    calls = await slow_calls(stage, 2 * DEADLINE_S)
    if event == "cut":
        await cut_off(stage)
    else:
        await stage.sim.stop(FIRST, drain_s=4)
        await stage.start(FIRST)
    await come_back(stage)
    assert None not in (await calls).values()
    assert await stage.ask("read") == stage.all_are(["a"])
    assert not stage.world.offered
    await stage.ask("fail")
    assert await stage.ask("read") == stage.all_are(["a"])


# -- retire ----------------------------------------------------------------------------------------------------------


@on_stage(Probe, DurableProbe)
async def test_retire_ends_the_name_of_a_singleton_and_only_the_state_of_an_entity(stage):
    neighbours = await neighbours_of(stage)
    refs = await stage.each(lambda one: stage.sim.start(CLIENT, stage.ref(one)))
    await stage.tell("save", "a")
    await stage.tell("ring_in", 3)
    await stage.tell("close")
    await stage.sim.run_for(2)
    assert nodes_of(stage) == stage.all_are([FIRST])
    for one, ref in zip(stage.subjects, refs, strict=True):
        call = stage.sim.start(CLIENT, ref.call(one.cls.read))
        if one.kind == "entity":
            assert await call == []
        else:
            with pytest.raises(quorate.NoProcess):
                await call
            assert stage.singletons.status_of(one.key) is None
    assert await stage.ask("read") == stage.all_are([])  # this asks for the names again
    await stage.sim.run_for(3)
    assert not stage.world.rings
    await assert_kept(stage, neighbours, [FIRST])
