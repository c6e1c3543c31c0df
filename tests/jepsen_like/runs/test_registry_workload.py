"""The workload `registry` finds wrong replacements, locks and cancellations."""

import asyncio
from contextlib import contextmanager, nullcontext
from functools import partial
from unittest.mock import PropertyMock, patch

import pytest

from quorate import Node
from quorate.consensus import Delete
from quorate.jepsen_like.checkers.handovers import check_handovers
from quorate.jepsen_like.history import History
from quorate.jepsen_like.nemesis import Fault
from quorate.jepsen_like.runs.campaign import quiet
from quorate.jepsen_like.runs.runner import RunSpec, run
from quorate.jepsen_like.workloads import PlannedOp
from quorate.registry import Claim
from quorate.registry.names.lock import Lock
from quorate.registry.names.registration import RegistrationCall, key_of
from quorate.registry.names.sentry import Sentry
from quorate.registry.names.strong import StrongNames
from tests.planted.process_plants import replacement_does_not_wait

BLOCK = {"wait_s": None, "steps": 10, "cancel_s": 8.0}
OPERATIONS = (  # after the first election
    PlannedOp(2.0, 3, "lock", "lock", BLOCK),
    PlannedOp(2.0, 4, "register", "cancelled", {"cancel_s": 0.0001}),
    PlannedOp(2.0, 5, "lock", "other lock", BLOCK | {"cancel_s": 0.5}),
    PlannedOp(2.4, 7, "break", "lock"),
    *(PlannedOp(2 + turn / 4, turn % 2, "register", "name", {"replace": True}) for turn in range(6)),
)


@contextmanager
def broken_lock(*what):
    """A replacement does not wait for its block either, which would hide an overlap."""
    with patch.object(*what), patch.object(Claim, "of_block", PropertyMock(return_value=False)):
        yield


async def keep(*_: object, **__: object) -> None:
    """Releases nothing."""


@pytest.mark.long
@pytest.mark.parametrize(
    ("plant", "expected"),
    [
        (nullcontext, ()),
        (replacement_does_not_wait, ("linearizable: invalid",)),
        (partial(patch.object, StrongNames, "replace", StrongNames.register), ("had no rival",)),
        (partial(broken_lock, Sentry, "_ring"), ("overlaps", "gone on past an await")),
        (
            partial(patch.object, RegistrationCall, "if_cancelled"),
            ("holds 'cancelled'", "'cancelled' is left behind"),
        ),
        (
            partial(broken_lock, Lock, "_release", keep),
            ("holds 'other lock'", "'other lock' is left behind"),
        ),
    ],
    ids=["none", "hasty replacement", "no replacement", "block goes on", "name stays", "lock stays"],
)
def test_a_bug_in_a_handover_is_found(plant, expected: tuple[str, ...]) -> None:
    spec = RunSpec("registry", nodes=3, seed=1, faults="none", time_s=4.0, operations=OPERATIONS)
    with quiet(), plant(), patch("quorate.jepsen_like.workloads.registry.SETTLE_S", 1.0):
        record = run(spec)
    said = "\n".join(map(str, record.verdicts))
    assert record.outcome == ("invalid" if expected else "valid"), said
    assert all(part in said for part in expected), said


@pytest.mark.parametrize(("owner_ends", "outcome"), [(True, "valid"), (False, "invalid")])
def test_a_node_that_closes_may_free_a_name_once_its_owner_has_ended(owner_ends: bool, outcome: str) -> None:
    operations = (
        PlannedOp(2.0, 0, "register", "contested/0", {}),
        PlannedOp(2.5, 1, "register", "contested/0", {"wait_s": 5.0}),
    )
    stop_processes = Node._stop_processes

    async def stop_slowly(node):
        if owner_ends:
            await stop_processes(node)
        else:
            await node.store.txn([], [Delete(key_of("contested/0"))])
        await asyncio.sleep(0.5)
        await stop_processes(node)

    plan = (Fault(3.0, "restart-drain", 1.0, ("n1",)),)
    spec = RunSpec("registry", nodes=3, seed=1, plan=plan, time_s=6.0, operations=operations)
    with quiet(), patch.object(Node, "_stop_processes", stop_slowly):
        record = run(spec)
    (linear,) = (verdict for verdict in record.verdicts if verdict.checker == "linearizable")
    assert (linear.outcome, linear.checked) == (outcome, 2), linear


@pytest.mark.parametrize(("key", "outcome"), [("name", "valid"), ("another", "invalid")])
def test_an_owner_is_replaced_only_on_request(key: str, outcome: str) -> None:
    history = History()
    history.invoke(0.0, 0, "register", key, {"owner": "b", "replace": True})
    history.invoke(0.1, 1, "unregister", "name", {"owner": "a", "fence": 1, "by": "b"})
    assert check_handovers(history).outcome == outcome
