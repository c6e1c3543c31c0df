"""Routers and hosts of three nodes, with moves, crashes, expired sessions and lost links in between. Pure.

`World` is the network, the store and the singleton in one; every node has a `Route` and a `Delivery`. Links
deliver in order; a lost link drops everything in transit, in both directions. Each node applies the store's
events at its own time. A call on a steady route takes the direct way: if the singleton is idle, it does not pass `Delivery`.
"""

from collections import defaultdict, deque
from collections.abc import Callable
from dataclasses import dataclass

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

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
from quorate.registry.routing.route_machine import Fail, Failure, Phase, Route, RoutedMessage, Send

NODES = 3
Body = tuple[int, int]


def host_of(node: int) -> Pid:
    return Pid(f"n{node}", 1, 1)


def node_of(host: Pid) -> int:
    return int(host.node[1:])


@dataclass
class Direct:
    envelope: Envelope


class World:
    def __init__(self) -> None:
        self.events: list[tuple[int, Owner | None]] = []
        self.applied = [0] * NODES
        self.owner: Owner | None = None
        self.lapsed: set[int] = set()
        self.down: set[frozenset[int]] = set()
        self.channels: dict[tuple[int, int], deque[object]] = defaultdict(deque)
        self.queue: list[deque[Envelope]] = [deque() for _ in range(NODES)]
        self.sent = [0] * NODES
        self.calls: set[Body] = set()
        self.answered: set[Body] = set()
        self.failed: dict[Body, Failure] = {}
        self.handled: list[Body] = []
        self.begun_on_arrival: list[Body] = []
        self.delivery = [Delivery(host_of(node)) for node in range(NODES)]
        self.route = [Route(self.reachability(node), weigh=lambda _: 3) for node in range(NODES)]

    def reachability(self, node: int) -> Callable[[Pid], bool]:
        return lambda host: self.linked(node, node_of(host))

    def linked(self, a: int, b: int) -> bool:
        return a == b or frozenset((a, b)) not in self.down

    # Effects

    def transmit(self, a: int, b: int, message: object) -> bool:
        if self.linked(a, b):
            self.channels[a, b].append(message)
        return self.linked(a, b)

    def routed(self, node: int, effects: list[route_machine.Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Send):
                envelope = Envelope(host_of(node), effect.owner.fence, effect.message)
                self.transmit(node, node_of(effect.owner.host), envelope)
            elif isinstance(effect, Fail):
                assert isinstance(effect.message.body, tuple)
                self.failed[effect.message.body] = effect.failure
            else:
                flush = Flush(host_of(node), effect.owner.fence, effect.token, effect.over)
                self.transmit(node, node_of(effect.owner.host), flush)

    def delivered(self, node: int, effects: list[delivery_machine.Effect]) -> None:
        for effect in effects:
            if isinstance(effect, Accept):
                assert self.delivery[node].owned
                self.queue[node].append(effect.envelope)
            elif isinstance(effect, Forward):
                if not self.transmit(node, node_of(effect.to), effect.item):
                    self.delivered(node, self.delivery[node].host_down(effect.to))
            else:
                self.reply(
                    node, effect.parcel.router if isinstance(effect, Bounce) else effect.router, effect
                )

    def reply(self, node: int, router: Pid, message: object) -> None:
        if not self.transmit(node, node_of(router), message):
            self.delivered(node, self.delivery[node].host_down(router))  # the watch reports it synchronously

    # Events

    def send(self, node: int, call: bool) -> None:
        self.sent[node] += 1
        body = (node, self.sent[node])
        if call:
            self.calls.add(body)
        if call and self.route[node].steady:
            owner, sequence = self.route[node].direct_to, self.route[node].send_call(body)
            assert owner is not None
            envelope = Envelope(host_of(node), owner.fence, RoutedMessage(sequence, body, True))
            self.transmit(node, node_of(owner.host), Direct(envelope))
        else:
            self.routed(node, self.route[node].send(body, call=call))

    def receive(self, a: int, b: int) -> None:
        if not self.channels[a, b]:
            return
        message = self.channels[a, b].popleft()
        if isinstance(message, Direct):
            message = message.envelope
            if self.acting() == b and self.delivery[b].owned == message.fence and not self.queue[b]:
                assert isinstance(message.message.body, tuple)
                self.handled.append(message.message.body)
                self.begun_on_arrival.append(message.message.body)
                self.transmit(b, a, message.message.sequence)
                return
        if isinstance(message, Envelope | Flush):
            self.delivered(b, self.delivery[b].arrived(message))
        elif isinstance(message, Bounce):
            self.routed(b, self.route[b].bounced(message.parcel.message))
        elif isinstance(message, Flushed):
            self.routed(
                b, self.route[b].flushed(message.token, message.owner, message.torn, alive=message.alive)
            )
        elif isinstance(message, Lost):
            self.routed(b, self.route[b].lost(message.via))
        else:
            assert isinstance(message, int)
            call = self.route[b].answered(message)
            if call is not None:
                assert isinstance(call, tuple)
                self.answered.add(call)

    def apply(self, node: int) -> None:
        if self.applied[node] == len(self.events):
            return
        revision, owner = self.events[self.applied[node]]
        self.applied[node] += 1
        there = self.delivery[node]
        current = (
            self.events[-1][1] == owner and node not in self.lapsed
        )  # a host starts only what it still owns
        if owner is not None and owner.host == host_of(node) and current and there.owned != owner.fence:
            self.delivered(node, there.gained(owner.fence))
        self.delivered(node, there.caught_up_to(revision))
        self.routed(node, self.route[node].owner_seen(owner, revision))

    def change(self, owner: Pid | None) -> None:
        revision = len(self.events) + 1
        self.owner = None if owner is None else Owner(owner, revision)
        self.events.append((revision, self.owner))

    def acquire(self, node: int) -> None:
        if self.owner is None:
            self.lapsed.discard(node)
            self.change(host_of(node))

    def acting(self) -> int | None:
        """The node whose host knows that it owns the singleton."""
        if self.owner is None or node_of(self.owner.host) in self.lapsed:
            return None
        node = node_of(self.owner.host)
        return node if self.delivery[node].owned == self.owner.fence else None

    def handle(self) -> None:
        node = self.acting()
        if node is None or not self.queue[node]:
            return
        envelope = self.queue[node].popleft()
        assert isinstance(envelope.message.body, tuple)
        self.handled.append(envelope.message.body)
        if envelope.message.call:
            self.delivery[node].answered(envelope.router, envelope.message.sequence)
            self.reply(node, envelope.router, envelope.message.sequence)

    def move(self, target: int) -> None:
        node = self.acting()
        if node is None or target == node or target in self.lapsed:
            return
        self.change(host_of(target))
        assert self.owner is not None
        unhandled = list(self.queue[node])
        self.queue[node].clear()
        self.delivered(node, self.delivery[node].moved(self.owner, unhandled))

    def renew(self) -> None:
        node = self.acting()
        if node is not None:
            self.change(host_of(node))
            assert self.owner is not None
            self.delivered(node, self.delivery[node].renewed(self.owner.fence))

    def stop(self, *, lapse: bool) -> None:
        """The process crashed between two messages, or its host lost the session (which the store notices later)."""
        node = self.acting()
        if node is None:
            return
        unhandled = list(self.queue[node])
        self.queue[node].clear()
        if lapse:
            self.lapsed.add(node)
        else:
            self.change(None)
        self.delivered(node, self.delivery[node].ended(unhandled))

    def expire(self) -> None:
        if self.owner is not None and node_of(self.owner.host) in self.lapsed:
            self.change(None)

    def gone(self, node: int) -> None:
        """A router gives up a host whose session has ended."""
        label = self.route[node].label
        if label is None or self.applied[node] < len(self.events) or self.owner is not None:
            return
        if node_of(label.host) in self.lapsed:
            self.routed(node, self.route[node].host_gone(label.host))

    def cut(self, a: int, b: int) -> None:
        if a == b or not self.linked(a, b):
            return
        self.down.add(frozenset((a, b)))
        for here, there in ((a, b), (b, a)):
            self.channels[here, there].clear()
        for here, there in ((a, b), (b, a)):
            self.delivered(here, self.delivery[here].host_down(host_of(there)))
            self.routed(here, self.route[here].host_down(host_of(there)))

    def heal(self, a: int, b: int) -> None:
        if not self.linked(a, b):
            self.down.remove(frozenset((a, b)))
            self.routed(a, self.route[a].tick())
            self.routed(b, self.route[b].tick())

    def pause(self, node: int, is_paused: bool) -> None:
        self.routed(node, self.route[node].set_paused(is_paused))

    def converse(self, node: int) -> None:
        """Make a call, and deliver all that is in transit between its node and the owner. That makes the route steady."""
        self.send(node, True)
        if (owner := self.acting()) is not None:
            while self.channels[node, owner] or self.channels[owner, node] or self.queue[owner]:
                self.receive(node, owner)
                self.handle()
                self.receive(owner, node)

    # The end

    def settle(self) -> None:
        for a in range(NODES):
            for b in range(a):
                self.heal(a, b)
            self.pause(a, False)
        self.expire()
        self.acquire(0)
        for _ in range(3):
            for node in range(NODES):
                while self.applied[node] < len(self.events):
                    self.apply(node)
            self.drain()
            for node in range(NODES):
                self.routed(node, self.route[node].tick())
            self.drain()

    def drain(self) -> None:
        while any(self.channels.values()) or any(self.queue):
            for pair in list(self.channels):
                self.receive(*pair)
            self.handle()

    def check_order(self) -> None:
        for node in range(NODES):
            numbers = [number for sender, number in self.handled if sender == node]
            assert numbers == sorted(set(numbers)), f"of n{node}, in this order: {numbers}"

    def check_end(self) -> None:
        self.check_order()
        assert all(route.waiting == 0 and route.phase is Phase.DIRECT for route in self.route)
        for call in self.calls:
            assert (call in self.answered) != (call in self.failed), f"{call} is neither answered nor failed"
        assert not any(there.waiting for there in self.delivery)

    def everything(self) -> set[Body]:
        return {(node, number) for node in range(NODES) for number in range(1, self.sent[node] + 1)}


node_numbers = st.integers(0, NODES - 1)
CALM = st.one_of(
    st.tuples(st.just("send"), node_numbers, st.booleans()),
    st.tuples(st.just("send"), node_numbers, st.booleans()),
    st.tuples(st.just("receive"), node_numbers, node_numbers),
    st.tuples(st.just("receive"), node_numbers, node_numbers),
    st.tuples(st.just("receive"), node_numbers, node_numbers),
    st.tuples(st.just("apply"), node_numbers),
    st.tuples(st.just("apply"), node_numbers),
    st.tuples(st.just("handle")),
    st.tuples(st.just("converse"), node_numbers),
    st.tuples(st.just("move"), node_numbers),
    st.tuples(st.just("renew")),
    st.tuples(st.just("pause"), node_numbers, st.booleans()),
)
STORMY = st.one_of(
    CALM,
    st.tuples(st.just("acquire"), node_numbers),
    st.tuples(st.just("crash")),
    st.tuples(st.just("lapse")),
    st.tuples(st.just("expire")),
)
TORN = st.one_of(
    STORMY,
    st.tuples(st.just("cut"), node_numbers, node_numbers),
    st.tuples(st.just("heal"), node_numbers, node_numbers),
    st.tuples(st.just("gone"), node_numbers),
)


def run(steps: list[tuple[object, ...]], steady: bool) -> World:
    world = World()
    world.change(host_of(0))
    for node in range(NODES * steady):
        world.apply(node)
        world.converse(node)
    actions: dict[str, Callable[..., None]] = {
        "crash": lambda: world.stop(lapse=False),
        "lapse": lambda: world.stop(lapse=True),
        "send": lambda node, call: world.send(node, call),
    }
    for name, *arguments in steps:
        action = actions.get(str(name)) or getattr(world, str(name))
        action(*arguments)
        world.check_order()
        assert all(route.waiting_bytes == 3 * route.waiting for route in world.route)
    world.settle()
    world.check_end()
    return world


@pytest.mark.long
@settings(max_examples=400)
@given(st.lists(CALM, max_size=80), st.booleans())
def test_planned_moves_lose_nothing_repeat_nothing_and_keep_the_order_of_each_sender(
    steps: list[tuple[object, ...]], steady: bool
) -> None:
    world = run(steps, steady)
    assert set(world.handled) == world.everything()
    assert not world.failed


@pytest.mark.long
@settings(max_examples=400)
@given(st.lists(STORMY, max_size=80), st.booleans())
def test_messages_that_a_crashed_or_lapsed_owner_did_not_handle_reach_its_successor_in_order(
    steps: list[tuple[object, ...]], steady: bool
) -> None:
    world = run(steps, steady)
    assert set(world.handled) == world.everything()
    assert not world.failed


@pytest.mark.long
@settings(max_examples=600)
@given(st.lists(TORN, max_size=80), st.booleans())
def test_lost_links_may_lose_messages_but_never_reorder_or_repeat_them_and_every_call_ends(
    steps: list[tuple[object, ...]], steady: bool
) -> None:
    run(steps, steady)


def scenario(*steps: tuple[object, ...]) -> World:
    """The first node is the owner, all nodes know that, and nothing is in transit. Then these steps follow."""
    world = World()
    world.change(host_of(0))
    for node in range(NODES):
        world.apply(node)
    for name, *arguments in steps:
        getattr(world, str(name))(*arguments)
    return world


def test_what_its_router_gave_up_never_arrives_behind_what_followed_it() -> None:
    """Message 1 is forwarded from the first node to the second, slowly. Its router loses the first node, and sends
    2.
    """
    world = scenario(
        ("send", 2, False), ("receive", 2, 0), ("move", 1), ("apply", 1), ("apply", 2), ("cut", 2, 0)
    )
    world.send(2, False)
    world.receive(2, 1)
    world.handle()
    world.receive(0, 1)
    world.handle()
    assert world.handled == [(2, 2)]


def test_a_route_is_steady_from_the_first_reply_of_an_owner_until_it_loses_that_owner() -> None:
    world = scenario(
        ("converse", 2), ("converse", 2), ("cut", 2, 0), ("heal", 2, 0), ("converse", 2), ("converse", 2)
    )
    assert len(world.handled) == 4 and world.begun_on_arrival == [(2, 2), (2, 4)]


def test_what_its_router_gave_up_never_arrives_behind_a_call_on_the_direct_way() -> None:
    """Message 2 is forwarded slowly. Message 3 takes the usual way, which makes the new owner refuse it."""
    world = scenario(
        ("converse", 2),
        ("send", 2, False),
        ("receive", 2, 0),
        ("move", 1),
        ("apply", 1),
        ("apply", 2),
        ("cut", 2, 0),
    )
    world.converse(2)
    world.converse(2)
    world.receive(0, 1)
    world.handle()
    assert world.handled == [(2, 1), (2, 3), (2, 4)] and world.begun_on_arrival == [(2, 4)]


def test_a_call_on_the_direct_way_fails_if_its_reply_is_lost_while_a_flush_waits() -> None:
    world = scenario(("converse", 2), ("send", 2, True), ("receive", 2, 0))
    world.routed(2, world.route[2].owner_seen(Owner(host_of(1), 2), 2))
    world.receive(2, 0)
    world.channels[0, 2].clear()
    world.delivered(0, world.delivery[0].host_down(host_of(2)))  # the router notices the loss later
    world.move(1)
    world.apply(1)
    world.receive(0, 1)
    world.receive(1, 2)
    world.routed(2, world.route[2].host_down(host_of(0)))
    assert world.begun_on_arrival == [(2, 2)] and world.failed == {(2, 2): Failure.UNKNOWN}


def test_a_call_whose_answer_was_lost_on_a_link_that_its_router_did_not_think_of_fails() -> None:
    """The router sent the call to the first node. The second one replied, and the link to that one was cut."""
    world = scenario(
        ("send", 2, True), ("receive", 2, 0), ("move", 1), ("receive", 0, 1), ("apply", 1), ("handle",)
    )
    world.cut(2, 1)
    world.heal(2, 1)
    world.apply(2)
    for pair in ((2, 0), (0, 1), (1, 2)):
        world.receive(*pair)
    assert world.failed == {(2, 1): Failure.UNKNOWN} and world.handled == [(2, 1)]


def test_a_flush_is_answered_when_the_host_knows_what_its_router_knows() -> None:
    there = Delivery(host_of(0))
    there.gained(5)
    late = Flush(host_of(1), 5, 1, over=8)
    assert there.arrived(late) == []
    assert there.arrived(Flush(host_of(2), 5, 1, over=4)) == [
        Flushed(host_of(2), 1, Owner(host_of(0), 5), 0, True)
    ]
    assert there.ended([]) == [Flushed(host_of(1), 1, Owner(host_of(0), 5), 0, False)]
