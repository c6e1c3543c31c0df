"""`states="voters"`: a read has every acknowledged change or raises, whatever happens to the voters and their disks."""

import asyncio
import random
import shutil
import sqlite3
from collections.abc import AsyncIterator, Callable, Coroutine
from contextlib import AsyncExitStack, asynccontextmanager, closing, suppress
from pathlib import Path
from typing import Any, TypeVar

import pytest

from quorate import ConfigError, Fence, Node, QuorateError, TooLarge
from quorate.cli.backup import _restore
from quorate.cli.failures import CommandFailed
from quorate.consensus import KeyValue, Overloaded
from quorate.consensus.engines.pysyncobj.library import require_library
from quorate.durable.stores import journal, replica, tail, voters
from quorate.durable.stores.journal import FLOOR, RECORDS, Progress
from quorate.durable.stores.port import Changes
from quorate.durable.stores.voters import VoterStates
from quorate.jepsen_like import Simulation, simulate
from tests.core.links.support import free_port
from tests.support import run

from .support import states_of, voter
from .test_durable import Job, Jobs

T = TypeVar("T")
LIMIT = 20  # records


@pytest.fixture(autouse=True)
def small(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(journal, "LIMIT_BYTES", LIMIT * journal.RECORD_BYTES)
    monkeypatch.setattr(replica, "PAGE_ROWS", 2)
    monkeypatch.setattr(tail, "LIMIT_BYTES", 4 * LIMIT * 2 * tail.ROW_BYTES)
    monkeypatch.setattr(tail, "PAGE_RECORDS", 5)


class Writer:
    """Changes the states of one owner at random, and knows what they must be."""

    def __init__(self, sim: Simulation, via: str, owner: bytes = b"owner") -> None:
        self.sim, self.via, self.owner = sim, via, owner
        self.random = random.Random(b"%d%s" % (sim.seed, owner))
        self.states: dict[bytes, dict[bytes, bytes]] = {b"": {}, b"\xff": {}}
        self.attempts = self.reads = 0

    async def call(self, work: Callable[[VoterStates], Coroutine[Any, Any, T]]) -> T:
        return await self.sim.start(self.via, work(states_of(self.sim.node(self.via))))

    async def attempt(self, key: bytes, changes: Changes | None) -> None:
        if not self.attempts:
            await self.call(lambda store: store.save(self.owner, b"", Fence(0, 1, 0), {}))
        self.attempts += 1
        fence = Fence(0, 1, self.attempts)
        if changes is None:
            await self.call(lambda store: store.delete(self.owner, fence))
            self.states = {key: {} for key in self.states}
        else:
            await self.call(lambda store: store.save(self.owner, key, fence, changes))
            self.states[key] = {p: v for p, v in {**self.states[key], **changes}.items() if v is not None}

    async def write(self, times: int = 1) -> None:
        for _ in range(times):
            key, draw = self.random.choice(list(self.states)), self.random.random
            parts = [b"%d" % self.random.randrange(40) for _ in range(2)]
            changes = {part: None if draw() < 0.2 else b"%d" % self.attempts for part in parts}
            deletes = draw() < 0.01
            while True:
                with suppress(QuorateError):
                    await self.attempt(key, None if deletes else changes)
                    break
                await self.sim.run_for(0.2)

    async def check(self) -> None:
        for key, parts in self.states.items():
            assert await self.call(lambda store, key=key: store.load(self.owner, key)) == parts  # type: ignore[misc]  # the default
            self.reads += 1


@asynccontextmanager
async def cluster(seed: int = 1, spares: int = 0, store: str = "raft") -> AsyncIterator[Simulation]:
    """Three voters, the spares, and the member `m`."""
    names = [*(f"n{number + 1}" for number in range(3 + spares)), "m"]
    async with Simulation(
        seed=seed, nodes=names, members=1, spares=spares, store=store, snapshot_after_bytes=8192, start=False
    ) as sim:
        for short in names:
            sim.configure(short, states="voters", exports=[Jobs], weight=float(short == "m"))
            sim.restart(short)
        await until_ready(sim, *names)
        yield sim


async def until_ready(sim: Simulation, *names: str) -> None:
    for short in names:
        sim.restart(short)
    for short in names:
        while not (await sim.up(short)).health().ready:
            await sim.run_for(0.1)


async def check_each_replica(sim: Simulation, *writers: Writer) -> None:
    """With an empty journal, each node that keeps the log reads only its own replica."""
    await until_ready(sim, *sim.names)
    while any(sim.node(short).store.peek_range(RECORDS).value for short in sim.names):
        await sim.run_for(0.5)
    for writer in writers:
        for writer.via in sim.names:
            await writer.check()


async def change_voters(sim: Simulation, action: str, *names: str) -> None:
    leader = sim.leader()
    assert leader is not None
    args = [action, [*map(sim.full, names)], False, False]
    await sim.start(leader, sim.node(leader)._operations._change_voters(args))


@pytest.mark.long
@pytest.mark.parametrize("seed", [1, 2, 3])
def test_every_acknowledged_change_survives_crashes_cuts_and_new_disks(seed: int) -> None:
    async def work(writer: Writer, done: asyncio.Event) -> None:
        while not done.is_set():
            await writer.write(2)
            with suppress(QuorateError, OSError):
                await writer.check()
            await writer.sim.run_for(0.2)

    async def main() -> None:
        async with cluster(seed) as sim:
            draw, done = random.Random(seed), asyncio.Event()
            writers = [Writer(sim, "m", owner) for owner in (b"a", b"a\xff")]
            working = asyncio.gather(*(work(writer, done) for writer in writers))
            for fault in draw.sample(["crash", "cut", "disk", "disk", "all"], 5):
                victim = draw.choice(sim.keepers)
                if fault == "cut":
                    sim.isolate(victim)
                else:
                    for short in sim.keepers if fault == "all" else [victim]:
                        sim.crash(short)
                if fault == "disk":
                    sim.replace_disk(victim)
                await sim.run_for(draw.uniform(0.5, 4))
                sim.heal()
                await until_ready(sim, *sim.keepers)
                await sim.run_for(draw.uniform(1, 2))
            done.set()
            await working
            assert all(writer.reads > 10 for writer in writers)
            await check_each_replica(sim, *writers)

    simulate(main)


@pytest.mark.parametrize("store", ["raft", pytest.param("pysyncobj", marks=pytest.mark.long)])
def test_a_replica_behind_all_tails_copies_while_writes_go_on_and_is_not_ready_before(store: str) -> None:
    if store == "pysyncobj":
        require_library()

    async def main() -> None:
        async with cluster(store=store) as sim:
            writer, quiet = Writer(sim, "m"), Writer(sim, "m", b"quiet")
            await writer.write(30)
            await sim.run_for(1)
            sim.crash("n3")
            await quiet.attempt(b"", {b"%d" % number: b"x" for number in range(300)})
            await writer.write(6 * LIMIT)
            sim.restart("n3")
            reasons = set()
            while not (health := (await sim.up("n3")).health()).ready:
                reasons.add(health.why)
                await writer.write()
            assert "it has no current replica of the states: it is catching up" in reasons
            await check_each_replica(sim, writer, quiet)

    simulate(main)


@pytest.mark.long
@pytest.mark.parametrize(
    "trouble", ["none", "one is down", "one tail is damaged", "both tails are damaged", "both are too old"]
)
def test_a_replica_below_the_floor_copies_only_if_no_other_has_what_it_missed(trouble, caplog):
    async def main():
        async with cluster() as sim:
            writer = Writer(sim, "m")
            await writer.write(5)
            await sim.run_for(1)
            position = replica.read_mark(sim.disk("n3").database(), None).position
            sim.crash("n3")
            await writer.write(2 * LIMIT)
            await sim.run_for(1)
            assert journal.floor_in(sim.node("m").store.peek(FLOOR).value) > position
            for short in ("n1", "n2") if "both" in trouble else ("n1",):
                if "damaged" in trouble:
                    sim.disk(short).database().executescript("UPDATE tail SET records = x'90'")
                elif "old" in trouble:
                    del sim.node(short).lowlevel.kernel.services[voters._TAIL]
                elif "down" in trouble:
                    sim.crash(short)
            caplog.clear()
            with caplog.at_level("INFO", "quorate.registry"):
                await until_ready(sim, "n3")
            assert ("copies the states" in caplog.text) == ("both" in trouble)
            await check_each_replica(sim, writer)

    simulate(main)


@pytest.mark.long
def test_a_tail_keeps_only_what_a_replica_lacks():
    async def main():
        async with cluster() as sim:

            def kept():
                return sim.disk("n1").database().execute("SELECT count(*) FROM tail").fetchone()[0]

            writer = Writer(sim, "m")
            await writer.write(5)
            await sim.run_for(2 * voters.TAIL_S)
            assert kept() == 0
            sim.crash("n3")
            await writer.write(5)
            await sim.run_for(2 * voters.TAIL_S)
            assert kept() == 5
            await until_ready(sim, "n3")
            await sim.run_for(2 * voters.TAIL_S)
            assert kept() == 0

    simulate(main)


def test_a_tail_is_bounded_and_is_not_read_across_a_gap_or_for_another_cluster():
    records = [
        KeyValue(b"", journal.encode_record(b"\1", {b"%d" % part: b"x"}), revision, revision, 1)
        for revision in range(2, 1000, 2)
        for part in range(2)
    ]
    with closing(sqlite3.connect(":memory:")) as database:
        database.executescript(replica.SCHEMA)
        for end in range(2, len(records) + 1, 2):
            replica.apply(database, b"c", 0, records[:end])
        (kept,) = database.execute("SELECT count(*) FROM tail").fetchone()
        assert 2 * LIMIT < kept < tail.LIMIT_BYTES / tail.ROW_BYTES
        assert tail.read(database, b"c", 2) == []
        assert tail.as_journal(tail.read(database, b"c", 980)) == records[980:986]  # whole revisions
        assert tail.read(database, b"other", 980) == []
        database.execute("DELETE FROM tail WHERE revision = 984")
        assert tail.as_journal(tail.read(database, b"c", 980)) == records[980:982]
        assert tail.read(database, b"c", 982) == []


def test_a_restarted_voter_is_ready_only_when_it_has_read_all_its_rows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with cluster() as sim:
            await Writer(sim, "m").attempt(b"", {b"%d" % number: b"x" for number in range(9)})
            await sim.run_for(2)
            sim.crash("n3")
            read, row_crc = set[bytes](), replica._row_crc

            def noted(key: bytes, value: bytes) -> int:
                read.add(key)
                return row_crc(key, value)

            monkeypatch.setattr(replica, "_row_crc", noted)
            await until_ready(sim, "n3")
            assert len(read) == 9

    simulate(main)


@pytest.mark.long
def test_all_voters_can_be_replaced_but_not_by_nodes_without_the_states() -> None:
    async def main() -> None:
        async with cluster(spares=3) as sim:
            ref = sim.node("m").entity(Jobs, "x").within(30)
            await ref.call(Jobs.add, 1, 2, 3)
            await sim.run_for(1)
            for short in ("n4", "n5"):
                await sim.stop(short, drain_s=None)
                sim.replace_disk(short)
                sim.configure(short, states=None)
            await until_ready(sim, "n4", "n5")
            await change_voters(sim, "replace", "n1", "n4")
            await sim.run_for(2)
            with pytest.raises(ConfigError, match="missing on sim@n4:9000, sim@n5:9000"):
                await change_voters(sim, "replace", "n2", "n5")
            for short in ("n4", "n5"):
                await sim.stop(short, drain_s=None)
                sim.configure(short, states="voters")
                await until_ready(sim, short)
            for old, new in ("n2", "n5"), ("n3", "n6"):
                await sim.run_for(2)
                await change_voters(sim, "replace", old, new)
            for short in ("n1", "n2", "n3"):
                sim.crash(short)
            await sim.run_for(10)  # the entity is stopped as idle, so its state is loaded again
            assert await ref.call(Jobs.add, 4) == 4

    simulate(main)


@pytest.mark.long
def test_without_a_majority_of_replicas_the_journal_keeps_everything_and_then_refuses_writes() -> None:
    async def main() -> None:
        async with cluster() as sim:
            for short in ("n2", "n3"):
                await sim.stop(short, drain_s=None)
                sim.configure(short, states=None)
                await until_ready(sim, short)
            writer = Writer(sim, "m")
            await writer.write(LIMIT)
            await sim.run_for(2)
            with pytest.raises(Overloaded, match="journal of the states is full"):
                await writer.attempt(b"", {b"more": b""})
            await writer.attempt(b"", {})  # a new owner can start
            await writer.check()
            assert sim.node("m").store.peek(FLOOR).value is None
            await sim.stop("n2", drain_s=None)
            sim.configure("n2", states="voters")
            await until_ready(sim, "n2")
            await writer.write(2 * LIMIT)
            await writer.check()
            with pytest.raises(TooLarge):
                await writer.attempt(b"", {b"large": bytes(1 << 20)})

    simulate(main)


@pytest.mark.long
def test_a_read_raises_if_only_stale_and_empty_replicas_are_left() -> None:
    async def main() -> None:
        async with cluster() as sim:
            writer = Writer(sim, "m")
            await writer.write(5)
            await sim.run_for(1)
            sim.crash("n3")
            await writer.write(10 * LIMIT)  # so many that n3 cannot catch up from the log
            for short in ("n1", "n2"):
                sim.crash(short)
                sim.disk(short).database().executescript(
                    "DROP TABLE mark; DROP TABLE rows; DROP TABLE total; DROP TABLE tail"
                )
            for short in sim.keepers:
                sim.restart(short)
            await sim.run_for(10)
            for writer.via in sim.names:
                with pytest.raises(OSError, match="current replica"):
                    await writer.check()
            assert not any(sim.node(short).health().ready for short in sim.keepers)

    simulate(main)


@pytest.mark.long
def test_a_read_of_many_pages_never_mixes_two_writes() -> None:
    async def main() -> None:
        async with cluster() as sim:
            writer, parts = Writer(sim, "m"), [b"%d" % number for number in range(1000)]
            await writer.attempt(b"", dict.fromkeys(parts, b"old"))
            await sim.run_for(1)
            reading = sim.start("m", states_of(sim.node("m")).load(writer.owner, b""))
            await sim.run_for(0.05)
            await writer.attempt(b"", dict.fromkeys(parts, b"new"))
            with pytest.raises(OSError, match="written while it was being read"):
                await reading

    simulate(main)


@pytest.mark.parametrize(
    "seed", [0, 1, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(2, 10))]
)
def test_a_copy_from_changing_replicas_is_exact_whenever_it_is_whole(seed: int) -> None:
    draw = random.Random(seed)
    records: list[KeyValue] = []
    history: list[dict[bytes, bytes]] = [{}]  # the rows at each revision
    databases = [sqlite3.connect(":memory:") for _ in range(3)]
    for database in databases:
        database.executescript(replica.SCHEMA)
    floor = 0
    for revision in range(1, 500):
        prefix = draw.choice([b"\1", b"\1\xff", b"\2"])
        changes = {b"%d" % draw.randrange(6): draw.choice([None, b"%d" % revision, b""]) for _ in range(2)}
        deletes = draw.random() < 0.05
        rows = history[-1] | {prefix + part: value for part, value in changes.items()}
        history.append(
            {k: v for k, v in rows.items() if v is not None and not (deletes and k.startswith(prefix))}
        )
        record = journal.encode_record(prefix, None if deletes else changes)
        records.append(KeyValue(b"", record, revision, revision, 1))

        own, other = draw.sample(databases, 2)
        mark = replica.apply(own, b"c", floor, records[floor : revision - draw.randrange(3)])
        if mark.position < floor and mark.rest is None and draw.random() < 0.5:
            replica.apply(own, b"c", mark.position, tail.as_journal(tail.read(other, b"c", mark.position)))
        elif mark.position < floor:
            mark = replica.Mark(b"c", floor, rest=b"")
        if mark.rest is not None and (page := replica.read_page(other, b"c", mark.position, b"", mark.rest)):
            replica.store_page(own, mark, page)
        position, whole = replica.read_progress(own, b"c")
        if whole:
            assert dict(own.execute("SELECT key, value FROM rows")) == history[position]
            if draw.random() < 0.1:
                floor = max(floor, position)
    for database in databases:
        database.close()


