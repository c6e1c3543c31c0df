"""The shards of one node. The host creates their owners when they are needed, and passes events to them. No method waits."""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Coroutine
from functools import partial
from itertools import islice
from typing import Any

from quorate.consensus.node_session import NodeSession
from quorate.core import Backlog, Pid, ProcessControl
from quorate.registry.description import description_of
from quorate.registry.grace import stop_waiting
from quorate.registry.placement.departures import Departures
from quorate.registry.placement.referrals import Referrals
from quorate.registry.records.parking import Parking
from quorate.registry.records.singleton_records import Guarded, OwnerRecord
from quorate.registry.routing.delivery_machine import Flush
from quorate.registry.routing.expiries import Expiries
from quorate.registry.routing.lost_links import LostLinks
from quorate.registry.routing.messages import (
    BulkBegin,
    BulkPart,
    BulkReceived,
    ParkedStateRefused,
    ParkedStateRequest,
)
from quorate.registry.singletons.custody.keeper import Keeper
from quorate.registry.singletons.partitions.partition_machine import PartitionMachine
from quorate.registry.singletons.partitions.releases import Releases
from quorate.registry.singletons.shards.shard import Shard
from quorate.registry.singletons.shards.site import Site

from .holds import Holds
from .owner import ShardOwner
from .ownership_machine import Phase
from .transactions import Transactions

WAITING_AT_A_TICK = 100  # names with waiting messages that are checked in one tick
WAITING_LIMIT = 1000  # with more, each message has two of them checked, so that no flood outruns the ticks
FREE_AFTER_S = 5.0  # for which the owner of a removed shard still answers for messages that it has forwarded
RELEASED_S = 30.0  # the same for a released partition, whose messages go on to a later owner
FORGET_S = 600.0  # between two searches for routers that are away. The second one to find a router forgets it
OWNERS_AT_A_TIME = 25  # notified in one turn of the loop: a few milliseconds


