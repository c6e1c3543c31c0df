"""Last blocks, `Retry`, and the other endings of messages and reminders."""

import asyncio
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field

import pytest

import quorate
from quorate.durable.outbox import attempts
from quorate.jepsen_like import Simulation, simulate
from quorate.registry.records.keys import TROUBLES
from quorate.registry.records.troubles import decode_troubles

ways = pytest.mark.parametrize("way", ["send", "remind"])
methods = pytest.mark.parametrize("method", ["in_turn", "beside"])


class Declined(Exception):
    pass


@dataclass
class Book:
    items: list[int] = field(default_factory=list)


class Sender(quorate.Durable[Book], name="sender"):
    def send(self, to: quorate.Ref, method: str) -> None:
        to.after_save(getattr(Methods, method))

    @quorate.on_refused
    def refund(self, refused: quorate.Refused) -> None:
        raise AssertionError("refused")


class Methods:
    def send(self, method: str) -> None:
        self.node.entity(Sender, 1).cast(Sender.send, quorate.Ref.of(self), method)

    def be_paid(self, method: str) -> None:
        self.node.entity(Payer, 1).cast(Payer.send, quorate.Ref.of(self), method)

    def send_itself(self, method: str) -> None:
        quorate.Ref.of(self).after_save(getattr(Methods, method))

    async def remind(self, method: str) -> None:
        await self.set_reminder(getattr(self, method), after_s=0)

    async def cancel(self) -> None:
        await self.cancel_reminder("beside")

    @quorate.raises(Declined)
    async def in_turn(self) -> None:
        self.runs.append(quorate.delivery_attempt())
        await self._body()

    @quorate.reentrant
    @quorate.raises(Declined)
    async def beside(self) -> None:
        await self.in_turn()

    @quorate.idempotent
    @quorate.raises(Declined)
    async def repeatable(self) -> None:
        await self.in_turn()

    def items(self) -> list[int]:
        return self.state.items

    def put(self) -> None:
        self.state.items.append(1)

    @quorate.raises(Declined)
    def fail_plainly(self) -> None:
        self.put()
        self.caller().fail(Declined())


def class_with(body, base=quorate.Durable[Book], *, reentrant=True):
    class Subject(Methods, base, name="subject"):
        reentrant_reminders, runs, _body = reentrant, [], body

    return Subject


@contextmanager
def begun(kind, way, method, for_s=10):
    with quorate.Sandbox(kind, Sender) as box:
        (ref := box.entity(kind, 1)).call(getattr(kind, way), method)
        box.advance(for_s)
        yield box, ref


async def add(self, item=1, *, last=True):
    async with quorate.transaction(last=last):
        self.state.items.append(item)


@ways
@methods
@pytest.mark.parametrize("then", ["Declined", "Retry", "change", "block", "retire"])
def test_nothing_after_a_last_block_is_saved_or_repeats_its_delivery(way, method, then):
    async def body(self):
        with suppress(KeyError):
            async with quorate.transaction(last=True):
                self.state.items.append(0)
                raise KeyError
        await add(self)
        if then == "change":
            self.state.items.append(2)
        elif then.islower():
            await (add(self, 2, last=False) if then == "block" else self.retire())
        else:
            raise Declined if then == "Declined" else quorate.Retry

    with begun(kind := class_with(body), way, method) as (box, ref):
        assert ref.call(kind.items) == kind.runs == [1]
        assert ("quorate.transaction(" if then.islower() else then) in str(box.problems(advice=True))


@methods
def test_a_last_block_is_the_outermost(method):
    async def body(self):
        async with quorate.transaction():
            await add(self)

    with (
        quorate.Sandbox(kind := class_with(body)) as box,
        pytest.raises(quorate.RemoteError, match="outermost"),
    ):
        box.entity(kind, 1).call(getattr(kind, method))


@ways
def test_a_task_of_a_reentrant_method_completes_it(way):
    async def body(self):
        await asyncio.gather(add(self))

    with begun(kind := class_with(body), way, "beside") as (_, ref):
        assert ref.call(kind.items) == [1]


@ways
@methods
@pytest.mark.parametrize("base", [quorate.Durable[Book], quorate.Singleton])
def test_a_retry_is_quiet_and_counted_and_undone(way, method, base):
    async def body(self):
        self.seen = [*getattr(self, "seen", []), quorate.delivery_attempt()]
        if base is not quorate.Singleton and method == "in_turn":
            assert not self.items()
            self.put()
        if self.seen != [1, 2, 3]:
            raise quorate.Retry("busy")

    with begun(kind := class_with(body, base), way, method):
        assert kind.runs == [1, 2, 3]


