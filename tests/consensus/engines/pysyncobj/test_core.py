"""PySyncObj behind this engine keeps all promises of Raft, alone and in one group with the built-in implementation."""

import socket

import pytest

from quorate.consensus.engines.pysyncobj.core import PySyncObjCore
from quorate.consensus.engines.pysyncobj.library import require_library
from quorate.consensus.raft import Core, ProposalRefused, Raft, Refusal, Role
from tests.consensus.raft.harness import ELECTION_S, Cluster
from tests.consensus.raft.schedule import run

ALONE = (PySyncObjCore,)
MIXED = (Raft, PySyncObjCore)


@pytest.mark.parametrize("cores", [ALONE, MIXED], ids=["alone", "mixed"])
@pytest.mark.parametrize("size", [1, 2, 3, 4, 5])
@pytest.mark.long
@pytest.mark.nightly
def test_no_schedule_breaks_an_invariant(size: int, cores: tuple[type[Core], ...]) -> None:
    for seed in range(40 if size > 2 else 10):
        run(size, seed, 800, cores=cores)


@pytest.mark.long
def test_schedules_reach_what_they_are_for() -> None:
    clusters = [run(size, seed, 800, cores=ALONE) for seed in range(100, 120) for size in (3, 5)]
    invariants = [cluster.invariants for cluster in clusters]
    assert sum(x.committed_index for x in invariants) > 800
    assert sum(len(x.leaders) for x in invariants) > 50
    assert sum(len(cluster.served) for cluster in clusters) > 100
    assert sum(x.installed for x in invariants) > 5
    assert sum(x.replaced for x in invariants) > 5


def test_it_replicates_and_hands_over() -> None:
    cluster = Cluster(cores=ALONE)
    cluster.elect("a")
    data = cluster.propose("a", 10)
    cluster.settle()
    assert [cluster.values(x) for x in "abc"] == [data] * 3
    cluster["a"].transfer("b", cluster.nodes["a"].now)
    with pytest.raises(ProposalRefused):
        cluster.propose("a")
    cluster.settle()
    assert (cluster.role("a"), cluster.role("b")) == (Role.FOLLOWER, Role.LEADER)
    cluster.propose("b")
    cluster.settle()
    assert len(cluster.values("a")) == 11


def test_a_leader_without_a_quorum_steps_down() -> None:
    cluster = Cluster(cores=ALONE)
    cluster.elect("a")
    cluster.cut("a", "bc")
    context = cluster.read("a")
    cluster.pass_time(1.2 * ELECTION_S)
    assert cluster.role("a") is not Role.LEADER
    assert (cluster.served, cluster.failed) == ({}, {context})


def test_a_reply_of_a_later_term_confirms_no_read() -> None:
    cluster = Cluster(cores=ALONE)
    cluster.elect("a")
    cluster.cut("a", "bc")
    cluster.elect("b", only="bc")
    cluster.propose("b")
    cluster.settle("bc")
    cluster.heal()
    context = cluster.read("a")
    cluster.settle("ac")
    assert (cluster.served, cluster.failed) == ({}, {context})


def test_a_follower_that_was_away_gets_large_entries_one_by_one() -> None:
    cluster = Cluster(cores=ALONE)
    cluster.elect("a")
    cluster.settle()
    cluster.cut("c", "ab")
    for _ in range(3):
        cluster.propose("a", size=300_000)
        cluster.settle("ab")
    cluster.heal()
    cluster.pass_time(1.0)
    assert cluster.values("c") == cluster.values("a")


def test_the_voters_cannot_be_changed_but_others_can_receive_the_log() -> None:
    cluster = Cluster("abcd", voters="abc", cores=ALONE)
    cluster.elect("a", "abc")
    cluster.propose("a", 5)
    cluster.settle()
    members, now = cluster["a"].configuration, cluster.nodes["a"].now
    with pytest.raises(ProposalRefused) as refused:
        cluster["a"].change(type(members)(frozenset("abcd")), now)
    assert refused.value.reason is Refusal.UNSUPPORTED
    cluster["a"].change(type(members)(members.voters, learners=frozenset("d")), now)
    cluster.pass_time(1.0)
    assert cluster.values("d") == cluster.values("a")


def test_the_import_leaves_the_socket_module_as_it_was():
    require_library()
    assert socket.inet_ntop(socket.AF_INET, bytes([127, 0, 0, 1])) == "127.0.0.1"
