"""How a node leaves: it hands its shards over, gives up the rest, and stays while others need its vote to save their states.

`shards/deadline.py` has the times of a drain.
"""

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Self

from quorate.consensus import Delete, Put, StoreError
from quorate.core import sleep, slices, timeout
from quorate.core.goals import reachable
from quorate.registry.records.keys import (
    MEMBERS,
    WORKING,
    decode_name,
    is_partition,
    partition_named,
)
from quorate.registry.records.singleton_records import assignment
from quorate.registry.records.statuses import DrainReport
from quorate.registry.routing.demand import SEND_S, Demand
from quorate.registry.singletons.partitions.exodus import Exodus
from quorate.registry.singletons.shards.deadline import Deadline
from quorate.registry.singletons.shards.intake import LOOK_S, Work
from quorate.registry.singletons.shards.lease import RETRY_S
from quorate.registry.singletons.shards.pacer import while_falling
from quorate.registry.singletons.shards.site import Site

from .host import Host
from .owner import ShardOwner

log = logging.getLogger("quorate.registry")

NOTICE_S = 0.5  # nodes that are stopped together know of each other after this long
LINGER_S = 0.2  # for the other nodes to see that the ownerships of this one have ended
LATE_S = 3.0  # the last voter of a majority waits this long for other nodes to begin to stop
READ_S = 2.0  # for the store to say whether another node can take over
SAVE_S = 0.0002  # what saving one of many objects takes
LOOK_EACH_S = 0.00005  # the pause between two looks, for each object: many times what looking takes
LONG_S = 5.0  # after which work in progress is reported, well before Docker's SIGKILL
KILL_MARGIN_S = 10.0  # after a drain's deadline, for a late message, the last saves and `close`
CAST_ROUNDS = 8  # of casts that cause further casts, because that may never end
LOOKED_AT_ONCE, NAMED_AT_ONCE = 100, 1000  # objects, in one turn of the loop


async def drain(host: Host, demand: Demand, deadline_s: float, *, is_patient: bool) -> DrainReport:
    """See `Singletons.drain`. The member record says already that this node stops.

    A voter that `is_patient` also waits for nodes that have not begun to stop.
    """
    site, parking, here = host.site, host.keeper.parking, dict(host.shards)
    deadline = Deadline(site.now(), deadline_s, least_s=site.config.park_s, stop_s=_giving_up_s(site))
    host.moved.difference_update(here)  # they had moved away before, and have come back
    with Drain(host, demand, deadline) as steps:
        await steps.hand_over()
        await steps.finish()
        here.update(host.shards)
        until = await steps.give_up()
    seen_at = min(site.now() + LINGER_S, deadline.ends_at)
    await host.keeper.pass_on(until - site.now())
    left = [
        name
        for name, shard in here.items()
        if name not in host.moved or name in host.releases or shard.has_lost_state
    ]
    parked = [name for name in parking.names() if name not in here and host.keeper.only_here(name)]
    await _stay_for_others(site, deadline, is_patient=is_patient)
    await _stay_for_callers(host, seen_at)
    names = [decode_name(name) async for some in slices(left + parked, NAMED_AT_ONCE) for name in some]
    return DrainReport(len(here) - len(left), tuple(names))


def needs_drain(host: Host) -> bool:
    """Whether objects run here, or a parked state would end with this node."""
    keeper = host.keeper
    return bool(host.shards) or (
        keeper.parking.in_memory and any(map(keeper.only_here, keeper.parking.names()))
    )


