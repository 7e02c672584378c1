"""Name rules and version metadata shared by stream and consumer configurations."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final, TypeVar

from msgspec import Raw
from msgspec.structs import replace

from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.stream_config import StreamConfig
from services.shared.telemetry.release import COMPATIBLE_RELEASE
from services.shared.wire.go_json.encoding import encode_struct

ConfigT = TypeVar("ConfigT", StreamConfig, ConsumerConfig)

API_LEVEL: Final = 5
REQUIRED_LEVEL: Final = "_nats.req.level"
_LEVEL: Final = "_nats.level"
_VERSION: Final = "_nats.ver"
_VERSIONS: Final = {_LEVEL: str(API_LEVEL), _VERSION: COMPATIBLE_RELEASE}
NAME_CHARS_MAX: Final = 255
DESCRIPTION_BYTES_MAX: Final = 4096
METADATA_BYTES_MAX: Final = 131_072


def encode_config(config: ConfigT, *, versions: bool = False) -> Raw:
    """Encode a configuration for a response. With `versions`, add the server version and API level to its metadata."""
    if versions:
        config = replace(config, metadata=dict(sorted((config.metadata | _VERSIONS).items())))
    return Raw(encode_struct(config))


def with_api_level(config: ConfigT, level: int) -> ConfigT:
    """Return the configuration with its required API level set, discarding version metadata echoed by the client."""
    if not config.metadata:
        return replace(config, metadata={REQUIRED_LEVEL: str(level)})
    user_metadata = {
        name: text for name, text in config.metadata.items() if name not in (_LEVEL, _VERSION, REQUIRED_LEVEL)
    }
    return replace(config, metadata=dict(sorted({**user_metadata, REQUIRED_LEVEL: str(level)}.items())))


def metadata_size(metadata: Mapping[str, str]) -> int:
    """Return the total size of the keys and values in bytes."""
    return sum(len(name.encode()) + len(text.encode()) for name, text in metadata.items())
