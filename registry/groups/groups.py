"""Groups of processes across the cluster, with publish and subscribe. Like Erlang's `pg`.

    node.groups.join("room/7", ref, metadata="ada")
    node.groups.publish("room/7", "hello")
    node.groups.members("room/7")

A node sees the members on its own node immediately, and those on each node that it can reach a moment later. Both sides of
a partition go on, each with its own members. A group exists while it has members.
"""

from collections.abc import Callable, Coroutine, Iterator, Sequence
from contextlib import suppress
from copy import copy
from dataclasses import dataclass
from functools import partial
from itertools import chain
from typing import Any, Self, TypeVar, TypeVarTuple, get_args, overload

import quorate
from quorate.core import (
    BackgroundTasks,
    ConfigError,
    DecodeError,
    GenServer,
    Pid,
    ProcessNode,
    Ref,
    method_name,
    node_itself,
    slices,
)
from quorate.core.scheduling.output_gate import OUTPUT_GATE
from quorate.hashing import hash64
from quorate.registry.local import local_cell
from quorate.registry.records.keys import decode_name, encode_name, encode_prefix, qualified, unqualified

from .changes import Changes, Snapshot, Watchers
from .fanout import LOAD, Fanout, Receiver, WhenBehind
from .group_machine import Row, Rows
from .replicator import PATIENCE_S, Replicator
from .topic import GroupName, Subscriber, Topic

R = TypeVar("R")
S = TypeVar("S", bound=GenServer)
T = TypeVar("T")
Ts = TypeVarTuple("Ts")
Group = Topic[Any] | GroupName

BACKLOG = 10_000
SLICE = 100  # calls that `multi_call` begins in one turn of the loop
NAMES_SLICE = 1000  # names decoded in one turn of the loop
_ODD, _MASK = 0x9E3779B97F4A7C15, 2**64 - 1  # for multiplicative hashing (Knuth, TAOCP 6.4)


@dataclass(frozen=True, slots=True)
class GroupMember:
    """A member of a group, and its metadata (a `DecodeError` if this node cannot decode that)."""

    pid: Pid
    metadata: object = None


class _Watched:
    """The watches of the groups on one node."""

    def __init__(self, replicator: Replicator) -> None:
        self.watchers = Watchers()
        self._replicator = replicator
        self._revision = 0
        replicator.group_listeners.append(self)

    async def snapshot(self, key: bytes) -> Snapshot:
        await self._replicator.refresh()
        rows = [row for rows in self._replicator.visible for row in rows.groups.get(key, {}).values()]
        return ((row.pid, row) for row in rows), self._revision

    def rows_changed(self, origin: Rows, rows: Sequence[Row]) -> None:
        for row in rows if self.watchers.count else ():
            for stream in self.watchers.streams(row.key):
                self._revision += 1
                stream.push(row.pid, origin.groups.get(row.key, {}).get(row.pid.serial), self._revision)

    def visibility_changed(self, origin: Rows) -> None:
        for key in self.watchers.prefixes():
            for stream in self.watchers.streams(key) if key in origin.groups else ():
                stream.outdate()


