"""Three nodes over one store in memory, with links in memory between them, on one clock that the test advances."""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Mapping, Sequence
from typing import Any, ClassVar, Self, TypeVar

import pytest

from quorate.consensus import MemoryBackend, MemoryStore, Timing
from quorate.core import (
    Address,
    Busy,
    Channel,
    DirectoryLock,
    Disk,
    Exports,
    LinkConfig,
    LinkError,
    Peer,
    ProcessNode,
    Ref,
    Runtime,
    WhenFull,
    reentrant,
)
from quorate.core.lanes.signal_lane import AwaitedLane
from quorate.registry import Parked, Singleton, Singletons
from quorate.registry.records.keys import encode_name
from quorate.registry.records.singleton_records import decode_owner
from quorate.registry.singletons.context import HostConfig
from tests.core.nodes import with_attachments
from tests.support import ManualClock, SeededEntropy, turns

T = TypeVar("T")
TIMING = Timing.lan()


class Wire:
    """Links between nodes of one loop. Each frame arrives one turn later, in order; a cut drops all frames in
    transit.
    """

    def __init__(self) -> None:
        self.ends: dict[str, WireEnd] = {}
        self.dialling: set[str] = set()  # nodes that make a link when there is something to send
        self.unreachable: set[str] = set()  # nodes that cannot be dialled
        self._incarnations = 0

    def end(self, node: ProcessNode) -> "WireEnd":
        return WireEnd(self, node)

    def peer(self, node: ProcessNode) -> Peer:
        self._incarnations += 1
        host, _, port = node.name.partition("@")[2].partition(":")
        return Peer(node.name, node.creation, self._incarnations, frozenset(), Address(host, int(port)))

    def join(self, a: str, b: str) -> None:
        if a in self.ends and b in self.ends and b not in self.ends[a].peers:
            first, second = self.ends[a], self.ends[b]
            first.peers[b], second.peers[a] = self.peer(second.node), self.peer(first.node)
            for end, other in ((first, b), (second, a)):
                if other in end.awaited:
                    end.awaited.pop(other).linked(WireLane(end, other))
            first.node.link_up(first.peers[b], WireLane(first, b))
            second.node.link_up(second.peers[a], WireLane(second, a))

    def cut(self, a: str, b: str, reason: str = "cut") -> None:
        for here, there in ((a, b), (b, a)):
            end = self.ends.get(here)
            peer = end.peers.pop(there, None) if end is not None else None
            if end is not None and peer is not None:
                end.inbox = deque(item for item in end.inbox if item[0].name != there)
                end.node.link_down(peer, reason)

    def cut_off(self, name: str) -> None:
        for other in list(self.ends):
            if other != name:
                self.cut(name, other)

    def join_all(self) -> None:
        for a in list(self.ends):
            for b in list(self.ends):
                if a < b:
                    self.join(a, b)


class WireEnd:
    """The link layer of one node (see `LinkLayer`)."""

    def __init__(self, wire: Wire, node: ProcessNode) -> None:
        self.wire = wire
        self.node = node
        self.peers: dict[str, Peer] = {}
        self.awaited: dict[str, AwaitedLane] = {}
        self.inbox: deque[tuple[Peer, Channel, bytes]] = deque()
        self.frozen = False
        self.room = asyncio.Event()  # cleared: the send queues are full
        self.room.set()

    async def listen(self) -> str:
        return self.node.name

    async def start(self) -> None:
        self.wire.ends[self.node.name] = self

    async def stop(self) -> None:
        self.wire.cut_off(self.node.name)
        self.wire.ends.pop(self.node.name, None)

    def send(self, peer: str, channel: Channel, payload: bytes) -> bool:
        if peer not in self.peers:
            return False
        there = self.wire.ends[peer]
        there.inbox.append((there.peers[self.node.name], channel, payload))
        asyncio.get_running_loop().call_soon(there.deliver)
        return True

    def deliver(self) -> None:
        if self.inbox and not self.frozen:
            peer, channel, payload = self.inbox.popleft()
            self.node.handlers[channel](peer, payload)

    def thaw(self) -> None:
        self.frozen = False
        for _ in list(self.inbox):
            asyncio.get_running_loop().call_soon(self.deliver)

    def connect(self, peer_name: str) -> None:
        return

    def relax(self, peer_name: str) -> None:
        pass

    def forbidden(self, peer_name: str) -> None:
        return None

    def reach(self, peer_name: str) -> AwaitedLane | None:
        if self.node.name not in self.wire.dialling:
            return None
        asyncio.get_running_loop().call_soon(self.dial, peer_name)
        return self.awaited.setdefault(peer_name, AwaitedLane(peer_name, LinkConfig()))

    def dial(self, peer_name: str) -> None:
        if peer_name not in self.wire.unreachable:
            self.wire.join(self.node.name, peer_name)
        if peer_name in self.awaited:
            self.awaited.pop(peer_name).drop()
            self.node.not_reached(peer_name)

    def connected(self) -> Mapping[str, Peer]:
        return self.peers

    def problems(self) -> Mapping[str, LinkError]:
        return {}


