"""Groups of processes across the cluster, with publish and subscribe. Like Erlang's `pg`.

    node.groups.join("room/7", ref, metadata="ada")
    node.groups.publish("room/7", "hello")
    node.groups.members("room/7")

A node sees the members on its own node immediately, and those on each node that it can reach a moment later. Both sides of
a partition go on, each with its own members. A group exists while it has members.
"""

from collections.abc import Callable, Coroutine, Iterable
from contextlib import suppress
from copy import copy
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
from quorate.registry.records.keys import (
    NAMES,
    decode_name,
    encode_name,
    encode_prefix,
    qualified,
    unqualified,
)

from .fanout import LOAD, Fanout, Receiver, WhenBehind
from .group_machine import Row
from .listing import is_listed, listed
from .members import Group, GroupMember, GroupMembers, MemberReader
from .picking import pick_any, pick_by
from .replicator import PATIENCE_S, Replicator
from .ties import Ties
from .topic import GroupName, Subscriber, Topic
from .watches import GroupChanges, GroupWatches

M = TypeVar("M")
R = TypeVar("R")
S = TypeVar("S", bound=GenServer)
T = TypeVar("T")
Ts = TypeVarTuple("Ts")
Untyped = Topic[Any] | GroupName  # as to its members
AnyGroup = Group[Any, Any] | Untyped

BACKLOG = 10_000
SLICE = 100  # calls that `multi_call` begins in one turn of the loop
NAMES_SLICE = 1000  # names decoded in one turn of the loop


