"""How a new owner gets the states of earlier owners.

An owner that loses its session, or that dies, may leave a state that no later owner has received. It is
parked on its node, and the store keeps a list of such states (`History`). There are two ways from there to
the present owner:

- Before it starts, it asks the nodes on the list (`ParkedStateRequest`). They reply with `ParkedStateOffer`
  or `NoParkedState`.
- While it runs, the nodes offer what they have. It passes that to the singleton's `reconcile`, or restarts
  with it.

Owners remove from the list what they have received. Then the node deletes its copy. If a node stays away for `EXPIRY_S`, they give
up its states. Should it return, it sets them aside.

Only the owners of a class that defines `hand_over` ask before they start. They ask all nodes concurrently.

An owner that begins with a state that is too large for the store parks it first, as the interim state of its own ownership. If it
dies, that is what it has left. Its node offers it only if the list shows that no checkpoint of that ownership has followed.
"""

import asyncio
import heapq
import logging
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from quorate.consensus import Put, StoreError, unchanged
from quorate.core import DecodeError, NoProcess, Pid, Request, Subject, sleep, timeout
from quorate.registry.entities.partition import Partition
from quorate.registry.entities.singleton import Parked
from quorate.registry.logs import log_about
from quorate.registry.placement.choice import version_order
from quorate.registry.records.keys import ASSIGNMENTS, HISTORIES, decode_name
from quorate.registry.records.parking import ParkedState
from quorate.registry.records.singleton_records import (
    CHECKPOINT_BYTES,
    STATE_BYTES,
    History,
    Missing,
    OwnerRecord,
    decode_checkpoint,
    decode_history,
    encode_assignment,
)
from quorate.registry.routing.messages import (
    RECONCILE,
    NoParkedState,
    ParkedStateOffer,
    ParkedStateRefused,
    ParkedStateRequest,
    StateTransfer,
)

from .context import HostContext
from .instance import NOT_KNOWN, Instance, held_by
from .owner_store import revision_of
from .ownership_machine import Phase
from .runner_base import MOVED, RETRY_S, RunnerBase

log = logging.getLogger("quorate.registry")

# How long a state waits for that of a later owner, which may contain it: its node is away, or back.
AWAY_S, BACK_S = 20.0, 1.0
FIRST_DELAY_S, MAX_DELAY_S = 1.0, 60.0
LINK_S = 1.0  # for a link that has to be made first, before the end of its session proves that a node is dead
JUST_LEFT_S = 2.0  # a node that has been away for longer is dialled too, but a start does not wait for that
EXPIRY_S = 600.0  # for which a node may be away, before the states that it may have are given up
MAX_WAIT_S = 1.0  # between two requests for a state. The link may be lost meanwhile
REFUSALS_LIMIT = 5  # how often an owner may refuse one state, because `reconcile` raises
FETCHES_LIMIT = 5  # how often a node asks for a singleton whose state it cannot send
OVERLAP = "both this state and that of the owner contain an earlier one, and it is not known what they have in common"
FORGOTTEN = "it has expired, or the singleton has had too many owners since"
AT_ONCE = 25  # names checked in one turn of the loop
UNDER_WAY = 100  # offers in progress that no owner has asked for, before further ones have to wait ...
UNDER_WAY_S = 1.0  # ... for this long at most, because some owners may be busy for hours
AGAIN_S = 15.0  # before a large state is offered again to an owner that may be writing it to its disk ...
MAX_AGAIN_S = 3600.0  # ... which doubles each time, because that disk may be full
LOOK_S = 0.02  # how often to check what the owners have handled


# -- the owner, before it starts -----------------------------------------------------------------------------


