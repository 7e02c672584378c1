"""The fields that the dashboard reads from each monitoring response."""

from __future__ import annotations

from datetime import datetime
from typing import Final

from services.monitor.cluster.sources import STREAM_SOURCES
from services.monitor.system.shapes import all_of, list_of, numbers, or_empty, parsed_by, record, text

_TRAFFIC: Final = record(numbers("msgs", "bytes"))

STATSZ: Final = record(
    {
        **numbers("cpu", "cores", "mem", "connections", "subscriptions", "slow_consumers"),
        **dict.fromkeys(("sent", "received"), _TRAFFIC),
        "start": parsed_by(lambda start: datetime.fromisoformat(start).timestamp()),
    },
    sent_to_clients=or_empty(_TRAFFIC),
    received_from_clients=or_empty(_TRAFFIC),
    routes=or_empty(list_of(record({"sent": _TRAFFIC}, name=text))),
)
HEALTHZ: Final = record({})
VARZ: Final = record({}, cluster=or_empty(record({})))
CONNZ: Final = record({}, connections=or_empty(list_of(record({}))))

_ACCOUNT: Final = record(
    {
        **numbers("conns", "leafnodes", "num_subscriptions", "slow_consumers"),
        **dict.fromkeys(("sent", "received"), _TRAFFIC),
        "acc": text,
    }
)
ACCSTATZ: Final = record({}, account_statz=or_empty(list_of(_ACCOUNT)))

_CONSUMER: Final = record(
    {
        **numbers("num_pending", "num_ack_pending", "num_redelivered"),
        "name": text,
        "delivered": record(numbers("consumer_seq")),
    }
)
_STREAM: Final = record(
    {"name": text, "state": record(numbers("messages", "bytes", "last_seq", "consumer_count"))},
    cluster=or_empty(record({}, leader=text)),
    consumer_detail=or_empty(list_of(_CONSUMER)),
)
_JETSTREAM_ACCOUNT: Final = record({"name": text}, stream_detail=or_empty(list_of(all_of(_STREAM, STREAM_SOURCES))))
JSZ: Final = or_empty(record({}, **numbers("consumers"), account_details=or_empty(list_of(_JETSTREAM_ACCOUNT))))
