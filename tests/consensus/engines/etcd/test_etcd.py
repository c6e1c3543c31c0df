"""The `etcd` engine beside real members of etcd that fail."""

import asyncio
import shutil
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any

import grpc
import pytest
from aetcd import rpc

from quorate.consensus import (
    Delete,
    Event,
    Get,
    NoQuorum,
    Op,
    OutcomeUnknown,
    Overloaded,
    Put,
    SessionLost,
    StoreError,
    StoreStopped,
    Timing,
    absent,
    present,
    unchanged,
)
from quorate.consensus.engines.etcd.address import KEYS, RECORDS, EtcdAddress
from quorate.consensus.engines.etcd.connection import Connection
from quorate.consensus.engines.etcd.groups import UNDER_WAY
from quorate.consensus.engines.etcd.mirror import PAGE, PAGE_BYTES, Mirror
from quorate.consensus.engines.etcd.sessions import LEASE_RENEWAL_S, SIGNS, TICKETS, sign_key
from quorate.consensus.engines.etcd.store import CALLERS
from quorate.consensus.engines.etcd.transactions import RECEIPTS
from quorate.consensus.engines.memory.authority import KeptSession
from quorate.consensus.state.keyspace import successor
from quorate.consensus.store import VALUE_LIMIT_BYTES
from quorate.core import RealClock, TooLarge
from quorate.outage import what_is_missing
from tests.support import run

from .engine import EtcdCluster
from .members import Members

pytestmark = pytest.mark.skipif(shutil.which("etcd") is None, reason="etcd is not installed")


@asynccontextmanager
async def stores(folder: Path, members: int = 1, nodes: int = 1) -> AsyncIterator[EtcdCluster]:
    async with Members(folder, members) as running:
        cluster = EtcdCluster(running, nodes, Timing.lan())
        await cluster.ready()
        yield cluster
        for store in cluster.stores:
            await store.close()


def from_test(request: Any) -> bool:
    """Whether this is a transaction of the test, with the key `new`. The store has its own ones at any time."""
    return isinstance(request, rpc.TxnRequest) and b"new" in request.SerializeToString()


def lose_replies(cluster: EtcdCluster, count: int) -> None:
    """The next transactions of the test arrive, but their replies are lost."""
    connection = cluster.stores[0]._connection
    send = connection._sent

    async def lost(call: Any, request: Any, timeout_s: float) -> Any:
        nonlocal count
        reply = await send(call, request, timeout_s)
        if count and from_test(request):
            count -= 1
            raise grpc.aio.AioRpcError(
                grpc.StatusCode.UNAVAILABLE, grpc.aio.Metadata(), grpc.aio.Metadata(), "Socket closed"
            )
        return reply

    vars(connection)["_sent"] = lost


