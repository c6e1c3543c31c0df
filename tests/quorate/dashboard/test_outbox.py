"""An operator finds, retries and drops the messages of outboxes, and sees typed and deleted entities as they are."""

import asyncio
import io
import json
import re
from dataclasses import dataclass, field

import pytest
from prometheus_client import CollectorRegistry

import quorate
from quorate.cli import main as command
from quorate.cli.failures import DONE, FAILED, UNREACHABLE, USAGE
from quorate.dashboard.names import Names
from quorate.metrics import NodeCollector
from tests.quorate.node_in_thread import free_port
from tests.quorate.test_entity_commands import HOSTILE, running, url  # noqa: F401 -- a fixture
from tests.support import run

from .support import VIEWER, Operator, operating
from .test_entities import opened

pytestmark = pytest.mark.long


@dataclass
class Letters:
    open: bool = False
    got: list[str] = field(default_factory=list)
    labels: dict[str, int] = field(default_factory=dict)


class Box(quorate.Durable[Letters], name="Box"):
    def write(self, to: str, text: str, politely: bool = False) -> None:
        self.node.entity(Box, to).after_save(Box.offer if politely else Box.put, text)

    def put(self, text: str) -> None:
        if not self.state.open:
            raise ValueError(f"no room for {text}")
        self.state.got.append(text)

    @quorate.raises(ValueError)
    def offer(self, text: str) -> None:
        self.put(text)

    def unlock(self) -> list[str]:
        self.state.open = True
        return self.state.got

    async def put_later(self, text: str, after_s: float) -> None:
        await self.set_reminder(self.put, text, after_s=after_s)


class Locker(Box, name="Locker"):
    partitioned = True


operated = operating(Box, Locker)


def call(sim, key, method, *args):
    return sim.start(VIEWER, sim.node(VIEWER).entity(Box, key).call(method, *args))


async def listed(operator, **settings):
    await operator.sim.run_for(2.5)
    return (await operator.data("entities", **settings))["outbox"]["rows"]


def metric(sim):
    total = 0
    for name in sim.names:
        with NodeCollector(sim.node(name), registry := CollectorRegistry()):
            total += registry.get_sample_value("quorate_outboxes_failing", {"node": sim.full(name)})
    return total


@operated
async def test_messages_of_all_kinds_of_sender_are_found_retried_and_dropped(sim, operator):
    await call(sim, "alice", Box.write, "bob", "first", True)
    for kind, name in ((Box, "office"), (Locker, "hall")):
        await sim.start(VIEWER, (await operator.start(name, kind)).call(Box.write, "carol", name))
    alice, *singletons = rows = await listed(operator)
    assert [(one["class"], one["sender"], one["to"], one["method"], one["state"]) for one in rows] == [
        ("Box", "alice", "Box 'bob'", "offer", "refused"),
        (None, "office", "Box 'carol'", "put", "failing"),
        (None, "hall", "Box 'carol'", "put", "failing"),
    ]
    assert await listed(operator, open=(await opened(operator, "alice"))["id"]) == [alice]
    assert "the outbox of Box does not deliver put" in await operator.says() and metric(sim) == 3

    with pytest.raises(quorate.ConfigError, match="type offer to confirm"):
        await operator.act("drop-message", "put", id=alice["id"])
    with pytest.raises(quorate.ConfigError, match="not known"):
        await operator.act("drop-message", "put", id="ff")
    for one in singletons:
        assert await operator.act("drop-message", "put", id=one["id"]) == "the message put is dropped"
    await call(sim, "bob", Box.unlock)
    assert "tried again" in await operator.act("retry-message", "offer", id=alice["id"])
    assert "not in the outbox" in await operator.act("retry-message", "offer", id=alice["id"])
    assert (await listed(operator), metric(sim), await call(sim, "bob", Box.unlock)) == ([], 0, ["first"])
    await sim.run_for(3)
    assert "outbox" not in await operator.says()


@operated
async def test_arguments_and_errors_are_shown_only_with_states(sim, operator):
    await call(sim, "alice", Box.write, "bob", "password")
    await call(sim, "alice", Box.put_later, "password", 0)
    allowed, hiding = Operator(sim, states=True), Operator(sim, Names(b"key"), states=True)
    (one,) = await listed(allowed)
    assert (one["args"], one["error"]) == ('["password"]', "no room for password") and one["attempts"] > 1
    assert "no room for password" in (await opened(allowed, "alice"))["reminders"][0]["error"]

    assert [one["error_type"] for one in await listed(operator)] == ["ValueError"]
    assert (await opened(operator, "alice"))["reminders"][0]["tries"]
    assert "password" not in repr([peer.answers for peer in operator.peers._peers.values()])
    (one,) = await listed(hiding)
    assert not any(secret in json.dumps(one) for secret in ("alice", b"alice".hex(), "bob", "password"))
    assert "dropped" in await hiding.act("drop-message", "put", id=one["id"])