class WireLane:
    """The send queue from one end to another (see `SignalLane`)."""

    def __init__(self, end: WireEnd, to: str) -> None:
        self._end = end
        self._to = to
        self._peer = end.peers[to]

    def send_signal(
        self,
        payload: bytes,
        sender: int = 0,
        receiver: int | None = None,
        attachments: Sequence[bytes] = (),
        when_full: WhenFull = WhenFull.WAIT,
    ) -> bool:
        if not (when_full is WhenFull.OWED or self._end.room.is_set()):
            raise Busy("full")
        if self._end.peers.get(self._to) is self._peer:
            self._end.send(self._to, Channel.SIGNALS, with_attachments(payload, attachments))
        return False

    def when_room(self, sender: int, receiver: int | None, callback: Callable[[], object]) -> None:
        asyncio.ensure_future(self._end.room.wait()).add_done_callback(lambda _: callback())

    def hold_incoming(self, held: bool) -> None:
        pass

    def fail(self, reason: str) -> None:
        if self._end.peers.get(self._to) is self._peer:
            self._end.wire.cut(self._end.node.name, self._to, reason)


class Cluster:
    """Nodes a, b, c ... with a store each over one backend. Use `async with Cluster() as cluster`."""

    def __init__(self, names: str = "abc", *, exports: Exports | None = None) -> None:
        self.names = names
        self.clock = ManualClock()
        self.entropy = SeededEntropy()
        self.backend = MemoryBackend(TIMING, self.entropy)
        self.exports = exports if exports is not None else Exports()
        self.wire = Wire()
        self.nodes: dict[str, ProcessNode] = {}
        self.stores: dict[str, MemoryStore] = {}
        self.creations: dict[str, int] = {}
        self.dead: list[ProcessNode] = []

    @staticmethod
    def full(letter: str) -> str:
        return f"{letter}@127.0.0.1:{9100 + ord(letter)}"

    async def open(self, letter: str) -> ProcessNode:
        """Start the node (again)."""
        name = self.full(letter)
        creation = self.creations[letter] = self.creations.get(letter, 0) + 1
        runtime = Runtime(network=None, clock=self.clock, entropy=self.entropy)  # type: ignore[arg-type]  # no sockets
        node = ProcessNode(name, runtime=runtime, creation=creation, exports=self.exports)
        node.attach(self.wire.end(node))
        await node.open()
        self.nodes[letter] = node
        self.stores[letter] = self.backend.connect(name, creation, self.clock)
        self.wire.join_all()
        return node

    def kill(self, letter: str) -> None:
        """Like SIGKILL: links reset, and the session lasts until it expires. (The node's processes are simply
        ignored.)
        """
        self.stores[letter].crash()
        self.wire.cut_off(self.full(letter))
        self.wire.ends.pop(self.full(letter), None)

    def cut_off(self, letter: str) -> None:
        """Cut this node off from the store and from all links."""
        self.stores[letter].disconnect()
        self.wire.cut_off(self.full(letter))

    def heal(self, letter: str) -> None:
        self.stores[letter].connect_again()
        self.wire.join_all()

    async def __aenter__(self) -> Self:
        for letter in self.names:
            await self.open(letter)
        await turns()
        return self

    async def __aexit__(self, *exc: object) -> None:
        for node in [*self.nodes.values(), *self.dead]:
            await node.close()
        for store in self.stores.values():
            await store.close()


