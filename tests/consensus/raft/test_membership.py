"""Voters: founded groups, replaced voters, and configurations that follow the log."""

import pytest

from quorate.consensus.raft import Configuration, ProposalRefused, Refusal, Role
from quorate.consensus.raft.membership import (
    CONFIGURATION_MARK,
    decode_configuration,
    encode_configuration,
)
from quorate.consensus.raft.messages import AppendRequest, Heartbeat, VoteReply, VoteRequest

from .harness import ELECTION_S, HEARTBEAT_S, Cluster

ABC = Configuration(frozenset("abc"))


def test_nodes_without_a_configuration_never_campaign() -> None:
    cluster = Cluster("abc", founded=True)
    cluster.cut("a", "bc")
    cluster.pass_time(10 * ELECTION_S)
    assert {(cluster[x].role, cluster[x].term) for x in "bc"} == {(Role.FOLLOWER, 0)}


def test_a_founded_group_elects_a_leader_and_all_know_who_votes() -> None:
    cluster = Cluster("abc", founded=True)
    cluster.pass_time(2 * ELECTION_S)
    assert cluster["a"].role is Role.LEADER
    cluster.propose("a")
    cluster.settle()
    assert {cluster[x].configuration for x in "abc"} == {ABC}
    assert cluster.values("c") == cluster.values("a")


def test_a_founded_group_goes_on_without_its_founder() -> None:
    cluster = Cluster("abc", founded=True)
    cluster.timeout("a")
    cluster.settle("ab")
    cluster.heartbeat("a", "ab")
    cluster.crash("a")
    cluster.pass_time(4 * ELECTION_S)
    assert cluster["b"].role is Role.LEADER and cluster["c"].configuration == ABC


def test_a_group_is_not_founded_over_a_log() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    for node_id in "abc":
        with pytest.raises(ValueError):
            cluster[node_id].bootstrap(frozenset("abc"), 0.0)


def test_an_emptied_voter_cannot_vote_acknowledged_entries_away() -> None:
    """c lacks what a and b have acknowledged. b loses its disk, and a is down. c and b must elect no leader."""
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.cut("c", "ab")
    cluster.propose("a", 3)
    cluster.settle("ab")
    kept = cluster.values("a")
    assert len(kept) == 3
    new = cluster.lose_disk("b")
    cluster.crash("a")
    cluster.heal()
    cluster.pass_time(10 * ELECTION_S)
    assert cluster["c"].role is not Role.LEADER and cluster[new].role is Role.FOLLOWER
    cluster.start("a")
    cluster.pass_time(4 * ELECTION_S)
    (leader,) = [x for x in ("a", "c") if cluster[x].role is Role.LEADER]
    assert leader == "a"
    cluster.readmit("a")
    cluster.settle()
    assert cluster.values(new) == cluster.values("c") == kept
    assert cluster["a"].configuration == Configuration(frozenset({"a", new, "c"}))


def test_a_voter_is_replaced_only_with_a_majority_of_the_voters_of_before() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    new = cluster.lose_disk("b")
    cluster.cut("c", ["a", new])
    cluster.readmit("a")
    cluster.settle()
    assert cluster["a"].configuration == ABC  # a and the empty one are no majority of abc
    cluster.heal()
    cluster.readmit("a")
    cluster.heartbeat("a")
    cluster.settle()
    assert cluster["a"].configuration == Configuration(frozenset({"a", new, "c"}))


def test_a_change_that_was_asked_for_long_ago_does_not_begin() -> None:
    """The new voter may be gone, and its node may have found its old disk."""
    cluster = Cluster("abcde")
    cluster.elect("a")
    cluster.settle()
    cluster.lose_disk("e")
    cluster.readmit("a")
    for _ in range(round(ELECTION_S / HEARTBEAT_S) + 1):
        cluster.advance("a", HEARTBEAT_S)
        cluster.settle(synced="a")  # the disks of the others hang
    cluster.settle()
    assert cluster["a"].role is Role.LEADER
    assert cluster["a"].configuration.voters == frozenset("abcde")


