"""The settings with which a stream chooses its guarantees for writes and reads.

See `docs/design/raft.md#reads` and `docs/design/storage.md#sync-intervals`.
"""

from __future__ import annotations

from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import invalid_stream
from natsfleet.shared.config.units import DurationError, parse_duration_ns
from natsfleet.shared.wire.jetstream_values import READS_KEY, STALE_READS_KEY, SYNC_INTERVAL_KEY, UNSENT_KEY


def forbids_stale_reads(config: StreamConfig) -> bool:
    """Return whether the stream says `deny`. Unlike the default, that also rules out local reads and distant mirrors."""
    return config.metadata.get(STALE_READS_KEY) == "deny"


def check_guarantees(config: StreamConfig) -> None:
    """Raise ApiError if a key has an unknown value or contradicts another."""
    metadata = config.metadata
    if metadata.get(STALE_READS_KEY, "deny") not in ("allow", "deny"):
        raise invalid_stream(f'metadata "{STALE_READS_KEY}" must be "allow" or "deny"')
    if metadata.get(READS_KEY, "local") not in ("local", "linearizable"):
        raise invalid_stream(f'metadata "{READS_KEY}" must be "local" or "linearizable"')
    if metadata.get(READS_KEY) == "local" and forbids_stale_reads(config):
        raise invalid_stream(f'metadata "{READS_KEY}" cannot be "local" while "{STALE_READS_KEY}" is "deny"')
    if metadata.get(UNSENT_KEY, "keep") not in ("keep", "drop"):
        raise invalid_stream(f'metadata "{UNSENT_KEY}" must be "keep" or "drop"')
    if parse_interval_ns(metadata.get(SYNC_INTERVAL_KEY, "0")) < 0:
        raise invalid_stream(f'metadata "{SYNC_INTERVAL_KEY}" must be a duration such as "100ms", or "0" for none')


def refuse_new_sync_interval(config: StreamConfig, *, old: StreamConfig | None) -> None:
    """Raise ApiError if a stream gains a sync interval. One that has it already can still be updated."""
    if _has_sync_interval(config) and not (old and _has_sync_interval(old)):
        raise invalid_stream(
            f'persist_mode "async" and metadata "{SYNC_INTERVAL_KEY}" are forbidden by '
            "`fleet { stream_sync_intervals: false }`"
        )


def _has_sync_interval(config: StreamConfig) -> bool:
    if (chosen := config.metadata.get(SYNC_INTERVAL_KEY)) is not None:
        return parse_interval_ns(chosen) > 0
    return config.persist_mode == "async"


def parse_interval_ns(text: str) -> int:
    """Return a negative number for an invalid interval."""
    try:
        return parse_duration_ns(text)
    except DurationError:
        return -1
