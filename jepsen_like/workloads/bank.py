"""The bank workload: wallets with a model pay each other by `after_save`, while two versions of the model replace each other.

Senders and receivers refuse or fail after they have made their changes (`wallets.py`). A refused credit is refunded. Wallets set
reminders, stop when idle, move and retire. One is a singleton. A guest pays once and is never called again, so only the library can
start it. Neighbouring nodes begin with different versions, and a node changes its version at each start. In the simulation, the seed
chooses the state store. Beside the payments, there are rushes on two other entities (`turnstiles.py`), and `alarms.py`.

What must hold is in `checkers/transfers.py`. It is checked twice after the heal: on the stored states before anyone has called an
entity, and again after all have been started.
"""

import asyncio
import itertools
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import TYPE_CHECKING, Any

from quorate.core import CallError, QuorateError, Ref, RemoteError
from quorate.jepsen_like.checkers import check_liveness
from quorate.jepsen_like.checkers.transfers import FATES, Statement, check_transfers, check_variety
from quorate.jepsen_like.record import Window
from quorate.jepsen_like.simulation import SimEvent, Stream
from quorate.jepsen_like.verdict import Verdict, judge
from quorate.node import Node
from quorate.registry import Name, SingletonError, factory

from .base import CLIENTS_PER_NODE, PlannedOp, Workload, draw_request_s, no_surprises, on_all, planned, probe
from .bursts import Bottleneck
from .context import Outcome, RunContext
from .stores import Database, FullDatabase, restart_with
from .wallet_moments import CLEARED, CLOSING, CREDITED, DEBITED, RUSHED

if TYPE_CHECKING:
    from .wallets import Wallet

TILL = "till"  # the singleton
ENTITIES = tuple(f"wallet/{number}" for number in range(4))
WALLETS = (TILL, *ENTITIES)
OPERATIONS = ("pay",) * 9 + ("guest", "move") * 3 + ("read", "close") * 2
PAYMENTS = ("accepted",) * 6 + tuple(FATES)
CLOSINGS = ("accepted", "accepted", "accepted", "sender refuses", "sender fails")
REMINDERS_S = (None, None, None, 0.0, 0.2, 3.0)
CROSSED = FOLLOWED = 0.3  # the chances that a payment meets one the other way, and that another takes its way
VISITS = 0.4  # of the rate: those are added, and a payment costs several commits
RUSHES, VISITORS = 0.1, 3  # the chance that all nodes rush after an operation, and the visitors of each
ALARM_S = 2  # between two alarms
CALL_S, LOOK_S = 3.0, 2.0
READY_S = 40.0  # after the heal, until a wallet can be read
DELIVERED_S = 90.0  # after the heal; a failure is repeated after up to 60 s
TOGETHER = 32  # requests at the end


