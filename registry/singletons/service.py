"""The singletons of the cluster, as one node sees and runs them.

This shell connects the parts: `directory` (what the store says), `controller` (which node gets what), `host`
(what runs here), `router` (where messages go) and `member_record` (what this node offers), all inside one `transport`.
"""

import asyncio
import logging
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable
from dataclasses import replace
from heapq import nsmallest
from itertools import chain
from operator import attrgetter
from typing import Any, TypeVar

from quorate.consensus import (
    Store,
    StoreError,
)
from quorate.core import (
    ConfigError,
    DecodeError,
    Disk,
    Pid,
    ProcessControl,
    ProcessNode,
    Ref,
    Timer,
    sleep,
    timeout,
)
from quorate.registry.entities.pacer import while_falling
from quorate.registry.entities.partition import Partition
from quorate.registry.entities.singleton import Singleton, check_singleton, state_types
from quorate.registry.errors import NotASingleton, RegistryError, SingletonError
from quorate.registry.logs import log_about
from quorate.registry.names.registration import Name, term_of
from quorate.registry.placement.controller import Controller
from quorate.registry.placement.identities import displaced, identity_of
from quorate.registry.placement.placement import MAX_MOVES, SETTLE_S
from quorate.registry.placement.wants import Wants
from quorate.registry.records.directory import Directory
from quorate.registry.records.keys import (
    WANTS,
    PartitionName,
    decode_name,
    encode_name,
    encode_prefix,
    entity_key,
    is_partition,
    partition_of,
)
from quorate.registry.records.members import (
    ANYWHERE,
    NO_LABELS,
    Labels,
    Member,
    Where,
)
from quorate.registry.records.parking import Parking
from quorate.registry.records.singleton_records import OwnerRecord, SingletonSpec
from quorate.registry.records.statuses import DrainReport, SingletonStatus, status_of
from quorate.registry.routing.router import Router
from quorate.registry.routing.transport import REPLIES, SingletonTransport
from quorate.registry.states.port import StateStore
from quorate.registry.states.sweeper import Sweeper
from quorate.registry.survey import Survey

from .context import HostConfig
from .host import Host
from .member_record import MemberRecord
from .shutdown import report_unsaved, save_parked, stay_for_others
from .unlisted_states import offer_unlisted

log = logging.getLogger("quorate.registry")

S = TypeVar("S", bound=Singleton[Any])
TICK_S = 0.5
FOUND_AT_ONCE = 100  # references that `get` returns without a pause: about a millisecond
PAGE = 250  # singletons that `page` describes: a few milliseconds
STOOD_S = 0.25  # a loop that did not run for this long may have cost its node the session
RETRY_S = 0.2
MANY = 10_000  # singletons with an owner each, of which the log warns


