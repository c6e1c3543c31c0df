"""The page shows what is parked where, since when, and its merge."""

import pytest

import quorate
from quorate.consensus import KeyValue
from quorate.core import pack
from quorate.dashboard.names import Names
from quorate.registry.singletons.shards.ledger import decoded, waits_since

from .support import VIEWER, Operator, operating

pytestmark = pytest.mark.long


class Views(quorate.Singleton[int], name="Views"):
    copy_every_s = 600  # so its changes stay unsaved
    merges = True

    def take_over(self, state):
        self.count = state or 0

    def hand_over(self):
        return self.count

    def reconcile(self, parked):
        if not Views.merges:
            raise OSError("no merge")
        self.count += parked.state - (parked.base or 0)

    def add(self):
        self.count += 1

    def leave(self):
        raise quorate.Exit("normal")


class Likes(Views, name="Likes"):
    partitioned = True


async def used_on_c(sim, operator):
    """An object of each kind, with an unsaved change."""
    node = sim.node(VIEWER)
    refs = [
        await operator.start("solo", Views),
        await operator.start("part", Likes),
        node.entity(Views, "ada"),
    ]
    await add(sim, refs)
    for name in ("solo", "part", node.singletons.partition_of(Views, "ada")):
        await sim.start(VIEWER, node.singletons.move(name, sim.full("c")))
    await add(sim, refs)
    return refs


async def add(sim, refs):
    for ref in refs:
        await sim.start(VIEWER, ref.within(60).call(Views.add))


async def cards(operator):
    found = []
    for view, name in (("singletons", "solo"), ("singletons", "part"), ("entities", "ada")):
        rows = (await operator.data(view, filter=name))["rows"]
        (row,) = [one for one in rows if not one.get("partition") or view == "entities"]
        found.append((await operator.data(view, open=row["id"]))["parked"])
    return found


def texts(rows):
    return [one["text"] for one in rows]


@operating(Views, Likes)
async def test_a_cut_shows_the_parked_states_and_the_heal_their_merges(sim, operator):
    refs = await used_on_c(sim, operator)
    assert await cards(operator) == [{"waiting": [], "events": []}] * 3
    before = (await operator.read())["at"]
    sim.isolate("c")
    await sim.run_for(20)
    await add(sim, refs)
    for card in await cards(operator):
        assert texts(card["waiting"]) == ["a state may be parked on c"]
    inside = Operator(sim, seed="c", viewer="c")
    assert "3 states were parked on c: the node has lost its session" in await inside.events()
    for name in ("solo", "part"):
        row = await operator.row(name)
        (state,) = (await inside.data("singletons", open=row["id"]))["parked"]["waiting"]
        assert state["text"] == "a state is parked on c"
        assert before < state["at"] < before + 20
    sim.heal()
    await sim.run_for(40)
    for card in await cards(operator):
        assert card["waiting"] == []
        assert (card["events"][0]["kind"], card["events"][0]["reason"]) == ("merged", "left on c")
        assert card["events"][-1]["text"] == "a state was parked on c"
    events = (await operator.data())["events"]
    assert sum(one["count"] for one in events if one["kind"] == "merged") == 3
    assert "ada" in str(events)
    assert "'ada'" not in str(await Operator(sim, Names(b"secret")).data())


def test_a_state_is_shown_while_its_merge_fails(monkeypatch):
    monkeypatch.setattr(Views, "merges", False)

    @operating(Views, Likes)
    async def story(sim, operator):
        refs = await used_on_c(sim, operator)
        before = (await operator.read())["at"]
        sim.isolate("c")
        await sim.run_for(20)
        await add(sim, refs)
        sim.heal()
        await sim.run_for(20)
        found = await cards(operator)
        in_store = ["a state from c is parked in the store"]
        assert [texts(one["waiting"]) for one in found] == [["a state is parked on c"], in_store, in_store]
        reasons = [one["waiting"][0]["reason"] for one in found]
        assert reasons == ["it waits for an owner", "it waits for reconcile", "it waits for reconcile"]
        for card in found:
            assert before < card["waiting"][0]["at"] < before + 45
            assert "unmerged" in [one["kind"] for one in card["events"]]

    story()


def test_a_state_that_an_earlier_release_has_stored_has_no_time():
    value = bytes(8) + pack([b"key", b"state", 7, "c", None, False])
    item = KeyValue(b"path", value, 1, 1, 1)
    assert waits_since(item) is None
    assert decoded(item) == (b"key", quorate.Parked(b"state", 7, "c"))
