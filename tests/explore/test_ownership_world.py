"""In every order of events only the owner acts, no save is lost, and the singleton settles where it belongs."""

import pytest

from tests.mutants.registry import REGISTRY

from .ownership_world import SMALL, Owners
from .plants import assert_found, edited, mutant
from .search import explore

MOVE = Owners(("move to b",), faults=1)
MACHINE, TRANSACTIONS = "registry/singletons/ownership_machine.py", "registry/singletons/transactions.py"


@pytest.mark.long
@pytest.mark.parametrize("world", SMALL)
def test_only_the_owner_acts_and_the_singleton_settles(world: Owners) -> None:
    result = explore(world)
    assert result.passed, str(result)


@pytest.mark.long
@pytest.mark.parametrize(
    ("name", "world", "violation"),
    [
        ("an owner resumed although its commit may still be carried out", MOVE, "but the owner is"),
        ("a process started under the record of an earlier session", MOVE, "under an earlier session"),
        ("a second process started under the same fence", Owners((), faults=1, saves=1), "a second process"),
        (
            "a move committed with the state of an earlier attempt",
            Owners(("move to b",), faults=1, early_timers=1),
            "before the process has handed over",
        ),
        ("any next owner taken for the target of the move", MOVE, "a state is dropped"),
    ],
)
def test_a_mutant_is_found(name: str, world: Owners, violation: str) -> None:
    assert_found(world, mutant(REGISTRY, name), violation)


@pytest.mark.long
@pytest.mark.parametrize(
    ("path", "old", "new", "world", "violation"),
    [
        pytest.param(
            TRANSACTIONS,
            "[unchanged(key, fence), *guards]",
            "guards",
            MOVE,
            "an owner is replaced",
            id="a commit without its fence",
        ),
        pytest.param(
            "registry/singletons/shards/lease.py",
            "[unchanged(owner, fence), *guards]",
            "guards",
            Owners(("move to b",), faults=1, saves=1),
            "without an acknowledged save",
            id="a save without its fence",
        ),
        pytest.param(
            MACHINE,
            "self._back_off(now)\n        return self._next(now)",
            "self._back_off(now)\n        return []",
            Owners((), faults=2),
            "it does not run on a",
            id="a failed acquisition that is not repeated",
        ),
        pytest.param(
            MACHINE,
            "self._release()\n        self._failures =",
            "self._failures =",
            Owners((), faults=1, idles=1),
            "it does not run on a",
            id="a released partition that counts as running",
        ),
    ],
)
def test_a_slip_is_found(path: str, old: str, new: str, world: Owners, violation: str) -> None:
    assert_found(world, edited(path, old, new), violation)
