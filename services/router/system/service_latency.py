"""The latency metric of a service export with latency tracking."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.times import rfc3339
from natsfleet.shared.wire.untrusted_json import parse_json

METRIC: Final = "io.nats.server.metric.v1.service_latency"
_DESCRIPTIONS: Final = {
    400: "Bad Request",
    408: "Request Timeout",
    503: "Service Unavailable",
    504: "Service Timeout",
}
STATUS_OK: Final = 200


class Measurement(Struct, frozen=True, kw_only=True):
    """The outcome of a tracked request. `header` holds the tracing header lines.

    `requestor` and `responder` are JSON. `system_ns` is the part of `elapsed_ns` spent between servers.
    """

    status: int
    requestor: bytes
    requestor_rtt_ns: int
    header: bytes
    elapsed_ns: int
    responder: bytes = b""
    responder_rtt_ns: int = 0
    system_ns: int = 0


def encode_metric(measurement: Measurement, *, metric_id: str, now_ns: int) -> bytes:
    """Encode a measurement as JSON. `now_ns` is the wall-clock time at which the request completed."""
    document: dict[str, Any] = {
        "type": METRIC,
        "id": metric_id,
        "timestamp": rfc3339(now_ns),
        "status": measurement.status,
    }
    if measurement.status in _DESCRIPTIONS:
        document["description"] = _DESCRIPTIONS[measurement.status]
    document["requestor"] = parse_json(measurement.requestor)
    if measurement.responder:
        document["responder"] = parse_json(measurement.responder)
    if measurement.header:
        document["header"] = _header_values(measurement.header)
    document["start"] = rfc3339(now_ns - measurement.elapsed_ns - measurement.requestor_rtt_ns)
    service = total = 0
    if measurement.status == STATUS_OK:
        service = max(measurement.elapsed_ns - measurement.system_ns - measurement.responder_rtt_ns, 0)
        total = measurement.requestor_rtt_ns + measurement.elapsed_ns
    return encode_json(document | {"service": service, "system": measurement.system_ns, "total": total})


def _header_values(lines: bytes) -> dict[str, list[str]]:
    values: dict[str, list[str]] = {}
    for line in lines.split(b"\r\n"):
        name, colon, value = line.partition(b":")
        if colon:
            canonical = "-".join(part.capitalize() for part in name.decode(errors="replace").split("-"))
            values.setdefault(canonical, []).append(value.decode(errors="replace"))
    return values
