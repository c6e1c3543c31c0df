"""Tells operators what becomes of the states that objects have not saved.

A dropped state may have acknowledged changes, so no drop may be silent. Each one goes through `StateReports`, and so reaches the log,
the metrics, the list of troubles, the page's events and pytest's summary.
"""

import logging
from collections import Counter
from collections.abc import Callable
from math import inf

from quorate.core import Clock, SubjectLogger
from quorate.core.runtime.safe_logger import LOSS, PERIOD_S, RECORDS_LIMIT
from quorate.registry.records.failures import Address, Failures
from quorate.registry.records.state_events import WHY_DROPPED, Drop, StateEvent, StateEvents, Step
from quorate.registry.records.troubles import Failure

REPEATERS_LIMIT = 1000  # objects whose warnings are counted in one period


class StateReports:
    def __init__(self, clock: Clock, failures: Failures) -> None:
        self.events = StateEvents()
        self.counts: Counter[tuple[type, str]] = Counter()  # by class: see `quorate/operations/hooks.py`
        self.drop_count = 0
        self._on_drop: Callable[[], object] = lambda: None
        self._clock = clock
        self._failures = failures
        self._warnings: Counter[tuple[Address, Drop]] = Counter()
        self._period_ends = -inf

    def watch_drops(self, on_drop: Callable[[], object]) -> None:
        self._on_drop = on_drop

    def note(self, address: Address, step: Step, why: str) -> None:
        self.events.add(StateEvent(self._clock.wall(), address, step, why))

    def dropped(
        self,
        address: Address,
        reason: Drop,
        log: SubjectLogger,
        text: str,
        *args: object,
        level: int = logging.WARNING,
        error: BaseException | None = None,
    ) -> None:
        """Count a drop, and log it. The logger summarises the records of many objects, and this limits the warnings of one."""
        self.count_drop(address, reason)
        if level == logging.WARNING and self._is_repeated(address, reason):
            level = logging.DEBUG
        log.log(level, text, *args, exc_info=error, extra=LOSS)

    def count_drop(self, address: Address, reason: Drop) -> None:
        """For a caller that writes its own record, because no summary may replace that. It adds `LOSS` to the record's `extra`."""
        why = WHY_DROPPED[reason]
        self.events.add_drop(self._clock.wall(), address, reason)
        self._failures.dropped(address, reason.value, Failure(why, why), self._clock.monotonic())
        self.drop_count += 1
        self._on_drop()

    def _is_repeated(self, address: Address, reason: Drop) -> bool:
        now = self._clock.monotonic()
        if now >= self._period_ends or len(self._warnings) >= REPEATERS_LIMIT:
            self._period_ends = now + PERIOD_S
            self._warnings.clear()
        self._warnings[address, reason] += 1
        return self._warnings[address, reason] > RECORDS_LIMIT