async def first_state(
    runner: RunnerBase, instance: Instance
) -> tuple[object, StateTransfer | ParkedStateOffer | None]:
    """Return the newest available state of earlier ownerships, and the transfer or offer that it came
    from, if the store still lists that state as missing.

    The state was sent here for a move, or it is the last checkpoint, or a later one that is still on the node
    of its owner. Raises `DecodeError`.
    """
    host, own, prepared = runner.host, instance.own, runner.prepared
    want = host.directory.wants.get(runner.name)
    if want is not None:
        host.runnable(want.kind)  # so that its state can be decoded
    item = instance.checkpoint = runner.records.checkpoint()
    missing = runner.records.history().missing
    if prepared is not None and (prepared[0].fence, prepared[0].attempt) == (own.after, own.attempt):
        transfer, state = prepared
        instance.began = transfer.began
        return state, transfer if any(one.fence == transfer.fence for one in missing) else None
    found, runner.found = runner.found, None
    checkpoint = decode_checkpoint(host.codec, item) if item is not None else None
    newer = [one for one in reversed(missing) if checkpoint is None or one.fence >= checkpoint.fence]
    if found is not None and all(one.fence != found.fence for one in newer):
        found = None
    wanted = [one for one in newer if found is None or one.fence > found.fence] if runner.parks() else []
    if (offer := await _newest_offer(runner, instance, wanted)) is not None:
        return host.decode_state(offer.state), offer
    if found is not None:
        instance.began = found.began if isinstance(found, StateTransfer) else None
        return host.decode_state(found.state), found
    instance.began = revision_of(item)
    return None if checkpoint is None else host.decode_state(checkpoint.data), None


async def _newest_offer(
    runner: RunnerBase, instance: Instance, wanted: list[Missing]
) -> ParkedStateOffer | None:
    """Ask all holders concurrently, and return the newest state that the owner can begin with. `wanted` has the newest first."""

    async def ask(node: str) -> ParkedStateOffer | None:
        with suppress(TimeoutError):  # a node that does not reply is not asked for older states either
            for one in wanted:
                offer = await _ask(runner, instance, one) if one.node == node else None
                if offer is not None and not _must_merge(runner, offer, one):
                    return offer
        return None

    host = runner.host
    wanted = [one for one in wanted if not host.left_nothing(one) and not is_gone(host, one.node)]
    asking = {node: host.transport.task(ask(node)) for node in dict.fromkeys(one.node for one in wanted)}
    try:
        for one in wanted:
            if (offer := await asking[one.node]) is not None and offer.fence == one.fence:
                return offer
        return None
    finally:
        for task in asking.values():
            task.cancel()


def _must_merge(runner: RunnerBase, offer: ParkedStateOffer, missing: Missing) -> bool:
    """Whether even an unused owner has to pass this state to `reconcile`, and cannot take it over.

    It replaces the checkpoint only if it was based on exactly that one, and has no half of a message. Also, a later state that is
    still missing may contain a part of this one, which would then count twice. A class without `reconcile` counts nothing twice.
    """
    if offer.interrupted or offer.revision != missing.base:
        return True
    want = runner.host.directory.wants.get(runner.name)
    kind = None if want is None else runner.host.runnable(want.kind)
    if kind is None:
        return False
    if offer.state == runner.host.no_state and not kind._quorate_hands_over:
        return True  # left by a version that took the lack of `hand_over` for a deletion
    shared, history = [fence for fence in offer.holds if fence in missing.before], runner.records.history()
    return (
        kind._quorate_reconciles
        and not all(map(history.lacks, shared))
        and any(one.fence > offer.fence for one in history.missing)
    )


