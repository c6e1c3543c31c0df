"""Finds out that no other node can reach this one, although it keeps its session in a database.

    caller                                 store                    owner
    1 messages wait for a link with
      the owner, for `patience_s`
    2 the complaint   ------------------>  mc/<owner>  ---------->  3 dial the caller, and some members
                                                                    4 no link for `patience_s`
    5 withdraw the complaint  <----------  m/<owner>   <----------    the member record says `isolated`

The leader then assigns the objects that others call to other nodes (`placement/choice.py`), and they move through the store (`owner.py`).
The isolated node keeps dialling, and takes objects again when its links are steady. `placement/isolation_machine.py` decides both.

A complaint only makes its target look, so that of a caller that is cut off itself moves nothing. Without a waiting message or a
complaint, nothing is dialled or written. Safety does not depend on any of this, because the moves are ordinary ones.
"""

import asyncio
import logging
from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from quorate.consensus import Compare, Delete, KeyValue, Op, Put, Store, StoreError, absent, unchanged
from quorate.consensus.capabilities import capabilities_of
from quorate.core import DecodeError, Pid, ProcessNode
from quorate.core.runtime.hurry import pace_of
from quorate.core.values.address import has_no_port
from quorate.registry.placement.isolation_machine import IsolationMachine, Situation
from quorate.registry.records.capabilities import ISOLATION
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import COMPLAINTS
from quorate.registry.records.members import Member
from quorate.registry.routing.transport import SingletonTransport

from .member_record import MemberRecord

log = logging.getLogger("quorate.registry")

WITNESSES = 8  # members that are dialled at a time
WITNESSES_S = 15.0  # before the next ones are dialled
COMPLAINTS_LIMIT = 8  # of one node, which may be cut off from a thousand
REMEMBER_S = 30.0  # a host for which no message waits any more, and a complaint whose write is in doubt


@dataclass(slots=True)
class _Unreached:
    """A host without a link: when a message first waited for it, and when last."""

    since: float
    needed_at: float


