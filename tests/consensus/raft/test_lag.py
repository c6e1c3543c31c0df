"""A leader whose followers keep replying, but late: when it steps down, and when that would not help."""

from collections import deque
from collections.abc import Callable

import pytest

from quorate.consensus.raft import Raft, Role, decode
from quorate.consensus.raft.messages import HeartbeatReply

from .harness import ELECTION_S, HEARTBEAT_S, Cluster, Packet

STEP_S = HEARTBEAT_S * 1.001  # every step has a heartbeat, however the times are rounded


class SlowReader:
    """A cluster that `a` leads. The messages that `waits` selects wait in a queue; all others arrive immediately."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster = cluster
        self.queue: deque[tuple[float, Packet]] = deque()
        self.lag_s = 0.0
        self.waits: Callable[[Packet], bool] = lambda packet: packet.to == "a"
        self.moves = False  # the queue is the leader's, so it begins anew after an election
        self.rate = 1.0  # of the clocks of the others

    def run(self, timeouts: float, lag: float, late_s: float = 0.0, each: Callable[[], object] = int) -> None:
        """Let election timeouts pass. The queue grows to `lag` timeouts, slowly enough that `a` keeps receiving."""
        cluster = self.cluster
        for _ in range(round(timeouts * ELECTION_S / STEP_S)):
            if self.moves and not self.leaders():
                self.lag_s = 0.0
            self.lag_s = min(lag * ELECTION_S, self.lag_s + STEP_S / 2)
            for node_id in cluster.nodes:
                if node_id == "a":
                    cluster.advance(node_id, STEP_S, late_s)
                else:
                    cluster.advance(node_id, STEP_S * self.rate)
                cluster.pump(node_id)
                cluster.sync(node_id)
                cluster.pump(node_id)
            each()
            now = cluster.nodes["a"].now
            while cluster.network:
                packet = cluster.network.pop(0)
                if self.waits(packet):
                    self.queue.append((now, packet))
                else:
                    cluster.hand(packet.sender, packet.to, packet.message)
            while self.queue and self.queue[0][0] + self.lag_s <= now:
                packet = self.queue.popleft()[1]
                cluster.hand(packet.sender, packet.to, packet.message)

    def leaders(self) -> list[tuple[str, int]]:
        cluster = self.cluster
        return [(one, cluster[one].term) for one in cluster.nodes if cluster.role(one) is Role.LEADER]


def led_by_a(seed: int = 0, **limits: int) -> SlowReader:
    cluster = Cluster("abc", seed, True, False, None, (Raft,), **limits)
    cluster.elect("a")
    return SlowReader(cluster)


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("lag", [2.5, 100.0])
def test_a_leader_that_reads_its_replies_late_is_replaced_for_good(lag: float, seed: int) -> None:
    slow = led_by_a(seed)
    slow.run(14, lag)
    ((leader, term),) = slow.leaders()
    assert leader != "a"
    written = slow.cluster.propose(leader)
    slow.run(15, lag)
    assert slow.leaders() == [(leader, term)]
    assert slow.cluster.values("b") == slow.cluster.values("c") == written


def test_a_leader_stays_with_a_steady_round_trip_of_almost_two_election_timeouts() -> None:
    slow = led_by_a()
    slow.run(15, 1.8)
    assert slow.leaders() == [("a", 1)]


def test_a_leader_stays_if_its_replies_are_late_only_for_a_while() -> None:
    slow = led_by_a()
    for _ in range(3):
        slow.run(7, 3.5)
        slow.run(0.2, 0)
    assert slow.leaders() == [("a", 1)]


def test_a_leader_whose_event_loop_is_late_waits_longer_for_prompt_replies() -> None:
    slow = led_by_a()
    slow.run(11, 3, late_s=ELECTION_S)
    assert slow.leaders() == [("a", 1)]


def test_a_leader_stays_if_only_a_minority_replies_late() -> None:
    slow = led_by_a()
    slow.run(12, 3, each=lambda: slow.cluster.settle("ab"))
    assert slow.leaders() == [("a", 1)]


def test_a_leader_stays_if_only_the_disks_of_its_followers_are_slow() -> None:
    slow = led_by_a()
    for _ in range(2):
        slow.cluster.propose("a")
        slow.cluster.pass_time(7 * ELECTION_S, synced="a")
        slow.cluster.settle()
    assert slow.leaders() == [("a", 1)]


def test_a_leader_that_reads_late_is_replaced_also_while_large_entries_are_in_flight() -> None:
    slow = led_by_a(max_batch_bytes=100)
    slow.run(
        14, 100, each=lambda: slow.cluster.role("a") is Role.LEADER and slow.cluster.propose("a", size=150)
    )
    ((leader, _),) = slow.leaders()
    assert leader != "a"


@pytest.mark.long
@pytest.mark.parametrize("rate", [1.0, 0.995])
def test_a_leader_stays_while_its_heartbeats_wait_behind_its_own_entries(rate: float) -> None:
    """At the lower rate, the clocks of the followers lose more than `LAG_LIMIT` election timeouts."""
    slow = led_by_a()
    slow.waits = lambda packet: packet.sender == "a"
    slow.rate = rate
    slow.run(15 if rate == 1 else 450, 5)
    assert slow.leaders() == [("a", 1)]


def test_a_leader_stays_if_the_clocks_of_its_followers_stop() -> None:
    slow = led_by_a()
    slow.rate = 0.0
    slow.run(10, 0)
    assert slow.leaders() == [("a", 1)]


@pytest.mark.long
def test_a_delay_that_every_leader_has_deposes_each_replica_at_most_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("quorate.consensus.raft.leader.LAG_MEMORY", 50)
    slow = led_by_a()
    slow.waits = lambda packet: slow.cluster.role(packet.to) is Role.LEADER
    slow.moves = True
    slow.run(60, 3)
    ((leader, term),) = slow.leaders()
    assert term > 1
    slow.run(60, 3)
    assert slow.leaders() == [(leader, term)]
    slow.run(55, 0)
    slow.run(14, 3)  # after a calm period, it is a new problem
    assert slow.cluster[leader].term > term


def test_a_reply_may_have_no_clock() -> None:
    """A voter of 0.7.0 sends it so on a detour."""
    assert decode([6, 3, 9, 4, 2]) == HeartbeatReply(3, 9, 4, 2, 0)
