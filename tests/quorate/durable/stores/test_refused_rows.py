"""Real databases with a user's index, constraint or trigger that refuses some rows of states."""

import asyncio
import random
import sqlite3
from contextlib import asynccontextmanager, closing
from dataclasses import dataclass

import asyncpg
import pytest

import quorate
from quorate.durable.stores.address import state_store
from quorate.durable.stores.port import Fence, StateWrite
from quorate.durable.stores.sqlite import SqliteStates
from quorate.registry.records.keys import encode_name, entities_partition
from tests import servers
from tests.quorate.test_entity_commands import running
from tests.support import run

pytestmark = pytest.mark.long

LONG = random.Random(1).randbytes(3000)


@dataclass
class Text:
    text: str = ""


class Note(quorate.Durable[Text], name="note"):
    def put(self, text: str) -> None:
        self.state.text = text

    def read(self) -> str:
        return self.state.text

    async def remind(self) -> None:
        await self.set_reminder(Note.put, "reminded", after_s=3600)

    async def leave(self) -> None:
        await self.retire()


@pytest.fixture(scope="module")
def server():
    with servers.folder() as folder, servers.postgres(folder) as address:
        yield address


@pytest.fixture(params=["postgres", "sqlite"])
def url(request, tmp_path):
    if request.param == "sqlite":
        return f"sqlite://{tmp_path}/states.db"
    server, name = request.getfixturevalue("server"), tmp_path.name.lower()
    run(execute(server, f"CREATE DATABASE {name}"))
    return server.replace("/postgres?", f"/{name}?")


async def execute(url, script):
    if url.startswith("sqlite"):
        with closing(sqlite3.connect(url.removeprefix("sqlite://"))) as database:
            database.executescript(script)
    else:
        database = await asyncpg.connect(url)
        await database.execute(script)
        await database.close()


def postgres_trigger(action, when="length(NEW.value) > 99", events="INSERT"):
    return f"""
    CREATE FUNCTION rule() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {action}; RETURN NEW; END $$;
    CREATE TRIGGER rule BEFORE {events} ON quorate_parts FOR EACH ROW WHEN ({when}) EXECUTE FUNCTION rule()"""


def sqlite_trigger(action, when="length(NEW.value) > 99", events="INSERT"):
    return f"CREATE TRIGGER rule BEFORE {events} ON quorate_parts WHEN {when} BEGIN SELECT RAISE({action}, 'my rule'); END"


async def forbid(url, *rows):
    is_file = url.startswith("sqlite")
    await execute(
        url, sqlite_trigger("ABORT", *rows) if is_file else postgres_trigger("RAISE 'my rule'", *rows)
    )


UNIQUE = "CREATE UNIQUE INDEX rule ON quorate_parts (value) WHERE length(value) = 5"
RULES = {
    "limit": ("postgres", "CREATE INDEX rule ON quorate_parts (value)", LONG),
    "unique": ("postgres", UNIQUE, b"taken"),
    "check": ("postgres", "ALTER TABLE quorate_parts ADD CHECK (length(value) < 99)", LONG),
    "expression": ("postgres", "CREATE INDEX rule ON quorate_parts ((1 / length(value)))", b""),
    "own code": ("postgres", postgres_trigger("RAISE SQLSTATE 'U0001'"), LONG),
    "sqlite unique": ("sqlite", UNIQUE, b"taken"),
    "sqlite expression": (
        "sqlite",
        "CREATE INDEX rule ON quorate_parts (json(value || '')) WHERE length(value) = 3",
        b"{{{",
    ),
    **{action: ("sqlite", sqlite_trigger(action), LONG) for action in ("ABORT", "FAIL", "ROLLBACK")},
}


@pytest.mark.parametrize(("url", "rule", "value"), RULES.values(), ids=RULES, indirect=["url"])
def test_a_write_with_a_refused_row_has_no_effect(url, rule, value):
    first, second = Fence(0, 1, 1), Fence(0, 1, 2)
    good = StateWrite(b"a", second, first, {b"k": {b"p": b"1"}})
    bad = StateWrite(b"b", second, first, {b"k": {b"p": b"2", b"q": value}})

    async def main():
        store = state_store(url)
        try:
            for owner in (b"a", b"b"):
                await store.save(owner, b"", first, {})
            await store.save(b"a", b"k", first, {b"old": b"taken"})
            await execute(url, rule)
            assert await store.save_all([good, bad]) == [False, False]
            assert await store.save_all([bad]) == [False]
            with pytest.raises(quorate.StoreError) as caught:
                await store.save(b"b", b"k", second, bad.states[b"k"])
            assert store.why_row_refused(caught.value)
            assert await store.read(b"a", b"k") == (first, {b"old": b"taken"})
            assert await store.read(b"b", b"k") == (first, {})
            assert await store.save_all([good]) == [True]
            assert await store.load(b"a", b"k") == {b"old": b"taken", b"p": b"1"}
        finally:
            await store.close()

    run(main())


