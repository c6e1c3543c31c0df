"""Sets up the real Sentry SDK and OpenTelemetry's instrumentation. Neither sends anything."""

import sentry_sdk
from opentelemetry import trace
from opentelemetry.instrumentation.asyncio import AsyncioInstrumentor
from opentelemetry.sdk.trace import SpanProcessor, TracerProvider
from sentry_sdk.integrations.asyncio import AsyncioIntegration


def start_tracers(integrations=(), instrumentors=()):
    """Returns the list to which both add the tracer and the name of each span. Sentry's arrive at `sentry_sdk.flush()`."""
    spans = []

    class Transport(sentry_sdk.Transport):
        def capture_envelope(self, envelope):
            for item in envelope.items:
                if item.type == "span":
                    spans.extend(("sentry", span["name"]) for span in item.payload.json["items"])
                elif (event := item.get_event()) and "logger" not in event:
                    spans.append(("error", event["exception"]["values"][-1]["type"]))

    class Processor(SpanProcessor):
        def on_start(self, span, parent_context=None):
            spans.append(("otel", span.name))

    sentry_sdk.init(
        dsn="",
        release="test",
        spotlight=False,
        transport=Transport(),
        traces_sample_rate=1.0,
        integrations=[AsyncioIntegration(), *integrations],
        auto_enabling_integrations=False,
    )
    provider = TracerProvider()
    provider.add_span_processor(Processor())
    trace.set_tracer_provider(provider)
    for one in (AsyncioInstrumentor(), *instrumentors):
        one.instrument()
    return spans
