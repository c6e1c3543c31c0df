"""A session with a grace outlasts an outage of the database, and nothing else."""

from dataclasses import replace

from quorate.consensus import Timing
from quorate.consensus.downtime import RETURN_S
from quorate.consensus.engines.sql.rows import batch_of
from quorate.consensus.state.commands import CloseSession, ExpireSessions, OpenSession, encode
from tests.consensus.conformance.keys import put

from .test_store import on

GRACE = replace(Timing.lan(), grace_s=60.0)
PROMISE = replace(GRACE, lossless=True)


def sessions(c):
    return [store.session.id for store in c.stores]


async def outage(c, seconds):
    with c.server.trouble("refusing"):
        await c.pass_time(seconds)


async def heal(c):
    for store in c.stores:
        await c.heal(store)


async def until_valid(c):
    await c.until(lambda: all(store.session.valid() for store in c.stores))


def append(c, command):
    c.server.tables.append(c.stores[0].era, *batch_of([encode(command)]))


@on(2, timing=GRACE)
async def test_a_session_resumes_with_its_keys_and_says_so(c):
    store, told = c.stores[0], []
    before, kept = sessions(c), await put(c, store, b"owned", b"", store.session.id)
    store.session.subscribe(lambda *change: told.append(("session", *change)))
    store.session.subscribe_pauses(lambda *change: told.append(change))
    with c.server.trouble("refusing"):
        await c.pass_time(20)
        assert sessions(c) == before and not store.session.valid() and store.session.waited_s() > 17
    await until_valid(c)
    assert sessions(c) == before and await c.do(store.get(b"owned")) == kept
    assert told == [(before[0], True), (before[0], False)]


@on(1, timing=GRACE)
async def test_the_session_is_given_up_after_the_grace_or_when_the_node_stops(c):
    (store,) = c.stores
    with c.server.trouble("refusing"):
        await c.pass_time(63)
        assert (store.session.id, store.session.losses) == (0, 1)
    await until_valid(c)
    with c.server.trouble("refusing"):
        await c.pass_time(5)
        store.end_grace()
        assert store.session.id == 0


@on(1, timing=GRACE)
async def test_a_node_without_a_grace_counts_no_downtime_against_one_that_returns_late(c):
    (late,), c.timing = c.stores, Timing.lan()
    plain = c.start("plain")
    await until_valid(c)
    before = sessions(c)
    await c.cut(late)
    await outage(c, 20)
    await c.pass_time(9)
    assert plain.session.id > before[1]
    await heal(c)
    await until_valid(c)
    assert late.session.id == before[0]


@on(2, timing=GRACE)
async def test_a_node_that_is_cut_off_alone_expires_as_quickly_as_without_a_grace(c):
    away, other = c.stores
    session = away.session.id
    await c.cut(away)
    await c.pass_time(5)
    assert away.session.id == session and len(await c.do(other.sessions())) == 1
    await heal(c)
    await until_valid(c)
    assert away.session.id > session and not away.session.resumptions


@on(2, timing=GRACE)
async def test_outages_in_a_row_keep_no_dead_session_alive(c):
    dead, other = c.stores
    await c.cut(dead)
    for _ in range(12):
        await outage(c, 5)
        await c.pass_time(2)
    assert [one.id for one in await c.do(other.sessions())] == [other.session.id]


@on(1, timing=GRACE)
async def test_an_expiry_that_was_decided_before_a_resumption_does_nothing(c):
    (store,) = c.stores
    late = ExpireSessions.of(await c.do(store.sessions()))
    await outage(c, 5)
    await until_valid(c)
    append(c, late)
    assert tuple(one.id for one in await c.do(store.sessions())) == late.sessions == (store.session.id,)


@on(1, timing=GRACE)
async def test_there_is_no_grace_beside_a_session_of_the_last_release(c):
    (store,) = c.stores
    append(c, OpenSession(b"n" * 16, "old", 1, b"", 1000.0))
    _, old = await c.do(store.sessions())
    with c.server.trouble("refusing"):
        await c.pass_time(3)
        assert store.session.id == 0
    await until_valid(c)
    append(c, CloseSession(old.id))
    await c.do(store.sessions())
    assert store.session.grace_s == 60


@on(2, timing=GRACE)
async def test_a_restart_without_the_promise_ends_sessions_that_have_resumed_before(c):
    await outage(c, 5)
    await until_valid(c)
    before = sessions(c)
    c.server.restart()
    await c.until(lambda: min(sessions(c)) > max(before))


@on(2, timing=PROMISE, snapshot_after_bytes=2000)
async def test_with_the_promise_a_restart_keeps_the_sessions_even_if_a_new_node_opens_the_era(c):
    before, era, waiting = sessions(c), c.stores[0].era, list(c.stores)
    for store in waiting:
        await c.cut(store)
    c.server.restart()
    c.timing = Timing.lan()
    new = c.start("new")
    await c.until(new.session.valid)
    await heal(c)
    await until_valid(c)
    assert sessions(c)[:2] == before and waiting[0].era > era
    for _ in range(20):  # so that a snapshot has the resumptions
        await put(c, new, b"key")
    later = c.start("later")
    await c.until(later.session.valid)
    assert [one.resumption > 0 for one in await c.do(later.sessions())] == [True, True, False, False]


@on(2, timing=PROMISE, snapshot_after_bytes=1000)
async def test_a_burst_of_writes_after_a_restart_leaves_the_log_for_a_node_that_returns_later(c):
    (leader, late), before = c.stores, sessions(c)
    await c.cut(late)
    c.server.restart()
    await c.until(lambda: leader.session.resumptions)
    for _ in range(20):
        await put(c, leader, b"key")
    await heal(c)
    await until_valid(c)
    assert sessions(c) == before
    first = min(c.server.tables.log)
    await c.pass_time(RETURN_S)
    for _ in range(20):
        await put(c, leader, b"key")
    assert min(c.server.tables.log) > first


@on(2, timing=PROMISE)
async def test_a_loss_of_nothing_but_beats_ends_the_sessions(c):
    await c.pass_time(5)
    before = sessions(c)
    assert not c.server.fail_over(lost_s=2).rows
    await c.until(lambda: min(sessions(c)) > max(before))


@on(2, timing=PROMISE)
async def test_a_node_that_finds_a_loss_after_the_sessions_were_kept_ends_them(c):
    early, knowing = c.stores
    before = sessions(c)
    await c.cut(early)
    await c.pass_time(1)
    await put(c, knowing, b"lost")
    await c.cut(knowing)
    c.server.fail_over(lost_rows=1)
    await c.heal(early)
    await c.until(lambda: early.session.resumptions)
    await heal(c)
    await c.until(lambda: min(sessions(c)) > max(before))
    assert not knowing.session.resumptions


@on(2, timing=PROMISE)
async def test_a_node_that_knows_of_a_loss_opens_the_era_before_one_that_came_a_moment_earlier(c):
    early, knowing = c.stores
    before = sessions(c)
    await c.cut(early)
    await c.pass_time(1)
    await put(c, knowing, b"lost")
    await c.cut(knowing)
    c.server.fail_over(lost_rows=1)
    await c.heal(early)
    await c.pass_time(0.5)
    await heal(c)
    await c.until(lambda: min(sessions(c)) > max(before))
    assert not early.session.resumptions
