"""How a node leaves: it hands its shards over, gives up the rest, and stays while others need its vote to save their states."""

import logging
from collections.abc import Callable
from contextlib import suppress

from quorate.core import sleep, timeout
from quorate.core.goals import reachable
from quorate.registry.records.keys import decode_name
from quorate.registry.records.statuses import DrainReport
from quorate.registry.shards.lease import RETRY_S
from quorate.registry.shards.pacer import while_falling
from quorate.registry.shards.site import Site

from .host import Host
from .owner import ShardOwner

log = logging.getLogger("quorate.registry")

NOTICE_S = 0.5  # nodes that are stopped together know of each other after this long
LATE_S = 3.0  # the last voter of a majority waits this long for other nodes to begin to stop


async def drain(host: Host, deadline_s: float) -> DrainReport:
    """See `Singletons.drain`. The member record says already that this node stops."""
    site, parking, here = host.site, host.keeper.parking, dict.fromkeys(host.shards)
    until = site.now() + deadline_s
    host.moved.difference_update(here)  # they had moved away before, and have come back
    last_s = min(_giving_up_s(site), deadline_s / 2)
    await _until(host, lambda: _is_empty(host) or not _can_hand_over(host), deadline_s - last_s)
    here.update(dict.fromkeys(host.shards))
    if host.shards:
        reachable("singletons: a drain stops what it could not hand over")
    await give_up(host, last_s)
    if parking.in_memory:
        await host.keeper.pass_on(until - site.now())
    left = [name for name in here if name not in host.moved]
    parked = [name for name in parking.names() if name not in here]  # from before the drain
    await _stay_for_others(site, until)
    return DrainReport(len(here) - len(left), tuple(map(decode_name, left + parked)))


async def give_up(host: Host, limit_s: float | None) -> None:
    """See `Singletons.give_up`."""
    host.site.transport.submit(host.close)
    idle = _until(host, lambda: not host.shards, limit_s)
    if limit_s is not None:
        return await idle
    await while_falling(host.site.pacer, idle, host.shards.__len__, _giving_up_s(host.site))


def _giving_up_s(site: Site) -> float:
    """The time for jobs, a message in progress, `hand_over` and the store, and for tasks to clean up."""
    return 4 * site.config.park_s + site.kernel.config.exit_deadline_s


async def _until(host: Host, done: Callable[[], bool], limit_s: float | None) -> None:
    with suppress(TimeoutError):
        async with timeout(host.site.clock, limit_s):
            while not done():
                host.changed.clear()
                await host.changed.wait()


def _is_empty(host: Host) -> bool:
    """Whether nothing runs here, the new owners have started, and nothing sent here may still need forwarding."""
    return not (host.shards or host.keeper.given or any(_forwards(host, one) for one in host.owners.values()))


def _forwards(host: Host, owner: ShardOwner) -> bool:
    """Whether messages may still have to follow a shard. They cannot if the node to which it has moved has left since."""
    to = owner.moved_to
    return bool(owner.inbox.routers) and (to is None or to in host.site.directory.members)


def _can_hand_over(host: Host) -> bool:
    """Whether another node could take something that runs here. True if nothing runs here."""
    directory = host.site.directory
    others = [member for node, member in directory.members.items() if node != host.site.node.name]
    specs = (directory.wants[name] for name in host.shards if name in directory.wants)
    return not host.shards or any(member.takes(spec.kind, spec.where) for spec in specs for member in others)


async def _stay_for_others(site: Site, until: float) -> None:
    """Wait while other nodes may need this voter in order to save their states. `until` is the deadline.

    The voter first waits until the store lists it as stopping. Then it also knows of all voters that began to stop before it. So
    if a majority stops, at least one of them knows that it is needed.
    """
    if site.node.name not in site.store.status().voters or not (_guests(site) or _other_owners(site)):
        return

    async def pause(seconds: float) -> None:
        await sleep(site.clock, max(0.0, min(seconds, until - site.now())))

    async def wait_while(condition: Callable[[], object]) -> None:
        while condition() and site.store.session.valid() and site.now() < until:
            await pause(RETRY_S)

    await wait_while(lambda: not _is_stopping(site, site.node.name))
    late = site.now() + LATE_S

    def awaited() -> set[str]:
        needed, owners = _is_needed(site), _other_owners(site)
        if not needed or site.now() >= late:
            owners = {node for node in owners if _is_stopping(site, node)}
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
    await pause(RETRY_S)  # so that the last owner gets its reply


def _is_stopping(site: Site, node: str) -> bool:
    member = site.directory.members.get(node)
    return member is not None and member.stopping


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
