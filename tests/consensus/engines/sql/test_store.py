"""The engine under the faults of its database."""

import asyncio

import pytest

from quorate.consensus import Delete, NoQuorum, OutcomeUnknown, Put, Timing, absent
from quorate.consensus.engines.sql.rows import batch_of
from quorate.core import pack
from tests.consensus.conformance.keys import put
from tests.consensus.conformance.watches import follow
from tests.support import run

from .engine import start_sql


def on(nodes, **options):
    def decorate(check):
        def test(caplog):
            async def main():
                async with start_sql(nodes, **options) as cluster:
                    await cluster.ready()
                    cluster.log = caplog
                    await check(cluster)

            run(main())

        return test

    return decorate


@on(1, timing=Timing.lan())
async def test_an_owner_in_the_lost_end_stops_before_the_next_begins_with_a_higher_fence(c):
    await c.do(c.stores.pop().close())
    await c.pass_time(5)
    old = c.start("old")
    first = await put(c, old, b"name")
    await c.cut(old)
    c.server.fail_over(lost_s=2)
    c.timing = Timing.local()  # a command does not know the preset of its cluster
    new = c.start("new")
    await c.until(new.session.valid)
    assert not old.session.valid()
    second = await c.do(new.txn([absent(b"name")], [Put(b"name", b"")]))
    assert second.succeeded and second.revision > first.create_revision


@on(2)
async def test_watches_follow_the_keys_back_after_a_loss(c):
    store = c.stores[0]
    seen = follow(store)
    kept = [await put(c, store, key, b"old") for key in (b"changed", b"deleted", b"renewed")]
    await c.pass_time(1)
    await c.do(
        store.txn([], [Put(b"changed", b"new"), Delete(b"deleted"), Delete(b"renewed"), Put(b"made", b"")])
    )
    lost = await put(c, store, b"renewed")
    late = follow(store)
    c.server.fail_over(lost_s=0.5)
    await c.until(lambda: store.session.id > lost.mod_revision)
    assert await c.do(store.range(b"")) == kept
    assert {event.key: event.now for event in seen} == {b"made": None} | {item.key: item for item in kept}
    assert len(late) == 5 and "has lost writes" in c.log.text


@on(2)
async def test_a_restore_in_place_begins_an_era(c):
    store = c.stores[0]
    lost = [await put(c, store, b"key") for _ in range(5)][-1]
    c.server.tables.go_back(c.clock.monotonic(), 5)
    await c.until(lambda: store.session.id > lost.mod_revision)
    assert await c.do(store.get(b"key")) is None and store.era > lost.mod_revision


@on(2)
async def test_fences_grow_although_the_clock_of_the_new_server_is_behind(c):
    store = c.stores[0]
    lost = await put(c, store, b"key")
    c.clock.jump_wall(-3600)
    c.server.fail_over(lost_rows=1)
    await c.until(lambda: store.session.id > lost.mod_revision)


@on(2)
async def test_a_restart_ends_the_sessions_and_keeps_the_keys(c):
    store = c.stores[0]
    kept = await put(c, store, b"kept")
    await put(c, store, b"owned", b"", store.session.id)
    c.server.restart()
    await c.until(lambda: store.session.id > kept.mod_revision)
    assert await c.do(store.range(b"")) == [kept] and "has lost" not in c.log.text


@on(1)
async def test_a_write_whose_reply_is_lost_is_applied_once(c):
    with c.server.trouble("lost-reply", calls=["append"], share=0.4):
        versions = [(await put(c, c.stores[0], b"key")).version for _ in range(8)]
    assert versions == list(range(1, 9))


@on(1)
async def test_errors_name_the_problem_and_say_whether_anything_happened(c):
    (store,) = c.stores
    for kind, error, text in [
        ("refusing", NoQuorum, "refuses connections"),
        ("read-only", NoQuorum, "read-only"),
        ("full", NoQuorum, "is full"),
        ("silent", OutcomeUnknown, "no reply"),
    ]:
        with c.server.trouble(kind), pytest.raises(error, match=text):
            await c.do(store.txn([], [Put(kind.encode(), b"")], timeout_s=10))
        await c.ready()
        assert text in c.log.text
    assert {item.key for item in await c.do(store.range(b""))} <= {b"silent"}
    assert c.log.text.count("is full") == 1


@on(1)
async def test_a_server_that_confirms_no_write_serves_no_read_after_the_lease(c):
    (store,) = c.stores
    with c.server.trouble("read-only"):
        await c.until(lambda: not store.session.valid())
        with pytest.raises(NoQuorum):
            await c.do(store.get(b"key"))


@on(2)
async def test_a_node_that_can_only_sign_gives_its_session_up(c):
    stuck, other = c.stores
    with c.server.trouble("silent", nodes=["n0"], calls=["read", "append"]):
        await c.until(other.leads)
        assert not stuck.session.valid()


@on(2)
async def test_the_log_is_compacted_and_late_nodes_load_the_snapshot(c):
    store, behind = c.stores
    await c.cut(behind)
    for number in range(300):
        await put(c, store, b"%d" % (number % 10))
    assert len(c.server.tables.log) < 60
    await c.heal(behind)
    for other in (behind, c.start("new")):
        assert await c.do(other.range(b"")) == await c.do(store.range(b""))
    assert "has lost" not in c.log.text


@on(1, snapshot_after_bytes=1 << 20)
async def test_concurrent_writes_share_rows(c):
    async def client(key):
        for _ in range(10):
            await c.stores[0].txn([], [Put(key, b"")])

    await c.do(asyncio.gather(*(client(b"%d" % number) for number in range(30))))
    assert len(c.server.tables.log) <= 13


@on(3, timing=Timing.lan())
async def test_three_idle_nodes_run_few_statements_a_second(c):
    for c.server.notifies, most in ((True, 10), (False, 15)):
        await c.pass_time(1)
        before = c.server.statements
        await c.pass_time(10)
        assert c.server.statements - before <= 10 * most


@on(1)
async def test_a_client_leads_only_while_it_is_alone(c):
    client = c.start("client-1@here")
    await c.do(c.stores[0].close())
    await c.until(client.leads)
    await c.until(c.start("worker").leads)
    await c.until(lambda: not client.leads())


@pytest.mark.parametrize(
    ("row", "text"),
    [(batch_of([pack([99])]), "upgrade it"), ((1, b"changed"), "does not match its checksum")],
)
def test_a_node_stops_at_a_row_that_it_cannot_apply(row, text):
    async def main():
        async with start_sql(1) as c:
            await c.ready()
            (store,), failures = c.stores, []
            store.subscribe_failure(failures.append)
            await c.do(store.database.append(store.era, *row))
            await c.until(lambda: failures)
            assert text in str(failures[0]) and not store.session.valid()

    run(main())


@on(1)
async def test_a_row_that_is_only_visible_is_not_acknowledged(c):
    with c.server.trouble("lost-reply", calls=["append"]), pytest.raises(OutcomeUnknown):
        await put(c, c.stores[0], b"key")
    assert (await c.do(c.stores[0].get(b"key"))).version == 1
