"""The `jetstream` block: what streams may take, and when what was acknowledged is on disk."""

from __future__ import annotations

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without


class JetStreamLimits(Struct, frozen=True, kw_only=True):
    """Limits for the streams of all accounts; 0 is none."""

    max_ack_pending: int = 0
    max_request_batch: int = 0
    duplicate_window_ns: int = 0
    default_max_consumers: int = 1000


class JetStreamOptions(Struct, frozen=True, kw_only=True):
    """The `jetstream` block. A size of -1 is three quarters of what the machine has.

    `sync_interval_ns` is how long what was acknowledged may be in memory only; 0 is not at all. With `strict` a request with
    members that nobody knows is refused. No two replicas are on nodes with the same tag that begins with `unique_tag`.
    `max_buffered_bytes` and `max_buffered_messages` may wait for being stored, 0 is the engine's own limit: who publishes
    more is told so. With an `encryption_key` files are encrypted with the `cipher`, `chachapoly` or `aes`; what was written
    with the previous key can be read then.
    """

    max_memory_bytes: int = -1
    max_file_bytes: int = -1
    domain: str = ""
    strict: bool = True
    unique_tag: str = ""
    sync_interval_ns: int = 0
    max_buffered_bytes: int = 0
    max_buffered_messages: int = 0
    encryption_key: str = ""
    previous_encryption_key: str = ""
    cipher: str = "chachapoly"
    limits: JetStreamLimits = JetStreamLimits()

    __repr__ = repr_without("encryption_key", "previous_encryption_key")