class Timeless(Singletons):
    """`move` need not wait for the clock if its target has only just exported a class."""

    others: Mapping[str, Singletons]

    async def move(self, name: object, node: str | None, *, timeout_s: float | None = None) -> None:
        target = self.others.get(node[0]) if node else None
        known = self._directory.members.get(node or "")
        if target is not None and known is not None and known.exports != target._host.kinds():
            target._record.write()
            await turns()
        await super().move(name, node, timeout_s=timeout_s)


class Singles(Cluster):
    """A cluster with singletons on each node. `here` and `there` of the tests are letters."""

    def __init__(
        self,
        names: str = "abc",
        *,
        disks: Mapping[str, Disk] | None = None,
        config: HostConfig | None = None,
        apart: bool = False,
    ) -> None:
        """`apart`: each node has its own exports."""
        super().__init__(names)
        self.apart = apart
        self.singletons: dict[str, Timeless] = {}
        self.disks = disks or {}
        self.config = config

    async def open(self, letter: str) -> ProcessNode:
        if self.apart:
            self.exports = Exports()
        node = await super().open(letter)
        self.singletons[letter] = Timeless(
            node, self.stores[letter], disk=self.disks.get(letter), config=self.config
        )
        self.singletons[letter].others = self.singletons
        node.exports.export(Ledger)
        await self.singletons[letter].start()
        return node

    def kill(self, letter: str) -> None:
        super().kill(letter)
        self.singletons.pop(letter)
        self.dead.append(self.nodes.pop(letter))

    async def __aexit__(self, *exc: object) -> None:
        for singletons in self.singletons.values():
            closing = asyncio.ensure_future(singletons.stop())
            while not closing.done():
                await self.clock.pass_time(1.0)
            await closing
        await super().__aexit__(*exc)

    def __getitem__(self, letter: str) -> Singletons:
        return self.singletons[letter]

    def owner(self, key: object) -> str:
        """The letter of the node that owns it, according to the store itself."""
        item = self.backend.machine.get(b"so/" + encode_name(key))
        assert item is not None, f"{key!r} has no owner"
        return decode_owner(next(iter(self.nodes.values())).kernel.codec, item).node[0]

    def fence(self, key: object) -> int:
        item = self.backend.machine.get(b"so/" + encode_name(key))
        return item.mod_revision if item is not None else 0

    async def until(self, condition: Callable[[], bool], limit_s: float = 30.0, step_s: float = 0.1) -> None:
        """Let time pass until the condition is true."""
        passed = 0.0
        await turns(60)
        while not condition():
            assert passed < limit_s, "the condition did not become true"
            await self.clock.pass_time(step_s)
            passed += step_s

    async def soon(self, work: Awaitable[T], limit_s: float = 100.0) -> T:
        """The result of `work`, for which time passes."""
        working = asyncio.ensure_future(work)
        await self.until(working.done, limit_s)
        return await working

    async def runs_on(self, key: object, letter: str) -> None:
        def runs() -> bool:
            states = {state.name: state for state in self[letter].status()}
            return key in states and states[key].phase == "running" and self.owner_or_none(key) == letter

        await self.until(runs)
        await turns(40)

    def owner_or_none(self, key: object) -> str | None:
        return self.owner(key) if self.fence(key) else None


