"""The devices of the registry workload. They stay connected, and each node is a gateway for them.

A gateway registers each connection under its device's name, strong or available, with `replace=True` and `on_lost="regain"`.
It ties a membership of one group to the claim. Devices reconnect, often several times in a moment, and leave connections half
open. Most also do that when their gateway is slow to accept them, is paused, or has lost their name. In some simulated runs, the
nodes' wall clocks are wrong throughout. `checkers/newest.py` and `checkers/presence.py` have the rules.
"""

import asyncio
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from quorate.consensus import DiskFailed, NoQuorum, OutcomeUnknown, Overloaded, SessionLost, StoreStopped
from quorate.core import GenServer, Pid
from quorate.jepsen_like.checkers.newest import check_newest
from quorate.jepsen_like.checkers.presence import check_presence
from quorate.jepsen_like.history import History
from quorate.jepsen_like.simulation import NodeDied, NodeIsDown, SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict
from quorate.node import Node
from quorate.registry import ClaimLost, ConflictLost, GroupMember, NameTaken, NotLocal
from quorate.registry.names.registration import Scope

from .base import PlannedOp, Workload, on_all
from .connections import ConnectedClient, Connection, Dialer
from .context import RunContext

RECONNECT = "reconnect"
DEVICES = ("device/strong/0", "device/strong/1", "device/strong/2", "device/available/0")
ONLINE = "jepsen/online"  # the group
LOOK_S = 0.4  # between two lists of a gateway
SETTLE_S = 20.0
REGAIN_FOR_S = 8.0  # for each third connection
IMPATIENT = 0.7  # the chance that a device leaves a gateway in trouble
PATIENCE_S = 0.05, 1.2  # the range of its wait before that
SKEWED = 0.3  # of the simulated runs
SKEWS_S = (0.0, 0.03, -0.03, 0.5, -0.5, 300.0, -300.0)

_FAILED = (DiskFailed, NoQuorum, OutcomeUnknown, Overloaded, SessionLost, StoreStopped, ClaimLost, NotLocal)


def first_connections(nodes: Sequence[str]) -> list[PlannedOp]:
    """Spread the devices over the nodes, so that the first fault meets some."""
    how = {"half_open": False, "again_s": []}
    return [PlannedOp(0.0, place % len(nodes), RECONNECT, key, how) for place, key in enumerate(DEVICES)]


def draw_reconnect(stream: Stream) -> tuple[str, str, dict[str, Any]]:
    """The device dials the client's node. After each wait in `again_s`, it leaves that half open, and dials another."""
    waits = [stream.choice((0.0015, 0.003, 0.01, 0.1, 1.0)) for _ in range(stream.choice((0, 0, 1, 1, 2)))]
    return RECONNECT, stream.choice(DEVICES), {"half_open": stream.chance(0.7), "again_s": waits}


def is_device(key: str) -> bool:
    """A key may have the prefix of an attached cluster."""
    return key.endswith(DEVICES)


def _scope_of(key: str) -> Scope:
    return "available" if "/available/" in key else "strong"


class Socket(GenServer):
    """The process of one connection. Its end closes the connection."""

    def __init__(
        self, note: Callable[..., object], on_lost: Callable[[], None], closed: asyncio.Event
    ) -> None:
        self._note, self._on_lost, self._closed = note, on_lost, closed

    def handle_info(self, message: object) -> None:
        if isinstance(message, ClaimLost):
            self._on_lost()

    def terminate(self, reason: object) -> None:
        self._closed.set()
        if isinstance(reason, ClaimLost) and reason.owner is not None:
            loss = {"by": str(reason.owner), "fence": reason.fence, "held": isinstance(reason, ConflictLost)}
            self._note("displaced", value={"owner": str(self.pid), **loss})


@dataclass(slots=True)
class _Gateway:
    """One start of a node. A connection is the pair of its device's name and its number."""

    node: Node
    serving: dict[Pid, tuple[str, int]] = field(default_factory=dict)
    watched: dict[object, object] = field(default_factory=dict)  # numbers by name


