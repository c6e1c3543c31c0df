"""The policy for overload, against models of callees. Each model gets a call's time and key, and returns the time of its reply."""

import asyncio
import heapq
import itertools
import random
from collections import defaultdict
from dataclasses import dataclass
from unittest.mock import Mock

import pytest

from quorate.core.errors import CallRefused
from quorate.core.processes.overload import Overload

TIMEOUT_S = 5.0


@dataclass
class Call:
    at: float
    key: object
    delay_s: float | None = None  # None: it was refused

    @property
    def served(self):
        return self.delay_s is not None and self.delay_s < TIMEOUT_S


class World:
    """Nodes that call one model, and their clock."""

    def __init__(self, model, nodes=1):
        self.model, self.now, self.calls = model, 0.0, []
        self.random = random.Random(1)
        self.nodes = [Overload(self, Mock(), lambda: 0) for _ in range(nodes)]
        self.events, self.numbers = [], itertools.count()

    def monotonic(self):
        return self.now

    def call_later(self, delay_s, act, *args):
        heapq.heappush(self.events, (self.now + delay_s, next(self.numbers), act, args))

    def call(self, key=0, timeout_s=TIMEOUT_S, then=lambda: None):
        self.calls.append(call := Call(self.now, key))
        steps = self.random.choice(self.nodes).admit(key, ("there", "", "work"), timeout_s, key)
        try:
            while True:
                steps.send(None)
        except CallRefused:
            return
        except StopIteration as admitted:
            passage = admitted.value
        call.delay_s = self.model(self.now, key) - self.now
        if passage is not None:
            passage.begin()
            self.call_later(call.delay_s, lambda: (passage.end(served=True), then()))

    def offer(self, rate, since, until, keys=(0,), timeout_s=TIMEOUT_S):
        while (since := since + self.random.expovariate(rate)) < until:
            self.call_later(since, self.call, self.random.choice(keys), timeout_s)
        return self

    def run(self):
        return asyncio.run(self._run())

    async def _run(self):
        while self.events:
            self.now, _, act, args = heapq.heappop(self.events)
            act(*args)
        return self.calls


def servers(count, work_s):
    free = [0.0] * count

    def model(now, key):
        begins = max(now, free[0])
        heapq.heapreplace(free, ends := begins + work_s(begins))
        return ends

    return model


def mailboxes(work_s):
    each = defaultdict(lambda: servers(1, lambda _: work_s))
    return lambda now, key: each[key](now, key)


def between(least_s, most_s):
    uniform = random.Random(2).uniform
    return lambda _: uniform(least_s, most_s)


CALLEES = {  # each serves 100 calls a second; its keys, and its longest normal delay
    "one mailbox": (lambda: mailboxes(0.01), 1, 0.3),
    "many mailboxes": (lambda: mailboxes(0.3), 30, 2.5),
    "one database": (lambda: servers(1, between(0, 0.02)), 10**6, 0.3),
    "a slow pool": (lambda: servers(100, between(0, 2)), 1, 2.5),
}


@pytest.mark.long
@pytest.mark.parametrize("nodes", [1, 3])
@pytest.mark.parametrize("callee", CALLEES)
def test_most_of_the_capacity_is_served_and_calls_are_normal_soon_after(callee, nodes):
    model, keys, normal_s = CALLEES[callee]

    calls = World(model(), nodes).offer(300, 0, 30, range(keys)).offer(50, 30, 40, range(keys)).run()

    assert sum(call.served and call.at + call.delay_s < 30 for call in calls) >= 0.6 * 3000
    assert [call for call in calls if call.at > 32 and not (call.served and call.delay_s < normal_s)] == []


def test_a_backlog_of_late_calls_is_worked_off_although_it_does_not_grow():
    calls = World(mailboxes(0.01)).offer(10_000, 0, 0.1).offer(95, 0, 40).run()

    assert all(call.served for call in calls if call.at > 20)


