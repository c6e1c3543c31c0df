"""Delivers published messages: to each node with members of the group, directly or over the ring, and into their mailboxes.

The messages of one publisher to one group arrive in order, each at most once. No publisher waits for a member, and no queue grows without
bound: a message for which there is no room is dropped, and the members that missed it get `Missed` before their next one.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from itertools import islice
from typing import ClassVar, Literal

from quorate.core import (
    BackgroundTasks,
    Busy,
    Cell,
    DecodeError,
    Pid,
    ProcessNode,
    Request,
    TooLarge,
    WhenFull,
    node_itself,
)
from quorate.core.servers.screens import detached
from quorate.registry.description import NO_SINGLETON, description_of
from quorate.registry.records.keys import decode_name

from .group_machine import Row, Rows
from .replicator import Replicator

PUBLISH, LOAD = "groups.publish", "groups.load"  # the calls between nodes
QUEUE_LIMIT = 10_000  # messages to one group that wait to be put into the mailboxes of this node
QUEUE_LIMIT_BYTES = 64 * 1024 * 1024  # of those that have come from other nodes
SAMPLE = 1000  # members whose loads are compared on one node

WhenBehind = Literal["drop", "exit"]


@dataclass(frozen=True, slots=True)
class Missed:
    """The message to a member that has not got the last `count` messages to `group`, because it or its node was too slow."""

    _quorate_internal: ClassVar[bool] = True  # exempt from mailbox limits

    group: object
    count: int


@dataclass(slots=True, eq=False)
class Receiver:
    """A member on this node. If it has a `method`, messages are cast to that."""

    cell: Cell
    group: object
    backlog: int
    when_behind: WhenBehind
    method: str = ""
    copy: Callable[[object], object] | None = (
        None  # for an object, whose state must share nothing with others
    )
    next_number: int = 0  # of the group's messages on this node: the next one that is for this member
    missed: int = 0
    left: bool = False

    def deliver(self, message: object) -> None:
        cell = self.cell
        if cell.waiting() >= self.backlog:
            self.missed += 1
            if self.when_behind == "exit":
                cell.begin_exit("mailbox_full")
            return
        if self.missed:
            cell.accept(Missed(self.group, self.missed))
            self.missed = 0
        if self.copy is not None:
            message = self.copy(message)
        try:
            cell.accept(Request(self.method, (message,), {}, None) if self.method else message)
        except Busy:
            self.missed += 1

    def load(self) -> int:
        """The messages in its mailbox, and the one in progress."""
        return self.cell.waiting() + (self.cell.last_message() is not None)


@dataclass(slots=True, eq=False)
class _LocalGroup:
    by_serial: dict[int, Receiver] = field(default_factory=dict)
    receivers: tuple[Receiver, ...] = ()  # the same; empty if outdated
    # Each message with its number, its size and the serial of an excluded member. Dropped messages leave gaps in the numbers.
    queue: deque[tuple[object, int, int, int]] = field(default_factory=deque)
    next_number: int = 0
    size_bytes: int = 0
    has_objects: bool = False  # has ever had, among its members

    def all(self) -> tuple[Receiver, ...]:
        self.receivers = self.receivers or tuple(self.by_serial.values())
        return self.receivers


class Fanout:
    """Sends what this node publishes, and fills the mailboxes of its own members. Each node has one."""

    def __init__(self, node: ProcessNode, replicator: Replicator, tasks: BackgroundTasks) -> None:
        self._kernel = node.lowlevel.kernel
        self._entropy = node.lowlevel.runtime.entropy
        self._replicator = replicator
        self._tasks = tasks
        self._groups: dict[bytes, _LocalGroup] = {}
        self._unreported: dict[str, Counter[bytes]] = {}  # dropped messages, by node and group
        replicator.group_listeners.append(self)
        replicator.far.published = self._arrived
        self._kernel.services[PUBLISH] = self._serve_publish
        self._kernel.services[LOAD] = self._serve_load

    def add(self, key: bytes, receiver: Receiver) -> None:
        """Deliver to this member from now on, until its row is removed. If it has joined before, its options are replaced."""
        group = self._groups.get(key) or self._groups.setdefault(key, _LocalGroup())
        receiver.next_number = group.next_number
        if description_of(type(getattr(receiver.cell, "server", None))) is not NO_SINGLETON:
            receiver.copy, group.has_objects = partial(detached, self._kernel), True
        if (known := group.by_serial.setdefault(receiver.cell.pid.serial, receiver)) is not receiver:
            known.backlog, known.when_behind = receiver.backlog, receiver.when_behind
            known.method = receiver.method or known.method
        group.receivers = ()

    def method_of(self, key: bytes, member: Pid) -> str:
        """The method to which a member's messages are cast, or ""."""
        receiver = self._groups[key].by_serial.get(member.serial) if key in self._groups else None
        return "" if receiver is None else receiver.method

    def publish(self, key: bytes, message: object, exclude: Pid | None) -> int:
        """See `Groups.publish`."""
        count = 0
        for rows, send in self._senders(key, message, exclude):
            if (sent := send()) is None:
                self._drop(rows, key)
            count += sent or 0
        return count

    async def publish_patiently(self, key: bytes, message: object, exclude: Pid | None) -> int:
        """See `Groups.publish_patiently`."""
        count, full = 0, []
        for rows, send in self._senders(key, message, exclude):
            if (sent := send()) is None:
                full.append((rows, send))
            count += sent or 0
        for rows, send in full:
            while (sent := send()) is None:
                await self._replicator.await_room(rows.node, rows.creation)
            count += sent
        await asyncio.sleep(0)
        return count

    def audience(self, key: bytes, exclude: Pid | None) -> int:
        """The number of members to which `publish` would send."""
        count = 0
        for rows in self._replicator.visible:
            count += len(members := rows.groups.get(key, {}))
            if exclude is not None and (exclude.node, exclude.creation) == (rows.node, rows.creation):
                count -= exclude.serial in members
        return count

    def _senders(
        self, key: bytes, message: object, exclude: Pid | None
    ) -> list[tuple[Rows, Callable[[], int | None]]]:
        """For each node with members, a function that sends the message, and returns to how many; None if there is no room."""
        own = self._replicator.own
        origins = [rows for rows in self._replicator.visible if key in rows.groups]
        data = self._kernel.codec.encode(message) if origins and origins != [own] else b""

        if (
            key in self._groups and self._groups[key].has_objects
        ):  # the delivery may come after the publisher has changed it
            message = detached(self._kernel, message)

        def send(rows: Rows) -> int | None:
            here = exclude is not None and (exclude.node, exclude.creation) == (rows.node, rows.creation)
            serial = exclude.serial if exclude is not None and here else 0
            members = rows.groups.get(key, {})
            count = len(members) - (serial in members)
            if not count:
                return 0
            if rows is own:
                return count if self._queue(key, message, 0, serial) else None
            try:
                return count if self._send(rows, key, data, serial) else None
            except TooLarge:  # for this link; other nodes may have got it
                self._drop(rows, key, "it is too large for the link")
                return 0

        return [(rows, partial(send, rows)) for rows in origins]

    def _send(self, to: Rows, key: bytes, data: bytes, exclude: int) -> bool:
        """Send a message (b"": none), and the number of dropped ones before it. Returns False if there is no room."""
        unreported = self._unreported.get(to.node)
        fields = key, data, exclude, unreported[key] if unreported else 0
        if self._replicator.is_far(to.node):
            if not self._replicator.far.publish(to.node, to.creation, *fields):
                return False
        else:
            try:
                request = Request(PUBLISH, fields, {}, None)
                self._kernel.remote.request(node_itself(to.node), request, WhenFull.REFUSE)
            except Busy:
                return False
        if unreported:
            unreported.pop(key, None)
        return True

    def _drop(self, to: Rows, key: bytes, why: str = "too many wait for them") -> None:
        """The members on a node miss a message."""
        if to is self._replicator.own:
            self._groups[key].next_number += 1
        else:
            if to.node not in self._unreported:
                self._unreported[to.node] = Counter()
                self._tasks.start(self._report_drops(to))
            self._unreported[to.node][key] += 1
        self._kernel.limited_log.warning(
            "the members of the group %r on %s miss a published message, because %.1000s",
            decode_name(key),
            to.node,
            why,
        )

    async def _report_drops(self, to: Rows) -> None:
        """Tell a node of dropped messages as soon as there is room, so that members that join later are not told of them."""
        unreported = self._unreported[to.node]
        while unreported and to in self._replicator.visible:
            await self._replicator.await_room(to.node, to.creation)
            for key in list(islice(unreported, 100)):
                self._send(to, key, b"", 0)
        del self._unreported[to.node]

    def _serve_publish(self, request: Request) -> None:
        match request.args:
            case (bytes(key), bytes(data), int(exclude), int(dropped), *_):
                self._arrived(key, data, exclude, dropped)

    def _arrived(self, key: bytes, data: bytes, exclude: int, dropped: int) -> None:
        if key in self._groups:
            self._groups[key].next_number += max(0, dropped)
            try:
                if data and not self._queue(key, self._kernel.codec.decode(data), len(data), exclude):
                    self._drop(self._replicator.own, key)
            except DecodeError as error:
                self._drop(self._replicator.own, key, f"it cannot be decoded: {error}")

    def _queue(self, key: bytes, message: object, size_bytes: int, exclude: int) -> bool:
        group = self._groups[key]
        if len(group.queue) >= QUEUE_LIMIT or group.size_bytes >= QUEUE_LIMIT_BYTES:
            return False
        group.queue.append((message, group.next_number, size_bytes, exclude))
        group.next_number += 1
        group.size_bytes += size_bytes
        if len(group.queue) == 1:
            self._kernel.in_slices(self._deliver(group))
        return True

    def _deliver(self, group: _LocalGroup) -> Iterator[None]:
        while group.queue:
            message, number, size_bytes, exclude = group.queue[0]
            for receiver in group.all():
                # Only for those that were members when it was published, and still are.
                if receiver.next_number <= number and not receiver.left:
                    receiver.missed += number - receiver.next_number
                    receiver.next_number = number + 1
                    if receiver.cell.pid.serial != exclude:
                        receiver.deliver(message)
                yield
            group.queue.popleft()
            group.size_bytes -= size_bytes

    def _serve_load(self, request: Request) -> None:
        """Reply with the lowest load among the members on this node, and a member that has it. None if there are none."""
        group = self._groups.get(request.args[0])
        receivers = () if group is None else group.all()
        start = int(self._entropy.random() * len(receivers))  # so that idle members are picked equally often
        sample = receivers[start : start + SAMPLE]
        sample += receivers[: min(start, SAMPLE - len(sample))]
        living = [one for one in sample if not self._kernel.has_ended(one.cell.pid)]
        best = min(living, key=Receiver.load, default=None)
        request.reply(None if best is None else [best.load(), best.cell.pid])

    # See `Listener`

    def rows_changed(self, origin: Rows, rows: Sequence[Row]) -> None:
        for row in rows if origin is self._replicator.own else ():
            if row.pid.serial not in origin.groups.get(row.key, ()):
                group = self._groups[row.key]
                group.by_serial.pop(row.pid.serial).left = True
                group.receivers = ()
                if not group.by_serial:
                    del self._groups[row.key]

    def visibility_changed(self, origin: Rows) -> None:
        pass