@pytest.mark.parametrize("way", ["send_itself", "remind"])
def test_the_count_survives_a_kill_and_a_failure_is_listed_once(way):
    async def body(self):
        raise quorate.Retry if quorate.delivery_attempt() > 4 else OSError

    async def main():
        async with Simulation(seed=1, nodes=1, store="sql", exports=[kind, Sender]) as sim:
            await sim.node("n1").entity(kind, 1).call(getattr(kind, way), "in_turn")
            await sim.run_for(10)
            stored = sim.node("n1").store.peek_range(TROUBLES).value
            kinds = [one.kind for item in stored for one in decode_troubles(item.value)]
            assert kinds == ["outbox" if way == "send_itself" else "reminder"]
            sim.kill("n1")
            sim.restart("n1")
            await sim.run_for(60)

    kind = class_with(body)
    simulate(main)
    assert kind.runs[:8] == [1, 2, 3, 4, 5, 6, 7, 8]


@pytest.mark.parametrize("method", ["beside", "repeatable"])
def test_a_method_that_has_committed_does_not_refuse_its_message(method):
    async def body(self):
        await add(self, last=False)
        await quorate.commit()
        raise Declined

    with begun(kind := class_with(body), "send", method) as (box, _):
        log = str(box.problems(advice=True))
        assert kind.runs == [1] and "PartlyDone: the method has raised Declined" in log
        assert log.count("last=True") == (method == "beside")


def test_a_declared_error_ends_a_reminder_with_a_warning():
    async def body(self):
        raise Declined

    with begun(kind := class_with(body), "remind", "in_turn") as (box, _):
        assert kind.runs == [1] and "Declined, and is not repeated" in str(box.problems(advice=True))


async def slowly(self):
    await asyncio.sleep(45)
    await add(self)


def test_a_delivery_that_still_runs_has_not_failed():
    with begun(kind := class_with(slowly), "send", "beside", 60) as (_, ref):
        assert ref.call(kind.items) == kind.runs == [1]


@methods
@pytest.mark.parametrize("base", [quorate.Durable[Book], quorate.Singleton])
def test_nor_has_one_that_outlasts_many_attempts(base, method, monkeypatch):
    async def body(self):
        await asyncio.sleep(20)

    monkeypatch.setattr(attempts, "FIRST_TIMEOUT_S", 0.5)
    with begun(kind := class_with(body, base), "send", method, 60) as (box, _):
        assert kind.runs == [1] and "cannot deliver" not in str(box.problems(advice=True))


def test_a_reentrant_reminder_holds_up_only_its_successor():
    with begun(kind := class_with(slowly), "remind", "beside") as (box, ref):
        for _ in range(2):
            ref.call(kind.remind, "beside")
            box.advance(5)
        assert kind.runs == [1]
        box.advance(120)
        assert ref.call(kind.items) == kind.runs == [1, 1]


@pytest.mark.parametrize("base", [quorate.Durable[Book], quorate.Singleton])
def test_a_reminder_that_is_cancelled_while_it_runs_is_not_repeated(base):
    async def body(self):
        await asyncio.sleep(20)
        raise quorate.Retry

    with begun(kind := class_with(body, base), "remind", "beside") as (box, ref):
        ref.call(kind.cancel)
        box.advance(20)
        assert kind.runs == [1]


@pytest.mark.parametrize("reentrant", [None, False])
def test_a_reminder_is_one_transaction_unless_its_class_says_otherwise(reentrant):
    async def body(self):
        await asyncio.sleep(5)
        self.state.items.append(1)

    with begun(kind := class_with(body, reentrant=reentrant), "remind", "beside") as (box, ref):
        assert ref.call(kind.items) == [1]
        assert ("reentrant_reminders" in str(box.problems(advice=True))) == (reentrant is None)


def test_a_reminder_in_turn_is_a_problem_only_if_a_message_waits():
    with begun(kind := class_with(slowly, reentrant=None), "remind", "beside", 5) as (box, ref):
        assert box.problems() == []
        with pytest.raises(quorate.CallTimeout):
            ref.call(kind.items)
        assert "reentrant_reminders" in str(box.problems())


class Payer(Sender, name="payer"):
    def refund(self, refused: quorate.Refused) -> None:
        self.state.items.append(1)

    items = Methods.items


def paid(body, method, base=quorate.Durable[Book], *, advice=False):
    """The receiver's items, the number of refunds, the runs and the problems."""
    with quorate.Sandbox(kind := class_with(body, base), Payer) as box:
        payer, ref = box.entity(Payer, 1), box.entity(kind, 1)
        ref.call(kind.be_paid, method)
        box.advance(10)
        return ref.call(kind.items), len(payer.call(Payer.items)), kind.runs, str(box.problems(advice=advice))


@methods
def test_a_declared_error_after_a_commit_is_no_refusal(method):
    async def body(self):
        async with quorate.transaction():
            self.put()
        await quorate.commit()
        raise Declined

    *outcome, problems = paid(body, method)
    assert outcome == [[1], 0, [1]] and "raise it before the first commit" in problems


