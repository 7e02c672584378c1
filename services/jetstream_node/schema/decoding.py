"""Decodes the bodies of API requests, and the documents that the engine returns."""

from __future__ import annotations

from typing import Final, TypeVar

import msgspec

from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, StreamSource
from natsfleet.jetstream_node.schema.errors import invalid_json
from natsfleet.shared.engine.documents import ConsumerConfigJson, SourceJson, StreamConfigJson
from natsfleet.shared.wire.go_json.decoding import decode_request, from_json
from natsfleet.shared.wire.untrusted_json import (
    InvalidJsonError,
    TruncatedJsonError,
    UnexpectedCharacterError,
    parse_json,
)

T = TypeVar("T")

_CONSUMER_CONFIG: Final = msgspec.json.Decoder(ConsumerConfig)


def is_empty(body: bytes) -> bool:
    """Return whether the body is empty or an empty JSON object."""
    if not body:
        return True
    try:
        return bool(parse_json(body) == {})
    except InvalidJsonError:
        return False


def decode_optional(body: bytes, kind: type[T], *, strict: bool) -> T:
    """Decode an optional request body. Anything that does not start with `{` or `[` counts as empty."""
    return decode(body, kind, strict=strict) if body.lstrip()[:1] in (b"{", b"[") else kind()


def decode(body: bytes, kind: type[T], *, strict: bool) -> T:
    """Decode a request body. Raise ApiError with Go's error message if it is invalid."""
    try:
        return decode_request(body, kind, strict=strict) if body.strip() else kind()
    except TruncatedJsonError:
        raise invalid_json("unexpected EOF") from None
    except UnexpectedCharacterError as error:
        raise invalid_json(f"{error} at offset {error.offset}") from None
    except ValueError as error:
        raise invalid_json(str(error)) from None


def decode_consumer_config(document: ConsumerConfigJson) -> ConsumerConfig:
    """Decode a stored configuration. A new leader decodes one for each consumer, so msgspec gets the first try."""
    try:
        return _CONSUMER_CONFIG.decode(document)
    except msgspec.ValidationError:  # A consumer that was restored in format 1 has unchecked values.
        return from_json(msgspec.json.decode(document), ConsumerConfig)


def decode_stream_config(document: StreamConfigJson) -> StreamConfig:
    return from_json(msgspec.json.decode(document), StreamConfig)


def decode_source(document: SourceJson) -> StreamSource:
    return from_json(msgspec.json.decode(document), StreamSource)
