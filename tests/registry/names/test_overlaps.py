"""Operations on one name that overlap: calls, lost replies, removals, and the end of a session."""

import asyncio
from dataclasses import dataclass
from typing import Any

import pytest

from quorate.consensus import NoQuorum, OutcomeUnknown
from quorate.core import DecodeError, Exports, GenServer, Pid, Process, ProcessNode, sleep
from quorate.jepsen_like import Simulation, simulate
from quorate.registry import ClaimLost, ClaimRegained, NameTaken, NotLocal, Registry
from quorate.registry.names.registration import key_of
from tests.registry.names.test_registry import Names
from tests.registry.support import TIMING
from tests.support import run, turns


def delayed(
    names: Names, letter: str, before_s: float = 0.0, after_s: float = 0.0, error: Exception | None = None
) -> None:
    """The next transaction of this node reaches the store late, or its reply comes late, or is replaced by `error`."""
    store = names.stores[letter]
    txn = store.txn

    async def slow(*args: Any, **kwargs: Any) -> Any:
        await sleep(names.clock, before_s)
        result = await txn(*args, **kwargs)
        await sleep(names.clock, after_s)
        if error is not None:
            raise error
        return result

    def send(*args: Any, **kwargs: Any) -> Any:
        store.txn = txn  # type: ignore[method-assign]
        return asyncio.shield(asyncio.ensure_future(slow(*args, **kwargs)))

    store.txn = send  # type: ignore[method-assign]


def listener(node: ProcessNode, got: list[object]) -> Pid:
    """A process that goes on whatever happens to its names."""

    async def listen(self: Process) -> None:
        while True:
            got.append(await self.receive())

    return node.spawn(listen)


async def lose_session(names: Names, letter: str) -> None:
    names.cut_off(letter)
    await names.clock.pass_time(TIMING.session_ttl_s)


def test_a_late_reply_about_a_registration_that_was_removed_since_brings_no_claim() -> None:
    async def main() -> None:
        async with Names() as names:
            pid = names.sleeper("a")
            old = await names["a"].register("x", pid)
            delayed(names, "a", before_s=2.0)
            leaving = asyncio.ensure_future(names["a"].unregister("x"))
            await turns()
            delayed(names, "a", before_s=0.3)  # the removal is tried again in the background
            leaving.cancel()
            await turns()
            delayed(names, "a", after_s=1.0)
            again = asyncio.ensure_future(names["a"].register("x", pid))
            await names.clock.pass_time(3.0)
            claim = await again
            assert claim.valid() and claim.fence > old.fence
            entry = await names["b"].lookup("x")
            assert entry is not None and entry.fence == claim.fence

    run(main())


def test_a_registration_that_was_lost_before_its_reply_came_is_not_called_refused() -> None:
    async def main() -> None:
        async with Names() as names:
            delayed(names, "c", after_s=3 * TIMING.session_ttl_s)
            registering = asyncio.ensure_future(names["c"].register("x", names.sleeper("c")))
            await turns()
            assert await names["a"].whereis("x") is not None
            await lose_session(names, "c")
            await names.clock.pass_time(1.0)
            other = await names["a"].register("x", names.sleeper("a"))
            names.heal("c")
            await names.clock.pass_time(3 * TIMING.session_ttl_s)
            with pytest.raises(ClaimLost):
                await registering
            assert other.valid()

    run(main())


@pytest.mark.parametrize(("before_s", "after_s"), [(1.5, 0.0), (0.0, 1.5)])
def test_a_registration_after_an_interrupted_removal_is_not_taken_away(
    before_s: float, after_s: float
) -> None:
    async def main() -> None:
        async with Names() as names:
            got: list[object] = []
            pid = listener(names.nodes["c"], got)
            await names["c"].register("x", pid, on_lost="regain")
            await lose_session(names, "c")
            delayed(names, "c", before_s, after_s)
            names.heal("c")
            await names.clock.pass_time(0.5)
            leaving = asyncio.ensure_future(names["c"].unregister("x", timeout_s=0.2))
            await names.clock.pass_time(0.3)
            with pytest.raises(NoQuorum, match="has not ended; nothing was changed"):
                await leaving
            again = asyncio.ensure_future(names["c"].register("x", pid, on_lost="regain"))
            await names.clock.pass_time(5.0)
            assert (await again).valid() and [type(one) for one in got] == [ClaimLost, ClaimRegained]

    run(main())


