"""The voters as of each log entry, and what a majority of them has decided.

A configuration is a log entry. It is in force from the moment it is appended, committed or not. If its entry is
truncated, the previous one is in force again. After a restart, it is read back with the log (dissertation 4.1). So
every replica's view of the voters is a function of its log.

During a change of membership, a configuration has two sets of voters, and a decision needs a majority of each (joint
consensus, Raft paper section 6). Replicas in neither set do not count. An empty set agrees to everything, so the second
set of a plain configuration has no effect.
"""

import sys
from collections.abc import Mapping, Sequence
from enum import Enum
from itertools import repeat
from typing import Final, TypeVar

from quorate.core import DecodeError, pack, unpack

from .types import Configuration, EntryBatch, NodeId

CONFIGURATION_MARK: Final = b"\xc1"
"""First byte of a configuration's entry. msgpack never uses it, so no other entry begins with it."""

ID_LIMIT: Final = 300  # characters

NOBODY: Final = Configuration(frozenset())
"""The configuration of a replica that knows of none. It does not campaign, and waits for a leader."""


EVERYTHING = sys.maxsize
"""The index up to which an empty set of voters has committed."""
Value = TypeVar("Value", int, float)


class VoteResult(Enum):
    """The state of an election. `PENDING`: the missing votes may still decide it either way."""

    PENDING = "pending"
    WON = "won"
    LOST = "lost"


def quorum_value(configuration: Configuration, values: Mapping[NodeId, Value], missing: Value) -> Value:
    """The highest value that a quorum has reached. A voter that is not in `values` counts as `missing`.

    Raises `ValueError` for a configuration without voters.
    """
    if configuration.voters and not configuration.outgoing:
        return _majority_value(configuration.voters, values, missing)
    majorities = (configuration.voters, configuration.outgoing)
    return min(_majority_value(voters, values, missing) for voters in majorities if voters)


def committed_index(configuration: Configuration, acked: Mapping[NodeId, int]) -> int:
    """The highest index that a quorum has made durable (Raft paper, figure 2, last rule for leaders).

    The caller must check that its entry is of the leader's own term before committing it. Returns `EVERYTHING` for a
    configuration without voters.
    """
    if not configuration.voters and not configuration.outgoing:
        return EVERYTHING
    return quorum_value(configuration, acked, 0)


def vote_result(configuration: Configuration, votes: Mapping[NodeId, bool]) -> VoteResult:
    """The result of an election after the replies in `votes`, one per voter."""
    first = _majority_vote(configuration.voters, votes)
    second = _majority_vote(configuration.outgoing, votes)
    if VoteResult.LOST in (first, second):
        return VoteResult.LOST
    if first is VoteResult.WON and second is VoteResult.WON:
        return VoteResult.WON
    return VoteResult.PENDING


def _majority_value(voters: frozenset[NodeId], values: Mapping[NodeId, Value], missing: Value) -> Value:
    ordered = sorted(map(values.get, voters, repeat(missing)), reverse=True)
    return ordered[len(voters) // 2]


def _majority_vote(voters: frozenset[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    if not voters:
        return VoteResult.WON
    needed = len(voters) // 2 + 1
    granted = sum(votes.get(voter) is True for voter in voters)
    refused = sum(votes.get(voter) is False for voter in voters)
    if granted >= needed:
        return VoteResult.WON
    if len(voters) - refused < needed:
        return VoteResult.LOST
    return VoteResult.PENDING


def encode_configuration(configuration: Configuration) -> bytes:
    """The log entry for a configuration."""
    sets = configuration.voters, configuration.outgoing, configuration.learners
    return CONFIGURATION_MARK + pack([sorted(members) for members in sets])


def decode_configuration(entry: bytes) -> Configuration:
    """Decode an entry that starts with the mark. Raises `ValueError` if it holds no valid configuration."""
    try:
        sets = unpack(entry[len(CONFIGURATION_MARK) :])
    except DecodeError as error:
        raise ValueError(f"a configuration cannot be decoded: {error}") from error
    if not isinstance(sets, list) or len(sets) != 3:
        raise ValueError("a configuration must consist of three sets of ids")
    voters, outgoing, learners = map(read_ids, sets)
    if not voters:
        raise ValueError("a configuration must have voters")
    return Configuration(voters, outgoing, learners)


def read_ids(value: object) -> frozenset[NodeId]:
    """Decode a set of ids from a list. Raises `ValueError` for anything else."""
    if not isinstance(value, list | tuple):
        raise ValueError("a set of ids must be a list")  # noqa: TRY004 -- invalid bytes always raise ValueError
    for one in value:
        if type(one) is not str or not 0 < len(one) <= ID_LIMIT:
            raise ValueError(f"an id must be a string of 1 to {ID_LIMIT} characters")
    return frozenset(value)


def configurations_in(batch: EntryBatch, first_index: int) -> list[tuple[int, Configuration]]:
    """The configurations among the entries from `first_index` on, with their indexes. Raises `ValueError`."""
    if not batch.data or max(batch.data) < CONFIGURATION_MARK:  # the usual case, without a loop in Python
        return []
    start = batch.first_index
    return [
        (index, decode_configuration(entry))
        for index, entry in enumerate(batch.data, start)
        if entry[:1] == CONFIGURATION_MARK and index >= first_index
    ]


class Membership:
    """The configurations in force from some index on, oldest first. The last one is `current`.

    `index` is that of the entry that put `current` in force; 0, or that of a snapshot, if no entry in the log did.
    """

    __slots__ = ("_known", "current", "index")

    def __init__(self, index: int, configuration: Configuration) -> None:
        self.reset(index, configuration)

    def at(self, index: int) -> Configuration | None:
        """The configuration as of an entry; None if it has been dropped."""
        return next((configuration for since, configuration in reversed(self._known) if since <= index), None)

    def add(self, configurations: Sequence[tuple[int, Configuration]]) -> None:
        """Entries with these configurations were appended."""
        self._known.extend(configurations)
        self.index, self.current = self._known[-1]

    def truncate(self, first_index: int) -> None:
        """The entries from `first_index` on were removed."""
        while self._known[-1][0] >= first_index:
            self._known.pop()
        self.index, self.current = self._known[-1]

    def forget(self, index: int) -> None:
        """Drop the configurations that were no longer in force at `index`."""
        while len(self._known) > 1 and self._known[1][0] <= index:
            del self._known[0]

    def reset(self, index: int, configuration: Configuration) -> None:
        """A snapshot replaced the log."""
        self._known: list[tuple[int, Configuration]] = [(index, configuration)]
        self.index, self.current = index, configuration
