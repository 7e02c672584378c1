"""Schema of the `websocket` block."""

from __future__ import annotations

from typing import Final

from services.shared.config.errors import OptionError
from services.shared.config.nested_fields import apply_fields
from services.shared.config.options.listeners import WebsocketOptions
from services.shared.config.schema.listener import authorization, listen, listen_host
from services.shared.config.schema.rules import (
    Entry,
    boolean,
    duration,
    go_type,
    integer,
    read_block,
    string,
    table,
)
from services.shared.config.schema.tls import parse_tls
from services.shared.config.syntax.parser import Value
from services.shared.config.units import DurationError, parse_duration_ns, seconds_to_ns


def parse_websocket(entry: Entry) -> WebsocketOptions:
    """Parse the block. Port 0 disables the listener."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"Expected websocket to be a map, got {go_type(entry.value.data)}")
    return apply_fields(WebsocketOptions(), read_block(entry.value.data, _RULES, entry.context))


def _allowed_origins(entry: Entry) -> tuple[str, ...]:
    match entry.value.data:
        case str():
            return (entry.value.data,)
        case list():
            return tuple(_origin(element) for element in entry.value.data)
        case other:
            raise entry.error(f"error parsing allowed origins: unsupported type {go_type(other)}")


def _origin(element: Value) -> str:
    if isinstance(element.data, str):
        return element.data
    raise OptionError(
        f"error parsing allowed origins: unsupported type in array {go_type(element.data)}", at=element.at
    )


def _handshake_timeout(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return seconds_to_ns(data)
    if not isinstance(data, str):
        raise entry.error(f"error parsing handshake timeout: unsupported type {go_type(data)}")
    try:
        return parse_duration_ns(data)
    except DurationError as error:
        raise entry.error(str(error)) from None


def _headers(entry: Entry) -> dict[str, object]:
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error parsing headers: unsupported type {go_type(entry.value.data)}")
    headers: dict[str, str] = {}
    for key, value in entry.value.data.items():
        if not isinstance(value.data, str):
            raise OptionError(f"error parsing header key {key}: unsupported type {go_type(value.data)}", at=value.at)
        headers[key] = value.data
    return {"headers": headers}


_RULES: Final = table(
    ("listen", "*", listen),
    ("host net", "host", listen_host),
    ("port", "port", integer),
    ("advertise", "advertise", string),
    ("no_tls", "no_tls", boolean),
    ("tls", "tls", parse_tls),
    ("same_origin", "same_origin", boolean),
    ("allowed_origins allowed_origin allow_origins allow_origin origins origin", "allowed_origins", _allowed_origins),
    ("compression compress", "compression", boolean),
    ("handshake_timeout", "handshake_timeout_ns", _handshake_timeout),
    ("no_auth_user", "no_auth_user", string),
    ("jwt_cookie", "jwt_cookie", string),
    ("user_cookie", "user_cookie", string),
    ("pass_cookie", "pass_cookie", string),
    ("token_cookie", "token_cookie", string),
    ("authorization authentication", "*", authorization),
    ("headers", "*", _headers),
    ("proxy_protocol", "proxy_protocol", boolean),
    ("ping_interval", "ping_interval_ns", duration),
)
