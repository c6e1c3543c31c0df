"""Owners that lose their session stop acting, and their state is recovered when the network heals."""

import asyncio
from typing import Any, ClassVar

import pytest

from quorate.consensus import Delete
from quorate.core import CallError, Ref
from quorate.registry import ClaimLost, Name
from quorate.registry.records.keys import (
    CHECKPOINTS,
    OWNERS,
    encode_name,
)
from quorate.registry.records.parking import ParkedState, Parking, encode_parked
from quorate.registry.routing.delivery_machine import Envelope
from quorate.registry.routing.messages import ParkedStateOffer, ParkedStateRequest
from tests.registry.support import (
    TIMING,
    Ledger,
    MemoryDisk,
    MemoryFile,
    Messages,
    Singles,
    next_write,
    shrink,
    to_node,
)
from tests.support import run, turns


async def ledger(singles: Singles, letter: str = "a", key: str = "x") -> Ref[Ledger]:
    return await singles[letter].get(Name(Ledger, key))


async def owned(singles: Singles, key: str = "x") -> tuple[str, int]:
    """Start the singleton. Returns its owner and fence."""
    ref = await ledger(singles, "a", key)
    return await ref.call(Ledger.where)


def effects(fence: int) -> list[Any]:
    """What one ownership did."""
    return [what for _, by, what in Ledger.log if by == fence]


def test_a_paused_owner_handles_nothing_on_waking_although_no_callback_has_run() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            owner, fence = await owned(singles)
            here = await ledger(singles, owner)
            singles.clock.skip(TIMING.session_ttl_s)
            for number in range(5):
                here.cast(Ledger.add, 1, number)
            before = effects(fence)
            await asyncio.sleep(0)
            await asyncio.sleep(0)
            assert effects(fence) == before
            await singles.until(lambda: singles.fence("x") > fence)
            await singles.until(lambda: len(effects(singles.fence("x"))) == 6)
            assert effects(fence) == before, "what it had not handled goes to the next owner"
            assert [what[1:] for what in effects(singles.fence("x"))[1:]] == [(1, n) for n in range(5)]

    run(main())


def test_an_async_handler_that_is_suspended_when_the_lease_ends_never_resumes() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            owner, fence = await owned(singles)
            here = await ledger(singles, owner)
            event = asyncio.Event()
            waiting = asyncio.ensure_future(here.within(None).call(Ledger.wait, event))
            await turns()
            singles.clock.skip(TIMING.session_ttl_s)
            event.set()  # the event is set at the moment when it wakes up late
            with pytest.raises(CallError):
                await waiting
            await singles.until(lambda: singles.fence("x") > fence)
            assert (("x", fence, "resumed")) not in Ledger.log

    run(main())


def test_an_owner_that_is_cut_off_stops_before_the_next_one_starts() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            owner, fence = await owned(singles)
            pid = await (await ledger(singles)).call(Ledger.own_pid)
            gone = asyncio.ensure_future(singles.nodes[owner].down(pid))
            singles.cut_off(owner)
            while singles.fence("x") in (fence, 0):
                assert singles.fence("x") == fence or gone.done()
                await singles.clock.pass_time(0.05)
            assert gone.result().reason == ClaimLost("x", fence)

    run(main())


def test_a_node_that_has_lost_only_its_session_gives_its_states_to_the_next_owners() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            owner, fence = await owned(singles)
            await (await ledger(singles, owner)).call(Ledger.add, 5)
            singles.stores[owner].disconnect()  # its links are intact
            await singles.until(lambda: singles.fence("x") > fence)
            await singles.until(lambda: bool(effects(singles.fence("x"))))
            assert effects(singles.fence("x")) == [("take_over", 5)], "not a later `reconcile`"

    run(main())


