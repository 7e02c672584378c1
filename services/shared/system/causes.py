"""The causes under which a node counts what it refuses, drops or gives up, and the errors that have them.

See `docs/design/operations.md#problems`.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final, Literal, TypeAlias

from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.jetstream_errors import ErrorCode

Cause: TypeAlias = Literal[
    "account_connections",
    "account_storage",
    "batch_abandoned",
    "client_error",
    "consumer_limit",
    "credentials_ended",
    "dead_lettered",
    "dropped",
    "duplicate_client",
    "given_up",
    "internal_error",
    "jetstream_disabled",
    "login",
    "message_too_large",
    "no_leader",
    "no_placement",
    "no_responders",
    "not_copied",
    "overload",
    "overtaken",
    "peer_rejected",
    "publish_denied",
    "rate_limit",
    "server_connections",
    "server_storage",
    "slow_consumer",
    "slow_fsync",
    "slow_subscriber",
    "source_gap",
    "stale_connection",
    "storage_reservation",
    "store_failed",
    "stream_full",
    "stream_limit",
    "stream_setting",
    "subscribe_denied",
    "subscription_limit",
    "subscriptions_near_limit",
    "tls_handshake",
    "trace_skipped",
]

_CLOSE_REASONS: Final[Mapping[Cause, tuple[CloseReason, ...]]] = {
    "account_connections": (CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED,),
    "server_connections": (CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED,),
    "subscription_limit": (CloseReason.MAXIMUM_SUBSCRIPTIONS_EXCEEDED,),
    "message_too_large": (CloseReason.MAXIMUM_MESSAGE_PAYLOAD_EXCEEDED, CloseReason.MAXIMUM_CONTROL_LINE_EXCEEDED),
    "slow_consumer": (CloseReason.SLOW_CONSUMER_PENDING_BYTES, CloseReason.SLOW_CONSUMER_WRITE_DEADLINE),
    "stale_connection": (CloseReason.STALE_CONNECTION,),
    "tls_handshake": (CloseReason.TLS_HANDSHAKE_FAILURE,),
    "login": (
        CloseReason.AUTHENTICATION_FAILURE,
        CloseReason.AUTHENTICATION_TIMEOUT,
        CloseReason.PROXY_NOT_TRUSTED,
        CloseReason.PROXY_REQUIRED,
    ),
    "credentials_ended": (
        CloseReason.AUTHENTICATION_EXPIRED,
        CloseReason.CREDENTIALS_REVOKED,
        CloseReason.MISSING_ACCOUNT,
    ),
    "duplicate_client": (CloseReason.DUPLICATE_CLIENT_ID, CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION),
    "peer_rejected": (
        CloseReason.WRONG_GATEWAY,
        CloseReason.CLUSTER_NAME_CONFLICT,
        CloseReason.DUPLICATE_SERVER_NAME,
        CloseReason.MINIMUM_VERSION_REQUIRED,
        CloseReason.CLUSTER_NAMES_IDENTICAL,
    ),
    "no_leader": (CloseReason.MQTT_STORAGE_FAILURE,),
    "client_error": (
        CloseReason.PARSE_ERROR,
        CloseReason.PROTOCOL_VIOLATION,
        CloseReason.BAD_CLIENT_PROTOCOL_VERSION,
        CloseReason.INCORRECT_PORT,
        CloseReason.MESSAGE_HEADER_VIOLATION,
        CloseReason.NO_RESPONDERS_REQUIRES_HEADERS,
    ),
}
CLOSE_CAUSES: Final[Mapping[int, Cause]] = {
    reason: cause for cause, reasons in _CLOSE_REASONS.items() for reason in reasons
}
"""The other reasons are no forced close, or an operator has asked for them. Internal errors are counted where logged."""

_ERROR_CODES: Final[Mapping[Cause, tuple[ErrorCode, ...]]] = {
    "account_storage": (ErrorCode.ACCOUNT_LIMITS_EXCEEDED,),
    "server_storage": (ErrorCode.INSUFFICIENT_RESOURCES,),
    "storage_reservation": (
        ErrorCode.INSUFFICIENT_MEMORY,
        ErrorCode.INSUFFICIENT_STORAGE,
        ErrorCode.MAX_BYTES_OVER_LIMIT,
        ErrorCode.NO_APPLICABLE_LIMITS,
    ),
    "stream_limit": (ErrorCode.MAX_STREAMS_REACHED,),
    "consumer_limit": (ErrorCode.MAX_CONSUMERS_REACHED,),
    "no_placement": (ErrorCode.NO_SUITABLE_PEERS, ErrorCode.PEER_REMAP_FAILED),
    "no_leader": (ErrorCode.UNAVAILABLE, ErrorCode.STREAM_OFFLINE, ErrorCode.CONSUMER_OFFLINE),
    "overload": (ErrorCode.TOO_MANY_REQUESTS, ErrorCode.ATOMIC_TOO_MANY_INFLIGHT, ErrorCode.BATCH_TOO_MANY_INFLIGHT),
    "store_failed": (ErrorCode.STORE_FAILED,),
    "jetstream_disabled": (ErrorCode.NOT_ENABLED_FOR_ACCOUNT,),
    "message_too_large": (ErrorCode.MESSAGE_TOO_LARGE, ErrorCode.HEADERS_TOO_LARGE),
    "stream_setting": (
        ErrorCode.STREAM_SEALED,
        ErrorCode.TTL_DISABLED,
        ErrorCode.COUNTERS_DISABLED,
        ErrorCode.COUNTER_BROKEN,
        ErrorCode.ATOMIC_DISABLED,
        ErrorCode.BATCH_DISABLED,
        ErrorCode.SCHEDULES_DISABLED,
        ErrorCode.ROLLUP_FAILED,
    ),
}
BEING_PURGED: Final = "the account is being purged"
"""Part of the description of an error that has the code for a missing leader."""
_SUBJECT_IS_FULL: Final = "maximum messages per subject exceeded"
"""Clients use `discard_new_per_subject` as a lock. The refusal of a stream that keeps unsent messages has a longer text."""
TIER_UNREADABLE: Final = "the messages cannot be read from their tier"
"""Begins the description of an export's error after which its client should ask again."""
_UNREADABLE: Final = re.compile(rf"message \d+ (cannot be read|is damaged)|{TIER_UNREADABLE}")
_ERROR_CAUSES: Final[Mapping[int, Cause]] = {code: cause for cause, codes in _ERROR_CODES.items() for code in codes}


def is_unreadable(err_code: int, description: str) -> bool:
    """Return whether a JetStream error is about reading a stored message. It has the code of a failed write."""
    return err_code == ErrorCode.STORE_FAILED and _UNREADABLE.search(description) is not None


def find_error_cause(err_code: int, description: str) -> Cause:
    """Return the cause of a JetStream error. Most errors are a client's own mistake, or an answer that it expects."""
    if err_code == ErrorCode.STORE_FAILED and description == _SUBJECT_IS_FULL:
        return "client_error"
    if err_code == ErrorCode.STORE_FAILED and description.startswith(("maximum ", "message too large")):
        return "stream_full" if description.startswith("maximum ") else "message_too_large"
    if err_code == ErrorCode.UNAVAILABLE and BEING_PURGED in description:
        return "client_error"
    return _ERROR_CAUSES.get(err_code, "client_error")
