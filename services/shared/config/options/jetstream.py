"""JetStream options: limits, durability and encryption."""

from typing import Annotated

from msgspec import Struct

from natsfleet.shared.config.options.fields import Logged, Option, Reload, Restart
from natsfleet.shared.telemetry.redaction import repr_without


class BatchLimits(Struct, frozen=True, kw_only=True):
    """Limits on atomic and fast batches; 0 selects the engine's default."""

    max_inflight_per_stream: Annotated[int, Option("max_inflight_per_stream", "integer")] = 0
    max_inflight_total: Annotated[int, Option("max_inflight_total", "integer")] = 0
    max_msgs: Annotated[int, Option("max_msgs", "integer")] = 0
    timeout_ns: Annotated[int, Option("timeout", "duration")] = 0


class JetStreamLimits(Struct, frozen=True, kw_only=True):
    """Server-wide JetStream limits; 0 means unlimited."""

    max_ack_pending: Annotated[int, Option("max_ack_pending", "integer")] = 0
    max_ha_assets: Annotated[int, Option("max_ha_assets", "integer")] = 0
    max_request_batch: Annotated[int, Option("max_request_batch", "integer")] = 0
    batch: Annotated[BatchLimits, Option("batch", "jetstream.parse_batch_limits")] = BatchLimits()
    duplicate_window_ns: Annotated[int, Option("duplicate_window", "duration")] = 0
    default_max_consumers: Annotated[int, Option("default_max_consumers", "integer")] = 1000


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

    max_memory_bytes: Annotated[
        int,
        Option(
            "max_memory_store max_mem_store max_mem", "jetstream.parse_memory_size", Logged("JetStream max_mem_store")
        ),
    ] = -1
    max_file_bytes: Annotated[
        int, Option("max_file_store max_file", "jetstream.parse_file_size", Logged("JetStream max_file_store"))
    ] = -1
    domain: Annotated[str, Option("domain", "string", Reload.SILENT)] = ""
    """A copy of `Options.js_domain.name`, whose declaration refuses a change."""
    strict: Annotated[bool, Option("strict", "boolean", Reload.OWN_RULE)] = True
    unique_tag: Annotated[str, Option("unique_tag", "jetstream.parse_unique_tag", Restart("JetStreamUniqueTag"))] = ""
    sync_interval_ns: Annotated[
        int, Option("sync sync_interval", "jetstream.parse_sync_interval", Restart("SyncInterval"))
    ] = 0
    max_catchup_bytes: Annotated[
        int, Option("max_outstanding_catchup", "jetstream.parse_catchup_size", Reload.SILENT)
    ] = 0
    max_buffered_bytes: Annotated[
        int, Option("max_buffered_size", "jetstream.parse_buffered_size", Restart("StreamMaxBufferedSize"))
    ] = 0
    max_buffered_messages: Annotated[
        int, Option("max_buffered_msgs", "jetstream.parse_buffered_messages", Restart("StreamMaxBufferedMsgs"))
    ] = 0
    request_queue_limit: Annotated[
        int, Option("request_queue_limit", "jetstream.parse_request_queue_limit", Restart("JetStreamRequestQueueLimit"))
    ] = 10_000
    info_queue_limit: Annotated[
        int, Option("info_queue_limit", "jetstream.parse_info_queue_limit", Restart("JetStreamInfoQueueLimit"))
    ] = 0
    encryption_key: Annotated[
        str, Option("key ek encryption_key", "string", Restart("JetStreamKey", style="redacted"))
    ] = ""
    previous_encryption_key: Annotated[
        str, Option("prev_key prev_ek prev_encryption_key", "string", Restart("JetStreamOldKey", style="redacted"))
    ] = ""
    cipher: Annotated[str, Option("cipher", "jetstream.parse_cipher", Reload.OWN_RULE)] = "chachapoly"
    limits: Annotated[
        JetStreamLimits, Option("limits", "jetstream.parse_limits", Logged("JetStream limits", style="hidden"))
    ] = JetStreamLimits()

    __repr__ = repr_without("encryption_key", "previous_encryption_key")