class Groups:
    """The groups of a cluster, as one node sees them. A group's name is a `Topic`, or any term that can be a name.

    `Missed` does not count messages that are lost with a link, or dropped by a stricter `MailboxLimit`. A watch may not
    report quick changes, or a short network partition. Two clients do not see each other's processes.
    """

    def __init__(self, node: ProcessNode, replicator: Replicator, tasks: BackgroundTasks) -> None:
        self._node = node
        self._kernel = node.lowlevel.kernel
        self._replicator = replicator
        self._fanout = Fanout(node, replicator, tasks)
        self._watched = _Watched(replicator)
        self._namespace = ""

    def in_namespace(self, namespace: str) -> Self:
        """For `Node.namespace`."""
        groups = copy(self)
        groups._namespace = namespace
        return groups

    def close(self) -> None:
        """For the node: end all watches."""
        self._watched.watchers.close()

    # Membership

    def join(
        self,
        group: Group,
        process: Ref[Any] | Pid,
        *,
        metadata: object = None,
        backlog: int = BACKLOG,
        when_behind: WhenBehind = "drop",
    ) -> None:
        """Add a process of this node to a group, until it leaves or exits. Joining again replaces these three options.

        Published messages go into its mailbox, unless `backlog` messages wait there. Then, with `when_behind="drop"`, they are
        dropped, and the process gets `Missed` before the next one. With `"exit"`, it exits with the reason "mailbox_full".

        Raises `NotLocal` (not a live process of this node), `EncodeError`, `TooLarge` (over 16 KiB of metadata), `ConfigError`.
        """
        if backlog < 1:
            raise ConfigError(f"backlog must be 1 or more, not {backlog}")
        if when_behind not in ("drop", "exit"):
            raise ConfigError(f"when_behind must be one of {get_args(WhenBehind)}, not {when_behind!r:.100}")
        cell = local_cell(self._kernel, process)
        key, data = self._key(group), self._replicator.encode_metadata(metadata)
        self._fanout.add(key, Receiver(cell, _term(group), backlog, when_behind))
        row = self._own_row(key, cell.pid)
        if row is None:
            self._replicator.add(key, cell.pid, data)
        elif row.metadata != data:
            self._replicator.update(row, metadata=data)

    def leave(self, group: Group, process: Ref[Any] | Pid) -> bool:
        """Remove a process of this node from a group. Returns False if it was not a member. Raises `NotLocal`."""
        pid = process if isinstance(process, Pid) else process.pid
        if pid.node != self._node.name or not self._kernel.has_ended(pid):
            local_cell(self._kernel, process)
        row = self._own_row(self._key(group), pid)
        if row is not None:
            self._replicator.remove(row)
        return row is not None

    def members(self, group: Group, *, local: bool = False) -> list[GroupMember]:
        """The members, sorted by node. With `local`, only those of this node. Never one that is known to be dead."""
        return [self._member(row) for row in self._rows(self._key(group), local=local)]

    async def names(self, prefix: str = "") -> list[object]:
        """The groups whose names are text and begin with `prefix`; for "", all groups. Like `sync`, it asks the other nodes."""
        await self._replicator.refresh()
        head = encode_prefix(prefix, self._namespace)
        found: dict[bytes, object] = {}
        keys = chain.from_iterable([list(rows.groups) for rows in self._replicator.visible])
        async for some in slices(keys, NAMES_SLICE):
            for key in some:
                if key.startswith(head):
                    with suppress(DecodeError):  # from a faulty peer
                        found[key] = unqualified(self._namespace, decode_name(key))
        return [found[key] for key in sorted(found)]

    def watch(self, group: Group) -> Changes[GroupMember]:
        """The present members, and then each one that joins, leaves or gets other metadata. See `Changes`.

        The members on a node leave when the link to it is lost, and join again when it is back.
        """
        key = self._key(group)
        return Changes(self._watched.watchers, key, partial(self._watched.snapshot, key), self._member)

    async def sync(self, *, timeout_s: float | None = 5.0) -> list[str]:
        """Wait until this node sees all joins, leaves and available names that other nodes had before the call.

        Returns the nodes that could not be reached, or did not answer in time.
        """
        return await self._replicator.sync(timeout_s)

    # Messages

    def publish(
        self, group: Topic[T] | GroupName, message: T, *, exclude: Ref[Any] | Pid | None = None
    ) -> int:
        """Send a message to all members but `exclude`, without waiting. Returns the number of members that it was sent to.

        Each gets it at most once, after the earlier messages of the same sender to this group. Members on a node whose send
        queue is full miss it. Raises `EncodeError` and `TooLarge` if there are members on other nodes, and `TypeError` if the
        message is not of the topic's kind; then nothing was sent.
        """
        key = self._key_for(group, message)
        if OUTPUT_GATE.get() is not None and (count := self._hold(group, message, _pid(exclude))) is not None:
            return count
        return self._fanout.publish(key, message, _pid(exclude))

    async def publish_patiently(
        self, group: Topic[T] | GroupName, message: T, *, exclude: Ref[Any] | Pid | None = None
    ) -> int:
        """Like `publish`, but wait for room in the send queues, and let other tasks run. It does not wait for slow members."""
        key = self._key_for(group, message)
        if OUTPUT_GATE.get() is not None and (count := self._hold(group, message, _pid(exclude))) is not None:
            return count
        return await self._fanout.publish_patiently(key, message, _pid(exclude))

    def _hold(self, group: Group, message: object, exclude: Pid | None) -> int | None:
        """If a transaction holds the message back until its commit, returns the number of members that there are now."""
        gate, key = OUTPUT_GATE.get(), self._key(group)
        if gate is None or not gate.holds(group, self._fanout.publish, (key, message, exclude), {}):
            return None
        return self._fanout.audience(key, exclude)

    @overload
    def subscribe(
        self, topic: Topic[T], *, metadata: object = None, backlog: int = BACKLOG
    ) -> Subscriber[T]: ...
    @overload
    def subscribe(
        self,
        topic: Topic[T],
        server: Ref[S],
        method: Callable[[S, T], object],
        *,
        metadata: object = None,
        backlog: int = BACKLOG,
    ) -> None: ...
    def subscribe(
        self,
        topic: Topic[T],
        server: Ref[S] | None = None,
        method: Callable[[S, T], object] | None = None,
        *,
        metadata: object = None,
        backlog: int = BACKLOG,
    ) -> Subscriber[T] | None:
        """Like `join`, but typed. With a `server`, each message is cast to its `method`. Without, returns a `Subscriber`."""
        if server is None:
            join = partial(self.join, topic, metadata=metadata, backlog=backlog)
            return Subscriber(self._node, join, self._replicator.spread)
        name, pid = method_name(method), local_cell(self._kernel, server).pid
        self.join(topic, pid, metadata=metadata, backlog=backlog)
        self._fanout.cast_to(self._key(topic), pid, name)
        return None

    @overload
    async def multi_call(
        self,
        group: Group,
        method: Callable[[Any, *Ts], Coroutine[Any, Any, R]],
        /,
        *args: *Ts,
        timeout_s: float | None = 5.0,
    ) -> "quorate.Results[Pid, R]": ...
    @overload
    async def multi_call(
        self, group: Group, method: Callable[[Any, *Ts], R], /, *args: *Ts, timeout_s: float | None = 5.0
    ) -> "quorate.Results[Pid, R]": ...
    async def multi_call(
        self, group: Group, method: Callable[[Any, *Ts], Any], /, *args: *Ts, timeout_s: float | None = 5.0
    ) -> "quorate.Results[Pid, Any]":
        """Call a method of all members concurrently. Returns what each has answered within `timeout_s` seconds, or why not."""
        from quorate.core import Results, call_all

        name = method_name(method)
        self._kernel.call_types.calling(method)
        if (gate := OUTPUT_GATE.get()) is not None:
            args, _ = gate.calling(group, method, args, {})
        if not self._replicator.refreshed:
            await self._replicator.refresh()
        pids = [row.pid for row in self._rows(self._key(group))]
        return await call_all(
            Results[Pid, Any](),
            self._kernel,
            pids,
            lambda pid: self._kernel.ask(pid, name, args, {}, None),
            timeout_s,
            at_once=SLICE,
        )

    # Picking one

    def pick(self, group: Group, *, by: object = None) -> Ref[Any] | None:
        """One member, or None if there is none: a random one, or that for the key `by`.

        Nodes that see the same members pick the same one for a key. A key moves only to a member that joins, or from one that
        leaves (rendezvous hashing). The cost grows with the number of members.
        """
        key = self._key(group)
        seed = (
            int(self._node.lowlevel.runtime.entropy.random() * _MASK)
            if by is None
            else hash64(encode_name(by))
        )
        best, picked = -1, None
        for rows in self._replicator.visible:
            if key not in rows.groups:
                continue
            salt = hash64(f"{seed} {rows.creation} {rows.node}")
            for serial, row in rows.groups[key].items():
                mixed = (salt + serial) * _ODD & _MASK
                score = (mixed ^ mixed >> 32) * _ODD & _MASK
                if score > best and not self._kernel.has_ended(row.pid):
                    best, picked = score, row.pid
        return None if picked is None else Ref(self._kernel, picked)

    async def pick_least_loaded(self, group: Group, *, timeout_s: float = PATIENCE_S) -> Ref[Any] | None:
        """The member with the fewest messages in its mailbox and in progress, or None if there is none.

        It asks each node that has members, and ignores those that do not answer in time. If none does, it picks a random
        member. A node with over 1,000 members compares that many.
        """
        from quorate.core import NodeResults, call_all

        if not self._replicator.refreshed:
            await self._replicator.refresh()
        key = self._key(group)
        sizes = {rows.node: len(rows.groups[key]) for rows in self._replicator.visible if key in rows.groups}
        answers = await call_all(
            NodeResults[Any](),
            self._kernel,
            list(sizes),
            lambda node: self._kernel.ask(node_itself(node), LOAD, (key,), {}, None),
            timeout_s,
            at_once=SLICE,
        )
        random = self._node.lowlevel.runtime.entropy.random
        offers = []
        for node, answer in answers.values.items():
            match answer:
                case [int(load), Pid() as pid, *_]:
                    # Among nodes with equal loads, each wins in proportion to its members.
                    offers.append((load, -(random() ** (1 / sizes[node])), pid))
        return Ref(self._kernel, min(offers)[2]) if offers else self.pick(group)

    # Internal

    def _key(self, group: Group) -> bytes:
        self._replicator.use()
        return encode_name(qualified(self._namespace, _term(group)))

    def _key_for(self, group: Group, message: object) -> bytes:
        if isinstance(group, Topic) and not group.accepts(message):
            raise TypeError(
                f"the topic {group.key!r} is for {group.kind}, not for {type(message)}; nothing was sent"
            )
        return self._key(group)

    def _own_row(self, key: bytes, pid: Pid) -> Row | None:
        row = self._replicator.own.groups.get(key, {}).get(pid.serial)
        return row if row is not None and row.pid == pid else None

    def _rows(self, key: bytes, *, local: bool = False) -> Iterator[Row]:
        for rows in [self._replicator.own] if local else self._replicator.visible:
            for row in rows.groups.get(key, {}).values():
                if not self._kernel.has_ended(row.pid):
                    yield row

    def _member(self, row: Row) -> GroupMember:
        return GroupMember(row.pid, self._replicator.metadata_of(row))


def _term(group: Group) -> object:
    return group.key if isinstance(group, Topic) else group


def _pid(process: Ref[Any] | Pid | None) -> Pid | None:
    return process.pid if isinstance(process, Ref) else process
