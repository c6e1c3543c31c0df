"""A test has the limits of the state store that it names. A sandbox that names none advises of Raft's."""

from dataclasses import dataclass

import pytest

import quorate
from quorate.jepsen_like import Simulation

MIB = 1024 * 1024


@dataclass
class Pages:
    rows: quorate.Table[int, bytes]


class Album(quorate.Durable[Pages]):
    def put(self, first: int, count: int, size_bytes: int) -> None:
        for number in range(first, first + count):
            self.state.rows[number] = bytes(size_bytes)

    def count(self) -> int:
        return len(self.state.rows)


def is_stored(album, *arguments):
    try:
        album.call(Album.put, *arguments)
    except quorate.QuorateError as error:
        assert "TooLarge" in repr(error)
        return False
    return True


@pytest.mark.parametrize(
    ("states", "one_row", "many_rows"),
    [(None, True, True), ("tables", True, True), ("coordination", False, True), ("voters", False, False)],
)
def test_a_sandbox_has_the_limits_of_the_store_that_it_names(states, one_row, many_rows):
    with quorate.Sandbox(Album, states=states) as box:
        for key, count, stored in (("one", 1, one_row), ("many", 100, many_rows)):
            album = box.entity(Album, key)
            assert is_stored(album, -1, 1, 10)
            assert is_stored(album, 0, count, 3 * MIB // 2 // count) == stored
            box.restart(crash=True)
            assert album.call(Album.count) == 1 + count * stored
        advice = [text for text in box.problems(advice=True) if "too large for Raft" in text]
        assert len(advice) == (2 if states is None else 0)


def test_the_advice_is_given_once_and_fails_no_test(caplog):
    with quorate.Sandbox(Album) as box:
        for row in range(2):
            box.entity(Album, "holiday").call(Album.put, row, 1, 2 * MIB)
        assert box.problems() == []
    (text,) = caplog.messages
    assert text.startswith("a write of 'holiday' is too large for Raft") and text.endswith("[advice]")


def test_small_writes_get_advice_just_when_the_coordination_store_refuses_one():
    with quorate.Sandbox(Album, states="coordination") as real, quorate.Sandbox(Album) as box:
        refused, advised = [], []
        while not any(refused):
            arguments = 100 * len(refused), 100, 9000
            refused.append(not is_stored(real.entity(Album, 1), *arguments))
            box.entity(Album, 1).call(Album.put, *arguments)
            advised.append(bool(box.problems(advice=True)))
        real.problems()
    assert advised == refused and len(refused) > 1


@pytest.mark.parametrize(("states", "count"), [(None, 100), ("coordination", 100), ("voters", 0)])
def test_a_sim_test_runs_on_the_store_that_it_names(request, states, count):
    counts = []

    async def body(sim):
        album = sim.node("n1").entity(Album, 1).within(30)
        try:
            await album.call(Album.put, 0, 100, 15_000)
        except quorate.QuorateError as error:
            assert "states on the voters" in str(error)
        counts.append(await album.call(Album.count))

    quorate.sim_test(seeds=1, nodes=1, faults="none", exports=[Album], states=states)(body)(request=request)
    request.node.user_properties.clear()
    assert counts == [count]


@pytest.mark.parametrize("make", [quorate.Sandbox, quorate.sim_test, Simulation])
@pytest.mark.parametrize("states", ["raft", "", True, ["voters"], "postgresql://app:secret@db/app"])
def test_a_wrong_value_is_refused(make, states):
    with pytest.raises(quorate.ConfigError, match='must be "coordination", "voters" or "tables"') as refusal:
        make(states=states)
    assert "secret" not in str(refusal.value)


@pytest.mark.parametrize(
    ("store", "states"), [("raft", "tables"), ("sql", "voters"), ("sql", "coordination")]
)
def test_states_that_do_not_suit_the_store_are_refused(store, states):
    with pytest.raises(quorate.ConfigError, match='store="sql"'):
        quorate.sim_test(store=store, states=states)
