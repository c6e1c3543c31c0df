"""The search for deadlocks, on generated graphs of waiting handlers."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import Pid
from quorate.core.deadlocks.search_machine import Awaits, Handler, Holds, Search
from quorate.core.processes.calls import Ticket

NODES = "abc"


def waits_of(edges):
    def handler(number):
        return Handler(f"server {number}", "work", Pid(NODES[number % 3], 1, number))

    return {
        Holds(handler(to), Ticket(NODES[by % 3], 1, "test", b"", number), "get", begun): handler(by)
        for number, (by, to, begun) in enumerate(edges)
    }


graphs = st.lists(st.tuples(st.integers(0, 6), st.integers(0, 6), st.booleans()), max_size=16).map(waits_of)


def behind(waits, tickets):
    for call, caller in waits.items():
        if call.ticket in tickets:
            yield from (held for held in waits if held.handler == caller)
            yield Awaits(caller, call.ticket)


def cycles_of(waits):
    """All nodes search concurrently, each from its own handlers."""
    for node in NODES:
        search, asked = Search(), []
        for call in waits:
            if call.handler.pid.node == node:
                search.learn(call)
        while tickets := search.questions():
            asked += tickets
            for fact in behind(waits, tickets):
                search.learn(fact)
        assert len(asked) == len(set(asked))
        for cycle in filter(None, search.cycles(node)):
            assert cycle.victim.handler.pid.node == node
            yield cycle


def is_stuck(waits, call):
    reached = {call.handler}
    for _ in waits:
        reached |= {one.handler for one, caller in waits.items() if caller in reached}
    return not call.begun and waits[call] in reached


@pytest.mark.long
@given(graphs)
def test_searches_end_every_deadlock_and_fail_only_calls_that_are_still_stuck(waits):
    while cycles := list(cycles_of(waits)):
        for cycle in cycles:
            assert is_stuck(waits, cycle.victim)
            assert cycle.is_confirmed(set(behind(waits, [call.ticket for call in cycle.calls])))
            del waits[cycle.victim]
    assert not any(is_stuck(waits, call) for call in waits)


@pytest.mark.long
@given(graphs, st.data())
def test_nodes_that_see_different_parts_agree_on_the_victim_of_a_cycle(waits, data):
    part = {call: waits[call] for call in data.draw(st.permutations(list(waits)))[2:]}
    victims = {}
    for cycle in [*cycles_of(waits), *cycles_of(part)]:
        assert victims.setdefault(frozenset(cycle.calls), cycle.victim) == cycle.victim


@given(graphs)
def test_a_cycle_is_not_confirmed_if_any_of_its_calls_has_moved_on(waits):
    facts = set(behind(waits, [call.ticket for call in waits]))
    for cycle in cycles_of(waits):
        for call in cycle.calls:
            assert not cycle.is_confirmed(facts - {Awaits(waits[call], call.ticket)})
            assert not cycle.is_confirmed(facts - {call} | {call._replace(begun=not call.begun)})


def test_the_error_of_a_long_cycle_names_its_beginning_and_has_all_processes():
    (cycle,) = cycles_of(waits_of((number, (number + 1) % 50, False) for number in range(50)))
    error = cycle.error()
    assert str(error).startswith("deadlock: server 8 in work waits for get of server 9; server 9 in work")
    assert "and 30 more" in str(error)
    assert [pid.serial for pid in error.path] == [*range(8, 50), *range(9)]
