"""Names: one owner each, removed with its process or its node's session, and the errors that callers get."""

import asyncio
from typing import Any, Self

import pytest

from quorate.consensus import Delete, NoQuorum, OutcomeUnknown
from quorate.consensus.state.commands import CloseSession
from quorate.core import ConfigError, ExitSignal, GenServer, Pid, Process, ProcessNode
from quorate.registry import Claim, ClaimLost, ClaimRegained, Name, NameTaken, NotLocal, Registry
from quorate.registry.names.regains import Regains
from quorate.registry.names.registration import key_of
from quorate.registry.names.removals import Removals
from tests.registry.support import TIMING, Cluster
from tests.support import run, turns


class Names(Cluster):
    """A cluster with a registry on each node."""

    def __init__(self, names: str = "abc") -> None:
        super().__init__(names)
        self.registries: dict[str, Registry] = {}

    async def __aenter__(self) -> Self:
        await super().__aenter__()
        for letter in self.names:
            self.registries[letter] = Registry(self.nodes[letter], self.stores[letter])
        return self

    async def __aexit__(self, *exc: object) -> None:
        for registry in self.registries.values():
            await registry.lowlevel.close()
        await super().__aexit__(*exc)

    def __getitem__(self, letter: str) -> Registry:
        return self.registries[letter]

    def sleeper(self, letter: str) -> Pid:
        return self.nodes[letter].spawn(sleeper)


async def sleeper(self: Process) -> None:
    while True:
        await self.receive()


class Counter(GenServer):
    def read(self) -> int:
        return 7


def test_a_registered_process_is_found_from_every_node() -> None:
    async def main() -> None:
        async with Names() as names:
            ref = await names.nodes["a"].start(Counter)
            claim = await names["a"].register(Name(Counter, "billing/counter"), ref)
            assert claim.valid() and claim.pid == ref.pid and claim.fence > 0
            for letter in "abc":
                found = await names[letter].whereis(Name(Counter, "billing/counter"))
                assert found is not None and await found.call(Counter.read) == 7
                await turns()
                cached = names[letter].peek("billing/counter")
                assert cached.value == ref and cached.age_s >= 0
            assert names["a"].claims() == [claim] and names["b"].claims() == []

    run(main())


def test_a_name_that_is_taken_says_by_whom_and_since_when() -> None:
    async def main() -> None:
        async with Names() as names:
            owner = names.sleeper("a")
            claim = await names["a"].register("x", owner)
            for letter in "ab":
                with pytest.raises(NameTaken) as caught:
                    await names[letter].register("x", names.sleeper(letter))
                assert (caught.value.owner, caught.value.fence) == (owner, claim.fence)
            assert await names["a"].register("x", owner) is claim

    run(main())


def test_only_living_processes_of_the_own_node_can_be_registered() -> None:
    async def main() -> None:
        async with Names() as names:
            other, dead = names.sleeper("b"), names.sleeper("a")
            names.nodes["a"].exit(dead, "kill")
            await turns()
            for pid in (other, dead):
                with pytest.raises(NotLocal):
                    await names["a"].register("x", pid)
            assert await names["a"].whereis("x") is None

    run(main())


@pytest.mark.parametrize(
    "name", ["text", b"bytes", 7, 7.0, True, None, ("a", 1), ("a", ("b", b"c")), {"k": [1]}]
)
def test_any_plain_term_is_a_name(name: object) -> None:
    async def main() -> None:
        async with Names("a") as names:
            pid = names.sleeper("a")
            await names["a"].register(name, pid)
            found = await names["a"].names()
            assert [(entry.name, entry.pid) for entry in found] == [(name, pid)]
            assert type(found[0].name) is type(name)

    run(main())