class Ledger(Singleton[int]):
    """Counts. What it did is recorded in `log` as (name, fence, what)."""

    log: ClassVar[list[tuple[object, int, Any]]] = []

    def __init__(self) -> None:
        self.n = 0

    def take_over(self, state: int | None) -> None:
        self.n = state or 0
        self.log.append((self.name, self.fence, ("take_over", state)))

    def hand_over(self) -> int:
        self.log.append((self.name, self.fence, ("hand_over", self.n)))
        return self.n

    def add(self, by: int, tag: object = None) -> int:
        self.n += by
        self.log.append((self.name, self.fence, ("add", by, tag)))
        return self.n

    async def save(self) -> int:
        await self.checkpoint(self.n)
        return self.n

    def crash(self) -> None:
        raise ValueError("as asked")

    def own_ref(self) -> Ref[Any]:
        return Ref.of(self)

    def where(self) -> tuple[str, int]:
        return self.pid.node[0], self.fence

    def answer_later(self) -> Any:
        self.log.append((self.name, self.fence, "later"))
        return self.caller().later()

    @reentrant
    async def news(self) -> None:
        """Waits for an event that never happens."""
        await asyncio.Event().wait()

    async def wait(self, event: asyncio.Event) -> str:
        await event.wait()
        self.log.append((self.name, self.fence, "resumed"))
        return "done"

    def handle_info(self, message: Any) -> None:
        self.log.append((self.name, self.fence, message))

    def reconcile(self, parked: Parked[int]) -> None:
        self.n += parked.state - (parked.base or 0)
        self.log.append((self.name, self.fence, ("reconcile", parked.state, parked.fence, parked.node[0])))


class MemoryFile:
    """See `MemoryDisk`."""

    def __init__(self, disk: "MemoryDisk", path: str) -> None:
        self.disk, self.data = disk, disk.files[path]

    def size(self) -> int:
        return len(self.data)

    def read(self, offset: int, size_bytes: int) -> bytes:
        return bytes(self.data[offset : offset + size_bytes])

    def append(self, data: bytes) -> None:
        self.data += data

    def truncate(self, size_bytes: int) -> None:
        del self.data[size_bytes:]

    async def sync(self) -> None:
        await asyncio.sleep(0)
        self.disk.synced[id(self.data)] = bytes(self.data)

    def close(self) -> None:
        return


class MemoryDisk:
    """The `Disk` port in memory; `crash` loses what was not synced."""

    def __init__(self) -> None:
        self.files: dict[str, bytearray] = {}
        self.durable: dict[str, bytearray] = {}  # the files as of the last sync of their directory
        self.synced: dict[int, bytes] = {}

    def describe(self, path: str = "") -> str:
        return f"memory:{path}"

    def open(self, path: str, *, create: bool = False) -> MemoryFile:
        if path not in self.files:
            if not create:
                raise FileNotFoundError(path)
            self.files[path] = bytearray()
        return MemoryFile(self, path)

    async def create(self, path: str) -> MemoryFile:
        self.files[path] = bytearray()
        return MemoryFile(self, path)

    def exists(self, path: str) -> bool:
        return path in self.files

    def list(self, path: str = "") -> "list[str]":
        head = f"{path}/" if path else ""
        return sorted({name[len(head) :].split("/")[0] for name in self.files if name.startswith(head)})

    def make_dir(self, path: str = "") -> None:
        return

    def rename(self, source: str, target: str) -> None:
        self.files[target] = self.files.pop(source)

    def remove(self, path: str) -> None:
        del self.files[path]

    async def sync_dir(self, path: str = "") -> None:
        await asyncio.sleep(0)
        self.durable = dict(self.files)

    def lock(self) -> DirectoryLock:
        raise NotImplementedError

    def deleted(self) -> bool:
        return False

    def free_bytes(self) -> int | None:
        return None

    def crash(self) -> None:
        self.files = {name: bytearray(self.synced.get(id(data), b"")) for name, data in self.durable.items()}


def limit_disk(monkeypatch: pytest.MonkeyPatch, disk: MemoryDisk, size_bytes: int) -> list[int]:
    """The disk is full at this size. Returns a list that gets the size of each write that fails."""
    append = MemoryFile.append
    refused: list[int] = []

    def limited(file: MemoryFile, data: bytes) -> None:
        if file.disk is disk and sum(map(len, disk.files.values())) + len(data) > size_bytes:
            refused.append(len(data))
            raise OSError("no space left")
        append(file, data)

    monkeypatch.setattr(MemoryFile, "append", limited)
    return refused
