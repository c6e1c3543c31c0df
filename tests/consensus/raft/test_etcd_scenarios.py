"""The scenarios of etcd-io/raft, played against our core. See `test_etcd_data.py` for where the files have to be.

The same commands have to lead to the same leaders, terms, logs and voters. Single messages are not compared, and neither are
indexes after a change of voters, which takes more entries here.
"""

import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from quorate.consensus.raft import Configuration, NodeId, ProposalRefused, Raft, Role

from .harness import ELECTION_S, HEARTBEAT_S, Cluster
from .test_etcd_data import DATA, after, ids, pytestmark  # noqa: F401 -- skipped in the same way

NODES = [str(number) for number in range(1, 8)]
SCENARIOS = (
    "campaign",
    "campaign_learner_must_vote",
    "checkquorum",
    "confchange_v1_add_single",
    "confchange_v2_add_double_auto",
    "confchange_v2_add_single_explicit",
    "lagging_commit",
    "prevote",
    "probe_and_replicate",
    "single_node",
    "slow_follower_after_compaction",
)
"""The others test options of etcd's library that do not exist here, or need commands that `Player` lacks."""


def steps(path: Path) -> Iterator[tuple[list[str], str, str]]:
    """The words of each command, its further lines, and its output."""
    text = re.sub(r"^#.*\n", "", path.read_text(), flags=re.MULTILINE)
    for block in text.split("\n\n"):
        if "\n----\n" in block:
            given, _, output = block.strip().partition("\n----\n")
            command, _, rest = given.partition("\n")
            yield command.split(), rest, output


class Player:
    """Carries out the commands of one file. `first` is its first `add-nodes`."""

    def __init__(self, first: str) -> None:
        options = dict(re.findall(r"(\w+)=(\w+)", first))
        self.offset = int(options["index"])  # etcd's logs begin after a snapshot
        self.pre_votes, self.sticks = "prevote" in options, "checkquorum" in options
        self.cluster = Cluster(
            NODES,
            voters=ids("voters", first),
            max_inflight=int(options.get("inflight", 32)),
            trailing_entries=1,
        )
        self.target = Configuration(
            frozenset(ids("voters", first)), learners=frozenset(ids("learners", first))
        )

    def play(self, words: list[str], rest: str, output: str) -> None:
        cluster = self.cluster
        match words:
            case ["campaign", node]:
                self.campaign(node)
            case ["stabilize", *nodes]:
                self.stabilize(nodes or NODES)
            case ["process-ready", node]:
                self.process(node)
            case ["deliver-msgs", dropped] if dropped.startswith("drop="):
                cluster.network = [x for x in cluster.network if x.to not in re.findall(r"\d+", dropped)]
            case ["deliver-msgs", *nodes]:
                self.deliver(nodes)
            case ["propose", node, _]:
                cluster.propose(node)
                cluster.pump(node)
            case ["propose-conf-change", *_] if "ignoring" not in output:
                self.target = after(self.target, rest)
            case ["tick-heartbeat", node]:
                cluster.advance(node, HEARTBEAT_S)
            case ["tick-election", node]:
                cluster.advance(node, 0.6 * ELECTION_S)  # etcd's leader steps down at the second one
            case ["compact", node, _]:
                cluster.snapshot(node)
            case ["raft-log", node]:
                terms = [cluster[node].term_at(index + 1) for index in range(cluster[node].last_index)]
                assert terms == [int(term) for term in re.findall(r"^\d+", output, flags=re.MULTILINE)]
            case ["status", node]:
                matched = {peer: one.match_index for peer, one in cluster[node].progress().items()}
                expected = re.findall(r"^(\d+): \w+ match=(\d+)", output, flags=re.MULTILINE)
                assert matched == {peer: int(index) - self.offset for peer, index in expected if peer != node}
            case _:
                assert words[0] in ("add-nodes", "log-level", "propose-conf-change"), words
        for node, term in re.findall(r"INFO (\d+) became leader at term (\d+)", output):
            assert (cluster.role(node), cluster[node].term) == (Role.LEADER, int(term))
        for node in re.findall(r"WARN (\d+) stepped down", output):
            assert cluster.role(node) is Role.FOLLOWER

    def campaign(self, node: NodeId) -> None:
        """PreVote and CheckQuorum cannot be switched off here, so they are bypassed if the scenario does without them."""
        core = self.cluster[node]
        assert isinstance(core, Raft)
        core._fresh = True
        if self.pre_votes:
            for other in self.cluster.nodes.values():
                other.now += ELECTION_S
            core._become_pre_candidate(self.cluster.nodes[node].now)
        else:
            core._become_follower(core.term, self.cluster.nodes[node].now)
            core._become_candidate(self.cluster.nodes[node].now, transfer=not self.sticks)

    def process(self, node: NodeId) -> None:
        cluster = self.cluster
        self.change(node)
        cluster.pump(node)
        while cluster.nodes[node].disk.pending:
            cluster.sync(node)
            self.change(node)
            cluster.pump(node)

    def change(self, node: NodeId) -> None:
        """Make the next step towards the wanted voters. New ones have to be learners first."""
        core = self.cluster[node]
        members, new = core.configuration, self.target.members - core.configuration.members
        if members != self.target:
            step = Configuration(members.voters, learners=members.learners | new) if new else self.target
            with suppress(ProposalRefused):
                core.change(step, self.cluster.nodes[node].now)

    def deliver(self, nodes: list[NodeId]) -> bool:
        packets = [packet for packet in self.cluster.network if packet.to in nodes]
        for packet in packets:
            self.cluster.network.remove(packet)
            self.cluster.deliver(packet)
        return bool(packets)

    def stabilize(self, nodes: list[NodeId]) -> None:
        while True:
            for node in nodes:
                self.process(node)
            if not self.deliver(nodes):
                return


@pytest.mark.parametrize(
    "path",
    [DATA / "testdata" / f"{name}.txt" for name in SCENARIOS],
    ids=lambda path: path.stem,
)
def test_a_scenario_ends_as_it_does_with_etcd(path: Path) -> None:
    all_steps = list(steps(path))
    player = Player(next(" ".join(words) for words, _, _ in all_steps if words[0] == "add-nodes"))
    for step in all_steps:
        player.play(*step)
    text, cluster = path.read_text(), player.cluster
    _, leader = max((cluster[node].term, node) for node in NODES if cluster.role(node) is Role.LEADER)
    stays_behind = "1" if path.stem == "campaign_learner_must_vote" else ""  # the old leader is cut off
    voters = re.findall(r"switched to configuration voters=\(([\d ]+)\)$", text, flags=re.MULTILINE)
    assert cluster[leader].configuration == player.target
    assert not voters or player.target.voters == set(voters[-1].split())
    assert {cluster[node].last_index for node in player.target.voters - set(stays_behind)} == {
        cluster[leader].commit_index
    }
