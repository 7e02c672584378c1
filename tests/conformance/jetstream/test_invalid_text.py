"""Invalid UTF-8 and lone surrogates in JSON requests become U+FFFD."""

from __future__ import annotations

import pytest

from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.kit.mqtt import unique


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        (rb"cut \ud83d", "cut \ufffd"),
        (rb"\ude00\ud83d\ude00", "\ufffd\U0001f600"),
        (b"\xed\xa0\x80", "\ufffd" * 3),
        (b"\xf0\x9f\x98!", "\ufffd" * 3 + "!"),
    ],
)
async def test_descriptions_and_metadata(shared_server, text, expected):
    name = unique("S")
    fields = b'"description":"%s","metadata":{"key":"%s"}' % (text, text)
    async with jetstream_client(shared_server(JETSTREAM)) as js:
        stream = await js.request(f"$JS.API.STREAM.CREATE.{name}", b'{"name":"%s",%s}' % (name.encode(), fields))
        body = b'{"stream_name":"%s","config":{"durable_name":"c",%s}}' % (name.encode(), fields)
        consumer = await js.request(f"$JS.API.CONSUMER.CREATE.{name}.c", body)
    for config in (stream.json()["config"], consumer.json()["config"]):
        assert (config["description"], config["metadata"]["key"]) == (expected, expected)
