"""Memberships that follow a claim: each has a row while its process owns the name, and none otherwise."""

from dataclasses import dataclass, replace

import quorate
from quorate.core import Backlog, ConfigError, Kernel, Pid
from quorate.registry.records.keys import NAMES

from .copies import SLICE
from .fanout import Fanout, Receiver
from .replicator import Replicator


@dataclass(slots=True, eq=False)
class Tie:
    """A membership of the group `key`, with the options that it returns with."""

    ties: "Ties"
    key: bytes
    claim: "quorate.Claim"
    receiver: Receiver
    metadata: bytes

    def __call__(self, claim: "quorate.Claim") -> None:
        """See `Claim.follow`."""
        self.claim = claim
        self.ties.apply(self)


class Ties:
    """The ties of the processes of one node. A process has at most one in each group."""

    def __init__(self, kernel: Kernel, replicator: Replicator, fanout: Fanout) -> None:
        self.by_serial: dict[int, dict[bytes, Tie]] = {}  # and by group; for others to read
        self._kernel = kernel
        self._replicator = replicator
        self._fanout = fanout
        self._backlog = Backlog(kernel.clock, SLICE)
        kernel.exit_hooks.append((self.by_serial, self._process_down))

    def find(self, key: bytes, pid: Pid) -> Tie | None:
        tie = self.by_serial.get(pid.serial, {}).get(key)
        return tie if tie is not None and tie.claim.pid == pid else None

    def join(self, key: bytes, claim: "quorate.Claim", receiver: Receiver, metadata: bytes) -> None:
        """Tie a membership to a claim, or to the one that has regained its name. Raises `ConfigError`."""
        while claim.regained is not None:
            claim = claim.regained
        if (earlier := self.find(key, claim.pid)) is not None:
            if not earlier.claim.ended:
                if earlier.claim.key != claim.key:
                    raise ConfigError(
                        f"{claim.pid} is in the group {receiver.group!r} as {earlier.claim.name!r}, so it cannot also join "
                        f"as {claim.name!r}; start a process for each name, or leave first"
                    )
                claim = earlier.claim if claim.ended else claim
            receiver.method = receiver.method or earlier.receiver.method
            self.remove(earlier)
        receiver.method = receiver.method or self._fanout.method_of(key, claim.pid)
        tie = Tie(self, key, claim, receiver, metadata)
        self.by_serial.setdefault(claim.pid.serial, {})[key] = tie
        claim.follow(tie)
        self.apply(tie)

    def apply(self, tie: Tie) -> None:
        """Make the row agree with the claim."""
        claim, pid = tie.claim, tie.claim.pid
        if self.find(tie.key, pid) is not tie:  # an earlier follower of the claim has removed it
            return
        row = self._replicator.own_row(tie.key, pid)
        if claim.ended or claim.leaving or self._kernel.has_ended(pid):
            if row is not None:
                self._replicator.remove(row)
            if claim.ended and not claim.regains:
                self.remove(tie)
            return
        self._fanout.add(tie.key, replace(tie.receiver))
        name, rank = claim.key[len(NAMES) :], self._rank(claim)
        if row is None or (row.name, row.rank) != (name, rank):
            self._replicator.add(tie.key, pid, tie.metadata, name=name, rank=rank, instead_of=row)
        elif row.metadata != tie.metadata:
            self._replicator.update(row, metadata=tie.metadata)

    def remove(self, tie: Tie) -> None:
        """Stop following the claim. The row stays."""
        tie.claim.unfollow(tie)
        serial = tie.claim.pid.serial
        if (ties := self.by_serial.get(serial, {})).get(tie.key) is tie:
            del ties[tie.key]
            if not ties:
                del self.by_serial[serial]

    def _rank(self, claim: "quorate.Claim") -> int:
        """A number that is higher for a later claim. For an available name, only as far as its node can know."""
        if claim.scope == "strong":
            return claim.fence
        row = self._replicator.own.names.get(claim.key)
        return 0 if row is None else row.rank or row.generation

    def _process_down(self, pid: Pid) -> None:
        self._backlog.add(self.remove, self.by_serial.get(pid.serial, {}).values())
