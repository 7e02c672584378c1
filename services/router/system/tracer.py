"""Merge what this node's processes observed of a traced message, and publish it as one event or export it as spans."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.trace_event import (
    KINDS,
    Egress,
    JetStream,
    Step,
    encode_trace_event,
    incomplete,
    local_steps,
    parse_headers,
)
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.engine.events import MessageTraced, TraceIngress, TraceReported, TracingRole
from natsfleet.shared.system.exported_traces import ExportedStep, ExportedTrace
from natsfleet.shared.system.server_info import ServerBlock
from natsfleet.shared.wire.internal_subjects import TRACES
from natsfleet.shared.wire.times import rfc3339
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

STEPS_MAX: Final = 32
"""A message with more subscribers gets spans only for the first."""

_LINKS: Final = {number: name for name, number in KINDS.items()}
_DELIVERY: Final = re.compile(
    r"\$JS\.ACK\.(?:[^.]+\.[^.]+\.)??(?P<stream>[^.]+)\.(?P<consumer>[^.]+)"
    r"\.(?P<deliveries>\d+)\.(?P<sequence>\d+)\.\d+\.\d+\.\d+@(?P<subject>.*)",
    re.ASCII | re.DOTALL,
)
GZIP_HEADER: Final = b"NATS/1.0\r\nContent-Encoding: gzip\r\n\r\n"
PENDING_MAX: Final = 4096
PENDING_BYTES_MAX: Final = 16 << 20
"""Limits on the traces that await a report. Beyond them, the oldest is published as incomplete."""
STEP_BYTES: Final = 256
"""Approximate memory of a step."""
REPORT_TIMEOUT_NS: Final = 10_000_000_000
NO_REPORT: Final = "Trace incomplete because a stream or router of this server did not report in time"


def build_export(
    ingress: TraceIngress, steps: Sequence[Step], *, account: str, start_ns: int, end_ns: int
) -> ExportedTrace | None:
    """Return None for a message without a trace context."""
    headers = {name.lower(): values[0] for name, values in parse_headers(ingress.header).items()}
    if "traceparent" not in headers or "nats-trace-only" in headers:
        return None
    subject, link = ingress.subject.decode(errors="replace"), ingress.conn.kind
    # The last steps are the streams' reports, which many subscribers must not crowd out.
    exported = sorted(filter(None, map(_convert, steps)), key=lambda step: step.action != "store")[:STEPS_MAX]
    if link == "server" and (found := _DELIVERY.fullmatch(subject)):
        delivery = ExportedStep(
            action="deliver",
            stream=found["stream"],
            consumer=found["consumer"],
            sequence=int(found["sequence"]),
            deliveries=int(found["deliveries"]),
        )
        subject, link, exported = found["subject"], "", [delivery]
    return ExportedTrace(
        traceparent=headers["traceparent"],
        tracestate=headers.get("tracestate", ""),
        account=account,
        subject=subject,
        size_bytes=ingress.bytes,
        link=link,
        peer=ingress.conn.name,
        error=ingress.conn.error,
        start_ns=start_ns,
        end_ns=end_ns,
        steps=exported,
    )


def _convert(step: Step) -> ExportedStep | None:
    if isinstance(step, JetStream):
        # The rest of an error can quote the values of headers.
        return ExportedStep(action="store", stream=step.stream, error=step.error.partition(": ")[0])
    if not isinstance(step, Egress):
        return None
    link = _LINKS.get(step.kind, "")
    return ExportedStep(
        action="deliver" if link == "client" else "route", link=link, peer=step.name, queue=step.queue, error=step.error
    )


class _Trace(Struct, kw_only=True):
    origin: TraceIngress | TracingRole
    steps: list[Step]
    awaited: int
    started_ns: int
    size_bytes: int


class Tracer:
    """Holds each trace until the roles that got its message have reported. Times are wall-clock times."""

    def __init__(
        self,
        *,
        send_to_role: Callable[[int, bytes], None],
        system_client: SystemClient,
        numbers: AccountNumbers,
        server: Callable[[], ServerBlock],
        export_account: int | None = None,
    ) -> None:
        """`server` returns the `server` object for each event. In `export_account`, the monitor listens for traces."""
        self._export_account = export_account
        self._send_to_role = send_to_role
        self._system_client = system_client
        self._numbers = numbers
        self._server = server
        self._pending: dict[int, _Trace] = {}
        self._pending_bytes = 0

    @property
    def is_waiting(self) -> bool:
        """Whether `expire` has to be called later."""
        return bool(self._pending)

    def handle(self, event: MessageTraced | TraceReported, *, now_ns: int) -> None:
        """Start a trace, or add a report to it."""
        if isinstance(event, MessageTraced):
            origin, steps = event.origin, local_steps(event, self._numbers.name)
            size_bytes = len(steps) * STEP_BYTES + (len(origin.header) if isinstance(origin, TraceIngress) else 0)
            trace = _Trace(origin=origin, steps=steps, awaited=event.awaited, started_ns=now_ns, size_bytes=size_bytes)
            self._pending[event.id] = trace
            self._pending_bytes += size_bytes
        elif event.id in self._pending:
            trace = self._pending[event.id]
            trace.awaited -= 1
            trace.steps += (replace(step, ts=rfc3339(now_ns)) for step in _read_report(event.steps))
        else:
            return  # Already published as incomplete.
        if not trace.awaited:
            self._finish(event.id, now_ns)
        while len(self._pending) > PENDING_MAX or self._pending_bytes > PENDING_BYTES_MAX:
            self._finish(next(iter(self._pending)), now_ns)

    def expire(self, *, now_ns: int) -> None:
        """Publish the traces that have waited too long."""
        for trace_id, trace in list(self._pending.items()):
            if abs(now_ns - trace.started_ns) >= REPORT_TIMEOUT_NS:
                self._finish(trace_id, now_ns)

    def _finish(self, trace_id: int, now_ns: int) -> None:
        trace = self._pending.pop(trace_id)
        self._pending_bytes -= trace.size_bytes
        origin, steps = trace.origin, [*trace.steps, incomplete(NO_REPORT)] if trace.awaited else trace.steps
        if isinstance(origin, TracingRole):
            self._send_to_role(origin.cid, b"CTL TRACED %d %b\r\n" % (origin.id, msgspec.json.encode(steps)))
            return
        account, headers = self._numbers.name(origin.account), b""
        if self._export_account is not None and (
            export := build_export(origin, steps, account=account, start_ns=trace.started_ns, end_ns=now_ns)
        ):
            self._system_client.publish(
                account=self._export_account, subject=TRACES.encode(), body=msgspec.json.encode(export)
            )
        if not origin.destination:
            return
        body = encode_trace_event(
            origin, steps, account=account, server=self._server(), arrived=rfc3339(trace.started_ns)
        )
        if origin.gzip:
            import gzip  # Lazy import: rarely used.

            headers, body = GZIP_HEADER, gzip.compress(body)
        self._system_client.publish(account=origin.account, subject=origin.destination, headers=headers, body=body)


def _read_report(steps: bytes) -> list[Step]:
    try:
        return decode_json(steps, list[Step])
    except InvalidJsonError as error:
        return [incomplete(f"Trace incomplete because of an unreadable report: {error}")]