def test_names_are_listed_by_prefix_with_their_metadata() -> None:
    async def main() -> None:
        async with Names("ab") as names:
            pid = names.sleeper("a")
            for name in ("shop/1", "shop/2", "stock/1", ("shop/", 3)):
                await names["a"].register(name, pid, metadata={"of": name})
            found = await names["b"].names("shop/")
            assert [(entry.name, entry.metadata) for entry in found] == [
                ("shop/1", {"of": "shop/1"}),
                ("shop/2", {"of": "shop/2"}),
            ]
            assert len(await names["b"].names()) == 4
            assert names["b"].peek_names("stock/").value[0].name == "stock/1"

    run(main())


def test_a_name_goes_when_its_process_dies_and_the_fence_grows_with_each_owner() -> None:
    async def main() -> None:
        async with Names() as names:
            fences = []
            for round_number in range(6):
                letter = "abc"[round_number % 3]
                pid = names.sleeper(letter)
                claim = await names[letter].register("x", pid)
                fences.append(claim.fence)
                names.nodes[letter].exit(pid, "kill")
                await turns()
                assert not claim.valid()
                await claim.lost()
                assert await names["a"].whereis("x") is None
            assert fences == sorted(set(fences))

    run(main())


def test_an_unregister_that_is_cancelled_is_completed_later() -> None:
    async def main() -> None:
        async with Names() as names:
            claim = await names["a"].register("x", names.sleeper("a"))
            store, txn = names.stores["a"], names.stores["a"].txn

            async def never(*args: Any, **kwargs: Any) -> Any:
                await asyncio.Event().wait()

            store.txn = never  # type: ignore[method-assign]
            leaving = asyncio.ensure_future(names["a"].unregister(claim))
            await turns()
            leaving.cancel()
            store.txn = txn  # type: ignore[method-assign]
            await names.clock.pass_time(1.0)
            assert await names["b"].whereis("x") is None
            assert (await names["a"].register("x", claim.pid)).valid()

    run(main())


def test_unregister_frees_the_name_and_keeps_the_process() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            claim = await names["a"].register("x", pid)
            assert not await names["b"].unregister("x")
            assert await names["a"].unregister(claim)
            assert not claim.valid() and not await names["a"].unregister("x")
            assert names.nodes["a"].process_info(pid) is not None
            again = await names["b"].register("x", names.sleeper("b"))
            assert again.fence > claim.fence
            assert not await names["a"].unregister(claim), "an old claim must not remove a new owner"
            assert again.valid()

    run(main())


def test_a_dead_process_of_this_node_never_blocks_a_registration() -> None:
    async def main() -> None:
        async with Names() as names:
            dead = names.sleeper("a")
            old = await names["a"].register("x", dead)
            store, may_remove, removals = names.stores["a"], asyncio.Event(), 0
            txn = store.txn

            async def slow(if_: Any, then: Any, else_: Any = (), **kwargs: Any) -> Any:
                nonlocal removals
                removals += isinstance(then[-1], Delete)
                if removals == 1 and isinstance(then[-1], Delete):  # of the dead process, in the background
                    await may_remove.wait()
                return await txn(if_, then, else_, **kwargs)

            store.txn = slow  # type: ignore[method-assign]
            names.nodes["a"].exit(dead, "kill")
            await turns()
            claim = await names["a"].register("x", names.sleeper("a"))
            assert claim.fence > old.fence and claim.valid()
            may_remove.set()
            await turns()
            assert claim.valid(), "the late removal of the old owner must not hit the new one"
            assert await names["b"].whereis("x") is not None

    run(main())


def test_a_process_that_dies_while_it_is_being_registered_leaves_no_name_behind() -> None:
    async def main() -> None:
        async with Names() as names:
            pid, store = names.sleeper("a"), names.stores["a"]
            txn = store.txn

            async def deadly(*args: Any, **kwargs: Any) -> Any:
                result = await txn(*args, **kwargs)
                names.nodes["a"].exit(pid, "kill")
                await names.nodes["a"].down(pid)
                return result

            store.txn = deadly  # type: ignore[method-assign]
            with pytest.raises(NotLocal):
                await names["a"].register("x", pid)
            await turns()
            assert names.backend.machine.range(b"n/") == [] and names["a"].claims() == []

    run(main())


