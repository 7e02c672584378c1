"""Schema of the `mqtt` block."""

from __future__ import annotations

from typing import Final

from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.listeners import MqttOptions
from services.shared.config.schema.listener import authorization, listen, listen_host
from services.shared.config.schema.rules import Entry, boolean, duration, go_type, integer, read_block, string, table
from services.shared.config.schema.tls import parse_tls

_PACKET_IDS: Final = 65_535


def parse_mqtt(entry: Entry) -> MqttOptions:
    """Parse the block. Port 0 disables MQTT."""
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"Expected mqtt to be a map, got {go_type(entry.value.data)}")
    return apply_fields(MqttOptions(), read_block(entry.value.data, _RULES, entry.context))


def _max_ack_pending(entry: Entry) -> int:
    if not 0 <= (count := integer(entry)) <= _PACKET_IDS:
        raise entry.error(f"invalid value {count}, should in [0..{_PACKET_IDS}] range")
    return count


def _ack_wait(entry: Entry) -> int:
    return duration(entry._replace(key="ack_wait"))


def _js_api_timeout(entry: Entry) -> int:
    return duration(entry._replace(key="js_api_timeout"))


def _inactive_threshold(entry: Entry) -> int:
    return duration(entry._replace(key="consumer_inactive_threshold"))


def _consumer_replicas(entry: Entry) -> Fields:
    reason = "consumer replicas setting ignored in this server version"
    entry.context.diagnostics.warn(entry.key, reason, at=entry.value.at)
    return {}


_RULES: Final = table(
    ("listen", "*", listen),
    ("host net", "host", listen_host),
    ("port", "port", integer),
    ("tls", "tls", parse_tls),
    ("authorization authentication", "*", authorization),
    ("no_auth_user", "no_auth_user", string),
    ("ack_wait ackwait", "ack_wait_ns", _ack_wait),
    ("js_api_timeout api_timeout", "js_api_timeout_ns", _js_api_timeout),
    ("max_ack_pending max_pending max_inflight", "max_ack_pending", _max_ack_pending),
    ("js_domain", "js_domain", string),
    ("stream_replicas", "stream_replicas", integer),
    ("consumer_replicas", "*", _consumer_replicas),
    ("consumer_memory_storage", "consumer_memory_storage", boolean),
    ("consumer_inactive_threshold consumer_auto_cleanup", "consumer_inactive_threshold_ns", _inactive_threshold),
    ("reject_qos2_publish", "reject_qos2_publish", boolean),
    ("downgrade_qos2_subscribe", "downgrade_qos2_subscribe", boolean),
)
