"""Shows the configuration of a stream, a bucket or a consumer in ordinary units."""

from __future__ import annotations

from typing import Final

import msgspec

from natsfleet.monitor.console.pages.layout import Settings, Value
from natsfleet.monitor.console.settings import DEAD_LETTER_STREAM, SETTINGS, Kind, read_letter_target
from natsfleet.monitor.system.raw_json import indent_json
from natsfleet.shared.problems.formatting import format_bytes
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.typed_values import spell_duration

_DURATIONS: Final = frozenset(
    (
        *("max_age", "duplicate_window", "subject_delete_marker_ttl", "ack_wait", "backoff", "max_expires"),
        *("idle_heartbeat", "inactive_threshold", "priority_timeout"),
    )
)
_SIZES: Final = frozenset(("max_bytes", "max_msg_size"))
_UNSET: Final = {"filter_subjects": "all", "inactive_threshold": "never", "duplicate_window": "none", "ack_wait": ""}
_SHOWN_ELSEWHERE: Final = frozenset(("name", "durable_name", "filter_subject", "pause_until"))
_SERVER_METADATA: Final = "_nats."


def _describe(name: str, value: object) -> str:
    """Return an empty string for a value that stands for "off" or "no limit"."""
    if isinstance(value, bool):
        return "yes" if value else ""
    if isinstance(value, int):
        if value <= 0:
            return ""
        return spell_duration(value) if name in _DURATIONS else format_bytes(value) if name in _SIZES else f"{value:,}"
    if isinstance(value, list):
        separator = "; " if any(isinstance(each, dict) for each in value) else ", "
        return separator.join(_describe(name, each) for each in value)
    if isinstance(value, dict):
        texts = {key: _describe(key, each) for key, each in value.items() if not key.startswith(_SERVER_METADATA)}
        return ", ".join(f"{key}: {text}" for key, text in texts.items() if text)
    return "" if value is None else str(value)


def describe_settings(kind: Kind, config: object) -> Settings:
    """List the settings that forms offer, and then all others that are set."""
    values: JsonObject = dict(config) if isinstance(config, dict) else {}
    if only := values.get("filter_subject"):
        values["filter_subjects"] = [only]
    if kind == "consumer":
        values[DEAD_LETTER_STREAM] = read_letter_target(values)
    items: dict[str, Value] = {}
    for setting in SETTINGS[kind]:
        text = _describe(setting.name, values.pop(setting.name, None))
        items[setting.label] = text or _UNSET.get(setting.name, "no limit" if setting.number else "")
    for name, value in values.items():
        if name not in _SHOWN_ELSEWHERE:
            items[name.replace("_", " ").capitalize()] = _describe(name, value)
    return Settings("Settings", items, indent_json(msgspec.json.encode(config)).decode())