def test_a_name_that_is_given_up_while_it_is_regained_is_free_when_the_call_returns() -> None:
    async def main() -> None:
        async with Names() as names:
            await names["c"].register("x", names.sleeper("c"), on_lost="regain")
            await lose_session(names, "c")
            delayed(names, "c", before_s=1.0)
            names.heal("c")
            await names.clock.pass_time(0.5)
            leaving = asyncio.ensure_future(names["c"].unregister("x"))
            await names.clock.pass_time(1.0)
            assert await leaving and names.backend.machine.get(key_of("x")) is None

    run(main())


def test_a_name_that_was_given_up_does_not_come_back_with_a_late_registration() -> None:
    async def main() -> None:
        async with Names() as names:
            await names["c"].register("x", names.sleeper("c"), on_lost="regain")
            await lose_session(names, "c")
            store = names.stores["c"]
            txn, arrived = store.txn, []

            async def lost(*args: Any, **kwargs: Any) -> Any:
                async def arrive() -> None:
                    await sleep(names.clock, 1.0)
                    await txn(*args, **kwargs)

                store.txn = txn  # type: ignore[method-assign]
                arrived.append(asyncio.ensure_future(arrive()))
                raise OutcomeUnknown("no reply")

            store.txn = lost  # type: ignore[method-assign]
            names.heal("c")
            await names.clock.pass_time(0.1)
            leaving = asyncio.ensure_future(names["c"].unregister("x"))
            await names.clock.pass_time(5.0)
            assert arrived and not await leaving
            assert names["c"].claims() == [] and names.backend.machine.get(key_of("x")) is None

    run(main())


@pytest.mark.parametrize("lost", ["regain", "notify"])
def test_a_process_is_told_once_of_a_loss_however_many_calls_could_not_give_the_name_up(lost: Any) -> None:
    async def main() -> None:
        async with Names() as names:
            got: list[object] = []
            pid = listener(names.nodes["c"], got)
            await names["c"].register("x", pid, on_lost=lost)
            names.cut_off("c")
            await names.clock.pass_time(TIMING.session_ttl_s / 2)
            leaving = [
                asyncio.ensure_future(names["c"].unregister("x", timeout_s=TIMING.session_ttl_s + late_s))
                for late_s in (0.0, 1.0)
            ]
            await names.clock.pass_time(3 * TIMING.session_ttl_s)
            first, second = await asyncio.gather(*leaving, return_exceptions=True)
            assert isinstance(first, NoQuorum) and second is False
            assert names.nodes["c"].process_info(pid) is not None and [type(one) for one in got] == [
                ClaimLost
            ]

    run(main())


@dataclass(frozen=True)
class Zone:
    name: str


class Apart(Names):
    """Nodes with different versions of a program."""

    async def open(self, letter: str) -> ProcessNode:
        self.exports = Exports()
        if letter == "a":
            self.exports.export(Zone)
        return await super().open(letter)


def test_a_name_whose_metadata_this_node_cannot_decode_has_an_owner_all_the_same() -> None:
    async def main() -> None:
        async with Apart() as names:
            pid = listener(names.nodes["c"], [])
            down = asyncio.ensure_future(names.nodes["c"].down(pid))
            await names["c"].register("x", pid, on_lost="regain")
            await lose_session(names, "c")
            await names.clock.pass_time(1.0)
            new = await names["a"].register("x", names.sleeper("a"), metadata=Zone("eu"))
            names.heal("c")
            await names.clock.pass_time(2.0)
            assert down.done() and down.result().reason == ClaimLost("x", 4, new.pid)
            with pytest.raises(NameTaken):
                await names["c"].register("x", names.sleeper("c"))
            entry = await names["c"].lookup("x")
            assert entry is not None and entry.pid == new.pid and isinstance(entry.metadata, DecodeError)

    run(main())


