"""The pure parts of a large cluster's groups: routes on the ring, and streams over a network that loses and reorders."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from quorate.core import unpack
from quorate.registry.groups.replicator import MESH_LIMIT
from quorate.registry.groups.ring import Ring, Routes, position
from quorate.registry.groups.stream_machine import PIECE_BYTES, Incoming, Outgoing


def neighbours_among(names):
    found = {}
    for name in names:
        ring = Ring(name)
        for other in names:
            if other != name:
                ring.add(other)
        found[name] = ring.neighbours()
    return found


@pytest.mark.long
def test_both_ends_want_a_link_each_node_has_few_and_all_ways_are_short():
    names = [f"n{number}@host:1" for number in range(300)]
    neighbours = neighbours_among(names)
    assert all(name in neighbours[other] for name in names for other in neighbours[name])
    assert max(map(len, neighbours.values())) <= MESH_LIMIT
    routes = {name: Routes(name, neighbours[name]) for name in names}
    for receiver in names[::30]:
        for at in names:
            hops = [at]
            while hops[-1] != receiver and len(hops) < 20:
                hops.append(routes[hops[-1]].hop(receiver))
            assert hops[-1] == receiver

    without = neighbours_among(names[1:])
    assert {name for name in without if without[name] != neighbours[name]} == set(neighbours[names[0]])


NAMES = st.lists(st.text("abcdef", min_size=1, max_size=4), unique=True, min_size=1, max_size=20)


@pytest.mark.long
@given(NAMES, NAMES)
def test_receivers_are_divided_as_each_would_go_alone_and_come_closer(known, receivers):
    def distance(one, other):
        return min((position(one) - position(other)) % 2**64, (position(other) - position(one)) % 2**64)

    routes, receivers = Routes(known[0], known[1:]), sorted(receivers, key=position)
    divided = [(name, hop) for hop, share in routes.split(receivers) for name in receivers[share]]
    assert divided == [(name, routes.hop(name)) for name in receivers]
    assert all(distance(hop, name) == min(distance(one, name) for one in known) for name, hop in divided)


DATA = [
    b"1",
    b"",
    b"x" * PIECE_BYTES,
    b"12",
    b"abc" * 6 * PIECE_BYTES,
]  # each is added several times in a row
STEPS = st.lists(
    st.tuples(
        st.sampled_from(["add", "take", "arrive", "twice", "lose", "confirm", "beat"]), st.integers(0, 6)
    ),
    max_size=80,
)


@given(STEPS)
def test_each_receiver_gets_its_messages_once_and_in_order_whatever_the_network_does(steps):
    names, outgoing, under_way = "abc", Outgoing(1000), []
    incoming, sent, got = {name: Incoming() for name in names}, {n: [] for n in names}, {n: [] for n in names}

    def take(count):
        for piece, notes in outgoing.take(count):
            under_way.extend((name, piece, note) for name, note in notes.items())

    def arrive(name, piece, note):
        if incoming[name].takes("sender", 1, piece.number, unpack(note)[0]):
            whole = incoming[name].join("sender", 1, piece.offset, piece.total_bytes, bytes(piece.data))
            got[name] += [] if whole is None else [whole]

    def repeat():
        for name, _ in outgoing.beat():
            outgoing.go_back(name, 1)

    def confirm(name):
        outgoing.confirm(name, incoming[name].last("sender", 1))

    for number, (step, choice) in enumerate(steps):
        if step == "add":
            data = DATA[number // 3 % len(DATA)]
            for name in (name for bit, name in enumerate(names) if (choice + 1) >> bit & 1):
                outgoing.add(name, 0, b"group", data, ())
                sent[name].append(data)
        elif step == "take":
            take(choice + 1)
        elif step == "beat":
            repeat()
        elif step == "confirm":
            confirm(names[choice % 3])
        elif under_way:
            parcel = under_way[choice % len(under_way)]
            if step != "twice":
                under_way.remove(parcel)
            if step != "lose":
                arrive(*parcel)
        assert all(got[name] == sent[name][: len(got[name])] for name in names)

    repeat()
    while outgoing.has_ready():
        take(1000)
        while under_way:
            arrive(*under_way.pop(0))
        for name in names:
            confirm(name)
    assert got == sent and not any(map(outgoing.is_open, names))
