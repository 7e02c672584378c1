"""The fields that the metrics read from each monitoring response, and the parsers of their durations and timestamps."""

from __future__ import annotations

import re
from collections.abc import Mapping
from datetime import datetime
from typing import Final

from services.monitor.system.shapes import (
    Shape,
    all_of,
    bounded,
    flag,
    instance_of,
    list_of,
    map_of,
    number,
    numbers,
    or_empty,
    parsed_by,
    record,
    text,
)
from services.shared.config.units import parse_duration_ns
from services.shared.system.jetstream_status import Source
from services.shared.system.reports import JetStreamReport, RouterReport

_UPTIME_TEXT: Final = re.compile(r"(?:(\d+)y)?(?:(\d+)d)?(?:(\d+)h)?(?:(\d+)m)?(\d+)s")
_UNITS_S: Final = (365 * 86_400, 86_400, 3_600, 60, 1)


def parse_rtt_s(text: str) -> float:
    """Parse a round-trip time such as `95µs`. An empty string (not measured yet) gives 0."""
    return parse_duration_ns(text) / 1e9 if text else 0.0


def parse_uptime_s(text: str) -> int:
    """Parse a duration such as `1d2h3m4s`. Raises ValueError for any other format."""
    parsed = _UPTIME_TEXT.fullmatch(text)
    if parsed is None:
        raise ValueError(f"expected a duration such as 1d2h3m4s, got {text!r}")
    return sum(int(count or 0) * unit for count, unit in zip(parsed.groups(), _UNITS_S, strict=True))


def parse_timestamp_s(text: str) -> float:
    """Convert an RFC 3339 timestamp to Unix seconds, with microsecond precision."""
    return datetime.fromisoformat(text).timestamp()


_TIME: Final = parsed_by(parse_timestamp_s)
_UPTIME: Final = parsed_by(parse_uptime_s)
_RTT: Final = parsed_by(parse_rtt_s)
_TRAFFIC: Final = numbers("in_msgs", "out_msgs", "in_bytes", "out_bytes", "subscriptions")
_FLATTENED: Final = all_of(bounded, record({}, start=_TIME, config_load_time=_TIME))
"""A response of which every number becomes a metric."""

_LISTENER: Final = record({}, name=text, tls_cert_not_after=_TIME)
_BY_PEER_KIND: Final = record(numbers("clients", "routes", "gateways", "leafs"))
_VARZ: Final = record(
    {
        **dict.fromkeys(("server_id", "server_name", "version"), text),
        **dict.fromkeys(("start", "config_load_time"), _TIME),
        **dict.fromkeys(("cluster", "gateway", "leaf", "websocket", "mqtt"), _LISTENER),
        **dict.fromkeys(("slow_consumer_stats", "stale_connection_stats"), _BY_PEER_KIND),
        **_TRAFFIC,
        **numbers("in_client_msgs", "out_client_msgs", "in_client_bytes", "out_client_bytes"),
        **numbers("connections", "max_connections", "total_connections", "remotes"),
        "http_req_stats": map_of(number),
    },
    tls_cert_not_after=_TIME,
)
_EXPVARZ: Final = record(
    {},
    engine=record(numbers("punts", "flush_stalls", "stalled", "dropped_events", "waiting_events", "stuck_bytes")),
    mqtt=record(numbers("connections", "store_failures", "protocol_errors", *(f"received_qos{qos}" for qos in "012"))),
)

_MESSAGES_AND_BYTES: Final = record(numbers("msgs", "bytes"))
_ACCOUNT_STATISTICS: Final = record(
    {
        **dict.fromkeys(("acc", "name"), text),
        **dict.fromkeys(("sent", "received"), _MESSAGES_AND_BYTES),
        **numbers("conns", "total_conns", "leafnodes", "num_subscriptions", "slow_consumers"),
    },
    rate_wait_ns=number,
)
_ROUTE: Final = record({"remote_name": text, **numbers("rid", "pending_size"), **_TRAFFIC}, account=text, rtt=_RTT)
_GATEWAY_CONNECTION: Final = record(
    {
        **dict.fromkeys(("start", "last_activity"), _TIME),
        **dict.fromkeys(("uptime", "idle"), _UPTIME),
        **numbers("cid", "pending_bytes"),
        **_TRAFFIC,
    },
    rtt=_RTT,
)
_GATEWAY: Final = record({"configured": flag}, connection=_GATEWAY_CONNECTION)
_LEAFNODE: Final = record({"name": text, "account": text, "ip": text, **numbers("id", "port"), **_TRAFFIC}, rtt=_RTT)