@operated
async def test_a_refused_message_is_found_again_after_its_node_has_died(sim, operator):
    await call(sim, "alice", Box.write, "bob", "first", True)
    (before,) = await listed(operator)
    sim.kill(owner := sim.short((await opened(operator, "alice"))["owner"]))
    found = await sim.start(
        VIEWER, sim.node(VIEWER).lowlevel.admin.run("failing_messages", [None, None, False])
    )
    assert any(sim.full(owner) in why for why in found["missing"])
    await sim.run_for(10)
    assert await listed(operator) == [before]


@operated
async def test_a_typed_entity_is_shown_and_its_remains_are_no_entity(sim, operator):
    boxes = sim.node(VIEWER).entities(Box)

    async def is_gone():
        assert "alice" not in [key async for key in boxes]
        assert await boxes.show("alice") is None
        assert not await boxes.delete("alice")

    async def story():
        await call(sim, "alice", Box.unlock)
        await call(sim, "alice", Box.put_later, "later", 3600)
        await call(sim, "alice", Box.write, "bob", "farewell")
        shown = await boxes.show("alice")
        assert (shown.state, list(shown.reminders)) == ({"open": True, "got": [], "labels": {}}, ["put"])
        assert await boxes.delete("alice")
        await is_gone()
        await asyncio.sleep(10)
        await is_gone()

    async def unlock_all():
        return {one.key: one.value async for one in boxes.each(Box.unlock)}

    await sim.start(VIEWER, story())
    (one,) = await listed(operator)
    assert await sim.start(VIEWER, unlock_all()) == {"bob": []}
    await operator.act("retry-message", "put", id=one["id"])
    assert await listed(operator) == []
    assert await sim.start(VIEWER, unlock_all()) == {"bob": ["farewell"]}


class Plain(quorate.Singleton):
    pass


def test_the_command_lists_retries_and_drops(url, capsys, monkeypatch):  # noqa: F811 -- a fixture
    async def typed(*arguments, code=DONE):
        found = await asyncio.to_thread(command, ["outbox", "--store", url, *arguments])
        printed = "".join(capsys.readouterr())
        assert found == code and printed.replace("\n", "").isprintable(), printed
        return printed

    async def until(*states):
        while True:
            messages = json.loads(await typed("Box", "7", "--json"))["messages"]
            if tuple(one["state"] for one in messages) == states:
                return [one["message"] for one in messages]

    async def main():
        async with running(url, f"a@127.0.0.1:{await free_port()}", exports=[Box, Plain]) as node:
            assert "no failing or refused message" in await typed()
            for text, politely in ((HOSTILE, True), ("second", False), ("third", False)):
                await node.entity(Box, 7).within(60).call(Box.write, "bob", text, politely)
            first, _, third = await until("refused", "failing", "waiting")
            assert re.search(
                f"Box 7 +{first} +Box 'bob' +offer +refused +1 +ValueError: no room", await typed()
            )
            assert 'put("third")' in await typed("Box", "7")

            monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))
            assert "nothing was dropped" in await typed("Box", "7", "--drop", third, code=FAILED)
            assert "dropped 1 message of Box 7" in await typed("Box", "7", "--drop", third)
            assert "has no message" in await typed("Box", "7", "--drop", third, "--yes", code=FAILED)
            bob = node.entity(Box, "bob").within(60)
            await bob.call(Box.unlock)
            assert json.loads(await typed("Box", "7", "--retry", "all", "--json"))["retried"] >= 1
            await until()
            assert await bob.call(Box.unlock) == ["second", HOSTILE]

            assert "has no unsent messages" in await typed("Box", "nobody")
            assert await node.entities(Box).show("nobody") is None
            assert "give its class and its key" in await typed("Box", code=FAILED)
            assert "needs the sender" in await typed("--retry", "all", code=USAGE)
            await node.singleton(quorate.Name(Plain, "plain"))
            assert "not a Durable" in await typed("plain", code=FAILED)
        assert "no node" in await typed(code=UNREACHABLE)
        assert "no running node" in await typed("Box", "7", code=FAILED)

    run(main())
