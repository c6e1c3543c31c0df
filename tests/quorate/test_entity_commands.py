"""`quorate entities`, against real nodes, and with the URL of their database alone."""

import asyncio
import io
import json
import re
from contextlib import asynccontextmanager
from dataclasses import dataclass
from uuid import UUID

import pytest

import quorate
from quorate.cli import main as command
from quorate.cli.failures import DONE, FAILED, UNREACHABLE, USAGE
from quorate.consensus import Timing
from quorate.durable.entities.coverage import partitions_by_class
from tests.support import run

from .node_in_thread import free_port

TIMING = Timing(session_ttl_s=30.0, request_s=30.0, keepalive_s=0.1)
HOSTILE = "\x1b]0;title\x07[red]\x9b2J\u202e\n"
KEYS = ["user-1", "7", 7, ("a", 1), UUID(int=5), HOSTILE]


@dataclass
class ChatState:
    lines: quorate.Table[int, str]


class Chat(quorate.Durable[ChatState], name="shop.Chat"):
    state_version = 2

    async def say(self, text):
        self.state.lines[0] = text
        await self.set_reminder(self.say, text, every_s=3600, name=text)


@pytest.fixture
def url(tmp_path, monkeypatch):
    monkeypatch.setenv("HOME", str(tmp_path))
    for variable in ("COOKIE", "NODE", "STORE"):
        monkeypatch.delenv(f"QUORATE_{variable}", raising=False)
    return f"sqlite://{tmp_path}/quorate.db"


@pytest.fixture
def typed(url, capsys):
    async def typed(*arguments, code=DONE):
        found = await asyncio.to_thread(command, ["entities", "--store", url, *arguments])
        printed = "".join(capsys.readouterr())
        assert found == code, printed
        assert printed.replace("\n", "").isprintable()
        return printed

    return typed


@asynccontextmanager
async def running(url, name=None, **more):
    async with quorate.Node(name, store=url, timing=TIMING, tune_gc=False, **more) as node:
        await node.ready()
        yield node


async def fill(node):
    await asyncio.gather(*(node.entity(Chat, key).within(60).call(Chat.say, HOSTILE) for key in KEYS))


@pytest.mark.long
def test_a_node_without_the_class_counts_lists_shows_and_deletes(url, typed, tmp_path, monkeypatch):
    async def main():
        a, b = [f"{letter}@127.0.0.1:{await free_port()}" for letter in "ab"]
        states = f"sqlite://{tmp_path}/states.db"
        async with running(url, a), running(url, b, exports=[Chat], states=states) as worker:
            await fill(worker)
            assert re.search(r"shop.Chat +6 +6", await typed("--node", a))
            assert await typed("shop:Chat", "user", "--node", a) == "user-1\n"
            keys = (await typed("shop.Chat")).splitlines()
            assert len(keys) == len(KEYS)
            for key in keys:
                shown = json.loads(await typed("shop.Chat", "--show", key, "--json", "--node", a))
                assert (shown["key"], shown["owner"], shown["version"]) == (key, b, 2)
                assert shown["state"] == {"lines": {"0": HOSTILE}}
            printed = await typed("shop.Chat", "--show", "7", "--node", a)
            assert "yes, with the fence" in printed
            assert json.loads(printed[printed.index("\n{") :]) == {"lines": {"0": HOSTILE}}

            monkeypatch.setattr("sys.stdin", io.StringIO("n\ny\n"))
            assert "nothing was deleted" in await typed("shop.Chat", "--delete", "7", code=FAILED)
            assert "was deleted" in await typed("shop.Chat", "--delete", "7")
            assert "\"'7'\"" in await typed("shop.Chat", "--delete", "7", "--yes", "--node", a, code=FAILED)
            left = json.loads(await typed("shop.Chat", "--json", "--node", a))
            assert (left["keys"], left["missing"]) == ([key for key in keys if key != "7"], [])
            assert "it knows 'shop.Chat'" in await typed("Chat", "--node", a, code=FAILED)
            assert "need a CLASS" in await typed("--show", "7", code=USAGE)
        assert "the states are in sqlite" in await typed("shop.Chat", code=UNREACHABLE)

    run(main())


@pytest.mark.long
def test_an_export_has_each_state_once_and_says_when_one_is_cut(url, typed, monkeypatch):
    monkeypatch.setattr("quorate.cli.entities.PAGE_KEYS", 4)

    async def exported(*arguments):
        return [json.loads(line) for line in (await typed("shop.Chat", *arguments, "--export")).splitlines()]

    async def main():
        async with running(url, f"a@127.0.0.1:{await free_port()}", exports=[Chat]) as node:
            await fill(node)
            lines = await exported()
            assert sorted(one["key"] for one in lines) == sorted((await typed("shop.Chat")).splitlines())
            for one in lines:
                assert (one["state"], one["version"], one["omitted"]) == ({"lines": {"0": HOSTILE}}, 2, 0)
                assert [reminder["method"] for reminder in one["reminders"]] == ["say"]
            assert [one["key"] for one in await exported("user")] == ["user-1"]
        assert len(await exported()) == len(KEYS)  # from the database alone
        monkeypatch.setattr("quorate.cli.entities.STATE_BYTES", 1)
        assert "are cut" in await typed("shop.Chat", "--export", code=UNREACHABLE)
        assert "needs a CLASS" in await typed("--export", code=USAGE)

    run(main())


def test_an_export_does_not_read_all_partitions_for_each_entity(url, typed, monkeypatch):
    reads = []

    def counted(store):
        reads.append(store)
        return partitions_by_class(store)

    async def main():
        async with running(url, exports=[Chat], topology="none") as node:
            await fill(node)
        monkeypatch.setattr("quorate.operations.entities.partitions_by_class", counted)
        assert len((await typed("shop.Chat", "--export")).splitlines()) == len(KEYS)
        assert len(reads) == 1

    run(main())


@pytest.mark.long
def test_the_database_alone_answers_and_says_what_it_cannot_know(url, typed):
    async def main():
        async with running(url, exports=[Chat], topology="none") as node:
            await fill(node)
            printed = await typed("shop.Chat", "user", code=UNREACHABLE)
            assert printed.startswith("user-1\nquorate: the answer is incomplete")
            assert re.search(r"running +unknown", await typed("shop.Chat", "--show", "7", code=UNREACHABLE))
            assert "nothing was deleted" in await typed(
                "shop.Chat", "--delete", "7", "--yes", code=UNREACHABLE
            )
        assert re.search(r"shop.Chat +6 +0", await typed())
        idle = await typed("shop.Chat", "--show", "('a', 1)")
        assert re.search(r"owner +none .*next message\s+running +no", idle)
        assert "no running node" in await typed("shop.Chat", "--delete", "7", "--yes", code=FAILED)

    run(main())