_CLUSTER: Final = record({}, name=text, leader=text)
_POSITION: Final = record(numbers("consumer_seq", "stream_seq"), last_active=_TIME)
_CONSUMER: Final = record(
    {
        **dict.fromkeys(("name", "created"), text),
        **dict.fromkeys(("delivered", "ack_floor"), _POSITION),
        **numbers("num_pending", "num_ack_pending", "num_redelivered", "num_waiting"),
        "config": record({}, description=text),
        "ts": _TIME,
    },
    cluster=_CLUSTER,
    paused=flag,
)
_SOURCE: Final = all_of(instance_of(Source), record(numbers("lag", "active"), external=record({}, deliver=text)))
_STREAM: Final = record(
    {
        **dict.fromkeys(("name", "created"), text),
        "state": record({}, **numbers("messages", "bytes", "first_seq", "last_seq", "num_subjects", "consumer_count")),
        "config": record(numbers("max_bytes", "max_msgs")),
    },
    cluster=_CLUSTER,
    stream_raft_group=text,
    consumer_detail=list_of(_CONSUMER),
    dead_letters=list_of(record(numbers("pending"))),
    sources=list_of(_SOURCE),
    mirror=_SOURCE,
)
_JETSTREAM_ACCOUNT: Final = record(
    {"name": text, "id": text, **numbers("memory", "storage", "reserved_memory", "reserved_storage")},
    stream_detail=list_of(_STREAM),
)
_JSZ: Final = record(
    {
        **numbers("streams", "consumers", "messages", "bytes", "memory", "storage"),
        "config": record(numbers("max_memory", "max_storage"), domain=text),
        "api": record(numbers("total", "errors")),
    },
    disabled=flag,
    meta_cluster=_CLUSTER,
    incidents=record(
        {},
        **numbers(
            "quarantined",
            "groups_without_quorum",
            "recoveries",
            "damaged_replicas",
            "repaired_messages",
            "lost_messages",
        ),
    ),
    account_details=list_of(_JETSTREAM_ACCOUNT),
)

VIEW_SHAPES: Final[Mapping[str, Shape]] = {
    "varz": all_of(_VARZ, _FLATTENED),
    "expvarz": _EXPVARZ,
    "healthz": record({"status": text}),
    "subsz": _FLATTENED,
    "connz": record(
        {
            **numbers("num_connections", "total", "offset", "limit"),
            "connections": list_of(record({**numbers("pending_bytes"), **_TRAFFIC})),
        }
    ),
    "accstatz": record({"account_statz": list_of(_ACCOUNT_STATISTICS)}),
    "accountz": record({}, accounts=list_of(text)),
    "routez": all_of(record({"routes": list_of(_ROUTE)}), _FLATTENED),
    "gatewayz": record(
        {"outbound_gateways": map_of(_GATEWAY), "inbound_gateways": map_of(list_of(_GATEWAY))}, name=text
    ),
    "leafz": record({"leafnodes": number, "leafs": list_of(_LEAFNODE)}),
    "jsz": _JSZ,
    "nodez": or_empty(instance_of(RouterReport)),
    "groupz": or_empty(instance_of(JetStreamReport)),
}

_LIMITS: Final = record({}, **numbers("subs", "data", "payload", "imports", "exports", "wildcards", "conn", "leaf"))
ACCOUNT_DETAIL: Final = record(
    {
        "account_detail": record(
            {"account_name": text, **numbers("client_connections", "leafnode_connections", "subscriptions")},
            **dict.fromkeys(("is_system", "expired", "complete", "jetstream_enabled"), flag),
            name_tag=text,
            decoded_jwt=record({}, nats=record({}, limits=_LIMITS)),
        )
    }
)
