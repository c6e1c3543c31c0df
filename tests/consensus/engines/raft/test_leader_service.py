"""The leader's service: what it confirms, what it denies, and what it lets wait."""

import asyncio
from typing import Any, cast

import pytest

from quorate.consensus.engines.client.applier import Applied
from quorate.consensus.engines.client.protocol import (
    Barrier,
    Confirmed,
    Gone,
    Keepalive,
    LeaderRequest,
    LeaderResponse,
    Propose,
    RefusalReason,
    Refused,
    Renew,
    Renewed,
)
from quorate.consensus.engines.raft.leader_service import LeaderService
from quorate.consensus.engines.raft.replica import Replica
from quorate.consensus.errors import NotLeader, Overloaded, StoreError, StoreStopped
from quorate.consensus.state import commands
from quorate.consensus.state.machine import Outcome, StoreMachine
from quorate.consensus.store import Put
from tests.support import ManualClock, run, turns

TTL_S = 3.0


class FakeRaft:
    term = 4
    commit_index = 0


class FakeReplica:
    """A replica whose state the test sets, and whose reads the test answers."""

    def __init__(self) -> None:
        self.raft = FakeRaft()
        self.leader: str | None = "me"
        self.machine = StoreMachine()
        self.ready = True
        self.leads = True
        self.stopped: StoreError | None = None
        self.proposed: list[tuple[bytes, Any]] = []
        self.reads: list[asyncio.Future[int]] = []

    def leading(self) -> bool:
        return self.leads and self.stopped is None

    def ready_to_lead(self) -> bool:
        return self.leading() and self.ready

    def check_leading(self) -> None:
        if self.stopped is not None:
            raise self.stopped
        if not self.leads:
            raise NotLeader(self.leader)

    def propose(self, command: bytes, refused: Any) -> None:
        self.check_leading()
        self.proposed.append((command, refused))

    def read_index(self) -> "asyncio.Future[int]":
        self.check_leading()
        self.reads.append(asyncio.get_running_loop().create_future())
        return self.reads[-1]

    async def confirm(self, index: int = 9) -> None:
        """A quorum confirms all reads."""
        reads, self.reads = self.reads, []
        for read in reads:
            read.set_result(index)
        await turns(2)

    async def depose(self) -> None:
        """Another replica leads now."""
        self.leads, self.leader = False, "other"
        reads, self.reads = self.reads, []
        for read in reads:
            read.set_exception(NotLeader("other"))
        await turns(2)


class Desk:
    def __init__(self) -> None:
        self.replica = FakeReplica()
        self.clock = ManualClock(100.0)
        self.desk = LeaderService(cast(Replica, self.replica), self.clock)
        self.answers: list[LeaderResponse] = []
        self.index = 0

    def ask(self, question: LeaderRequest) -> None:
        self.desk.ask(question, self.answers.append)

    def open_session(self, *, announce: bool = True) -> int:
        """Apply an entry that opens a session."""
        return self.apply(
            commands.OpenSession(b"%d" % self.index, "n", 1, b"", TTL_S), announce=announce
        ).session

    def apply(self, command: commands.Command, *, announce: bool = True) -> Outcome:
        self.index += 1
        entry = commands.encode(command)
        outcome = self.replica.machine.apply(self.index, entry)
        self.replica.raft.commit_index = self.index
        if announce:
            self.desk.applied([Applied(self.index, 4, entry, outcome)])
        return outcome

    def proposals(self) -> list[commands.Command]:
        return [commands.decode(command) for command, _ in self.replica.proposed]


def test_nothing_is_confirmed_before_a_quorum_has_answered_what_was_asked_afterwards() -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        session = desk.open_session()
        desk.ask(Barrier(1))
        desk.ask(Keepalive(2, session))
        await turns(5)
        assert desk.answers == [] and len(desk.replica.reads) == 2
        await desk.replica.confirm(9)
        assert desk.answers == [Confirmed(1, 9), Confirmed(2, 9)]

    run(main())


def test_a_keepalive_prolongs_nothing_when_its_round_fails_or_another_term_has_begun() -> None:
    async def main() -> None:
        for again in (False, True):
            desk = Desk()
            desk.desk.refresh()
            session = desk.open_session()
            desk.ask(Keepalive(2, session))
            if again:  # deposed and elected again while the reply was pending
                desk.replica.raft.term = 6
                await desk.replica.confirm()
            else:
                await desk.replica.depose()
            assert [type(answer) for answer in desk.answers] == [Refused]
            assert cast(Refused, desk.answers[0]).why is RefusalReason.NOT_LEADER

    run(main())


def test_a_session_ends_when_its_last_confirmed_keepalive_is_a_lifetime_old() -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        session, other = desk.open_session(), desk.open_session()
        desk.clock.skip(2.0)
        desk.ask(Keepalive(1, session))  # received here, so it counts from now
        desk.clock.skip(0.5)
        await desk.replica.confirm()
        desk.clock.skip(0.5)
        desk.desk.tick()
        assert desk.proposals() == [commands.ExpireSessions((other,))]
        desk.clock.skip(1.9)
        desk.desk.tick()
        assert len(desk.proposals()) == 1
        desk.clock.skip(0.1)
        desk.desk.tick()
        assert desk.proposals()[1:] == [commands.ExpireSessions((session,))]
        desk.ask(Keepalive(2, session))
        await desk.replica.confirm()
        assert desk.answers == [Confirmed(1, 9), Gone(2, session)]

    run(main())