class BankWorkload(Workload):
    """The workload that the module docstring describes."""

    name = "bank"
    doc = "transfers between typed wallets by after_save, with refusals, retirements and deploys"
    has_bursts = True
    moments = (DEBITED, CREDITED, CREDITED, CLEARED, CLOSING, RUSHED)
    moves_states = True

    def __init__(self) -> None:
        from . import alarms, turnstiles, wallets  # only their models need pydantic

        self._app = wallets
        self._alarms = alarms
        self._turnstiles = turnstiles
        self._starts: Counter[str] = Counter()  # of simulated nodes
        self._database: Database | None = None

    def choose(self, stream: Stream) -> None:
        self.request_s = draw_request_s(stream)

    def plan(self, stream: Stream, nodes: Sequence[str], time_s: float, rate: float) -> tuple[PlannedOp, ...]:
        ids = itertools.count(1)
        rushers = range(
            CLIENTS_PER_NODE * len(nodes), (CLIENTS_PER_NODE + 1) * len(nodes)
        )  # one on each node

        def payment(to: str) -> dict[str, Any]:
            return _payment(next(ids), to, stream.choice(PAYMENTS), stream.choice(REMINDERS_S))

        def draw(stream: Stream) -> tuple[str, str, Any]:
            f, key = stream.choice(OPERATIONS), stream.choice(WALLETS)
            if f in ("pay", "guest"):
                value = payment(stream.choice(WALLETS))
                return "pay", key if f == "pay" else f"guest/{value['id']}", value
            if f == "close":
                return f, stream.choice(ENTITIES[1:]), {"id": next(ids), "fate": stream.choice(CLOSINGS)}
            return f, key, stream.choice([*nodes, None]) if f == "move" else None

        ops: list[PlannedOp] = []
        for op in planned(stream, nodes, time_s, rate * VISITS, draw):
            ops.append(op)
            if op.f == "pay" and op.key in WALLETS:
                if stream.chance(CROSSED):
                    other = (op.client + 1) % (CLIENTS_PER_NODE * len(nodes))
                    ops.append(PlannedOp(op.at_s, other, "pay", op.value["to"], payment(op.key)))
                while stream.chance(FOLLOWED):
                    ops.append(PlannedOp(op.at_s, op.client, "pay", op.key, payment(op.value["to"])))
            if stream.chance(RUSHES):
                key = stream.choice(self._turnstiles.KEYS)
                ops += [
                    PlannedOp(op.at_s, client, "rush", key, [next(ids) for _ in range(VISITORS)])
                    for client in rushers
                ]
        for number, at_s in enumerate(range(0, int(time_s), ALARM_S), 1):
            ops.append(PlannedOp(at_s, rushers[number % len(nodes)], "wind", "alarms", number))
        return tuple(sorted(ops, key=lambda op: op.at_s))

    # -- deploys -------------------------------------------------------------------------------------------

    def exports_at(self, context: RunContext, node: str, start: int) -> Sequence[Any]:
        kind = self._app.StampedWallet if (context.nodes.index(node) + start) % 2 else self._app.PlainWallet
        witnesses = [factory(one, context) for one in (kind, self._alarms.Alarm)]
        return *witnesses, self._app.Archive, self._turnstiles.Turnstile

    def happened(self, context: RunContext, event: SimEvent) -> None:
        if event.kind == "started" and not context.real:
            self._prepare_start(context, event.node)

    def _prepare_start(self, context: RunContext, node: str) -> None:
        self._starts[node] += 1
        context.sim.configure(node, exports=(*self.exports_at(context, node, self._starts[node]), Bottleneck))

    def _kind(self, node: Node) -> "type[Wallet[Any]]":
        return next(kind for kind in node.exports.servers().values() if issubclass(kind, self._app.Wallet))

    async def begin(self, context: RunContext) -> None:
        if not context.real:
            for node in context.nodes:
                self._prepare_start(context, node)
            if context.stream.chance(0.3):
                self._database = context.stream.choice([Database, FullDatabase])(context)
                self._database.troubled = False
            on_voters = not context.sim.has_database and context.stream.chance(0.3)
            await restart_with(context, self._database or ("voters" if on_voters else None))
        await self._rehearse(context)
        if self._database is not None:
            self._database.troubled = True
        context.started_s = context.now

    async def _rehearse(self, context: RunContext) -> None:
        """Do each thing once before the faults, which may leave the clients little time. This also leaves work that is due."""
        ids, (a, b, *_), here = itertools.count(-1, -1), ENTITIES, context.nodes[0]

        async def do(f: str, key: str, value: Any = None) -> None:
            await context.on(
                here, self._perform, context.new_process(), PlannedOp(0.0, 0, f, key, value).as_json()
            )

        await context.on(here, self._probe, WALLETS, "at first ")
        await do("wind", "alarms", 0)
        for node in (*context.nodes[:2], here):
            await do("move", a, node)
            await context.on(here, self._await_owner, a, node)
            await do("pay", a, _payment(next(ids), b, "accepted", 3.0))
        for fate in reversed(list(FATES)):
            await do("pay", b, _payment(next(ids), a, fate, None))
        await do("close", b, {"id": next(ids), "fate": "accepted"})
        await do("pay", ENTITIES[2], _payment(next(ids), TILL, "accepted", None))
        await context.on(here, self._await_idle, ENTITIES[2])

    async def _await_owner(self, context: RunContext, node: str, key: str, owner: str) -> None:
        singletons, until_s = context.node(node).singletons, context.now + READY_S
        wanted = singletons.partition_of(self._kind(context.node(node)), key), context.full(owner)
        while context.now < until_s and all(
            (one.name, one.owner) != wanted for one in singletons.partitions()
        ):
            await context.sleep(0.05)

    async def _await_idle(self, context: RunContext, node: str, key: str) -> None:
        here, until_s = context.node(node), context.now + READY_S
        while context.now < until_s:
            if (info := await here.entities(self._kind(here)).show(key)) is not None and not info.running:
                context.note("witness", "idle", key)
                return
            await context.sleep(0.2)

    # -- the clients ---------------------------------------------------------------------------------------

    async def act(self, context: RunContext, node: str, process: int, op: PlannedOp) -> bool:
        here, action = context.node(node), getattr(self, f"_{op.f}")

        async def attempt() -> Outcome:
            try:
                return "ok", await action(context, here, op)
            except (self._app.Declined, SingletonError) as error:
                return "fail", {"error": type(error).__name__}
            except CallError as error:
                planned = self._app.PlannedFailure.__name__ in str(error)
                if isinstance(error, RemoteError) and error.outcome == "yes" and not planned:
                    context.surprise(f"{op.f} {op.key}", error)
                return "fail" if error.outcome == "no" else "info", {"error": type(error).__name__}

        return await context.operation(process, op.f, op.key, op.value, attempt)

    async def _find(self, node: Node, key: str) -> "Ref[Wallet[Any]]":
        if key == TILL:
            return await node.singleton(Name(self._kind(node), key), timeout_s=CALL_S)
        return node.entity(self._kind(node), key)

    async def _pay(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        payment, wallet = self._app.Payment(**op.value, at_s=context.now), await self._find(node, op.key)
        singleton = await self._find(node, TILL) if payment.to == TILL else None
        if payment.id % 3 == 0 and op.key not in ENTITIES[1:]:  # a wallet that retires forgets its keys
            wallet = wallet.once(payment.id)
        await wallet.within(CALL_S).call(self._kind(node).pay, payment, singleton)

    async def _close(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        wallet = await self._find(node, op.key)
        await wallet.within(CALL_S).call(self._kind(node).close, op.value["id"], op.value["fate"])

    async def _read(self, context: RunContext, node: Node, op: PlannedOp) -> Statement:
        return await self._statement(node, op.key)

    async def _rush(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        await self._turnstiles.rush(context, node, op.key, op.value)

    async def _wind(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        await self._alarms.wind(context, node, op.value)

    async def _move(self, context: RunContext, node: Node, op: PlannedOp) -> None:
        name = op.key if op.key == TILL else node.singletons.partition_of(self._kind(node), op.key)
        await node.singletons.move(name, None if op.value is None else context.full(op.value))

    async def _statement(self, node: Node, key: str) -> Statement:
        return await (await self._find(node, key)).within(CALL_S).call(self._kind(node).read)

    # -- the end -------------------------------------------------------------------------------------------

    async def settle(self, context: RunContext) -> None:
        if self._database is not None:
            self._database.troubled = False
        healed_s = context.now
        asked = [op for op in context.history if op.type == "invoke"]
        keys = sorted({*WALLETS, *(str(op.key) for op in asked if op.f == "pay")})
        closings = [op.value["id"] for op in asked if op.f == "close"]
        reader = next(filter(context.ready, context.nodes))
        look = partial(context.on, reader, self._look, keys, closings)
        await _note_settled(context, "unprompted", look, DELIVERED_S)
        await context.on(reader, self._probe, keys, "at last ")
        await on_all(context, self._probe, WALLETS)
        await context.sleep(LOOK_S)
        await _note_settled(context, "transfers", look, READY_S)
        await context.on(reader, self._note_visitors)
        await self._alarms.await_rings(context, healed_s + DELIVERED_S)

    async def _note_visitors(self, context: RunContext, node: str) -> None:
        await self._turnstiles.note_visitors(context, node, READY_S)

    async def _look(
        self, context: RunContext, node: str, keys: Sequence[str], closings: Sequence[int]
    ) -> list[Statement] | None:
        """Return all statements without starting an entity, or None if an owner does not answer."""
        here, turns = context.node(node), asyncio.Semaphore(TOGETHER)

        async def look(key: str | int) -> list[Statement]:
            if key == TILL:
                return [await self._statement(here, TILL)]
            kind = self._kind(here) if isinstance(key, str) else self._app.Archive
            async with turns:
                info = await here.entities(kind, timeout_s=CALL_S).show(key)
            return [] if info is None else self._app.statements_in(info)

        statements: list[Statement] = []
        for found in await asyncio.gather(*map(look, keys), *map(look, closings), return_exceptions=True):
            if isinstance(found, QuorateError):
                return None
            if isinstance(found, BaseException):
                raise found
            statements += found
        return statements

    async def _probe(self, context: RunContext, node: str, keys: Sequence[str], when: str = "") -> None:
        here, turns = context.node(node), asyncio.Semaphore(TOGETHER)

        async def reach(key: str) -> None:
            async with turns:
                await probe(
                    context, node, f"{key} {when}from {node}", READY_S, partial(self._statement, here, key)
                )

        await asyncio.gather(*map(reach, keys))

    def check(self, context: RunContext) -> tuple[list[Verdict], list[Window]]:
        history = context.history
        ends = {op.key: op.value for op in history.notes("statements")}
        verdicts = [
            judge(name, ["the stored states could not be read after the heal"], 1, "no statements")
            if ends.get(name) is None
            else check_transfers(history, ends[name], name)
            for name in ("transfers", "unprompted")
        ]
        return [
            *verdicts,
            check_variety(history, ends.get("transfers") or ()),
            self._turnstiles.check_rushes(history),
            self._alarms.check_alarms(history),
            check_liveness(history, limit_s=READY_S),
            no_surprises(context, len(history)),
        ], []


def _payment(id_: int, to: str, fate: str, remind_s: float | None) -> dict[str, Any]:
    return {"id": id_, "to": to, "cents": 1 + id_ % 97, "fate": fate, "remind_s": remind_s}


async def _note_settled(
    context: RunContext, name: str, look: Callable[[], Awaitable[list[Statement] | None]], limit_s: float
) -> None:
    """Record the statements as soon as they are right, or else at the limit."""
    until_s, pause_s = context.now + limit_s, LOOK_S
    while True:
        statements = await look()
        if context.now >= until_s or (statements and check_transfers(context.history, statements)):
            context.note("witness", "statements", name, statements)
            return
        await context.sleep(min(pause_s, until_s - context.now))
        pause_s *= 1.5
