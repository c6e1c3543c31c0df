"""What `tests/explore/merge_world.py` does not ask of the machine: whether `reconcile` was called, and an object that retires."""

from quorate.registry.singletons.shards.merge_machine import MergeMachine, Past, Phase


def test_a_merge_has_begun_only_once_reconcile_is_next() -> None:
    machine = MergeMachine.begin(Past.NONE, holds=False, has_changes=True)
    assert not machine.has_begun
    machine.saved()
    assert not machine.has_begun
    machine.took_over(holds=False)
    assert machine.has_begun


def test_a_postponed_merge_has_not_begun() -> None:
    machine = MergeMachine.begin(Past.NONE, holds=True, has_changes=True)
    machine.unavailable()
    assert machine.phase is Phase.POSTPONED and not machine.has_begun


def test_a_restart_before_reconcile_is_no_merge() -> None:
    machine = MergeMachine.begin(Past.NONE, holds=False, has_changes=True)
    machine.saved()
    machine.take_over_hangs()
    assert machine.phase is Phase.RESTART and not machine.has_begun


def test_a_restart_after_the_merged_state_is_saved_ends_a_merge() -> None:
    machine = MergeMachine.begin(Past.NONE, holds=False, has_changes=False)
    machine.returned(holds=False, is_awaited=False)
    machine.saved()
    machine.take_over_hangs()
    assert machine.phase is Phase.RESTART and machine.has_begun and machine.is_recorded


def test_the_merge_of_an_object_that_retires_is_done() -> None:
    machine = MergeMachine.begin(Past.NONE, holds=False, has_changes=True)
    machine.deleted()
    assert machine.phase is Phase.DONE and machine.past is Past.NONE
