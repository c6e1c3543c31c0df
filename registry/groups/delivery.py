"""Delivers published messages: one signal to each node with members of the group, and from there to their mailboxes.

The messages of one publisher to one group arrive in order, each at most once. No publisher waits for a member, and no queue grows without
bound: a message for which there is no room is dropped, and the members that missed it get `Missed` before their next one.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import ClassVar, Literal

from quorate.core import Busy, Cell, DecodeError, Pid, ProcessNode, Request, WhenFull, node_itself
from quorate.registry.records.keys import decode_name

from .group_machine import Row, Rows
from .replicator import Replicator

PUBLISH, LOAD = "groups.publish", "groups.load"  # the calls between nodes
QUEUE_LIMIT = 10_000  # messages to one group that wait to be put into the mailboxes of this node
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
    receivers: tuple[Receiver, ...] = ()  # the same, shared by the queued messages; empty if outdated
    # Each message with its receivers, the serial of an excluded one, and how many messages before it were dropped.
    queue: deque[tuple[object, tuple[Receiver, ...], int, int]] = field(default_factory=deque)
    dropped: int = 0

    def all(self) -> tuple[Receiver, ...]:
        self.receivers = self.receivers or tuple(self.by_serial.values())
        return self.receivers


class Delivery:
    """See the module. Each node has one."""

    def __init__(self, node: ProcessNode, replicator: Replicator) -> None:
        self._kernel = node.kernel
        self._entropy = node.runtime.entropy
        self._replicator = replicator
        self._groups: dict[bytes, _LocalGroup] = {}
        self._unsent: dict[
            Rows, dict[bytes, int]
        ] = {}  # by node and group: dropped since the last one was sent
        replicator.listeners.append(self)
        self._kernel.services[PUBLISH] = self._serve_publish
        self._kernel.services[LOAD] = self._serve_load

    def add(self, key: bytes, receiver: Receiver) -> None:
        """Deliver to this member from now on, until its row is removed. If it has joined before, its options are replaced."""
        group = self._groups.get(key) or self._groups.setdefault(key, _LocalGroup())
        known = group.by_serial.setdefault(receiver.cell.pid.serial, receiver)
        known.backlog, known.when_behind, known.method = (
            receiver.backlog,
            receiver.when_behind,
            receiver.method,
        )
        group.receivers = ()

    def publish(self, key: bytes, message: object, exclude: Pid | None) -> int:
        """See `Groups.publish`."""
        count = 0
        for rows, send in self._senders(key, message, exclude):
            sent = send()
            if sent is None:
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
                await self._kernel.remote.drained(Pid(rows.node, rows.creation, 0))  # for this node, one turn
            count += sent
        await asyncio.sleep(0)
        return count

    def _senders(
        self, key: bytes, message: object, exclude: Pid | None
    ) -> list[tuple[Rows, Callable[[], int | None]]]:
        """For each node with members, a function that sends the message, and returns to how many; None if there is no room."""
        own = self._replicator.own
        origins = [rows for rows in self._replicator.visible if key in rows.groups]
        data = self._kernel.codec.encode(message) if origins and origins != [own] else b""

        def send(rows: Rows) -> int | None:
            here = exclude is not None and (exclude.node, exclude.creation) == (rows.node, rows.creation)
            serial = exclude.serial if exclude is not None and here else 0
            members = rows.groups.get(key, {})
            count = len(members) - (serial in members)
            if not count:
                return 0
            sent = self._queue(key, message, serial) if rows is own else self._send(rows, key, data, serial)
            return count if sent else None

        return [(rows, partial(send, rows)) for rows in origins]

    def _send(self, to: Rows, key: bytes, data: bytes, exclude: int) -> bool:
        unsent = self._unsent.get(to, {})
        request = Request(PUBLISH, (key, data, exclude, unsent.get(key, 0)), {}, None)
        try:
            self._kernel.remote.request(node_itself(to.node), request, WhenFull.REFUSE)
        except Busy:
            return False
        unsent.pop(key, None)
        return True

    def _drop(self, to: Rows, key: bytes) -> None:
        """There was no room for a message to the members on this node."""
        if to is self._replicator.own:
            self._groups[key].dropped += 1
        else:
            unsent = self._unsent.setdefault(to, {})
            unsent[key] = unsent.get(key, 0) + 1
        self._kernel.limited_log.warning(
            "the members of the group %r on %s miss a published message, because too many wait for them",
            decode_name(key),
            to.node,
        )

    def _serve_publish(self, request: Request) -> None:
        match request.args:
            case (bytes(key), bytes(data), int(exclude), int(dropped), *_) if key in self._groups:
                self._groups[key].dropped += dropped
                try:
                    if not self._queue(key, self._kernel.codec.decode(data), exclude):
                        self._drop(self._replicator.own, key)
                except DecodeError as error:
                    self._groups[key].dropped += 1
                    self._kernel.limited_log.warning(
                        "a published message was dropped because it cannot be decoded: %.1000s", error
                    )

    def _queue(self, key: bytes, message: object, exclude: int) -> bool:
        group = self._groups[key]
        if len(group.queue) >= QUEUE_LIMIT:
            return False
        group.queue.append((message, group.all(), exclude, group.dropped))
        group.dropped = 0
        if len(group.queue) == 1:
            self._kernel.in_slices(self._deliver(group))
        return True

    def _deliver(self, group: _LocalGroup) -> Iterator[None]:
        while group.queue:
            message, receivers, exclude, dropped = group.queue[0]
            for receiver in receivers:
                receiver.missed += dropped
                if not receiver.left and receiver.cell.pid.serial != exclude:
                    receiver.deliver(message)
                yield
            group.queue.popleft()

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
        if origin is self._replicator.own:
            for row in rows:
                if not row.generation and not origin.has(row):
                    self._remove(row)
        elif unsent := self._unsent.get(origin):
            for row in rows:
                if row.key not in origin.groups:
                    unsent.pop(row.key, None)

    def visibility_changed(self, origin: Rows) -> None:
        self._unsent.pop(origin, None)

    def _remove(self, row: Row) -> None:
        group = self._groups[row.key]
        group.by_serial.pop(row.pid.serial).left = True
        group.receivers = ()
        if not group.by_serial:
            del self._groups[row.key]