def test_a_voter_that_answers_is_not_replaced() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    cluster.replace("a", "b", "b'")
    cluster.settle()
    assert cluster["a"].configuration == ABC


def joint(cluster: Cluster, leader: str, only: str | None = None) -> None:
    """Let a leader admit the successor of a lost disk, up to the moment when the joint configuration is in force."""
    cluster.readmit(leader)
    cluster.settle(only, until=lambda: cluster[leader].configuration.outgoing)
    assert cluster[leader].configuration.outgoing


def test_a_joint_configuration_is_left_by_whoever_leads_next() -> None:
    """The leader dies when the joint configuration is committed, before it has replicated the next one."""
    cluster = Cluster("abcde")
    cluster.elect("a")
    cluster.settle()
    new = cluster.lose_disk("e")
    joint(cluster, "a")
    cluster.pump("a")
    cluster.settle(kinds=(AppendRequest,), synced="bcd")
    assert cluster["b"].configuration.outgoing
    cluster.crash("a")
    cluster.pass_time(4 * ELECTION_S)
    assert not cluster["b"].configuration.outgoing
    assert cluster[new].configuration.voters == frozenset({"a", "b", "c", "d", new})


def test_a_configuration_that_is_rolled_back_does_not_count() -> None:
    cluster = Cluster("abcde")
    cluster.elect("a")
    cluster.settle()
    new = cluster.lose_disk("e")
    joint(cluster, "a")
    cluster.cut("a", ["b", "c", "d", new])
    cluster.settle("a")
    assert cluster["a"].configuration.outgoing
    cluster.elect("b", only="bcd")
    cluster.heal()
    cluster.pass_time(ELECTION_S)
    assert cluster["a"].configuration == Configuration(frozenset("abcde"))


def test_a_second_change_waits_for_the_first() -> None:
    cluster = Cluster("abcde")
    cluster.elect("a")
    cluster.settle()
    cluster.replace("a", "b", "b'")
    with pytest.raises(ProposalRefused) as refused:
        cluster.replace("a", "c", "c'")
    assert refused.value.reason is Refusal.CHANGING


def test_a_leader_changes_nothing_before_an_entry_of_its_own_term_is_committed() -> None:
    """The bug in single-server changes found in 2015 (raft-dev, "bug in single-server membership changes")."""
    cluster = Cluster("abc")
    cluster.elect("a", kinds=(VoteRequest, VoteReply))
    with pytest.raises(ProposalRefused):
        cluster.replace("a", "b", "b'")


@pytest.mark.parametrize("old, new", [("a", "a'"), ("x", "x'")])
def test_only_another_voter_can_be_replaced(old: str, new: str) -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    with pytest.raises(ValueError):
        cluster.replace("a", old, new)


def test_the_configuration_survives_restarts_and_snapshots() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    new = cluster.lose_disk("b")
    cluster.readmit("a")
    cluster.settle()
    voters = frozenset({"a", new, "c"})
    for _ in range(2):
        cluster.crash("c")
        cluster.start("c")
        assert cluster["c"].configuration.voters == voters
        cluster.pass_time(2 * ELECTION_S)
        cluster.snapshot("c")


@pytest.mark.parametrize("entry", [b"", b"\x00", b"\x93\x90\x90\x90", b"\x91\x90", b"\x93\x91\x01\x90\x90"])
def test_a_configuration_that_does_not_read_back_is_an_error(entry: bytes) -> None:
    with pytest.raises(ValueError):
        decode_configuration(CONFIGURATION_MARK + entry)


def test_a_configuration_reads_back() -> None:
    joint = Configuration(frozenset("abc"), frozenset("abd"), frozenset("e"))
    assert decode_configuration(encode_configuration(joint)) == joint