@pytest.mark.long
@pytest.mark.parametrize("hot", [1, 20])
def test_overloaded_callees_cause_no_refusal_for_others(hot):
    world = World(mailboxes(0.05)).offer(60 * hot, 0, 10, range(hot)).offer(400, 0, 10, range(hot, 10**9))

    assert {call.key for call in world.run() if call.delay_s is None} == set(range(hot))


@pytest.mark.parametrize("timeout_s", [None, float("inf"), 30])
def test_a_patient_call_is_admitted_during_an_overload(timeout_s):
    world = World(mailboxes(0.01)).offer(300, 0, 10)
    for second in range(10):
        world.call_later(second, world.call, 0, timeout_s)

    refused = [call.at for call in world.run() if call.delay_s is None]

    assert refused
    assert not set(refused) & set(range(10))


def test_a_patient_batch_may_use_all_of_its_time_during_an_overload():
    world = World(mailboxes(0.01)).offer(300, 0, 20)
    for _ in range(900):
        world.call_later(15, world.call, 0, 10)

    assert all(call.delay_s and call.delay_s < 10 for call in world.run() if call.at == 15)


def test_a_rare_call_to_an_idle_callee_is_admitted_among_many_overloaded_ones():
    world = World(mailboxes(0.05)).offer(1200, 0, 10, range(20)).offer(0.7, 0, 10, ["idle"])

    assert {call.key for call in world.run() if call.delay_s is None} == set(range(20))


def test_a_flood_is_refused_sooner():
    calls = World(mailboxes(0.01)).offer(3000, 0, 3).run()

    assert 1 < next(call.at for call in calls if call.delay_s is None) < 1.25


def test_a_flood_is_refused_although_its_replies_become_more_frequent():
    calls = World(servers(1, lambda now: 0.01 / 2**now)).offer(3000, 0, 3).run()

    assert any(call.delay_s is None and call.at < 2 for call in calls)


@pytest.mark.long
@pytest.mark.parametrize("delays_s", [(0, 4.5), (1, 4), (3, 3.1)])
def test_a_flood_that_a_slow_concurrent_callee_can_serve_is_not_refused(delays_s):
    calls = World(servers(10_000, between(*delays_s))).offer(30, 0, 6).offer(1000, 6, 11).run()

    assert all(call.served for call in calls)


def test_batches_that_finish_in_time_are_not_refused_also_after_an_overload():
    world = World(mailboxes(0.01)).offer(300, 0, 10).offer(5, 10, 40)
    for second in range(13, 40, 5):
        world.offer(40_000, second, second + 0.01)

    assert all(call.served for call in world.run() if call.at >= 13)


def test_a_fixed_number_of_clients_is_not_refused_and_neither_are_impatient_calls_among_them():
    world = World(mailboxes(0.01)).offer(1, 0, 30, timeout_s=0.1)

    def client():
        if world.now < 30:
            world.call(then=client)

    for _ in range(470):
        world.call_later(0, client)

    assert all(call.served for call in world.run())


@pytest.mark.parametrize("delays_s", [(0, 4.5), (1, 4), (3, 3.1), (4, 4.9)])
@pytest.mark.parametrize("keys", [1, 1000])
def test_a_slow_concurrent_callee_is_not_refused_when_its_load_jumps(delays_s, keys):
    world = World(servers(10_000, between(*delays_s)), nodes=3)

    calls = world.offer(30, 0, 10, range(keys)).offer(300, 10, 20, range(keys)).run()

    assert all(call.served for call in calls)


@pytest.mark.parametrize(("slow_s", "work_s"), [(0.1, 4.0), (1.5, 0.1), (4, 0.02)])
def test_a_stall_or_a_slow_moment_causes_no_refusal(slow_s, work_s):
    model = servers(1, lambda now: work_s if 5 < now < 5 + slow_s else 0.01)

    assert all(call.served for call in World(model).offer(80, 0, 30).run())