async def _ask(runner: RunnerBase, instance: Instance, missing: Missing) -> ParkedStateOffer | None:
    """Return what an earlier owner left on its node; None if that is nothing, or if the node is dead.

    A node that can be reached replies even if it has lost its session. Raises `TimeoutError` if the node is
    alive and does not reply.
    """
    host, clock = runner.host, runner.host.clock
    answer: asyncio.Future[ParkedStateOffer | None] = asyncio.get_running_loop().create_future()
    no_link: asyncio.Future[None] = asyncio.get_running_loop().create_future()
    instance.asked[missing.fence] = answer
    began, wait_s, just_left = clock.monotonic(), RETRY_S, host.away_s(missing.node) < JUST_LEFT_S

    def limit() -> float:
        """A large state may take longer, while its parts keep arriving."""
        return max(began, host.bulk.progress_at(missing.node)) + host.config.ask_s

    while (left_s := limit() - clock.monotonic()) > 0 and runner.gate(instance)():
        if host.left_nothing(missing):
            return None
        member = host.directory.members.get(missing.node)
        there = host.pid if missing.node == host.pid.node else host.directory.hosts.get(missing.node)
        reachable = there is not None and host.transport.reachable(there)
        if there is not None and reachable:
            runner.send(there, ParkedStateRequest(host.pid, missing.fence))
            if not host.transport.linked(there):  # if the dial is refused or takes long, the node is dead
                instance.dialling[there] = no_link
                reachable = just_left and not no_link.done() and clock.monotonic() < began + LINK_S
        if not reachable and member is None and not await host.has_session(missing.node):
            return answer.result() if answer.done() else None
        try:
            async with timeout(clock, min(wait_s, left_s)):
                awaited: list[asyncio.Future[Any]] = [answer] if no_link.done() else [answer, no_link]
                await asyncio.wait(awaited, return_when=asyncio.FIRST_COMPLETED)
            if answer.done():
                return answer.result()
        except TimeoutError:
            wait_s = min(MAX_WAIT_S, wait_s * 2)  # its node may be busy with thousands of such requests
    if runner.gate(instance)():
        runner.log.warning(
            "the singleton %r starts without the state that it may have left on %s (fence %d), because that node "
            "does not respond",
            runner.term,
            missing.node,
            missing.fence,
        )
    raise TimeoutError


def host_down(runner: RunnerBase, host: Pid) -> None:
    """There is no link to this host. If nothing listens there, a request need not wait for one any longer."""
    if runner.instance is not None and (no_link := runner.instance.dialling.get(host)) is not None:
        problem = runner.host.node.link_problem(host.node)
        if problem is not None and problem.refused and not no_link.done():
            no_link.set_result(None)


def answered(runner: RunnerBase, fence: int, offer: ParkedStateOffer | None) -> None:
    """A node has replied to the request for what the ownership `fence` left there."""
    answer = runner.instance.asked.get(fence) if runner.instance is not None else None
    if answer is not None and not answer.done():
        answer.set_result(offer)


# -- the owner, while it runs --------------------------------------------------------------------------------


def offered(runner: RunnerBase, offer: ParkedStateOffer) -> None:
    """Another node offers the state of an earlier ownership. An offer that is ignored here will be repeated."""
    instance = runner.instance
    if instance is None or instance.fence <= offer.fence or offer.fence in instance.expired:
        return
    if instance.pid is None or not runner.machine.started:
        answered(runner, offer.fence, offer)
        return
    history = runner.records.history()
    missing = next((one for one in history.missing if one.fence == offer.fence), None)
    if missing is None or offer.fence in instance.reconciling or offer.fence in instance.holds:
        return  # an owner has received it, and its node will see that in the store
    later = [one.node for one in history.missing if offer.fence in one.before and one.node != offer.node]
    if later and _must_wait(runner, instance, offer, later):
        return
    base = offer.checkpoint if missing.base == offer.revision else offer.in_doubt
    earlier = [fence for fence in offer.holds if fence in missing.before]
    lacking = [fence for fence in earlier if not instance.has(fence, history)]
    if len(lacking) < len(earlier):
        for fence in lacking:  # `shared` contains these too, so they have to be merged first
            runner.send(offer.host, ParkedStateRequest(runner.host.pid, fence))
        if offer.shared == NOT_KNOWN or lacking:
            runner.send(offer.host, ParkedStateRefused(offer.fence, OVERLAP))
            return
        base = offer.shared
    instance.check_use()
    if base != offer.state and instance.began == missing.base and not _must_merge(runner, offer, missing):
        runner.report(f"restarting %s with the state that was left on {offer.node}", logging.INFO)
        runner.found, instance.restarts = offer, True
        runner.host.node.kernel.stop_process(instance.pid, MOVED)
        return
    instance.reconciling.update(dict.fromkeys(held_by(offer), offer))
    if base == offer.state:
        _reconciled(runner, instance, offer, None)
        return
    try:
        state = runner.host.decode_state(offer.state)
        common = None if base is None else runner.host.decode_state(base)
    except DecodeError as error:
        runner.log.error(
            "the state that the singleton %r left on %s cannot be decoded here: %s",
            runner.term,
            offer.node,
            error,
        )
        instance.dealt_with(held_by(offer))
        return
    instance.began = None
    parked = Parked(state, offer.fence, offer.node, common, offer.interrupted)
    runner.host.kernel.request(
        instance.pid, Request(RECONCILE, (parked,), {}, Reconciled(runner, instance, offer))
    )


