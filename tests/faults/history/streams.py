"""The streams of the history check, and the messages that carry each operation."""

from __future__ import annotations

import json
from typing import Any, NamedTuple, assert_never

from tests.faults.history.records import (
    CreateStream,
    DeleteMessage,
    DeleteStream,
    Publish,
    Purge,
    Request,
    Stream,
    Update,
)

NODES = ("n1", "n2", "n3")
TAGS = {node: node for node in NODES}
STREAMS = (Stream("ORDERS"), Stream("EVENTS"), Stream("KV_SETTINGS", per_subject=3), Stream("SINGLE", host="n3"))
SUBJECTS_PER_STREAM = 4
MAX_AGE_S = 7 * 86400


class Encoded(NamedTuple):
    subject: str
    body: str


def list_subjects(stream: Stream) -> list[str]:
    prefix = f"$KV.{stream.name.removeprefix('KV_')}" if stream.per_subject else stream.name
    return [f"{prefix}.{number}" for number in range(SUBJECTS_PER_STREAM)]


def encode(request: Request) -> Encoded:
    def call(name: str, body: dict[str, Any]) -> Encoded:
        return Encoded(f"$JS.API.STREAM.{name}.{request.stream.name}", json.dumps(body) if body else "")

    match request.operation:
        case Publish(subject=subject, padding=padding):
            return Encoded(subject, f"{request.number}{' ' * padding}")
        case Purge(subject=subject):
            return call("PURGE", {"filter": subject} if subject else {})
        case DeleteMessage(seq=seq):
            return call("MSG.DELETE", {"seq": seq, "no_erase": seq % 2 == 0})
        case Update(max_msgs=limit):
            return call("UPDATE", _config(request.stream) | {"max_msgs": limit or -1})
        case DeleteStream():
            return call("DELETE", {})
        case CreateStream():
            return call("CREATE", _config(request.stream))
        case unknown:
            assert_never(unknown)


def _config(stream: Stream) -> dict[str, Any]:
    return {
        "name": stream.name,
        "subjects": list_subjects(stream),
        "max_age": MAX_AGE_S * 10**9,
        "max_msgs_per_subject": stream.per_subject or -1,
        "allow_direct": True,
        "metadata": {"natsfleet.stale_reads": "deny"},
        **({"placement": {"tags": [TAGS[stream.host]]}} if stream.host else {"num_replicas": 3}),
        **stream.overrides,
    }
