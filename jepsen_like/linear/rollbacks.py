"""Linearizability across lost ends of the log: at a failover, each object returns to the state that the standby has.

Each loss adds two operations to every key. One copies the state at the moment when the standby stopped, and one restores the
copy. So no operation is left out: the lost ones must have been correct in their time, and the others must stay. Pure.
"""

from collections.abc import Sequence
from dataclasses import replace

from quorate.jepsen_like.history import History
from quorate.jepsen_like.losses import LostEnd

from .models import ABSENT, Effect, Model, Refusal, State
from .operations import Operation, Partitions

WithCopies = tuple[State, frozenset[tuple[int, State]]]  # the copies, by the entries of their losses


def with_rollbacks(
    history: History, losses: Sequence[LostEnd], partitions: Partitions, model: Model
) -> tuple[Partitions, Model]:
    """Return the operations and the model for a search across these losses."""
    added = [operation for loss in losses for operation in _rollback(history, loss)]
    operations = {
        key: tuple(sorted([*map(_beside_copies, own), *added], key=lambda operation: operation.invoked))
        for key, own in partitions.operations.items()
    }
    return replace(partitions, operations=operations), replace(
        model, initial=(model.initial, frozenset()), show=lambda state: model.show(state[0])
    )


def _rollback(history: History, loss: LostEnd) -> tuple[Operation, Operation]:
    at = loss.note.index
    kept = max(0, next((op.index for op in history if op.time_s >= loss.since_s), at) - 1)

    def copy(state: WithCopies) -> State:
        return state[0], state[1] | {(at, state[0])}

    def restore(state: WithCopies) -> State:
        copies = dict(state[1])
        return (copies.pop(at), frozenset(copies.items())) if at in copies else Refusal.NOW

    return (
        Operation(kept, kept + 1 if loss.exact else at, Effect(("copy", at), copy, "the standby's last row")),
        Operation(at - 1, at, Effect(("restore", at), restore, "the failover")),
    )


def _beside_copies(operation: Operation) -> Operation:
    """No refusal is final here, because an earlier state can return."""
    plain = operation.effect

    def step(state: WithCopies) -> State:
        after = plain.step(state[0])
        return Refusal.NOW if isinstance(after, Refusal) else (after, state[1])

    effect = replace(plain, step=step, losable=False, resets=ABSENT, rescued_by=None, leaves=ABSENT)
    return replace(operation, effect=effect)
