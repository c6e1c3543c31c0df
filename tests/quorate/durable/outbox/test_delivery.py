"""`after_save`: once, in order, and never in silence."""

import pytest

import quorate
from quorate.durable.outbox import attempts, receiver, sender
from quorate.durable.outbox.rows import MARKS
from quorate.durable.stores.hints import DUE
from quorate.durable.stores.owned import Owned
from tests.contract.stage import CLIENT, FIRST, KINDS

from .support import Methods, Plain, Typed, refund, with_pair

kinds = pytest.mark.parametrize("kind", KINDS)


@pytest.fixture
def saves(monkeypatch):
    def save(owned, one):
        if one.key:
            seen.append(one.changes)
        real(owned, one)

    seen, real = [], Owned.save
    monkeypatch.setattr(Owned, "save", save)
    return seen


@pytest.mark.long
@kinds
@with_pair()
async def test_messages_arrive_once_and_in_order_across_a_crash(pair, kind):
    with pytest.raises(quorate.RemoteError):
        await pair.call(pair.a, "send_and_fail", pair.to, "undone")
    await pair.call(pair.a, "send", pair.to, *range(20))
    await pair.stage.until(lambda: 5 in pair.seen.tried, step_s=0.001)
    pair.sim.kill(FIRST)
    assert await pair.items(pair.b, 20) == list(range(20))
    assert len({key for _, key in pair.seen.attempts}) == 20
    assert await pair.operator("unsent") == []


@with_pair()
async def test_a_message_of_a_busy_sender_costs_two_saves(pair, saves):
    for item in range(20):
        await pair.call(pair.a, "send", pair.to, item)
    assert await pair.items(pair.b, 0.5) == list(range(20))
    assert (len(saves), sum(DUE in one for one in saves)) == (40, 1)


@pytest.mark.long
@with_pair(idle_after_s=1)
async def test_a_failing_message_holds_up_only_its_receiver_and_survives_a_deploy(pair, caplog):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1, 2)
    await pair.call(pair.a, "send", pair.back, 3)
    assert await pair.items(pair.a, 10) == [3]
    await pair.stage.deploy("rolling")
    first, second = await pair.operator("unsent")
    assert (first.method, first.error_type, second.attempts) == ("receive", "OSError", 0)
    assert 5 < first.attempts < 15 and "cannot deliver its message receive" in caplog.text
    assert {key for item, key in pair.seen.attempts if item == 1} == {first.key}
    pair.seen.broken.clear()
    assert await pair.operator("retry") == 1
    assert await pair.items(pair.b, 0.5) == [1, 2]


@with_pair()
async def test_a_dropped_message_lets_the_next_one_pass(pair):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.to, 1, 2)
    first, _ = await pair.operator("unsent")
    assert [await pair.operator("drop", key) for key in ("nonsense", first.key, first.key)] == [0, 1, 0]
    assert await pair.items(pair.b) == [2]


@pytest.mark.long
@with_pair(refund=refund)
async def test_a_refusal_is_final_and_its_hook_has_its_effect_once(pair):
    pair.seen.unwanted.add(1)
    pair.seen.broken.add("hook")
    await pair.call(pair.a, "send", pair.to, 1, 2)
    assert await pair.items(pair.b, 3) == []
    assert len(pair.seen.starts) < 12
    assert "the hook has failed" in (await pair.operator("unsent"))[0].error
    pair.seen.broken.clear()
    assert await pair.items(pair.a, 15) == ["back 1"]
    assert pair.seen.tried == [1, 2]


@pytest.mark.long
@with_pair()
async def test_an_own_method_that_fails_is_repeated_with_back_off(pair):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send", pair.back, 1)
    await pair.sim.run_for(20)
    assert 3 < len(pair.seen.attempts) < 15 and len(set(pair.seen.attempts)) == 1
    assert (await pair.operator("unsent"))[0].error_type == "OSError"
    pair.seen.broken.clear()
    assert await pair.items(pair.a, 35) == [1]


@with_pair()
async def test_without_a_hook_a_refused_message_waits_for_the_operator(pair, caplog):
    pair.seen.unwanted.add(1)
    await pair.call(pair.a, "send", pair.to, 1, 2)
    assert await pair.items(pair.b) == [2] and "@quorate.on_refused" in caplog.text
    await pair.stage.deploy("stopped")
    assert [(one.refused, one.error_type) for one in await pair.operator("unsent")] == [(True, "NotWanted")]
    pair.seen.unwanted.clear()
    assert await pair.operator("retry") == 1
    assert await pair.items(pair.b) == [2, 1]


@with_pair()
async def test_a_method_that_is_partly_done_runs_again_only_when_asked(pair):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send_by", pair.to, "receive_in_halves", 1)
    assert await pair.items(pair.b) == ["half"]
    (stuck,) = await pair.operator("unsent")
    assert stuck.error_type == "PartlyDone"
    pair.seen.broken.clear()
    await pair.operator("retry", stuck.key)
    assert await pair.items(pair.b) == ["half", "half", 1]


@with_pair(receiver=Plain, refund=refund)
async def test_a_class_without_state_gets_each_message_at_least_once(pair):
    pair.seen.unwanted.add(1)
    pair.seen.broken.add(2)
    await pair.call(pair.a, "send", pair.to, 1)
    await pair.call(pair.a, "send_by", pair.to, "receive_with_reply", 2)
    assert await pair.items(pair.a) == ["back 1"]
    pair.seen.broken.clear()
    await pair.sim.run_for(5)
    assert pair.seen.tried.count(2) > 1 and len(set(pair.seen.attempts)) == 2
    assert await pair.operator("unsent") == []


