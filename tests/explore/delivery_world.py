"""The messages of one sender follow a singleton: the real `Route` on the sender's node, and a real `Delivery` on each host.

A message begins at most once, in the order of its sender, and only at the present owner. When all is quiet, each call has its reply
or an error. Unless a link or a node is lost, or the router stops waiting, each message has begun.

Assumptions:

* A link keeps the order, and repeats nothing. Its two ends notice its loss at different times, and a new link follows after that.
* Each host and the router learn of owners in order, each at its own time.
* A host begins no message from the commit of a move on, or after its session has ended. The world of ownership checks that.
* A timer that is not called a fault fires only when nothing else can happen.
* The sender's node does not die, and a node that dies does not return.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations, permutations

from quorate.core import Pid
from quorate.registry.records.singleton_records import Owner
from quorate.registry.routing import delivery_machine, route_machine
from quorate.registry.routing.delivery_machine import (
    Accept,
    Bounce,
    Delivery,
    Envelope,
    Flush,
    Flushed,
    Forward,
    Lost,
)
from quorate.registry.routing.route_machine import (
    CONFIRMED,
    FLUSHES,
    NO_FENCE,
    Fail,
    Phase,
    Route,
    RoutedMessage,
    Send,
    SendFlush,
)

from .world import Beyond, State, Step, World

UP, DEAD = "", "dead"  # a link is one of these, or else the name of the end that has not noticed its loss
BREAK = "break"  # in a queue: what follows waits for the next link

FORWARDED = "a message is forwarded"
RETURNED = "a message is returned"
DIRECT = "a call begins on arrival"
UNKNOWN = "a call fails with an unknown outcome"
REFUSED = "a message is refused, because a later one has passed"
TORN = "a flush reports that replies may be lost"
STRAY = "a local call takes the usual way, because a message was given up"

Owners = tuple[Owner | None, ...]  # the store: the owner at the revisions 1, 2, ...
Parcel = tuple[str, str, object]  # from which node, to which, and what


def pid(node: str) -> Pid:
    return Pid(node, 1, 1)


def link(one: str, other: str) -> str:
    return f"link {min(one, other)}{max(one, other)}"


@dataclass(frozen=True, slots=True)
class Direct:
    """A `DirectCall`."""

    envelope: Envelope


@dataclass(frozen=True, slots=True)
class Reply:
    sequence: int


@dataclass(slots=True)
class Host:
    """`fence` is the ownership whose shard it has. Those up to `lapsed` were in a session that has ended."""

    machine: Delivery
    knows: int = 0
    fence: int = 0
    lapsed: int = 0
    leaving: bool = False
    dead: bool = False
    mailbox: list[Envelope] = field(default_factory=list)
    cut_off: Envelope | None = None  # a call that still has to get its error

    def acts(self) -> int:
        """The fence under which it may begin a message, or 0."""
        return 0 if self.leaving or self.fence <= self.lapsed else self.fence

    def is_idle(self, fence: int) -> bool:
        return self.acts() == fence and not self.mailbox

    def has_lost(self, fence: int) -> bool:
        return self.dead or fence <= self.lapsed

    def is_dead(self) -> bool:
        return self.dead

    def has_work(self) -> bool:
        return bool(self.mailbox or self.cut_off or self.leaving or 0 < self.fence <= self.lapsed)

    def holds_items(self) -> bool:
        return bool(self.machine.waiting)

    def revision(self) -> int:
        return self.knows


def weigh(body: int) -> int:
    return 3


class Router:
    def __init__(self) -> None:
        self.route = Route(self.linked, weigh=weigh)
        self.unlinked: set[str] = set()
        self.knows = self.sent = self.ticks = 0
        self.unanswered: set[int] = set()

    def linked(self, host: Pid) -> bool:
        return host.node not in self.unlinked

    def outline(self) -> tuple[Phase, Owner | None, int, int]:
        return self.route.phase, self.route.label, self.knows, self.sent


def present(owners: Owners) -> Owner | None:
    return owners[-1]


def next_news(owners: Owners, node: str, knows: int) -> int:
    """The next revision at which an ownership of this node begins or ends, or 0. No message to the node has any other fence."""
    own = [revision for revision, owner in enumerate(owners, 1) if owner and owner.host.node == node]
    return min([one for fence in own for one in (fence, fence + 1) if knows < one <= len(owners)], default=0)


def head(queue: tuple[object, ...]) -> str | None:
    """The first item of a queue, in the words of a story."""
    match queue[0] if queue else BREAK:
        case Envelope(message=message) | Direct(Envelope(message=message)):
            return f"message {message.body}"
        case Bounce(parcel):
            return f"the returned message {parcel.message.body}"
        case Flush(token=token):
            return "the confirmation of a flush" if token == CONFIRMED else "a flush"
        case Flushed():
            return "the reply to a flush"
        case Lost():
            return "the notice that messages may be lost"
        case Reply():
            return "a reply"
    return None


@dataclass
class Messages(World):
    """`a` is the first owner. `sender` sends `messages`, while the `changes` happen in this order. The faults are of the kinds in `troubles`.

    A change is a "move" to another of the `hosts` or one "to b", a "renewal", a "stop" after which any host takes over, or "any" of these.
    With `steady`, the sender has had a reply before, so that its calls take the direct way. If it is `uninformed`, it hears
    nothing from the store and keeps its own links, and only has to see its calls end.
    """

    messages: tuple[str, ...]
    sender: str = "c"
    hosts: str = "ab"
    changes: tuple[str, ...] = ("move",)
    faults: int = 0
    troubles: tuple[str, ...] = ("link", "session", "death", "timer")
    steady: bool = False
    uninformed: bool = False
    goals: tuple[str, ...] = field(default=(), repr=False)

    def __post_init__(self) -> None:
        self.nodes = sorted({*self.hosts, self.sender})
        self.queues = [f"{one}>{other}" for one, other in permutations(self.nodes, 2)]
        self.links = [link(*pair) for pair in combinations(self.nodes, 2)]

    def parts(self) -> dict[str, object]:
        first, router = Owner(pid("a"), 1), Router()
        hosts = {node: Host(Delivery(pid(node))) for node in self.hosts}
        hosts["a"].machine.gained(1)
        router.route.owner_seen(first, 1)
        hosts["a"].knows = hosts["a"].fence = router.knows = 1
        if self.steady:
            [send] = router.route.send(0, call=True)
            assert isinstance(send, Send)
            hosts["a"].machine.arrived(Envelope(pid(self.sender), 1, send.message))
            hosts["a"].machine.answered(pid(self.sender), send.message.sequence)
            router.route.answered(send.message.sequence)
        records = {"store": (first,), "changes": 0, "begun": (), "may lose": False}
        return {
            "router": router,
            **hosts,
            **records,
            **dict.fromkeys(self.queues, ()),
            **dict.fromkeys(self.links, UP),
        }

    def steps(self, state: State, part: str) -> Iterator[Step]:
        if part == "router":
            yield from self._router_steps(state)
        elif part == "store":
            yield from self._store_steps(state)
        elif part in self.hosts:
            yield from self._host_steps(state, part)
        elif part in self.links:
            yield from self._link_steps(state, part)
        elif part in self.queues and (item := state.ask(part, head)):
            yield Step(f"{part[2]} receives {item} from {part[0]}", self.receive, part)

    def check_quiet(self, state: State) -> None:
        router = state["router"]
        assert not router.unanswered, f"the calls {router.unanswered} never end"
        if self.uninformed:
            return
        assert router.route.phase is Phase.DIRECT and not router.route.waiting, (
            "the router never finds the owner"
        )
        for node in self.hosts:
            assert not state.ask(node, Host.holds_items), f"{node} holds a message or a flush for ever"
        assert state["may lose"] or len(state["begun"]) == router.sent, "a message is lost without a fault"

    # The sender and its router

    def _router_steps(self, state: State) -> Iterator[Step]:
        me = self.sender
        phase, label, knows, sent = state.ask("router", Router.outline)
        if sent < len(self.messages):
            yield Step(f"{me} sends message {sent + 1}, a {self.messages[sent]}", self.send)
        if (behind := knows < state.ask("store", len)) and not self.uninformed:
            yield Step(f"the router on {me} learns of revision {knows + 1}", self.see_owner)
        if phase is Phase.SWITCHING and label is not None:
            if "timer" in self.troubles:
                yield Step(f"{me} repeats its flush early", self.tick, 1, fault=True)
                yield Step(f"{me} repeats its flush until it gives up", self.tick, FLUSHES + 1, fault=True)
            if knows > label.fence and state.ask(label.host.node, Host.has_lost, label.fence):
                yield Step(
                    f"{me} stops waiting for {label.host.node}, which has no session",
                    self.host_gone,
                    optional=True,
                )
        if phase in (Phase.SWITCHING, Phase.CUT) and not behind and self._is_still(state):
            yield Step(f"the timer of {me} fires", self.timer)

    def _is_still(self, state: State) -> bool:
        return (
            not any(state.ask(queue, len) for queue in self.queues)
            and all(state[one] in (UP, DEAD) for one in self.links)
            and not any(state.ask(node, Host.has_work) or self._news(state, node) for node in self.hosts)
            and not any(self._store_steps(state))
        )

    def send(self, state: State) -> None:
        router, me = state["router"], self.sender
        route, call = router.route, self.messages[router.sent] == "call"
        router.sent = number = router.sent + 1
        owner = route.direct_to if call else None
        if owner is not None and owner.host.node == me and state.ask(me, Host.is_idle, owner.fence):
            if not route.strays:
                state.reach(DIRECT)
                self._begin(state, me, owner.fence, number)
                return
            state.reach(STRAY)
        if call:
            router.unanswered.add(number)
        if owner is not None and owner.host.node != me and route.steady:
            message = RoutedMessage(route.send_call(number), number, True)
            self._transmit(state, [(me, owner.host.node, Direct(Envelope(pid(me), owner.fence, message)))])
        else:
            self._route(state, route.send(number, call=call))

    def see_owner(self, state: State) -> None:
        router = state["router"]
        router.knows += 1
        self._route(state, router.route.owner_seen(state["store"][router.knows - 1], router.knows))

    def tick(self, state: State, times: int) -> None:
        """Of several equal flushes, only the last one travels."""
        route = state["router"].route
        for _ in range(times):
            effects = route.tick()
            if route.phase is not Phase.SWITCHING:
                state["may lose"] = True
                break
        else:
            if times > 1:
                raise Beyond  # it knows no later owner, so it does not give up
        self._route(state, effects)

    def timer(self, state: State) -> None:
        state["router"].ticks += 1
        assert state["router"].ticks <= FLUSHES + 1, "the router never finds the owner"
        self._route(state, state["router"].route.tick())

    def host_gone(self, state: State) -> None:
        route, state["may lose"] = state["router"].route, True
        self._route(state, route.host_gone(route.label.host))

    def _route(self, state: State, effects: list[route_machine.Effect]) -> None:
        self._transmit(state, self._routed(state, effects))

    def _routed(self, state: State, effects: list[route_machine.Effect]) -> list[Parcel]:
        """What `SingletonProxy.perform` does. Returns what has to be sent."""
        router, me, parcels = state["router"], self.sender, list[Parcel]()
        for effect in effects:
            match effect:
                case Send(owner, message):
                    parcels.append((me, owner.host.node, Envelope(pid(me), owner.fence, message)))
                case SendFlush(owner, token, over):
                    if owner.fence != NO_FENCE:
                        assert token <= state.ask("store", len), (
                            "the router flushes more often than the owner changes"
                        )
                    parcels.append((me, owner.host.node, Flush(pid(me), owner.fence, token, over)))
                case Fail(message):
                    assert state["may lose"], f"call {message.body} fails without a fault"
                    state.reach(UNKNOWN)
                    state.tell(f"call {message.body} fails")
                    router.unanswered.remove(message.body)
        assert router.route.waiting_bytes == weigh(0) * router.route.waiting
        if router.route.phase is Phase.DIRECT:
            router.ticks = 0
        return parcels

    def _at_router(self, state: State, item: object) -> list[Parcel]:
        router = state["router"]
        match item:
            case Bounce(parcel):
                state.reach(RETURNED)
                return self._routed(state, router.route.bounced(parcel.message))
            case Flushed(_, token, owner, torn, alive):
                if torn:
                    state.reach(TORN)
                return self._routed(state, router.route.flushed(token, owner, torn, alive=alive))
            case Lost(_, via):
                return self._routed(state, router.route.lost(via))
            case Reply(sequence) if (number := router.route.answered(sequence)) is not None:
                router.unanswered.remove(number)
        return []

    # The store, and the hosts

    def _store_steps(self, state: State) -> Iterator[Step]:
        owner = state.ask("store", present)
        if owner is None:
            for node in self.hosts:
                if not state.ask(node, Host.is_dead):
                    yield Step(f"{node} becomes the owner", self.record, node)
        elif state.ask(owner.host.node, Host.has_lost, owner.fence):
            yield Step(f"the store ends the session of {owner.host.node}", self.record, None)

    def _news(self, state: State, node: str) -> int:
        if state.ask(node, Host.is_dead):
            return 0
        return state.ask("store", next_news, node, state.ask(node, Host.revision))

    def _host_steps(self, state: State, node: str) -> Iterator[Step]:
        host, owner = state[node], state.ask("store", present)
        if host.dead:
            return
        if host.cut_off is not None:
            yield Step(f"{node} fails the call that was cut off", self.fail_cut_off, node)
        if 0 < host.fence <= host.lapsed:
            yield Step(f"{node} notices that its session has ended", self.end, node)
            return
        if revision := self._news(state, node):
            yield Step(f"the host {node} learns of revision {revision}", self.learn, node, revision)
        if host.acts() and host.mailbox:
            yield Step(f"{node} handles message {host.mailbox[0].message.body}", self.handle, node)
        if host.acts():
            yield from self._changes(state, node)
        has_session = host.fence or (
            owner is not None and owner.host.node == node and owner.fence > host.lapsed
        )
        if "session" in self.troubles and has_session:
            yield Step(f"{node} loses its session", self.lapse, node, False, fault=True)
            if host.acts() and host.mailbox and host.mailbox[0].message.call and host.cut_off is None:
                yield Step(
                    f"{node} loses its session in the middle of a call", self.lapse, node, True, fault=True
                )
        mortal = "death" in self.troubles and node != self.sender and host.knows
        if mortal and all(state[link(node, other)] == UP for other in self.nodes if other != node):
            yield Step(f"{node} dies", self.die, node, fault=True)

    def _changes(self, state: State, node: str) -> Iterator[Step]:
        change = (*self.changes, None)[state["changes"]]
        if change in ("stop", "any"):
            yield Step(f"the singleton on {node} stops", self.stop, node, optional=True)
        if change in ("renewal", "any"):
            yield Step(f"{node} renews its ownership", self.commit, node, node, optional=True)
        for target in self.hosts:
            if (
                change in ("move", "any", f"to {target}")
                and target != node
                and not state.ask(target, Host.is_dead)
            ):
                yield Step(f"{node} commits a move to {target}", self.commit, node, target, optional=True)

    def record(self, state: State, node: str | None) -> None:
        revision = len(state["store"]) + 1
        state["store"] += (None if node is None else Owner(pid(node), revision),)
        state.tell(f"that is revision {revision}")

    def commit(self, state: State, node: str, target: str) -> None:
        state[node].leaving = True
        state["changes"] += 1
        self.record(state, target)

    def stop(self, state: State, node: str) -> None:
        state["changes"] += 1
        self.record(state, None)
        self.end(state, node)

    def lapse(self, state: State, node: str, in_a_call: bool) -> None:
        host = state[node]
        if in_a_call:
            host.cut_off = host.mailbox.pop(0)
            self._begin(state, node, host.fence, host.cut_off.message.body)
        host.lapsed = state.ask("store", len)

    def fail_cut_off(self, state: State, node: str) -> None:
        envelope, state[node].cut_off = state[node].cut_off, None
        self._transmit(state, self._answer(state, node, envelope))

    def end(self, state: State, node: str) -> None:
        host = state[node]
        unhandled, host.mailbox, host.fence, host.leaving = host.mailbox, [], 0, False
        self._deliver(state, node, host.machine.ended(unhandled))

    def learn(self, state: State, node: str, revision: int) -> None:
        """What `ShardOwner.owner_changed` does to the `Inbox`."""
        host, owner = state[node], state["store"][revision - 1]
        host.knows, leaving, host.leaving = revision, host.leaving, False
        is_mine = owner is not None and owner.host.node == node
        if leaving and not is_mine:
            unhandled, host.mailbox, host.fence = host.mailbox, [], 0
            self._deliver(state, node, host.machine.moved(owner, unhandled))
        elif is_mine and revision > host.lapsed:
            host.fence = revision
            self._deliver(state, node, (host.machine.renewed if leaving else host.machine.gained)(revision))
        self._deliver(state, node, host.machine.caught_up_to(revision - (is_mine and not host.fence)))

    def handle(self, state: State, node: str) -> None:
        envelope = state[node].mailbox.pop(0)
        self._begin(state, node, state[node].fence, envelope.message.body)
        if envelope.message.call:
            self._transmit(state, self._answer(state, node, envelope))

    def _answer(self, state: State, node: str, envelope: Envelope) -> list[Parcel]:
        state[node].machine.answered(envelope.router, envelope.message.sequence)
        return [(node, self.sender, Reply(envelope.message.sequence))]

    def _begin(self, state: State, node: str, fence: int, number: int) -> None:
        begun = state["begun"]
        assert state.ask("store", present) == Owner(pid(node), fence), (
            f"{node} begins a message, but is not the owner"
        )
        assert number not in begun, f"message {number} begins twice"
        assert number > max(begun, default=0), f"message {number} begins after message {max(begun)}"
        state["begun"] += (number,)

    def _deliver(self, state: State, node: str, effects: list[delivery_machine.Effect]) -> None:
        self._transmit(state, self._delivered(state, node, effects))

    def _delivered(self, state: State, node: str, effects: list[delivery_machine.Effect]) -> list[Parcel]:
        """What `Inbox.perform` does. Returns what has to be sent."""
        parcels: list[Parcel] = []
        for effect in effects:
            match effect:
                case Accept(envelope):
                    assert envelope.fence == state[node].fence, (
                        f"{node} accepts a message, but is not the owner"
                    )
                    state[node].mailbox.append(envelope)
                case Forward(to, Flush() as flush, via) if state[link(node, to.node)] == DEAD:
                    parcels.append((node, self.sender, Lost(flush.router, via)))
                case Forward(to, item):
                    if isinstance(item, Envelope):
                        state.reach(FORWARDED)
                    parcels.append((node, to.node, item))
                case _:
                    parcels.append((node, self.sender, effect))
        return parcels

    def _at_host(self, state: State, node: str, item: Direct | Envelope | Flush) -> list[Parcel]:
        if isinstance(item, Direct):
            item = item.envelope
            if state.ask(node, Host.is_idle, item.fence):
                state.reach(DIRECT)
                self._begin(state, node, item.fence, item.message.body)
                return [(node, self.sender, Reply(item.message.sequence))]
        effects = state[node].machine.arrived(item)
        if isinstance(item, Envelope) and not effects and not state[node].machine.waiting:
            state.reach(REFUSED)
        return self._delivered(state, node, effects)

    # Links

    def _link_steps(self, state: State, part: str) -> Iterator[Step]:
        for node, peer in () if self.uninformed and self.sender in part[-2:] else permutations(part[-2:]):
            if state[part] == UP and "link" in self.troubles:
                yield Step(f"{node} loses its link with {peer}", self.cut, node, peer, fault=True)
            elif state[part] == node:
                yield Step(f"{node} notices that its link with {peer} is lost", self.notice, node, peer)

    def receive(self, state: State, queue: str) -> None:
        item, state[queue] = state[queue][0], state[queue][1:]
        self._transmit(state, self._arrived(state, queue[2], item))

    def cut(self, state: State, node: str, peer: str) -> None:
        """The peer may still receive what was sent to it."""
        state[link(node, peer)], state[f"{peer}>{node}"], state["may lose"] = peer, (), True
        state[f"{node}>{peer}"] += (BREAK,)
        self._transmit(state, self._down(state, node, peer))

    def die(self, state: State, node: str) -> None:
        state[node], state["may lose"] = Host(Delivery(pid(node)), dead=True), True
        for peer in self.nodes:
            if peer != node:
                state[link(node, peer)], state[f"{peer}>{node}"] = peer, ()

    def notice(self, state: State, node: str, peer: str) -> None:
        """Unless the peer is dead, a new link follows."""
        queue = state[f"{peer}>{node}"]
        alive = BREAK in queue
        state[f"{peer}>{node}"] = queue[queue.index(BREAK) + 1 :] if alive else ()
        state[link(node, peer)] = UP if alive else DEAD
        self._transmit(state, self._down(state, node, peer))
        if alive and self.sender in (node, peer):
            router = state["router"]
            router.unlinked -= {node, peer}
            if router.route.phase is Phase.CUT:
                self._route(state, router.route.tick())

    def _down(self, state: State, node: str, peer: str) -> list[Parcel]:
        parcels = (
            self._delivered(state, node, state[node].machine.host_down(pid(peer)))
            if node in self.hosts
            else []
        )
        if node == self.sender:
            state["router"].unlinked.add(peer)
            parcels += self._routed(state, state["router"].route.host_down(pid(peer)))
        return parcels

    def _arrived(self, state: State, node: str, item: object) -> list[Parcel]:
        if isinstance(item, Direct | Envelope | Flush):
            return self._at_host(state, node, item)
        return self._at_router(state, item)

    def _transmit(self, state: State, parcels: list[Parcel]) -> None:
        """What `SingletonTransport.send` does. A node handles what it sends to itself before anything else."""
        while parcels:
            node, to, item = parcels.pop(0)
            if node == to:
                parcels += self._arrived(state, to, item)
            elif (status := state[link(node, to)]) == DEAD:
                parcels += self._down(state, node, to)
            elif status != node:
                state[f"{node}>{to}"] += (item,)


CAST_AND_CALL, TWO_CALLS = ("cast", "call"), ("call", "call")
LINK, TIMER = ("link",), ("timer",)

CHANGE = Messages(CAST_AND_CALL, changes=("any",), steady=True, goals=(FORWARDED, RETURNED, DIRECT))
LOST_LINK = Messages(CAST_AND_CALL, faults=1, troubles=LINK, goals=(UNKNOWN, REFUSED, TORN))
COMES_HERE = Messages(CAST_AND_CALL, sender="b", faults=1, troubles=TIMER, goals=(DIRECT, STRAY, REFUSED))
UNINFORMED = Messages(("call",), faults=1, troubles=LINK, uninformed=True, goals=(UNKNOWN,))
DIRECT_CALL = Messages(("call",), faults=1, troubles=LINK, steady=True, goals=(DIRECT, UNKNOWN))
STOP = Messages(("cast", "cast"), changes=("stop",), faults=1, troubles=LINK, goals=(RETURNED,))
STOP_AND_MOVE = Messages(
    ("cast", "cast"), changes=("stop", "move"), faults=1, troubles=TIMER, goals=(RETURNED, FORWARDED)
)

SMALL = [CHANGE, LOST_LINK, COMES_HERE, UNINFORMED, DIRECT_CALL]
LARGE = [
    STOP,
    STOP_AND_MOVE,
    Messages(CAST_AND_CALL, sender="b", faults=1, steady=True, goals=(STRAY, RETURNED, UNKNOWN)),
    Messages(TWO_CALLS, faults=2, troubles=LINK, steady=True, goals=(DIRECT, TORN, REFUSED)),
    Messages(CAST_AND_CALL, hosts="abc", changes=("move", "any"), goals=(FORWARDED, RETURNED, DIRECT)),
    Messages(
        CAST_AND_CALL, hosts="abc", changes=("to b", "to c"), faults=1, troubles=LINK, goals=(STRAY, TORN)
    ),
    Messages(("call",), faults=1, goals=(FORWARDED, RETURNED, UNKNOWN, TORN)),
]
