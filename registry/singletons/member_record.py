"""Keeps this node's member record in the store up to date. This node is the authority over it."""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from quorate.consensus import Put, SessionLost, StoreError, unchanged
from quorate.core import sleep, timeout
from quorate.registry.description import description_of
from quorate.registry.placement.deploy_end import DeployEnds
from quorate.registry.placement.identities import Identities
from quorate.registry.records.members import STATES_VERSION, Labels, Member, encode_member, member_key
from quorate.registry.singletons.partitions.releases import releases_if_new

from .admission import Admission
from .comparison import compare, watch_others
from .host import Host

log = logging.getLogger("quorate.registry")

RETRY_S = 0.2
CLEAR_UP_S = 15.0  # after the loss of a session, before a node may be a member again although it still stops singletons


def _state_form(kind: type) -> str:
    """See `Member.state_forms`."""
    description, version = description_of(kind), getattr(kind, "state_version", 0)
    if description.durable:
        return f"model {version}"
    return f"checkpoint {version}" if version else ""


class MemberRecord:
    """Call `changed` after changing an attribute. A node that is not `listed` has no record."""

    def __init__(
        self,
        host: Host,
        weight: float,
        labels: Labels,
        *,
        listed: bool,
        draining: bool,
        max_singletons: int | None,
        library: str,
        passes_on: bool,
        refused: Callable[[Exception], None],
    ) -> None:
        self.draining = draining
        self.drained = False  # until the node restarts
        self.cordoned = False
        self.isolated = False
        self.first_session = 0
        self._host = host
        site = self._site = host.site
        self._identities = Identities(site.node, site.store, site.directory, site.task, self.changed)
        self._admission = Admission(site, self.changed, refused, hosts=weight > 0, listed=listed)
        self._key = member_key(site.node.name)
        self._library = library
        locate = site.node.lowlevel.runtime.locate
        self._hostname, self._process_id = ("", 0) if locate is None else locate()
        self._passes_on = passes_on
        self._progress = asyncio.Event()
        self._weight = weight
        self._max_singletons = max_singletons
        self._deploy_ends = DeployEnds(site.node.name, labels.version)
        self._labels = labels
        self._listed = listed
        self._written: tuple[int, Member] | None = None
        self._nothing_before = 0  # see `Member`
        self._writing = False
        self._exports_revision = 0
        self._clears_up_until = float("-inf")  # see `_clears_up`

    def changed(self) -> None:
        self._site.transport.submit(self.write)

    def members_changed(self) -> None:
        watch_others(self._site)
        before = self._deploy_ends.ended()
        self._deploy_ends.note(self._site.directory.members)
        if self._deploy_ends.ended() != before:
            self.changed()

    def follow_exports(self) -> None:
        """Offer a class that was exported just now, without waiting for the next periodic `write`."""
        if self._exports_revision != (revision := self._site.node.exports.revision):
            self._exports_revision = revision
            self.changed()

    def begin(self, first_session: int) -> None:
        self.first_session = first_session

    def clear_up(self) -> None:
        """The session is lost while singletons run here."""
        self._clears_up_until = self._site.now() + CLEAR_UP_S

    def why_not_listed(self) -> str:
        """Why the cluster does not count on this node, or ""."""
        if not self._listed:
            return self._admission.why_not
        return self._admission.why_not or (
            "" if self._is_stored() else "the node is not listed as a member yet"
        )

    async def is_known(self) -> bool:
        """Whether the store has this node's present record. If not, this waits a moment for it."""
        if not self._is_known():
            self.write()
            self._progress.clear()
            with suppress(TimeoutError):
                async with timeout(self._site.clock, RETRY_S):
                    await self._progress.wait()
        return self._is_known()

    def _is_known(self) -> bool:
        if not self._listed:
            return self._admission.admits_client()
        admitted = self._admission.passed and not self._admission.is_refused
        offers_all = self._site.directory.current and not self._identities.is_recording()
        return admitted and offers_all and self._is_stored() and not self._unwritten()

    def _is_stored(self) -> bool:
        item = self._site.store.peek(self._key).value
        return item is not None and item.session == self._site.store.session.id

    def _member(self) -> Member:
        node = self._site.node
        return Member(
            node.name,
            node.lowlevel.creation,
            self._site.transport.pid,
            self._weight,
            self.draining or self.drained or self._admission.is_refused,
            self._identities.offered(self._site.kinds()) | self._site.renames.adopted(),
            nothing_before=self._nothing_before,
            labels=self._labels,
            since=0 if self._host.keeper.parking.any_aside else self.first_session,
            cordoned=self.cordoned,
            stopping=self.drained,
            states_version=STATES_VERSION,
            library=self._library,
            hostname=self._hostname,
            process_id=self._process_id,
            class_versions=frozenset(
                (name, version)
                for name, one in node.exports.servers().items()
                if description_of(one).durable and (version := getattr(one, "state_version", 0))
            ),
            state_forms=frozenset(
                (name, form) for name, one in node.exports.servers().items() if (form := _state_form(one))
            ),
            ended_deploys=self._deploy_ends.ended(),
            max_singletons=self._max_singletons,
            immovable=frozenset(
                name for name, one in node.exports.servers().items() if getattr(one, "movable", True) is False
            ),
            loops=frozenset(name for name, one in node.exports.servers().items() if description_of(one).runs),
            passes_on=self._passes_on,
            has_states=self._admission.has_states(),
            may_hand_over=any(description_of(one).hands_over for one in node.exports.servers().values()),
            unfit=frozenset(self._site.fitness.unfit(self._site.now())),
            starts=self._site.fitness.report(self._site.now()),
            isolated=self.isolated,
            keeps=self._loops_and_jobs() if self.isolated else frozenset(),
        )

    def _loops_and_jobs(self) -> frozenset[str]:
        servers = self._site.node.exports.servers()
        return frozenset(name for name, one in servers.items() if description_of(one).only_works)

    def write(self) -> None:
        """Make sure that the store has the current record of this node, in its current session."""
        session = self._site.store.session.id
        if not self._host.keeper.count():
            # What is parked here from now on was owned in a session of this start, or even in the present one.
            emptied = (
                self._nothing_before < session <= self._site.directory.known_revision
                and not self._clears_up()
                and self._host.keeper.has_nothing_from_before(session)
            )
            self._nothing_before = max(self._nothing_before, session if emptied else self.first_session)
        if not self._site.store.session.valid():
            return
        directory = self._site.directory
        if directory.up_to_date:
            has_objects = bool(directory.wants or directory.released_kinds)
            self._deploy_ends.look(directory.members, self._site.now(), has_objects=has_objects)
        compare(self._site)
        self._admission.look(self._site.kinds() if self._listed else frozenset())
        self._progress.set()
        if self._listed and not self._clears_up() and not self._writing and self._unwritten():
            self._writing = True
            self._site.transport.task(self._put_member())

    def _clears_up(self) -> bool:
        """Whether this node still stops what ran under a lost session, or does not know yet what happened since.

        Until then it is no member, because singletons that were assigned to it would have to wait.
        """
        if self._site.clock.monotonic() < self._clears_up_until:
            if self._host.shards or not self._site.directory.up_to_date:
                return True
            self._clears_up_until = float("-inf")
        return False

    def _unwritten(self) -> tuple[int, Member] | None:
        """The present session and record, unless the store has them, or they cannot be written now."""
        if (refusal := self._site.renames.refusal()) is not None:
            self._admission.refuse(refusal)
            return None
        session, member = self._site.store.session.id, self._member()
        if not session or (self._written == (session, member) and self._is_stored()):
            return None
        return (session, member) if self._admission.allows_record() else None

    async def _put_member(self) -> None:
        try:
            while unwritten := self._unwritten():
                session, member = unwritten
                put = Put(self._key, encode_member(self._site.codec, member), session)
                also = releases_if_new(self._site.store, self._site.directory) if member.exports else []
                last = self._site.store.peek(self._key).value
                guard = unchanged(self._key, last.mod_revision if last else 0)
                self._admission.sessions.add(session)
                self._written = None
                try:
                    if (await self._site.store.txn([guard], [put, *also], urgent=True)).succeeded:
                        self._written = unwritten
                        self.changed()
                    else:
                        await sleep(self._site.clock, RETRY_S)
                except SessionLost:
                    continue
                except StoreError as error:
                    log.info("cannot write the member record of %s yet, will retry: %s", member.node, error)
                    await sleep(self._site.clock, RETRY_S)
        finally:
            self._writing = False
