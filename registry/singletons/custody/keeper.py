"""The states that are parked on this node: it offers them until an owner has them. `machine.py` decides.

A state that `reconcile` refuses is offered again after growing delays, and finally set aside. All methods that do not wait run inside
`SingletonTransport.submit`.
"""

import asyncio
import heapq
import logging
from collections import Counter
from collections.abc import Callable, Coroutine
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple

from quorate.consensus import Put, StoreError, absent, unchanged
from quorate.core import DecodeError, Pid, Subject, backoff_s, sleep, slices, timeout
from quorate.core.goals import reachable
from quorate.core.runtime.safe_logger import LOSS
from quorate.core.runtime.window import Window
from quorate.registry.logs import log_about
from quorate.registry.placement.versions import version_order
from quorate.registry.records.addresses import describe
from quorate.registry.records.keys import HISTORIES, OWNERS, WANTS, decode_name, is_partition, noun_of
from quorate.registry.records.parking import ParkedState, Parking
from quorate.registry.records.singleton_records import (
    CHECKPOINT_BYTES,
    STATE_BYTES,
    History,
    OwnerRecord,
    assignment,
    decode_spec,
    encode_spec,
)
from quorate.registry.records.state_events import Drop
from quorate.registry.routing.bulk import Bulk, WithState, large_states
from quorate.registry.routing.messages import NoParkedState, ParkedStateOffer, ParkedStateRequest
from quorate.registry.singletons.shards.lease import RETRY_S, revision_of
from quorate.registry.singletons.shards.site import Site, some_singletons
from quorate.registry.singletons.shards.tries import CROWDED, NOT_REFUSED, Tries

from .contents import objects_in
from .deposits import Deposits
from .histories import Histories
from .machine import OVERLAP, Fate, fates, is_last, is_obsolete, may_become_checkpoint
from .merge_marks import MergeMarks

log = logging.getLogger("quorate.registry")

FIRST_DELAY_S, MAX_DELAY_S = 1.0, 60.0
REFUSALS_LIMIT = 5  # how often an owner may refuse one state, because its base is not known
FETCHES_LIMIT = 5  # how often a node asks for a singleton whose state it cannot send
FORGOTTEN = "it has expired, or there were too many owners since"
AT_ONCE = 25  # names checked in one turn of the loop
UNDER_WAY = 100  # offers in progress that no owner has asked for, before further ones have to wait ...
UNDER_WAY_S = 1.0  # ... for this long at most, because some owners may be busy for hours
AGAIN_S = 15.0  # before a large state is offered again to an owner that may be writing it to its disk ...
MAX_AGAIN_S = 3600.0  # ... which grows while nothing changes, because that disk may be full
LOOK_S = 0.02  # how often to check what the owners have handled
WRITE_AGAIN_S = 5.0  # after the disk has failed
DEPOSIT_S = 2.0  # for the store to take what is left when the node stops
NAMED_UNSAVED = 100  # singletons in one line of the log


class _Sent(NamedTuple):
    """The offers of one large state to one owner, while the shard's history had this `revision`."""

    fence: int
    to: Pid
    revision: int
    first_at: float
    last_at: float

    def is_recent(self, now: float, revision: int) -> bool:
        """An owner may ask for a state many times in a row, so the wait follows from the time, not from the number of offers."""
        tried_s = self.last_at - self.first_at if revision == self.revision else 0.0
        return now < self.last_at + min(AGAIN_S + tried_s, MAX_AGAIN_S)


