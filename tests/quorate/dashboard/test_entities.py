"""The view of the entities, in a simulated cluster."""

import asyncio
import json
from dataclasses import dataclass
from typing import Any

import pytest

from quorate import ConfigError, Durable
from quorate.dashboard.names import Names
from quorate.dashboard.query import VIEWS
from quorate.jepsen_like import Simulation

from .support import VIEWER, Operator, operating
from .test_terminal import Terminal

pytestmark = pytest.mark.long


@dataclass
class ChatState:
    last: str | int | None = None


class Chat(Durable[ChatState], name="Chat"):
    async def say(self, text: object) -> None:
        self.state.last = text
        await self.set_reminder(self.say, "bye", after_s=3600, name="farewell")


class Room(Chat, name="Room"):
    pass


operated = operating(Chat, Room)


async def create(sim: Simulation, kind: type[Chat], *keys: object, text: object = "my password") -> None:
    node = sim.node(VIEWER)
    await asyncio.gather(*(sim.start(VIEWER, node.entity(kind, key).call(kind.say, text)) for key in keys))


async def keys(operator: Operator, **settings: Any) -> list[tuple[str, str]]:
    """Those of all pages."""
    found, after = [], ""
    while True:
        page = await operator.data("entities", after=after, **settings)
        assert not page["missing"] and len(page["rows"]) <= settings.get("limit", 25) + 1
        found += [(row["class"], row["key"]) for row in page["rows"]]
        if not (after := page["next"]):
            return found


async def opened(operator: Operator, key: str) -> Any:
    row = (await operator.data("entities", filter=key))["rows"][0]
    return (await operator.data("entities", open=row["id"]))["open"]


@operated
async def test_entities_are_counted_paged_and_found(sim: Simulation, operator: Operator) -> None:
    users = [f"user-{number}" for number in range(12)]
    await create(sim, Chat, *users)
    await create(sim, Room, "user-1", 7)
    await operator.start("ledger")
    await sim.run_for(1)
    assert "; 1 singleton and 14 entities in 14 partitions, all owned" in await operator.says()
    assert {one["class"]: one["count"] for one in (await operator.data())["entities"]} == {
        "Chat": 12,
        "Room": 2,
    }
    everything = [*(("Chat", key) for key in users), ("Room", "user-1"), ("Room", "7")]
    for limit in (4, 5):
        assert sorted(await keys(operator, limit=limit)) == sorted(everything)
    assert sorted(await keys(operator, kind="Room")) == [("Room", "7"), ("Room", "user-1")]
    first, second, *longer = await keys(operator, filter="user-1")
    assert (first, second) == (("Chat", "user-1"), ("Room", "user-1"))
    assert sorted(longer) == [("Chat", "user-10"), ("Chat", "user-11")]
    assert await keys(operator, filter="7") == [("Room", "7")]
    assert await keys(operator, filter="nobody") == await keys(operator, kind="Nothing") == []
    (row,) = (await operator.data("singletons", filter="user-5"))["entities"]["rows"]
    assert row["key"] == "user-5"

    terminal = Terminal(Operator(sim, states=True))
    assert "5 keys, and more" in await terminal.shows("4")
    assert "1 key beginning with 'user-5'" in await terminal.shows("/user-5\n")
    assert '"last": "my password"' in await terminal.shows("\n")


@operated
async def test_a_state_is_shown_only_where_that_is_allowed(sim: Simulation, operator: Operator) -> None:
    await create(sim, Chat, "alice")
    await create(sim, Chat, "bob", text=2**62 + 1)
    allowed, hiding = Operator(sim, states=True), Operator(sim, Names(b"key"), states=True)
    one = await opened(allowed, "alice")
    assert json.loads(one["state"]) == {"last": "my password"} and one["running"] and one["fence"] > 0
    assert one["owner"] in map(sim.full, "abc") and [each["name"] for each in one["reminders"]] == [
        "farewell"
    ]
    assert str(2**62 + 1) in (await opened(allowed, "bob"))["state"]

    one = await opened(operator, "alice")
    assert one["state_hidden"] and "password" not in json.dumps(one)
    assert "password" not in repr([peer.answers for peer in operator.peers._peers.values()])

    rows = (await hiding.data("entities"))["rows"]
    seen = [await hiding.read(view) for view in VIEWS] + [
        await hiding.read("entities", open=row["id"]) for row in rows
    ]
    assert seen[-1]["data"]["open"]["state_hidden"]
    assert not any(secret in json.dumps(seen) for secret in ("alice", b"alice".hex(), "password", "farewell"))
    assert (await hiding.data("entities", filter="ali"))["rows"] == []


def test_a_deletion_must_be_confirmed_is_logged_and_shows_immediately(
    caplog: pytest.LogCaptureFixture,
) -> None:
    @operated
    async def test(sim: Simulation, operator: Operator) -> None:
        await create(sim, Chat, 7, "7")
        id = (await opened(operator, "7"))["id"]
        with pytest.raises(ConfigError, match="type 7 to confirm"):
            await operator.act("delete-entity", "8", id=id)
        with pytest.raises(ConfigError, match="not known"):
            await operator.act("delete-entity", "7", id="zz")
        assert len(await keys(operator)) == 2
        assert await operator.act("delete-entity", "7", id=id) == "7 is deleted"
        assert "'ada' asks to delete-entity ['Chat', '7'], because: 'ticket 7'" in caplog.text
        assert await keys(operator) == [("Chat", "'7'")] and "1 entity in" in await operator.says()
        gone = await operator.data("entities", open=id)
        assert (gone["open"], gone["open_problem"]) == (None, None)

    test()


@operated
async def test_a_node_that_is_cut_off_delays_no_view_and_leaves_no_wrong_count(
    sim: Simulation, operator: Operator
) -> None:
    await create(sim, Chat, *range(12))
    source = sim.short((await operator.read())["source"])
    sim.isolate(next(name for name in "abc" if name not in (source, sim.leader())))
    for _ in range(40):
        asked_at = sim.now
        found = await operator.read("entities")
        assert sim.now - asked_at < 2
        (chats,) = found["data"]["classes"]
        assert chats["count"] == 12 or chats["missing"]
    assert len(await keys(operator)) == 12
