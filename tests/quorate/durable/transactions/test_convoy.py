"""The queued messages of an object with a model share a commit, and nothing that they have seen gets out before it."""

import asyncio

import pytest

import quorate
from quorate.durable.stores.hints import EXPIRING
from quorate.jepsen_like import simulate
from tests.quorate.durable.stores.support import Database, cluster, find, owner
from tests.quorate.integrations.test_otel import Spans

from .support import Ear, Purse, Refusal, Typed, numbered, on_bench


def cents(self):
    return self.read().get("cents", 0)


def put(self, name, value):
    setattr(self.state, name, value)


def add(self):
    put(self, "cents", cents(self) + 1)
    return cents(self)


def refuse(self):
    raise Refusal(cents(self))


async def queued(bench, *codes, keyed=False):
    """Make calls that are all in the mailbox when the first one begins. Returns them a moment after that."""
    opened = asyncio.Event()
    calls = [bench.do(lambda _: opened.wait())]
    for place, code in enumerate(codes, 1):
        how, run = code if isinstance(code, tuple) else ("plain", code)
        calls.append(bench.do(run, how=how, key=place if keyed else None))
    await asyncio.sleep(0.1)
    opened.set()
    await asyncio.sleep(0.1)
    return calls[1:]


async def outcomes(calls):
    results = await asyncio.gather(*calls, return_exceptions=True)
    return [type(one) if isinstance(one, Exception) else one for one in results]


def refuse_next_write(database):
    async def save(*_):
        del database.save
        raise quorate.StaleFence("refused")

    database.save, database.down = save, False


def limit_writes(database, limit_bytes):
    async def save(owner, key, fence, changes):
        if (size_bytes := sum(map(len, filter(None, changes.values())))) > limit_bytes:
            raise quorate.TooLarge("too large", size_bytes=size_bytes, limit_bytes=limit_bytes)
        await Database.save(database, owner, key, fence, changes)

    database.save = save


@pytest.mark.parametrize("keyed", [False, True])
@on_bench(Typed)
async def test_queued_calls_share_a_commit(bench, keyed):
    for _ in range(1 + keyed):
        assert await outcomes(await queued(bench, *[add] * 64, keyed=keyed)) == list(range(1, 65))
    are_hints = [all(part.startswith(EXPIRING) for part in one) for one in bench.database.written]
    assert are_hints == [True] * keyed + [False]
    assert await bench.stored() == {"cents": 64}


@on_bench(Typed)
async def test_a_long_backlog_is_saved_in_commits_of_a_limited_size(bench):
    bench.database.down = True
    calls = await queued(bench, *[add] * 300)
    await asyncio.sleep(0.5)
    bench.database.down = False
    assert await outcomes(calls) == list(range(1, 301))
    assert await bench.stored() == {"cents": 300}
    assert len(bench.database.written) == 3


@on_bench(Typed)
async def test_deliveries_of_outboxes_share_a_commit(bench):
    opened, credit = asyncio.Event(), numbered(add)
    busy = bench.do(lambda _: opened.wait())
    pay = numbered(lambda self: bench.ref.after_save(Typed.plain, credit))
    await asyncio.gather(*(bench.node.entity(Typed, key).call(Typed.plain, pay) for key in range(10)))
    await asyncio.sleep(0.5)
    opened.set()
    await busy
    assert await bench.stored() == {"cents": 10}
    assert sum(b"cents" in changes for changes in bench.database.written) <= 2


@on_bench(Typed)
async def test_all_replies_wait_for_the_commit_and_keep_their_order(bench):
    bench.database.down, order = True, []
    calls = await queued(bench, add, cents, lambda self: self.caller().reply("early"), refuse, add, cents)
    for call in calls:
        call.add_done_callback(order.append)
    await asyncio.sleep(1)
    assert not order
    bench.database.down = False
    assert await outcomes(calls) == [1, 1, "early", Refusal, 2, 2]
    assert order == calls


@pytest.mark.parametrize("stored", [True, False])
@pytest.mark.parametrize(
    "way", ["cast", "send", "publish", "task", "coroutine", "keyed coroutine", "async def", "continue"]
)
@on_bench(Typed)
async def test_nothing_acts_outside_on_an_unsaved_change(bench, way, stored):
    ear, shipped = await bench.node.start(Ear), []
    bench.node.groups.join("ears", ear)

    async def ship(paid):
        shipped.append(paid)

    code = {
        "cast": lambda self: ear.cast(Ear.hear, cents(self)),
        "send": lambda self: self.node.send(ear.pid, cents(self)),
        "publish": lambda self: self.node.groups.publish("ears", cents(self)),
        "task": lambda self: bool(asyncio.create_task(ship(cents(self)))),
        "async def": ("awaited", lambda self: shipped.append(cents(self))),
        "continue": lambda self: self.continue_with(numbered(lambda self: shipped.append(cents(self)))),
    }.get(way, lambda self: ship(cents(self)))
    bench.database.down = True
    calls = await queued(bench, add, code, keyed=way == "keyed coroutine")
    assert shipped + await ear.call(Ear.heard) == []
    bench.database.down = False
    if not stored:
        refuse_next_write(bench.database)
    await outcomes(calls)
    saved = await bench.stored()
    assert bool(saved) == (stored or way == "keyed coroutine")
    assert sum(shipped + await ear.call(Ear.heard)) == saved.get("cents", 0)