class Drain:
    """The steps of one drain. Within the `with` block, its deadline applies to all shards, and their work is watched."""

    def __init__(self, host: Host, demand: Demand, deadline: Deadline) -> None:
        self._host = host
        site = self._site = host.site
        self._demand = demand
        self._deadline = deadline
        self._cast_rounds = 0
        self._placing: set[bytes] = set()  # see `_place_new`
        self._rests = asyncio.Event()  # the work of this node needs no other node any more
        self._announcing = asyncio.Lock()
        self._worked_at = deadline.began  # when work was last seen in progress
        self._objects = 0
        self._exodus = Exodus(host, site.store, site.clock, site.transport, site.stops, site.drains)

    def __enter__(self) -> Self:
        self._site.drains.append(self._deadline)
        self._site.task(self._watch())
        if self._host.shards:
            self._site.task(self._announce_work())
        return self

    def __exit__(self, *_: object) -> None:
        self._rests.set()
        if self._applies():
            self._site.drains.remove(self._deadline)
        if self._host.finishing:  # also if it is cancelled, because the shards take no messages any more
            self._site.transport.submit(self._host.close)

    async def hand_over(self) -> None:
        """Wait while shards move. This node's copy of the store may lack a node that has just become ready."""
        host, site = self._host, self._site
        while not _is_empty(host) and (left_s := self._deadline.halfway - site.now()) > 0:
            if not _can_hand_over(host):
                await self._catch_up(min(left_s, READ_S))
                if not _can_hand_over(host):
                    return
            left_s = self._deadline.halfway - site.now()
            if not await _until(host, lambda: _is_empty(host) or not _can_hand_over(host), left_s):
                return

    async def finish(self) -> None:
        """If no node can take the shards, have them finish their messages. Idle objects stay, because busy ones may call them."""
        host, site, deadline = self._host, self._site, self._deadline
        if _can_hand_over(host):
            return
        host.finish()
        quiet_at = -inf  # until then, a cast may be on its way between nodes that stop
        while host.shards and self._applies():
            # Work can pass from a shard that is looked at later to one that was looked at before.
            work = await self._look() or await self._look() or await self._begin_casts()
            if not work:
                self._rests.set()
            else:
                if self._rests.is_set():
                    self._rests.clear()
                    site.task(self._announce_work())
                self._place_new()
            if self._others_work():
                work = Work.MESSAGE
            if work:
                quiet_at = site.now() + NOTICE_S
            elif site.now() < quiet_at and any(map(site.is_stopping, _other_owners(site))):
                work = Work.MESSAGE
            needed_at = deadline.saves_at - self._objects * SAVE_S if work is Work.MESSAGE else -inf
            if not work or site.now() >= max(deadline.halfway, needed_at):
                return
            await self._pause()

    async def _begin_casts(self) -> Work:
        """Have the casts handled that the finished work has sent. They may still wait for their partitions to start."""
        site, unsent = self._site, self._demand.unsent
        until = min(site.now() + SEND_S, self._deadline.saves_at)
        if self._cast_rounds >= CAST_ROUNDS or site.now() >= until:
            return Work.NONE
        names = set(filter(self._may_start, unsent))
        while (names := names & unsent) and site.now() < until and site.store.session.valid():
            self._place_new()
            await self._pause()
        if not sum(shard.admit_casts() for shard in list(self._host.shards.values())):
            return Work.NONE
        self._cast_rounds += 1
        return Work.MESSAGE

    def _may_start(self, name: bytes) -> bool:
        """Whether this is a partition that has no owner, and could run here."""
        site = self._site
        unowned = is_partition(name) and name not in site.directory.owners
        return unowned and site.runnable(partition_named(name).kind) is not None

    async def give_up(self) -> float:
        """Stop the shards that are left; those that are moving go on with that. Returns until when the drain may last."""
        host, site, deadline = self._host, self._site, self._deadline
        moved, until = len(host.moved), deadline.ends_at
        self._rests.set()
        if host.shards:
            reachable("singletons: a drain stops what it could not hand over")
            if not (self._objects or host.finishing):
                await self._look()  # the exodus has not seen them all yet
        site.transport.submit(host.close)
        await _until(host, lambda: not host.shards, until - site.now())
        if self._worked_at >= deadline.saves_at:
            until = deadline.over_at
            await _until(host, lambda: not host.shards, until - site.now())
        await _until(host, lambda: not host.releases, deadline.saves_at - site.now())
        if len(host.moved) > moved and not host.releases:
            await _until(host, lambda: _is_empty(host), min(site.config.park_s, until - site.now()))
        return until

    def _applies(self) -> bool:
        return self._deadline in self._site.drains

    async def _catch_up(self, limit_s: float) -> None:
        site = self._site
        with suppress(StoreError, TimeoutError):
            async with timeout(site.clock, limit_s):
                await site.store.range(MEMBERS)
                await asyncio.sleep(0)  # the watches deliver
                while not site.directory.up_to_date:
                    await sleep(site.clock, LOOK_S)

    async def _announce_work(self) -> None:
        """Keep the idle objects of other nodes that stop running, until the objects here cannot call them any more."""
        store, key = self._site.store, WORKING + self._site.node.name.encode()
        if session := store.session.id:
            async with self._announcing:
                with suppress(StoreError):
                    await store.txn([], [Put(key, b"", session)], urgent=True)
                await self._rests.wait()
                with suppress(StoreError):
                    await store.txn([], [Delete(key)], urgent=True)

    def _place_new(self) -> None:
        """Assign to this node the new shards that no node takes, because the work in progress may be calling them."""
        site, directory = self._site, self._site.directory
        me = directory.members.get(site.node.name)

        async def assign(name: bytes, revision: int) -> None:
            with suppress(StoreError):  # it is tried again
                await site.store.txn(*assignment(site.codec, name, site.node.name, 0, want=revision))
            self._placing.remove(name)

        for name in sorted(directory.wants.keys() - directory.places.keys() - self._placing):
            spec = directory.wants[name]
            suits = me is not None and not me.cordoned and me.suits(spec.kind, spec.where)
            if suits and not any(one.takes(spec.kind, spec.where) for one in directory.members.values()):
                self._placing.add(name)
                site.task(assign(name, spec.revision))

    def _others_work(self) -> bool:
        store = self._site.store
        return any(item.session != store.session.id for item in store.peek_range(WORKING).value)

    async def _watch(self) -> None:
        began, length_s = self._deadline.began, self._deadline.ends_at - self._deadline.began
        warns_at = began + LONG_S
        while self._applies():
            if not self._host.finishing or self._rests.is_set():  # otherwise `finish` looks
                await self._look()
            if self._worked_at >= warns_at:
                warns_at = inf
                log.warning(
                    "%s still waits for messages or jobs, and may use its whole drain of %.0f s. Allow %.0f s between SIGTERM and "
                    "SIGKILL, or shorten the drain. An earlier kill loses the states that are not saved yet [advice]",
                    *(self._site.node.name, length_s, length_s + KILL_MARGIN_S),
                )
            await self._pause()

    async def _pause(self) -> None:
        await sleep(self._site.clock, max(LOOK_S, self._objects * LOOK_EACH_S))

    async def _look(self) -> Work:
        """Return what is in progress on this node. Busy shards begin to move without waiting for their turn."""
        most, objects, pause_at = Work.NONE, 0, LOOKED_AT_ONCE
        for name, shard in list(self._host.shards.items()):
            if work := shard.look(finishing=self._host.finishing):
                self._host.departures.excuse(name)
                self._worked_at = self._site.now()
            elif shard.begun and not shard.is_open and shard.lease.valid():
                work = Work.BACKGROUND  # if its move is called off, it has messages again
            self._exodus.look(name, shard, busy=bool(work))
            most, objects = max(most, work), objects + 1 + len(shard.active)
            if objects >= pause_at:
                pause_at = objects + LOOKED_AT_ONCE
                await asyncio.sleep(0)
        self._objects = objects
        return most