def test_a_claim_is_invalid_while_it_is_being_given_up() -> None:
    async def main() -> None:
        async with Names() as names:
            claim = await names["a"].register("x", names.sleeper("a"))
            names.cut_off("a")
            leaving = asyncio.ensure_future(names["a"].unregister(claim, timeout_s=0.5))
            await asyncio.sleep(0)
            assert not claim.valid()
            await names.clock.pass_time(0.6)
            with pytest.raises(NoQuorum):
                await leaving
            assert claim.valid(), "nothing was changed"

    run(main())


def test_a_second_process_with_the_name_of_a_node_takes_no_names_from_the_first() -> None:
    """Its node was started elsewhere while it still runs, so both have the same name."""

    async def main() -> None:
        async with Names() as names:
            claim = await names["a"].register("job", names.sleeper("a"))
            names.wire.cut_off(names.full("a"))
            twin = ProcessNode(names.full("a"), runtime=names.nodes["a"].lowlevel.runtime, creation=2)
            twin.lowlevel.attach(names.wire.end(twin))
            await twin.open()
            names.wire.join_all()
            await turns()
            with pytest.raises(NameTaken):
                await names["b"].register("job", names.sleeper("b"))
            assert claim.valid()
            await twin.close()

    run(main())


def test_look_ups_never_give_a_process_of_this_node_that_is_dead() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            await names["a"].register("x", pid)
            names.nodes["a"].exit(pid, "kill")
            await names.nodes["a"].down(pid)
            assert names["a"].peek("x").value is None and names["a"].peek_names().value == []

    run(main())


def test_of_three_who_register_at_once_exactly_one_wins() -> None:
    async def main() -> None:
        async with Names() as names:
            for round_number in range(50):
                outcomes = await asyncio.gather(
                    *(names[letter].register(round_number, names.sleeper(letter)) for letter in "abc"),
                    return_exceptions=True,
                )
                claims = [outcome for outcome in outcomes if isinstance(outcome, Claim)]
                refused = [outcome for outcome in outcomes if isinstance(outcome, NameTaken)]
                assert len(claims) == 1 and len(refused) == 2
                assert all(taken.owner == claims[0].pid for taken in refused)

    run(main())


def test_concurrent_registrations_travel_together() -> None:
    async def main() -> None:
        async with Names("a") as names:
            pid = names.sleeper("a")
            tasks = [asyncio.ensure_future(names["a"].register(number, pid)) for number in range(64)]
            claims = await asyncio.gather(*tasks)
            assert [claim.name for claim in claims if claim.valid()] == list(range(64))
            stored = names.backend.machine.range(b"n/")
            assert sorted(claim.fence for claim in claims) == sorted(item.create_revision for item in stored)
            assert len({claim.fence for claim in claims}) <= 3  # transactions

    run(main())


def test_a_minority_cannot_register_and_knows_it() -> None:
    async def main() -> None:
        async with Names() as names:
            names.cut_off("c")
            attempt = asyncio.ensure_future(names["c"].register("x", names.sleeper("c"), timeout_s=1.0))
            await names.clock.pass_time(1.1)
            with pytest.raises(NoQuorum):
                await attempt
            names.heal("c")
            await turns()
            assert await names["c"].whereis("x") is None

    run(main())


