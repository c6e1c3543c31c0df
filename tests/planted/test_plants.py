"""Each planted bug, looked at where it stands: with it the library does the wrong thing, without it the right one.

So a change of the library that leaves a planted bug without effect is noticed here, and not as a bug that survives.
"""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import suppress
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import AsyncMock, Mock

import pytest

from quorate.consensus import (
    Delete,
    NoQuorum,
    OutcomeUnknown,
    Put,
    RaftStore,
    Session,
    SessionInfo,
    StoreError,
)
from quorate.consensus.engines.client.protocol import Keepalive
from quorate.consensus.engines.raft.leader_service import LeaderService
from quorate.consensus.engines.raft.replica import Replica
from quorate.consensus.raft import Configuration, EntryBatch, HardState, Raft, RaftConfig, Recovered
from quorate.consensus.raft.core import Patience
from quorate.consensus.raft.journal import Journal
from quorate.consensus.raft.leader import Leader
from quorate.consensus.raft.messages import VoteReply
from quorate.consensus.sessions import HolderSession, LeaderSessions
from quorate.consensus.state.commands import CloseSession, OpenSession, Request, encode, pack_txn
from quorate.consensus.state.machine import SWEEP_KEYS, StoreMachine
from quorate.consensus.storage import open_data_dir
from quorate.consensus.storage.records import Framing, Kind
from quorate.core import Dependents, Pid, Process
from quorate.core.processes.calls import PendingCall
from quorate.durable.objects.runtime import DurableRuntime
from quorate.jepsen_like.simulation import Simulation, simulate
from quorate.jepsen_like.simulation.disk import SimDisk
from quorate.node import Node
from quorate.registry import Claim, Name
from quorate.registry.records.keys import OWNERS
from quorate.registry.records.parking import ParkedState, Parking
from quorate.registry.singletons.shards.site import Site
from tests.consensus.engines.raft.virtual import run_virtual
from tests.consensus.engines.raft.world import World as StoreWorld
from tests.consensus.engines.raft.world import put
from tests.contract import test_keyed_calls as keyed
from tests.contract import test_state as contract
from tests.contract.ledgers import (
    Checkpoints,
    DurableByCall,
    DurableByReminderThatGoesOn,
)
from tests.contract.stage import staged, subject_of
from tests.core.nodes import A, B
from tests.core.nodes import World as ProcessWorld
from tests.registry.groups.support import Box, member, merge, on, owner
from tests.registry.names.test_registry import Names
from tests.registry.support import Ledger, Singles, next_write
from tests.support import ManualClock, SeededEntropy, run

from . import (
    convoy_plants,
    custody_plants,
    grace_plants,
    merge_plants,
    name_plants,
    outbox_plants,
    pool_plants,
    reminder_plants,
    stream_plants,
)
from .bugs import BUGS

ABC = Configuration(frozenset("abc"))


def journal() -> Journal:
    return Journal(Recovered(HardState(), None, EntryBatch(1, (), ())), ABC)


def leader(of: Journal, term: int = 1) -> Leader:
    """`a` leads, and everything that it has is durable."""
    of.enter_term(term, "a")
    leading = Leader(RaftConfig(id="a", configuration=ABC), of, Patience(0.5, 0.0), 0, 0.0)
    of.persisted(of.take_write()[0], "a")
    return leading


def a_vote_is_written() -> bool:
    one = journal()
    one.enter_term(1, None)
    one.vote_for("b")
    return one.take_write()[1] == HardState(1, "b")


def an_entry_that_one_has_is_not_committed() -> bool:
    one = journal()
    leader(one).maybe_commit()
    return one.commit_index == 0


def an_entry_of_an_earlier_term_waits_for_one_of_this_term() -> bool:
    one = journal()
    one.enter_term(1, None)
    one.append([b"old"])
    leading = leader(one, term=2)
    leading.peers["b"].maybe_match(1)
    leading.maybe_commit()
    return one.commit_index == 0


def a_term_that_no_election_reached_is_not_believed() -> bool:
    one = Raft(
        RaftConfig(id="a", configuration=ABC),
        Recovered(HardState(), None, EntryBatch(1, (), ())),
        lambda: 0.5,
        0.0,
    )
    one.step("b", VoteReply(1 << 61, 0, False, False), 0.0)
    return one.term == 0


