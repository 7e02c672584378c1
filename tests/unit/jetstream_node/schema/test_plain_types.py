"""msgspec and the general decoder give the same results. A null field forces the general one."""

from __future__ import annotations

import json
from typing import Any

import msgspec
import pytest

from services.jetstream_node.api.handlers import bodies
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.decoding import decode, from_json
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.fields import list_fields
from services.jetstream_node.schema.plain_types import plain_type
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.storage import commands, queries

VALUES = [
    *(0, -1, 7, 1 << 31, -(1 << 63), (1 << 63) - 1, 1 << 63, 1 << 64, 1.0, 1e3, True, False),
    *("", "a", "é", "\ud800", "1", "all", "none", "undefined", "new", "NEW", "s2", "memory"),
    *("2026-01-02T03:04:05.6Z", "2026-01-02T03:04:05Z\n", "x2026-01-02T03:04:05Z"),
    *([], ["a"], [1], [1 << 63], [None], [{}], [{"name": "a"}]),
    *({}, {"a": "b"}, {"a": None}, {"a": 1}, {"src": "", "dest": "b"}, {"tags": ["a"]}, {"Cluster": "c"}, {"a": 1.5}),
]
BODIES = [
    ConsumerConfig,
    commands.Purge,
    commands.DeleteMessage,
    queries.Info,
    queries.Message,
    *(kind for kind in vars(bodies).values() if getattr(kind, "__module__", "") == bodies.__name__),
]


def decode_or_error(fields: dict[str, object], kind: Any, *, strict: bool) -> str:
    try:
        return repr(decode(json.dumps(fields).encode(), kind, strict=strict))
    except ApiError as error:
        return error.description


def convert_or_error(fields: dict[str, object], kind: Any) -> str:
    try:
        return repr(from_json(fields, kind))
    except ValueError as error:
        return str(error)


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("kind", BODIES, ids=lambda kind: kind.__name__)
def test_requests_decode_the_same_with_a_null_field(kind: Any, strict: bool) -> None:
    keys = [field.key for field in list_fields(kind)]
    for key in (*keys, keys[0].upper(), "type"):
        null = {keys[-1].title(): None}
        for value in VALUES:
            expected = decode_or_error({key: value} | null, kind, strict=strict)
            assert decode_or_error({key: value}, kind, strict=strict) == expected


@pytest.mark.parametrize("kind", [ConsumerConfig, StreamConfig, queries.SourceView])
def test_stored_json_converts_the_same_with_a_null_field(kind: Any) -> None:
    keys = [field.key for field in list_fields(kind)]
    for key in (*keys, "unknown"):
        null = {keys[1] if key == keys[0] else keys[0]: None}
        for value in VALUES:
            assert convert_or_error({key: value}, kind) == convert_or_error({key: value} | null, kind)


def test_a_usual_request_is_plain() -> None:
    config = {"name": "c", "ack_policy": "explicit", "backoff": [1], "metadata": {"a": "b"}, "opt_start_seq": 4}
    plain = plain_type(bodies.CreateConsumer, is_request=True)
    assert msgspec.convert({"stream_name": "S", "config": config}, plain).config.backoff == [1]