def test_a_transaction_whose_reply_is_lost_is_carried_out_once_and_its_results_are_known(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            old = (await store.txn([], [Put(b"old", b"1"), Put(b"count", b"0")])).results[0]
            ops: list[Op] = [
                Get(b"new"),
                Put(b"new", b"2"),
                Get(b"new"),
                Delete(b"old"),
                Delete(b"nothing"),
                Get(b"old"),
            ]
            lose_replies(cluster, 2)
            done = await store.txn([present(b"old")], ops)
            new = await store.get(b"new")
            assert new is not None and new.version == 1 and new.mod_revision == done.revision
            assert done.succeeded and done.results == (None, new, new, old, None, None)
            lose_replies(cluster, 1)
            refused = await store.txn([absent(b"new")], ops, [Get(b"new"), Put(b"else", b"")])
            assert not refused.succeeded and refused.results[0] == new
            assert [item.key for item in await store.range(b"")] == [b"count", b"else", b"new"]

    run(main())


def test_a_refusal_says_nothing_about_an_earlier_copy_whose_reply_is_lost(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            lose_replies(cluster, 1)
            send, copies = store._connection._sent, 0

            async def refuse_the_second(call: Any, request: Any, timeout_s: float) -> Any:
                nonlocal copies
                copies += from_test(request)
                if copies == 2 and from_test(request):
                    nothing = grpc.aio.Metadata()
                    code = grpc.StatusCode.RESOURCE_EXHAUSTED
                    raise grpc.aio.AioRpcError(code, nothing, nothing, "too many requests")
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = refuse_the_second
            with pytest.raises(OutcomeUnknown) as raised:
                await store.txn([], [Put(b"new", b"")])
            assert "too many requests" in str(raised.value) and "nothing happened" not in str(raised.value)
            assert await store.get(b"new") is not None

    run(main())


def test_a_transaction_that_was_given_up_is_not_taken_for_the_next_one(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            await store.txn([], [Put(b"old", b"")])
            send: Any = store._connection._sent
            held = asyncio.get_running_loop().create_future()

            async def hold(call: Any, request: Any, timeout_s: float) -> Any:
                if from_test(request):
                    held.set_result((call, request))
                    await asyncio.Event().wait()
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = hold
            given_up = asyncio.ensure_future(store.txn([], [Put(b"new", b"")]))
            late = await held
            given_up.cancel()
            await asyncio.gather(given_up, return_exceptions=True)
            await send(*late, 5.0)
            done = await store.txn([absent(b"next")], [Put(b"next", b"")])
            assert done.succeeded and done.results == (await store.get(b"next"),)
            request, free = late[1].SerializeToString(), store._transactions
            await cluster.until(lambda: any(receipt.key in request for receipt in free._free))

    run(main())


def test_late_copies_of_the_requests_of_an_ended_session_change_nothing(tmp_path: Path) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            cluster = EtcdCluster(members, 1, Timing.lan())
            (store,) = cluster.stores
            send, sent = store._connection._sent, []

            async def recorded(call: Any, request: Any, timeout_s: float) -> Any:
                sent.append((call, request))
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = recorded
            await cluster.until(store.leads)
            session = store.session.id
            await store.txn([], [Put(b"new", b""), Put(b"own", b"", session)])
            await store.close()
            other = cluster.start("other")
            await other.txn([], [Delete(b"new")])
            for call, request in sent:
                if not isinstance(request, rpc.LeaseRevokeRequest):
                    with suppress(grpc.aio.AioRpcError):
                        await other._connection._sent(call, request, 5.0)
            await other.txn([], [Put(b"last", b"")])
            assert [item.key for item in await other.range(b"")] == [b"last"]
            assert session not in {item.session for item in other._mirror.records.view().values()}
            await other.close()

    run(main())


@pytest.mark.long
def test_while_members_of_etcd_are_killed_in_turn_every_increment_counts_once(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path, members=3, nodes=2) as cluster:
            done, unknown, over = 0, 0, False

            async def count(number: int) -> None:
                nonlocal done, unknown
                store = cluster.stores[number % 2]
                while not over:
                    try:
                        item = await store.get(b"n")
                        value, revision = (int(item.value), item.mod_revision) if item is not None else (0, 0)
                        put = Put(b"n", b"%d" % (value + 1))
                        result = await store.txn([unchanged(b"n", revision)], [put])
                        done += result.succeeded
                    except OutcomeUnknown:
                        unknown += 1
                    except StoreError:
                        await asyncio.sleep(0.1)

            counting = [asyncio.ensure_future(count(number)) for number in range(6)]

            async def progress() -> None:
                enough = done + 20
                await cluster.until(lambda: done > enough)

            for member in range(3):
                await cluster.members.kill(member)
                await progress()
                await cluster.members.start(member)
                await progress()
            over = True
            await asyncio.gather(*counting)
            item = await cluster.stores[0].get(b"n")
            assert item is not None and done <= int(item.value) <= done + unknown

    run(main())


@pytest.mark.long
def test_a_late_watch_follows_the_requests_to_another_member_of_etcd(tmp_path: Path) -> None:
    """The slow member's watch is never silent, but it is always too far behind for a write to end."""

    async def main() -> None:
        async with stores(tmp_path, members=3) as cluster:
            (store,) = cluster.stores
            connection, mirror = store._connection, store._mirror
            open_stream, receive = connection.stream, mirror._receive
            is_slow = True

            async def stream(*args: Any, **options: Any) -> Any:
                nonlocal is_slow
                is_slow = False
                return await open_stream(*args, **options)

            async def receive_unless_slow(events: Any, *, complete: bool) -> None:
                if not is_slow:
                    await receive(events, complete=complete)

            vars(connection)["stream"], vars(mirror)["_receive"] = stream, receive_unless_slow
            connection.leave(connection.number, TimeoutError())
            await cluster.do(store.txn([], [Put(b"k", b"v")], timeout_s=10))
            assert store.peek(b"k").value is not None

    run(main())


@pytest.mark.long
def test_a_node_whose_member_of_etcd_freezes_goes_on_with_another_one(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path, members=3) as cluster:
            (store,) = cluster.stores
            cluster.members.pause(store._connection.number)

            async def write() -> None:
                while store.peek(b"k").value is None:
                    with suppress(StoreError):
                        await store.txn([], [Put(b"k", b"")])

            await cluster.do(write(), within_s=30)

    run(main())


def test_many_transactions_take_turns_and_urgent_ones_do_not_wait(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            send: Any = store._connection._sent
            held, sent = asyncio.Event(), 0

            async def hold(call: Any, request: Any, timeout_s: float) -> Any:
                nonlocal sent
                if from_test(request):
                    sent += 1
                    await held.wait()
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = hold
            many = [store.txn([], [Put(b"new/%d" % n, b"")], timeout_s=60) for n in range(2 * CALLERS)]
            waiting = asyncio.gather(*many)
            await store.txn([], [Put(b"urgent", b"")], urgent=True)
            assert sent == UNDER_WAY
            with pytest.raises(Overloaded, match="nothing happened"):
                await store.txn([], [Put(b"late", b"")], timeout_s=0.01)
            assert store.peek(b"late").value is None
            held.set()
            assert all(done.succeeded for done in await waiting)

    run(main())


def test_transactions_that_go_together_do_not_affect_each_other(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            lose_replies(cluster, 2)
            pairs = [
                store.txn([absent(b"new/%d" % (n // 2))], [Put(b"new/%d" % (n // 2), b"%d" % n)])
                for n in range(60)
            ]
            lost = store.txn([], [Put(b"new", b"", 12345)])
            *done, refused = await asyncio.gather(*pairs, lost, return_exceptions=True)
            assert isinstance(refused, SessionLost)
            won = [not isinstance(one, BaseException) and one.succeeded for one in done]
            assert [sum(won[n : n + 2]) for n in range(0, 60, 2)] == [1] * 30
            for n in range(30):
                assert (found := store.peek(b"new/%d" % n).value) is not None and won[int(found.value)]

    run(main())


def test_callers_that_have_given_up_do_not_block_others(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            await store.txn([], [Put(b"new", b"")])
            cluster.members.pause(0)
            for _ in range(2):
                given_up = [
                    asyncio.ensure_future(store.txn([], [Put(b"new/%d" % n, b"")])) for n in range(CALLERS)
                ]
                await asyncio.wait(given_up, timeout=0.1)
                for one in given_up:
                    one.cancel()
                await asyncio.wait(given_up)
            waiting = [store.txn([], [Put(b"new/%d" % n, b"")]) for n in range(CALLERS)]
            done = asyncio.gather(*waiting)
            await asyncio.wait([done], timeout=0.1)
            cluster.members.resume(0)
            assert len(await done) == CALLERS

    run(main())


def test_a_store_that_is_closed_tells_all_callers(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            await store.txn([], [Put(b"new", b"")])
            cluster.members.pause(0)
            calls = [store.txn([], [Put(b"new/%d" % n, b"")], urgent=n == 0) for n in range(5)]
            done = asyncio.gather(*calls, return_exceptions=True)
            await asyncio.wait([done], timeout=0.2)
            await store.close()
            assert {type(error) for error in await done} <= {OutcomeUnknown, StoreStopped}
            cluster.members.resume(0)

    run(main())


def test_a_copy_that_etcd_can_no_longer_bring_up_to_date_step_by_step_is_told_the_differences(
    tmp_path: Path,
) -> None:
    async def main() -> None:
        async with stores(tmp_path, nodes=2) as cluster:
            store, other = cluster.stores
            await store.txn([], [Put(b"kept", b"1"), Put(b"gone", b"1"), Put(b"changed", b"1")])
            await cluster.until(lambda: other.peek(b"gone").value)
            seen: list[Event] = []
            other.watch(b"", seen.extend)
            follow, listed, held = other._mirror._follow, asyncio.Event(), asyncio.Event()

            async def later() -> bool:
                listed.set()
                await held.wait()
                return await follow()

            vars(other._mirror)["_follow"] = later
            (following,) = [task for task in other._tasks._tasks if "._follow()" in repr(task)]
            following.cancel()
            await asyncio.wait([following])
            other._tasks.start(other._follow())
            await listed.wait()
            for number in range(3):
                await store.txn([], [Put(b"changed", b"%d" % number)])
            revision = (await store.txn([], [Delete(b"gone"), Put(b"new", b"")])).revision
            request = rpc.CompactionRequest(revision=revision, physical=True)
            await store._connection.write(
                lambda channel: rpc.KVStub(channel).Compact, request, store._deadline(None)
            )
            assert seen == [], "the copy was not held back"
            held.set()
            await cluster.until(lambda: other.peek(b"new").value)
            assert {event.key: event.now and event.now.value for event in seen} == {
                b"changed": b"2",
                b"gone": None,
                b"new": b"",
            }

    run(main())


def test_a_copy_notices_that_etcd_has_forgotten_the_deletion_which_follows_it(tmp_path: Path) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            clock, address = RealClock(), EtcdAddress.parse(members.address)
            connection = Connection(address, clock, 5.0)

            async def change(method: str, request: Any) -> int:
                done = await connection.write(
                    lambda channel: getattr(rpc.KVStub(channel), method), request, deadline
                )
                return int(done.header.revision)

            deadline = clock.monotonic() + 30
            key = address.prefix + KEYS + b"gone"
            await change("Put", rpc.PutRequest(key=key))
            mirror = Mirror(connection, clock, address.prefix, 5.0, lambda *_: None)
            await mirror._list()
            revision = await change("DeleteRange", rpc.DeleteRangeRequest(key=key))
            assert revision == mirror.revision + 1
            await change("Compact", rpc.CompactionRequest(revision=revision, physical=True))
            assert not await mirror._follow()
            await connection.close()

    run(main())


@pytest.mark.long
def test_the_keys_of_a_session_disappear_together_even_if_etcd_sends_them_in_parts(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path, nodes=2) as cluster:
            store, other = cluster.stores
            for batch in range(8):
                keys = [b"%d/%d/" % (batch, number) + bytes(4000) for number in range(100)]
                await store.txn([], [Put(key, b"", store.session.id) for key in keys])
            await cluster.until(lambda: len(other.peek_range(b"").value) == 800)
            left: list[int] = []
            other.watch(b"", lambda _: left.append(len(other.peek_range(b"").value)))
            await store.close()
            await cluster.until(lambda: not other._mirror.keys.view() and left)
            assert set(left) == {0}

    run(main())


def test_a_transaction_that_etcd_cannot_take_is_refused_as_too_large(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            for size in (900_000, VALUE_LIMIT_BYTES):
                with pytest.raises(TooLarge):
                    await store.txn([], [Put(b"a", bytes(size)), Put(b"b", bytes(size))])
            with pytest.raises(TooLarge, match="too many operations"):
                await store.txn([], [Put(b"%d" % number, b"", 1000 + number) for number in range(120)])

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("late", ["ticket", "reply"])
def test_a_session_is_opened_even_if_something_arrives_late(tmp_path: Path, late: str) -> None:
    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            cluster = EtcdCluster(members, 1, Timing.lan())
            (store,) = cluster.stores
            send: Any = store._connection._sent
            tickets: list[tuple[Any, Any]] = []

            async def disturb(call: Any, request: Any, timeout_s: float) -> Any:
                if isinstance(request, rpc.PutRequest):
                    tickets.append((call, request))
                elif TICKETS in request.SerializeToString() and len(tickets) == 1:
                    await send(*(tickets[0] if late == "ticket" else (call, request)), timeout_s)
                    # The copy of this node does not contain the revision of another program.
                    await send(tickets[0][0], rpc.PutRequest(key=b"of another program"), timeout_s)
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = disturb
            await cluster.until(store.session.valid)
            assert len(tickets) == (2 if late == "ticket" else 1)
            await store.close()

    run(main())


@pytest.mark.long
def test_only_the_nodes_decide_when_a_session_ends(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path, nodes=2) as cluster:
            store, other = cluster.stores
            session = store.session.id
            await store.txn([], [Put(b"own", b"", session)])
            sessions, deadline = other._sessions, other._deadline(None)
            # A node that has missed a renewal ends nothing.
            (old,) = (item for item in other._mirror.records.range(SIGNS) if item.key == sign_key(session))
            await store._sessions.renew(session, [], deadline)
            await sessions.end(session, old.mod_revision, deadline)
            assert await store.get(b"own") is not None
            # Where a node has decided that a session is over, there is no way back.
            decided, held = asyncio.Event(), asyncio.Event()

            async def later(revoke: Any, *arguments: Any) -> None:
                decided.set()
                await held.wait()
                await revoke(*arguments)

            for one in (store._sessions, sessions):
                vars(one)["_revoke"] = partial(later, one._revoke)
            await cluster.suspend(store)
            await cluster.until(decided.is_set)
            assert not store.session.valid()
            assert await store._sessions.renew(session, [], store._deadline(None)) is None
            held.set()
            await cluster.until(lambda: other.peek(b"own").value is None)
            await cluster.resume(store)

    run(main())


def test_a_node_whose_receipts_were_deleted_goes_on_with_a_new_session(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            session, receipts = store.session.id, store._prefix + RECORDS + RECEIPTS
            await store.txn([], [Put(b"k", b"")])
            request = rpc.DeleteRangeRequest(key=receipts, range_end=successor(receipts))
            await store._connection.write(
                lambda channel: rpc.KVStub(channel).DeleteRange, request, store._deadline(None)
            )
            with pytest.raises(SessionLost):
                await store.txn([], [Put(b"own", b"", session)])
            await store.txn([], [Put(b"own", b"")])
            assert store.session.id > session

    run(main())


def test_a_read_that_a_compaction_interrupts_starts_again(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            for batch in range(PAGE // 100 + 1):
                await store.txn([], [Put(b"%d/%d" % (batch, number), b"") for number in range(100)])
            read, compacted = store._connection.read, False

            async def compact(call: Any, request: Any, deadline: float, **more: Any) -> Any:
                nonlocal compacted
                reply = await read(call, request, deadline, **more)
                if reply.more and not compacted:
                    compacted = True
                    revision = (await store.txn([], [Put(b"last", b"")])).revision
                    compaction = rpc.CompactionRequest(revision=revision)
                    await read(lambda channel: rpc.KVStub(channel).Compact, compaction, deadline)
                return reply

            vars(store._connection)["read"] = compact
            assert len(await store.range(b"")) == PAGE + 101 and compacted

    run(main())


def test_a_node_that_gets_no_session_because_etcd_is_full_logs_that_once(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            store = cluster.start("late")
            send, tries = store._connection._sent, 0

            async def refuse(call: Any, request: Any, timeout_s: float) -> Any:
                nonlocal tries
                if isinstance(request, rpc.PutRequest):
                    tries += 1
                    nothing = grpc.aio.Metadata()
                    text = "etcdserver: mvcc: database space exceeded"
                    raise grpc.aio.AioRpcError(grpc.StatusCode.RESOURCE_EXHAUSTED, nothing, nothing, text)
                return await send(call, request, timeout_s)

            vars(store._connection)["_sent"] = refuse
            await cluster.until(lambda: tries >= 3)
            assert caplog.text.count("database space exceeded") == 1
            with pytest.raises(NoQuorum, match="database space exceeded"):
                await store.txn([], [Put(b"k", b"")], timeout_s=0.01)
            assert "database space exceeded" in what_is_missing("late", store, (), (), {})
            await store.close()

    run(main())


@pytest.mark.long
def test_where_etcd_has_lost_changes_nodes_do_nothing_more_and_say_so(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    async def main() -> None:
        async with stores(tmp_path, nodes=2) as cluster:
            await cluster.members.kill(0)
            shutil.rmtree(tmp_path / "m0")
            await cluster.members.start(0)
            await cluster.until(lambda: not any(store.session.valid() for store in cluster.stores))
            for store in cluster.stores:
                with pytest.raises(StoreError, match="etcd has lost changes"):
                    await store.txn([], [Put(b"k", b"")])
            assert [record.levelname for record in caplog.records].count("ERROR") == len(cluster.stores)

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("has_sessions", [True, False])
def test_a_restored_etcd_is_noticed_even_if_its_revision_has_passed_that_of_the_nodes(
    tmp_path: Path, has_sessions: bool
) -> None:
    async def main() -> None:
        data, backup = tmp_path / "m0", tmp_path / "backup"
        async with Members(tmp_path, 1) as members:

            async def restart(source: Path, target: Path) -> None:
                await members.kill(0)
                shutil.rmtree(target, ignore_errors=True)
                shutil.copytree(source, target)
                await members.start(0)

            other = Connection(EtcdAddress.parse(members.address), RealClock(), 1.0)
            put = rpc.PutRequest(key=b"of another program")

            async def write() -> None:
                await other.write(lambda channel: rpc.KVStub(channel).Put, put, RealClock().monotonic() + 30)

            await write()
            if not has_sessions:
                await restart(data, backup)
            cluster = EtcdCluster(members, 2, Timing.lan())
            await cluster.ready()
            if has_sessions:
                await restart(data, backup)
                await cluster.ready()
            for store in cluster.stores:
                await store.txn([], [Put(b"k", b"")])
            away = asyncio.Event()
            for store in cluster.stores:
                vars(store._connection)["_sent"] = partial(after, away, store._connection._sent)
            await restart(backup, data)
            other = Connection(EtcdAddress.parse(members.address), RealClock(), 1.0)
            while other.revision <= max(store._connection.revision for store in cluster.stores):
                await write()
            away.set()
            await cluster.until(lambda: all(store._connection.lost_changes for store in cluster.stores))
            await cluster.until(lambda: not any(store.session.valid() for store in cluster.stores))
            for store in cluster.stores:
                await store.close()

    async def after(event: asyncio.Event, send: Any, *arguments: Any) -> Any:
        await event.wait()
        return await send(*arguments)

    run(main())


def test_a_node_renews_the_lease_of_its_session_when_an_hour_has_passed(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            sessions = cluster.stores[0]._sessions
            before = sessions._lease_renewed_at = sessions._lease_renewed_at - LEASE_RENEWAL_S
            await cluster.until(lambda: sessions._lease_renewed_at > before)

    run(main())


@pytest.mark.long
def test_nodes_whose_leader_hands_over_or_dies_have_another_one(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path, nodes=3) as cluster:
            first = cluster.leader()
            assert await first.transfer_leadership() and not first.leads()
            await cluster.until(lambda: sum(store.leads() for store in cluster.stores) == 1)
            second = cluster.leader()
            await cluster.crash(second)
            cluster.stores.remove(cluster.own(second))
            await cluster.until(lambda: sum(store.leads() for store in cluster.stores) == 1)

    run(main())


def test_a_recorded_session_from_an_earlier_etcd_does_not_end_that_of_another_node(tmp_path: Path) -> None:
    """A new etcd at the same address gives out the same ids again."""

    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            session = store.session.id
            cluster.records["returned"] = record = KeptSession()
            await record.write(session)
            cluster.stores.append(returned := cluster.start("returned"))
            await cluster.until(returned.session.valid)
            assert session in [info.id for info in await returned.sessions()]

    run(main())


@pytest.mark.long
def test_large_values_are_listed_in_small_pages_that_are_requested_once(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            for number in range(60):
                await store.txn([], [Put(b"%d" % number, bytes(PAGE_BYTES // 16))], timeout_s=30)
            connection = Connection(EtcdAddress.parse(cluster.members.address), RealClock(), 0.002)
            await connection.read(
                lambda channel: rpc.KVStub(channel).Range,
                rpc.RangeRequest(key=b"k"),
                RealClock().monotonic() + 60,
            )
            send, limits = connection._sent, list[int]()

            async def count(call: Any, request: Any, timeout_s: float) -> Any:
                limits.append(request.limit)
                return await send(call, request, timeout_s)

            vars(connection)["_sent"] = count
            mirror = Mirror(connection, RealClock(), b"test/", 1.0, lambda *_: None)
            assert len(await mirror.range(KEYS, RealClock().monotonic() + 60)) == 60
            assert len(limits) == 4 and max(limits) <= 16
            await connection.close()

    run(main())


@pytest.mark.long
@pytest.mark.parametrize("key", [b"session/x", b"alive/x", b"alive/1", b"session/1"])
def test_a_record_that_no_node_has_written_does_no_harm(tmp_path: Path, key: bytes) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            key_in_etcd = b"test/" + RECORDS + key
            for request in (rpc.PutRequest(key=key_in_etcd), rpc.DeleteRangeRequest(key=key_in_etcd)):
                method = "Put" if isinstance(request, rpc.PutRequest) else "DeleteRange"
                call = partial(lambda method, channel: getattr(rpc.KVStub(channel), method), method)
                await store._connection.write(call, request, RealClock().monotonic() + 30)
                await store.txn([], [Put(b"k", b"")])
                assert store._sessions.silent(RealClock().monotonic(), store._keeper.downtime) == []
                assert [info.id for info in await store.sessions()] == [store.session.id]

    run(main())


def test_a_store_whose_copy_has_failed_gives_up_its_session_and_says_so(tmp_path: Path) -> None:
    async def main() -> None:
        async with stores(tmp_path) as cluster:
            (store,) = cluster.stores
            failures: list[Exception] = []
            store.subscribe_failure(failures.append)
            vars(store._mirror)["_changed"] = None
            await cluster.until(lambda: bool(failures))
            assert isinstance(failures[0], StoreStopped) and not store.session.valid()
            with pytest.raises(StoreStopped, match="internal error"):
                await store.get(b"k")

    run(main())


@pytest.mark.long
def test_a_closed_store_leaves_nothing_for_the_next_event_loop(tmp_path: Path) -> None:
    """gRPC reports late completions in whichever loop uses it next. That happened after one in five."""

    async def use(members: Members) -> None:
        cluster = EtcdCluster(members, 2, Timing.wan())
        for store in cluster.stores:
            await store.get(b"key")
        for store in cluster.stores:
            await store.close()

    async def main() -> None:
        async with Members(tmp_path, 1) as members:
            for _ in range(40):
                await asyncio.to_thread(run, use(members))

    run(main())


def test_closing_waits_for_a_request_whose_caller_was_cancelled() -> None:
    async def main() -> None:
        connection = Connection(EtcdAddress.parse("etcd://127.0.0.1:1/test"), RealClock(), 3600)
        sent, reply = asyncio.Event(), asyncio.Future[None]()
        vars(connection)["_send"] = lambda *_: sent.set() or reply
        caller = asyncio.create_task(connection.write(print, None, RealClock().monotonic() + 3600))
        await sent.wait()
        connection.closing = True
        caller.cancel()
        closed = asyncio.create_task(connection.close())
        await asyncio.wait([caller])
        assert not reply.cancelled() and not closed.done()
        reply.set_result(None)
        await closed

    run(main())