def test_listing_names_while_they_go_leaves_nothing_behind() -> None:
    async def main() -> None:
        async with Names("ab") as names:
            pid, count = names.sleeper("a"), 1200
            await asyncio.gather(*(names["a"].register(number, pid) for number in range(count)))
            listing = asyncio.ensure_future(names["b"].names())
            await turns(2)
            await asyncio.gather(*(names["a"].unregister(number) for number in range(count)))
            await listing
            await turns(50)
            assert not names["b"]._strong._cache

    run(main())


class Manager(GenServer):
    """Registers or gives up the name of another process when it is stopped."""

    def __init__(self, registry: Registry, worker: Pid | None) -> None:
        self.registry, self.worker = registry, worker

    async def terminate(self, reason: object) -> None:
        if self.worker is None:
            await self.registry.unregister("x")
        else:
            await self.registry.register("x", self.worker)


def test_a_registration_that_is_interrupted_because_its_caller_takes_too_long_to_exit_is_undone() -> None:
    async def main() -> None:
        async with Names() as names:
            worker = names.sleeper("a")
            manager = await names.nodes["a"].start(Manager, names["a"], worker)
            delayed(names, "a", before_s=10.0)
            names.nodes["a"].exit(manager.pid, "shutdown")
            await names.clock.pass_time(12.0)
            assert not names["a"].claims()
            assert names.backend.machine.get(key_of("x")) is None

    run(main())


def test_a_removal_that_is_interrupted_because_its_caller_takes_too_long_to_exit_is_completed() -> None:
    async def main() -> None:
        async with Names() as names:
            worker = names.sleeper("a")
            await names["a"].register("x", worker)
            manager = await names.nodes["a"].start(Manager, names["a"], None)
            delayed(names, "a", before_s=3600.0)
            names.nodes["a"].exit(manager.pid, "shutdown")
            await names.clock.pass_time(12.0)
            assert names.backend.machine.get(key_of("x")) is None
            assert (await names["a"].register("x", worker)).valid()

    run(main())


def test_a_call_that_is_closed_while_it_waits_for_its_turn_does_not_block_later_ones() -> None:
    async def main() -> None:
        async with Names() as names:
            delayed(names, "a", before_s=1.0)
            first = asyncio.ensure_future(names["a"].register("x", names.sleeper("a")))
            await turns()
            closed = names["a"].register("x", names.sleeper("a"))
            closed.send(None)
            closed.close()
            leaving = asyncio.ensure_future(names["a"].unregister("x"))
            await names.clock.pass_time(2.0)
            assert first.done() and leaving.done() and await leaving

    run(main())


def test_calls_on_one_name_wait_for_each_other_no_longer_than_the_time_limit() -> None:
    async def main() -> None:
        async with Names() as names:

            def register() -> asyncio.Task[Any]:
                return asyncio.ensure_future(names["c"].register("x", names.sleeper("c")))

            delayed(names, "c", before_s=3600.0)
            patient = register()
            await turns()
            calls = [register() for _ in range(20)]
            await names.clock.pass_time(5.1)
            assert all(isinstance(call.exception(), NoQuorum) for call in calls)
            patient.cancel()
            await lose_session(names, "c")
            calls = [register() for _ in range(20)]
            await names.clock.pass_time(5.1)
            assert all(isinstance(call.exception(), NoQuorum) for call in calls)

    run(main())


@pytest.mark.parametrize("owner", ["a", "b"])
def test_many_processes_that_want_one_name_are_refused_with_few_transactions(owner: str) -> None:
    async def main() -> None:
        async with Names() as names:
            if owner == "b":
                await names["b"].register("x", names.sleeper("b"))
            store, asked = names.stores["a"], 0
            txn = store.txn

            async def counted(*args: Any, **kwargs: Any) -> Any:
                nonlocal asked
                asked += 1
                return await txn(*args, **kwargs)

            store.txn = counted  # type: ignore[method-assign]
            pids = [names.sleeper("a") for _ in range(500)]
            answers = await asyncio.gather(
                *(names["a"].register("x", pid) for pid in pids), return_exceptions=True
            )
            entry = await names["c"].lookup("x")
            assert entry is not None and entry.pid.node == names.full(owner)
            refused = [one for one in answers if isinstance(one, NameTaken)]
            assert len(refused) == (500 if owner == "b" else 499) and asked <= 2
            assert {(one.owner, one.fence) for one in refused} == {(entry.pid, entry.fence)}

    run(main())