def test_the_nodes_whose_sessions_have_expired_are_named_in_the_log(caplog: pytest.LogCaptureFixture) -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        late, closed = desk.open_session(), desk.open_session()
        txn = commands.pack_txn((), (Put(b"n/1", b"", late), Put(b"n/2", b"", late)))
        desk.apply(commands.Request(late, 1, 1, txn))
        desk.ask(Keepalive(1, late))
        await desk.replica.confirm()
        desk.apply(commands.CloseSession(closed))
        assert not caplog.records, "a node that stops closes its session"
        desk.clock.skip(TTL_S)
        desk.desk.tick()
        assert not caplog.records, "nothing has happened yet"
        desk.apply(*desk.proposals())
        (record,) = caplog.records
        assert record.levelname == "WARNING"
        assert record.getMessage().startswith(
            "no sign of life from n for 3 s. The names registered there are"
        )
        assert record.getMessage().endswith("start on other nodes")

    run(main())


@pytest.mark.parametrize("error", [NotLeader("me"), Overloaded("full")])
def test_an_expiry_that_does_not_get_into_the_log_is_proposed_again(error: StoreError) -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        session = desk.open_session()
        desk.clock.skip(TTL_S)
        desk.desk.tick()
        assert len(desk.replica.proposed) == 1
        desk.replica.proposed[0][1](error)
        desk.desk.tick()
        assert desk.proposals() == [commands.ExpireSessions((session,))] * 2

    run(main())


def test_a_session_is_not_ended_while_an_entry_that_may_prolong_it_is_not_applied() -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        session = desk.open_session()
        desk.desk.tick()
        desk.replica.raft.commit_index += 1  # gives the session more time
        desk.clock.skip(TTL_S)
        for _ in range(5):
            desk.desk.tick()
        assert desk.replica.proposed == []
        longer = commands.encode(commands.ProlongSession(session, 2 * TTL_S))
        outcome = desk.replica.machine.apply(2, longer)
        desk.desk.applied([Applied(2, 4, longer, outcome)])
        desk.desk.tick()
        assert desk.replica.proposed == []
        desk.clock.skip(2 * TTL_S)
        desk.desk.tick()
        assert desk.proposals() == [commands.ExpireSessions((session,))]

    run(main())


def test_a_session_that_is_not_applied_here_yet_is_not_denied() -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        unknown = 77
        desk.ask(Keepalive(1, unknown))
        await desk.replica.confirm(index=5)  # committed up to 5, applied up to 0
        assert desk.answers == []
        for _ in range(5):
            desk.open_session()
        desk.ask(Keepalive(2, unknown))
        await desk.replica.confirm(index=5)
        assert desk.answers == [Gone(2, unknown)]

    run(main())


def test_the_sessions_of_many_members_are_renewed_like_single_ones() -> None:
    async def main() -> None:
        desk = Desk()
        desk.desk.refresh()
        expired, one, two, unknown = *(desk.open_session() for _ in range(3)), 77
        desk.clock.skip(2.0)
        desk.ask(Keepalive(1, one))
        desk.ask(Keepalive(2, two))
        await desk.replica.confirm()
        desk.clock.skip(1.0)
        desk.desk.tick()
        desk.ask(Renew(3, (two, expired, one, unknown)))
        await desk.replica.confirm(index=9)  # committed up to 9, applied up to 3
        assert desk.answers[2:] == [Renewed(3, 9, (two, one), (expired,))]
        desk.ask(Renew(4, (unknown,)))
        await desk.replica.confirm(index=3)
        assert desk.answers[3:] == [Renewed(4, 3, (), (unknown,))]

    run(main())


def test_a_new_leader_counts_from_its_own_beginning_and_lets_keepalives_wait_until_then() -> None:
    async def main() -> None:
        desk = Desk()
        desk.replica.ready = False
        session = desk.open_session(announce=False)
        desk.ask(Keepalive(1, session))
        desk.clock.skip(100.0)
        desk.desk.tick()
        assert desk.answers == [] and desk.replica.proposed == [] and desk.replica.reads == []
        desk.replica.ready = True
        desk.desk.tick()
        await desk.replica.confirm()
        assert desk.answers == [Confirmed(1, 9)] and desk.replica.proposed == []

    run(main())


@pytest.mark.parametrize("end", ["deposed", "stopped"])
def test_keepalives_that_wait_for_a_leader_that_never_got_ready_are_sent_on(end: str) -> None:
    async def main() -> None:
        desk = Desk()
        desk.replica.ready = False
        desk.ask(Keepalive(1, 5))
        if end == "deposed":
            await desk.replica.depose()
        else:
            desk.replica.stopped = StoreStopped("over")
        desk.desk.refresh()
        why = RefusalReason.NOT_LEADER if end == "deposed" else RefusalReason.STOPPED
        assert desk.answers == [Refused(1, why, desk.replica.leader or "")]
        desk.desk.refresh()
        assert len(desk.answers) == 1

    run(main())


def test_refusals_say_why_and_who_leads() -> None:
    async def main() -> None:
        desk = Desk()
        desk.ask(Propose(1, b"x"))
        desk.replica.proposed[0][1](Overloaded("full"))
        desk.replica.proposed[0][1](NotLeader("me"))
        await desk.replica.depose()
        for question in (Propose(2, b"x"), Barrier(3), Keepalive(4, 5)):
            desk.ask(question)
        assert desk.answers == [
            Refused(1, RefusalReason.OVERLOADED, "me"),
            Refused(1, RefusalReason.NOT_LEADER, "me"),
            Refused(2, RefusalReason.NOT_LEADER, "other"),
            Refused(3, RefusalReason.NOT_LEADER, "other"),
            Refused(4, RefusalReason.NOT_LEADER, "other"),
        ]

    run(main())
