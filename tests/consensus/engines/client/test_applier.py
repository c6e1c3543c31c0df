"""Entries that are applied in their caller's turn keep their order, and take no more than a slice of it."""

from collections.abc import Callable, Sequence

from quorate.consensus.engines.client.applier import APPLY_SLICE, Applied, Applier
from quorate.consensus.raft import EntryBatch, TermRun
from quorate.consensus.state.machine import StoreMachine
from tests.support import ManualClock, run, turns


def entries(first_index: int, count: int) -> EntryBatch:
    return EntryBatch(first_index, (TermRun(1, count),), [b""] * count)


class Recorder:
    """An applier, and the indexes that it has reported. `then` runs before each report is recorded."""

    def __init__(self) -> None:
        self.indexes: list[int] = []
        self.failures: list[Exception] = []
        self.then: Callable[[], object] = lambda: None
        self.applier = Applier(
            ManualClock(), StoreMachine(), self._applied, lambda _: None, self.failures.append
        )

    def apply(self, batch: EntryBatch) -> None:
        self.applier.take(batch, immediately=True)

    def _applied(self, applied: Sequence[Applied]) -> None:
        self.then()
        self.indexes += [entry.index for entry in applied]


def test_one_slice_is_applied_immediately_and_the_rest_in_later_turns() -> None:
    async def main() -> None:
        seen = Recorder()
        seen.apply(entries(1, 1))
        assert seen.indexes == [1]
        seen.apply(entries(2, 2 * APPLY_SLICE))
        seen.apply(entries(2 + 2 * APPLY_SLICE, 1))
        assert len(seen.indexes) == 1 + APPLY_SLICE
        await turns(3)
        assert seen.indexes == list(range(1, 3 + 2 * APPLY_SLICE)) and not seen.failures

    run(main())


def test_entries_that_a_callback_passes_in_are_reported_after_it() -> None:
    async def main() -> None:
        seen, later = Recorder(), [entries(2, 1)]
        seen.then = lambda: seen.apply(later.pop()) if later else None
        seen.apply(entries(1, 1))
        assert seen.indexes == [1, 2] and not seen.failures

    run(main())


def test_an_error_is_reported_instead_of_raised_and_nothing_more_is_applied() -> None:
    async def main() -> None:
        seen = Recorder()
        seen.then = lambda: 1 / 0
        seen.apply(entries(1, 1))
        seen.apply(entries(2, 1))
        await turns(2)
        assert len(seen.failures) == 1 and seen.applier.machine.applied_index == 1

    run(main())


def test_the_keys_of_an_ended_session_do_not_outlast_the_slice_of_a_busy_loop():
    async def main():
        clock, swept = ManualClock(), []

        class Slow(StoreMachine):
            def sweep(self, most):
                clock.advance(most * 1e-4)
                return [None] * most

        machine = Slow()
        applier = Applier(clock, machine, lambda _: None, swept.extend, swept.append)
        machine.sweeping = True
        applier._turn(since=clock.monotonic() - 1)
        machine.sweeping = False
        assert len(swept) == APPLY_SLICE

    run(main())