class Host:
    def __init__(
        self, site: Site, parking: Parking, start: Callable[[bytes], Coroutine[Any, Any, object]]
    ) -> None:
        """`start(name)` has a released partition run."""
        self.site = site
        self.keeper = Keeper(site, parking, start)
        self.transactions = Transactions(site.pid, site.codec, site.store, site.groups, self.keeper)
        self.holds = Holds(site, self.keeper.histories)
        self.partitions = PartitionMachine(
            site.node.name,
            site.codec,
            lambda key: site.store.peek(key).value,
            site.directory,
            self.keeper.histories,
            self.transactions.acquisition,
        )
        self.departures = Departures(site.clock, site.stops)
        self.referrals = Referrals(site.node.name, site.store, site.directory)
        self.owners: dict[bytes, ShardOwner] = {}
        self.shards: dict[bytes, Shard] = {}  # that run here, or are about to
        self.moved: set[bytes] = set()  # the names of shards that have moved away, or were released
        self.postponed: set[bytes] = set()  # see `postpone`
        self.finishing = False  # see `finish`
        self.changed = asyncio.Event()  # set whenever a shard starts or stops here
        self.releases = Releases(site.transport, self.changed)
        self.lost_links = LostLinks(site.clock, site.transport.submit, self.owners)
        # Names that are not in the store, or have waiting messages: when the last message or the removal arrived.
        self._waiting: OrderedDict[bytes, float] = OrderedDict()
        self._released = Expiries(site.clock, site.transport.submit, RELEASED_S, self._free)
        self._away: set[Pid] = set()  # routers without a link or a session, ever since the last search
        self._searches_at = site.now() + FORGET_S
        self._session = 0
        self._closing = False
        self._has_left = False
        self._backlog = Backlog(site.clock, OWNERS_AT_A_TIME)
        if isinstance(site.store.session, NodeSession):
            site.store.session.subscribe_pauses(self._pause_changed)

    def runs(self, name: bytes, shard: Shard | None) -> None:
        if shard is None:
            self.shards.pop(name, None)
        else:
            self.shards[name] = shard
            shard.look(finishing=self.finishing)  # in a drain, before its first message
        self.changed.set()

    def find_local(self, name: bytes, fence: int, key: bytes) -> ProcessControl | None:
        """See `FindLocal`."""
        shard = self.shards.get(name)
        return None if shard is None or shard.lease.fence != fence else shard.reachable(key)

    def locate(self, name: bytes) -> tuple[ShardOwner | None, bytes]:
        """This node's owner of the shard in which a name lives, and its key there."""
        spec = self.site.directory.partitioned.get(name)
        partition = None if spec is None else spec.partition(name)
        return self.owners.get(partition or name), b"" if partition is None else name

    def pid_of(self, name: bytes) -> Pid | None:
        owner, key = self.locate(name)
        return None if owner is None or owner.tenure is None else owner.tenure.shard.pid_of(key)

    def vacate(self, name: bytes) -> bool:
        return self.owners[name].vacate()

    def orphan_release(self, name: bytes) -> Guarded | None:
        kind, has_reminders = self.site.kind_of(name), self.site.storage.has_reminders(name)
        may_park = kind is None or description_of(kind).hands_over
        return self.partitions.orphan_release(name, may_park=may_park, has_reminders=has_reminders)

    # Events

    def follows(self, name: bytes, node: str | None) -> bool:
        """Whether this host has to hear of a changed record of a shard. `node` is the one that the record names."""
        return name in self.owners or node == self.site.pid.node or self.keeper.has(name)

    def owner(self, name: bytes) -> ShardOwner:
        """A new one is brought up to date first."""
        owner, directory = self.owners.get(name), self.site.directory
        if owner is None:
            owner = self.owners[name] = ShardOwner(self, name)
            if self._closing:
                owner.close()
            owner.catch_up(self._session)
            if name not in directory.wants and not self._frees_later(name):
                self._waiting[name] = self.site.now()
        return owner

    def _for_all(self, act: Callable[..., object], *args: object) -> None:
        self._backlog.add(lambda owner: self.site.transport.submit(act, owner, *args), self.owners.values())

    def owner_changed(self, name: bytes, own: OwnerRecord | None, revision: int) -> None:
        if (owner := self.owners.get(name)) is not None:
            owner.owner_changed(own, revision)
        elif own is not None and own.host == self.site.pid:
            self.owner(name)
        self.keeper.changed(name)

    def want_changed(self, name: bytes) -> None:
        if (owner := self.owners.get(name)) is not None:
            owner.want_changed()
            self._frees_later(name)
        if not self.site.directory.is_wanted(name):
            self.keeper.changed(name)
            if owner is not None:
                self._waiting[name] = self.site.now()

    def partitioned_changed(self, partition: bytes, name: bytes) -> None:
        if (shard := self.shards.get(partition)) is not None:
            shard.settle(name)

    def place_changed(self, name: bytes) -> None:
        self.referrals.place_changed(name)
        if (owner := self.owners.get(name)) is not None:
            owner.place_changed()
        elif (where := self.site.directory.place(name)[0]) is not None and where.host == self.site.pid:
            self.owner(name)

    def finish(self) -> None:
        """This node drains, and no other one can take its shards, even if they are assigned there."""
        self.finishing = True
        self._for_all(ShardOwner.place_changed)

    def session_changed(self, session: int, opened: bool) -> None:
        """This node has a session, or has lost it. In that case the gates are closed already, so this is not urgent."""
        self._session = session if opened else 0
        self.keeper.histories.lease_changed(is_valid=opened)
        self._for_all(ShardOwner.session_opened if opened else ShardOwner.session_lost, session)
        if not opened:
            self._return_all_waiting()

    def _pause_changed(self, session: int, paused: bool) -> None:
        if paused:
            self._for_all(ShardOwner.paused)

    def leave(self) -> None:
        """The node follows the store no more."""
        self._has_left = True
        self._return_all_waiting()

    def _return_all_waiting(self) -> None:
        self._backlog.add(partial(self.site.transport.submit, self._return_waiting), self._waiting)

    def _return_waiting(self, name: bytes) -> None:
        """Return the messages for ownerships that this host has not heard of, if it can never have them.

        A caller may have appointed it. If the caller learned only of the session's end, the outcome of its call would be unknown.
        """
        if (self._has_left or not self._session) and (owner := self.owners.get(name)) is not None:
            owner.inbox.perform(owner.inbox.machine.refuse_unknown())

    def host_down(self, host: Pid) -> None:
        self.keeper.bulk.host_down(host)
        self.lost_links.add(host)
        self._away.discard(host)  # it was back meanwhile

    def not_sent(self, host: Pid, name: bytes) -> None:
        self.keeper.bulk.host_down(host)
        if (owner := self.owners.get(name)) is not None:
            owner.host_down(host)

    def message_arrived(self, name: bytes, item: object) -> None:
        keeper = self.keeper
        if isinstance(item, ParkedStateRequest):
            if (owner := self.owners.get(name)) is not None and owner.machine.session != self._session:
                # A new owner waits for the state, so this one does not wait for its turn.
                owner.session_lost(owner.machine.session)
            self._has_ended(owner, item.fence)  # a later owner waits for its state
            keeper.asked(name, item)
        elif isinstance(item, ParkedStateRefused):
            keeper.refused(name, item.fence, item.error)
        elif type(item) is BulkBegin:
            keeper.bulk.begun(item)
        elif type(item) is BulkReceived:
            keeper.bulk.confirmed(item)
        elif type(item) is BulkPart:
            if (whole := keeper.bulk.arrived(name, item)) is not None:
                self.message_arrived(name, whole)
        else:
            owner = self.owners.get(name) or self.owner(name)
            if type(item) is Flush and item.over >= item.fence:
                self._has_ended(owner, item.fence)  # a router waits for its unhandled messages
            owner.message_arrived(item)
            unknown = name not in self.site.directory.wants and not self._frees_later(name)
            if unknown or owner.inbox.machine.waiting:
                self._waiting[name] = self.site.now()
                self._return_waiting(name)
                if len(self._waiting) > WAITING_LIMIT:
                    self._check_waiting(2)

    def _has_ended(self, owner: ShardOwner | None, fence: int) -> None:
        """Another node has seen the end of this ownership. If it still runs here, or has not begun, its session cannot resume."""
        if owner is None:
            return
        runs = owner.machine.phase is Phase.RUNNING and owner.machine.fence == fence
        if runs or any(item.fence == fence for item in owner.inbox.machine.waiting):
            stop_waiting(self.site.store)

    def tick(self) -> None:
        """Called periodically. Names with waiting messages take turns, because there may be thousands."""
        self._check_waiting(WAITING_AT_A_TICK)
        self._released.tick()
        if self.site.now() >= self._searches_at:
            self._searches_at, before, self._away = self.site.now() + FORGET_S, self._away, set()
            self._for_all(self._forget_routers, before)
        self.keeper.tick()
        if self.keeper.histories.has_news():
            self._for_all(ShardOwner.prune_history)
        self.changed.set()

    def _check_waiting(self, count: int) -> None:
        for name in list(islice(self._waiting, count)):
            self._look_after_waiting(name, self._waiting.pop(name))

    def _look_after_waiting(self, name: bytes, last_came: float) -> None:
        """Messages wait here for an ownership that this host may still learn of, or that never existed."""
        owner, directory = self.owners[name], self.site.directory
        owner.caught_up_to(directory.known_revision)
        if directory.known_as_of > last_came:
            owner.inbox.perform(owner.inbox.machine.refuse_beyond(directory.known_revision))
        waiting = owner.inbox.machine.waiting
        if not waiting and directory.is_wanted(name):
            return
        busy = waiting or owner.tenure is not None or owner.machine.phase is not Phase.IDLE
        if busy or (owner.gained and self.site.now() < last_came + FREE_AFTER_S):
            self._waiting[name] = last_came
        else:  # there is no such shard
            self.owners.pop(name).inbox.close()
            self.moved.discard(name)

    def _frees_later(self, name: bytes) -> bool:
        """If this is a released partition, have its owner freed after a time without messages."""
        self._released.discard(name)
        if released := self.site.directory.is_released(name):
            self._released.add(name)
        return released

    def _free(self, name: bytes) -> None:
        site, owner = self.site, self.owners.get(name)
        if owner is None or not site.directory.is_released(name):
            return
        in_use = name in self._waiting or name in site.directory.owners or owner.inbox.machine.waiting
        if in_use or site.drains or owner.machine.phase is not Phase.IDLE:
            self._frees_later(name)
        else:
            self.owners.pop(name).inbox.close()
            self.moved.discard(name)

    def _forget_routers(self, owner: ShardOwner, away_before: set[Pid]) -> None:
        """Generated names never return. A client has no member record, so its link counts too."""
        site, delivery = self.site, owner.inbox.machine
        for router in delivery.known_routers():
            if (
                router != site.pid
                and router != site.latest_router(router.node)
                and not site.transport.linked(router)
            ):
                self._away.add(router)
                if router in away_before:
                    delivery.forget(router)

    def close(self) -> None:
        """Acquire nothing any more, and give up what runs."""
        self._closing = True
        self._for_all(self._close)

    def postpone(self, name: bytes) -> None:
        """Keep `close` away from a shard, until `resume`. If it is released meanwhile, the record of that waits too."""
        self.postponed.add(name)

    def resume(self, name: bytes) -> None:
        self.postponed.discard(name)
        if self._closing and name in self.owners:
            self.site.transport.submit(self.owners[name].close)

    def _close(self, owner: ShardOwner) -> None:
        if owner.name not in self.postponed:
            owner.close()