@pytest.mark.parametrize("error", [NotLocal, ClaimLost])
def test_a_claim_that_is_lost_while_its_metadata_is_replaced_is_not_returned(error: type[Exception]) -> None:
    async def main() -> None:
        async with Names() as names:
            pid = listener(names.nodes["c"], [])
            await names["c"].register("x", pid, on_lost="notify")
            delayed(names, "c", after_s=3 * TIMING.session_ttl_s)
            again = asyncio.ensure_future(names["c"].register("x", pid, metadata=2, on_lost="notify"))
            await turns()
            if error is NotLocal:
                names.nodes["c"].exit(pid, "kill")
            else:
                await lose_session(names, "c")
                names.heal("c")
            await names.clock.pass_time(3 * TIMING.session_ttl_s)
            with pytest.raises(error):
                await again

    run(main())


def test_a_name_whose_registration_was_not_confirmed_can_be_given_up() -> None:
    async def main() -> None:
        async with Names() as names:
            registering = asyncio.ensure_future(names["c"].register("x", names.sleeper("c"), timeout_s=0.5))
            await asyncio.sleep(0)
            names.cut_off("c")
            await names.clock.pass_time(0.6)
            with pytest.raises(OutcomeUnknown):
                await registering
            leaving = asyncio.ensure_future(names["c"].unregister("x", timeout_s=0.5))
            await names.clock.pass_time(0.6)
            with pytest.raises(NoQuorum):
                await leaving
            assert await names["a"].whereis("x") is not None
            names.heal("c")
            assert await names["c"].unregister("x")
            assert await names["a"].whereis("x") is None

    run(main())


def test_processes_that_died_while_they_waited_for_a_name_do_not_keep_it_from_a_living_one() -> None:
    async def main() -> None:
        async with Names() as names:
            store = names.stores["a"]
            txn = store.txn

            async def slow(*args: Any, **kwargs: Any) -> Any:
                await sleep(names.clock, 0.02)
                return await txn(*args, **kwargs)

            store.txn = slow  # type: ignore[method-assign]
            pids = [names.sleeper("a") for _ in range(300)]
            calls = [asyncio.ensure_future(names["a"].register("x", pid)) for pid in pids]
            await turns()
            for pid in pids[:-1]:
                names.nodes["a"].exit(pid, "kill")
            for _ in range(300):
                await names.clock.pass_time(0.02)
            refused = await asyncio.gather(*calls[:-1], return_exceptions=True)
            assert (await calls[-1]).valid()
            assert {type(one) for one in refused} == {NotLocal}

    run(main())


def test_a_name_that_another_node_takes_meanwhile_fails_alone_in_its_group() -> None:
    async def main() -> None:
        async with Names("ab") as names:
            mine, theirs = names.sleeper("a"), names.sleeper("b")
            asked = [names["a"].register(number, mine) for number in range(10)]
            *results, won = await asyncio.gather(
                *asked, names["b"].register(7, theirs), return_exceptions=True
            )
            lost = results.pop(7)
            assert isinstance(lost, NameTaken) and (lost.owner, lost.fence) == (theirs, won.fence)
            assert all(claim.valid() for claim in results)

    run(main())


def test_a_registration_that_hangs_does_not_hold_up_other_names() -> None:
    async def main() -> None:
        async with Names("a") as names:
            pid = names.sleeper("a")
            delayed(names, "a", before_s=3600)
            hanging = asyncio.ensure_future(names["a"].register("first", pid))
            await turns()
            assert (await names["a"].register("second", pid)).valid()
            assert not hanging.done()
            hanging.cancel()

    run(main())


@pytest.mark.long
def test_without_a_majority_each_of_many_registrations_ends_within_its_time_limit() -> None:
    async def main() -> None:
        async with Simulation(seed=1, nodes=3) as sim:
            node = await sim.up("n2")
            process = await node.start(GenServer)
            await node.registry.register("first", process)
            sim.isolate("n2")
            asked = [node.registry.register(number, process, timeout_s=0.5) for number in range(3000)]
            ended = asyncio.gather(*asked, return_exceptions=True)
            await sim.run_for(0.7)
            assert all(isinstance(error, NoQuorum | OutcomeUnknown) for error in ended.result())

    simulate(main)
