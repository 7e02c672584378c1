"""Turns declarations into the JSON of the JetStream API, and back into the text of a configuration."""

from __future__ import annotations

import json
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from natsfleet.shared.config.options.declarations import DeclaredField, StreamDeclaration
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.untrusted_json import parse_json

BUCKET_PREFIX: Final = "KV_"
OBJECTS_PREFIX: Final = "OBJ_"
DOMAIN_PLACEHOLDER: Final = "{{domain()}}"
"""Stands for the node's JetStream domain in any text, because a variable cannot be a part of a subject."""
SITE_PLACEHOLDER: Final = "{{site()}}"
DURATION_FIELDS: Final = ("max_age", "ttl", "duplicate_window", "subject_delete_marker_ttl", "inactive_threshold")


def read_field(declaration: StreamDeclaration, name: str) -> object:
    """Return the JSON value of a field, or None if it is not declared."""
    return next((parse_json(each.json) for each in declaration.fields if each.name == name), None)


def set_field(declaration: StreamDeclaration, name: str, value: object) -> StreamDeclaration:
    """Return the declaration with this JSON value in a field."""
    others = (each for each in declaration.fields if each.name != name)
    return replace(declaration, fields=(*others, DeclaredField(name, json.dumps(value).encode(), declaration.origin)))


def build_bucket_defaults(stream: str, *, is_mirror: bool) -> JsonObject:
    """Return the settings that the client libraries give a new bucket."""
    return {
        "subjects": [] if is_mirror else [f"$KV.{stream.removeprefix(BUCKET_PREFIX)}.>"],
        "max_msgs_per_subject": 1,
        "discard": "new",
        "allow_direct": True,
        "mirror_direct": is_mirror,
        "deny_delete": True,
        "allow_rollup_hdrs": True,
    }


def build_api_config(declaration: StreamDeclaration) -> JsonObject:
    """Return the body of the request that creates the stream."""
    fields = {each.name: parse_json(each.json) for each in declaration.fields}
    defaults = build_bucket_defaults(declaration.name, is_mirror="mirror" in fields) if declaration.is_bucket else {}
    return {"name": declaration.name, "storage": "file", **defaults, **fields}


def build_fleet_block(declarations: Iterable[StreamDeclaration]) -> JsonObject:
    """Return the `streams` and `buckets` of a `fleet` block that has these declarations, without their accounts."""
    streams, buckets = dict[str, object](), dict[str, object]()
    for each in declarations:
        fields = {field.name: _to_config_value(field.name, parse_json(field.json)) for field in each.fields}
        if each.is_bucket:
            buckets[each.name.removeprefix(BUCKET_PREFIX)] = fields
        else:
            streams[each.name] = fields
    return {"streams": streams, "buckets": buckets}


def _to_config_value(key: str, value: object) -> object:
    if isinstance(value, dict):
        return {name: _to_config_value(name, each) for name, each in value.items()}
    if key not in DURATION_FIELDS or not isinstance(value, int):
        return value
    return f"{value}ns" if value % 10**9 else f"{value // 10**9}s"
