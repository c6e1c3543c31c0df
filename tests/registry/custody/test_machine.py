"""The custody of parked states, under any order of events.

`World` checks at each event that no change counts twice, that no confirmed checkpoint is lost, and that a state is deleted only after it
was taken in. States that overlap need a dozen particular events, which chance rarely finds. So most runs are variations of `STORIES`.
They are longer than those of `tests/explore/custody_world.py`, which tries every order.
"""

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate.registry.records.singleton_records import History, Missing
from quorate.registry.routing.messages import ParkedStateOffer
from quorate.registry.singletons.custody.machine import Custody
from quorate.registry.singletons.shards.reconciliation import NOT_KNOWN, Merge
from tests.registry.custody.model import HOST, NODES, NONE, World

LEFT_ON_A = "acquire a, use, cut_off"
ALSO_ON_B = (
    f"{LEFT_ON_A}, acquire b a, use, cut_off"  # b began with the state of a, and could not record that
)
MERGES_A = "look a, wait, look a, merge"

# In each, the singleton has all changes in the end.
STORIES = {
    "two_owners_take_one_state": f"{ALSO_ON_B}, acquire c, use, {MERGES_A}, look b, merge saves",
    "an_offer_is_repeated": f"{LEFT_ON_A}, acquire b, use, look a, again 1, merge, again 1, merge, move c, again 1",
    "a_checkpoint_in_doubt_has_landed": "acquire a, use, checkpoint, write landed, use, cut_off, acquire b, use",
    "a_checkpoint_in_doubt_is_lost": "acquire a, use, checkpoint, write lost, use, cut_off, acquire b, use",
    "a_later_owner_has_saved": f"{LEFT_ON_A}, acquire b, use, checkpoint, write, kill, acquire c a, look a",
    "a_merge_overtakes_a_checkpoint": f"{LEFT_ON_A}, acquire b, use, checkpoint, look a, merge, write, cut_off",
    "a_large_state_moves": "acquire a, use large, move b, look a, sync, flush, look a, call_off renewed, kill",
    "a_checkpoint_follows_a_large_state": "acquire a, use large, move b, sync, checkpoint, write, write landed, kill",
    "a_disk_is_full": "acquire a, use large, move b, crash full, look a, acquire b, kill",
    "the_merge_of_the_common_state_fails": f"{ALSO_ON_B}, acquire c, use, look a, wait, look a, look b, merge fails, merge",
    "the_lease_ends_before_the_common_state_is_merged": (
        f"{LEFT_ON_A}, acquire b a, cut_off, acquire c, use, look a, wait, look a, look b, cut_off"
    ),
    "the_common_state_is_large_and_on_a_third_node": (
        "acquire b, use large, cut_off, acquire a b, cut_off, acquire b, sync, flush, look a, cut_off, acquire a, look a"
    ),
    "two_merges_overlap": f"{ALSO_ON_B}, acquire c, use, look a, wait, look a, look b, merge, merge",
    "an_unused_owner_needs_no_base": f"{ALSO_ON_B}, acquire c, expire a, move a, look b",
    "the_common_state_has_expired": f"{ALSO_ON_B}, acquire c, use, expire a, flush, look b, merge",
    "the_common_state_has_expired_under_another_owner": f"{ALSO_ON_B}, acquire c, use, expire a, move a, look b",
}
# In each, the base of a state is unknown.
OVERLAPS = {
    "the_common_state_is_on_a_third_node": (
        f"{ALSO_ON_B}, acquire c, use, {MERGES_A}, flush, look b, merge, cut_off, acquire a, look b, wait, look b, merge"
    ),
    "a_checkpoint_lacks_the_merge": (
        f"{LEFT_ON_A}, acquire b, use, checkpoint, look a, merge, write, cut_off, acquire c, {MERGES_A}"
    ),
}


def one_of(*events: str) -> st.SearchStrategy[str]:
    """`@` stands for any node."""
    return st.sampled_from([event.replace("@", node) for event in events for node in NODES])


def then_acquired(*ends: str) -> st.SearchStrategy[str]:
    return st.builds("{}, {} {}".format, one_of(*ends), one_of("acquire @"), one_of("", "@", NODES))


WITHOUT_USE = st.one_of(
    one_of("write", "write landed", "write lost", "write late", "land", "flush", "sync", "wait", "report @"),
    one_of("look @", "look @ stale", "look @, wait, look @, merge", "again 1", "again 2", "again 3"),
    one_of("move @", "move @ killed", "move @ cut_off", "call_off", "call_off renewed"),
    then_acquired("cut_off", "cut_off, pass_on @", "crash", "crash full", "kill", "stop", "call_off unheard"),
)
EVENTS = st.one_of(
    WITHOUT_USE,
    one_of("use", "use large", "checkpoint", "use, checkpoint, write"),
    one_of("merge", "merge saves", "merge fails", "expire @"),
    then_acquired("use, cut_off", "use, cut_off interrupted"),
)


@st.composite
def variations(draw: st.DrawFn) -> list[str]:
    steps = draw(st.sampled_from([*STORIES.values(), *OVERLAPS.values()])).split(", ")
    for event in draw(st.lists(EVENTS, min_size=1, max_size=6)):
        at = draw(st.integers(1, len(steps)))
        steps[at : at + draw(st.booleans())] = [event]
    return steps


def lacking_after(world: World, *steps: str) -> set[int]:
    """The changes that the singleton does not have when all faults have ended."""
    world.play(", ".join(steps))
    world.heal()
    return world.lacking()


@pytest.mark.parametrize("story", STORIES)
def test_each_change_counts_once(story: str) -> None:
    assert not lacking_after(World(), STORIES[story])


@pytest.mark.parametrize("story", OVERLAPS)
def test_a_state_without_a_known_base_is_set_aside(story: str) -> None:
    assert lacking_after(world := World(), OVERLAPS[story]) <= world.aside
    assert world.aside


@pytest.mark.parametrize(("shared", "forgotten"), [(NOT_KNOWN, 0), (b"common", 1)])
def test_a_partition_needs_no_base(shared: bytes, forgotten: int) -> None:
    history = History(3, "c", (Missing(2, "b", 0, before=(1,)),), forgotten)
    offer = ParkedStateOffer(HOST, "b", 2, b"state", 0, None, None, (1,), shared)
    custody = Custody(NONE, parks=True, reconciles=True, alone=False)
    assert custody.offered(offer, history, 0.0, NODES, used=True) == Merge(None)


@pytest.mark.parametrize("end", ["move c", "stop"])
def test_an_unused_owner_leaves_no_checkpoint_while_a_state_is_missing(end: str) -> None:
    assert not lacking_after(World(reconciles=False), LEFT_ON_A, "acquire b", end)


@pytest.mark.long
@settings(max_examples=600)
@given(variations() | st.lists(EVENTS, min_size=10, max_size=30), st.sampled_from([True, True, False]))
def test_a_change_counts_once_unless_it_is_set_aside_or_its_owner_crashes(
    steps: list[str], reconciles: bool
) -> None:
    world = World(reconciles=reconciles)
    lacking = lacking_after(world, "acquire a", *steps)
    assert lacking <= world.aside | world.crashed


@pytest.mark.long
@settings(max_examples=200)
@given(one_of("", "use, checkpoint, write"), one_of("use", "use large"), st.lists(WITHOUT_USE, max_size=10))
def test_an_unused_owner_never_replaces_a_missing_state(before: str, use: str, steps: list[str]) -> None:
    """Without `reconcile`, the state survives only if an owner begins with it."""
    assert not lacking_after(World(reconciles=False), "acquire a", before, use, "cut_off, acquire b", *steps)
