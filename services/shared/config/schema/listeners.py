"""Schema of the `mqtt` and `websocket` blocks."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.authorization import AuthorizationOptions
from natsfleet.shared.config.options.listeners import MqttOptions, WebsocketOptions
from natsfleet.shared.config.schema.rules import (
    DEFAULT_HOST,
    Entry,
    as_map,
    authorization_timeout,
    derive_table,
    duration,
    go_type,
    integer,
    listen,
    read_block,
    read_record,
    string,
    string_or_list,
    table,
)
from natsfleet.shared.config.units import DurationError, parse_duration_ns, seconds_to_ns

_PACKET_IDS: Final = 65_535


def listen_host(entry: Entry) -> str:
    return string(entry) or DEFAULT_HOST


def authorization(entry: Entry) -> Fields:
    """Parse a listener's own `authorization` block, which has a single user or token."""
    options = apply_fields(AuthorizationOptions(), read_block(as_map(entry.value), _AUTHORIZATION_RULES, entry.context))
    return {
        "user": options.user,
        "password": options.password,
        "token": options.token,
        "auth_timeout_ns": options.timeout_ns,
    }


_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("token", "token", string),
    ("timeout", "timeout_ns", authorization_timeout),
)


def parse_websocket(entry: Entry) -> WebsocketOptions:
    """Parse the block. Port 0 disables the listener."""
    return read_record(entry, WebsocketOptions(), _RULES, expected="Expected websocket to be a map")


def parse_allowed_origins(entry: Entry) -> tuple[str, ...]:
    return string_or_list(entry, what="allowed origins")


def parse_handshake_timeout(entry: Entry) -> int:
    data = entry.value.data
    if isinstance(data, int) and not isinstance(data, bool):
        return seconds_to_ns(data)
    if not isinstance(data, str):
        raise entry.error(f"error parsing handshake timeout: unsupported type {go_type(data)}")
    try:
        return parse_duration_ns(data)
    except DurationError as error:
        raise entry.error(str(error)) from None


def parse_headers(entry: Entry) -> dict[str, str]:
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error parsing headers: unsupported type {go_type(entry.value.data)}")
    headers: dict[str, str] = {}
    for key, value in entry.value.data.items():
        if not isinstance(value.data, str):
            raise OptionError(f"error parsing header key {key}: unsupported type {go_type(value.data)}", at=value.at)
        headers[key] = value.data
    return headers


_RULES: Final = derive_table(WebsocketOptions) | table(
    ("listen", "*", listen),
    ("authorization authentication", "*", authorization),
)


def parse_mqtt(entry: Entry) -> MqttOptions:
    """Parse the block. Port 0 disables MQTT."""
    return read_record(entry, MqttOptions(), _MQTT_RULES, expected="Expected mqtt to be a map")


def parse_max_ack_pending(entry: Entry) -> int:
    if not 0 <= (count := integer(entry)) <= _PACKET_IDS:
        raise entry.error(f"invalid value {count}, should in [0..{_PACKET_IDS}] range")
    return count


def parse_ack_wait(entry: Entry) -> int:
    return duration(Entry("ack_wait", entry.value, entry.context))


def parse_js_api_timeout(entry: Entry) -> int:
    return duration(Entry("js_api_timeout", entry.value, entry.context))


def parse_inactive_threshold(entry: Entry) -> int:
    return duration(Entry("consumer_inactive_threshold", entry.value, entry.context))


def _consumer_replicas(entry: Entry) -> Fields:
    reason = "consumer replicas setting ignored in this server version"
    entry.context.diagnostics.warn(entry.key, reason, at=entry.value.at)
    return {}


_MQTT_RULES: Final = derive_table(MqttOptions) | table(
    ("listen", "*", listen),
    ("authorization authentication", "*", authorization),
    ("consumer_replicas", "*", _consumer_replicas),
)