def test_a_class_that_expects_to_refuse_after_a_commit_is_refused():
    with pytest.raises(TypeError, match="before the method's first commit"):

        class Refusing(quorate.Durable[Book]):
            refuses_after_commit = True


@methods
def test_failing_the_caller_undoes_a_message_and_refuses_it(method):
    async def body(self):
        async with quorate.transaction(last=True):
            self.put()
            self.caller().fail(Declined())

    assert paid(body, method)[:2] == ([], 1)


def test_a_def_method_refuses_through_its_caller():
    assert paid(None, "fail_plainly")[:2] == ([], 1)


@methods
def test_a_committed_retirement_completes_its_message(method):
    async def body(self):
        async with quorate.transaction():
            await self.retire()
        if method == "in_turn":
            await quorate.commit()
        raise Declined

    _, refunds, runs, log = paid(body, method, advice=True)
    assert (refunds, runs) == (0, [1]) and "drops a Declined" in log


@pytest.mark.parametrize("queued", [False, True])
@pytest.mark.parametrize("ending", [quorate.Retry, Declined])
def test_a_call_to_its_own_object_is_a_commit_of_the_method(queued, ending):
    async def body(self):
        if not queued:
            await asyncio.sleep(1)
        await quorate.Ref.of(self).call(Methods.put)
        raise ending

    *outcome, log = paid(body, "beside")
    assert outcome == [[1], 0, [1]] and "PartlyDone" in log


@ways
@pytest.mark.parametrize("after_s", [0, 1])
def test_a_last_block_after_the_end_of_its_method_is_refused(way, after_s):
    async def late(self):
        await asyncio.sleep(after_s)
        with suppress(RuntimeError):
            await add(self, 2)

    async def body(self):
        if len(self.runs) == 1:
            self.task = asyncio.create_task(late(self))
            raise quorate.Retry
        await add(self)

    with begun(kind := class_with(body), way, "beside") as (box, ref):
        assert ref.call(kind.items) == [1] and "its method has ended" in str(box.problems(advice=True))


@pytest.mark.parametrize("base", [quorate.Durable[Book], quorate.Singleton])
def test_each_time_of_a_reminder_has_one_key(base):
    keys, failing = [], True

    async def body(self):
        keys.append(quorate.delivery_key())
        if failing:
            raise quorate.Retry

    with begun(kind := class_with(body, base), "remind", "beside", 1) as (box, _):
        box.restart()
        failing, failures = False, len(keys)
        box.advance(40)
        assert len(keys) > failures > 1 == len(set(keys))
        for key in 1, 1, 2:
            box.entity(kind, key).call(kind.remind, "beside")
            box.advance(1)
        assert len(set(keys)) == 4
        box.problems(advice=True)


async def in_a_task(self):
    await asyncio.gather(add(self))


async def fails_afterwards(self):
    await add(self)
    raise OSError


async def saves_and_retries(self):
    self.put()
    await quorate.commit()
    raise quorate.Retry


@pytest.mark.parametrize(
    ("body", "words"),
    [
        (in_a_task, "reentrant_reminders = True"),
        (fails_afterwards, "whose last block is saved"),
        (saves_and_retries, "repeats changes that it has saved"),
    ],
)
def test_the_log_explains_a_mistake_in_a_reminder(body, words, caplog):
    with begun(class_with(body, reentrant=None), "remind", "beside", 1) as (box, _):
        assert box.problems(advice=True) and words in caplog.text


def test_advice_does_not_hide_that_a_reminder_repeats_its_changes():
    async def body(self):
        async with quorate.transaction():
            self.put()
        raise quorate.Retry

    with begun(class_with(body), "remind", "beside", 1) as (box, _):
        assert "repeats changes that it has saved" in str(box.problems())


@methods
def test_an_own_message_that_awaits_a_cancelled_future_has_failed(method):
    async def body(self):
        await asyncio.sleep(0.1)
        (future := asyncio.Future()).cancel()
        await future

    with begun(kind := class_with(body), "send_itself", method, 120) as (box, _):
        assert "CancelledError" in str(box.problems(advice=True)) and kind.runs[:4] == [1, 2, 3, 4]


@methods
def test_a_method_that_has_taken_its_commit_back_may_refuse(method):
    async def body(self):
        for step in (
            self.put,
            lambda: self.items().pop(),
        ):
            async with quorate.transaction():
                step()
            await quorate.commit()
        raise Declined

    assert paid(body, method)[:3] == ([], 1, [1])


@pytest.mark.parametrize("way", ["send_itself", "remind"])
def test_an_error_is_left_as_it_was_raised(way):
    async def body(self):
        raise error

    for error in OSError(), quorate.Retry():
        with begun(class_with(body), way, "in_turn", 1) as (box, _):
            box.problems(advice=True)
        assert set(vars(error)) <= {"__notes__"}  # `Retry` points to the manual