def test_a_peer_that_sends_a_broken_configuration_changes_nothing() -> None:
    cluster = Cluster("abc", checked=False)
    cluster.elect("a")
    cluster.settle()
    before = cluster["b"].last_index
    cluster["a"].propose([CONFIGURATION_MARK + b"nonsense"], 0.0)
    cluster.pump("a")
    cluster.settle()
    assert cluster["b"].last_index == before and cluster["b"].configuration == ABC


def test_a_member_that_may_not_vote_notices_that_its_leader_is_silent() -> None:
    """Then its shell asks who the voters are, and the current leader admits it."""
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    new = cluster.lose_disk("c")
    cluster.hand("a", new, Heartbeat(cluster["a"].term, 0, 0))
    assert cluster[new].leader == "a"
    cluster.cut("a", [new])
    cluster.pass_time(3 * ELECTION_S)
    assert cluster[new].leader is None


def test_no_voter_is_replaced_while_leadership_is_handed_over() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    cluster["a"].transfer("b", cluster.nodes["a"].now)
    with pytest.raises(ProposalRefused) as refused:
        cluster.replace("a", "c", "c'")
    assert refused.value.reason is Refusal.TRANSFERRING


def test_a_leader_that_is_no_voter_any_more_steps_down() -> None:
    """The replaced directory returns before the change is committed, and the old voters elect it."""
    cluster = Cluster("abcde")
    cluster.elect("a")
    cluster.settle()
    cluster.replace("a", "b", "b'")
    cluster.settle("acde", until=lambda: cluster["a"].configuration.outgoing)
    cluster.settle("ab", kinds=(AppendRequest,))  # only b has received it, so it is not committed
    cluster.crash("a")
    cluster.elect("b")
    cluster.settle()
    cluster.start("a")
    cluster.pass_time(4 * ELECTION_S)
    assert cluster["b"].role is Role.FOLLOWER
    assert "b" not in cluster["c"].configuration.electorate


# -- any change of voters and learners ---------------------------------------------------------------------------


def change(cluster: Cluster, leader: str, voters: str, learners: str = "") -> None:
    """Let a leader change the configuration, and everything follow from that without letting time pass."""
    target = Configuration(frozenset(voters), learners=frozenset(learners))
    cluster[leader].change(target, cluster.nodes[leader].now)
    cluster.settle()


def test_one_voter_becomes_three_and_three_become_five() -> None:
    cluster = Cluster("abcde", founded=True, voters="a")
    cluster.pass_time(ELECTION_S)
    cluster.propose("a", 10)
    for voters, learners in (("a", "bc"), ("abc", ""), ("abc", "de"), ("abcde", "")):
        change(cluster, "a", voters, learners)
        everybody = Configuration(frozenset(voters), learners=frozenset(learners))
        assert {cluster[x].configuration for x in voters + learners} == {everybody}
        assert all(cluster.values(x) == cluster.values("a") for x in voters + learners)
    cluster.crash("a")
    cluster.crash("b")
    cluster.pass_time(5 * ELECTION_S)
    assert [cluster[x].role for x in "cde"].count(Role.LEADER) == 1


def test_a_learner_has_no_say() -> None:
    cluster = Cluster("abcd", voters="abc")
    cluster.elect("a", only="abc")
    change(cluster, "a", "abc", "d")
    cluster.cut("a", "bc")
    cluster.propose("a")
    cluster.settle()
    assert cluster["a"].commit_index < cluster["d"].last_index
    cluster.pass_time(5 * ELECTION_S)
    assert cluster["d"].role is Role.FOLLOWER and cluster["a"].role is not Role.LEADER


def test_no_change_begins_that_could_not_be_committed() -> None:
    """Most of the new voters have not received the log, or do not answer."""
    cluster = Cluster("abcd", voters="a")
    cluster.elect("a", only="a")
    change(cluster, "a", "abc")
    assert cluster["a"].configuration == Configuration(frozenset("a"))
    cluster.outwait("a")
    change(cluster, "a", "a", "bc")
    cluster.cut("a", "bc")
    change(cluster, "a", "abc")
    cluster.propose("a")
    cluster.settle()
    assert cluster["a"].configuration.voters == frozenset("a") and len(cluster.values("a")) == 1