class Groups:
    """The groups of a cluster, as one node sees them. A group's name is a `Group`, a `Topic`, or any term that can be a name.

    `Missed` does not count messages that are lost with a link, or dropped by a stricter `MailboxLimit`. A watch may not
    report quick changes, or a short network partition. Two clients do not see each other's processes.
    """

    def __init__(self, node: ProcessNode, replicator: Replicator, tasks: BackgroundTasks) -> None:
        self._node = node
        self._kernel = node.lowlevel.kernel
        self._replicator = replicator
        self._fanout = Fanout(node, replicator, tasks)
        self._ties = Ties(self._kernel, replicator, self._fanout)
        self._watches = GroupWatches(self._kernel, replicator, tasks)
        self._namespace = ""
        self._reader = MemberReader(self._kernel, replicator.metadata_of, "")

    def in_namespace(self, namespace: str) -> Self:
        """For `Node.namespace`."""
        groups = copy(self)
        groups._namespace = namespace
        groups._reader = MemberReader(self._kernel, self._replicator.metadata_of, namespace)
        return groups

    def close(self) -> None:
        """For the node: end all watches."""
        self._watches.watchers.close()

    # Membership

    def join(
        self,
        group: AnyGroup,
        process: "Ref[Any] | Pid | quorate.Claim",
        *,
        metadata: object = None,
        backlog: int = BACKLOG,
        when_behind: WhenBehind = "drop",
    ) -> None:
        """Add a process of this node to a group, until it leaves or exits. Joining again replaces these three options.

        A `Claim` in place of the process *ties* the membership to it, until `leave`. The process is then a member only while it
        owns the name: also after it has regained it, and not at all if the claim has ended for good. It has one name in a group.

        Published messages go into its mailbox, unless `backlog` messages wait there. Then, with `when_behind="drop"`, they are
        dropped, and the process gets `Missed` before the next one. With `"exit"`, it exits with the reason "mailbox_full".

        Raises `NotLocal` (not a live process of this node), `EncodeError`, `TooLarge` (over 16 KiB of metadata), `ConfigError`,
        and `TypeError` if the metadata is not of the `Group`'s type.
        """
        self._join(group, process, metadata, backlog, when_behind, "")

    def _join(
        self,
        group: AnyGroup,
        process: "Ref[Any] | Pid | quorate.Claim",
        metadata: object,
        backlog: int,
        when_behind: WhenBehind,
        method: str,
    ) -> None:
        if backlog < 1:
            raise ConfigError(f"backlog must be 1 or more, not {backlog}")
        if when_behind not in ("drop", "exit"):
            raise ConfigError(f"when_behind must be one of {get_args(WhenBehind)}, not {when_behind!r:.100}")
        is_typed = isinstance(group, Group)
        if isinstance(group, Group):
            group.check(metadata)
            self._kernel.exports.infer_hint(group.metadata)
        term = group if type(group) is str else _term(group)
        key = self._key_of(term)
        data = b"" if metadata is None else self._replicator.encode_metadata(metadata, is_declared=is_typed)
        claim = None
        if not isinstance(process, Ref) and isinstance(process, quorate.Claim):
            claim, process = process, process.pid
            if not claim.key.startswith(NAMES + self._reader.prefix):
                raise ConfigError(
                    f"the name {claim.name!r} is not in the namespace {self._namespace!r}; register it with that registry"
                )
            if self._has_exited_here(process):  # a replacement may come right after `register`
                return
        cell = local_cell(self._kernel, process)
        receiver = Receiver(cell, term, backlog, when_behind, method)
        if (
            claim is None
            and cell.pid.serial in self._ties.by_serial
            and (tie := self._ties.find(key, cell.pid))
        ):
            claim = tie.claim
        if claim is not None:
            self._ties.join(key, claim, receiver, data)
            return
        self._fanout.add(key, receiver)
        row = self._replicator.own_row(key, cell.pid)
        if row is None:
            self._replicator.add(key, cell.pid, data)
        elif row.metadata != data:
            self._replicator.update(row, metadata=data)

    def leave(self, group: AnyGroup, process: "Ref[Any] | Pid | quorate.Claim") -> bool:
        """Remove a process of this node from a group. Returns False if it was not a member. Raises `NotLocal`.

        A tied member does not return after that. With a `Claim`, only a membership that is tied to its name ends.
        """
        pid = process if isinstance(process, Pid) else process.pid
        if not self._has_exited_here(pid):
            local_cell(self._kernel, pid if isinstance(process, quorate.Claim) else process)
        key = self._key(group)
        tie = self._ties.find(key, pid)
        if isinstance(process, quorate.Claim) and (tie is None or tie.claim.key != process.key):
            return False
        if tie is not None:
            self._ties.remove(tie)
        row = self._replicator.own_row(key, pid)
        if row is not None:
            self._replicator.remove(row)
        return row is not None

    @overload
    def members(self, group: Group[S, M], *, local: bool = False) -> GroupMembers[S, M]: ...
    @overload
    def members(self, group: Untyped, *, local: bool = False) -> GroupMembers[Any, object]: ...
    def members(self, group: AnyGroup, *, local: bool = False) -> GroupMembers[Any, Any]:
        """The members, sorted by node. Never one that is known to be dead, and for each name only that of the latest claim.

        With `local`, only those of this node, and the list is always `complete`.
        """
        key, replicator = self._key(group), self._replicator
        rows: Iterable[Row]
        if local:
            rows = filter(self._is_listed, replicator.own.groups.get(key, {}).values())
        else:
            rows = listed(replicator.visible, key, self._kernel.has_ended)
        members: GroupMembers[Any, Any] = GroupMembers(map(self._reader.member, rows))
        members.complete = local or replicator.is_complete()
        return members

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

    @overload
    def watch(self, group: Group[S, M], *, completeness: bool = False) -> GroupChanges[GroupMember[S, M]]: ...
    @overload
    def watch(
        self, group: Untyped, *, completeness: bool = False
    ) -> GroupChanges[GroupMember[Any, object]]: ...
    def watch(self, group: AnyGroup, *, completeness: bool = False) -> GroupChanges[GroupMember[Any, Any]]:
        """The present members, and then each one that joins, leaves or gets other metadata. See `Changes`.

        Tied members are reported by name, so `before` and `now` may be different processes. The members on a node leave when the
        link to it is lost, and join again when it is back.

        With `completeness`, a change without `before` and `now` says that the watch's attribute `complete` has changed.
        """
        return GroupChanges(self._watches, self._key(group), self._reader.member, completeness)

    async def sync(self, *, timeout_s: float | None = 5.0) -> list[str]:
        """Wait until this node sees all joins, leaves and available names that other nodes had before the call.

        Returns the nodes that could not be reached, or did not answer in time.
        """
        return await self._replicator.sync(timeout_s)

    # Messages

    def publish(
        self,
        group: Topic[T] | Group[Any, Any] | GroupName,
        message: T,
        *,
        exclude: Ref[Any] | Pid | None = None,
    ) -> int:
        """Send a message to all members but `exclude`, without waiting. Returns the number of members that it was sent to.

        Each gets it at most once, after the earlier messages of the same sender to this group. Members on a node whose send
        queue is full miss it. Raises `EncodeError` and `TooLarge` if there are members on other nodes, and `TypeError` if the
        message is not of the topic's kind; then nothing was sent.

        A tied member gets messages, and counts, until its own node knows that its claim has ended.
        """
        key = self._key_for(group, message)
        if OUTPUT_GATE.get() is not None and (count := self._hold(group, message, _pid(exclude))) is not None:
            return count
        return self._fanout.publish(key, message, _pid(exclude))

    async def publish_patiently(
        self,
        group: Topic[T] | Group[Any, Any] | GroupName,
        message: T,
        *,
        exclude: Ref[Any] | Pid | None = None,
    ) -> int:
        """Like `publish`, but wait for room in the send queues, and let other tasks run. It does not wait for slow members."""
        key = self._key_for(group, message)
        if OUTPUT_GATE.get() is not None and (count := self._hold(group, message, _pid(exclude))) is not None:
            return count
        return await self._fanout.publish_patiently(key, message, _pid(exclude))

    def _hold(self, group: AnyGroup, message: object, exclude: Pid | None) -> int | None:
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
        self._join(topic, server, metadata, backlog, "drop", method_name(method))
        return None

    @overload
    async def multi_call(
        self,
        group: AnyGroup,
        method: Callable[[Any, *Ts], Coroutine[Any, Any, R]],
        /,
        *args: *Ts,
        timeout_s: float | None = 5.0,
    ) -> "quorate.Results[Pid, R]": ...
    @overload
    async def multi_call(
        self, group: AnyGroup, method: Callable[[Any, *Ts], R], /, *args: *Ts, timeout_s: float | None = 5.0
    ) -> "quorate.Results[Pid, R]": ...
    async def multi_call(
        self, group: AnyGroup, method: Callable[[Any, *Ts], Any], /, *args: *Ts, timeout_s: float | None = 5.0
    ) -> "quorate.Results[Pid, Any]":
        """Call a method of all members concurrently. Returns what each has answered within `timeout_s` seconds, or why not."""
        from quorate.core import Results, call_all

        name = method_name(method)
        self._kernel.call_types.calling(method)
        if (gate := OUTPUT_GATE.get()) is not None:
            args, _ = gate.calling(group, method, args, {})
        if not self._replicator.refreshed:
            await self._replicator.refresh()
        pids = [row.pid for row in listed(self._replicator.visible, self._key(group), self._kernel.has_ended)]
        return await call_all(
            Results[Pid, Any](),
            self._kernel,
            pids,
            lambda pid: self._kernel.ask(pid, name, args, {}, None),
            timeout_s,
            at_once=SLICE,
        )

    # Picking one

    @overload
    def pick(self, group: Group[S, Any], *, by: object = None) -> Ref[S] | None: ...
    @overload
    def pick(self, group: Untyped, *, by: object = None) -> Ref[Any] | None: ...
    def pick(self, group: AnyGroup, *, by: object = None) -> Ref[Any] | None:
        """One member, or None if there is none: a random one, or that for the key `by`.

        Nodes that see the same members pick the same one for a key. A key moves only to a member that joins, or from one that
        leaves (rendezvous hashing).
        """
        key, visible = self._key(group), self._replicator.visible
        if by is None:
            row = pick_any(visible, key, self._node.lowlevel.runtime.entropy.random, self._is_listed)
        else:
            row = pick_by(visible, key, hash64(encode_name(by)), self._is_listed)
        return None if row is None else Ref(self._kernel, row.pid)

    @overload
    async def pick_least_loaded(
        self, group: Group[S, Any], *, timeout_s: float = PATIENCE_S
    ) -> Ref[S] | None: ...
    @overload
    async def pick_least_loaded(
        self, group: Untyped, *, timeout_s: float = PATIENCE_S
    ) -> Ref[Any] | None: ...
    async def pick_least_loaded(self, group: AnyGroup, *, timeout_s: float = PATIENCE_S) -> Ref[Any] | None:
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
                case [int(load), Pid() as pid, *_] if not self._is_superseded(key, pid):
                    # Among nodes with equal loads, each wins in proportion to its members.
                    offers.append((load, -(random() ** (1 / sizes[node])), pid))
        return Ref(self._kernel, min(offers)[2]) if offers else self.pick(group)

    # Internal

    def _key(self, group: AnyGroup) -> bytes:
        if type(group) is Group:
            self._kernel.exports.infer_hint(group.metadata)
        return self._key_of(group if type(group) is str else _term(group))

    def _key_of(self, term: object) -> bytes:
        self._replicator.use()
        return encode_name(qualified(self._namespace, term) if self._namespace else term)

    def _key_for(self, group: AnyGroup, message: object) -> bytes:
        if isinstance(group, Topic) and not group.accepts(message):
            raise TypeError(
                f"the topic {group.key!r} is for {group.kind}, not for {type(message)}; nothing was sent"
            )
        return self._key(group)

    def _has_exited_here(self, pid: Pid) -> bool:
        return pid.node == self._node.name and self._kernel.has_ended(pid)

    def _is_listed(self, row: Row) -> bool:
        return is_listed(self._replicator.visible, row, self._kernel.has_ended)

    def _is_superseded(self, key: bytes, pid: Pid) -> bool:
        return any(
            (row := rows.groups.get(key, {}).get(pid.serial)) and row.pid == pid and not self._is_listed(row)
            for rows in self._replicator.visible
            if rows.node == pid.node
        )


def _term(group: AnyGroup) -> object:
    return group.key if isinstance(group, (Topic, Group)) else group


def _pid(process: Ref[Any] | Pid | None) -> Pid | None:
    return process.pid if isinstance(process, Ref) else process