def a_leader_steps_down_when_its_disk_hangs() -> bool:
    of = journal()
    leading = leader(of)
    leading.propose([b"x"])
    of.take_write()
    now, leads = 0.0, True
    while leads and now < 60.0:
        now += 0.1
        for peer in leading.peers.values():
            peer.contact = now
        leads = leading.tick(now)
    return not leads


def a_directory_is_told_from_the_one_before() -> bool:
    found: list[bytes] = []

    async def main() -> None:
        for number in range(2):
            data_dir = await open_data_dir(SimDisk("a"), "a", token=SeededEntropy(number).token)
            found.append(data_dir.dir_id)

    run(main())
    return found[0] != found[1]


def a_read_waits_for_a_quorum() -> bool:
    leading = leader(journal())
    leading.round = 5
    leading.reads.add(1)
    leading.reads.begin_round(5, 0)
    leading._confirm_reads()
    return bool(leading.reads.rounds)


def a_write_waits_for_the_disks() -> bool:
    answers: list[bool] = []

    async def main() -> None:
        async with StoreWorld() as world:
            store = await world.ready()
            for name in world.names:
                world.disk(name).freeze()
            try:
                await store.txn([], [Put(b"k", b"v")], timeout_s=0.5)
            except OutcomeUnknown:
                answers.append(True)
            else:
                answers.append(False)

    run_virtual(main())
    return answers == [True]


def a_record_with_a_changed_byte_is_none() -> bool:
    framing = Framing.of(b"directory", 1, 1)
    record = bytearray(framing.encode(Kind.ENTRIES, 0, 0, 1, 1, b"payload"))
    assert framing.decode(bytes(record), 0) is not None
    record[-1] ^= 1
    return framing.decode(bytes(record), 0) is None


def machine_with_a_session() -> StoreMachine:
    machine = StoreMachine()
    machine.apply(1, encode(OpenSession(b"nonce", "n", 1, b"", 3.0)))
    return machine


def a_request_is_done_once() -> bool:
    machine = machine_with_a_session()
    for index in (2, 3):
        machine.apply(index, encode(Request(1, 1, 0, pack_txn((), (Put(b"k", b"v"),), ()))))
    found = machine.get(b"k")
    return found is not None and found.version == 1


def a_snapshot_holds_every_session() -> bool:
    machine, copy = machine_with_a_session(), StoreMachine()
    copy.restore(machine.snapshot())
    return copy.sessions() == machine.sessions() != []


def a_key_that_is_removed_and_put_again_is_another() -> bool:
    fences: list[int] = []

    async def main() -> None:
        async with StoreWorld() as world:
            store = await world.ready()
            before = await put(store, b"k")
            await store.txn([], [Delete(b"k")])
            after = await put(store, b"k")
            fences.extend((before.create_revision, after.create_revision))

    run_virtual(main())
    return fences[1] > fences[0]


def a_watch_is_told_of_what_a_snapshot_skipped() -> bool:
    before, after = StoreMachine(), machine_with_a_session()
    after.apply(2, encode(Request(1, 1, 0, pack_txn((), (Put(b"k", b"v"),), ()))))
    told: list[object] = []
    nothing = SimpleNamespace(skipped=lambda now: None)
    store = SimpleNamespace(
        _machine=after,
        _witness=None,
        _keeper=SimpleNamespace(session=SimpleNamespace(id=0)),
        _watches=SimpleNamespace(dispatch=told.extend),
        _caught_up=lambda: None,
        _writes=nothing,
        endings=SimpleNamespace(skipped=lambda: None),
        _clock=SimpleNamespace(monotonic=lambda: 0.0),
    )
    asyncio.run(RaftStore.on_restored(cast(RaftStore, store), before))
    return len(told) == 1


def held() -> HolderSession:
    holder = HolderSession(drift=0.1, keepalive_s=0.5)
    assert holder.opened(SessionInfo(1, "n", 1, 3.0), 0.0, 0.0)
    return holder


def a_session_lasts_from_the_sending_of_its_keepalive() -> bool:
    holder = held()
    token = holder.sending(1.0)
    holder.confirmed(token, 2.0)
    return holder.valid_until < 4.0


def a_new_leader_gives_sessions_their_lifetime() -> bool:
    sessions = LeaderSessions()
    sessions.became_leader(10.0, [SessionInfo(1, "n", 1, 3.0)])
    return sessions.expired(12.0) == ()


