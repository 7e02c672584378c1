"""JetStream options: limits, durability and encryption."""

from __future__ import annotations

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without


class BatchLimits(Struct, frozen=True, kw_only=True):
    """Limits on atomic and fast batches; 0 selects the engine's default."""

    max_inflight_per_stream: int = 0
    max_inflight_total: int = 0
    max_msgs: int = 0
    timeout_ns: int = 0


class JetStreamLimits(Struct, frozen=True, kw_only=True):
    """Server-wide JetStream limits; 0 means unlimited."""

    max_ack_pending: int = 0
    max_ha_assets: int = 0
    max_request_batch: int = 0
    batch: BatchLimits = BatchLimits()
    duplicate_window_ns: int = 0
    default_max_consumers: int = 1000


class JetStreamOptions(Struct, frozen=True, kw_only=True):
    """The `jetstream` block. A size of -1 means 75% of the machine's capacity.

    `sync_interval_ns` is how long acknowledged data may wait for fsync; 0 syncs before the ack. `strict` rejects API
    requests with unknown fields. No two replicas are placed on nodes that share a tag starting with `unique_tag`.

    `max_buffered_bytes` and `max_buffered_messages` limit publishes waiting to be stored (0 uses the engine default);
    further publishes get an error. `encryption_key` enables file encryption with `cipher` (`chachapoly` or `aes`).
    Files written with `previous_encryption_key` remain readable.

    `info_queue_limit` bounds each account's unanswered info, names and list requests, and `request_queue_limit` its
    other API requests. An `info_queue_limit` of 0 uses `request_queue_limit`.
    """

    max_memory_bytes: int = -1
    max_file_bytes: int = -1
    domain: str = ""
    strict: bool = True
    unique_tag: str = ""
    sync_interval_ns: int = 0
    max_catchup_bytes: int = 0
    max_buffered_bytes: int = 0
    max_buffered_messages: int = 0
    request_queue_limit: int = 10_000
    info_queue_limit: int = 0
    encryption_key: str = ""
    previous_encryption_key: str = ""
    cipher: str = "chachapoly"
    limits: JetStreamLimits = JetStreamLimits()

    __repr__ = repr_without("encryption_key", "previous_encryption_key")
