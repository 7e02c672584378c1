"""Schema of the stream configuration in API requests and responses."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from services.jetstream_node.schema.config import Config, ConfigField, fill_defaults, render_config
from services.jetstream_node.schema.decoding import STRINGS, Choice, ListOf, Struct

_TRANSFORM: Final = Struct("SubjectTransformConfig", {"src": "string", "dest": "string"})
_SOURCE: Final = Struct(
    "StreamSource",
    {
        "name": "string",
        "opt_start_seq": "uint64",
        "opt_start_time": "time.Time",
        "filter_subject": "string",
        "subject_transforms": ListOf("[]server.SubjectTransformConfig", _TRANSFORM),
        "external": Struct("ExternalStream", {"api": "string", "deliver": "string"}),
        "consumer": Struct("StreamConsumerSource", {"name": "string", "deliver_subject": "string"}),
    },
)
PLACEMENT: Final = Struct("Placement", {"cluster": "string", "tags": STRINGS, "preferred": "string"})
_REPUBLISH: Final = Struct("RePublish", {"src": "string", "dest": "string", "headers_only": "bool"})
_LIMITS: Final = Struct("StreamConsumerLimits", {"inactive_threshold": "time.Duration", "max_ack_pending": "int"})
_COMPRESSION: Final = Choice(("none", "s2"), error="unknown compression algorithm")

FIELDS: Final = (
    ConfigField("name", "string", "", always=True),
    ConfigField("description", "string", ""),
    ConfigField("subjects", STRINGS, []),
    ConfigField("retention", Choice(("limits", "interest", "workqueue")), "limits", always=True),
    ConfigField("max_consumers", "int", 0, always=True),
    ConfigField("max_msgs", "int64", 0, always=True),
    ConfigField("max_bytes", "int64", 0, always=True),
    ConfigField("max_age", "time.Duration", 0, always=True),
    ConfigField("max_msgs_per_subject", "int64", 0, always=True),
    ConfigField("max_msg_size", "int32", 0),
    ConfigField("discard", Choice(("old", "new"), ignore_case=True), "old", always=True),
    ConfigField("storage", Choice(("file", "memory"), ignore_case=True), "file", always=True),
    ConfigField("num_replicas", "int", 0, always=True),
    ConfigField("no_ack", "bool", False),
    ConfigField("duplicate_window", "time.Duration", 0),
    ConfigField("placement", PLACEMENT, None),
    ConfigField("mirror", _SOURCE, None),
    ConfigField("sources", ListOf("[]*server.StreamSource", _SOURCE), []),
    ConfigField("compression", _COMPRESSION, "none", always=True),
    ConfigField("first_seq", "uint64", 0),
    ConfigField("subject_transform", _TRANSFORM, None),
    ConfigField("republish", _REPUBLISH, None),
    ConfigField("allow_direct", "bool", False, always=True),
    ConfigField("mirror_direct", "bool", False, always=True),
    ConfigField("discard_new_per_subject", "bool", False),
    ConfigField("sealed", "bool", False, always=True),
    ConfigField("deny_delete", "bool", False, always=True),
    ConfigField("deny_purge", "bool", False, always=True),
    ConfigField("allow_rollup_hdrs", "bool", False, always=True),
    ConfigField("consumer_limits", _LIMITS, {}, always=True),
    ConfigField("allow_msg_ttl", "bool", False, always=True),
    ConfigField("subject_delete_marker_ttl", "time.Duration", 0),
    ConfigField("allow_msg_counter", "bool", False),
    ConfigField("allow_atomic", "bool", False),
    ConfigField("allow_msg_schedules", "bool", False),
    ConfigField("persist_mode", Choice(("", "default", "async")), ""),
    ConfigField("allow_batched", "bool", False),
    ConfigField("metadata", "map[string]string", {}),
)
REQUEST: Final = Struct("StreamConfigRequest", {spec.name: spec.schema for spec in FIELDS} | {"pedantic": "bool"})


def build_stream_config(params: Mapping[str, Any]) -> Config:
    """Build a full configuration from the fields of a request."""
    config = fill_defaults(FIELDS, params)
    for name in ("placement", "republish", "consumer_limits"):
        if config[name] is not None:
            config[name] = {key: value for key, value in config[name].items() if value}
    return config | {"placement": config["placement"] or None}


def render_stream_config(config: Config, *, versions: bool = False) -> Config:
    """Render a stream configuration for an API response."""
    return render_config(FIELDS, config, versions=versions)
