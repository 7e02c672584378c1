"""Latency metrics for service exports with latency tracking.

Inter-server latency is not measured separately. Time spent in this server counts as service time.
"""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any, Final

from msgspec import Struct

from services.router.connections.client_info import encode_client_info
from services.router.connections.metadata import client_from_metadata, decode_metadata
from services.router.system.client import SystemClient
from services.shared.engine.events import LatencySampled
from services.shared.wire.json_text import encode_json
from services.shared.wire.times import rfc3339

METRIC: Final = "io.nats.server.metric.v1.service_latency"
_DESCRIPTIONS: Final = {
    400: "Bad Request",
    408: "Request Timeout",
    503: "Service Unavailable",
    504: "Service Timeout",
}
_STATUS_OK: Final = 200


class Measurement(Struct, frozen=True, kw_only=True):
    """The outcome of a tracked request. `header` holds the tracing header lines.

    `requestor` and `responder` are JSON. The responder and its RTT are set only for a local client.
    """

    status: int
    requestor: bytes
    requestor_rtt_ns: int
    header: bytes
    elapsed_ns: int
    responder: bytes = b""
    responder_rtt_ns: int = 0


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
    document["requestor"] = json.loads(measurement.requestor)
    if measurement.responder:
        document["responder"] = json.loads(measurement.responder)
    if measurement.header:
        document["header"] = _header_values(measurement.header)
    document["start"] = rfc3339(now_ns - measurement.elapsed_ns - measurement.requestor_rtt_ns)
    service = total = 0
    if measurement.status == _STATUS_OK:
        service = max(measurement.elapsed_ns - measurement.responder_rtt_ns, 0)
        total = measurement.requestor_rtt_ns + measurement.elapsed_ns
    return encode_json(document | {"service": service, "system": 0, "total": total})


def _header_values(lines: bytes) -> dict[str, list[str]]:
    values: dict[str, list[str]] = {}
    for line in lines.split(b"\r\n"):
        name, colon, value = line.partition(b":")
        if colon:
            canonical = "-".join(part.capitalize() for part in name.decode(errors="replace").split("-"))
            values.setdefault(canonical, []).append(value.decode(errors="replace"))
    return values


class LatencyReporter:
    """Publishes the engine's latency measurements. `new_id` generates metric IDs."""

    __slots__ = ("_new_id", "_server_name", "_system_client")

    def __init__(self, *, system_client: SystemClient, server_name: str, new_id: Callable[[], str]) -> None:
        self._system_client = system_client
        self._server_name = server_name
        self._new_id = new_id

    def report(self, event: LatencySampled, *, now_ns: int) -> None:
        """Publish the metric for one sampled request. `now_ns` is wall-clock time."""
        requestor, responder = event.requestor, event.responder
        measurement = Measurement(
            status=event.status,
            requestor=requestor.info,
            requestor_rtt_ns=requestor.rtt_ns,
            header=requestor.trace_headers,
            elapsed_ns=event.elapsed_ns,
            responder=self._encode_responder(responder.cid, responder.metadata, responder.rtt_ns) if responder else b"",
            responder_rtt_ns=responder.rtt_ns if responder else 0,
        )
        body = encode_metric(measurement, metric_id=self._new_id(), now_ns=now_ns)
        self._system_client.publish(account=event.account, subject=event.results_subject, body=body)

    def _encode_responder(self, cid: int, raw_metadata: bytes, rtt_ns: int) -> bytes:
        if not raw_metadata:
            return b""
        metadata = decode_metadata(raw_metadata)
        before, after_account, after_rtt = encode_client_info(
            client_from_metadata(cid, metadata), user=metadata.user, server_name=self._server_name
        )
        rtt = b',"rtt":%d' % rtt_ns if rtt_ns else b""
        return b'{%b"acc":%b%b%b%b}' % (before, encode_json(metadata.account), after_account, rtt, after_rtt)
