"""The manager's machine, under random orders of events, and across changes of the manager."""

import itertools
import math

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from quorate import Pool
from quorate.pools import Subprocess
from quorate.pools.manager_machine import Admit, Boot, Dismiss, Grant, ManagerMachine, Refuse, Save, Stop


class World:
    """The store, the back end, the runners and the callers. What is under way is in `pending`, and happens in any order."""

    def __init__(self, pool):
        self.pool, self.now, self.numbers = pool, 0.0, itertools.count()
        self.saved = ()
        self.existing, self.present, self.admitted, self.versions = set(), set(), set(), {}
        self.late = []  # joins, which outlive a manager
        self.new_manager()

    def new_manager(self):
        self.machine = ManagerMachine(self.pool, "here", "2", f"r{next(self.numbers)}-")
        self.pending, self.booting, self.waiting, self.slots = [], [], {}, {}
        self.machine.adopt(self.saved)
        for id in sorted(self.present):
            self.machine.appeared(id, id)
        self.machine.listed(sorted(self.existing))

    def ask(self, version):
        ticket = str(next(self.numbers))
        self.waiting[ticket] = version
        self.machine.ask(ticket, version, "there", self.now, math.inf)

    def release(self, ticket):
        self.slots.pop(ticket, None)
        self.machine.release(ticket)

    def join(self, id):
        if id in self.existing:
            self.present.add(id)
            self.machine.appeared(id, id)

    def exit(self, id):
        self.existing.discard(id)
        self.admitted.discard(id)
        if id in self.present:
            self.present.remove(id)
            self.machine.vanished(id)

    def end_boot(self, id):
        self.booting.remove(id)
        self.machine.boot_ended(id, "it failed", self.now)

    def save(self, records):
        self.saved = records
        self.machine.saved()

    def stop(self, id):
        if id not in self.present:  # one that has joined may go on for a while
            self.existing.discard(id)
        self.machine.stopped(id)

    def act(self):
        self.machine.decide(self.now)
        while self.machine.effects:
            self.carry_out(self.machine.effects.popleft())
        status = self.machine.status()
        assert len(self.admitted) <= self.pool.max and len(status.runners) <= self.pool.max
        assert self.admitted <= {one.id for one in self.saved}
        assert status.waiting == len(self.waiting) <= self.pool.max_waiting
        assert all(one.busy <= self.pool.max_concurrency for one in status.runners)

    def carry_out(self, effect):
        match effect:
            case Grant(ticket, id, _):
                version = self.waiting[ticket]
                assert ticket == next(one for one, its in self.waiting.items() if its == version)
                assert id in self.admitted and self.versions[id] == version
                del self.waiting[ticket]
                self.slots[ticket] = id
            case Refuse(ticket, _, _):
                del self.waiting[ticket]
            case Save(records):
                self.pending.append(lambda: self.save(records))
            case Boot(record, adopted):
                assert record in self.saved
                self.booting.append(record.id)
                if not adopted:
                    self.existing.add(record.id)
                    self.versions[record.id] = record.version
                    self.late.append(record.id)
            case Admit(id):
                self.admitted.add(id)
                self.pending.append(
                    lambda: self.machine.reported(id, self.pool.max_concurrency, [], [], False)
                )
            case Dismiss(id):
                self.pending.append(lambda: self.exit(id))
            case Stop(id, _):
                self.pending.append(lambda: self.stop(id))

    def step(self, what, number):
        def pick(items):
            return list(items)[number % len(items)]

        if what == "ask":
            self.ask(pick("123"))
        elif what == "deliver" and self.pending:
            self.pending.pop(number % len(self.pending))()
        elif what == "join" and self.late:
            self.join(self.late.pop(number % len(self.late)))
        elif what == "release" and (self.slots or self.waiting):
            self.release(pick([*self.slots, *self.waiting]))
        elif what == "end boot" and self.booting:
            self.end_boot(pick(self.booting))
        elif what == "die" and self.existing:
            self.exit(pick(sorted(self.existing)))
        elif what == "wait":
            self.now += number / 4
        elif what == "new manager":
            self.new_manager()
        self.act()

    def heal(self):
        """Nothing fails any more, and all work ends."""
        for _ in range(40):
            while self.pending or self.late or self.booting or self.slots:
                busy = [("deliver", self.pending), ("join", self.late), ("end boot", self.booting)]
                self.step(next((what for what, some in busy if some), "release"), 0)
            self.step("wait", 12)


STEPS = ["ask", "deliver", "join"] * 3 + ["deliver", "release", "end boot", "die", "wait", "new manager"]


@pytest.mark.long
@settings(max_examples=100, deadline=None)
@given(
    st.integers(0, 2),
    st.integers(1, 3),
    st.integers(1, 2),
    st.lists(st.tuples(st.sampled_from(STEPS), st.integers(0, 7)), min_size=30, max_size=90),
)
def test_max_holds_callers_are_served_in_order_and_only_min_runners_are_left(least, most, slots, steps):
    least = min(least, most)
    pool = Pool(
        "p", Subprocess("app:node"), min=least, max=most, max_concurrency=slots, idle_s=5, max_waiting=6
    )
    world = World(pool)
    for step in steps:
        world.step(*step)
    world.heal()
    assert not world.waiting
    assert [world.versions[id] for id in world.existing] == ["2"] * least
    assert {one.id for one in world.saved} == world.existing


@pytest.mark.parametrize("cause", ["lost", "late", "boot", "granted"])
def test_one_step_answers_a_bounded_number_of_callers(cause):
    machine = ManagerMachine(Pool("p", Subprocess("app:node"), max=1, max_concurrency=1000), "n", "", "r")
    for number in range(1000):
        machine.ask(str(number), "", "there", 0, 5)
    machine.decide(0)
    machine.saved()
    if cause == "lost":
        machine.node_lost("there")
    elif cause == "boot":
        machine.boot_ended("r1", "it failed", 0)
    elif cause == "granted":
        machine.appeared("r1", "r1")
        machine.reported("r1", 1000, [], [], False)
    now, answered = 5 if cause == "late" else 0, []
    for _ in range(10):
        due = machine.decide(now)
        tickets = [one.ticket for one in machine.effects if isinstance(one, Grant | Refuse)]
        machine.effects.clear()
        answered += tickets
        assert len(tickets) <= 200 and (due <= now or len(answered) == 1000)
    assert answered == [str(number) for number in range(1000)]