async def give_up(host: Host, limit_s: float | None) -> None:
    """See `SingletonsLowLevel.give_up`. It takes the remaining time from a drain in progress."""
    host.site.drains.clear()
    host.site.transport.submit(host.close)
    idle = _until(host, lambda: not host.shards, limit_s)
    if limit_s is None:
        await while_falling(host.site.pacer, idle, host.shards.__len__, _giving_up_s(host.site))
    else:
        await idle
    await host.keeper.deposit()


def _giving_up_s(site: Site) -> float:
    """The time for jobs, a message in progress, `hand_over` and the store, and for tasks to clean up."""
    return 4 * site.config.park_s + site.kernel.config.exit_deadline_s


async def _until(host: Host, done: Callable[[], bool], limit_s: float | None) -> bool:
    with suppress(TimeoutError):
        async with timeout(host.site.clock, limit_s):
            while not done():
                host.changed.clear()
                await host.changed.wait()
    return done()


def _is_empty(host: Host) -> bool:
    """Whether nothing runs here, the new owners have started, and nothing sent here may still need forwarding."""
    return not (
        host.shards
        or host.releases
        or host.keeper.given
        or any(_forwards(host, one) for one in host.owners.values())
    )


def _forwards(host: Host, owner: ShardOwner) -> bool:
    """Whether messages may still have to follow a shard. They cannot if the node to which it has moved has left since."""
    to = owner.moved_to
    return bool(owner.inbox.routers) and (to is None or to in host.site.directory.members)