class Singletons:
    """The singletons of the cluster: it finds, starts, moves, pauses and removes them, and reports their status.

    A `Node` has one, as `node.singletons`, and starts and stops it. Without a `Node`, create it on the loop of an open `ProcessNode`:

        singletons = Singletons(node, store, disk=disk)
        await singletons.start()
        ledger = await singletons.get(Name(Ledger, "billing/ledger"))     # Ref[Ledger]: starts or finds it
        balance = await ledger.call(Ledger.post, 10)                      # follows the owner wherever it moves
        report = await singletons.drain(10.0)
        await singletons.stop()
    """

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        *,
        disk: Disk | None = None,
        weight: float = 1.0,
        draining: bool = False,
        labels: Labels = NO_LABELS,
        listed: bool = True,
        states: StateStore | None = None,
        config: HostConfig | None = None,
        max_moves: int = MAX_MOVES,
        settle_s: float = SETTLE_S,
    ) -> None:
        self._node = node
        self._store = store
        self._clock = node.runtime.clock
        self._codec = node.kernel.codec
        self._transport = SingletonTransport(node, self)
        self._directory = Directory(store, self._codec, self._clock)
        self.tally = self._directory.tally  # for monitoring
        self._disk = disk
        self._parking = Parking(disk)
        self._wants = Wants(node, store, self._directory)
        self._router = Router(
            node, self._directory, self._transport, self._wants.add_partition, self._find_local
        )
        self._host = Host(
            node,
            store,
            self._directory,
            self._transport,
            self._parking,
            config or HostConfig(),
            self._ownership_changed,
            self._router.ref,
            self._router.entity,
            states,
        )
        self._sweeper = Sweeper(self._host.stores)
        self._record = MemberRecord(self._host, weight, labels, listed=listed, draining=draining)
        self._controller = Controller(
            node,
            store,
            self._directory,
            self._transport,
            clear=self._wants.clear,
            max_moves=max_moves,
            settle_s=settle_s,
        )
        self.survey = Survey(self._host, self._controller)
        self._session_watch = store.session.subscribe(self._session_changed)
        self._leader_watch = store.subscribe_leader(lambda leader: self._controller.members_changed())
        self._tick_timer: Timer | None = None
        self._due = self._clock.monotonic()  # when the next tick is due
        self._late_s = deque([0.0], maxlen=20)  # how late the last ones were
        self._changed = asyncio.Event()
        self._only_ones: set[type] = set()  # functions with `@only_one` that have been started
        self._many = MANY
        self._found = 0  # how often `get` had nothing to wait for

    # For users

    async def start(self) -> None:
        """Run the singletons that are assigned to this node, and offer the states that are parked here.

        Raises `NotASingleton` for an exported class that cannot be started, and `ConfigError` for one whose declared state
        cannot be stored.
        """
        for kind in self._node.exports.servers().values():
            if issubclass(kind, Singleton):
                check_singleton(kind, self._node.exports)
                for part in state_types(kind):
                    self._node.exports.export(part)
        self._transport.submit(self._directory.open)
        self._sweeper.open()
        offer_unlisted(self._host, self._router.ref, self._disk)
        if self._store.session.id:
            self._session_changed(self._store.session.id, True)
        self._tick()

    def _start_only_ones(self) -> None:
        """Look for functions with `@only_one` that were exported since."""
        for kind in self._node.exports.servers().values():
            if (
                issubclass(kind, Singleton)
                and kind._quorate_only_one is not None
                and kind not in self._only_ones
            ):
                self._only_ones.add(kind)
                self._transport.task(self._start_only_one(Name(kind, kind._quorate_only_one)))

    async def _start_only_one(self, name: Name[Any]) -> None:
        """Have the function of `@only_one` run."""
        while True:
            try:
                await self.get(name)
            except StoreError:
                await sleep(self._clock, RETRY_S)
            except RegistryError as error:
                log_about(self._node, name.key).error("%r does not run: %s", name.key, error)
                return
            else:
                return

    async def get(self, name: Name[S], *, pin: str | None = None, timeout_s: float | None = None) -> Ref[S]:
        """Return a reference to the singleton, which the cluster keeps running from now on.

        The reference can be used before the singleton runs; messages wait for it. Do not monitor the
        reference: it names this node's proxy, which stays alive. The singleton runs on nodes that export its
        class; this node need not. `pin` is the node where it should run while that is alive. Raises
        `NotASingleton`, `SingletonConflict` (the name is used for another class), `NameTaken` (a registered
        process has the name), `NoQuorum`, `OutcomeUnknown`.
        """
        return await self._get(name, {} if pin is None else {"pin": pin}, timeout_s)

    async def ensure(
        self,
        name: Name[S],
        *,
        where: Where = ANYWHERE,
        apart: str | None = None,
        timeout_s: float | None = None,
    ) -> Ref[S]:
        """Like `get`, and set where the singleton may run. If it has other settings, these replace them, and it may move.

        It runs only on nodes that meet `where`. Singletons with the same `apart` are spread evenly over nodes and zones.
        Also raises `ConfigError`.
        """
        if not isinstance(where, Where):
            raise ConfigError(f'where must be a Where, such as Where(roles=["worker"]), not {where!r:.200}')
        if not isinstance(apart, str | None):
            raise ConfigError(f"apart must be a str that the siblings have in common, not {apart!r:.200}")
        return await self._get(name, {"where": where, "apart": apart}, timeout_s)

    async def ensure_exported(self, name: str, kind: str, where: Where, apart: str | None) -> str | None:
        """`ensure` for the command line, with the name under which any node exports the class.

        Returns why no node can take the singleton now, or None. Raises as `ensure` does.
        """
        kind = await self._wants.exported(kind)
        want = await self._wants.add(encode_name(name), name, kind, {"where": where, "apart": apart}, None)
        if want.paused:
            return "it is paused"
        if any(member.takes(kind, where) for member in self.members()):
            return None
        reasons = [(one.node, one.why_not(kind, where)) for one in self.members() if kind in one.exports]
        return "; ".join(f"{node} {why or 'takes no singletons now'}" for node, why in reasons[:3]) or None

    async def _get(self, name: Name[S], settings: dict[str, Any], timeout_s: float | None) -> Ref[S]:
        if not isinstance(name, Name):
            raise NotASingleton(f"{name!r:.200} is not a Name(kind, key)")
        if name.scope != "strong":
            raise ConfigError(
                f"the singleton {name.key!r} has one owner in the cluster, so its name must be strong"
            )
        kind, key = check_singleton(name.kind, self._node.exports), encode_name(name.key)
        known = self._directory.spec(key) if self._directory.current else None
        if (
            known is None
            or not self._wants.names(known.kind, kind)
            or (settings and replace(known, **settings) != known)
        ):
            self._transport.submit(self._record.write)  # its class may have been exported just now
            known = await self._wants.add(key, name.key, kind, settings, timeout_s)
        else:
            # A caller's loop over thousands of names must not block the event loop.
            self._found += 1
            if self._found % FOUND_AT_ONCE == 0:
                await asyncio.sleep(0)
        partition = known.partition(key)
        return self._router.ref(key) if partition is None else self._router.entity(partition, key)

    def entity(self, kind: type[S], key: object) -> Ref[S]:
        """Return a reference to the entity of a class with that key. See `Node.entity`."""
        if check_singleton(kind, self._node.exports)._quorate_jobs:
            raise NotASingleton(
                f"{kind.__qualname__} has periodic jobs, so it can only be a singleton, which always runs"
            )
        encoded = encode_name(key)
        name = encode_name(partition_of(self._node.exports.known_as(kind), encoded))
        self._identity_of(kind)  # raises `SingletonConflict`; the router finds the partition
        entity_key(name, encoded)  # raises `TooLarge`
        return self._router.entity(name, encoded)

    async def accept_state_store(self) -> None:
        """Let `Durable` classes go on with whatever the state store of this node has, because their states were moved or lost."""
        await self._sweeper.accept_state_store()

    def partition_of(self, kind: type[Singleton[Any]], key: object) -> PartitionName:
        """The name of the partition that the entity lives in. `status_of` and `move` take it too."""
        return partition_of(self._identity_of(check_singleton(kind)), encode_name(key))

    def _identity_of(self, kind: type) -> str:
        exports = self._node.exports
        identity = identity_of(self._store, name := exports.known_as(kind))
        if identity != name and exports.startable(identity) not in (None, kind):
            raise displaced(name, identity)
        return identity

    async def move(self, name: object, node: str | None, *, timeout_s: float | None = None) -> None:
        """Move a singleton to a node, and keep it there while that is alive. None: let the cluster choose again.

        A partitioned singleton takes its partition along.
        Returns when the store has the request, not when the singleton has moved. Raises `SingletonError` if
        there is no such singleton, or if the node is not running, does not export its class, does not meet its
        conditions or has the weight 0; `NoQuorum`, `OutcomeUnknown`.
        """
        await self._wants.pin(name, node, timeout_s)

    async def pause(self, name: object, *, timeout_s: float | None = None) -> None:
        """Stop a singleton until `resume`. Its state is kept, and messages to it wait.

        Returns when the store has the request. Raises as `remove` does.
        """
        await self._wants.pause(name, timeout_s, paused=True)

    async def resume(self, name: object, *, timeout_s: float | None = None) -> None:
        """Let a paused singleton run again. One that has failed is tried again now."""
        await self._wants.pause(name, timeout_s, paused=False)

    async def change(self, action: str, name: object) -> None:
        """`pause`, `resume` or `remove` a singleton, for the command line. Raises `SingletonError`."""
        actions = {"pause": self.pause, "resume": self.resume, "remove": self.remove}
        if action not in actions:
            raise SingletonError(f"a singleton cannot {action!r:.100}; use {', '.join(actions)}")
        await actions[action](name)

    async def remove(self, name: object, *, timeout_s: float | None = None) -> None:
        """Stop a singleton for good. Its state is deleted.

        It finishes its jobs, then the message in progress. Each may take up to 30 s. Calls that wait fail with `NoProcess`.
        Returns when it has stopped. Raises `SingletonError` if there is no such singleton, or if it does not stop in time;
        `NoQuorum`, `OutcomeUnknown`.
        """
        await self._wants.remove(name, timeout_s)

    def count(self) -> int:
        """The number of singletons that this node knows."""
        return len(self._directory.wants) - self._directory.partitions + len(self._directory.partitioned)

    def running(self) -> int:
        """The number of singletons that run on this node, or are about to. A partition counts as one."""
        return sum(runner.owned for runner in self._host.runners.values())

    def loop_delay_s(self) -> float:
        """By how much the event loop has delayed this service's timer at most, in about the last 10 s."""
        return max(0.0, self._clock.monotonic() - self._due, *self._late_s)

    def status(self, limit: int | None = None, *, prefix: str = "") -> list[SingletonStatus]:
        """The singletons that this node knows, in the order of their names: at most `limit` of those that begin with `prefix`.

        This blocks the event loop for some 5 ms per thousand singletons.
        """
        return self._statuses(limit, encode_prefix(prefix), partitions=False)

    async def page(self, prefix: str = "", after: bytes = b"") -> tuple[list[SingletonStatus], bytes]:
        """Return a part of `status(prefix=prefix)`, and `after` for the next part (b"": there is none). Raises `NoQuorum`."""
        items = await self._store.range(WANTS + encode_prefix(prefix))
        first = bisect_right(items, WANTS + after, key=attrgetter("key"))
        names = [item.key.removeprefix(WANTS) for item in items[first : first + PAGE]]
        found = self._described(name for name in names if not is_partition(name))
        return found, names[-1] if first + PAGE < len(items) else b""

    def partitions(self) -> list[SingletonStatus]:
        """The partitions that entities and partitioned singletons live in, as `status` describes singletons."""
        return self._statuses(None, b"", partitions=True)

    def _statuses(self, limit: int | None, prefix: bytes, *, partitions: bool) -> list[SingletonStatus]:
        known = chain(self._directory.wants, () if partitions else self._directory.partitioned)
        names = [name for name in known if is_partition(name) is partitions and name.startswith(prefix)]
        return self._described(sorted(names) if limit is None else nsmallest(limit, names))

    def _described(self, names: Iterable[bytes]) -> list[SingletonStatus]:
        return [self._status(name, want) for name in names if (want := self._directory.spec(name))]

    def status_of(self, name: object) -> SingletonStatus | None:
        """The status of a singleton, as this node last knew it, or None if there is none with that name."""
        return next(iter(self._described([encode_name(term_of(name))])), None)

    def pid_of(self, name: object) -> Pid | None:
        """The process of a singleton, or None if it does not run on this node."""
        return self._host.pid_of(encode_name(term_of(name)))

    def _status(self, name: bytes, want: SingletonSpec) -> SingletonStatus:
        """The status according to the store, and to the runner on this node."""
        status = status_of(self._directory, name, want)
        if not self._wants.is_exported(want.kind):
            status = replace(status, error=f"no node exports {want.kind}")
        runner = self._host.runners.get(want.partition(name) or name)
        if runner is None or (want.partitioned and want.paused):
            return status
        stays = runner.cannot_move if status.assigned != self._node.name else None
        return replace(status, phase=runner.machine.phase.value, cannot_move=status.cannot_move or stays)

    def members(self) -> list[Member]:
        """The nodes with a live session, as this node last knew."""
        return sorted(self._directory.members.values(), key=lambda member: member.node)

    @property
    def draining(self) -> bool:
        """Whether this node gets no singletons, and moves those that run here to other nodes.

        Can be set. After `drain` it stays True; setting it to False then raises `SingletonError`.
        """
        return self._record.draining or self._record.drained

    @draining.setter
    def draining(self, draining: bool) -> None:
        if self._record.drained and not draining:
            raise SingletonError(
                f"{self._node.name} has been drained; restart it to let it take singletons again"
            )
        self._record.draining = draining
        self._transport.submit(self._record.write)

    @property
    def cordoned(self) -> bool:
        """Whether this node keeps its singletons, but gets no others. Can be set, and is False again after a restart."""
        return self._record.cordoned

    @cordoned.setter
    def cordoned(self, cordoned: bool) -> None:
        self._record.cordoned = bool(cordoned)
        self._transport.submit(self._record.write)

    def begin(self) -> None:
        """Take singletons from now on, unless `drain` was called in the meantime."""
        self._record.draining = False
        self._transport.submit(self._record.write)

    def parked(self) -> int:
        """The number of states that are parked here until a live owner takes them."""
        return self._host.parked()

    async def drain(self, deadline_s: float) -> DrainReport:
        """Hand over everything that runs here, and take no more singletons. Needs a quorum and another node.

        A singleton that is not handed over in time, or cannot run elsewhere, is stopped. Its state becomes
        the checkpoint, or is parked. The `deadline_s` seconds include that.

        Other nodes that stop need a majority of the voters to save their states. If too few voters would remain for that, a
        voter waits for those nodes until the deadline.
        """
        until = self._clock.monotonic() + deadline_s
        self._record.drained = True
        self._transport.submit(self._record.write)
        here = dict.fromkeys(runner.name for runner in self._host.owned())
        moved = self._host.moved
        moved.difference_update(here)  # they had moved away before, and have come back
        last_s = min(self._giving_up_s(), deadline_s / 2)
        await self._until(lambda: self._empty() or not self._can_hand_over(), deadline_s - last_s)
        here.update(dict.fromkeys(runner.name for runner in self._host.owned()))
        await self.give_up(last_s)
        if self._parking.in_memory:
            await save_parked(self._host, until - self._clock.monotonic())
        left = [name for name in here if name not in moved]
        parked = [name for name in self._parking.names() if name not in here]  # from before the drain
        await stay_for_others(self._host, until)
        return DrainReport(len(here) - len(left), tuple(map(decode_name, left + parked)))

    async def stop(self) -> None:
        """Give up what runs here, and stop taking part."""
        await self.give_up()
        if self._tick_timer is not None:
            self._tick_timer.cancel()
        self._session_watch.cancel()
        self._leader_watch.cancel()
        self._directory.close()
        self._sweeper.close()
        await self._router.close()
        await self._transport.close()
        await self._parking.retry(last=True)
        report_unsaved(self._host)
        self._parking.close()

    # Events from the parts (see `Reader` and `DirectoryListener`)

    def message_arrived(self, name: bytes, item: object) -> None:
        if isinstance(item, REPLIES):
            self._router.message_arrived(name, item)
            return
        try:
            self._host.message_arrived(name, item)
        except DecodeError as error:
            log.warning("dropped an invalid message for a singleton: %s", error)

    def host_down(self, host: Pid) -> None:
        self._host.host_down(host)
        self._router.host_down(host)

    def not_sent(self, host: Pid, name: bytes) -> None:
        self._host.not_sent(host, name)
        self._router.not_sent(host, name)

    def node_up(self, node: str, creation: int) -> None:
        self._router.node_up(node, creation)

    def want_changed(self, name: bytes) -> None:
        self._transport.submit(self._host.want_changed, name)
        self._transport.submit(self._router.want_changed, name)
        self._controller.changed(name)

    def partitioned_changed(self, partition: bytes, name: bytes) -> None:
        self._transport.submit(self._host.partitioned_changed, partition, name)

    def place_changed(self, name: bytes) -> None:
        self._transport.submit(self._host.place_changed, name)
        self._controller.changed(name)

    def owner_changed(self, name: bytes, own: OwnerRecord | None, revision: int) -> None:
        self._transport.submit(self._host.owner_changed, name, own, revision)
        self._transport.submit(self._router.owner_changed, name, own, revision)
        self._controller.changed(name)

    def failure_changed(self, name: bytes) -> None:
        self._controller.failure_changed(name)
        self._transport.submit(self._router.failure_changed, name)

    def members_changed(self) -> None:
        self._controller.members_changed()

    def _session_changed(self, session: int, opened: bool) -> None:
        if not opened and not self._host.is_idle():
            self._report_lost()
            self._record.clear_up()
        if opened and not self._record.first_session:
            # Until now, this node's copy of the store may have been long out of date, with owners that are dead.
            self._record.first_session = session
            self._transport.submit(self._directory.listen, self)
        self._transport.submit(self._host.session_changed, session, opened)
        if opened:
            self._transport.submit(self._record.write)

    def _report_lost(self) -> None:
        """Log that the session is lost, and whether that is because this node's event loop did not run."""
        now = self._clock.monotonic()
        stood_s = max(now - self._due, self._late_s[-1])
        why = "the store did not confirm it in time"
        if stood_s >= STOOD_S:
            stack = self._node.kernel.scheduler.monitor.stack_since(now - stood_s - TICK_S)
            if stack is not None and "_session_changed" in stack:
                stack = None  # the stack was taken only now
            why = f"the event loop of this node did not run for {stood_s:.1f} s"
            why += (
                f", and was last seen in\n{stack}"
                if stack
                else ". Its process was paused, or got no CPU time"
            )
        log.warning(
            "the session of %s has ended, so its singletons stop, and may start on other nodes: %s",
            self._node.name,
            why,
        )

    def _warn_of_many(self) -> None:
        count = len(self._directory.wants) - self._directory.partitions
        if count >= self._many:
            self._many = 4 * count
            log.warning(
                "%d singletons have an owner each, so a failover may take several seconds longer. Set `partitioned = True` in "
                "classes that have thousands",
                count,
            )

    def _ownership_changed(self) -> None:
        self._changed.set()

    def _tick(self) -> None:
        now = self._clock.monotonic()
        self._late_s.append(now - self._due)
        self._due = now + TICK_S
        self._tick_timer = self._clock.call_later(TICK_S, self._tick)
        self._directory.tick(self._clock.monotonic())
        self._transport.submit(self._host.tick)
        self._transport.submit(self._router.tick)
        self._transport.submit(self._record.write)
        self._controller.tick()
        self._start_only_ones()
        self._warn_of_many()
        self._changed.set()

    # Internal

    def _find_local(self, name: bytes, fence: int, key: bytes) -> ProcessControl | None:
        """See `FindLocal`."""
        runner = self._host.runners.get(name)
        instance = None if runner is None else runner.instance
        if instance is None or instance.fence != fence:
            return None
        if instance.began is not None:
            instance.mark_used()
        if isinstance(instance.server, Partition):
            return instance.server.reachable(key)
        return None if key else instance.control

    def _empty(self) -> bool:
        """Whether nothing runs here, the new owners have started, and nothing sent here may still need forwarding."""
        return (
            not self._host.owned()
            and not self._host.given
            and not any(runner.routers for runner in self._host.runners.values())
        )

    def _can_hand_over(self) -> bool:
        """Whether another node could take something that runs here. True if nothing runs here."""
        owned, directory = self._host.owned(), self._directory
        others = [member for node, member in directory.members.items() if node != self._node.name]
        wants = (directory.wants[runner.name] for runner in owned if runner.name in directory.wants)
        return not owned or any(member.takes(want.kind, want.where) for want in wants for member in others)

    def _giving_up_s(self) -> float:
        """The time for jobs, a message in progress, `hand_over` and the store, and for tasks to clean up."""
        return 4 * self._host.config.park_s + self._node.kernel.config.exit_deadline_s

    async def give_up(self, limit_s: float | None = None) -> None:
        """Stop what runs here, and start nothing more. The states become checkpoints, or are parked.

        Without `limit_s`, this waits as long as singletons keep stopping, because there may be any number of them.
        """
        self._transport.submit(self._host.close)
        idle = self._until(self._host.is_idle, limit_s)
        if limit_s is not None:
            return await idle
        await while_falling(self._host.pacer, idle, self.running, self._giving_up_s())

    async def _until(self, done: Any, limit_s: float | None) -> None:
        try:
            async with timeout(self._clock, limit_s):
                while not done():
                    self._changed.clear()
                    await self._changed.wait()
        except TimeoutError:
            return