@pytest.mark.long
def test_a_drain_waits_for_a_voter_that_copies() -> None:
    async def main() -> None:
        async with cluster() as sim:
            await Writer(sim, "m").attempt(b"", {b"%d" % number: b"x" for number in range(8000)})
            await sim.run_for(1)
            sim.crash("n3")
            sim.replace_disk("n3")
            sim.restart("n3")
            node = await sim.up("n3")
            while not node.store.session.valid():  # `ready` would also wait for the end of its former session
                await sim.run_for(0.01)
            assert "no current replica" in node.health().why
            await sim.start("n1", sim.node("n1").drain())
            assert states_of(node).why_not_current() == ""

    simulate(main)


def test_the_floor_follows_the_slowest_replica_and_under_pressure_a_majority_of_whole_ones() -> None:
    def floor(records: int, **replicas: Progress | None) -> int:
        items = [KeyValue(b"", b"", n, n, 1) for n in range(1, records + 1)]
        return journal.next_floor(0, items, "abc", replicas)

    at = {number: Progress(number, True) for number in range(31)}
    assert floor(9, a=at[9], b=at[8], c=at[7], learner=Progress(5, False)) == 5
    assert floor(9, a=at[9], b=at[8], c=None) == 0
    assert floor(30, a=at[30], b=at[29], c=None) == 30 - LIMIT // 2
    assert floor(30, a=at[30], b=at[4], c=None, learner=at[30]) == 4
    assert floor(30, a=at[30], b=Progress(30, False), c=None) == 0


