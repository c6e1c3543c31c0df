"""Keeps the library's requests to its stores out of the program's traces.

OpenTelemetry and Sentry patch the drivers of databases, and would make a trace of each renewal and poll. Both read from
the context whether they should, so this module patches nothing. It uses them only if the program has imported them.
"""

import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from contextvars import Context, copy_context

_OTEL, _SENTRY = "opentelemetry.instrumentation.utils", "sentry_sdk"


@contextmanager
def untraced() -> Iterator[None]:
    """No spans are made in this block, or in the tasks that it starts. Logged errors are still reported."""
    with ExitStack() as stack:
        if suppress := getattr(sys.modules.get(_OTEL), "suppress_instrumentation", None):
            stack.enter_context(suppress())
        sentry = sys.modules.get(_SENTRY)
        if sentry is not None and hasattr(sentry, "isolation_scope"):
            stack.enter_context(sentry.isolation_scope())
            # From version 3 on, a span without a parent is sent too.
            unsampled = getattr(sys.modules.get("sentry_sdk.traces"), "NoOpSpan", None)
            sentry.get_current_scope().span = unsampled and unsampled()
        yield


def untraced_context() -> Context:
    """A new context for a task that is `untraced` as a whole."""
    return Context().run(_copy_untraced) if _OTEL in sys.modules or _SENTRY in sys.modules else Context()


def _copy_untraced() -> Context:
    with untraced():
        return copy_context()
