"""Turn messages into JSON values without the parts that differ between two runs of the same server."""

from __future__ import annotations

import base64
import re

import msgspec

from tests.differential.jetstream.accepted import correct_stream_state
from tests.differential.jetstream.operations import Json
from tests.kit.raw_client import Message

SUFFIX = re.compile(r"_q\d{7}|_(?:(?<=JS_SRC_)|(?<=JS_MIRROR_))[\w-]+")
"""The per-sequence suffix of a stream name, or the random suffix of a sourcing consumer's name."""
CLOCK_TIME = re.compile(r"20[2-8]\d-\d\d-\d\dT[\d:.]+(Z|[+-]\d\d:\d\d)")
"""Matches neither the zero time nor `fields.PAST` and `fields.FUTURE`, so those are compared exactly."""
ACK_TIME = re.compile(r"\.\d{19}\b")
RANDOM_FIELDS = {
    "id",
    "pinned_id",
    "pinned_client_id",
    "pause_remaining",
    "ack_time",
    "Nats-Pin-Id",
    "Nats-Stream-Identity",
}
SOURCE_IDENTITY = re.compile(r" \w{8}$")


def _text(data: bytes) -> str:
    return CLOCK_TIME.sub("<time>", SUFFIX.sub("", data.decode(errors="replace")))


def _headers(block: bytes) -> Json:
    first, *lines = ACK_TIME.sub(".<time>", _text(block)).strip().split("\r\n")
    headers: Json = {}
    for line in lines:
        name, _, value = line.partition(":")
        headers[name] = f"{headers[name]},{value}" if name in headers else value.strip()
    if status := first.removeprefix("NATS/1.0").strip():
        headers["status"] = status
    return _mask(headers)


def _mask(value: Json) -> Json:
    if isinstance(value, list):
        return [_mask(element) for element in value]
    if not isinstance(value, dict):
        return value
    for key, field in value.items():
        if key in RANDOM_FIELDS:
            value[key] = field and "<any>"
        elif key == "Nats-Stream-Source":
            value[key] = SOURCE_IDENTITY.sub(" <any>", field)
        elif key == "active":
            value[key] = field >= 0
        elif key == "hdrs":
            value[key] = _headers(base64.b64decode(field))
        elif key == "data":
            value[key] = _text(base64.b64decode(field))
        elif isinstance(field, dict | list):
            value[key] = _mask(field)
    if "config" in value:
        # Placement and elections are random. Outside stream info, nats-server counts only the leader's consumers.
        if value.pop("cluster", {}).get("name") and not value.get("type", "").endswith("stream_info_response"):
            value.get("state", {}).pop("consumer_count", None)
        correct_stream_state(value.get("state", {}))
    for key in ("sources", "alternates"):
        if value.get(key) and "state" in value:
            value[key].sort(key=lambda source: source["name"])
    return value


def normalize(message: Message | None) -> Json:
    """Return the subject, reply subject, headers and body of a message as one object."""
    if message is None:
        return {"status": "no response"}
    result = _headers(message.header) if message.header else {}
    if not message.subject.startswith("_INBOX."):
        result["on"] = SUFFIX.sub("", message.subject)
    if message.reply:
        result["reply"] = ACK_TIME.sub(".<time>", SUFFIX.sub("", message.reply))
    body = _text(message.payload)
    try:
        return result | _mask(msgspec.json.decode(body, type=dict))
    except msgspec.DecodeError:
        return result | {"payload": body}