@pytest.mark.parametrize("settings", [{}, {"store": "memory"}, {"store": "etcd://127.0.0.1:1/x"}])
def test_a_node_without_voters_is_refused(settings: dict[str, Any]) -> None:
    with pytest.raises(ConfigError, match="needs the store raft or pysyncobj"):
        Node("a@127.0.0.1", cookie="a cookie for tests", states="voters", **settings)


def test_a_replica_whose_disk_hangs_is_not_waited_for_again_and_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with cluster() as sim:
            states, parts = states_of(sim.node("n3")), {b"%d" % number: b"x" for number in range(20)}
            await sim.start("n3", states.save(b"owner", b"", Fence(0, 1, 0), {}))
            await sim.start("n3", states.save(b"owner", b"", Fence(0, 1, 1), parts))
            await sim.run_for(2)
            monkeypatch.setattr(replica, "PAGE_ROWS", 2)
            monkeypatch.setattr(states._database, "run", lambda work: asyncio.Event().wait())
            began = sim.now
            assert await sim.start("n3", states.load(b"owner", b"")) == parts
            assert 1 < sim.now - began < 3

    simulate(main)


@pytest.mark.parametrize(
    ("code", "passes"), [(sqlite3.SQLITE_IOERR_SHMSIZE, True), (sqlite3.SQLITE_IOERR_FSYNC, False)]
)
def test_a_file_is_used_again_after_a_full_disk_but_not_after_a_failed_sync(
    code: int, passes: bool, tmp_path: Path
) -> None:
    def fail(database: sqlite3.Connection) -> None:
        error = sqlite3.OperationalError("disk I/O error")
        error.sqlite_errorcode = code
        raise error

    async def main() -> None:
        file = replica.open_file(tmp_path / replica.FILE)
        errors = await asyncio.gather(file.run(fail), file.run(lambda _: None), return_exceptions=True)
        await file.close()
        assert [error is None for error in errors] == [False, passes]

    run(main())