@on_bench(Typed)
async def test_all_fail_with_their_commit_and_later_calls_go_on(bench):
    bench.database.down = True
    calls = await queued(bench, add, cents, refuse, add)
    later = bench.do(add, how="plain")
    refuse_next_write(bench.database)
    assert await outcomes(calls) == [quorate.SaveInterrupted, *[quorate.CalleeExited] * 3]
    assert {call.exception().outcome for call in calls[1:]} == {"unknown"}
    assert await later == 1


@on_bench(Typed)
async def test_calls_with_keys_are_repeated_if_their_commit_fails(bench):
    refuse_next_write(bench.database)
    assert sorted(await outcomes(await queued(bench, add, add, add, keyed=True))) == [1, 2, 3]
    assert await bench.stored() == {"cents": 3}


@pytest.mark.parametrize("keyed", [False, True])
@on_bench(Typed)
async def test_a_crash_or_an_exit_fails_no_other_message(bench, keyed):
    calls = await queued(bench, add, add, lambda self: add(self) / 0, add, Typed.stop, add, keyed=keyed)
    assert await outcomes(calls) == [1, 2, quorate.RemoteError, 3, None, 4]
    assert await bench.stored() == {"cents": 4}


@on_bench(Typed)
async def test_a_message_that_is_too_large_fails_no_other(bench):
    limit_writes(bench.database, 70_000)
    calls = await queued(bench, add, add, lambda self: put(self, "tags", ["x" * 80_000]), add)
    assert await outcomes(calls) == [1, 2, quorate.RemoteError, 3]
    assert await bench.stored() == {"cents": 3}


@on_bench(Typed)
async def test_messages_that_are_too_large_together_are_saved_one_by_one(bench):
    limit_writes(bench.database, 1000)
    calls = await queued(
        bench, *[lambda self, key=key: self.state.rows.update({key: [1] * 600}) for key in range(3)]
    )
    assert await outcomes(calls) == [None] * 3
    assert list((await bench.stored())["rows"]) == [0, 1, 2]


@on_bench(Typed)
async def test_a_later_message_cannot_change_a_reply_or_a_cast_that_waits(bench):
    ear, seen = await bench.node.start(Ear), []

    def note(self):
        seen.append(add(self))
        ear.cast(Ear.hear, seen)
        return seen

    assert await outcomes(await queued(bench, add, note, note, note)) == [1, [2], [2, 3], [2, 3, 4]]
    assert await ear.call(Ear.heard) == [[2], [2, 3], [2, 3, 4]]


@pytest.mark.long
@on_bench(Typed)
async def test_only_so_many_run_ahead_and_a_kill_fails_only_those(bench):
    bench.database.down, pids = True, []
    calls = await queued(bench, add, *[lambda self: pids.append(self.pid)] * 110)
    assert len(pids) == 100
    bench.node.exit(pids[0], "kill")
    bench.database.down = False
    assert await outcomes(calls) == [quorate.CalleeExited] * 101 + [None] * 10


class Counter(quorate.Durable[Purse]):
    drop_late_calls = True

    def add(self):
        self.state.cents += 1
        return self.state.cents

    async def pause(self):
        await asyncio.sleep(0.5)


@pytest.mark.long
@pytest.mark.parametrize("entity", [False, True])
@pytest.mark.parametrize("event", ["drain", "stop", "lost lease"])
def test_a_shared_commit_ends_before_its_object_leaves(entity, event):
    async def main():
        async with cluster(Counter, states=(database := Database())) as sim:
            ref = await find(sim, Counter, entity=entity)
            await ref.call(Counter.add)
            calls = [sim.start("n1", ref.call(method)) for method in (Counter.pause, *[Counter.add] * 5)]
            first, database.down = owner(sim), True
            await sim.run_for(0.6)
            if event == "lost lease":
                sim.isolate(first)
                await sim.run_for(5)
                sim.heal()
                database.down = False
                errors = (await asyncio.gather(*calls, return_exceptions=True))[1:]
                assert [error.outcome for error in errors] == ["unknown"] * 5
                await sim.run_for(10)
                assert await ref.call(Counter.add) == 2
            else:
                sim.clock.call_later(0.3, setattr, database, "down", False)
                if event == "drain":
                    sim.node(first).singletons.draining = True
                else:
                    await sim.stop(first)
                assert await outcomes(calls) == [None, 2, 3, 4, 5, 6]
                assert await ref.call(Counter.add) == 7
                assert owner(sim) != first
                assert len(database.written) == 3

    simulate(main)


@pytest.fixture
def spans():
    return Spans()


@on_bench(Typed)
async def test_traced_calls_share_a_commit_and_their_spans_last_until_it(bench, spans):
    spans.trace(bench.node)
    bench.database.down = True
    calls = await queued(bench, add, refuse, add)
    assert not [span for span in spans.take() if "plain" in span.name]
    bench.database.down = False
    assert await outcomes(calls) == [1, Refusal, 2]
    assert [span.status.is_ok for span in spans.take() if span.kind.name == "SERVER"] == [True, False, True]
    assert len(bench.database.written) == 1
