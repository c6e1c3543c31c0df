"""Keeps this node's rows, and copies of the rows of other nodes: the shell around `group_machine.py`.

For each peer, a task calls it with the cursor of its copy. The peer replies with the next pages as soon as it has some. So one
reply is under way at a time, a slow node delays no other, and the pending call keeps the link open.

A node that has used groups or available names follows all members of the cluster, and all nodes that it is linked with. Any
other member follows only the nodes that follow it. If no node uses them, nothing is sent.

A copy is visible from when it has all rows that were there when the link was made, until the link is lost. Then it is kept for
`KEEP_S`, for a quick return.
"""

import asyncio
import math
from bisect import insort
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from operator import attrgetter
from typing import Any, Protocol

from quorate.consensus import Event, KeyValue, Store, StoreError, StoreStopped, Watch
from quorate.core import (
    BackgroundTasks,
    Backlog,
    Busy,
    DecodeError,
    NodeLost,
    NodeUp,
    Pid,
    ProcessNode,
    QuorateError,
    Request,
    ResultLost,
    TooLarge,
    node_itself,
    sleep,
    timeout,
)
from quorate.core.goals import reachable
from quorate.registry.records.keys import MEMBERS
from quorate.registry.records.members import member_key

from .group_machine import Copy, Cursor, OwnRows, Page, Row, RowId, Rows, decode_page, encode_page

CHANGES, CURSOR = "groups.changes", "groups.cursor"  # the calls between nodes
RETRY_S = 0.5  # before a peer is called again after a failure
PAUSE_S = 0.05  # before a peer is called again that had no news, or whose send queue was full
PAGES = 32  # in one reply: about 1 MiB
KEEP_S = 120.0  # for the rows of a node that cannot be reached
PATIENCE_S = 0.5  # of `refresh`
JOIN_S = 2.0  # for other nodes to confirm that they see a subscriber
SLICE = 500  # rows removed in one turn of the loop
METADATA_LIMIT_BYTES = 16 * 1024


class Listener(Protocol):
    """Is notified when the visible rows change."""

    def rows_changed(self, origin: Rows, rows: Sequence[Row]) -> None:
        """These rows were added, changed or removed. `origin` has their present state."""
        ...

    def visibility_changed(self, origin: Rows) -> None:
        """All rows of this node have become visible, or hidden."""
        ...


@dataclass(slots=True, eq=False)
class _Peer:
    name: str
    copy: Copy | None = None
    visible: bool = False
    goal: Cursor | None = None  # from which on the copy has all rows
    complete: Cursor | None = None  # of the last complete page
    seen_at: float = 0.0  # when it was last visible
    failures: int = 0  # of calls, in all
    late: bool = False  # it has not answered a barrier in time, nor since
    has_seen: Cursor | None = None  # of this node's rows, as its last call has shown
    silent: bool = False  # it has not confirmed a change in time, nor called since
    heard: asyncio.Event = field(default_factory=asyncio.Event)  # for `spread`
    barrier: "asyncio.Future[bool] | None" = None  # the next one, which has not been sent
    sent_barrier: "asyncio.Future[bool] | None" = None
    wake: asyncio.Event = field(default_factory=asyncio.Event)  # there is a reason to call it again now
    progress: asyncio.Event = field(default_factory=asyncio.Event)  # a call has ended