class Keeper:
    def __init__(
        self, site: Site, parking: Parking, start: Callable[[bytes], Coroutine[Any, Any, object]]
    ) -> None:
        """`start(name)` has a released partition run."""
        self._start = start
        self.site = site
        self.parking = parking
        self.deposits = Deposits(site, self._deposit_changed, self._is_listed)
        self.histories = Histories(site, self.deposits, self._is_here)
        self.marks = MergeMarks(site, self._is_over)
        self.bulk = Bulk(site.transport, site.clock)
        self.given: dict[bytes, int] = {}
        """By name: the fences under which large states moved to owners that do not have them on disk yet."""
        self._in_hand: Counter[tuple[bytes, int]] = Counter()
        now = site.now()
        # By name: when it is due, and the delay after that.
        self._next = dict.fromkeys(parking.names(), (now, FIRST_DELAY_S))
        self._due = [(now, name) for name in sorted(self._next)]  # a heap, also with outdated entries
        # Names, with the revisions of their histories when they were offered.
        self._offers: Window[tuple[bytes, int]] = Window(UNDER_WAY, UNDER_WAY_S)
        self._looking = False
        self._asked: dict[bytes, ParkedStateRequest] = {}  # they wait until an ownership here has ended
        self._tries: dict[tuple[bytes, int], Tries] = {}  # by name and fence
        self._fetches: dict[bytes, int] = {}  # see `_fetch`
        self._sent: dict[bytes, _Sent] = {}  # by name
        self._write_again_at = 0.0

    def _log(self, level: int, text: str, name: bytes, *args: object, fence: int | None = None) -> None:
        """`text` has the noun and the name as its first arguments."""
        term = decode_name(name)
        log_about(self.site.node, term, fence).log(level, text, noun_of(name), term, *args)

    # For the ownerships of this node

    def hold(self, name: bytes, fence: int) -> None:
        """This ownership may still leave a state here, until `let_go`."""
        self._in_hand[name, fence] += 1

    def let_go(self, name: bytes, fence: int) -> None:
        self._in_hand[name, fence] -= 1
        if not self._in_hand[name, fence]:
            del self._in_hand[name, fence]
            self.site.transport.submit(self.changed, name)

    def meanwhile(self, name: bytes, fence: int, work: Coroutine[Any, Any, object]) -> None:
        """Run work that saves or parks the state of an ownership, which may end meanwhile."""
        self.hold(name, fence)
        self.site.task(work).add_done_callback(lambda _: self.let_go(name, fence))

    def gave(self, name: bytes, fence: int, keeping: Coroutine[Any, Any, object]) -> None:
        """A large state has moved to another node, and is kept here until that has it on disk."""
        self.given[name] = fence
        self.meanwhile(name, fence, keeping)

    def _is_in_hand(self, name: bytes, fence: int) -> bool:
        return (name, fence) in self._in_hand

    def _is_here(self, name: bytes, fence: int) -> bool:
        return self._is_in_hand(name, fence) or self.parking.get(name, fence) is not None

    def _is_listed(self, name: bytes, fence: int) -> bool:
        history = self._history(name)
        return history is None or history.lacks(fence)

    def _is_over(self, name: bytes, fence: int) -> bool:
        """Whether this node knows that no merge has to wait for the state of an ownership."""
        history = self._history(name)
        if history is None or self._is_in_hand(name, fence):
            return False
        if (missing := history.find(fence)) is None:
            return not history.lacks(fence)
        return not self.histories.outlook(name, missing).is_awaited

    def has_nothing_from_before(self, revision: int) -> bool:
        """Whether no ownership that began before this revision may still leave a state here."""
        return not any(fence < revision for _, fence in self._in_hand)

    def count(self) -> int:
        """The number of states that ended ownerships have left here."""
        return len(self.parking) - sum(
            self._is_in_hand(one.name, one.fence) for one in self.parking.interim()
        )

    def left_by(self, name: bytes) -> list[ParkedState]:
        """The states that ended ownerships of a shard have left here."""
        return [
            one for one in self.parking.of(name) if not (one.interim and self._is_in_hand(name, one.fence))
        ]

    def send_state(self, to: Pid, name: bytes, item: WithState) -> None:
        """Send a message with a state to a host, in parts if it is large."""
        if to != self.site.pid and large_states(item):
            self.bulk.send(to, name, item)
        else:
            self.site.transport.send(to, name, item)

    # Events

    def has(self, name: bytes) -> bool:
        """Whether a state of this shard is parked here, or was asked for."""
        return name in self.parking.states or name in self._asked

    def changed(self, name: bytes) -> None:
        """A state was parked here, an ownership has ended here, or the shard has another owner."""
        if (ask := self._asked.pop(name, None)) is not None:
            self.asked(name, ask)
        own = self.site.directory.owners.get(name)
        if own is not None and own.host == self.site.pid:
            self._park_deposits(name)
        if name in self.parking.states:
            self._schedule(name, self.site.now(), FIRST_DELAY_S)

    def _park_deposits(self, name: bytes) -> None:
        for fence in self.deposits.fences(name):
            if self.parking.get(name, fence) is None and (state := self.deposits.get(name, fence)):
                self.parking.add(replace(state, since=self.site.clock.wall()))

    def _deposit_changed(self, name: bytes, *, is_removal: bool) -> None:
        if is_removal:
            self.histories.deposit_removed()
        self.site.transport.submit(self.changed, name)

    def tick(self) -> None:
        """Called periodically."""
        self.marks.tick()
        self.deposits.tick()
        if not self._looking:
            self._look()
        if self.parking.is_behind and self.site.now() >= self._write_again_at:
            self._write_again_at = self.site.now() + WRITE_AGAIN_S
            self.site.task(self.parking.retry())

    def asked(self, name: bytes, ask: ParkedStateRequest) -> None:
        """A new owner asks for what an earlier one left here."""
        if ask.host == self.site.pid:
            self._park_deposits(name)
        parked, in_hand = self.parking.get(name, ask.fence), partial(self._is_in_hand, name)
        if parked is not None and parked.interim:
            history = self._history(name)
            if history is not None and is_obsolete(parked, history):
                parked = None
            elif history is None or not is_last(parked, history, in_hand):
                self._asked[name] = ask
                return
        if parked is None and in_hand(ask.fence):
            self._asked[name] = ask
        elif parked is None or self._rests(parked) or not self._offer(ask.host, parked):
            self.site.send(ask.host, name, NoParkedState(ask.fence))

    def refused(self, name: bytes, fence: int, error: str) -> None:
        """The owner does not take this state."""
        if (parked := self.parking.get(name, fence)) is None:
            return
        reachable("custody: the owner has refused a parked state")
        tries = self._tries.setdefault((name, fence), Tries())
        delays = tries.failed(self.site.now(), is_refused=error != NOT_REFUSED)
        if tries.is_given_up or (error == OVERLAP and tries.refused >= REFUSALS_LIMIT):
            del self._tries[name, fence]
            why = f"it was refused {tries.refused} times, the last time: {error}"
            self.site.task(self._set_aside(parked, why))
        elif delays:
            tries.not_before = self.site.now() + backoff_s(delays, FIRST_DELAY_S, MAX_DELAY_S)

    def _rests(self, parked: ParkedState) -> bool:
        """Whether the next try of a merge has to wait, so that the singleton can handle its messages."""
        tries = self._tries.get((parked.name, parked.fence))
        if tries is None or self.site.now() >= tries.not_before:
            return False
        return self._history(parked.name) is None or len(self.histories.awaited(parked.name)) < CROWDED

    # Offers

    def _schedule(self, name: bytes, at: float, delay_s: float) -> None:
        self._next[name] = (at, delay_s)
        heapq.heappush(self._due, (at, name))

    def _is_due(self, now: float) -> bool:
        return bool(self._due) and self._due[0][0] <= now

    def _look(self) -> None:
        """Check what is due, some names at a time, and no faster than the owners can handle it."""
        now = self.site.now()
        self._offers.expire(now)  # they will be offered again
        for name, revision in list(self._offers.under_way):
            if self._history_revision(name) != revision:  # its owner has probably received it
                self._offers.leave((name, revision))
                self.changed(name)
        for _ in range(AT_ONCE):
            if not self._is_due(now) or not self._offers.room():
                break
            due, name = heapq.heappop(self._due)
            at, delay_s = self._next.get(name, (0.0, 0.0))
            if at == due:
                del self._next[name]
                if self._look_after(name, now):
                    self._schedule(name, now + delay_s, backoff_s(1, delay_s, MAX_DELAY_S))
                else:
                    for table in (self.given, self._fetches, self._sent):
                        table.pop(name, None)
        self._looking = bool(self._offers.under_way) or self._is_due(now)
        if self._looking:
            self.site.later(LOOK_S if self._offers.under_way else 0.0, self._look)

    def _history_revision(self, name: bytes) -> int:
        return revision_of(self.site.store.peek(HISTORIES + name).value)

    def _history(self, name: bytes) -> History | None:
        """None if it cannot be decoded, which is logged."""
        try:
            return self.histories.stored(name)
        except DecodeError as error:
            self._log(logging.ERROR, "cannot decode the history of the %s %r: %s", name, error)
            return None

    def _look_after(self, name: bytes, now: float) -> bool:
        """Offer what the owner lacks, and delete what it has. Returns False if nothing is left to offer."""
        site, directory, states = self.site, self.site.directory, self.parking.of(name)
        if (history := self._history(name)) is None:
            return True
        own = directory.owners.get(name)
        if own is None and directory.up_to_date and not directory.is_wanted(name):  # it was removed
            decided = [Fate.DELETE if one.fence <= directory.known_revision else Fate.KEEP for one in states]
        else:
            decided = fates(states, history, partial(self._is_in_hand, name))
        for parked, fate in zip(states, decided, strict=True):
            if fate is Fate.SET_ASIDE:
                site.task(self._set_aside(parked, FORGOTTEN))
            elif fate is Fate.DELETE:
                self._tries.pop((name, parked.fence), None)
                self.parking.remove(name, parked.fence)
            elif (
                fate is Fate.OFFER
                and own is not None
                and own.fence > parked.fence
                and not self._rests(parked)
            ):
                if not self._was_sent(parked, own, now) and not self._offer(own.host, parked):
                    self._fetch(name)
                if site.transport.reachable(own.host):
                    self._offers.begin((name, self._history_revision(name)), now)
        if Fate.OFFER in decided and directory.is_released(name) and site.store.session.valid():
            site.task(self._start(name))  # the state was overdue, or its class has no `hand_over` now
        if Fate.DELETE in decided:
            site.task(self.parking.written())
            if self.deposits.fences(name):
                taken = [one.fence for one, fate in zip(states, decided, strict=True) if fate is Fate.DELETE]
                site.task(self.deposits.remove(name, taken))
        if self.parking.get(name, self.given.get(name, 0)) is None:
            self.given.pop(name, None)
        return Fate.KEEP in decided or Fate.OFFER in decided

    def _was_sent(self, parked: ParkedState, own: OwnerRecord, now: float) -> bool:
        """Whether the owner got this large state a short time ago, by a move or an offer."""
        moved = own.after == parked.fence and own.host != self.site.pid and parked.large()
        if moved and self._last_sent(parked, own.host) is None:
            self._note_sent(parked, own.host)
        sent = self._last_sent(parked, own.host)
        return sent is not None and sent.is_recent(now, self._history_revision(parked.name))

    def _last_sent(self, parked: ParkedState, to: Pid) -> _Sent | None:
        sent = self._sent.get(parked.name)
        return sent if sent is not None and (sent.fence, sent.to) == (parked.fence, to) else None

    def _note_sent(self, parked: ParkedState, to: Pid) -> None:
        now, revision = self.site.now(), self._history_revision(parked.name)
        sent = self._last_sent(parked, to)
        first_at = sent.first_at if sent is not None and sent.revision == revision else now
        self._sent[parked.name] = _Sent(parked.fence, to, revision, first_at, now)

    def _fetch(self, name: bytes) -> None:
        """Assign a singleton to this node, if it may run here, because its state cannot go to the singleton."""
        site, directory, me = self.site, self.site.directory, self.site.node.name
        spec, member = directory.wants.get(name), directory.members.get(me)
        node, revision = directory.places.get(name, (me, 0))
        fetches = self._fetches.get(name, 0)
        if spec is None or member is None or node == me or fetches >= FETCHES_LIMIT:
            return

        async def assign() -> None:
            with suppress(StoreError):  # the state is offered again
                await site.store.txn(*assignment(site.codec, name, me, revision))

        other = directory.members.get(node, member)
        older = version_order(member.labels.version) < version_order(other.labels.version)
        if member.takes(spec.kind, spec.where) and spec.pin in (None, me) and not older:
            self._fetches[name] = fetches + 1
            site.task(assign())

    def _offer(self, to: Pid, parked: ParkedState) -> bool:
        """Send a state, unless it has to wait. Returns False if it is too large for any other node, or there can be no link."""
        site, size = self.site, len(parked.data)
        if site.transport.never_links(to.node):
            return False
        if to != site.pid and size > STATE_BYTES:
            text = (
                "the state that the %s %r left here (fence %d) has %d bytes, over the limit of %d for a move. "
                "It is kept here until its owner runs on this node again."
            )
            self._log(logging.ERROR, text, parked.name, parked.fence, size, STATE_BYTES, fence=parked.fence)
            return False
        if not site.transport.reachable(to) or (size > CHECKPOINT_BYTES and site.transport.is_full(to)):
            return True
        self.send_state(to, parked.name, offer_of(site.pid, parked))
        if to != site.pid and parked.large():
            self._note_sent(parked, to)
        return True

    async def _set_aside(self, parked: ParkedState, why: str) -> None:
        reachable("custody: a parked state is set aside")
        site, term = self.site, decode_name(parked.name)
        fields = Subject(site.node.name, term, parked.fence).fields()
        await self.deposits.remove(parked.name, [parked.fence])
        if self.parking.get(parked.name, parked.fence) is None:
            return
        if parked.is_spare:
            self.parking.remove(parked.name, parked.fence)
            await self.parking.written()
            return
        try:
            where = await self.parking.set_aside(parked)
        except OSError as error:
            text = f"cannot set aside the state that the {noun_of(parked.name)} %r left here (fence %d), so it stays parked: %s"
            log.error(text, term, parked.fence, error, extra=fields)
            site.transport.submit(self._schedule, parked.name, site.now() + MAX_DELAY_S, MAX_DELAY_S)
            return
        text = f"the state that the {noun_of(parked.name)} %r left on %s (fence %d) is not offered to its owner any more: %s. %s%s"
        lost = f"There is no disk to keep it on. It had {len(parked.data)} bytes"
        fate = f"It is kept in {where}" if where else lost
        inside = self._count_drops([parked], Drop.SET_ASIDE)
        log.error(text, term, parked.node, parked.fence, why, fate, inside, extra={**fields, **LOSS})

    def _count_drops(self, states: list[ParkedState], reason: Drop) -> str:
        """Returns a sentence for the log that names the objects of partitions, if there are any."""
        addresses = [(one.name, key) for one in states for key in objects_in(self.site, one)]
        for address in addresses:
            self.site.reports.count_drop(address, reason)
        inside = [address for address in addresses if address[1]]
        names = ", ".join(map(describe, inside[:NAMED_UNSAVED])) + ", ..." * (len(inside) > NAMED_UNSAVED)
        return f". This concerns {names}" if inside else ""

    # Before the node stops

    async def pass_on(self, limit_s: float) -> None:
        """Wait until nothing is parked here any more, for at most `limit_s` seconds.

        If a singleton has an owner, that takes the state. Otherwise the store does.
        """
        with suppress(TimeoutError):
            async with timeout(self.site.clock, limit_s):
                while names := list(filter(self._can_pass_on, self.parking.names())):
                    async for some in slices(names):
                        await asyncio.gather(*map(self._save_latest, some))
                    await self.deposit()
                    await sleep(self.site.clock, RETRY_S)

    async def deposit(self) -> None:
        """Leave in the store what would be lost with this node, and the states of partitions that were too large to be saved."""
        site = self.site
        with suppress(TimeoutError):
            async with timeout(site.clock, DEPOSIT_S):
                names = list(filter(self._needs_deposit, self.parking.names()))
                while names:
                    while not site.store.session.valid():  # a partition may just have healed
                        await sleep(site.clock, LOOK_S)
                    failed: list[bytes] = []
                    async for some in slices(names):
                        done = await asyncio.gather(
                            *[self.deposits.add(one, self.left_by(one)) for one in some]
                        )
                        failed += [name for name, is_done in zip(some, done, strict=True) if not is_done]
                    if names := failed:
                        await sleep(site.clock, RETRY_S)

    def _needs_deposit(self, name: bytes) -> bool:
        return self.parking.in_memory or (
            is_partition(name) and any(one.large() for one in self.parking.of(name))
        )

    def only_here(self, name: bytes) -> list[ParkedState]:
        """The parked states of a shard that the store has no copy of."""
        deposited = self.deposits.fences(name)
        return [one for one in self.parking.of(name) if one.fence not in deposited]

    def _can_pass_on(self, name: bytes) -> bool:
        own = self.site.directory.owners.get(name)
        is_kept = not (self.parking.in_memory and self.only_here(name))  # by the disk, or by the store
        if is_kept and not self._has_taker(name):
            return False
        return own is None or not self.site.transport.never_links(own.node)

    def _has_taker(self, name: bytes) -> bool:
        """Whether another node that stays can run this shard, as far as this node knows."""
        directory = self.site.directory
        spec = directory.wants.get(name) or directory.released_spec(name)
        if spec is None or spec.paused or all(len(one.data) > STATE_BYTES for one in self.parking.of(name)):
            return False
        others = (one for node, one in directory.members.items() if node != self.site.node.name)
        return any(one.suits(spec.kind, spec.where) and not one.stopping for one in others)

    async def _save_latest(self, name: bytes) -> None:
        """Make a parked state the checkpoint, as an owner does that begins with it and is stopped immediately."""
        histories, checkpoint, codec = self.histories, self.histories.checkpoint(name), self.site.codec
        try:
            for parked in self.parking.of(name)[-1:]:
                ended = histories.of(name).ended(revision := revision_of(checkpoint))
                may = may_become_checkpoint(parked, ended, histories.saved_by(checkpoint), revision)
                if may and len(parked.data) <= CHECKPOINT_BYTES:
                    then = [
                        histories.put(name, ended.without((parked.fence, *parked.holds)), ended.fence, None),
                        histories.put_checkpoint(name, parked.fence, parked.data),
                    ]
                    want = self.site.store.peek(WANTS + name).value
                    guards = [absent(OWNERS + name), *histories.as_known(name)]
                    guards.append(unchanged(WANTS + name, revision_of(want)))
                    if want is not None and self.site.directory.released_hint(name) is not None:
                        # Only an owner gives the states of a partition their own records, which listings read.
                        then.append(Put(want.key, encode_spec(codec, decode_spec(codec, want))))
                    reachable("custody: a node without a disk saves a parked state before it stops")
                    if (await self.site.store.txn(guards, then, urgent=True)).succeeded:
                        self.parking.remove(name, parked.fence)
        except (StoreError, DecodeError) as error:
            self._log(logging.INFO, "cannot save the state of the %s %r yet: %s", name, error)

    async def close(self) -> None:
        """Log what is parked only in the memory of this node, which stops."""
        self.deposits.close()
        await self.parking.retry(last=True)
        only_here = [one for name in self.parking.names() for one in self.only_here(name)]
        if self.parking.in_memory and (states := [one for one in only_here if not one.is_spare]):
            names = list(dict.fromkeys(one.name for one in states))
            inside = self._count_drops(states, Drop.NO_DISK)
            log.error(
                "%s stops and has no data directory, so the latest state of %s may be lost: neither the store nor another node has "
                "confirmed that it has it%s",
                self.site.node.name,
                some_singletons(names, NAMED_UNSAVED),
                inside,
                extra=LOSS,
            )
        self.parking.close()


def offer_of(host: Pid, parked: ParkedState) -> ParkedStateOffer:
    return ParkedStateOffer(
        host,
        parked.node,
        parked.fence,
        parked.data,
        parked.revision,
        parked.checkpoint,
        parked.in_doubt,
        parked.holds,
        parked.shared,
        parked.interrupted,
        parked.is_spare,
    )
