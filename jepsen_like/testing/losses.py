"""Fails a seed of a `sim_test` in which Quorate has logged that data was lost or counts twice, unless the test expects that."""

import logging
from collections.abc import Collection, Iterator
from contextlib import contextmanager

from quorate.core import ConfigError
from quorate.jepsen_like.verdict import Verdict, judge

from .mistakes import require_list

CURE = "If the test expects that, pass some of these words in expected_losses=[...]"


def require_words(expected: Collection[str]) -> None:
    """Check `expected_losses`. Raises `ConfigError`."""
    require_list("expected_losses", expected)
    if not all(isinstance(words, str) and words for words in expected):  # pyright: ignore[reportUnnecessaryIsInstance]  # the user's
        raise ConfigError(f"expected_losses must have words of log records, not {expected!r:.80}")


class Losses(logging.Handler):
    """Those of one seed. A record that has any of the `expected` words is none."""

    def __init__(self, expected: Collection[str]) -> None:
        super().__init__(logging.WARNING)
        self._expected = expected
        self._first: dict[str, str] = {}  # texts by their format

    @contextmanager
    def collecting(self) -> Iterator[None]:
        logger = logging.getLogger("quorate")
        logger.addHandler(self)
        try:
            yield
        finally:
            logger.removeHandler(self)

    def emit(self, record: logging.LogRecord) -> None:
        if not hasattr(record, "quorate_loss"):
            return
        record.quorate_fetched = True  # the verdict takes the place of pytest's summary
        is_repeat = getattr(record, "quorate", {}).get("event") == "summary"
        text = record.getMessage().partition("\n")[0]
        if not is_repeat and not any(words in text for words in self._expected):
            self._first.setdefault(str(record.msg), text)

    def verdicts(self) -> list[Verdict]:
        """An invalid verdict, or none."""
        problems = [f"{text}. {CURE}" for text in self._first.values()]
        return [judge("losses", problems, 1, "the logs of the nodes")] if problems else []
