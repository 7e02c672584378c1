"""Exports message traces as OpenTelemetry spans, for `fleet { otlp }`. The SDK sends them from a thread of its own."""

from __future__ import annotations

import logging
import threading
import time
from typing import Final
from urllib.parse import urlsplit

from opentelemetry.context import Context
from opentelemetry.exporter.otlp.proto.http.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import Resource
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import BatchSpanProcessor
from opentelemetry.sdk.trace.sampling import ALWAYS_ON
from opentelemetry.trace import Span, SpanKind, StatusCode, get_current_span, set_span_in_context
from opentelemetry.trace.propagation.tracecontext import TraceContextTextMapPropagator

from natsfleet.shared.config.options.node import OtlpOptions
from natsfleet.shared.system.exported_traces import ExportedTrace
from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from natsfleet.shared.wire.untrusted_json import decode_json

QUEUED_SPANS_MAX: Final = 16_384
SEND_DELAY_MS: Final = 1000
LOG_INTERVAL_S: Final = 60
STOP_TIMEOUT_S: Final = 1


class SdkWarnings(logging.Handler):
    """Keeps the SDK's latest complaint, such as a collector that does not answer, at most once a minute."""

    def __init__(self) -> None:
        super().__init__(logging.WARNING)
        self._text = ""
        self._due_s = 0.0

    def emit(self, record: logging.LogRecord) -> None:
        if time.monotonic() >= self._due_s:
            self._text, self._due_s = record.getMessage(), time.monotonic() + LOG_INTERVAL_S

    def take(self) -> str:
        text, self._text = self._text, ""
        return text


class SpanExporter:
    """Spans that do not fit the SDK's queue are dropped, so a collector that is down costs no further memory."""

    def __init__(self, options: OtlpOptions, *, server_name: str) -> None:
        self.warnings = SdkWarnings()
        sdk_log = logging.getLogger("opentelemetry")
        sdk_log.addHandler(self.warnings)
        sdk_log.propagate = False
        has_path = urlsplit(options.endpoint).path.strip("/")
        exporter = OTLPSpanExporter(
            options.endpoint if has_path else f"{options.endpoint.rstrip('/')}/v1/traces",
            certificate_file=options.ca_file or None,
            headers=dict(options.headers),
        )
        names = {"service.name": "natsfleet", "service.version": PRODUCT_VERSION, "service.instance.id": server_name}
        provider = TracerProvider(ALWAYS_ON, Resource.create(names), shutdown_on_exit=False)
        provider.add_span_processor(BatchSpanProcessor(exporter, QUEUED_SPANS_MAX, SEND_DELAY_MS))
        self._provider = provider
        self._tracer = provider.get_tracer("natsfleet", PRODUCT_VERSION)

    def stop(self) -> str:
        """Send the queued spans, and return what went wrong, if anything did."""
        # The SDK ignores the timeout of a flush, and its shutdown waits for up to 30 s.
        sending = threading.Thread(target=self._provider.shutdown, daemon=True)
        sending.start()
        sending.join(STOP_TIMEOUT_S)
        if sending.is_alive():
            return f"it has not taken the last spans within {STOP_TIMEOUT_S} s"
        return self.warnings.take()

    def export(self, payload: bytes) -> None:
        """Export a router's report. A message whose `traceparent` is malformed or not sampled has no spans."""
        trace = decode_json(payload, ExportedTrace)
        carrier = {"traceparent": trace.traceparent, "tracestate": trace.tracestate}
        parent = TraceContextTextMapPropagator().extract(carrier, Context())
        if not get_current_span(parent).get_span_context().trace_flags.sampled:
            return
        if trace.link:
            received = self._start("receive", trace, parent, {"nats.link": trace.link, "nats.peer": trace.peer})
            parent = set_span_in_context(received, parent)
            _end(received, trace.error, trace.end_ns)
        for step in trace.steps:
            attributes: dict[str, str | int] = {
                "nats.link": step.link,
                "nats.peer": step.peer,
                "nats.stream": step.stream,
                "nats.stream.sequence": step.sequence,
                "nats.deliveries": step.deliveries,
                "messaging.consumer.group.name": step.consumer or step.queue,
            }
            end_ns = trace.end_ns if step.action == "store" else trace.start_ns
            _end(self._start(step.action, trace, parent, attributes), step.error, end_ns)

    def _start(self, name: str, trace: ExportedTrace, parent: Context, more: dict[str, str | int]) -> Span:
        attributes: dict[str, str | int] = {
            "messaging.system": "nats",
            "messaging.operation.name": name,
            "messaging.destination.name": trace.subject,
            "messaging.message.envelope.size": trace.size_bytes,
            "nats.account": trace.account,
        }
        kind = {"receive": SpanKind.CONSUMER, "store": SpanKind.INTERNAL}.get(name, SpanKind.PRODUCER)
        present = {key: value for key, value in (attributes | more).items() if value}
        return self._tracer.start_span(name, parent, kind, present, start_time=trace.start_ns)


def _end(span: Span, error: str, end_ns: int) -> None:
    if error:
        span.set_status(StatusCode.ERROR, error)
    span.end(end_ns)
