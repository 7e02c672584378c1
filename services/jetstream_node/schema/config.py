"""Defaults and rendering shared by stream and consumer configurations.

A configuration is a dict that holds every field, in the order used in API responses.
"""

from __future__ import annotations

import re
from collections.abc import Mapping, Sequence
from typing import Any, Final, TypeAlias

from msgspec import Struct

from services.jetstream_node.schema.decoding import Schema
from services.shared.telemetry.release import COMPATIBLE_RELEASE

Config: TypeAlias = dict[str, Any]

API_LEVEL: Final = 5
REQUIRED_LEVEL: Final = "_nats.req.level"
_LEVEL: Final = "_nats.level"
_VERSION: Final = "_nats.ver"
NAME_CHARS_MAX: Final = 255
DESCRIPTION_BYTES_MAX: Final = 4096
METADATA_BYTES_MAX: Final = 131_072
_INVALID_NAME_CHARS: Final = re.compile(r"[ \t\r\n\f.*>\\/]")


class ConfigField(Struct, frozen=True):
    """A configuration field with its type and default.

    With `always`, it is rendered even if it has the default value.
    """

    name: str
    schema: Schema
    default: Any
    always: bool = False


def fill_defaults(specs: Sequence[ConfigField], params: Mapping[str, Any]) -> Config:
    """Return `params` with defaults for all missing fields."""
    return {spec.name: params.get(spec.name, _copy_default(spec.default)) for spec in specs}


def _copy_default(value: Any) -> Any:
    return value.copy() if isinstance(value, list | dict) else value


def render_config(specs: Sequence[ConfigField], config: Config, *, versions: bool = False) -> Config:
    """Render a configuration for a response. With `versions`, add the server version and API level to its metadata."""
    visible = {spec.name: config[spec.name] for spec in specs if spec.always or config[spec.name] != spec.default}
    if versions:
        metadata = visible.pop("metadata", {}) | {_LEVEL: str(API_LEVEL), _VERSION: COMPATIBLE_RELEASE}
        return {
            spec.name: dict(sorted(metadata.items())) if spec.name == "metadata" else visible[spec.name]
            for spec in specs
            if spec.name in visible or spec.name == "metadata"
        }
    return visible


def with_api_level(config: Config, level: int) -> Config:
    """Return the configuration with its required API level set, discarding version metadata echoed by the client."""
    user_metadata = {
        name: text for name, text in config["metadata"].items() if name not in (_LEVEL, _VERSION, REQUIRED_LEVEL)
    }
    return config | {"metadata": dict(sorted({**user_metadata, REQUIRED_LEVEL: str(level)}.items()))}


def is_valid_name(text: str) -> bool:
    """Return whether all characters are allowed in a stream or consumer name. The length is not checked."""
    return not _INVALID_NAME_CHARS.search(text)


def metadata_size(metadata: Mapping[str, str]) -> int:
    """Return the total size of the keys and values in bytes."""
    return sum(len(name.encode()) + len(text.encode()) for name, text in metadata.items())
