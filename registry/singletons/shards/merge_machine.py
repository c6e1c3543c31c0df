"""How an object merges one parked state: a pure state machine. `merge_message.py` is its shell.

If `reconcile` raises or is cut off, nobody knows how much of the parked state the object's memory has. To keep that memory may count
changes twice, and to drop it loses the object's own, unless they were saved first. But a save needs `hand_over`, and then `take_over`
again, which would end or double all that the object holds (`holdings.py`). So there are two ways:

    holds nothing ──> SAVE ──> TAKE_BACK ──┐                               ┌──> SAVE_MERGED ──> GO_ON ──┐
                                           ├──> RECONCILE ──> CHECKPOINT ──┤                            ├──> DONE
    holds anything ──> MARK ───────────────┘        └──────────────────────┴──> MARK_MERGED ────────────┘

The upper way can be undone: after a failure, the object exits, and its memory is dropped. The store has either the merged state or the
object's own, and in the second case the parked state is offered again. SAVE is left out if the store has the object's state already,
and SAVE_MERGED if `reconcile` has made a checkpoint. A state that cannot be saved changes to the lower way.

The lower way runs no hook but `reconcile`. The store may not hear of such a merge, so the ownership is marked first
(`custody/merge_marks.py`). After a failure, the memory is kept, and what `reconcile` had changed before its checkpoint counts twice.

A merge that cannot be prepared is POSTPONED. After a save, it ends in RESTART if the same instance cannot take its state over again:

* Its second `take_over` hangs. Later attempts take the lower way, so there is no loop.
* It holds something, and has failed to merge this state before. It was saved, because each further failure would double that again.
* It holds something, and a checkpoint had to wait for `reconcile`. That one has an outdated state, so its task must not go on.
"""

from dataclasses import dataclass
from enum import Enum, Flag, auto

from quorate.core.goals import reachable


class Phase(Enum):
    SAVE = auto()
    TAKE_BACK = auto()
    MARK = auto()
    RECONCILE = auto()
    CHECKPOINT = auto()  # `reconcile` still runs, and has shown by a checkpoint that it has merged
    SAVE_MERGED = auto()
    GO_ON = auto()
    MARK_MERGED = auto()
    DONE = auto()
    POSTPONED = auto()
    RESTART = auto()


class Undo(Enum):
    """What the store has of the object's own state."""

    NONE = auto()  # not all of it
    WHOLE = auto()
    SPOILT = auto()  # all of it, but perhaps with a part of the parked state


class Past(Flag):
    """What has happened in earlier attempts to merge the same state."""

    NONE = 0
    FAILED = auto()  # in the middle of `reconcile`
    HUNG = auto()  # a second `take_over` has failed or hung


_BEFORE = frozenset({Phase.SAVE, Phase.TAKE_BACK, Phase.MARK, Phase.POSTPONED})
_RETURNED = frozenset({Phase.SAVE_MERGED, Phase.GO_ON, Phase.MARK_MERGED, Phase.DONE})