async def until(condition: Callable[[], object]) -> None:
    async with asyncio.timeout(30):
        while not condition():  # noqa: ASYNC110 -- nothing announces it
            await asyncio.sleep(0.02)


async def trimmed(node: Node) -> None:
    await node.store.range(RECORDS)  # its copy may lack what another node has written
    await until(lambda: not node.store.peek_range(RECORDS).value)


@pytest.mark.long
def test_real_voters_replace_their_damaged_and_deleted_files_one_after_the_other(tmp_path: Path) -> None:
    async def main() -> None:
        names = [f"{letter}@127.0.0.1:{free_port()}" for letter in "abc"]
        async with AsyncExitStack() as stack:

            async def start(name: str) -> Node:
                return await stack.enter_async_context(
                    voter(name, tmp_path / name[0], voters=names, exports=[Jobs])
                )

            nodes = [await start(name) for name in names]
            await asyncio.gather(*(node.ready() for node in nodes))
            assert await nodes[0].entity(Jobs, "x").within(30).call(Jobs.add, *range(20)) == 20
            await trimmed(nodes[0])
            for number, name in enumerate(names):
                file = tmp_path / name[0] / replica.FILE
                if number == 0:
                    await nodes[number].close()
                    file.write_bytes(b"damaged" * 1000)
                    nodes[number] = await start(name)
                elif number == 1:
                    await nodes[number].close()
                    with closing(sqlite3.connect(file)) as database, database:
                        database.execute("UPDATE rows SET value = zeroblob(length(value))")
                    nodes[number] = await start(name)
                else:
                    file.unlink()
                await until(lambda: "move states.db* away" in nodes[number].health().why)  # noqa: B023 -- awaited here
                await nodes[number].close()
                file.unlink(missing_ok=True)
                nodes[number] = await start(name)
                await until(lambda: nodes[number].health().ready)  # noqa: B023 -- awaited here
            assert await nodes[0].entity(Jobs, "x").within(30).call(Jobs.add, 20) == 21
            assert (await nodes[1].entity(Jobs, "x").within(30).call(Jobs.read))["jobs"][7] == Job("7")

    run(main())