def is_gone(host: HostContext, node: str) -> bool:
    """Whether a node has been away for so long that the states on it expire."""
    return host.away_s(node) >= EXPIRY_S


def expire(runner: RunnerBase) -> None:
    """Give up the missing states whose nodes are gone. The host calls this again when one of the other nodes is."""
    host, instance = runner.host, runner.instance
    if instance is None or not runner.machine.started:
        return
    history, before = runner.records.history(), instance.expired
    for one in history.missing:
        if not is_gone(host, one.node):
            host.holders[one.node] = None
        elif not instance.has(one.fence, history) and one.fence not in before:
            instance.expired += (one.fence,)
            if runner.parks():
                runner.report(
                    f"{one.node} has been away for {EXPIRY_S:g} s, so any state that %s left there has expired; if that node "
                    "returns, it sets the state aside"
                )
    if instance.expired != before:
        runner.later(_record_expired(runner, instance))


async def _record_expired(runner: RunnerBase, instance: Instance) -> None:
    while runner.is_current(instance) and not instance.over and runner.gate(instance)():
        if not any(map(runner.records.history().lacks, instance.expired)):
            if isinstance(instance.server, Partition):
                instance.server.clear_deleted()
            return
        with suppress(StoreError):
            await runner.records.record_expired(instance)
        await sleep(runner.host.clock, RETRY_S)


def _must_wait(runner: RunnerBase, instance: Instance, offer: ParkedStateOffer, nodes: list[str]) -> bool:
    """Whether to wait for later owners on these nodes: they may have taken the state in without recording that.

    Then they offer a state that contains it. A node that is away may be back soon, or never.
    """
    now, away = runner.host.now(), any(node not in runner.host.directory.members for node in nodes)
    since = instance.postponed.setdefault(offer.fence, now)
    return now - since < (AWAY_S if away else BACK_S)


class Reconciled:
    """Receives the result of `reconcile`."""

    __slots__ = ("instance", "offer", "runner")

    def __init__(self, runner: RunnerBase, instance: Instance, offer: ParkedStateOffer) -> None:
        self.runner = runner
        self.instance = instance
        self.offer = offer

    def reply(self, value: object) -> None:
        self.runner.host.transport.submit(_reconciled, self.runner, self.instance, self.offer, None)

    def fail(self, error: Exception) -> None:
        self.runner.host.transport.submit(_reconciled, self.runner, self.instance, self.offer, error)


def _reconciled(
    runner: RunnerBase, instance: Instance, offer: ParkedStateOffer, error: Exception | None
) -> None:
    """The singleton has taken in what was offered, or its `reconcile` has failed, or it exited before."""
    if error is None:
        instance.merged(offer, runner.records.history())
        runner.later(_settle(runner, instance, offer))
        return
    instance.dealt_with(held_by(offer))
    goes_on = (
        runner.is_current(instance) and runner.machine.phase is Phase.RUNNING and runner.gate(instance)()
    )
    if goes_on and not isinstance(error, NoProcess):
        runner.send(offer.host, ParkedStateRefused(offer.fence, str(error)))