@dataclass(slots=True)
class MergeMachine:
    """The shell carries out the step that `phase` names, and reports its end. A step that raises ends the merge in its phase."""

    phase: Phase
    runs_hooks: bool  # it takes the upper way
    undo: Undo
    before: Past = Past.NONE
    is_recorded: bool = False  # the store has confirmed a checkpoint that contains the parked state
    is_whole: bool = False  # that is a result of `hand_over`; a checkpoint of `reconcile` may be only a part

    @classmethod
    def begin(cls, past: Past, *, holds: bool, has_changes: bool) -> "MergeMachine":
        """`has_changes`: the object's memory may have something that the store lacks."""
        runs_hooks = not holds and Past.HUNG not in past
        if not has_changes:
            return cls(Phase.RECONCILE if runs_hooks else Phase.MARK, runs_hooks, Undo.WHOLE, past)
        saves = runs_hooks or Past.FAILED in past
        return cls(Phase.SAVE if saves else Phase.MARK, runs_hooks, Undo.NONE, past)

    # What the shell asks

    @property
    def has_begun(self) -> bool:
        """Whether `reconcile` was called."""
        return self.phase not in _BEFORE and (self.phase is not Phase.RESTART or self.is_recorded)

    @property
    def has_returned(self) -> bool:
        """Whether `reconcile` has, so that each checkpoint contains the parked state."""
        return self.phase in _RETURNED

    @property
    def keeps_memory(self) -> bool:
        """Whether the object has to hand over if it exits now."""
        return self.undo is Undo.NONE

    @property
    def holds_checkpoints(self) -> bool:
        """Whether the checkpoint of a task has to wait, because it might save half of the merge. SAVE_MERGED then cancels the task."""
        needs_undo = self.runs_hooks or Past.FAILED in self.before
        return self.phase is Phase.RECONCILE and needs_undo and self.undo is not Undo.NONE

    @property
    def may_double(self) -> bool:
        """Whether a failure now leaves changes of `reconcile` behind, although the parked state is offered again."""
        if self.undo is Undo.SPOILT:
            return not self.is_recorded
        return self.phase is Phase.RECONCILE and self.undo is Undo.NONE

    @property
    def past(self) -> Past:
        """What the next attempt has to know, if this one ends now."""
        if self.is_recorded or self.phase is Phase.DONE:
            return Past.NONE
        if self.phase in (Phase.TAKE_BACK, Phase.RESTART) and self.runs_hooks:
            return self.before | Past.HUNG
        has_failed = self.phase is Phase.RECONCILE or self.may_double
        return self.before | Past.FAILED if has_failed else self.before

    # The ends of the steps

    def saved(self) -> None:
        """The store has what `hand_over` has returned."""
        if self.phase is Phase.SAVE_MERGED:
            self.is_recorded = self.is_whole = True
            self.phase = Phase.GO_ON if self.runs_hooks else Phase.RESTART
        else:
            self.undo = Undo.WHOLE
            self.phase = Phase.TAKE_BACK if self.runs_hooks else Phase.RESTART

    def not_saved(self, *, has_handed_over: bool) -> None:
        """The state can never be saved, or `hand_over` has raised an error of its own. It is merged all the same."""
        self.runs_hooks = False
        if self.phase is Phase.SAVE_MERGED:
            self.phase = Phase.GO_ON if has_handed_over else Phase.MARK_MERGED
        else:
            self.phase = Phase.TAKE_BACK if has_handed_over else Phase.MARK

    def carried(self) -> None:
        """The state of an object that holds something can never be saved, but its next start gets it. So there is no undo to wait for."""
        self.phase = Phase.RESTART
        self.before &= ~Past.FAILED

    def unavailable(self) -> None:
        """The cluster has failed `hand_over` or the mark. The object runs as before."""
        self.phase = Phase.MARK_MERGED if self.phase is Phase.SAVE_MERGED else Phase.POSTPONED

    def took_over(self, *, holds: bool) -> None:
        if self.phase is Phase.GO_ON:
            self.phase = Phase.DONE if self.is_recorded else Phase.MARK_MERGED
        else:
            self.runs_hooks = self.runs_hooks and not holds
            self.phase = Phase.RECONCILE if self.runs_hooks else Phase.MARK

    def take_over_hangs(self) -> None:
        """Only after `saved`. It may wait for something that the first `take_over` has acquired."""
        reachable("shards: an object starts again, because its second take_over hangs")
        self.phase = Phase.RESTART

    def marked(self) -> None:
        self.phase = Phase.RECONCILE if self.phase is Phase.MARK else Phase.DONE

    def returned(self, *, holds: bool, is_awaited: bool) -> None:
        """`reconcile` has returned. `is_awaited`: a checkpoint is being held."""
        self.runs_hooks = self.runs_hooks and not holds
        if is_awaited or (self.runs_hooks and not self.is_recorded):
            self.phase = Phase.SAVE_MERGED
        else:
            self.phase = Phase.DONE if self.is_recorded else Phase.MARK_MERGED

    def deleted(self) -> None:
        """The object has retired."""
        self.phase = Phase.DONE

    # Checkpoints during the steps

    def checkpoints(self, *, by_reconcile: bool) -> bool:
        """A checkpoint is sent to the store. Returns whether it contains the parked state."""
        if self.phase is Phase.RECONCILE and by_reconcile:
            self.phase = Phase.CHECKPOINT
        elif self.phase is Phase.RECONCILE and self.undo is Undo.WHOLE:
            self.undo = Undo.SPOILT
        return self.has_returned or (by_reconcile and self.phase is Phase.CHECKPOINT)

    def recorded(self) -> None:
        """The store has confirmed a checkpoint that contains the parked state."""
        self.is_recorded = True
