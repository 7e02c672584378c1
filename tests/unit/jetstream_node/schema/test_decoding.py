"""Request bodies are decoded as by Go's `encoding/json`."""

from __future__ import annotations

import gc
from typing import Annotated, Literal

import pytest
from msgspec import field

from natsfleet.jetstream_node.schema.config import ConsumerConfig
from natsfleet.jetstream_node.schema.decoding import decode, decode_consumer_config, decode_optional, is_empty
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Consumer
from natsfleet.shared.wire.go_json.decoding import from_json
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.go_json.fields import Choice, Duration, Int32, Time, Uint64, Verbatim


class Inner(Verbatim, frozen=True):
    tags: list[str] = field(default_factory=list)


class Request(Verbatim, frozen=True):
    name: str = ""
    on: bool = False
    count: int = 0
    i: Int32 = 0
    size: Uint64 = 0
    wait: Duration = 0
    at: Time = ""
    texts: dict[str, str] | None = None
    inner: Inner | None = None
    many: list[Inner] | None = None
    mode: Annotated[Literal["old", "new"], Choice(ignore_case=True)] = "old"


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("null", {}),
        ('{"name":null}', {}),
        ('{"NAME":"a","on":true,"count":-3}', {"name": "a", "on": True, "count": -3}),
        ('{"inner":{"tags":["a"]},"many":[{"tags":[]},null]}', {"inner": {"tags": ["a"]}, "many": [{"tags": []}, {}]}),
        ('{"mode":"NEW","at":"2026-01-01T00:00:00Z"}', {"mode": "new", "at": "2026-01-01T00:00:00Z"}),
        ('{"texts":{"a":"b"}}', {"texts": {"a": "b"}}),
    ],
)
def test_known_fields_are_decoded(body: str, expected: dict[str, object]) -> None:
    assert to_json(decode(body.encode(), Request, strict=True)) == expected


@pytest.mark.parametrize(
    ("body", "text"),
    [
        ("[", "unexpected EOF"),
        ('{"name":"a', "unexpected EOF"),
        ('{"name":"a"', "unexpected EOF"),
        ('{"name":"a",}', "invalid character '}' looking for beginning of object key string at offset 13"),
        ("[1]", "json: cannot unmarshal array into Go value of type server.Request"),
        ('{"bogus":1}', 'json: unknown field "bogus"'),
        ('{"name":1}', "json: cannot unmarshal number into Go struct field Request.name of type string"),
        ('{"name":1.5}', "json: cannot unmarshal number into Go struct field Request.name of type string"),
        ('{"on":"x"}', "json: cannot unmarshal string into Go struct field Request.on of type bool"),
        ('{"count":true}', "json: cannot unmarshal bool into Go struct field Request.count of type int"),
        ('{"size":-1}', "json: cannot unmarshal number -1 into Go struct field Request.size of type uint64"),
        ('{"wait":1.5}', "json: cannot unmarshal number 1.5 into Go struct field Request.wait of type time.Duration"),
        ('{"i":3000000000}', "json: cannot unmarshal number 3000000000 into Go struct field Request.i of type int32"),
        ('{"inner":1}', "json: cannot unmarshal number into Go struct field Request.inner of type server.Inner"),
        (
            '{"inner":{"tags":"a"}}',
            "json: cannot unmarshal string into Go struct field Request.inner.tags of type []string",
        ),
        ('{"mode":"zz"}', 'can not unmarshal "\\"zz\\""'),
    ],
)
def test_errors_match_go_decoder(body: str, text: str) -> None:
    with pytest.raises(ApiError) as raised:
        decode(body.encode(), Request, strict=True)
    assert (raised.value.err_code, raised.value.description) == (10025, f"invalid JSON: {text}")


def test_unknown_fields_are_ignored_unless_strict() -> None:
    assert to_json(decode(b'{"bogus":1,"name":"a"}', Request, strict=False)) == {"name": "a"}


def test_optional_body_may_be_non_json() -> None:
    assert decode_optional(b"hello", Request, strict=True) == decode_optional(b"", Request, strict=True) == Request()
    assert to_json(decode_optional(b' {"name":"a"}', Request, strict=True)) == {"name": "a"}


def test_empty_object_counts_as_empty() -> None:
    assert [is_empty(body) for body in (b"", b"{}", b" { } ", b'{"a":1}', b"x")] == [True, True, True, False, False]


@pytest.mark.parametrize(
    ("stored", "expected"),
    [({"a": "x", "b": None, "c": [1]}, {"a": "x", "b": "", "c": "[1]"}), ("text", {"": "text"}), ([], {}), (None, {})],
)
def test_restored_consumer_metadata_of_any_type_loads(stored, expected):
    assert from_json({"metadata": stored}, ConsumerConfig).metadata == expected


def test_garbage_collection_does_not_grow_with_the_consumers():
    document = b'{"filter_subjects":["a","b"],"backoff":[1,2],"priority_groups":["g"]}'
    consumer = Consumer("C", decode_consumer_config(document), "t")
    gc.collect()
    config = consumer.config
    assert not any(
        map(gc.is_tracked, (consumer, config, config.filter_subjects, config.backoff, config.priority_groups))
    )