async def _settle(runner: RunnerBase, instance: Instance, offer: ParkedStateOffer) -> None:
    if instance.shared is not None:  # otherwise a checkpoint has recorded it
        await runner.record_held(instance)
    instance.dealt_with(held_by(offer))


# -- the node where the state is parked ----------------------------------------------------------------------


def _is_obsolete(parked: ParkedState, history: History) -> bool:
    """Whether this is an interim state, and its ownership has ended with a later checkpoint."""
    return parked.interim and any(
        one.fence == parked.fence and one.base != parked.revision for one in history.missing
    )


class Offers:
    """Offers what is parked on this node until an owner has it. All methods run inside `SingletonTransport.submit`.

    A state that `reconcile` refuses is offered again after growing delays, and finally set aside.
    """

    def __init__(self, host: HostContext, is_ending: Callable[[bytes, int], bool]) -> None:
        """`is_ending(name, fence)`: that process is being stopped here, so its state may still be parked."""
        self._host = host
        self._is_ending = is_ending
        now = host.now()
        # By name: when it is due, and the delay after that.
        self._next = dict.fromkeys(host.parking.names(), (now, FIRST_DELAY_S))
        self._due = [
            (now, name) for name in sorted(self._next)
        ]  # a heap; entries that are not in `_next` are outdated
        # By name: when it was offered, and the revision of its history at that time.
        self._under_way: dict[bytes, tuple[float, int]] = {}
        self._looking = False
        # By name: requests of new owners that wait until the process here is dead.
        self._asked: dict[bytes, ParkedStateRequest] = {}
        # By (name, fence): the number of refusals, and the earliest time for the next offer.
        self._refusals: dict[tuple[bytes, int], tuple[int, float]] = {}
        self._fetches: dict[bytes, int] = {}  # see `_fetch`
        # By name: the last large state, to whom it went, when, and how long until it may be sent again.
        self._sent: dict[bytes, tuple[int, Pid, float, float]] = {}

    def changed(self, name: bytes) -> None:
        """A singleton has stopped here because the session was lost, or it has another owner."""
        ask = self._asked.pop(name, None)
        if ask is not None:
            self.asked(name, ask)
        if self._host.parking.of(name):
            self._schedule(name, self._host.now(), FIRST_DELAY_S)

    def tick(self) -> None:
        """Called periodically."""
        if not self._looking:
            self._look()

    def _look(self) -> None:
        """Check what is due, some names at a time, and no faster than the owners can handle it."""
        now = self._host.now()
        for name, (offered_at, revision) in list(self._under_way.items()):
            if now - offered_at >= UNDER_WAY_S:
                del self._under_way[name]  # it will be offered again
            elif self._history_revision(name) != revision:  # its owner has probably received it
                del self._under_way[name]
                self.changed(name)
        for _ in range(AT_ONCE):
            if not self._is_due(now) or len(self._under_way) >= UNDER_WAY:
                break
            due, name = heapq.heappop(self._due)
            at, delay_s = self._next.get(name, (0.0, 0.0))
            if at == due:
                del self._next[name]
                if self._look_after(name, now):
                    self._schedule(name, now + delay_s, min(MAX_DELAY_S, delay_s * 2))
                else:
                    self._forget(name)
        self._looking = bool(self._under_way) or self._is_due(now)
        if self._looking:
            self._host.later(LOOK_S if self._under_way else 0.0, self._look)

    def _forget(self, name: bytes) -> None:
        """No state of this singleton is left to offer."""
        self._host.given.pop(name, None)
        self._fetches.pop(name, None)
        self._sent.pop(name, None)

    def _is_due(self, now: float) -> bool:
        return bool(self._due) and self._due[0][0] <= now

    def _history_revision(self, name: bytes) -> int:
        return revision_of(self._host.store.peek(HISTORIES + name).value)

    def _history(self, name: bytes) -> History | None:
        """The history of a singleton, or None if it cannot be decoded, which is logged."""
        host = self._host
        try:
            return decode_history(host.codec, host.store.peek(HISTORIES + name).value)
        except DecodeError as error:
            log_about(self._host.node, decode_name(name)).error(
                "cannot decode the history of the singleton %r: %s", decode_name(name), error
            )
            return None

    def asked(self, name: bytes, ask: ParkedStateRequest) -> None:
        """A new owner asks for what an earlier one left here."""
        parked = self._host.parking.get(name, ask.fence)
        if parked is not None and parked.interim:
            history = self._history(name)
            if history is not None and _is_obsolete(parked, history):
                parked = None
            elif history is None or not self._is_last(parked, history):
                self._asked[name] = ask
                return
        if parked is not None and self._offer(ask.host, parked):
            return
        if parked is not None or not self._is_ending(name, ask.fence):
            self._host.send(ask.host, name, NoParkedState(ask.fence))
        else:
            self._asked[name] = ask

    def _is_last(self, parked: ParkedState, history: History) -> bool:
        """Whether an interim state is certainly the last one of its ownership."""
        key = parked.name, parked.fence
        listed = any((one.fence, one.base) == (parked.fence, parked.revision) for one in history.missing)
        return listed and not self._is_ending(*key) and key not in self._host.in_hand

    def refused(self, name: bytes, fence: int, error: str) -> None:
        """The owner does not take this state."""
        parked = self._host.parking.get(name, fence)
        if parked is None:
            return
        count = self._refusals.get((name, fence), (0, 0.0))[0] + 1
        if count >= REFUSALS_LIMIT:
            self._refusals.pop((name, fence), None)
            self._host.transport.task(
                self._set_aside(parked, f"it was refused {count} times, the last time: {error}")
            )
        else:
            self._refusals[name, fence] = (count, self._host.now() + FIRST_DELAY_S * 2.0**count)

    def _schedule(self, name: bytes, at: float, delay_s: float) -> None:
        self._next[name] = (at, delay_s)
        heapq.heappush(self._due, (at, name))

    def _look_after(self, name: bytes, now: float) -> bool:
        """Offer what the owner lacks, and delete what it has. Returns False if nothing is parked any more."""
        host, history = self._host, self._history(name)
        if history is None:
            return True
        own = host.directory.owners.get(name)
        remains = removed = False
        states = host.parking.of(name)
        if own is None and host.directory.up_to_date and not host.directory.is_wanted(name):
            for parked in states:
                if parked.fence <= host.directory.known_revision:  # the singleton was removed since
                    self._refusals.pop((name, parked.fence), None)
                    host.parking.remove(name, parked.fence)
            host.transport.task(host.parking.written())
            return bool(host.parking.of(name))
        lacked = [one for one in states if history.lacks(one.fence) and not _is_obsolete(one, history)]
        held = {fence for parked in lacked for fence in parked.holds}
        for parked in states:
            if parked.fence > history.fence:
                remains = True  # this node's copy of the store is behind
            elif not history.knows(parked.fence):
                host.transport.task(self._set_aside(parked, FORGOTTEN))
            elif not history.lacks(parked.fence) or _is_obsolete(parked, history):
                self._refusals.pop((name, parked.fence), None)
                host.parking.remove(name, parked.fence)
                removed = True
            else:
                remains = True
                _, not_before = self._refusals.get((name, parked.fence), (0, 0.0))
                if own is None or own.fence <= parked.fence or now < not_before:
                    continue
                if parked.interim and not self._is_last(parked, history):
                    continue
                if parked.fence not in held:  # otherwise a later state here contains it
                    if not self._was_sent(parked, own, now) and not self._offer(own.host, parked):
                        self._fetch(name)
                    if host.transport.reachable(own.host):
                        self._under_way[name] = now, self._history_revision(name)
        if removed:
            host.transport.task(host.parking.written())
        if host.parking.get(name, host.given.get(name, 0)) is None:
            host.given.pop(name, None)
        return remains

    def _was_sent(self, parked: ParkedState, own: OwnerRecord, now: float) -> bool:
        """Whether the owner got this large state a short time ago, by a move or an offer."""
        moved = own.after == parked.fence and own.host != self._host.pid and parked.large()
        if moved and self._sent.get(parked.name, ())[:2] != (parked.fence, own.host):
            self._sent[parked.name] = parked.fence, own.host, now, AGAIN_S
        fence, to, at, again_s = self._sent.get(parked.name, (0, None, now, 0.0))
        return (fence, to) == (parked.fence, own.host) and now < at + again_s

    def _fetch(self, name: bytes) -> None:
        """Assign a singleton to this node, if it may run here, because its state is too large to go to the singleton."""
        host, me = self._host, self._host.node.name
        want, member = host.directory.wants.get(name), host.directory.members.get(me)
        node, revision = host.directory.places.get(name, (me, 0))
        fetches = self._fetches.get(name, 0)
        if want is None or member is None or node == me or fetches >= FETCHES_LIMIT:
            return

        async def assign() -> None:
            key = ASSIGNMENTS + name
            with suppress(StoreError):  # the state is offered again
                await host.store.txn(
                    [unchanged(key, revision)], [Put(key, encode_assignment(host.codec, me))]
                )

        other = host.directory.members.get(node, member)
        older = version_order(member.labels.version) < version_order(other.labels.version)
        if member.takes(want.kind, want.where) and want.pin in (None, me) and not older:
            self._fetches[name] = fetches + 1
            host.transport.task(assign())

    def _offer(self, to: Pid, parked: ParkedState) -> bool:
        """Send a state, unless it has to wait. Returns False if it is too large for any other node."""
        transport, size = self._host.transport, len(parked.data)
        if to != self._host.pid and size > STATE_BYTES:
            log_about(self._host.node, decode_name(parked.name), parked.fence).error(
                "the state that the singleton %r left here (fence %d) has %d bytes, over the limit of %d for a move. "
                "It is kept here until the singleton runs on this node again.",
                decode_name(parked.name),
                parked.fence,
                size,
                STATE_BYTES,
            )
            return False
        if not transport.reachable(to) or (size > CHECKPOINT_BYTES and transport.is_full(to)):
            return True
        offer = ParkedStateOffer(
            self._host.pid,
            parked.node,
            parked.fence,
            parked.data,
            parked.revision,
            parked.checkpoint,
            parked.in_doubt,
            parked.holds,
            parked.shared,
            parked.interrupted,
        )
        self._host.send_state(to, parked.name, offer)
        if to != self._host.pid and parked.large():
            fence, last_to, _, again_s = self._sent.get(parked.name, (0, None, 0.0, 0.0))
            again_s = min(MAX_AGAIN_S, 2 * again_s) if (fence, last_to) == (parked.fence, to) else AGAIN_S
            self._sent[parked.name] = parked.fence, to, self._host.now(), again_s
        return True

    async def _set_aside(self, parked: ParkedState, why: str) -> None:
        fields = Subject(self._host.node.name, decode_name(parked.name), parked.fence).fields()
        try:
            where = await self._host.parking.set_aside(parked)
        except OSError as error:
            log.error(
                "cannot set aside the state that the singleton %r left here (fence %d), so it stays parked: %s",
                decode_name(parked.name),
                parked.fence,
                error,
                extra=fields,
            )
            again_at = self._host.now() + MAX_DELAY_S
            self._host.transport.submit(self._schedule, parked.name, again_at, MAX_DELAY_S)
            return
        log.error(
            "the state that the singleton %r left on %s (fence %d) is not offered to its owner any more: %s. %s",
            decode_name(parked.name),
            parked.node,
            parked.fence,
            why,
            f"It is kept in {where}"
            if where
            else f"There is no disk to keep it on. It was {parked.data[:2000]!r:.2000}",
            extra=fields,
        )
