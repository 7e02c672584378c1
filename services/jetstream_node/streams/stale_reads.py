"""The metadata key with which a stream forbids possibly stale answers to direct gets (ADR-0031)."""

from __future__ import annotations

from services.jetstream_node.schema.errors import invalid_stream
from services.jetstream_node.schema.metadata_keys import STALE_READS_KEY
from services.jetstream_node.schema.stream_config import StreamConfig


def allows_stale_reads(config: StreamConfig) -> bool:
    """Return whether a leaderless replica or a mirror may answer for the stream."""
    return config.metadata.get(STALE_READS_KEY) != "deny"


def check_stale_reads(config: StreamConfig) -> None:
    """Raise ApiError if the key has an unknown value."""
    if config.metadata.get(STALE_READS_KEY, "allow") not in ("allow", "deny"):
        raise invalid_stream(f'metadata "{STALE_READS_KEY}" must be "allow" or "deny"')