class Isolation:
    """Both sides of the protocol, on one node. `unsent` are the names whose messages wait on it."""

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        directory: Directory,
        transport: SingletonTransport,
        record: MemberRecord,
        unsent: Collection[bytes],
    ) -> None:
        self._node, self._store, self._directory, self._transport = node, store, directory, transport
        self._clock = node.runtime.clock
        self._record = record
        self._unsent = unsent
        self._patience_s = capabilities_of(self._store).link_patience_s or 0.0
        self._machine = IsolationMachine(self._patience_s)
        self._unreached: dict[Pid, _Unreached] = {}
        self._filed: dict[str, float] = {}  # by node: when this one last wrote a complaint about it
        self._writing: asyncio.Task[None] | None = None

    def look(self) -> None:
        """Called periodically."""
        if not self._patience_s or has_no_port(self._node.name):
            return
        if not (self._store.session.valid() and self._directory.current):
            self._unreached.clear()
            return
        if self._unsent or self._unreached or self._filed:
            self._note_unreached(self._clock.monotonic())
            self._complain(self._clock.monotonic())
        complaint = self._complaint_about(self._node.name)
        if complaint is not None or self._machine.isolated:
            self._examine(complaint)

    # -- 1, 2 and 5: the caller ----------------------------------------------------------------------------

    def _note_unreached(self, now: float) -> None:
        owners = self._directory.owners
        for host in {owners[name].host for name in self._unsent if name in owners}:
            self._unreached.setdefault(host, _Unreached(now, now)).needed_at = now
        for host in sorted(self._unreached, key=str):
            if now - self._unreached[host].needed_at > REMEMBER_S or not self._is_missed(host):
                del self._unreached[host]
            else:
                self._transport.reachable(host)

    def _is_missed(self, host: Pid) -> bool:
        """Whether there should be a link with this host, and a complaint could help."""
        node, member = self._node, self._directory.members.get(host.node)
        if host.node == node.name or node.is_linked(host.node) or self._machine.isolated:
            return False
        heeds = member is not None and member.host == host and member.can(ISOLATION) and not member.isolated
        return heeds and node.lowlevel.link_forbidden(host.node) is None

    def _complain(self, now: float) -> None:
        """Write or withdraw one complaint."""
        if self._writing is not None and not self._writing.done():
            return
        session = self._store.session.id
        due = sorted(
            host.node for host, one in self._unreached.items() if now - one.since >= self._patience_s
        )
        if due and not self._could_be_served():
            due = []
        for node, filed_at in list(self._filed.items()):
            complaint = self._complaint_about(node)
            if complaint is None or complaint.session != session:
                if now - filed_at > REMEMBER_S:
                    del self._filed[node]
            elif node not in due:
                self._write(unchanged(complaint.key, complaint.mod_revision), Delete(complaint.key))
                return
        for node in due[:COMPLAINTS_LIMIT]:
            if self._complaint_about(node) is None:
                self._filed[node], key = now, COMPLAINTS + node.encode()
                self._write(
                    absent(key), Put(key, self._node.kernel.codec.encode([self._transport.pid]), session)
                )
                return

    def _could_be_served(self) -> bool:
        """Whether objects could move to this node, or to one that it reaches."""
        me = self._directory.members.get(self._node.name)
        if (me is not None and _takes_objects(me)) or self._node.nodes():
            return True
        self._dial_witnesses()
        return False

    def _write(self, guard: Compare, op: Op) -> None:
        async def write() -> None:
            with suppress(StoreError):  # the next look tries again
                await self._store.txn([guard], [op])

        self._writing = self._transport.task(write())

    def _complaint_about(self, node: str) -> KeyValue | None:
        return self._store.peek(COMPLAINTS + node.encode()).value

    # -- 3 and 4: the owner --------------------------------------------------------------------------------

    def _examine(self, complaint: KeyValue | None) -> None:
        machine = self._machine
        caller = None if complaint is None else self._caller_of(complaint)
        if caller is not None:
            self._transport.reachable(caller)  # perhaps only the other direction is cut
        linked, session = bool(self._node.nodes()), self._store.session.id
        others = [one for one in self._others() if _takes_objects(one)]
        found = Situation(
            accused=caller is not None,
            linked=linked,
            can_link=linked or self._dial_witnesses(),
            rivals=sum(not one.isolated for one in others),
            senior=all(session < one.session for one in others),
        )
        machine.look(found, self._clock.monotonic())
        if machine.isolated and linked:
            self._keep_a_link()
        if machine.isolated != self._record.isolated:
            self._record.isolated = machine.isolated
            self._record.changed()
            self._log_change(caller, linked=linked)

    def _keep_a_link(self) -> None:
        """An idle link would be closed before it has counted as steady."""
        for member in islice((one for one in self._others() if self._node.is_linked(one.node)), 1):
            self._transport.watch(member.host)

    def _log_change(self, caller: Pid | None, *, linked: bool) -> None:
        if self._machine.isolated:
            cure = "Check its network, its firewall and the address in its name"
            if overload := pace_of(self._clock).overload():
                cure = f"The likely cause is that {overload}"
            log.warning(
                "%s is isolated: it reaches the store, but %s cannot call it, and it cannot link with any other node. It hands over "
                "the objects that others call, and keeps its loops and jobs. %s. "
                'If the nodes are not meant to reach each other, set topology="none"',
                self._node.name,
                caller and caller.node,
                cure,
            )
        else:
            why = "it has links again" if linked else "no other node could be called instead"
            log.warning("%s takes objects again, because %s", self._node.name, why)

    def _caller_of(self, complaint: KeyValue) -> Pid | None:
        with suppress(DecodeError):
            match self._node.kernel.codec.decode(complaint.value):
                case [Pid() as caller, *_]:
                    return caller
                case _:
                    pass
        return None

    def _dial_witnesses(self) -> bool:
        """Begin links with some members, in turn with all. Returns False if this node may link with none."""
        others = self._others()
        first = (self._store.session.id + int(self._clock.monotonic() / WITNESSES_S) * WITNESSES) % max(
            1, len(others)
        )
        in_turn = sorted(others[first:] + others[:first], key=lambda one: one.isolated)
        allowed = (one for one in in_turn if self._node.lowlevel.link_forbidden(one.node) is None)
        witnesses = list(islice(allowed, WITNESSES))
        for witness in witnesses:
            self._transport.reachable(witness.host)
        return bool(witnesses)

    def _others(self) -> list[Member]:
        """The other members that have a port."""
        me, members = self._node.name, self._directory.members
        return [one for name, one in members.items() if name != me and not has_no_port(name)]


def _takes_objects(member: Member) -> bool:
    return member.weight > 0 and bool(member.exports) and not member.draining and not member.cordoned