@pytest.mark.parametrize("kind", ["entity", "singleton"])
@pytest.mark.parametrize(("limit", "runs"), [(1, 1), (0, 2)])
@with_pair(receiver=Plain)
async def test_a_node_keeps_some_answers_of_a_class_without_state(pair, kind, limit, runs, monkeypatch):
    monkeypatch.setattr(attempts, "FIRST_TIMEOUT_S", 1)
    monkeypatch.setattr("quorate.durable.outbox.delivery.ANSWERS_LIMIT", limit)
    for seconds in (3, 0):
        await pair.call(pair.a, "send_by", pair.to, "receive_slowly", seconds)
    await pair.sim.run_for(10)
    assert pair.seen.tried == [3] * runs + [0] and await pair.operator("unsent") == []


@with_pair()
async def test_a_slow_reentrant_effect_blocks_nothing_and_runs_once(pair, monkeypatch):
    monkeypatch.setattr(attempts, "FIRST_TIMEOUT_S", 1)
    await pair.call(pair.a, "send_by", pair.back, "receive_slowly", 3)
    assert await pair.call(pair.a, "items", within=0.5) == []
    await pair.sim.run_for(10)
    assert pair.seen.tried == [3] and await pair.operator("unsent") == []


@pytest.mark.long
@with_pair(once_limit=1)
async def test_a_receiver_forgets_senders_that_have_finished(pair, monkeypatch, saves):
    async def send():
        for key in range(30):
            method = Methods.send if key % 2 else Methods.send_and_retire
            await pair.sim.node(CLIENT).entity(pair.a.cls, key).call(method, pair.to, key)

    monkeypatch.setattr(receiver, "MARKS_LIMIT", 4)
    await pair.sim.start(CLIENT, send())
    assert sorted(await pair.items(pair.b, 5)) == list(range(30))
    marks = {part: data for one in saves for part, data in one.items() if part.startswith(MARKS)}
    assert sum(data is not None for data in marks.values()) == 4


@with_pair()
async def test_a_full_outbox_fails_the_message(pair, monkeypatch):
    monkeypatch.setattr(sender, "LIMIT", 3)
    with pytest.raises(quorate.RemoteError, match=r"OutboxFull.*3 of 3 messages"):
        await pair.call(pair.a, "send", pair.to, 1, 2, 3, 4)
    await pair.call(pair.a, "send", pair.to, 5, 6, 7)
    assert await pair.items(pair.b) == [5, 6, 7]


@with_pair()
async def test_each_mistake_is_an_error_that_names_it(pair):
    def foreign(self):
        pass

    own = quorate.Ref.of
    mistakes = {
        "missing a required argument: 'item'": lambda me: own(me).after_save(Typed.receive),
        "too many positional": lambda me: own(me).after_save(me.receive, 1, 2),
        "must be a method": lambda me: own(me).after_save("receive", 1),
        "needs a public method": lambda me: own(me).after_save(Typed._add, 1),
        "no public method 'foreign'": lambda me: own(me).after_save(foreign),
        "no public method 'take_over'": lambda me: own(me).after_save(Typed.take_over, None),
        "EncodeError": lambda me: own(me).after_save(Typed.receive, object()),
        "TooLarge": lambda me: own(me).after_save(Typed.receive, "x" * 300_000),
        "without once()": lambda me: own(me).once("k").after_save(Typed.receive, 1),
        "has a delivery_key()": lambda me: quorate.delivery_key(),
    }
    for expected, pair.seen.code in mistakes.items():
        assert expected in await pair.call(pair.a, "attempt")
    with pytest.raises(RuntimeError, match="belongs to none"):
        pair.to.after_save(Typed.receive, 1)
    assert await pair.operator("unsent") == []


def test_a_class_has_one_hook_that_takes_the_refusal():
    with pytest.raises(TypeError, match="keep one"):
        type("Two", (Typed,), {"one": refund, "other": refund})
    with pytest.raises(TypeError, match="must take"):
        quorate.on_refused(lambda self: None)


async def send_from_run(self):
    own = quorate.Ref.of(self)
    try:
        own.after_save(Methods.receive, "outside")
    except RuntimeError:
        async with quorate.transaction():
            own.after_save(Methods.receive, "inside")


@pytest.mark.long
@with_pair(run=send_from_run)
async def test_run_sends_as_it_changes_the_state(pair):
    await pair.call(pair.a, "items")
    assert await pair.items(pair.a) == ["inside"]


@quorate.idempotent
async def resumable(self, item):
    await self.receive_in_halves(item)


async def commits_nothing(self, item):
    await quorate.commit()
    self.receive(item)


@pytest.mark.long
@pytest.mark.parametrize("method", ["receive_in_halves", "resumable", "commits_nothing"])
@with_pair(resumable=resumable, commits_nothing=commits_nothing)
async def test_an_own_message_repeats_saved_changes_only_if_it_is_idempotent(pair, method):
    pair.seen.broken.add(1)
    await pair.call(pair.a, "send_by", pair.back, method, 1)
    await pair.stage.until(lambda: pair.seen.tried)
    pair.seen.broken.clear()
    items, errors = await pair.items(pair.a, 10), [one.error_type for one in await pair.operator("unsent")]
    if method == "receive_in_halves":
        assert (items, errors) == (["half"], ["PartlyDone"])
    else:
        assert (items.count(1), errors) == (1, [])


async def awaits(self, to):
    await to.after_save(Methods.receive, 1)
    return to.after_save(Methods.receive, 2)


def returns(self, to):
    return to.after_save(Methods.receive, 3)


@pytest.mark.long
@with_pair(awaits=awaits, returns=returns)
async def test_the_result_of_after_save_may_be_awaited_or_returned(pair):
    assert [await pair.call(pair.a, method, pair.to) for method in ("awaits", "returns")] == [None, None]
    assert await pair.items(pair.b) == [1, 2, 3]
