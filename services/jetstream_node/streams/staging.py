"""Staged streams, which `natsfleet migrate` fills through `STREAM.IMPORT` (ADR-0029).

A stream is staged from its creation until an update removes the metadata key. Until then it stores no publishes,
delivers nothing and follows no source.
"""

from __future__ import annotations

from msgspec.structs import replace

from services.jetstream_node.schema.decoding import decode_stream_config
from services.jetstream_node.schema.metadata_keys import STAGED_KEY
from services.jetstream_node.schema.stream_config import StreamConfig
from services.shared.engine.documents import StreamConfigJson
from services.shared.wire.go_json.encoding import encode_struct


def is_staged(config: StreamConfig) -> bool:
    """Return whether a stream is being imported."""
    return STAGED_KEY in config.metadata


def _engine_config(config: StreamConfig) -> StreamConfig:
    """Return the configuration for the stream worker, with limits suspended while the stream is staged.

    A staged stream learns of deletions late, so its own limits would remove messages that the origin still has.
    """
    if not is_staged(config):
        return config
    return replace(
        config,
        retention="limits",
        max_msgs=-1,
        max_bytes=-1,
        max_msgs_per_subject=-1,
        subject_delete_marker_ttl=0,
        allow_msg_schedules=False,
    )


def encode_engine_config(config: StreamConfig) -> StreamConfigJson:
    """Encode the configuration that the stream worker runs a stream with."""
    return StreamConfigJson(encode_struct(_engine_config(config)))


def is_engine_config(applied: StreamConfigJson, config: StreamConfig) -> bool:
    """Return whether the configuration that the stream worker has `applied` is the one for `config`."""
    return decode_stream_config(applied) == _engine_config(config)
