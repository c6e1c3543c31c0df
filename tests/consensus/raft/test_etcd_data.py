"""The test data of etcd-io/raft: what a quorum decides, and which configurations follow from changes.

The data are not part of this repository. Clone https://github.com/etcd-io/raft as `etcd-raft`, beside this repository
or into any folder beside it.
"""

import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from quorate.consensus.raft import Configuration
from quorate.consensus.raft.membership import EVERYTHING, committed_index, vote_result

from .harness import Cluster

BESIDE = Path(__file__).parents[4]
DATA = next(BESIDE.glob("*/etcd-raft"), BESIDE / "etcd-raft")
pytestmark = pytest.mark.skipif(not DATA.exists(), reason="no folder etcd-raft beside this repository")

Case = tuple[str, str, str]  # a command, its input, and the expected output


def cases(path: str) -> Iterator[Case]:
    """The cases of a file: a command, lines of input, a line of dashes, the output up to an empty line."""
    text = (DATA / path).read_text()
    text = re.sub(r"^#.*\n", "", text, flags=re.MULTILINE)
    for case in re.findall(r"^(?!\n)((?:.+\n)+?)----\n((?:.+\n|$)*)", text + "\n", flags=re.MULTILINE):
        command, _, rest = case[0].partition("\n")
        yield command, rest, case[1].strip()


def ids(argument: str, command: str) -> list[str]:
    """The list of one argument, for example `cfg=(1,2)`."""
    found = re.search(rf"\b{argument}=\(([^)]*)\)", command)
    return [item.strip() for item in found[1].split(",")] if found and found[1] else []


def of(command: str, values: str) -> tuple[Configuration, dict[str, str]]:
    """The configuration of a command, and the known value of each voter."""
    voters, outgoing = ids("cfg", command), ids("cfgj", command)
    known = zip(dict.fromkeys(voters + outgoing), ids(values, command), strict=False)
    return Configuration(frozenset(voters), frozenset(outgoing)), {
        one: value for one, value in known if value != "_"
    }


@pytest.mark.parametrize("name", ["majority_vote", "joint_vote"])
def test_votes_are_counted_as_by_etcd(name: str) -> None:
    for command, _, expected in cases(f"quorum/testdata/{name}.txt"):
        configuration, votes = of(command, "votes")
        result = vote_result(configuration, {one: vote == "y" for one, vote in votes.items()})
        assert f"Vote{result.value.title()}" == expected, command


@pytest.mark.parametrize("name", ["majority_commit", "joint_commit"])
def test_a_quorum_commits_as_with_etcd(name: str) -> None:
    for command, _, expected in cases(f"quorum/testdata/{name}.txt"):
        configuration, indexes = of(command, "idx")
        index = committed_index(configuration, {one: int(value) for one, value in indexes.items()})
        last = expected.splitlines()[-1].removeprefix("<empty majority quorum>")
        assert index == (EVERYTHING if last == "∞" else int(last)), command


def after(members: Configuration, changes: str) -> Configuration:
    """What etcd's changes make of a configuration: `v1` adds a voter, `l1` a learner, `r1` removes a node."""
    voters, learners = set(members.voters), set(members.learners)
    for kind, node in re.findall(r"\b([vlr])(\d+)", changes):
        if node != "0":
            voters.discard(node)
            learners.discard(node)
            {"v": voters, "l": learners, "r": set[str]()}[kind].add(node)
    return Configuration(frozenset(voters), learners=frozenset(learners))


def shown(members: Configuration) -> str:
    """A configuration as in etcd's files."""
    sets = {"voters": members.voters, "learners": members.learners}
    return " ".join(f"{name}=({' '.join(sorted(some, key=int))})" for name, some in sets.items() if some)


@pytest.mark.parametrize(
    "path", sorted((DATA / "confchange/testdata").glob("*.txt")), ids=lambda path: path.stem
)
def test_changes_lead_to_the_same_configurations_as_with_etcd(path: Path) -> None:
    """Here, every change of voters is joint, and completes itself. New voters have to be learners first."""
    cluster, leader = Cluster([str(number) for number in range(1, 16)], founded=True, voters="1"), "1"
    cluster.pass_time(2)
    target = Configuration(frozenset("1"))
    for _, changes, expected in cases(str(path.relative_to(DATA))):
        if "voters" not in expected:
            continue  # an error that cannot happen here, where a change has no second command
        target = after(target, changes)
        if expected == "removed all voters":
            with pytest.raises(ValueError):
                cluster[leader].change(target, cluster.nodes[leader].now)
            target = cluster[leader].configuration
            continue
        members = cluster[leader].configuration
        for step in (
            Configuration(members.voters, learners=members.learners | target.members - members.voters),
            target,
        ):
            cluster[leader].change(step, cluster.nodes[leader].now)
            cluster.settle()
            cluster.pass_time(1)
            leader = next(one for one in cluster.nodes if cluster[one].leader == one)
        assert cluster[leader].configuration == target
        if "&&" not in expected:
            assert shown(target) == expected.splitlines()[0]
