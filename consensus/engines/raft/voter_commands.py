"""What operators see of a cluster's voters, and the changes that they may make. Pure."""

from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass

from quorate.consensus.engines.client.protocol import name_of
from quorate.consensus.errors import NoQuorum, OutcomeUnknown
from quorate.consensus.raft import Configuration, NodeId, PeerProgress
from quorate.core import ConfigError

from .voter_policy import VoterChange


class NotJoined(ConfigError):
    """The node does not receive the log yet."""


@dataclass(frozen=True, slots=True)
class MemberStatus:
    """A node that uses the store.

    `role` is leader, voter, learner (receives the log, has no vote) or member (keeps no log). `running` is None if that is
    not known. `behind`: how many committed entries it lacks; None for members, and if that is not known.
    """

    node: str
    role: str
    running: bool | None
    behind: int | None = None


def promote(members: Configuration, name: str) -> VoterChange:
    """Give a learner a vote. Raises `ConfigError`."""
    new = _learner(members, name)
    target = Configuration(members.voters | {new}, learners=members.learners - {new})
    return VoterChange(members, target, f"{name} now votes")


def demote(members: Configuration, name: str, planned: int) -> VoterChange:
    """Take a node's vote. It keeps the log. `planned`: how many voters the cluster should have. Raises `ConfigError`."""
    leaving = _votes(members, name)
    if len(members.voters) <= max(1, planned):
        raise ConfigError(
            f"the cluster is to have {max(1, planned)} voters, so {name} keeps its vote. Restart the nodes with a lower --voters first, "
            f"or give the vote to another node: quorate members replace {name} NODE"
        )
    target = Configuration(members.voters - leaving, learners=members.learners | leaving)
    return VoterChange(members, target, f"{name} no longer votes")


def remove(members: Configuration, name: str, running: Collection[str]) -> VoterChange:
    """Forget a node that will not come back. Raises `ConfigError`."""
    if name in running:
        vote = name in map(name_of, members.voters)
        other = f", or give its vote to another node: quorate members replace {name} NODE" if vote else ""
        raise ConfigError(f"{name} is running. Stop it first{other}")
    gone = frozenset(one for one in members.members if name_of(one) == name)
    if not gone:
        raise ConfigError(
            f"{name} does not keep the log of this cluster; those that do are {_names(members.members)}"
        )
    target = Configuration(members.voters - gone, learners=members.learners - gone)
    return VoterChange(members, target, f"{name} was removed", gone & members.voters)


def replace(members: Configuration, old: str, new: str, running: Collection[str]) -> VoterChange:
    """Give the vote of one node to another. The old one keeps the log if it is running. Raises `ConfigError`."""
    leaving, coming = _votes(members, old), _learner(members, new)
    stays = leaving if old in running else frozenset()
    target = Configuration(members.voters - leaving | {coming}, learners=members.learners - {coming} | stays)
    return VoterChange(members, target, f"{new} now votes in place of {old}", leaving - stays)


def consequences(target: Configuration, running: Collection[str]) -> tuple[str, bool]:
    """What remains of the quorum after a change, as text, and whether a majority is running."""
    voters = sorted(map(name_of, target.voters))
    absent = [name for name in voters if name not in running]
    spare = (len(voters) - 1) // 2 - len(absent)
    if spare < 0:
        left = "which leaves no majority"
    elif spare == 0:
        left = "and the cluster stops if one more fails" if absent else "and the cluster stops if one fails"
    else:
        left = f"and {spare} may fail"
    down = (
        f"{', '.join(absent)} {'is' if len(absent) == 1 else 'are'} not running"
        if absent
        else "all are running"
    )
    return f"the voters would be {', '.join(voters)}: {down}, {left}", spare >= 0


def require_running(change: VoterChange, running: Collection[str]) -> None:
    """Raises `ConfigError` if a new voter is not running, or no majority would be after the change."""
    if absent := [name for name in _new_voters(change) if name not in running]:
        raise ConfigError(
            f"{', '.join(absent)} is not running, so it gets no vote; start it first, or use --force"
        )
    then, safe = consequences(change.target, running)
    if not safe:
        raise ConfigError(f"{then}. Nothing was changed; use --force if this is what you want")


def new_voters_behind(change: VoterChange, progress: Mapping[NodeId, PeerProgress], index: int) -> list[str]:
    """The new voters that do not have the log up to `index`. Their votes would not help when another voter fails."""
    filled = {name_of(one) for one, peer in progress.items() if peer.match_index >= index}
    return [name for name in _new_voters(change) if name not in filled]


def timeout_error(limit_s: float, late: Sequence[str], *, begun: bool) -> Exception:
    """The error for a change that is not complete in time. `late` are new voters that do not have the log."""
    if late:
        return ConfigError(
            f"{', '.join(late)} has not received everything yet, so nothing was changed; wait until `quorate members` shows "
            "it 0 behind, or use --force"
        )
    text = f"no majority of the voters, old and new, has agreed within {limit_s:g} s"
    if begun:
        return OutcomeUnknown(f"{text}. See `quorate members` for what has changed")
    return NoQuorum(f"{text}, so nothing was changed")


def _new_voters(change: VoterChange) -> list[str]:
    return sorted(map(name_of, change.target.voters - change.before.voters))


def _votes(members: Configuration, name: str) -> frozenset[NodeId]:
    found = frozenset(one for one in members.voters if name_of(one) == name)
    if not found:
        raise ConfigError(f"{name} does not vote; the voters are {_names(members.voters)}")
    return found


def _learner(members: Configuration, name: str) -> NodeId:
    found = [one for one in sorted(members.learners) if name_of(one) == name]
    if found:
        return found[0]
    if name in map(name_of, members.voters):
        raise ConfigError(f"{name} votes already")
    raise NotJoined(
        f"{name} does not receive the log yet. Start it with a data directory and --cluster; it then shows up in "
        "`quorate members`"
    )


def _names(members: Collection[NodeId] | Sequence[NodeId]) -> str:
    return ", ".join(sorted(map(name_of, members)))
