"""Fits the consumers of a backup to the stream configuration of the restore request, which may differ from the backup's.

Only rules that depend on the stream are checked, so that consumers which an earlier release accepted are restored.
"""

from __future__ import annotations

from collections.abc import Mapping

from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.subject_index import find_overlaps
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote


def adapt_consumers(configs: Mapping[str, ConsumerConfig], stream: StreamConfig) -> dict[str, ConsumerConfig]:
    """Return the configurations to restore, by name. Raise ApiError if the stream cannot have these consumers."""
    regular = {name: config for name, config in configs.items() if not config.sourcing}
    limits = stream.consumer_limits
    for name, config in regular.items():
        if 0 < limits.max_ack_pending < config.max_ack_pending:
            raise _failure(name, "its max_ack_pending exceeds the stream's consumer_limits")
        if 0 < limits.inactive_threshold < config.inactive_threshold:
            raise _failure(name, "its inactive_threshold exceeds the stream's consumer_limits")
    if stream.retention == "workqueue":
        _check_workers(regular)
    return {name: fit_replicas(config, stream) for name, config in configs.items()}


def fit_replicas(config: ConsumerConfig, stream: StreamConfig) -> ConsumerConfig:
    """Let the consumer inherit the stream's replica count if its own is no longer allowed."""
    allowed = range(stream.num_replicas + 1) if stream.retention == "limits" else (0, stream.num_replicas)
    return config if config.num_replicas in allowed else replace(config, num_replicas=0)


def _check_workers(configs: Mapping[str, ConsumerConfig]) -> None:
    """Reject consumers that would remove each other's messages from a work queue."""
    owners, filters = [], []
    for name, config in configs.items():
        if config.ack_policy in ("none", "all"):
            raise _failure(name, ErrorCode.WORKQUEUE_NEEDS_EXPLICIT_ACK.description)
        for subject in config.filter_subjects or [config.filter_subject or ">"]:
            owners.append(name)
            filters.append(subject)
    for group in find_overlaps(filters, filters):
        if len(names := {owners[index] for index in (*group.left, *group.right)}) > 1:
            raise _failure(max(names), ErrorCode.WORKQUEUE_FILTER_NOT_UNIQUE.description)


def _failure(name: str, reason: str) -> ApiError:
    return ApiError(ErrorCode.RESTORE_FAILED, f"restore failed: failed to add consumer {quote(name)}: {reason}")