@pytest.mark.long
def test_a_voter_gives_all_rows_of_an_old_file_checksums_before_it_is_ready(tmp_path: Path) -> None:
    name, file = f"a@127.0.0.1:{free_port()}", tmp_path / replica.FILE

    async def main() -> None:
        async with voter(name, tmp_path) as node:
            await node.ready()
            await states_of(node).save(b"owner", b"", Fence(0, 1, 0), {})
            await states_of(node).save(b"owner", b"", Fence(0, 1, 0), {b"a": b"1"})
            await trimmed(node)
        with closing(sqlite3.connect(file)) as database:
            database.executescript(
                "DROP TRIGGER row_added; DROP TRIGGER row_removed; DROP TABLE total;"
                "ALTER TABLE rows DROP crc; ALTER TABLE mark DROP crc"
            )
        async with voter(name, tmp_path) as node:
            await until(lambda: node.health().ready)
            assert await states_of(node).load(b"owner", b"") == {b"a": b"1"}

    run(main())
    with closing(sqlite3.connect(file)) as database:
        assert database.execute("SELECT crc != ? FROM rows", (replica.NO_CRC,)).fetchall() == [(True,)]


@pytest.mark.long
def test_a_voter_with_a_large_file_is_ready_before_it_finds_damage_in_the_last_rows(tmp_path, monkeypatch):
    monkeypatch.setattr(voters, "FIRST_PAGES", 1)
    name, check_page = f"a@127.0.0.1:{free_port()}", replica.check_page

    async def main():
        async with voter(name, tmp_path) as node:
            await node.ready()
            await states_of(node).save(b"owner", b"", Fence(0, 1, 0), {})
            await states_of(node).save(b"owner", b"", Fence(0, 1, 0), {b"%d" % n: b"1" for n in range(6)})
            await trimmed(node)
        with closing(sqlite3.connect(tmp_path / replica.FILE)) as database, database:
            database.execute("UPDATE rows SET value = x'00' WHERE key = (SELECT max(key) FROM rows)")
        monkeypatch.setattr(replica, "check_page", lambda *args: None if args[-1] else check_page(*args))
        async with voter(name, tmp_path) as node:
            await until(lambda: node.health().ready)
            monkeypatch.setattr(replica, "check_page", check_page)
            await until(lambda: "move states.db* away" in node.health().why)
            assert not node.health().ready

    run(main())