def a_keepalive_is_confirmed_by_a_quorum() -> bool:
    answers: list[object] = []

    async def main() -> None:
        replica = SimpleNamespace(
            raft=SimpleNamespace(term=1, commit_index=1, leader="me"),
            read_index=asyncio.get_running_loop().create_future,
            ready_to_lead=lambda: True,
            machine=machine_with_a_session(),
        )
        desk = LeaderService(cast(Replica, replica), ManualClock())
        desk.ask(Keepalive(1, 1), answers.append)

    run(main())
    return answers == []


def a_name_cannot_be_had_without_a_quorum() -> bool:
    async def idle(self: Process) -> None:
        await self.receive()

    async def main() -> bool:
        async with Simulation(seed=1, nodes=3) as sim:
            sim.isolate("n1")
            node = sim.node("n1")

            async def register() -> bool:
                try:
                    await node.registry.register("name", node.spawn(idle), timeout_s=1.0)
                except NoQuorum, OutcomeUnknown:
                    return True
                return False

            return await sim.start("n1", register())

    return simulate(main)


def a_dead_owners_name_is_removed() -> bool:
    async def idle(process):
        await process.receive()

    async def main() -> bool:
        async with Simulation(nodes=1) as sim:
            node = sim.node("n1")

            async def end() -> bool:
                claim = await node.registry.register("name", node.spawn(idle))
                node.exit(claim.pid, "kill")
                await asyncio.sleep(1)
                return await node.store.get(claim.key) is None

            return await sim.start("n1", end())

    return simulate(main)


def a_replacer_waits_for_the_former_claim() -> bool:
    async def main() -> bool:
        async with Names("ab") as names:
            former = await names["a"].register("x", names.sleeper("a"))
            await names["b"].whereis("x")
            names.cut_off("a")
            replacing = asyncio.ensure_future(names["b"].register("x", names.sleeper("b"), replace=True))
            await names.clock.pass_time(0.1)
            return former.valid() and replacing.cancel()

    return run(main())


def a_claim_ends_with_its_session() -> bool:
    session = cast(Session, SimpleNamespace(id=0))
    return not Claim("name", Pid("n", 1, 1), 5, session, 7).valid()


def the_gate_closes_with_the_session() -> bool:
    site = SimpleNamespace(store=SimpleNamespace(session=SimpleNamespace(id=0)), _gate_of=(0, None))
    return not Site.gate(cast(Site, site), 7)()


def a_singleton_that_has_handed_over_handles_nothing() -> bool:
    async def main() -> bool:
        async with Singles("ab", Ledger) as singles:
            ref = await singles["a"].get(Name(Ledger, "x"), pin=singles.full("a"))
            await singles.soon(ref.call(Ledger.add, 1))
            commit = next_write(singles.stores["a"], OWNERS, "hangs")
            await singles["a"].move("x", singles.full("b"))
            await singles.until(lambda: commit.count == 1)
            ref.cast(Ledger.add, 1)
            await singles.clock.pass_time(0.1)
            commit.end()
            await singles.runs_on("x", "b")
            return await singles.soon(ref.call(Ledger.add, 0)) == 2

    return run(main())


def a_task_of_a_gated_process_belongs_to_it() -> bool:
    async def main() -> int:
        dependents = Dependents(cast(Any, Mock()), lambda: True, lambda: 1.0)
        task = dependents.start(asyncio.sleep(0), asyncio.ensure_future)
        held = len(dependents)
        await task
        return held

    return run(main()) == 1


def a_large_state_is_kept() -> bool:
    parking = Parking(None)
    parking.add(ParkedState(b"name", 1, A, bytes(300_000)))
    return len(parking) == 1


def the_keys_of_a_session_are_removed_in_slices() -> bool:
    machine = StoreMachine()
    session = machine.apply(1, encode(OpenSession(b"nonce", "n", 1, b"", 3.0))).session
    for number in range(SWEEP_KEYS + 1):
        put = Put(b"%d" % number, b"", session)
        machine.apply(2 + number, encode(Request(session, 1 + number, 1 + number, pack_txn((), (put,), ()))))
    closed = machine.apply(machine.applied_index + 1, encode(CloseSession(session)))
    return len(closed.events) <= SWEEP_KEYS


