"""Collects what the nodes of a simulation log, for a report. The loggers' own levels decide what that is."""

import logging
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager

from quorate.jepsen_like.simulation.loop import SimLoop, current_group

RECORDS_LIMIT = 2000  # for each node; the latest are kept
NO_NODE = "the test"


class NodeLogs(logging.Handler):
    """Those of one run. Records have the global simulated time, as the rest of a report does."""

    def __init__(self) -> None:
        super().__init__()
        self.setFormatter(logging.Formatter("%(levelname)s %(name)s: %(message)s"))
        self._records: defaultdict[str, deque[str]] = defaultdict(lambda: deque(maxlen=RECORDS_LIMIT))
        self._loop: SimLoop | None = None

    @contextmanager
    def collecting(self, loop: SimLoop) -> Iterator[None]:
        """If logging is disabled, as in a search of many seeds, the root logger's other handlers still get nothing."""
        self._loop, root = loop, logging.root
        handlers, disabled = root.handlers, root.manager.disable
        root.handlers = [self] if disabled else [*handlers, self]
        logging.disable(logging.NOTSET)
        try:
            yield
        finally:
            root.handlers = handlers
            logging.disable(disabled)

    def emit(self, record: logging.LogRecord) -> None:
        assert self._loop is not None
        try:
            text = self.format(record)
        except Exception:  # noqa: BLE001 -- a wrong format must not end the run
            self.handleError(record)
        else:
            group = current_group()
            self._records[NO_NODE if group is None else group.name].append(f"{self._loop.now:.3f} {text}")

    def texts(self) -> dict[str, str]:
        """The log of each node that has one."""
        return {name: "\n".join(records) for name, records in sorted(self._records.items())}