def test_claims_end_and_their_processes_are_told_before_the_name_can_be_had_elsewhere() -> None:
    """c is cut off, while a tries again and again to register the name."""

    async def main() -> None:
        story: list[str] = []

        async def owner(self: Process) -> None:
            self.trap_exits = True
            message = await self.receive(ExitSignal)
            assert message.reason == ClaimLost("x", claim.fence) and not claim.valid()
            story.append("told")

        async with Names() as names:
            pid = names.nodes["c"].spawn(owner)
            claim = await names["c"].register("x", pid)
            names.cut_off("c")
            rival = names.sleeper("a")
            new = claim
            while "won" not in story:
                try:
                    new = await names["a"].register("x", rival)
                    story.append("won")
                    assert new.fence > claim.fence and not claim.valid()
                except NameTaken:
                    pass
                await names.clock.pass_time(0.02)
            assert story == ["told", "won"]
            names.heal("c")
            await names.clock.pass_time(1.0)
            assert not claim.valid() and new.valid(), "a lost claim never comes back"
            with pytest.raises(ClaimLost):
                claim.check()

    run(main())


def test_a_claim_is_invalid_by_the_clock_alone_when_a_paused_node_wakes() -> None:
    async def main() -> None:
        async with Names() as names:
            claim = await names["c"].register("x", names.sleeper("c"))
            names.clock.skip(TIMING.session_ttl_s)
            assert not claim.valid(), "no callback and no timer has run"

    run(main())


@pytest.mark.parametrize("lost", ["exit", "notify"])
def test_the_process_is_told_of_the_loss_as_it_asked(lost: Any) -> None:
    async def main() -> None:
        async with Names() as names:
            got: list[object] = []

            async def owner(self: Process) -> None:
                got.append(await self.receive())
                await self.receive()

            pid = names.nodes["c"].spawn(owner)
            claim = await names["c"].register("x", pid, on_lost=lost)
            names.cut_off("c")
            gone = asyncio.ensure_future(names.nodes["c"].down(pid))
            await names.clock.pass_time(TIMING.session_ttl_s)
            await claim.lost()
            if lost == "exit":
                assert got == [] and (await gone).reason == ClaimLost("x", claim.fence)
            else:
                assert got == [ClaimLost("x", claim.fence)] and not gone.done()
                gone.cancel()

    run(main())


def test_a_node_can_register_its_old_names_again_in_its_new_session() -> None:
    async def main() -> None:
        async with Names() as names:
            old = await names["c"].register("x", names.sleeper("c"), on_lost="notify")
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s * 0.95)
            assert not old.valid()
            names.heal("c")
            attempt = asyncio.ensure_future(names["c"].register("x", names.sleeper("c")))
            await names.clock.pass_time(1.0)
            new = await attempt
            assert new.valid() and new.fence > old.fence

    run(main())


def test_a_registration_with_unknown_outcome_counts_once_the_store_says_so() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            names.stores["a"].lose_next_reply()
            attempt = asyncio.ensure_future(names["a"].register("x", pid, timeout_s=1.0))
            await names.clock.pass_time(1.1)
            with pytest.raises(OutcomeUnknown):
                await attempt
            assert [claim.name for claim in names["a"].claims()] == ["x"]
            assert (await names["a"].register("x", pid)).valid()
            names.nodes["a"].exit(pid, "kill")
            await turns()
            assert await names["b"].whereis("x") is None

    run(main())


def test_a_registration_in_doubt_goes_with_its_process_or_when_it_is_given_up() -> None:
    async def main() -> None:
        async with Names() as names:
            for end in ("kill", "unregister"):
                pid = names.sleeper("a")
                names.stores["a"].lose_next_reply()
                attempt = asyncio.ensure_future(names["a"].register(end, pid, timeout_s=1.0))
                await turns()
                if end == "kill":
                    names.nodes["a"].exit(pid, "kill")
                await names.clock.pass_time(1.1)
                with pytest.raises(OutcomeUnknown):
                    await attempt
                if end == "unregister":
                    assert await names["a"].unregister(end)
                await turns()
                assert await names["b"].whereis(end) is None
                assert names["a"].claims() == []

    run(main())