class ProcessWorldOf:
    """Two linked nodes in memory."""

    async def __aenter__(self) -> ProcessWorld:
        self.world = ProcessWorld()
        self.world.join(await self.world.node(A), await self.world.node(B))
        return self.world

    async def __aexit__(self, *_: object) -> None:
        await self.world.close()


def received_by_a_process(send: Callable[[ProcessWorld, Callable[[object], None]], Any]) -> list[object]:
    """What a process of `b` gets while `send` lets `a` send to it."""
    got: list[object] = []

    async def listen(self: Process) -> None:
        while True:
            got.append(await self.receive())

    async def main() -> None:
        async with ProcessWorldOf() as world:
            pid = world.nodes[B].spawn(listen)
            await world.settle()
            await send(world, lambda message: world.nodes[A].send(pid, message))

    run(main())
    return got


async def reconnect(world: ProcessWorld) -> None:
    a, b = world.nodes[A], world.nodes[B]
    await world.settle()
    world.cut(a, b)
    await world.settle()
    world.join(a, b)
    await world.settle()


def a_message_arrives_once() -> bool:
    async def send(world: ProcessWorld, tell: Callable[[object], None]) -> None:
        tell(1)
        await reconnect(world)

    return received_by_a_process(send) == [1]


def what_is_sent_without_a_link_is_lost() -> bool:
    async def send(world: ProcessWorld, tell: Callable[[object], None]) -> None:
        a, b = world.nodes[A], world.nodes[B]
        world.cut(a, b)
        tell(1)
        world.join(a, b)
        tell(2)
        await world.settle()
        await world.clock.pass_time(5.0)

    return received_by_a_process(send) == [2]


def two_calls_have_two_numbers() -> bool:
    numbers: list[int] = []

    async def main() -> None:
        async with ProcessWorldOf() as world:
            remote = world.nodes[A]._remote
            for _ in range(2):
                call = PendingCall(asyncio.get_running_loop().create_future(), "method", B)
                numbers.append(remote.calls.add(remote.peers[B], call))
                assert call.forget is not None
                call.forget()

    run(main())
    return numbers[0] != numbers[1]


def the_loss_of_a_link_is_told_to_monitors() -> bool:
    told: list[object] = []

    async def idle(self: Process) -> None:
        await self.receive()

    async def main() -> None:
        async with ProcessWorldOf() as world:
            a, b = world.nodes[A], world.nodes[B]
            a.watch(b.spawn(idle), told.append)
            await world.settle()
            world.cut(a, b)
            await world.settle()

    run(main())
    return len(told) == 1


def after_a_partition(before: Callable[[Simulation], Awaitable[Callable[[], Awaitable[bool]]]]) -> bool:
    """Run `before` on two nodes, heal them, and run the check that it has returned."""

    async def main() -> bool:
        async with Simulation(seed=1, nodes=2) as sim:
            await sim.run_for(2)
            check = await before(sim)
            sim.heal()
            await sim.run_for(3)
            return await check()

    return simulate(main)


def a_member_that_exits_during_a_partition_is_gone() -> bool:
    async def before(sim: Simulation) -> Callable[[], Awaitable[bool]]:
        ref = await member(sim, "n2")
        await sim.run_for(1)
        sim.isolate("n2")
        await sim.run_for(4)
        sim.node("n2").exit(ref.pid, "kill")
        return lambda: on(sim, "n1", lambda node: not node.groups.members("g"))

    return after_a_partition(before)


def a_membership_ends_with_its_claim() -> bool:
    async def join_and_unregister(node: Node) -> bool:
        claim = await node.registry.register("name", await node.start(Box))
        node.groups.join("g", claim)
        await node.registry.unregister(claim)
        return not node.groups.members("g")

    async def main() -> bool:
        async with Simulation(nodes=1) as sim:
            return await sim.start("n1", join_and_unregister(sim.node("n1")))

    return simulate(main)


def the_loser_of_a_conflict_is_merged() -> bool:
    async def before(sim: Simulation) -> Callable[[], Awaitable[bool]]:
        sim.isolate("n2")
        winner, loser = [await owner(sim, name, "x", scope="available", merge=merge) for name in sim.names]
        await loser.call(Box.add, 1)

        async def check() -> bool:
            return await winner.call(Box.read) == [1]

        return check

    return after_a_partition(before)