@pytest.fixture(params=["beside the log", "separate"])
def cluster(request, url, tmp_path):
    @asynccontextmanager
    async def cluster(fills=True):
        store, states = (f"sqlite://{tmp_path}/log.db", url) if request.param == "separate" else (url, None)
        async with running(store, states=states, exports=[Note]) as node:
            if fills:
                await note(node, "a").call(Note.put, "old")
            yield node

    return cluster


def note(node, key):
    return node.entity(Note, key).within(20)


def neighbour_of(key):
    partition = entities_partition("note", encode_name(key))
    return next(one for one in range(10**6) if entities_partition("note", encode_name(one)) == partition)


def test_a_refused_row_fails_only_its_message(url, cluster, caplog):
    async def main():
        async with cluster() as node:
            others = [note(node, key) for key in (neighbour_of("a"), "b", "c")]
            await asyncio.gather(*(one.call(Note.read) for one in others))
            await forbid(url)
            for text in "123456":
                calls = [one.call(Note.put, text) for one in (note(node, "a"), *others)]
                calls.insert(1, note(node, "a").call(Note.put, "x" * 100))
                before, refused, *rest = await asyncio.gather(*calls, return_exceptions=True)
                assert [before, *rest] == [None] * 4
                assert "my rule" in str(refused)
                assert [await one.call(Note.read) for one in (note(node, "a"), *others)] == [text] * 4
            with pytest.raises(quorate.RemoteError, match="my rule"):
                await note(node, "a").once("key").call(Note.put, "x" * 100)
            assert node.health().ready

    run(main())
    assert "will retry" not in caplog.text


def test_a_refused_hint_holds_up_no_other_hint(url, cluster, monkeypatch):
    monkeypatch.setattr("quorate.durable.reminders.waker.TIDY_S", 0.01)
    key = "k" * 200

    async def main():
        store = state_store(url)
        async with cluster() as node:
            await forbid(url, "length(NEW.part) > 199")
            await note(node, neighbour_of(key)).call(Note.remind)
            with pytest.raises(quorate.RemoteError, match="my rule"):
                await note(node, key).call(Note.remind)
            partition = entities_partition("note", encode_name(key))
            assert list(await store.load(partition, b"")) == [encode_name(neighbour_of(key))]
            await node.entities(Note).delete(neighbour_of(key))
            async with asyncio.timeout(20):
                while await store.load(partition, b""):
                    pass
        await store.close()

    run(main())


@pytest.mark.parametrize("retires", [False, True])
def test_a_refused_deletion_fails_and_keeps_the_state(url, cluster, retires):
    async def main():
        async with cluster() as node:
            await forbid(url, "true", "DELETE")
            with pytest.raises(quorate.QuorateError, match="my rule"):
                await (note(node, "a").call(Note.leave) if retires else node.entities(Note).delete("a"))
            await note(node, neighbour_of("a")).call(Note.put, "new")
            assert await note(node, "a").call(Note.read) == "old"
            await note(node, "a").call(Note.put, "new")
        async with cluster(fills=False) as node:
            assert await note(node, "a").call(Note.read) == "new"

    run(main())


@pytest.mark.parametrize("url", ["postgres"], indirect=True)
def test_the_warning_of_a_trigger_holds_up_no_write(url, cluster):
    async def main():
        async with cluster() as node:
            await execute(url, postgres_trigger("RAISE WARNING 'long'"))
            await note(node, "a").call(Note.put, "x" * 100)
            assert await note(node, "a").call(Note.read) == "x" * 100

    run(main())


def test_an_attempt_in_doubt_cannot_arrive_after_the_refusal(tmp_path):
    path, late = tmp_path / "states.db", []

    class Slow(SqliteStates):
        async def save_all(self, writes):
            late.extend(writes)
            raise TimeoutError

    async def main():
        store, url = Slow(path), f"sqlite://{path}"
        async with running(f"sqlite://{tmp_path}/log.db", states=store, exports=[Note]) as node:
            await note(node, "a").call(Note.put, "old")
            await forbid(url)
            with pytest.raises(quorate.RemoteError, match="my rule"):
                await note(node, "a").call(Note.put, "x" * 100)
            await execute(url, "DROP TRIGGER rule")
            assert await SqliteStates.save_all(store, late[-1:]) == [False]
        await store.close()

    run(main())