@pytest.mark.parametrize("again", [True, False])
def test_a_registration_in_doubt_says_nothing_about_later_ones_of_the_same_process(again: bool) -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            names.stores["a"].lose_next_reply()
            attempt = asyncio.ensure_future(names["a"].register("x", pid, timeout_s=1.0))
            await names.clock.pass_time(1.1)
            with pytest.raises(OutcomeUnknown):
                await attempt
            if again:
                await names["a"].register("x", pid)
            assert await names["a"].unregister("x")
            await names.clock.pass_time(600.0, 6)
            claim = await names["a"].register("x", pid)
            await names.clock.pass_time(1.0)
            assert claim.valid() and names.nodes["a"].process_info(pid) is not None
            assert await names["b"].whereis("x") is not None

    run(main())


def test_a_process_can_have_its_name_again_when_its_node_is_back() -> None:
    async def main() -> None:
        async with Names() as names:
            got: list[Any] = []

            async def owner(self: Process) -> None:
                while True:
                    got.append((await self.receive(), claim.valid()))

            pid = names.nodes["c"].spawn(owner)
            claim = await names["c"].register("x", pid, metadata="m", on_lost="regain")
            first = claim.fence
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s)
            assert got == [(ClaimLost("x", first), False)]
            names.heal("c")
            await names.clock.pass_time(2.0)
            [(regained, valid)] = got[1:]
            assert isinstance(regained, ClaimRegained) and regained.claim.valid() and not valid
            assert regained.fence == regained.claim.fence > first == claim.fence
            [entry] = await names["a"].names()
            assert (entry.pid, entry.fence, entry.metadata) == (pid, regained.fence, "m")
            assert await names["c"].unregister(regained.claim) and await names["a"].whereis("x") is None

    run(main())


def test_a_process_whose_name_has_a_new_owner_when_its_node_is_back_is_told_who() -> None:
    async def main() -> None:
        async with Names() as names:

            async def deaf(self: Process) -> None:
                await asyncio.get_running_loop().create_future()

            pid = names.nodes["c"].spawn(deaf)
            told = asyncio.ensure_future(names.nodes["c"].down(pid))
            await names["c"].register("x", pid, on_lost="regain")
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s + 1.0)
            assert not told.done()
            rival = names.sleeper("a")
            claim = await names["a"].register("x", rival)
            names.heal("c")
            await names.clock.pass_time(2.0)
            reason = (await told).reason
            assert isinstance(reason, ClaimLost) and reason.owner == rival and claim.valid()

    run(main())