def keeps_the_contract(kind, style, event, moment):
    """One case of the contract suite, for one class."""

    def right():
        async def main():
            async with staged([subject_of(kind, style)]) as stage:
                await contract.add_to_all(stage)
                await event(stage, moment)
                await contract.finish(stage)

        try:
            simulate(main)
        except AssertionError:
            return False
        return True

    return right


def struck_by(event):
    async def story(stage, midway_s):
        world, (one,) = stage.world, stage.subjects
        world.midway_s, world.midway = midway_s, set()
        call = asyncio.ensure_future(contract.add(stage, one))
        await stage.until(lambda: world.midway, step_s=0.01)
        world.midway_s = 0.0
        await event(stage)
        await call
        await stage.sim.run_for(4)

    return story


async def retire_is_cancelled(stage, after_s):
    (one,) = stage.subjects
    with stage.slow_writes(contract.DISK_S):
        await stage.call(one, "close_but_not_after_all", after_s)
        await stage.sim.run_for(3)
    contract.forget(stage, one)
    await contract.add_to_all(stage)


def a_restart_has_a_higher_fence():
    async def main():
        async with staged([subject_of("entity", Checkpoints)]) as stage:
            for method in ("read", "fail", "read"):
                await stage.ask(method)
            fences = [fence for _, fence in stage.world.acts[stage.subjects[0].key]]
            return fences[0] < fences[-1]

    return simulate(main)


def a_job_waits_for_its_state():
    journal = AsyncMock(write=lambda _: None)
    run(DurableRuntime.save(SimpleNamespace(loaded=lambda: journal, save_copy=AsyncMock())))
    return journal.written.await_count == 1


def a_key_outlives_its_owner():
    async def main():
        async with staged([subject_of("entity", keyed.Account)]) as stage:
            first = await keyed.once(stage, "k", "pay")
            stage.sim.kill("first")
            return await keyed.once(stage, "k", "pay") == first

    return simulate(main)


def a_new_server_takes_no_write_for_a_while():
    async def main():
        async with Simulation(nodes=1, store="sql") as sim:
            await sim.run_for(1)
            last = sim.database.tables.head.last
            sim.database.restart()
            with suppress(StoreError):
                await sim.start("n1", sim.node("n1").store.txn([], [Put(b"k", b"")], timeout_s=1.0))
            return sim.database.tables.head.last == last

    return simulate(main)


