"""Holds a shard back whose nodes keep dying: the shell of `records/deaths.py`.

The node to which the shard is assigned waits before it becomes the owner. It says why in a `StartFailure`, so operators and callers see it.
A write of a spec in the shard ends the wait, as by `quorate resume`, `pause` or `remove`. So does a new version of the application.
Partitions of entities are never held back: they run only for callers.
"""

from quorate.consensus import Put, absent
from quorate.consensus.node_session import NodeSession
from quorate.core.goals import reachable
from quorate.registry.records.deaths import NO_DEATHS, Death, Row
from quorate.registry.records.keys import FAILURES, HISTORIES, OWNERS, holds_singletons, is_partition
from quorate.registry.records.singleton_records import (
    STEADY_S,
    SingletonSpec,
    StartFailure,
    decode_failure,
    encode_failure,
)
from quorate.registry.singletons.custody.histories import Histories
from quorate.registry.singletons.shards.lease import revision_of
from quorate.registry.singletons.shards.site import Site

QUICK_S = 3.0  # a shorter life has hardly begun
NOTICED_S = 20.0  # at most, from a death until the end of its session


class Holds:
    """A `name` is that of a shard without an owner."""

    def __init__(self, site: Site, histories: Histories) -> None:
        self._site = site
        self._histories = histories
        self._resumed_at = 0  # a revision

    def resumed(self) -> None:
        """This node's session has resumed."""
        self._resumed_at = self._site.store.status().revision

    def at_takeover(self, name: bytes) -> Row:
        """What an ownership that begins now notes in the history."""
        row = self._row(name).without(self._has_survived)
        site = self._site
        return row.taken_over(site.clock.wall(), site.directory.own_version) if row.deaths else NO_DEATHS

    def wait_s(self, name: bytes) -> float:
        """For how much longer the shard is held back."""
        row = self._row(name).without(self._has_survived)
        wait_s = row.wait_s(name, self._site.clock.wall(), QUICK_S + self._noticed_s())
        if not wait_s or row.is_new(self._site.directory.own_version) or self._is_resumed(name):
            return 0.0
        return wait_s

    async def announce(self, name: bytes, session: int, wait_s: float) -> None:
        """Store the last death, and why the shard waits, unless that is done. Raises `StoreError`."""
        site, histories = self._site, self._histories
        row, history = self._row(name), histories.stored(name)
        deaths = len(row.without(self._has_survived).deaths)
        item = site.store.peek(FAILURES + name).value
        is_stored = row == history.row
        if is_stored and item is not None and decode_failure(site.codec, item).deaths == deaths:
            return
        reachable("singletons: a shard is held back, because its nodes die")
        error = f"held back: its node has died {deaths} times in a row, soon after its start"
        revision = self._revision(name)
        failure = StartFailure(site.node.name, error, deaths, wait_s, revision, deaths=deaths)
        then = [Put(FAILURES + name, encode_failure(site.codec, failure), session)]
        if not is_stored:
            then.append(histories.put(name, history, history.fence, history.node, row))
        guards = [absent(OWNERS + name), *histories.as_known(name)]
        if (await site.groups.txn(session, guards, then)).succeeded:
            text = f"holding back %s after {deaths} deaths of nodes in a row, soon after the start; `quorate resume` tries now"
            site.report(text, name, history.fence)

    def _row(self, name: bytes) -> Row:
        if is_partition(name) and not holds_singletons(name):
            return NO_DEATHS
        site, history = self._site, self._histories.stored(name)
        if history.node is None:
            return NO_DEATHS
        death = Death(history.node, history.fence)
        if death not in history.row.deaths and self._was_outage(death):
            return NO_DEATHS
        return history.row.after(death, site.clock.wall(), STEADY_S + self._noticed_s())

    def _noticed_s(self) -> float:
        """About the length of a whole lease. What is left of this node's lease would change with each renewal."""
        session = self._site.store.session
        part_left = session.part_left() if isinstance(session, NodeSession) else 1.0
        return min(session.valid_for_s() / (part_left or 1.0), NOTICED_S)

    def _has_survived(self, death: Death) -> bool:
        member = self._site.directory.members.get(death.node)
        return member is not None and 0 < member.since <= death.fence

    def _was_outage(self, death: Death) -> bool:
        """Whether this node has lost its lease too, without a restart, since that ownership began."""
        site = self._site
        is_earlier = death.fence < site.store.session.id or death.fence <= self._resumed_at
        return is_earlier and self._has_survived(Death(site.node.name, death.fence))

    def _is_resumed(self, name: bytes) -> bool:
        history = self._histories.stored(name)
        if any((one.removed or one.paused) and one.revision > history.fence for one in self._specs(name)):
            return True  # the last start still had that singleton, even if its node has died only later
        is_stored = Death(history.node or "", history.fence) in history.row.deaths
        return is_stored and self._revision(name) > revision_of(self._site.store.peek(HISTORIES + name).value)

    def _revision(self, name: bytes) -> int:
        return max((spec.revision for spec in self._specs(name)), default=0)

    def _specs(self, name: bytes) -> list[SingletonSpec]:
        """That of the shard, and those of its singletons, also of removed ones."""
        directory = self._site.directory
        members = map(directory.partitioned.get, directory.rosters.get(name, ()))
        return [spec for spec in (directory.wants.get(name), *members) if spec is not None]