def test_a_process_whose_name_another_process_of_its_node_has_had_since_exits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Both lose the name with the session of their node, one after the other, and both want it back."""
    regain, go_on = Regains._regain, asyncio.Event()

    async def late(self: Regains, wait: Any) -> None:
        await go_on.wait()
        await regain(self, wait)

    monkeypatch.setattr(Regains, "_regain", late)

    async def deaf(self: Process) -> None:
        await asyncio.get_running_loop().create_future()

    async def lose_session(names: Names) -> None:
        names.cut_off("c")
        await names.clock.pass_time(TIMING.session_ttl_s + 1.0)
        names.heal("c")
        await names.clock.pass_time(2.0)

    async def main() -> None:
        async with Names() as names:
            first, second = names.nodes["c"].spawn(deaf), names.nodes["c"].spawn(deaf)
            down = asyncio.ensure_future(names.nodes["c"].down(first))
            await names["c"].register("x", first, on_lost="regain")
            await lose_session(names)
            await names["c"].register("x", second, on_lost="regain")
            await lose_session(names)
            go_on.set()
            await names.clock.pass_time(2.0)
            assert down.done() and isinstance(down.result().reason, ClaimLost)
            assert [claim.pid for claim in names["c"].claims()] == [second]
            assert (await names["a"].whereis("x")) is not None

    run(main())


def test_what_should_happen_to_a_process_that_loses_its_name_must_be_known() -> None:
    async def main() -> None:
        async with Names() as names:
            wrong: Any = "Exit"
            with pytest.raises(
                ConfigError,
                match="on_lost must be 'exit', 'notify', 'regain', 'pause' or a function, not 'Exit'",
            ):
                await names["a"].register("x", names.sleeper("a"), on_lost=wrong)
            assert await names["a"].whereis("x") is None

    run(main())


def test_a_name_that_is_given_up_while_it_is_lost_is_not_registered_again() -> None:
    async def main() -> None:
        async with Names() as names:
            claim = await names["c"].register("x", names.sleeper("c"), on_lost="regain")
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s)
            assert not await names["c"].unregister(claim)
            names.heal("c")
            await names.clock.pass_time(5.0)
            assert await names["a"].whereis("x") is None and not claim.valid()

    run(main())


def test_the_owner_can_register_again_with_other_metadata_and_keeps_its_claim() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            claim = await names["a"].register("x", pid, metadata=1)
            fence = claim.fence
            for metadata in (2, 2, None):
                assert await names["a"].register("x", pid, metadata=metadata) is claim
                [entry] = await names["b"].names()
                assert (entry.metadata, entry.fence) == (metadata, fence)
            assert claim.valid() and claim.fence == fence

    run(main())


def test_who_was_told_of_the_owners_death_is_not_held_up_by_its_name() -> None:
    """A node that stops reports an exit before it has removed the name."""

    async def main() -> None:
        async with Names() as names:
            dead = names.sleeper("a")
            old = await names["a"].register("x", dead)
            await turns()
            names.stores["a"].disconnect()  # it cannot remove the name for now
            names.nodes["a"].lowlevel.kernel.announce_stop()
            gone = asyncio.ensure_future(names.nodes["b"].down(dead))
            await turns()
            names.nodes["a"].exit(dead, "kill")
            assert (await gone).reason == "killed"
            assert names.backend.machine.range(b"n/")
            assert await names["b"].whereis("x") is None and names["b"].peek("x").value is None
            claim = await names["b"].register("x", names.sleeper("b"))
            names.stores["a"].connect_again()
            await names.clock.pass_time(1.0)
            assert claim.valid() and claim.fence > old.fence

    run(main())


def test_the_log_says_how_many_names_and_processes_a_lost_session_costs(
    caplog: pytest.LogCaptureFixture,
) -> None:
    async def main() -> None:
        async with Names() as names:
            first, second, third = (names.sleeper("c") for _ in range(3))
            for name, pid in (("x", first), ("y", first), ("z", second)):
                await names["c"].register(name, pid)
            await names["c"].register("stays", third, on_lost="notify")
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s)
            (line,) = [text for text in caplog.messages if "lose" in text]
            assert line.startswith(f"the lease of {names.nodes['c'].name} has ended, because ")
            assert "Names that its processes lose: 4. Processes that exit because of that: 2. " in line

    run(main())


def test_many_names_are_lost_regained_and_given_up_a_slice_at_a_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.registry.names.strong.SLICE", 10)
    monkeypatch.setattr("quorate.registry.names.regains.SLICE", 10)

    async def main() -> None:
        async with Names() as names:
            got: list[object] = []

            async def owner(self: Process) -> None:
                while True:
                    got.append(type(await self.receive()))

            pid, count = names.nodes["c"].spawn(owner), 25
            await asyncio.gather(
                *(names["c"].register(number, pid, on_lost="regain") for number in range(count))
            )
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s)
            assert got == [ClaimLost] * count
            names.heal("c")
            await names.clock.pass_time(2.0)
            assert got[count:] == [ClaimRegained] * count and len(names["c"].claims()) == count
            names.nodes["c"].exit(pid, "kill")
            await names.clock.pass_time(1.0)
            assert names.backend.machine.range(b"n/") == [] and names["c"].claims() == []

    run(main())


def test_the_names_of_a_process_that_dies_go_in_a_few_transactions() -> None:
    async def main() -> None:
        async with Names("ab") as names:
            pid, other = names.sleeper("a"), names.sleeper("a")
            claims = await asyncio.gather(*(names["a"].register(number, pid) for number in range(1200)))
            kept = await names["a"].register("kept", other)
            before = names.backend.machine.applied_index
            names.nodes["a"].exit(pid, "kill")
            again = await names["b"].register("new", names.sleeper("b"))
            while len(names.backend.machine.range(b"n/")) > 2:
                await turns()
            assert names.backend.machine.applied_index - before < 20
            assert kept.valid() and again.valid() and not any(claim.valid() for claim in claims)

    run(main())


def test_a_name_that_was_taken_over_meanwhile_stays_when_the_others_of_a_dead_process_go() -> None:
    async def main() -> None:
        async with Names("a") as names:
            pid, heir = names.sleeper("a"), names.sleeper("a")
            await asyncio.gather(*(names["a"].register(number, pid) for number in range(20)))
            names.cut_off("a")
            names.nodes["a"].exit(pid, "kill")
            await turns()
            taking = asyncio.ensure_future(names["a"].register(7, heir))
            names.heal("a")
            claim = await taking
            while len(names.backend.machine.range(b"n/")) > 1:
                await names.clock.pass_time(0.1)
            assert claim.valid() and names["a"].claims() == [claim]

    run(main())


def test_when_a_session_is_lost_every_process_with_a_name_is_told_however_many_there_are() -> None:
    async def main() -> None:
        async with Names("ab") as names:
            told: list[Pid] = []
            pids = [names.sleeper("a") for _ in range(1200)]
            for pid in pids:
                names.nodes["a"].watch(pid, lambda down: told.append(down.pid))
            claims = await asyncio.gather(*(names["a"].register(n, pid) for n, pid in enumerate(pids)))
            again = names.sleeper("a")
            names.backend.commit(CloseSession(names.stores["a"].session.id))
            first = await names["a"].register(1199, again)
            while len(told) < len(pids):
                await turns()
            assert sorted(told) == sorted(pids) and not any(claim.valid() for claim in claims)
            assert names["a"].claims() == [first]

    run(main())


def test_names_that_went_with_the_session_are_forgotten_in_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    in_turn: list[int] = []
    delete = Removals._delete

    async def counted(removals: Removals, batch: dict[bytes, Any]) -> dict[bytes, Any]:
        in_turn[-1] += 1
        return await delete(removals, batch)

    monkeypatch.setattr(Removals, "_delete", counted)

    async def main() -> None:
        async with Names("a") as names:
            pids = [names.sleeper("a") for _ in range(20)]
            await asyncio.gather(*(names["a"].register(n, pids[n % 20]) for n in range(2000)))
            session = names.stores["a"].session.id
            for pid in pids:
                names.nodes["a"].exit(pid, "kill")
            names.backend.commit(CloseSession(session))
            while len(in_turn) < 100:
                in_turn.append(0)
                await asyncio.sleep(0)
            assert names["a"].claims() == []

    run(main())
    assert sum(in_turn) > 2 and max(in_turn) == 1


def test_a_name_whose_removal_is_under_way_can_be_registered_again(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        async with Names("a") as names:
            pid, store = names.sleeper("a"), names.stores["a"]
            old = await names["a"].register("x", pid)

            async def unanswered(*args: Any, **more: Any) -> Any:
                raise OutcomeUnknown("no answer")

            with monkeypatch.context() as silent, pytest.raises(OutcomeUnknown):
                silent.setattr(store, "txn", unanswered)
                await names["a"].unregister("x")
            claim = await names["a"].register("x", pid)
            await names.clock.pass_time(2.0)
            assert claim.valid() and claim.fence > old.fence and not old.valid()
            assert names.nodes["a"].lowlevel.kernel.find(pid) is not None

    run(main())


def test_a_process_is_told_that_its_claim_is_lost_although_it_was_being_given_up() -> None:
    async def main() -> None:
        async with Names() as names:
            got: list[object] = []

            async def owner(self: Process) -> None:
                got.append(await self.receive())

            await names["c"].register("x", names.nodes["c"].spawn(owner), on_lost="notify")
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s / 2)
            leaving = asyncio.ensure_future(names["c"].unregister("x", timeout_s=TIMING.session_ttl_s))
            await names.clock.pass_time(2 * TIMING.session_ttl_s)
            with pytest.raises(NoQuorum):
                await leaving
            await turns()
            assert [type(message) for message in got] == [ClaimLost]

    run(main())


def held_back(names: Names, letter: str) -> asyncio.Event:
    """Hold the next transaction of this node back until the event. It is carried out even if its caller gives up."""
    store, go_on = names.stores[letter], asyncio.Event()
    txn = store.txn

    async def late(*args: Any, **kwargs: Any) -> Any:
        await go_on.wait()
        return await txn(*args, **kwargs)

    def send(*args: Any, **kwargs: Any) -> Any:
        store.txn = txn  # type: ignore[method-assign]
        return asyncio.shield(asyncio.ensure_future(late(*args, **kwargs)))

    store.txn = send  # type: ignore[method-assign]
    return go_on


def test_of_two_callers_that_give_a_name_up_one_does_it() -> None:
    async def main() -> None:
        async with Names() as names:
            claim = await names["a"].register("x", names.sleeper("a"))
            go_on = held_back(names, "a")
            both = [asyncio.ensure_future(names["a"].unregister("x")) for _ in range(2)]
            await turns()
            assert not claim.valid()
            go_on.set()
            assert await asyncio.gather(*both) == [True, False]
            assert (await names["b"].register("x", names.sleeper("b"))).valid()
            assert names.nodes["a"].process_info(claim.pid) is not None

    run(main())


def test_names_of_dead_processes_are_removed_however_much_metadata_they_have() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            for number in range(20):
                await names["a"].register(number, pid, metadata=b"x" * 900_000)
            names.nodes["a"].exit(pid, "kill")
            await names.clock.pass_time(5.0)
            assert names.backend.machine.range(b"n/") == []

    run(main())


def test_an_update_of_the_metadata_that_was_given_up_never_replaces_a_later_one() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            await names["a"].register("x", pid, metadata=1)
            go_on = held_back(names, "a")
            update = asyncio.ensure_future(names["a"].register("x", pid, metadata=2))
            await turns()
            update.cancel()
            await turns()
            await names["a"].register("x", pid, metadata=1)
            go_on.set()
            await names.clock.pass_time(1.0)
            entry = await names["b"].lookup("x")
            assert entry is not None and entry.metadata == 1

    run(main())


def test_a_request_that_was_refused_changes_nothing() -> None:
    async def main() -> None:
        async with Names() as names:

            async def deaf(self: Process) -> None:
                await asyncio.get_running_loop().create_future()

            pid = names.nodes["a"].spawn(deaf)
            await names["a"].register("x", pid, on_lost="notify")
            names.cut_off("a")
            with pytest.raises(NoQuorum):
                updating = asyncio.ensure_future(names["a"].register("x", pid, metadata=2, timeout_s=0.5))
                await names.clock.pass_time(0.6)
                await updating
            await names.clock.pass_time(TIMING.session_ttl_s + 1.0)
            assert names.nodes["a"].process_info(pid) is not None, "it was notified"

    run(main())


def test_a_cancelled_registration_is_not_found_on_its_node_after_the_end_of_its_lease() -> None:
    async def main() -> None:
        async with Names() as names:
            call = asyncio.ensure_future(names["c"].register("x", names.sleeper("c")))
            while names.backend.machine.get(key_of("x")) is None:
                await turns(1)
            names.cut_off("c")
            call.cancel()
            while names.stores["c"].session.id:
                await names.clock.pass_time(0.01)
            assert await names["a"].whereis("x") is not None, "the store still has the session"
            names.heal("c")
            found = asyncio.ensure_future(names["c"].whereis("x"))
            await names.clock.pass_time(TIMING.session_ttl_s)
            assert await found is None

    run(main())
