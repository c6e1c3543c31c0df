"""Traces calls and casts with OpenTelemetry. It needs the extra `otel`, and uses only the API.

    async with quorate.Node(...) as node:
        quorate.integrations.otel.instrument(node)

`instrument` describes the spans. Between nodes, a trace is "call" or "cast", a W3C `traceparent` and a `tracestate`,
separated by spaces (https://www.w3.org/TR/trace-context/). The library's own traffic has none.
"""

import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from opentelemetry import context, trace
from opentelemetry.context import Context
from opentelemetry.trace import (
    Link,
    NonRecordingSpan,
    Span,
    SpanContext,
    SpanKind,
    StatusCode,
    TraceFlags,
    TraceState,
)

from quorate.core import ProcessNode, Subject, exception_parts

STATE_LIMIT = 512  # characters of a `tracestate`; the standard allows to drop a longer one

_OTHER = "_OTHER"  # by the semantic conventions, the `rpc.method` whose qualified name is not known
_TRACE = re.compile(r"(call|cast) 00-([0-9a-f]{32})-([0-9a-f]{16})-([0-9a-f]{2}) (.*)", re.DOTALL)
_KEY = r"[a-z][a-z0-9_*/-]{0,255}|[a-z0-9][a-z0-9_*/-]{0,240}@[a-z][a-z0-9_*/-]{0,13}"
_MEMBER = re.compile(rf"({_KEY})=([\x20-\x2b\x2d-\x3c\x3e-\x7e]{{0,255}}[\x21-\x2b\x2d-\x3c\x3e-\x7e])")
_MEMBERS_LIMIT = 32


def instrument(node: ProcessNode, tracer_provider: trace.TracerProvider | None = None) -> None:
    """Trace the calls and casts that this node makes and handles from now on. The node need not be open yet.

    The default is the global provider, which may also be set later.

    * A server span needs tracing on both nodes. Baggage does not travel.
    * A call to a plain local process has no span, but goes through the mailbox, which is slower.
    * A cast within a span has a consumer span in a new trace, linked to the sender's span.
    * All spans have `rpc.system.name`, `rpc.method` and `quorate.node`. Client spans add `quorate.target`. The others add
      `quorate.pid`, and for singletons and entities `quorate.name` and `quorate.fence`.
    * `rpc.method` is a name such as `Ledger/post`, or `_OTHER` for an unknown method. A caller does not know the class, so
      a client span has `_OTHER`, and `post` in `rpc.method_original`.
    """
    node.set_tracer(_Tracer(node, trace.get_tracer("quorate", tracer_provider=tracer_provider)))


class _Tracer:
    """See `quorate.core.Tracer`."""

    def __init__(self, node: ProcessNode, tracer: trace.Tracer) -> None:
        self._node = node
        self._tracer = tracer

    def local_call(self) -> object:
        return context.get_current()

    @contextmanager
    def call(self, method: str, target: object) -> Iterator[str]:
        attributes = {
            "rpc.system.name": "quorate",
            "rpc.method": _OTHER,  # only the callee knows its class, and whether that has the method
            "rpc.method_original": method,
            "quorate.node": self._node.name,
            "quorate.target": str(target),
        }
        span = self._tracer.start_span(method, kind=SpanKind.CLIENT, attributes=attributes)
        try:
            yield _encode("call", span) or ""
        except BaseException as error:
            _record(span, error)
            raise
        finally:
            span.end()

    def cast(self) -> str | None:
        return _encode("cast", trace.get_current_span())

    def handle(self, received: object, /, kind: str, method: str, subject: Subject) -> "_Handling":
        if isinstance(received, Context):
            return _Handling(received, None)
        how, sender = _decode(received)
        parent, links = Context(), []
        if sender is not None and how == "call":
            parent = trace.set_span_in_context(NonRecordingSpan(sender), parent)
        elif sender is not None:
            links = [Link(sender)]
        qualified = f"{kind}/{method}" if method.isidentifier() else _OTHER
        attributes = {"rpc.system.name": "quorate", "rpc.method": qualified}
        attributes |= {field.replace("_", "."): value for field, value in subject.fields().items()}
        span_kind = SpanKind.CONSUMER if how == "cast" else SpanKind.SERVER
        span = self._tracer.start_span(f"{kind}.{method}", parent, span_kind, attributes, links)
        return _Handling(trace.set_span_in_context(span, parent), span)


class _Handling:
    """See `quorate.core.scheduling.tracing.Handling`."""

    def __init__(self, within: Context, span: Span | None) -> None:
        self._context = within
        self._span = span

    @contextmanager
    def current(self) -> Iterator[None]:
        token = context.attach(self._context)
        try:
            yield
        finally:
            # The garbage collector may close a handler in any context, where the token is not valid.
            if context.get_current() is self._context:
                context.detach(token)

    def end(self, error: BaseException | None) -> None:
        if self._span is not None:
            if error is not None:
                _record(self._span, error)
            self._span.end()


def _record(span: Span, error: BaseException) -> None:
    if span.is_recording():
        kind, text = exception_parts(error)[:2]
        span.set_attribute("error.type", type(error).__qualname__)
        span.set_status(StatusCode.ERROR, f"{kind}: {text}")
        with suppress(Exception):  # its `__str__` may raise
            span.record_exception(error)


def _encode(how: str, span: Span) -> str | None:
    ids = span.get_span_context()
    if not ids.is_valid:
        return None
    state = ids.trace_state.to_header()
    parent = f"00-{ids.trace_id:032x}-{ids.span_id:016x}-{ids.trace_flags:02x}"
    return f"{how} {parent} {state if len(state) <= STATE_LIMIT else ''}"


def _decode(received: object) -> tuple[str, SpanContext | None]:
    """Read a trace, and ignore what is invalid. OpenTelemetry's own parser logs that, so a peer could flood the log."""
    found = _TRACE.fullmatch(received) if isinstance(received, str) else None
    if found is None:
        return "call", None
    how, trace_id, span_id, flags, state = found.groups()
    members = map(_MEMBER.fullmatch, state.split(",")[:_MEMBERS_LIMIT])
    entries = {member[1]: member[2] for member in members if member is not None}
    sender = SpanContext(
        int(trace_id, 16),
        int(span_id, 16),
        True,
        TraceFlags(int(flags, 16)),
        TraceState(list(entries.items())),
    )
    return how, sender if sender.is_valid else None
