"""Staged streams, which `natsfleet migrate` fills through `STREAM.IMPORT` (ADR-0029).

A stream is staged from its creation until an update removes the metadata key. Until then it stores no publishes,
delivers nothing and follows no source.
"""

from __future__ import annotations

from typing import Final

from services.jetstream_node.schema.config import Config

STAGED_KEY: Final = "natsfleet.migrating"
_SUSPENDED: Final = {
    "retention": "limits",
    "max_msgs": -1,
    "max_bytes": -1,
    "max_msgs_per_subject": -1,
    "subject_delete_marker_ttl": 0,
}


def is_staged(config: Config) -> bool:
    """Return whether a stream is being imported."""
    return STAGED_KEY in config.get("metadata", ())


def engine_config(config: Config) -> Config:
    """Return the configuration for the stream worker, with limits suspended while the stream is staged.

    A staged stream learns of deletions late, so its own limits would remove messages that the origin still has.
    """
    return config | _SUSPENDED if is_staged(config) else config