def test_a_change_does_not_begin_on_the_old_acknowledgement_of_a_node_that_has_fallen_silent() -> None:
    cluster = Cluster("abcd", voters="abc")
    cluster.elect("a", only="abc")
    cluster.settle()
    change(cluster, "a", "abc", "d")
    cluster.cut("c", "abd")
    for beat in range(2 * round(ELECTION_S / HEARTBEAT_S) + 2):
        cluster["a"].change(Configuration(frozenset("abcd")), cluster.nodes["a"].now)
        cluster.advance("a", HEARTBEAT_S)
        cluster.settle(synced="ad")  # the disk of b hangs
        if beat == 0:
            cluster.cut("d", "ab")
    cluster.settle()
    assert cluster["a"].role is Role.LEADER and cluster["a"].configuration.voters == frozenset("abc")


def test_a_leader_removes_itself_and_the_others_go_on_immediately() -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    change(cluster, "a", "bc")
    assert cluster.role("a") is Role.LEADER
    cluster.heartbeat("a")
    assert cluster.role("a") is Role.FOLLOWER
    (leader,) = [x for x in "bc" if cluster[x].role is Role.LEADER]
    cluster.propose(leader)
    cluster.settle()
    assert cluster.values("b") == cluster.values("c") and cluster["b"].configuration.voters == frozenset("bc")
    cluster.pass_time(5 * ELECTION_S)
    assert cluster[leader].role is Role.LEADER, "the removed one disturbs nobody"


def test_a_removed_voter_leads_if_only_it_has_the_entry_that_removes_it() -> None:
    """Nobody else can be elected: b needs a majority of abc, and a and c have longer logs."""
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    target = Configuration(frozenset("b"), learners=frozenset("ac"))
    cluster["a"].change(target, cluster.nodes["a"].now)
    cluster.settle(until=lambda: cluster["a"].configuration == target)
    cluster.settle("ac")
    assert cluster["c"].configuration == target != cluster["b"].configuration
    cluster.crash("a")
    cluster.start("a")
    cluster.network.clear()
    cluster.pass_time(8 * ELECTION_S)
    assert cluster["b"].role is Role.LEADER
    assert {cluster[x].configuration for x in "abc"} == {target}


@pytest.mark.parametrize("learners", ["ac", ""])
def test_removed_voters_lead_although_a_restart_made_them_forget_what_is_committed(learners: str) -> None:
    """Their commit index is 0 again, and as of that entry they were no voters yet."""
    cluster = Cluster("abc", founded=True)
    cluster.pass_time(2 * ELECTION_S)
    target = Configuration(frozenset("b"), learners=frozenset(learners))
    cluster["a"].change(target, cluster.nodes["a"].now)
    cluster.settle(until=lambda: cluster["a"].configuration == target)
    cluster.settle("ac")
    cluster.network.clear()
    for node_id in "ac":
        cluster.crash(node_id)
        cluster.start(node_id)
    if not learners:
        cluster.crash("c")  # it was not sent the last entry, so it could elect b
    assert cluster["a"].configuration == target != cluster["b"].configuration
    cluster.pass_time(8 * ELECTION_S)
    assert cluster["b"].role is Role.LEADER and cluster["b"].configuration == target


@pytest.mark.parametrize(
    "target",
    [
        Configuration(frozenset()),
        Configuration(frozenset("ab"), frozenset("abc")),
        Configuration(frozenset("ab"), learners=frozenset("bc")),
    ],
)
def test_a_configuration_that_cannot_last_is_refused(target: Configuration) -> None:
    cluster = Cluster("abc")
    cluster.elect("a")
    cluster.settle()
    with pytest.raises(ValueError):
        cluster["a"].change(target, 0.0)