def test_what_was_acknowledged_survives_if_the_owner_is_cut_off_while_it_renews_its_record(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles(disks={letter: MemoryDisk() for letter in "abc"}) as singles:
            ref = await singles["c"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.runs_on("x", "a")
            assert await ref.call(Ledger.add, 5) == 5
            fence, store = singles.fence("x"), singles.stores["a"]
            apply = singles.backend.commit

            def apply_and_cut(command: bytes) -> object:
                done = apply(command)
                if singles.fence("x") != fence and store.connected:
                    store.disconnect()  # before the node hears that its record was renewed
                return done

            monkeypatch.setattr(singles.backend, "commit", apply_and_cut)
            next_write(store, OWNERS, "is lost", only=to_node(singles.full("b")))
            await singles["c"].move("x", singles.full("b"))
            await singles.until(lambda: not store.connected, 60.0)
            await singles.until(lambda: singles.owner_or_none("x") in ("b", "c"), 60.0)
            store.connect_again()
            await singles.clock.pass_time(30.0)
            call = asyncio.ensure_future(ref.call(Ledger.add, 0))
            await singles.until(call.done)
            assert await call == 5

    run(main())


@pytest.mark.long
def test_a_state_that_a_new_owner_asks_for_is_parked_before_thousands_of_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        async with Singles("ab") as singles:
            for keys in (range(120), ["x"]):
                refs = await asyncio.gather(
                    *(singles["a"].get(Name(Ledger, key), pin=singles.full("a")) for key in keys)
                )
                await singles.soon(asyncio.gather(*(ref.call(Ledger.add, 5) for ref in refs)))
            request, messages = (
                ParkedStateRequest(singles.host("b"), singles.fence("x")),
                Messages(monkeypatch),
            )
            store = singles.stores["a"]
            store.session.subscribe(lambda _, opened: opened or singles.receive("a", "x", request))
            store.disconnect()
            stopped: list[object] = []
            monkeypatch.setattr(Ledger, "hand_over", lambda self: stopped.append(self.name) or self.n)
            await singles.until(lambda: singles["a"].parked() == 121)
            assert stopped.index("x") < 100
            first = messages.sent(ParkedStateOffer)[0]
            assert first.name == encode_name("x"), "it is answered as soon as the state is parked"

    run(main())


def test_a_busy_node_is_not_asked_for_a_state_again_and_again(monkeypatch: pytest.MonkeyPatch) -> None:
    requests = Messages(monkeypatch).hold(ParkedStateRequest)

    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            owner, fence = await owned(singles)
            singles.stores[owner].disconnect()
            await singles.until(lambda: singles.fence("x") > fence)
            await singles.until(lambda: bool(effects(singles.fence("x"))))
            assert 2 <= len(requests) <= 15, "within ten seconds"

    run(main())


class Lent(Ledger):
    """Code that runs outside its process has the object."""

    last: ClassVar["Lent"]

    def lend(self) -> None:
        Lent.last = self


def test_a_checkpoint_of_an_owner_whose_session_is_gone_is_refused_and_stores_nothing() -> None:
    async def main() -> None:
        async with Singles("abc", Lent) as singles:
            ref = await singles["a"].get(Name(Lent, "x"))
            await ref.call(Lent.add, 41)
            await ref.call(Lent.save)
            await ref.call(Lent.lend)
            fence = singles.fence("x")
            singles.clock.skip(TIMING.session_ttl_s)
            with pytest.raises(ClaimLost):
                await Lent.last.checkpoint(42)
            await singles.until(lambda: singles.fence("x") > fence)
            assert await singles.soon(ref.call(Lent.add, 0)) == 41

    run(main())


def test_a_checkpoint_of_unknown_outcome_never_replaces_a_later_one() -> None:
    async def main() -> None:
        async with Singles() as singles:
            owner, _ = await owned(singles)
            ref, late = await ledger(singles), next_write(singles.stores[owner], CHECKPOINTS, "is lost")
            for outcome in ("unknown", "saved"):
                await ref.call(Ledger.add, 1)
                assert await ref.call(Ledger.try_to_save) == outcome
            assert not (await late.arrive()).succeeded
            assert await ref.call(Ledger.try_to_save) == "saved"

    run(main())


def test_a_checkpoint_that_arrives_late_does_not_replace_the_copy_that_is_given_up() -> None:
    """A pause cuts a call off. The checkpoint arrives just before the owner gives up its record."""

    async def main() -> None:
        async with Singles("a") as singles:
            ref, store = await ledger(singles), singles.stores["a"]
            late = next_write(store, CHECKPOINTS, "is lost")
            await ref.call(Ledger.add, 5)
            assert await ref.call(Ledger.try_to_save) == "unknown"
            await ref.call(Ledger.add, 1)
            ref.cast(Ledger.wait, asyncio.Event())
            next_write(store, OWNERS, "succeeds", op=Delete, before=late.arrive)
            await singles["a"].pause("x")
            await singles.until(lambda: not singles.fence("x"), 100.0, 1.0)
            assert singles["a"].parked() == 0
            await singles["a"].resume("x")
            assert await singles.soon(ref.call(Ledger.add, 0)) == 6

    run(main())


def test_what_a_cut_off_owner_knew_is_reconciled_with_the_living_owner_after_the_heal() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            owner, fence = await ref.call(Ledger.where)
            singles.cut_off(owner)
            await singles.until(lambda: singles.fence("x") > fence)
            assert singles[owner].parked() == 1
            survivor = singles.owner("x")
            ref = await ledger(singles, survivor)
            answer = asyncio.ensure_future(ref.call(Ledger.add, 100))
            await singles.until(answer.done)
            assert answer.result() == 100, "there was no checkpoint"
            singles.heal(owner)
            await singles.until(lambda: singles[owner].parked() == 0)
            later = asyncio.ensure_future(ref.call(Ledger.add, 0))
            await singles.until(later.done)
            assert later.result() == 105
            reconciled = [what for _, _, what in Ledger.log if what[0] == "reconcile"]
            assert reconciled == [("reconcile", 5, fence, owner)]

    run(main())


def test_parked_state_survives_a_restart_of_the_node_that_parked_it() -> None:
    async def main() -> None:
        Ledger.log.clear()
        disks = {letter: MemoryDisk() for letter in "abc"}
        async with Singles(disks=disks) as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            owner, fence = await ref.call(Ledger.where)
            singles.cut_off(owner)
            await singles.until(lambda: singles.fence("x") > fence and singles[owner].parked() == 1)
            disks[owner].crash()
            singles.kill(owner)
            await singles.open(owner)
            assert singles[owner].parked() == 1
            await singles.until(lambda: singles[owner].parked() == 0)
            assert disks[owner].list("parked") == []
            # it had not been used in the meantime
            await singles.until(lambda: Ledger.log[-1][2] == ("take_over", 5))

    run(main())


def test_restarts_to_take_in_a_parked_state_do_not_count_as_failures() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            ref = await singles["b"].get(Name(Ledger, "x"), pin=singles.full("a"))
            without_s = []
            for _ in range(6):
                await singles.runs_on("x", "a")
                await singles.soon(ref.call(Ledger.add, 1))
                fence = singles.fence("x")
                singles.cut_off("a")
                await singles.until(lambda fence=fence: singles.fence("x") > fence)  # type: ignore[misc]
                singles.heal("a")
                without_s.append(0.0)
                while singles["a"].parked():
                    await singles.clock.pass_time(0.01)
                    without_s[-1] += 0.01 * (singles.owner_or_none("x") is None)
            assert max(without_s) < 0.1, without_s
            assert await singles.soon(ref.call(Ledger.add, 0)) == 6

    run(main())


def test_parked_state_is_offered_until_an_owner_has_it_and_counts_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    async def main() -> None:
        Ledger.log.clear()
        lost = Messages(monkeypatch).hold(ParkedStateOffer, times=2)
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            owner, fence = await ref.call(Ledger.where)
            singles.cut_off(owner)
            await singles.until(lambda: singles.fence("x") > fence)
            used = asyncio.ensure_future((await ledger(singles, singles.owner("x"))).call(Ledger.add, 1))
            await singles.until(used.done)
            singles.heal(owner)
            await singles.until(lambda: singles[owner].parked() == 0)
            reconciled = [what for _, _, what in Ledger.log if what[0] == "reconcile"]
            assert len(lost) == 2 and len(reconciled) == 1

    run(main())


def test_state_that_turns_out_to_have_been_handed_over_is_not_offered_to_reconcile() -> None:
    """The commit of a move succeeded, but its reply was lost, and the source lost its session: it parks the
    state in vain.
    """

    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            ref = await ledger(singles)
            await ref.call(Ledger.add, 5)
            source, _ = await ref.call(Ledger.where)
            target, third = (letter for letter in "abc" if letter != source)
            store = singles.stores[source]

            def lose_reply() -> None:
                store.lose_next_reply()
                # Before the store's next turn, in which it would learn of the commit.
                asyncio.get_running_loop().call_soon(singles.cut_off, source)

            next_write(store, CHECKPOINTS, "succeeds", before=lose_reply)
            await singles[third].move("x", singles.full(target))
            await singles.until(lambda: singles.owner("x") == target)
            ref = await ledger(singles, third)
            answer = asyncio.ensure_future(ref.within(60).call(Ledger.add, 1))
            await singles.until(answer.done)
            assert answer.result() == 6 and singles.owner("x") == target
            await singles.until(lambda: singles[source].parked() == 1)
            singles.heal(source)
            await singles.until(lambda: singles[source].parked() == 0)
            assert not any(what[0] == "reconcile" for _, _, what in Ledger.log)

    run(main())


def test_a_reference_that_is_used_before_the_first_session_waits_for_the_present_owner(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Until then, the node may list owners that ended long ago."""

    async def main() -> None:
        async with Singles("ab") as singles:
            known = await singles["a"].get(Name(Ledger, "x"), pin=singles.full("b"))
            sent = singles.nodes["a"].lowlevel.kernel.codec.encode(known)
            await singles.runs_on("x", "b")
            await singles.open("c")
            assert not singles.stores["c"].session.valid() and singles["c"].status_of("x") is not None
            ref = singles.nodes["c"].lowlevel.kernel.codec.decode(sent)
            messages = Messages(monkeypatch)
            ref.cast(Ledger.add, 1)
            assert messages.sent(Envelope) == []
            assert await ref.call(Ledger.add, 1) == 2 and len(messages.sent(Envelope)) == 2

    run(main())


async def refilled(disk: MemoryDisk) -> Parking:
    """What a new node finds on the disk of one that lost its power."""
    disk.crash()
    return Parking(disk)


def test_parked_states_are_on_disk_when_written_returns_and_gone_when_they_were_let_go() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        parking = Parking(disk)
        states = [ParkedState(b"s%d" % n, 7 + n, "a@h:1", b"state", 3, b"before", None) for n in range(100)]
        for state in states:
            parking.add(state)
        await parking.written()
        for state in states[:99]:
            parking.remove(state.name, state.fence)
        assert len(await refilled(disk)) == 100, "not written yet"
        await parking.written()
        again = await refilled(disk)
        assert [again.of(name) for name in again.names()] == [[states[99]]]
        again.remove(states[99].name, states[99].fence)
        await again.written()
        assert disk.list("parked") == []

    run(main())


def test_parked_states_are_written_again_after_a_passing_error_of_the_disk(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def full(file: MemoryFile, data: bytes) -> None:
        raise OSError(28, "No space left on device")

    async def main() -> None:
        disk = MemoryDisk()
        parking = Parking(disk)
        parking.add(ParkedState(b"s", 7, "a@h:1", b"state"))
        with monkeypatch.context() as broken:
            broken.setattr(MemoryFile, "append", full)
            await parking.written()
            await parking.written()
        assert parking.failed and len(await refilled(disk)) == 0
        await parking.written()
        assert not parking.failed and len(await refilled(disk)) == 1

    run(main())
    assert [record.levelname for record in caplog.records] == ["ERROR", "WARNING"]


def test_a_caller_that_is_cancelled_does_not_interrupt_the_writing_of_parked_states() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        parking = Parking(disk)
        parking.add(ParkedState(b"s", 7, "a@h:1", b"state"))
        waiting = asyncio.ensure_future(parking.written())
        await turns(2)
        waiting.cancel()
        await parking.written()
        assert len(await refilled(disk)) == 1

    run(main())


@pytest.mark.long
def test_thousands_of_states_are_parked_with_one_file_one_sync_and_few_iterations_of_the_loop() -> None:
    async def main() -> None:
        disk = MemoryDisk()
        syncs = 0
        sync = MemoryFile.sync

        async def counted(file: MemoryFile) -> None:
            nonlocal syncs
            syncs += 1
            await sync(file)

        with pytest.MonkeyPatch.context() as patch:
            patch.setattr(MemoryFile, "sync", counted)
            parking = Parking(disk)

            async def park(number: int) -> None:
                parking.add(ParkedState(b"s%d" % number, 7, "a@h:1", b"state"))
                await parking.written()

            parked = asyncio.ensure_future(asyncio.gather(*map(park, range(5000))))
            iterations = 0
            while not parked.done():
                await asyncio.sleep(0)
                iterations += 1
        assert iterations < 100, "on a busy node, an iteration of the loop takes a tenth of a second"
        assert syncs <= 2 and disk.list("parked") == ["states.log"]
        assert len(await refilled(disk)) == 5000

    run(main())


def test_a_damaged_file_of_parked_states_is_read_up_to_the_damage_and_kept(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        records = [encode_parked(ParkedState(b"s%d" % n, 7, "a@h:1", b"state")) for n in range(3)]
        whole = b"".join(records)
        altered = whole.replace(b"s2", b"s3")  # which only its checksum shows
        for bad in (whole[:-1], whole + b"x", altered, b"rubbish"):
            disk = MemoryDisk()
            disk.open("parked/states.log", create=True).append(bad)
            parking = Parking(disk)
            assert len(parking) == (3 if bad == whole + b"x" else 0 if bad == b"rubbish" else 2)
            assert "damaged" in caplog.text
            parking.add(ParkedState(b"new", 7, "a@h:1", b"state"))
            await parking.written()
            assert bytes(disk.files["parked/states.log.damaged"]) == bad
            assert len(await refilled(disk)) == len(parking)

    run(main())


def test_a_lost_session_is_told_once_for_all_singletons_and_says_that_the_loop_stood_still(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Singles("a") as singles:
            for number in range(20):
                await (await ledger(singles, "a", f"k{number}")).call(Ledger.add, 1)
            singles.clock.skip(TIMING.session_ttl_s)
            await singles.until(lambda: singles["a"].parked() == 20)
            await singles.clock.pass_time(2.0, 10)

    run(main())
    told = [record.getMessage() for record in caplog.records if record.levelname == "WARNING"]
    assert [line for line in told if "did not run for 3" in line or "did not run for 2" in line]
    assert len([line for line in told if "20 singletons" in line]) == 1
    assert len(told) < 5


def test_a_node_that_comes_back_offers_its_states_no_faster_than_they_are_dealt_with(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    shrink(monkeypatch, offers_under_way=3)
    messages = Messages(monkeypatch)

    async def main() -> None:
        async with Singles() as singles:
            await singles.clock.pass_time(1.0)  # all nodes publish the export in the store
            keys = [f"k{number}" for number in range(30)]
            refs = [await singles["a"].get(Name(Ledger, key)) for key in keys]
            for ref in refs:
                await ref.call(Ledger.add, 1)
            parked = sum(singles.owner(key) == "c" for key in keys)
            singles.cut_off("c")
            await singles.until(lambda: all(singles.owner_or_none(key) in ("a", "b") for key in keys))
            for ref in refs:
                await ref.call(Ledger.add, 1)
            offers = messages.hold(ParkedStateOffer)
            singles.heal("c")
            await singles.until(lambda: bool(offers))
            await singles.clock.pass_time(0.5)
            assert len(offers) == 3
            messages.let_pass(ParkedStateOffer)
            for offer in offers:
                offer.deliver()
            await singles.until(lambda: singles["c"].parked() == 0)
            await singles.clock.pass_time(2.0)
            assert parked > 3
            assert [await singles.soon(ref.call(Ledger.add, 0)) for ref in refs] == [2] * len(refs)

    run(main())


class Unhurried(Ledger):
    """Ends when `go` is set."""

    go: ClassVar[asyncio.Event]

    async def terminate(self, reason: object) -> None:
        await self.go.wait()


def test_a_node_that_has_lost_its_session_takes_no_singletons_before_it_has_stopped_the_old_ones() -> None:
    async def main() -> None:
        Unhurried.go = asyncio.Event()
        async with Singles("ab", Unhurried) as singles:
            ref = await singles["b"].get(Name(Unhurried, "x"), pin=singles.full("a"))
            await singles.soon(ref.call(Unhurried.add, 1))
            session = singles.stores["a"].session.id

            def is_member() -> bool:
                return singles.full("a") in [member.node for member in singles["b"].members()]

            singles.clock.skip(TIMING.session_ttl_s)
            await singles.until(lambda: singles.stores["a"].session.id > session)
            await singles.clock.pass_time(3.0)
            assert not is_member()
            Unhurried.go.set()
            await singles.until(is_member, 1.0)
            await singles.runs_on("x", "a")

    run(main())


class Lingering(Ledger):
    """The task of the first one takes a while to end after a crash."""

    starts: ClassVar[int] = 0

    async def take_over(self, state: int | None) -> None:  # type: ignore[override]
        super().take_over(state)
        type(self).starts += 1
        if self.starts == 1:
            self.work = asyncio.create_task(self.linger())

    async def linger(self) -> None:
        try:
            await asyncio.Event().wait()
        finally:
            await asyncio.Event().wait()


def test_messages_that_waited_when_a_singleton_crashed_are_not_lost_if_the_session_ends_next() -> None:
    async def main() -> None:
        Ledger.log.clear()
        async with Singles() as singles:
            for node in singles.nodes.values():
                node.exports.export(Lingering)
            ref = await singles["a"].get(Name(Lingering, "x"), pin=singles.full("a"))
            assert await ref.call(Lingering.where) == ("a", singles.fence("x"))
            ref.cast(Lingering.crash)
            calling = asyncio.ensure_future(ref.within(None).call(Lingering.add, 1))
            await turns()
            singles.cut_off("a")
            await singles.clock.pass_time(10.0)
            singles.heal("a")
            await singles.until(calling.done, 60.0)
            assert await calling == 1

    run(main(), allow_unhandled=True)
