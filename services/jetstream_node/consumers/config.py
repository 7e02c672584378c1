"""Schema of the consumer configuration in API requests and responses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from services.jetstream_node.schema.config import Config, ConfigField, fill_defaults, render_config
from services.jetstream_node.schema.decoding import STRINGS, Choice, ListOf, Struct

_DELIVER: Final = Choice(("all", "last", "new", "by_start_sequence", "by_start_time", "last_per_subject", "undefined"))

FIELDS: Final = (
    ConfigField("durable_name", "string", ""),
    ConfigField("name", "string", ""),
    ConfigField("description", "string", ""),
    ConfigField("deliver_policy", _DELIVER, "all", always=True),
    ConfigField("opt_start_seq", "uint64", 0),
    ConfigField("opt_start_time", "time.Time", ""),
    ConfigField("ack_policy", Choice(("none", "all", "explicit", "flow_control")), "none", always=True),
    ConfigField("ack_wait", "time.Duration", 0),
    ConfigField("max_deliver", "int", 0),
    ConfigField("backoff", ListOf("[]time.Duration", "time.Duration"), []),
    ConfigField("filter_subject", "string", ""),
    ConfigField("filter_subjects", STRINGS, []),
    ConfigField("replay_policy", Choice(("instant", "original")), "instant", always=True),
    ConfigField("rate_limit_bps", "uint64", 0),
    ConfigField("sample_freq", "string", ""),
    ConfigField("max_waiting", "int", 0),
    ConfigField("max_ack_pending", "int", 0),
    ConfigField("flow_control", "bool", False),
    ConfigField("headers_only", "bool", False),
    ConfigField("max_batch", "int", 0),
    ConfigField("max_expires", "time.Duration", 0),
    ConfigField("max_bytes", "int", 0),
    ConfigField("deliver_subject", "string", ""),
    ConfigField("deliver_group", "string", ""),
    ConfigField("idle_heartbeat", "time.Duration", 0),
    ConfigField("inactive_threshold", "time.Duration", 0),
    ConfigField("num_replicas", "int", 0, always=True),
    ConfigField("mem_storage", "bool", False),
    ConfigField("direct", "bool", False),
    ConfigField("sourcing", "bool", False),
    ConfigField("metadata", "map[string]string", {}),
    ConfigField("pause_until", "time.Time", ""),
    ConfigField("priority_groups", STRINGS, []),
    ConfigField("priority_policy", Choice(("", "none", "overflow", "pinned_client", "prioritized")), ""),
    ConfigField("priority_timeout", "time.Duration", 0),
)
CREATE: Final = Struct(
    "CreateConsumerRequest",
    {
        "stream_name": "string",
        "config": Struct("ConsumerConfig", {spec.name: spec.schema for spec in FIELDS}),
        "action": "string",
        "pedantic": "bool",
    },
)


def build_consumer_config(params: Mapping[str, Any]) -> Config:
    """Build a full configuration from the fields of a request."""
    config = fill_defaults(FIELDS, params)
    if config["deliver_policy"] == "undefined":
        config["deliver_policy"] = "all"
    if config["priority_policy"] == "none":
        config["priority_policy"] = ""
    return config


def render_consumer_config(config: Config, *, versions: bool = False) -> Config:
    """Render a consumer configuration for an API response."""
    return render_config(FIELDS, config, versions=versions)