@pytest.mark.slow
def test_a_restored_cluster_has_the_states_of_a_current_file_or_none(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    name = f"a@127.0.0.1:{free_port()}"
    old, backup, early = tmp_path / "old", tmp_path / "backup", tmp_path / "early.db"

    async def read(data_dir: Path) -> dict[bytes, bytes]:
        async with voter(name, data_dir) as node:
            await node.ready()
            return await states_of(node).load(b"owner", b"")

    async def main() -> None:
        for number in (1, 2, 3):
            async with voter(name, old) as node:
                await node.ready()
                await states_of(node).save(b"owner", b"", Fence(0, number, 0), {})
                for write in range(2):
                    value = b"%d.%d" % (number, write)
                    await trimmed(node)
                    await states_of(node).save(b"owner", b"", Fence(0, number, write), {b"a": value})
                if number == 2:  # its journal has the last write
                    backup.write_bytes(await node._operations._take_backup())
            if number == 1:
                shutil.copy(old / replica.FILE, early)

        await _restore(old, True, tmp_path / "directory", name, None)
        assert await read(tmp_path / "directory") == {b"a": b"3.1"}
        with closing(sqlite3.connect(old / replica.FILE)) as database:
            database.execute("VACUUM INTO ?", [str(tmp_path / "late.db")])
        await _restore(backup, False, tmp_path / "both", name, tmp_path / "late.db")
        assert (await read(tmp_path / "both"))[b"a"].startswith(b"3.")
        with pytest.raises(CommandFailed, match="older than the store"):
            await _restore(backup, False, tmp_path / "stale", name, early)
        with pytest.raises(CommandFailed, match="another cluster"):
            await _restore(backup, False, tmp_path / "foreign", name, tmp_path / "directory" / replica.FILE)
        assert not capsys.readouterr().err
        await _restore(backup, False, tmp_path / "without", name, None)
        assert "NOT restored" in capsys.readouterr().err
        shutil.copy(old / replica.FILE, tmp_path / "without")  # of another cluster
        with pytest.raises(OSError, match="current replica"):
            await read(tmp_path / "without")

    run(main())
