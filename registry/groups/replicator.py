"""Keeps this node's rows, and follows the rows of other nodes: the shell around `group_machine.py`.

A node that has used groups or available names follows all members of the cluster, and all nodes that it is linked with. Any
other member follows only the nodes that follow it. If no node uses them, nothing is sent.

For each peer, a task calls it with the cursor of its copy. The peer replies with the next pages as soon as it has some. So one
reply is under way at a time, a slow node delays no other, and the pending call keeps the link open.

That makes a mesh. If more than `MESH_LIMIT` nodes can pass parcels on, `far_peers.py` follows these instead.
"""

import asyncio
import math
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any

from quorate.consensus import Event, KeyValue, Store, StoreError, StoreStopped, Watch
from quorate.core import (
    BackgroundTasks,
    Backlog,
    Busy,
    DecodeError,
    LinkConfig,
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
from quorate.registry.records.keys import MEMBERS
from quorate.registry.records.members import decode_member, member_key

from .copies import KEEP_S, NOTHING, SLICE, Copies, Peer
from .far_peers import FarPeers
from .group_machine import Copy, Cursor, OwnRows, Row, RowId, decode_page, encode_page

CHANGES, CURSOR = "groups.changes", "groups.cursor"  # the calls between nodes
MESH_LIMIT = 24  # nodes; on the ring, none has more neighbours
RETRY_S = 0.5  # before a peer is called again after a failure
PAUSE_S = 0.05  # before a peer is called again that had no news, or whose send queue was full
PAGES = 32  # in one reply: about 1 MiB
PATIENCE_S = 0.5  # of `refresh`
JOIN_S = 2.0  # for other nodes to confirm that they see a subscriber
METADATA_LIMIT_BYTES = 16 * 1024


@dataclass(slots=True, eq=False)
class _Calls:
    """The calls to a peer that is followed directly."""

    peer: Peer
    replied: bool = False  # before that, a copy from the ring stays visible without a link
    copying: "asyncio.Task[None] | None" = None
    syncing: "asyncio.Task[None] | None" = None
    barrier: "asyncio.Future[bool] | None" = None  # the next one, which has not been sent
    sent_barrier: "asyncio.Future[bool] | None" = None
    wake: asyncio.Event = field(default_factory=asyncio.Event)  # there is a reason to call it again now
    progress: asyncio.Event = field(default_factory=asyncio.Event)  # a call has ended

    def end(self) -> None:
        for task in (self.copying, self.syncing):
            if task is not None:
                task.cancel()
        for barrier in (self.barrier, self.sent_barrier):
            if barrier is not None and not barrier.done():
                barrier.set_result(False)


class Replicator:
    """The rows that one node sees.

    `listed`: whether this node is a member, and not a client or a hidden node. `contacts` are the nodes through which it finds its cluster.
    `ring`: the settings of its links, if its member record says that it passes parcels on.
    """

    def __init__(
        self,
        node: ProcessNode,
        store: Store,
        tasks: BackgroundTasks,
        *,
        listed: bool,
        contacts: Sequence[str],
        ring: LinkConfig | None = None,
    ) -> None:
        self.own = OwnRows(node.name, node.lowlevel.creation)
        self._clock = node.lowlevel.runtime.clock
        self._copies = copies = Copies(self.own, self._clock)
        self.visible = copies.visible
        self.group_listeners, self.name_listeners = copies.group_listeners, copies.name_listeners
        self.far = FarPeers(node, copies, tasks, ring or LinkConfig(), self)
        self.refreshed = False  # at least once
        self._node = node
        self._kernel = node.lowlevel.kernel
        self._store = store
        self._tasks = tasks
        self._listed = listed
        self._contacts = contacts
        self._on_ring = ring is not None
        self._large = False
        self._knows_members = False
        self._spread = False  # at least once
        self._peers = copies.peers
        self._direct: dict[str, _Calls] = {}  # one for each peer that is not `far`
        self._processes: dict[int, dict[int, Row]] = {}  # their rows, by serial and id
        self._waiting: dict[str, tuple[Cursor, Request]] = {}  # calls of peers that are up to date
        self._answer_due = False
        self._backlog = Backlog(self._clock, SLICE)
        self._members: Watch | None = None  # set from the first use on
        self._member_names: set[str] = set()  # of the other members, from then on
        self._links = node.on_nodes(self._link_changed)
        self._kernel.exit_hooks.append((self._processes, self._process_down))
        self._kernel.services[CHANGES] = self._serve_changes
        self._kernel.services[CURSOR] = lambda request: request.reply(list(self.own.cursor))

    def use(self) -> None:
        """Follow all other nodes from now on."""
        if self._members is None and not self._copies.closed:
            self._members = self._store.watch(MEMBERS, self._members_changed)
            self._follow_members(self._store.peek_range(MEMBERS).value)
            for name in (*self._node.nodes(), *self._contacts):
                self._follow(name)

    def is_complete(self) -> bool:
        """Whether this node knows the members of the cluster, and sees the rows of each.

        It knows them while it has a lease, and its copy of the store is younger than what is left of that. So a copy from before
        a cut does not count with the lease after it.
        """
        if self._copies.closed or self._store.age_s() >= self._store.session.valid_for_s():
            return False
        return all(name in self._peers and self._peers[name].visible for name in self._member_names)

    def copies(self) -> list[Copy]:
        """All copies, also the hidden ones."""
        return [peer.copy for peer in self._peers.values() if peer.copy is not None]

    def is_far(self, name: str) -> bool:
        """Whether messages for this node have to take the ring."""
        return ((peer := self._peers.get(name)) is not None and peer.far) or self.far.outgoing.is_open(name)

    async def await_room(self, name: str, creation: int) -> None:
        """Return when there may be room for another message to this node. For this node itself, after one turn."""
        while self.far.is_full(name) and not self._copies.closed:
            await self._copies.await_news()
        await self._kernel.remote.drained(Pid(name, creation, 0))

    def close(self) -> None:
        self._links.cancel()
        if self._members is not None:
            self._members.cancel()
        self._copies.close()
        for cursor, request in self._waiting.values():  # the processes have exited
            request.reply([encode_page(self.own.page(cursor))])
        self._waiting.clear()
        for calls in self._direct.values():
            calls.end()

    # The rows of this node

    def encode_metadata(self, metadata: object, *, is_declared: bool = False) -> bytes:
        """Its types need an export, unless each reader declares them by a `Group`. Raises `EncodeError`, `TooLarge`."""
        codec = self._kernel.codec
        data = b"" if metadata is None else codec.encode(metadata, "metadata", stored=not is_declared)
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

    def own_row(self, key: bytes, pid: Pid) -> Row | None:
        """The row of a member of a group."""
        members = self.own.groups.get(key)
        row = None if members is None else members.get(pid.serial)
        return row if row is not None and row.pid == pid else None

    def add(
        self,
        key: bytes,
        pid: Pid,
        metadata: bytes,
        generation: int = 0,
        *,
        name: bytes = b"",
        rank: int = 0,
        instead_of: Row | None = None,
    ) -> None:
        """Add a row for a live process of this node. It is removed when the process exits.

        `instead_of` is a row of the same member, which stays in the group without a gap.
        """
        rows = self._processes.setdefault(pid.serial, {})
        if instead_of is not None:
            self.own.remove(rows.pop(instead_of.id))
        row = self.own.add(key, pid, metadata, generation, name, rank)
        rows[row.id] = row
        if instead_of is not None:
            self._own_changed(instead_of)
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
        self.far.rows_changed()
        rows = (row,)
        for listener in self.name_listeners if row.generation else self.group_listeners:
            listener.rows_changed(self.own, rows)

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
            self._copies.confirmed(peer, cursor if wait else NOTHING)  # it waits only if its copy is visible
            self.far.called_directly(name)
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

    # Which nodes are followed, and how

    def _members_changed(self, events: Sequence[Event]) -> None:
        for event in events:
            peer = self._peers.get(name := _name_in(event.key))
            if event.now is None:
                self._member_names.discard(name)
                if peer is not None and peer.far:
                    self.far.ask(peer)  # it may have lost only its session
            elif peer is None or event.before is None or event.before.session != event.now.session:
                self._follow_members([event.now])
            elif not peer.far:
                self._follow(name)

    def _follow_members(self, members: Iterable[KeyValue]) -> None:
        for item in members:
            name, member = _name_in(item.key), None
            with suppress(DecodeError):
                member = decode_member(self._kernel.codec, item) if self._on_ring else None
            if name != self._node.name and self.is_member(name):
                self._member_names.add(name)
            peer = self._peers.get(name)
            if member is None or not member.passes_on:
                self._follow(name, on_ring=False)
            elif not (peer and peer.far and peer.visible and peer.cursor.creation == member.creation):
                self._follow(name, on_ring=True)

    def _link_changed(self, event: NodeUp | NodeLost) -> None:
        self.far.overlay.link_changed(event)
        if isinstance(event, NodeLost):
            self._waiting.pop(event.node, None)
        elif self._members is not None or event.node in self._peers:
            self._follow(event.node)

    def _follow(self, name: str, on_ring: bool | None = None) -> None:
        """`on_ring` is None if that is not known."""
        if name == self._node.name or self._copies.closed:
            return
        peer = self._peers.get(name) or self._peers.setdefault(name, Peer(name))
        if on_ring:
            self.far.enlist(peer)
        elif on_ring is not None:
            self.far.forget(name)
        if on_ring is not None:
            self._arrange(peer)
            self._ring_changed()
        elif name not in self.far.overlay.ring or not peer.far:
            self._arrange(peer)

    def _arrange(self, peer: Peer) -> None:
        """Follow a peer in the way that suits the size of the cluster."""
        peer.far = self._large and peer.name in self.far.overlay.ring
        if not peer.far:
            self._call_again(peer)
            self._copies.news.set()
            return
        if (calls := self._direct.pop(peer.name, None)) is not None:
            calls.end()
            self.far.overlay.leave_link(peer.name)
            if peer.copy is not None:
                self.far.outgoing.hold(peer.name, True)
                self._tasks.start(self._leave_link(peer))
        self.far.ask(peer)

    async def _leave_link(self, peer: Peer) -> None:
        """Published messages take the ring only after the earlier ones have crossed the link."""
        with suppress(QuorateError, TimeoutError):
            async with timeout(self._clock, self._kernel.config.call_timeout_s):
                while self._kernel.remote.queued_bytes(peer.name):  # the call would overtake large ones
                    await sleep(self._clock, PAUSE_S)
        with suppress(QuorateError):
            await self._call(peer, CURSOR)
        if self.far.outgoing.is_open(peer.name):
            self.far.outgoing.hold(peer.name, False)
        self.far.send_soon()

    # See `Owner`

    def heard_from(self, name: str) -> None:
        if self._on_ring:
            self.use()
            self._follow(name, on_ring=True)

    def is_member(self, name: str) -> bool:
        return self._store.peek(member_key(name)).value is not None

    def struck(self, peer: Peer) -> None:
        if self._node.is_linked(peer.name):  # it has started again, and is no member this time
            self._arrange(peer)
        self._ring_changed()

    def _ring_changed(self) -> None:
        ring = self.far.overlay.ring
        if self._large != (len(ring) >= MESH_LIMIT):
            self._large = not self._large
            for peer in self._peers.values():
                if peer.name in ring:
                    self._arrange(peer)
        self.far.overlay.keep_neighbours(self._large)

    # Following a node directly

    def _call_again(self, peer: Peer) -> None:
        if peer.name in self._direct:
            self._direct[peer.name].wake.set()
        else:
            calls = self._direct[peer.name] = _Calls(peer)
            calls.copying = self._tasks.start(self._copy_rows(calls))

    async def _copy_rows(self, calls: _Calls) -> None:
        """Keep the copy up to date, until the peer cannot be reached and is not expected back."""
        peer = calls.peer
        while True:
            calls.wake.clear()
            try:
                if not await self._copy_pages(calls):
                    await sleep(self._clock, PAUSE_S)
            except Busy, ResultLost:  # a send queue is full, but the link works
                await sleep(self._clock, PAUSE_S)
            except QuorateError as error:
                self._copies.failed(peer)
                calls.progress.set()
                if isinstance(error, DecodeError):  # the peer's own calls must not hasten the next one
                    self._kernel.limited_log.error("cannot read the groups of %s: %s", peer.name, error)
                    await sleep(self._clock, RETRY_S)
                if not await self._wait_to_retry(calls):
                    del self._peers[peer.name], self._direct[peer.name]
                    self.far.forget(peer.name)
                    return

    async def _wait_to_retry(self, calls: _Calls) -> bool:
        """Wait until it makes sense to call a peer again after a failure. Returns False if it can be forgotten."""
        peer = calls.peer
        while not calls.wake.is_set():
            left_s = peer.seen_at + KEEP_S - self._clock.monotonic()
            if peer.copy is not None and (not peer.copy.size() or left_s <= 0):
                peer.copy = None
            expected = self._members is not None and self._is_present(peer)
            if not expected:
                self.far.strike(peer.name)
                if peer.copy is None:
                    return False
            with suppress(TimeoutError):
                async with timeout(self._clock, RETRY_S if expected else max(left_s, RETRY_S)):
                    await calls.wake.wait()
            if expected:
                break
        return True

    def _is_present(self, peer: Peer) -> bool:
        return self._node.is_linked(peer.name) or self.is_member(peer.name) or (peer.far and peer.visible)

    def _answers(self, peer: Peer) -> bool:
        """Whether a peer is not known to be unreachable."""
        return self.far.answers(peer) if peer.far else not peer.failures or self._node.is_linked(peer.name)

    async def _copy_pages(self, calls: _Calls) -> bool:
        """Request the next pages, and apply them. Returns False if a visible copy has got nothing new."""
        peer = calls.peer
        if not self._node.is_linked(peer.name) and calls.replied:
            self._copies.set_visible(peer, False)
        cursor, wait = peer.cursor, peer.visible
        pages = await self._call(peer, CHANGES, self._node.name, list(cursor), wait)
        if not isinstance(pages, list) or not pages:
            raise DecodeError("invalid pages of groups")
        calls.replied = True
        for count, data in enumerate(pages):
            if count:
                await asyncio.sleep(0)
            await self._copies.apply(peer, decode_page(peer.name, data))
            calls.progress.set()
        return peer.copy is None or peer.copy.cursor != cursor or peer.visible != wait

    async def _call(self, peer: Peer, method: str, *args: object) -> Any:
        """There is no time limit, because the link is closed if the peer stays silent."""
        return await self._kernel.ask(node_itself(peer.name), method, args, {}, None)

    # Barriers

    async def refresh(self) -> None:
        """`sync` with the nodes that are known to respond. A node that does not delays one call, by `PATIENCE_S`."""
        self.use()
        if not self.refreshed:
            await self._read_members(PATIENCE_S)
        await self._sync(
            [peer for peer in self._peers.values() if self._answers(peer) and not peer.late], PATIENCE_S
        )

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

        It costs no message, because each node confirms all changes anyway. A node that does not delays one call, by `JOIN_S`.
        """
        goal = self.own.cursor
        if not self._spread:
            await self._read_members(PATIENCE_S)
            self._spread = True
        peers = list(self._peers.values())

        def lacks(peer: Peer) -> bool:
            if peer.has_seen is not None:
                return not peer.has_seen.includes(goal)
            # Until it has replied once, it is not known whether a node that is no member follows this one.
            return self.is_member(peer.name) or (peer.copy is None and not peer.failures)

        def may_confirm(peer: Peer) -> bool:
            is_followed = self._peers.get(peer.name) is peer and not self._copies.closed
            return is_followed and self._answers(peer) and not peer.silent

        try:
            async with timeout(self._clock, JOIN_S):
                for peer in peers:
                    while lacks(peer) and may_confirm(peer):
                        await self._copies.await_news()
        except TimeoutError:
            for peer in filter(lacks, peers):
                peer.silent = True
        return sorted(
            peer.name
            for peer in peers
            if lacks(peer) and (self._is_present(peer) or peer.name in self._contacts)
        )

    async def _read_members(self, timeout_s: float | None) -> None:
        """Make sure that the members are known, if a majority answers. A node that has just started has no copy of the store."""
        self._knows_members = self._knows_members or self._store.age_s() < math.inf
        if not self._knows_members:
            with suppress(StoreError):
                self._follow_members(await self._store.range(MEMBERS, timeout_s=timeout_s))
                self._knows_members = True

    async def _sync(self, peers: list[Peer], timeout_s: float | None) -> list[Peer]:
        """Returns those that it has not caught up with. Raises `StoreStopped`."""
        behind, began = dict.fromkeys(peers), {peer: peer.failures for peer in peers}
        try:
            async with timeout(self._clock, timeout_s):
                while peers and not self._copies.closed:
                    was_far = {peer: peer.far for peer in peers if self._peers.get(peer.name) is peer}
                    await self._catch_up_with(list(was_far), behind)
                    peers = [peer for peer, far in was_far.items() if peer in behind and peer.far != far]
        except TimeoutError:
            if timeout_s is not None and timeout_s >= PATIENCE_S:
                for peer in behind:
                    peer.late = peer.late or peer.failures == began[peer]
        if self._copies.closed:
            raise StoreStopped(f"{self._node.name} has stopped; nothing happened")
        self.refreshed = True
        return list(behind)

    async def _catch_up_with(self, peers: list[Peer], behind: dict[Peer, None]) -> None:
        """Remove the peers from `behind` as this node catches up with them."""
        barriers = {peer: self._next_barrier(self._direct[peer.name]) for peer in peers if not peer.far}
        try:
            await self.far.catch_up([peer for peer in peers if peer.far], behind)
            if barriers:
                await asyncio.wait(barriers.values())
        finally:
            for peer, barrier in barriers.items():
                if barrier.done() and barrier.result():
                    del behind[peer]

    def _next_barrier(self, calls: _Calls) -> "asyncio.Future[bool]":
        """Concurrent callers share a barrier, if it is sent after their calls began."""
        if calls.barrier is None:
            calls.barrier = self._kernel.loop.create_future()
            if calls.sent_barrier is None:
                calls.syncing = self._tasks.start(self._run_barriers(calls))
        return calls.barrier

    async def _run_barriers(self, calls: _Calls) -> None:
        while (barrier := calls.barrier) is not None:
            calls.sent_barrier, calls.barrier = barrier, None
            caught_up = None
            # The question is repeated, so that one wrong answer does not block all later barriers.
            while caught_up is None:
                try:
                    async with timeout(self._clock, self._kernel.config.call_timeout_s):
                        caught_up = await self._catch_up(calls)
                except QuorateError:
                    caught_up = False
                except TimeoutError:
                    continue
            barrier.set_result(caught_up)
            calls.peer.late = False
        calls.sent_barrier = None

    async def _catch_up(self, calls: _Calls) -> bool:
        """Ask a peer for its cursor, and wait for a complete page from then on. Returns False if the copying fails."""
        peer = calls.peer
        match await self._call(peer, CURSOR):
            case [int(creation), int(revision), int(removals), *_] if self._peers.get(peer.name) is peer:
                goal, failures = Cursor(creation, revision, removals), peer.failures
            case _:
                return False
        calls.wake.set()
        while not peer.has(goal):
            if peer.failures > failures:
                return False
            calls.progress.clear()
            await calls.progress.wait()
        return True


def _name_in(key: bytes) -> str:
    return key[len(MEMBERS) :].decode(errors="replace")
