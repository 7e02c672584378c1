"""Staged streams, which `natsfleet restore` and `natsfleet migrate` fill through `STREAM.IMPORT`.

A stream is staged from its creation until its activation removes the marker, a metadata key. Until then it stores no
publishes, delivers nothing, follows no source and runs no timers.

See `docs/design/operations.md#staged-streams`.
"""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.decoding import decode_stream_config
from natsfleet.shared.backup.plans import name_replacement
from natsfleet.shared.engine.documents import StreamConfigJson
from natsfleet.shared.wire.go_json.encoding import encode_struct
from natsfleet.shared.wire.jetstream_values import STAGED_KEY


def is_staged(config: StreamConfig) -> bool:
    """Return whether a stream is being imported."""
    return STAGED_KEY in config.metadata


def add_marker(config: StreamConfig, marker: str) -> StreamConfig:
    return replace(config, metadata=dict(sorted((config.metadata | {STAGED_KEY: marker}).items())))


def remove_marker(config: StreamConfig) -> StreamConfig:
    return replace(config, metadata={key: text for key, text in config.metadata.items() if key != STAGED_KEY})


def build_replacement_config(config: StreamConfig) -> StreamConfig:
    """Return what a replacement has instead of `config`, whose name, subjects and reservation the live stream holds."""
    return replace(config, name=name_replacement(config.name), subjects=[], max_bytes=-1)


def _engine_config(config: StreamConfig) -> StreamConfig:
    """Return the configuration for the stream worker, with limits suspended while the stream is staged.

    A staged stream learns of deletions late, so its own limits would remove messages that the origin still has. An
    update may have raised `first_seq` above the sequences of its messages.
    """
    if not is_staged(config):
        return config
    return replace(
        config,
        retention="limits",
        first_seq=0,
        sealed=False,
        deny_purge=False,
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