RIGHT: dict[str, Callable[[], bool]] = {
    "cancelled-retire-stops-saving": keeps_the_contract("entity", DurableByCall, retire_is_cancelled, 0.15),
    "restart-keeps-its-fence": a_restart_has_a_higher_fence,
    "no-hand-over-erases": keeps_the_contract("singleton", Checkpoints, struck_by(contract.move), 0.0),
    "half-a-message-is-kept": merge_plants.a_failed_call_changes_nothing,
    "idle-entity-erased": keeps_the_contract("entity", Checkpoints, struck_by(contract.move), 0.0),
    "job-recorded-before-its-state": a_job_waits_for_its_state,
    "reply-kept-in-memory": a_key_outlives_its_owner,
    "due-reminder-displaced": keeps_the_contract(
        "singleton", DurableByReminderThatGoesOn, struck_by(contract.kill), 1.0
    ),
    "crash-drops-the-copy": merge_plants.a_failed_call_changes_nothing,
    "reply-before-its-save": merge_plants.a_reply_outlasts_its_node,
    "first-state-ignored": merge_plants.a_singleton_that_is_created_again_has_its_first_state,
    "merge-without-saves": merge_plants.a_merge_outlasts_its_node,
    "later-version-is-refused": custody_plants.a_later_version_leaves_the_owner_alone,
    "deleted-state-comes-back": custody_plants.a_deletion_outlasts_a_stop_of_all_nodes,
    "merge-ends-the-process": custody_plants.a_merge_leaves_the_process_alone,
    "sent-before-the-commit": outbox_plants.an_unsaved_message_has_no_effect,
    "receiver-forgets-at-a-start": outbox_plants.a_repeated_message_has_one_effect,
    "read-before-its-commit": convoy_plants.a_read_waits_for_the_commit_that_it_has_seen,
    "mark-after-the-last-block": outbox_plants.a_last_block_has_one_effect,
    "outbox-without-a-hint": outbox_plants.a_sender_is_started_for_its_message,
    "reminder-without-a-hint": reminder_plants.an_entity_is_started_for_its_reminder,
    "release-without-a-hint": reminder_plants.a_released_partition_is_started_for_its_reminder,
    "front-without-reminders": reminder_plants.a_released_partition_is_started_for_its_reminder,
    "broken-stream-ends": stream_plants.a_broken_stream_raises,
    "stream-resumed-too-early": stream_plants.a_resumed_stream_repeats_nothing,
    "item-before-its-save": stream_plants.an_item_is_saved,
    "runner-started-before-its-record": pool_plants.a_start_waits_for_its_record,
    "record-dropped-with-the-link": pool_plants.a_record_outlasts_the_link,
    "work-after-the-session": pool_plants.no_work_follows_a_long_pause,
    "members-outlive-their-exit": a_member_that_exits_during_a_partition_is_gone,
    "conflict-without-merge": the_loser_of_a_conflict_is_merged,
    "vote-not-stored": a_vote_is_written,
    "acknowledged-before-replication": an_entry_that_one_has_is_not_committed,
    "old-entries-committed-by-counting": an_entry_of_an_earlier_term_waits_for_one_of_this_term,
    "stale-read": a_read_waits_for_a_quorum,
    "any-term-believed": a_term_that_no_election_reached_is_not_believed,
    "emptied-voter-counts-as-the-old-one": a_directory_is_told_from_the_one_before,
    "leader-waits-for-its-disk": a_leader_steps_down_when_its_disk_hangs,
    "acknowledged-before-fsync": a_write_waits_for_the_disks,
    "torn-record-accepted": a_record_with_a_changed_byte_is_none,
    "retried-request-applied-twice": a_request_is_done_once,
    "snapshot-forgets-session": a_snapshot_holds_every_session,
    "fence-repeats": a_key_that_is_removed_and_put_again_is_another,
    "watch-misses-a-snapshot": a_watch_is_told_of_what_a_snapshot_skipped,
    "name-stays-with-the-dead": a_dead_owners_name_is_removed,
    "replacement-does-not-wait": a_replacer_waits_for_the_former_claim,
    "session-counted-from-receipt": a_session_lasts_from_the_sending_of_its_keepalive,
    "acts-after-its-lease": a_claim_ends_with_its_session,
    "session-expired-by-a-fresh-leader": a_new_leader_gives_sessions_their_lifetime,
    "keepalive-without-quorum": a_keepalive_is_confirmed_by_a_quorum,
    "registration-without-quorum": a_name_cannot_be_had_without_a_quorum,
    "gate-left-open": the_gate_closes_with_the_session,
    "handoff-loses-state": a_singleton_that_has_handed_over_handles_nothing,
    "background-work-goes-on": a_task_of_a_gated_process_belongs_to_it,
    "large-state-forgotten": a_large_state_is_kept,
    "session-removed-in-one-turn": the_keys_of_a_session_are_removed_in_slices,
    "duplicate-after-reconnect": a_message_arrives_once,
    "reordered-after-reconnect": what_is_sent_without_a_link_is_lost,
    "late-reply-delivered": two_calls_have_two_numbers,
    "lost-down": the_loss_of_a_link_is_told_to_monitors,
    "era-not-checked": a_new_server_takes_no_write_for_a_while,
    "era-opened-without-the-wait": a_new_server_takes_no_write_for_a_while,
    "keepalive-resumes": grace_plants.only_the_log_resumes_a_session,
    "gate-opens-before-the-confirmation": grace_plants.an_object_waits_for_the_confirmation,
    "lost-claim-returns": grace_plants.a_claim_stays_lost,
    "older-replacement-wins": name_plants.the_newer_replacement_keeps_the_name,
    "regain-beats-later-claim": name_plants.the_later_claim_outlasts_a_regain,
    "membership-outlives-its-claim": a_membership_ends_with_its_claim,
}


def test_every_planted_bug_is_looked_at() -> None:
    assert set(RIGHT) == set(BUGS)


@pytest.mark.long
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_makes_wrong_what_is_right_without_it(name: str) -> None:
    right = RIGHT[name]
    assert right()
    with BUGS[name].plant():
        assert not right()
    assert right()