class Replicator:
    """The rows that one node sees.

    `listed`: whether this node is a member, and not a client or a hidden node. `contacts` are the nodes through which it finds its cluster.
    """

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        tasks: BackgroundTasks,
        *,
        listed: bool,
        contacts: Sequence[str],
    ) -> None:
        self.own = OwnRows(node.name, node.creation)
        self.visible: list[Rows] = [self.own]  # sorted by node
        self.group_listeners: list[Listener] = []
        self.name_listeners: list[Listener] = []
        self.refreshed = False  # at least once
        self._node = node
        self._kernel = node.kernel
        self._clock = node.runtime.clock
        self._store = store
        self._tasks = tasks
        self._listed = listed
        self._contacts = contacts
        self._knows_members = False
        self._spread = False  # at least once
        self._closed = False
        self._peers: dict[str, _Peer] = {}
        self._processes: dict[int, dict[int, Row]] = {}  # their rows, by serial and id
        self._waiting: dict[str, tuple[Cursor, Request]] = {}  # calls of peers that are up to date
        self._answer_due = False
        self._backlog = Backlog(self._clock, SLICE)
        self._members: Watch | None = None  # set from the first use on
        self._links = node.on_nodes(self._link_changed)
        self._kernel.exit_hooks.append((self._processes, self._process_down))
        self._kernel.services[CHANGES] = self._serve_changes
        self._kernel.services[CURSOR] = lambda request: request.reply(list(self.own.cursor))

    def use(self) -> None:
        """Follow all other nodes from now on."""
        if self._members is None and not self._closed:
            self._members = self._store.watch(MEMBERS, self._members_changed)
            self._follow_members(self._store.peek_range(MEMBERS).value)
            for name in (*self._node.nodes(), *self._contacts):
                self._follow(name)

    def copies(self) -> list[Copy]:
        """All copies, also the hidden ones."""
        return [peer.copy for peer in self._peers.values() if peer.copy is not None]

    def close(self) -> None:
        self._links.cancel()
        if self._members is not None:
            self._members.cancel()
        self._closed = True
        self.visible[:] = [self.own]
        for cursor, request in self._waiting.values():  # the processes have exited
            request.reply([encode_page(self.own.page(cursor))])
        self._waiting.clear()
        for peer in self._peers.values():
            peer.heard.set()
            for barrier in (peer.barrier, peer.sent_barrier):
                if barrier is not None and not barrier.done():
                    barrier.set_result(False)

    # The rows of this node

    def encode_metadata(self, metadata: object) -> bytes:
        """Raises `EncodeError`, `TooLarge`."""
        data = b"" if metadata is None else self._kernel.codec.encode(metadata, "metadata", stored=True)
        if len(data) > METADATA_LIMIT_BYTES:
            raise TooLarge(
                f"metadata of {len(data)} bytes is over the limit of {METADATA_LIMIT_BYTES}; nothing was changed",
                size_bytes=len(data),
                limit_bytes=METADATA_LIMIT_BYTES,
            )
        return data

    def metadata_of(self, row: Row) -> object:
        """The decoded metadata, or a `DecodeError` if this node cannot decode it."""
        try:
            return self._kernel.codec.decode(row.metadata) if row.metadata else None
        except DecodeError as error:
            return error

    def add(self, key: bytes, pid: Pid, metadata: bytes, generation: int = 0) -> None:
        """Add a row for a live process of this node. It is removed when the process exits."""
        row = self.own.add(key, pid, metadata, generation)
        self._processes.setdefault(pid.serial, {})[row.id] = row
        self._own_changed(row)

    def update(
        self, row: Row, *, metadata: bytes | None = None, beats: tuple[RowId, ...] | None = None
    ) -> None:
        row = self._processes[row.pid.serial][row.id] = self.own.update(row, metadata=metadata, beats=beats)
        self._own_changed(row)

    def remove(self, row: Row) -> None:
        """Remove a row of this node, if it is still there."""
        rows = self._processes.get(row.pid.serial, {})
        if row.id in rows:
            self.own.remove(rows.pop(row.id))
            if not rows:
                del self._processes[row.pid.serial]
            self._own_changed(row)

    def _process_down(self, pid: Pid) -> None:
        self._backlog.add(self.remove, self._processes.get(pid.serial, {}).values())

    def _own_changed(self, row: Row) -> None:
        if self._waiting and not self._answer_due:  # all changes of this turn go in one page
            self._answer_due = True
            self._tasks.start(self._answer_waiting())
        for listener in self.name_listeners if row.generation else self.group_listeners:
            listener.rows_changed(self.own, (row,))

    def _report(self, origin: Rows, rows: Sequence[Row]) -> None:
        for listeners, are_names in ((self.group_listeners, False), (self.name_listeners, True)):
            if theirs := [row for row in rows if bool(row.generation) is are_names]:
                for listener in listeners:
                    listener.rows_changed(origin, theirs)

    # Serving other nodes

    def _serve_changes(self, request: Request) -> None:
        match request.args:
            case (str(name), [int(creation), int(revision), int(removals)], bool(wait), *_):
                cursor = Cursor(creation, revision, removals)
            case _:
                raise DecodeError("invalid request for the changes of groups")
        if self._listed or self._members is not None:
            self._follow(name)
        if (peer := self._peers.get(name)) is not None:
            peer.has_seen, peer.silent = (
                cursor if wait else Cursor(),
                False,
            )  # it waits only if its copy is visible
            peer.heard.set()
        if (earlier := self._waiting.pop(name, None)) is not None:  # its caller may still wait
            self._tasks.start(self._answer(earlier[0], [earlier[1]]))
        if wait and cursor == self.own.cursor and self._node.is_linked(name):
            self._waiting[name] = cursor, request
        else:
            self._tasks.start(self._answer(cursor, [request]))

    async def _answer_waiting(self) -> None:
        self._answer_due = False
        by_cursor: dict[Cursor, list[Request]] = {}
        for name, (cursor, request) in list(self._waiting.items()):
            if cursor != self.own.cursor:
                by_cursor.setdefault(cursor, []).append(request)
                del self._waiting[name]
        for cursor, requests in by_cursor.items():
            await self._answer(cursor, requests)

    async def _answer(self, cursor: Cursor, requests: list[Request]) -> None:
        """Reply with the pages after a cursor. One is made in each turn of the loop."""
        page = self.own.page(cursor)
        pages = [encode_page(page)]
        while not page.complete and len(pages) < PAGES:
            await asyncio.sleep(0)
            page = self.own.page(page.cursor)
            pages.append(encode_page(page))
        for request in requests:
            request.reply(pages)

    # Following other nodes

    def _members_changed(self, events: Sequence[Event]) -> None:
        self._follow_members(event.now for event in events if event.now is not None)

    def _follow_members(self, members: Iterable[KeyValue]) -> None:
        for member in members:
            self._follow(member.key[len(MEMBERS) :].decode(errors="replace"))

    def _link_changed(self, event: NodeUp | NodeLost) -> None:
        if isinstance(event, NodeLost):
            self._waiting.pop(event.node, None)
        elif self._members is not None or event.node in self._peers:
            self._follow(event.node)

    def _follow(self, name: str) -> None:
        if name in self._peers:
            self._peers[name].wake.set()
        elif name != self._node.name and not self._closed:
            self._peers[name] = peer = _Peer(name)
            self._tasks.start(self._copy_rows(peer))

    async def _copy_rows(self, peer: _Peer) -> None:
        """Keep the copy up to date, until the peer cannot be reached and is not expected back."""
        while True:
            peer.wake.clear()
            try:
                if not await self._copy_pages(peer):
                    await sleep(self._clock, PAUSE_S)
            except (Busy, ResultLost):  # a send queue is full, but the link works
                await sleep(self._clock, PAUSE_S)
            except QuorateError as error:
                peer.failures += 1
                self._set_visible(peer, False)
                peer.progress.set()
                peer.heard.set()
                if isinstance(error, DecodeError):  # the peer's own calls must not hasten the next one
                    self._kernel.limited_log.error("cannot read the groups of %s: %s", peer.name, error)
                    await sleep(self._clock, RETRY_S)
                if not await self._wait_to_retry(peer):
                    del self._peers[peer.name]
                    return

    async def _wait_to_retry(self, peer: _Peer) -> bool:
        """Wait until it makes sense to call a peer again after a failure. Returns False if it can be forgotten."""
        while not peer.wake.is_set():
            left_s = peer.seen_at + KEEP_S - self._clock.monotonic()
            if peer.copy is not None and (not peer.copy.size() or left_s <= 0):
                peer.copy = None
            expected = self._members is not None and self._is_present(peer)
            if peer.copy is None and not expected:
                return False
            with suppress(TimeoutError):
                async with timeout(self._clock, RETRY_S if expected else max(left_s, RETRY_S)):
                    await peer.wake.wait()
            if expected:
                break
        return True

    def _is_present(self, peer: _Peer) -> bool:
        return self._node.is_linked(peer.name) or self._store.peek(member_key(peer.name)).value is not None

    async def _copy_pages(self, peer: _Peer) -> bool:
        """Request the next pages, and apply them. Returns False if a visible copy has got nothing new."""
        if not self._node.is_linked(peer.name):
            self._set_visible(peer, False)
        cursor, wait = Cursor() if peer.copy is None else peer.copy.cursor, peer.visible
        pages = await self._call(peer, CHANGES, self._node.name, list(cursor), wait)
        if not isinstance(pages, list) or not pages:
            raise DecodeError("invalid pages of groups")
        for count, data in enumerate(pages):
            if count:
                await asyncio.sleep(0)
            await self._apply(peer, decode_page(peer.name, data))
        return peer.copy is None or peer.copy.cursor != cursor or peer.visible != wait

    async def _apply(self, peer: _Peer, page: Page) -> None:
        if peer.copy is None or peer.copy.creation != page.cursor.creation:
            self._set_visible(peer, False)
            if peer.copy is not None:
                reachable("groups: the rows of a restarted node are copied anew")
            peer.copy, peer.seen_at = Copy(peer.name, page.cursor.creation), self._clock.monotonic()
        if peer.goal is None or page.first:
            peer.goal = page.end
        changed = peer.copy.apply(page)
        if peer.visible:
            self._report(peer.copy, changed)
        # If the rows change faster than they are copied, no page is complete.
        if page.cursor.includes(peer.goal):
            while removed := peer.copy.sweep(SLICE):
                if peer.visible:
                    self._report(peer.copy, removed)
                await asyncio.sleep(0)
            self._set_visible(peer, True)
        if page.complete:
            peer.complete = page.cursor
        peer.progress.set()
        if peer.has_seen is None:
            peer.heard.set()

    def _set_visible(self, peer: _Peer, visible: bool) -> None:
        peer.goal = None
        if peer.copy is None or peer.visible == visible or self._closed:
            return
        peer.visible, peer.seen_at = visible, self._clock.monotonic()
        if visible:
            insort(self.visible, peer.copy, key=attrgetter("node"))
        else:
            reachable("groups: the rows of a lost node are hidden")
            self.visible.remove(peer.copy)
        if peer.copy.size():
            for listener in (*self.group_listeners, *self.name_listeners):
                listener.visibility_changed(peer.copy)

    async def _call(self, peer: _Peer, method: str, *args: object) -> Any:
        """There is no time limit, because the link is closed if the peer stays silent."""
        return await self._kernel.ask(node_itself(peer.name), method, args, {}, None)

    # Barriers

    async def refresh(self) -> None:
        """`sync` with the nodes that are known to respond. A node that does not delays one call, by `PATIENCE_S`."""
        self.use()
        if not self.refreshed:
            await self._read_members(PATIENCE_S)
        answering = [
            peer for peer in self._peers.values() if not peer.failures or self._node.is_linked(peer.name)
        ]
        await self._sync([peer for peer in answering if not peer.late], PATIENCE_S)

    async def sync(self, timeout_s: float | None) -> list[str]:
        """Wait until all earlier changes on other nodes are visible here. Returns the nodes for which that has failed."""
        self.use()
        began = self._clock.monotonic()
        await self._read_members(None if timeout_s is None else timeout_s / 2)
        for name in () if self._knows_members else self._contacts:
            self._follow(name)
        peers = [
            peer
            for peer in self._peers.values()
            if not (peer.failures and self._knows_members) or self._is_present(peer)
        ]
        failed = await self._sync(
            peers, None if timeout_s is None else max(0.0, began + timeout_s - self._clock.monotonic())
        )
        return sorted(peer.name for peer in failed if not self._knows_members or self._is_present(peer))

    async def spread(self) -> list[str]:
        """Wait until the other nodes see all earlier changes of this one. Returns the nodes that have not confirmed it.

        It costs no message, because each node asks for the next changes as soon as it has these. A node that does not delays
        one call, by `JOIN_S`.
        """
        goal = self.own.cursor
        if not self._spread:
            await self._read_members(PATIENCE_S)
            self._spread = True
        peers = list(self._peers.values())

        def is_member(peer: _Peer) -> bool:
            return self._store.peek(member_key(peer.name)).value is not None

        def lacks(peer: _Peer) -> bool:
            if peer.has_seen is not None:
                return not peer.has_seen.includes(goal)
            # Until it has replied once, it is not known whether a node that is no member follows this one.
            return is_member(peer) or (peer.copy is None and not peer.failures)

        def may_confirm(peer: _Peer) -> bool:
            answers = not peer.failures or self._node.is_linked(peer.name)
            return answers and not (self._closed or peer.silent)

        try:
            async with timeout(self._clock, JOIN_S):
                for peer in peers:
                    while lacks(peer) and may_confirm(peer):
                        peer.heard.clear()
                        await peer.heard.wait()
        except TimeoutError:
            for peer in filter(lacks, peers):
                peer.silent = True
        expected = (peer for peer in peers if self._is_present(peer) or peer.name in self._contacts)
        return sorted(peer.name for peer in expected if lacks(peer))

    async def _read_members(self, timeout_s: float | None) -> None:
        """Make sure that the members are known, if a majority answers. A node that has just started has no copy of the store."""
        self._knows_members = self._knows_members or self._store.age_s() < math.inf
        if not self._knows_members:
            with suppress(StoreError):
                self._follow_members(await self._store.range(MEMBERS, timeout_s=timeout_s))
                self._knows_members = True

    async def _sync(self, peers: list[_Peer], timeout_s: float | None) -> list[_Peer]:
        """Returns those that it has not caught up with. Raises `StoreStopped`."""
        barriers = {} if self._closed else {peer: self._next_barrier(peer) for peer in peers}
        if barriers:
            with suppress(TimeoutError):
                async with timeout(self._clock, timeout_s):
                    await asyncio.wait(barriers.values())
        if self._closed:
            raise StoreStopped(f"{self._node.name} has stopped; nothing happened")
        self.refreshed = True
        if timeout_s is not None and timeout_s >= PATIENCE_S:
            for peer, barrier in barriers.items():
                peer.late = peer.late or not barrier.done()
        return [peer for peer, barrier in barriers.items() if not (barrier.done() and barrier.result())]

    def _next_barrier(self, peer: _Peer) -> "asyncio.Future[bool]":
        """Concurrent callers share a barrier, if it is sent after their calls began."""
        if peer.barrier is None:
            peer.barrier = self._kernel.loop.create_future()
            if peer.sent_barrier is None:
                self._tasks.start(self._run_barriers(peer))
        return peer.barrier

    async def _run_barriers(self, peer: _Peer) -> None:
        while (barrier := peer.barrier) is not None:
            peer.sent_barrier, peer.barrier = barrier, None
            caught_up = None
            # The question is repeated, so that one wrong answer does not block all later barriers.
            while caught_up is None:
                try:
                    async with timeout(self._clock, self._kernel.config.call_timeout_s):
                        caught_up = await self._catch_up(peer)
                except QuorateError:
                    caught_up = False
                except TimeoutError:
                    continue
            barrier.set_result(caught_up)
            peer.late = False
        peer.sent_barrier = None

    async def _catch_up(self, peer: _Peer) -> bool:
        """Ask a peer for its cursor, and wait for a complete page from then on. Returns False if the copying fails."""
        match await self._call(peer, CURSOR):
            case [int(creation), int(revision), int(removals), *_] if self._peers.get(peer.name) is peer:
                goal, failures = Cursor(creation, revision, removals), peer.failures
            case _:
                return False
        peer.wake.set()
        while not (peer.visible and peer.complete is not None and peer.complete.includes(goal)):
            if peer.failures > failures:
                return False
            peer.progress.clear()
            await peer.progress.wait()
        return True
