"""The singletons of the cluster, as one node sees and runs them."""

import asyncio
from bisect import bisect_right
from collections.abc import Callable, Iterable
from dataclasses import replace
from functools import lru_cache, partial
from heapq import nsmallest
from itertools import chain
from operator import attrgetter
from typing import Any, TypeVar

import quorate
from quorate.consensus import (
    NoQuorum,
    OutcomeUnknown,
    Store,
)
from quorate.core import (
    ConfigError,
    Disk,
    Pid,
    ProcessNode,
    Ref,
)
from quorate.registry.description import description_of
from quorate.registry.errors import NotASingleton, SingletonError
from quorate.registry.grace import outlasting
from quorate.registry.names.registration import Name, term_of
from quorate.registry.objects.singleton import Singleton, check_singleton
from quorate.registry.placement.identities import displaced, identity_of
from quorate.registry.placement.placement import MAX_MOVES, SETTLE_S
from quorate.registry.questions import CONCURRENCY, PATIENCE_S
from quorate.registry.records.keys import (
    WANTS,
    PartitionName,
    encode_name,
    encode_prefix,
    entities_partition,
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
from quorate.registry.records.singleton_records import SingletonSpec, decode_spec
from quorate.registry.records.statuses import DrainReport, Hidden, SingletonStatus, status_of
from quorate.registry.singletons.shards.site import HostConfig
from quorate.registry.singletons.shards.storage import UpperFloor

from .comparison import find_regression
from .first_state import FirstState
from .lowlevel import SingletonsLowLevel
from .member_record import MemberRecord
from .parts import Parts

S = TypeVar("S", bound=Singleton[Any])
FOUND_AT_ONCE = 100  # references that `get` returns without a pause: about a millisecond
PAGE = 250  # singletons that `page` describes: a few milliseconds

_UNCHECKED = "", -1


def _address(kind: str, key: object) -> tuple[bytes, bytes]:
    """The partition of an entity, and its encoded key."""
    encoded = encode_name(key)
    entity_key(name := entities_partition(kind, encoded), encoded)  # raises `TooLarge`
    return name, encoded


class Singletons:
    """The singletons of the cluster: it finds, starts, moves, pauses and removes them, and reports their status.

    Each node has one, as `node.singletons`:

        ledger = await singletons.get(Name(Ledger, "billing/ledger"))     # Ref[Ledger]: starts or finds it
        balance = await ledger.call(Ledger.post, 10)                      # follows the owner wherever it moves
        report = await singletons.drain(10.0)
    """

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        *,
        disk: Disk | None = None,
        weight: float = 1.0,
        max_singletons: int | None = None,
        draining: bool = False,
        labels: Labels = NO_LABELS,
        listed: bool = True,
        declares: bool = True,
        config: HostConfig | None = None,
        max_moves: int = MAX_MOVES,
        settle_s: float = SETTLE_S,
        library: str = "",
        passes_on: bool = False,
        refused: Callable[[Exception], None] = lambda error: None,
        floor: UpperFloor | None = None,
    ) -> None:
        def refuse(error: Exception) -> None:
            self.lowlevel.refuse(error)
            refused(error)

        offer = partial(
            MemberRecord,
            weight=weight,
            max_singletons=max_singletons,
            labels=labels,
            listed=listed,
            draining=draining,
            library=library,
            passes_on=passes_on,
            refused=refuse,
        )
        parts = self._parts = Parts(
            node, store, disk, floor, config or HostConfig(), offer, max_moves, settle_s, labels.version
        )
        self.lowlevel = SingletonsLowLevel(
            node, store, parts, self.get if declares else None, self._add, only_calls=not listed
        )
        self._record = parts.record
        self._session = store.session  # for `outlasting`
        self._node, self._store, self._directory, self._wants = node, store, parts.directory, parts.wants
        self._host, self._router = parts.host, parts.router
        # For each class: its name, and `Exports.revision` at its check.
        self._entity_classes: dict[type, tuple[str, int]] = {}
        # Not for tuples: `(1,) == (True,)`, but they are two keys.
        self._recent_address = lru_cache(maxsize=1024)(_address)
        self._found = 0  # how often `get` had nothing to wait for

    async def get(self, name: Name[S], *, pin: str | None = None, timeout_s: float | None = None) -> Ref[S]:
        """Return a reference to the singleton, which the cluster keeps running from now on.

        The reference can be used before the singleton runs; messages wait for it. Do not monitor the
        reference: it names this node's proxy, which stays alive. The singleton runs on nodes that export its
        class; this node need not. `pin` is the node where it should run while that is alive. Raises
        `NotASingleton`, `SingletonConflict` (the name is used for another class), `NameTaken` (a registered
        process has the name), `NoQuorum`, `OutcomeUnknown`.
        """
        return await self._get(name, {} if pin is None else {"pin": pin}, timeout_s)

    @outlasting(NoQuorum)
    async def create(self, name: Name[S], state: object = None, *, timeout_s: float | None = None) -> bool:
        """Create a singleton, whose `take_over` gets `state`. Returns False, and changes nothing, if it exists.

        The name and the state are stored together, so of concurrent callers, one gets True. The state is the first checkpoint.
        This returns before the singleton runs; `Registry.whereis` finds it from now on. After `OutcomeUnknown`, call again:
        False may then mean that the first call has created it.

        `timeout_s` limits the wait for the store, in seconds (default: the store's).

        Raises `SingletonConflict` (the name is used for another class), `NameTaken` (a registered process has the name),
        `NotASingleton`, `NoQuorum`, `OutcomeUnknown`, `EncodeError`, `TooLarge` (about 1 MiB). A state raises `ConfigError` if the
        class is a `Durable`, or has no `take_over`.
        """
        kind, key = self._checked(name)
        put_state = None if state is None else FirstState(self._host.site, kind, state).put
        self._record.follow_exports()
        _, created = await self._wants.create(key, name.key, kind, {}, timeout_s, put_state)
        return created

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

    async def _add(self, name: Name[S], timeout_s: float | None) -> Ref[S]:
        """`get` for a caller that has just found no singleton, although the directory may still have a removed one."""
        kind, key = self._checked(name)
        return self.lowlevel.access.ref(key, await self._want(key, name.key, kind, {}, timeout_s))

    @outlasting(NoQuorum, OutcomeUnknown)
    async def _want(
        self, key: bytes, term: object, kind: type, settings: dict[str, Any], timeout_s: float | None
    ) -> SingletonSpec:
        self._record.follow_exports()
        return await self._wants.add(key, term, kind, settings, timeout_s)

    def _checked(self, name: Name[S]) -> tuple[type[Singleton[Any]], bytes]:
        """The class and the encoded name of a singleton."""
        if not isinstance(name, Name):
            kind_name = name.__name__ if isinstance(name, type) else "TheClass"
            example = repr(name) if isinstance(name, str) and len(name) < 100 else '"some-name"'
            raise NotASingleton(
                f"a singleton needs both a class and a name: pass quorate.Name({kind_name}, {example}), not {name!r:.200}"
            )
        if name.scope != "strong":
            raise ConfigError(
                f"the singleton {name.key!r} has one owner in the cluster, so its name must be strong"
            )
        kind, key = check_singleton(name.kind, self._node.exports), encode_name(name.key)
        self._node.exports.infer(kind)
        return kind, key

    async def _get(self, name: Name[S], settings: dict[str, Any], timeout_s: float | None) -> Ref[S]:
        kind, key = self._checked(name)
        known = self._directory.spec(key) if self._directory.current else None
        if (
            known is None
            or known.retired
            or not self._wants.names(known.kind, kind)
            or (settings and replace(known, **settings) != known)
        ):
            known = await self._want(key, name.key, kind, settings, timeout_s)
        else:
            # A caller's loop over thousands of names must not block the event loop.
            self._found += 1
            if self._found % FOUND_AT_ONCE == 0:
                await asyncio.sleep(0)
        return self.lowlevel.access.ref(key, known)

    def entity(self, kind: type[S], key: object) -> Ref[S]:
        """Return a reference to the entity of a class with that key. See `Node.entity`."""
        exports = self._node.exports
        name, revision = self._entity_classes.get(kind, _UNCHECKED) if isinstance(kind, type) else _UNCHECKED
        if revision != exports.revision:
            self._check_entity(kind)
            name, _ = self._entity_classes[kind] = exports.known_as(kind), exports.revision
        partition, encoded = (self._recent_address if type(key) in (str, int, bytes) else _address)(name, key)
        if partition not in self._directory.owners:  # none starts under a wrong name
            self._identity_of(kind)  # raises `SingletonConflict`; the router finds the partition
        return self._router.entity(partition, encoded)

    def entities(
        self, kind: type[S], *, concurrency: int = CONCURRENCY, timeout_s: float = PATIENCE_S
    ) -> "quorate.Entities[S]":
        """Return all entities of a class. See `Node.entities`."""
        self._check_entity(kind)
        known = partial(self._identity_of, kind)
        confirmed = self.lowlevel.confirmed_identity
        return self._parts.storage.get().entities(known, confirmed, concurrency, timeout_s)

    def _check_entity(self, kind: type[S]) -> None:
        if description_of(check_singleton(kind, self._node.exports)).jobs:
            raise NotASingleton(
                f"{kind.__qualname__} has periodic jobs, so it can only be a singleton, which always runs"
            )
        self._node.exports.infer(kind)

    async def hidden_states(self) -> Hidden:
        """Count what would be empty after `accept_state_store`, because this node's state store lacks it. Changes nothing."""
        await self._parts.storage.loaded()
        return await self._parts.storage.get().hidden_states()

    async def accept_state_store(self) -> None:
        """Let `Durable` classes go on with whatever the state store of this node has, because their states were moved or lost."""
        await self._parts.storage.loaded()
        await self._parts.storage.get().accept_state_store()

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
        return len(self._host.shards)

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
        """The partitions that entities and partitioned singletons live in, as `status` describes singletons.

        A partition of entities is listed only while it has work, and for some seconds after that.
        """
        if self._directory.released_kinds:
            self._host.site.warn_of_idle_partitions()
        return self._statuses(None, b"", partitions=True)

    def _statuses(self, limit: int | None, prefix: bytes, *, partitions: bool) -> list[SingletonStatus]:
        known = chain(self._directory.wants, () if partitions else self._directory.partitioned)
        names = [name for name in known if is_partition(name) is partitions and name.startswith(prefix)]
        return self._described(sorted(names) if limit is None else nsmallest(limit, names))

    def _described(self, names: Iterable[bytes]) -> list[SingletonStatus]:
        return [self._status(name, want) for name in names if (want := self._directory.spec(name))]

    def status_of(self, name: object) -> SingletonStatus | None:
        """The status of a singleton, as this node last knew it, or None if there is none with that name."""
        key = encode_name(term_of(name))
        want = self._directory.spec(key) or self._directory.released_spec(key)
        return None if want is None else self._status(key, want)

    def ref_of(self, name: object) -> Ref[Any]:
        """A reference to a singleton of any class. Unlike `get`, it starts none.

        This relies on this node's copy, which may lack a new singleton. `Registry.whereis` asks the store.
        """
        key = encode_name(term_of(name))
        if (item := self._store.peek(WANTS + key).value) is None:
            return self._router.ref(key)
        return self.lowlevel.access.ref(key, decode_spec(self._node.lowlevel.kernel.codec, item))

    def pid_of(self, name: object) -> Pid | None:
        """The process of a singleton, or None if it does not run on this node."""
        return self._host.pid_of(encode_name(term_of(name)))

    def _status(self, name: bytes, want: SingletonSpec) -> SingletonStatus:
        """The status according to the store, and to the owner on this node."""
        status = status_of(self._directory, name, want)
        owner = self._host.owners.get(want.partition(name) or name)
        if owner is None or (want.partitioned and want.paused):
            return status
        stays = owner.cannot_move if status.assigned != self._node.name else None
        return replace(status, phase=owner.machine.phase.value, cannot_move=status.cannot_move or stays)

    def members(self) -> list[Member]:
        """The nodes with a live session, as this node last knew."""
        return sorted(self._directory.members.values(), key=lambda member: member.node)

    def why_worse_than_older(self) -> str:
        """What fails on this node although nodes of an older version run it, or "". See `Node.health`."""
        return find_regression(self._host.site)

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
        self._record.changed()

    @property
    def cordoned(self) -> bool:
        """Whether this node keeps its singletons, but gets no others. Can be set, and is False again after a restart."""
        return self._record.cordoned

    @cordoned.setter
    def cordoned(self, cordoned: bool) -> None:
        self._record.cordoned = bool(cordoned)
        self._record.changed()

    @property
    def isolated(self) -> bool:
        """Whether this node has given up the objects that others call, because it has its session but no link with any node."""
        return self._record.isolated

    def parked(self) -> int:
        """The number of states that are parked here until a live owner takes them."""
        return self._host.keeper.count()

    async def drain(self, deadline_s: float) -> DrainReport:
        """Hand over everything that runs here, and take no more singletons. Needs a quorum and another node.

        A singleton that is not handed over in time, or cannot run elsewhere, is stopped. Its state becomes
        the checkpoint, or is parked. Parked states are passed on to their owners. The `deadline_s` seconds include that.

        All objects finish their messages concurrently. If no node can take them, they also handle those that wait, as far as
        the time allows. Jobs, reentrant calls and `terminate` are cancelled in the last tenth of the time, and other messages at
        its end. One that began during the drain can prolong it by a tenth, at most 3.5 s.

        Other nodes that stop need a majority of the voters to save their states. If too few voters would remain for that, a
        voter waits for those nodes until the deadline.
        """
        return await self.lowlevel.drain(deadline_s, is_patient=True)