class DeviceWorkload(Workload):
    """The part of a workload that the module docstring describes. A device exists from its first operation on."""

    def __init__(self) -> None:
        self._gateways: dict[str, _Gateway] = {}
        self._closed: dict[tuple[str, int], asyncio.Event] = defaultdict(asyncio.Event)
        # The others are those of the harness.
        self._devices: dict[str, ConnectedClient] = {}
        self._served: set[tuple[str, int]] = set()  # connections that were accepted, and are not in trouble
        self._skews: Stream | None = None

    def choose(self, stream: Stream) -> None:
        self._skews = stream if stream.chance(SKEWED) else None

    async def begin(self, context: RunContext) -> None:
        self._dialer = Dialer(context.nodes, context.ready, context.clock, Stream(context.seed, "devices"))
        self._epoch_s = context.clock.wall() - context.now

    # -- devices, in the harness ---------------------------------------------------------------------------

    def _reconnect(self, context: RunContext, node: str, key: str, how: dict[str, Any]) -> None:
        if self._skews is not None and not self._devices:
            for name in context.nodes:
                context.sim.jump(name, self._skews.choice(SKEWS_S))
        if key in self._devices:
            self._devices[key].reconnect(on=node, half_open=how["half_open"])
        else:
            self._devices[key] = ConnectedClient(self._dialer, partial(self._dial, context), key, node)
        self._dialer.start(self._dial_again(context, self._devices[key], how["again_s"]))

    async def _dial_again(self, context: RunContext, device: ConnectedClient, waits_s: list[float]) -> None:
        for wait_s in waits_s:
            await context.sleep(wait_s)
            device.reconnect(half_open=True)

    async def _dial(self, context: RunContext, connection: Connection) -> None:
        serving = context.on(connection.node, self._serve, connection.key, connection.number, self._epoch_s)
        self._dialer.start(self._pass_on_close(context, connection))
        self._dialer.start(self._lose_patience(context, connection.key, connection.number))
        await serving

    def _accepted(self, context: RunContext, key: str, number: int) -> None:
        self._served.add((key, number))

    def _in_trouble(self, context: RunContext, key: str, number: int) -> None:
        self._served.discard((key, number))
        self._dialer.start(self._lose_patience(context, key, number))

    def happened(self, context: RunContext, event: SimEvent) -> None:
        for key, device in self._devices.items():
            if event.kind == "paused" and device.newest.node == event.node:
                self._in_trouble(context, key, device.newest.number)

    async def _lose_patience(self, context: RunContext, key: str, number: int) -> None:
        device, random = self._devices[key], self._dialer.random
        await context.sleep(random.uniform(*PATIENCE_S))
        if device.newest.number == number and (key, number) not in self._served and random.chance(IMPATIENT):
            device.reconnect(half_open=True)

    async def _pass_on_close(self, context: RunContext, connection: Connection) -> None:
        await connection.wait_closed()
        with suppress(NodeDied, NodeIsDown):
            await context.on(connection.node, self._hang_up, connection.key, connection.number)

    # -- gateways, on the nodes ----------------------------------------------------------------------------

    def enter(self, context: RunContext, node: str) -> None:
        self._gateways[node] = _Gateway(context.node(node))
        for work in (self._watch_online, self._list_online):
            running = asyncio.ensure_future(context.on(node, work))
            running.add_done_callback(partial(_report_error, context))

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        context.tell(self._reconnect, node, op.key, op.value)
        return True

    async def _hang_up(self, context: RunContext, node: str, key: str, number: int) -> None:
        self._closed[key, number].set()

    async def _serve(self, context: RunContext, node: str, key: str, number: int, epoch_s: float) -> None:
        """`epoch_s` is what a right wall clock shows when the time of the history is 0."""
        here, closed = context.node(node), self._closed[key, number]
        serving, scope = self._gateways[node].serving, _scope_of(key)
        on_lost = partial(context.tell, self._in_trouble, key, number)
        pid = (await here.start(Socket, partial(context.note, node, key=key), on_lost, closed)).pid

        def note(f: str, **value: object) -> None:
            context.note(node, f, key, {"owner": str(pid), **value})

        def skew_s() -> float:
            return round(here.lowlevel.runtime.clock.wall() - epoch_s - context.now, 6)

        serving[pid] = key, number
        try:
            seen = here.registry.peek(key, scope=scope).value
            note("replacing", number=number, seen=None if seen is None else str(seen.pid), skew_s=skew_s())
            # A real process can be paused between this look at its clock and that of the call.
            asyncio.get_running_loop().call_soon(lambda: note("begun", skew_s=skew_s()))
            claim = await here.registry.register(
                key,
                pid,
                metadata=number,
                scope=scope,
                replace=True,
                on_lost="regain",
                regain_for_s=None if number % 3 else REGAIN_FOR_S,
            )
            note("accepted", fence=claim.fence)
            context.tell(self._accepted, key, number)
            here.groups.join(ONLINE, claim, metadata=number)
            await closed.wait()
        except NameTaken as taken:
            note("refused", by=str(taken.owner))
        except _FAILED as error:
            note("gave up", error=type(error).__name__)
        finally:
            del serving[pid]
            here.exit(pid, "shutdown")

    async def _watch_online(self, context: RunContext, node: str) -> None:
        """Keep a list by name, as a page that shows who is online would."""
        gateway = self._gateways[node]
        async with gateway.node.groups.watch(ONLINE) as changes:
            async for change in changes:
                if change.now is not None:
                    gateway.watched[change.now.name] = change.now.metadata
                elif change.before is not None:
                    del gateway.watched[change.before.name]

    async def _list_online(self, context: RunContext, node: str) -> None:
        here, serving = self._gateways[node].node, self._gateways[node].serving
        last: dict[str, object] = {}
        while True:
            await context.sleep(LOOK_S)
            # The claims come first, because one may end by the clock meanwhile, but none can begin.
            claims = [serving[one.pid] for one in here.registry.claims() if one.pid in serving]
            local = _pairs(here.groups.members(ONLINE, local=True))
            now = {"claims": claims, "local": local, "members": _pairs(here.groups.members(ONLINE))}
            if now != last:
                context.note(node, "listed", None, last := now)

    async def _view_of_devices(self, context: RunContext, node: str, keys: list[str]) -> dict[str, Any]:
        gateway, owners = self._gateways[node], {}
        for key in keys:
            with suppress(NoQuorum):
                if (entry := await gateway.node.registry.lookup(key, scope=_scope_of(key))) is not None:
                    owners[key] = entry.metadata
        members = gateway.node.groups.members(ONLINE)
        return {
            "owners": owners,
            "serving": list(gateway.serving.values()),
            "members": _pairs(members),
            "complete": members.complete,
            "watched": list(gateway.watched.items()),
        }

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        """Wait until all is as it should be, or for `SETTLE_S`, and record that. The devices stay connected."""
        until_s = context.now + SETTLE_S
        while self._devices:
            nodes = await on_all(context, self._view_of_devices, list(self._devices))
            newest = {key: device.newest.number for key, device in self._devices.items()}
            end = {"newest": newest, "nodes": nodes}
            if _is_settled(end) or context.now > until_s:
                context.note("witness", "devices", None, end)
                return
            await context.sleep(0.5)

    def disconnect(self) -> None:
        """End the devices. Raises the first undocumented error of a gateway."""
        self._dialer.close()


def check_devices(history: History) -> list[Verdict]:
    """Return no verdict if the run had no device."""
    return [check_newest(history), check_presence(history)] if history.notes("replacing") else []


def _is_settled(end: dict[str, Any]) -> bool:
    history = History()
    history.note(0.0, "witness", "devices", None, end)
    return all(check(history).outcome != "invalid" for check in (check_newest, check_presence))


def _pairs(members: list[GroupMember]) -> list[tuple[object, object]]:
    return [(member.name, member.metadata) for member in members]


def _report_error(context: RunContext, ended: asyncio.Future[None]) -> None:
    error = None if ended.cancelled() else ended.exception()
    if error is not None and not isinstance(error, NodeDied | StoreStopped):  # its node has ended
        context.surprise("a gateway", error)