def _can_hand_over(host: Host) -> bool:
    """Whether another node could take something that runs here. True if nothing runs here."""
    directory = host.site.directory
    others = [member for node, member in directory.members.items() if node != host.site.node.name]
    specs = ((name, directory.wants[name]) for name in host.shards if name in directory.wants)
    return not host.shards or any(
        member.takes(spec.kind, spec.where) and not directory.is_full(member, name)
        for name, spec in specs
        for member in others
    )


async def _stay_for_callers(host: Host, until: float) -> None:
    """Forward or return the messages of routers that still take this node for an owner.

    The drain has waited for those that had sent something. The first message of any other would be lost with its link.
    """
    site = host.site

    def all_stop() -> bool:
        return all(one.stopping for one in site.directory.members.values() if one.host != site.pid)

    if host.owners and site.now() < until:
        await _until(host, all_stop, until - site.now())


async def _stay_for_others(site: Site, deadline: Deadline, *, is_patient: bool) -> None:
    """Wait while other nodes may need this voter in order to save their states.

    The voter first waits until the store lists it as stopping. Then it also knows of all voters that began to stop before it. So
    if a majority stops, at least one of them knows that it is needed.
    """
    if site.node.name not in site.store.status().voters or not (_guests(site) or _other_owners(site)):
        return
    until = deadline.ends_at

    async def pause(seconds: float) -> None:
        await sleep(site.clock, max(0.0, min(seconds, until - site.now())))

    async def wait_while(condition: Callable[[], object]) -> None:
        while condition() and site.store.session.valid() and site.now() < until:
            await pause(RETRY_S)

    await wait_while(lambda: not site.is_stopping(site.node.name))
    late = site.now() + LATE_S

    def awaited() -> set[str]:
        needed, owners = is_patient and _is_needed(site), _other_owners(site)
        if not needed or site.now() >= late:
            owners = {node for node in owners if site.is_stopping(node)}
        return owners | _guests(site) if needed else owners

    await pause(NOTICE_S)
    if not awaited():
        return
    reachable("singletons: a voter that stops waits for other owners")
    await wait_while(lambda: awaited() and site.now() < late)
    if (nodes := awaited()) and site.store.session.valid() and site.now() < until:
        log.warning(
            "%s waits at most %.0f s for %d other nodes to stop, because they need a majority of the voters to save the states of "
            "their singletons",
            site.node.name,
            until - site.now(),
            len(nodes),
        )
    await wait_while(awaited)
    if any(map(site.is_stopping, _other_owners(site))):  # their messages may have used all of the time
        until = deadline.over_at
        await wait_while(lambda: any(map(site.is_stopping, _other_owners(site))))
    await pause(RETRY_S)  # so that the last owner gets its reply


def _is_needed(site: Site) -> bool:
    """Whether the voters that keep running are no majority."""
    voters, members = site.store.status().voters, site.directory.members
    return sum(node in members and not members[node].stopping for node in voters) <= len(voters) // 2


def _guests(site: Site) -> set[str]:
    """The nodes without a vote that can run singletons. They may have no disk, so they count before they begin to drain."""
    voters, members = site.store.status().voters, site.directory.members
    return {node for node, one in members.items() if one.exports and one.weight > 0 and node not in voters}


def _other_owners(site: Site) -> set[str]:
    return {own.node for own in site.directory.owners.values()} - {site.node.name}
