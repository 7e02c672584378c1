"""Defaults and validation for consumer configurations."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from services.jetstream_node.schema.config import (
    DESCRIPTION_BYTES_MAX,
    METADATA_BYTES_MAX,
    NAME_CHARS_MAX,
    is_valid_name,
    metadata_size,
    with_api_level,
)
from services.jetstream_node.schema.consumer_config import ConsumerConfig
from services.jetstream_node.schema.errors import ApiError, invalid_stream
from services.jetstream_node.schema.stream_config import StreamConfig
from services.jetstream_node.streams.subjects import is_too_long
from services.shared.config.options.jetstream import JetStreamLimits
from services.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote
from services.shared.wire.times import ZERO_TIME, format_go_duration

MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 30 * SECOND_NS
DEFAULT_MAX_ACK_PENDING: Final = 1000
DEFAULT_MAX_WAITING: Final = 512
EPHEMERAL_INACTIVE_NS: Final = 5 * SECOND_NS
PIN_TIMEOUT_NS: Final = 120 * SECOND_NS
_GROUP: Final = re.compile(r"[a-zA-Z0-9/_=-]{1,16}")
_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_POLICIES: Final = {
    "all": "deliver all",
    "last": "deliver last",
    "last_per_subject": "deliver last per subject",
    "new": "deliver new",
    "by_start_sequence": "deliver by start sequence",
    "by_start_time": "deliver by start time",
}


def get_filters(config: ConsumerConfig) -> list[str]:
    """Return the consumer's filter subjects. An empty list matches every message."""
    return [config.filter_subject] if config.filter_subject else config.filter_subjects


def normalize_config(
    config: ConsumerConfig, *, stream: StreamConfig, limits: JetStreamLimits, standalone: bool = True
) -> ConsumerConfig:
    """Return the configuration with defaults applied. Raise ApiError if it is invalid.

    A `standalone` node allows only one replica.
    """
    if config.num_replicas > 1 and standalone:
        raise ApiError(ErrorCode.REPLICAS_NEED_CLUSTER)
    if config.num_replicas > stream.num_replicas:
        raise ApiError(ErrorCode.CONSUMER_REPLICAS_EXCEED_STREAM)
    if config.ack_wait < 0:
        raise ApiError(ErrorCode.ACK_WAIT_NEGATIVE)
    if any(wait_ns < 0 for wait_ns in config.backoff):
        raise ApiError(ErrorCode.BACKOFF_NEGATIVE)
    _check_flow_control(config)
    config = _apply_defaults(config, stream, limits)
    _check_strings(config)
    if 0 < config.max_deliver < len(config.backoff):
        raise ApiError(ErrorCode.MAX_DELIVER_BELOW_BACKOFF)
    if config.deliver_subject:
        _check_push(config, stream)
    else:
        _check_pull(config, stream, limits)
    _check_limits(config, stream, limits)
    if config.direct and not config.deliver_subject:
        raise ApiError(ErrorCode.DIRECT_NEEDS_PUSH)
    if config.direct and config.durable_name:
        raise ApiError(ErrorCode.DIRECT_NEEDS_EPHEMERAL)
    _check_filters(config)
    _check_start(config)
    sample = config.sample_freq.removesuffix("%")
    if config.sample_freq and not _INTEGER.fullmatch(sample):
        text = f"strconv.Atoi: parsing {quote(sample)}: invalid syntax"
        raise ApiError(ErrorCode.SAMPLING_INVALID, f"failed to parse consumer sampling configuration: {text}")
    if config.flow_control and not config.idle_heartbeat:
        raise ApiError(ErrorCode.FLOW_CONTROL_NEEDS_HEARTBEAT)
    if stream.retention == "workqueue" and not config.direct:
        if config.ack_policy not in ("explicit", "flow_control"):
            raise ApiError(ErrorCode.WORKQUEUE_NEEDS_EXPLICIT_ACK)
        if config.deliver_policy != "all":
            raise ApiError(ErrorCode.WORKQUEUE_NEEDS_DELIVER_ALL)
    _check_priorities(config)
    return with_api_level(config, required_api_level(config))


def required_api_level(config: ConsumerConfig) -> int:
    """Return the lowest API level that supports this configuration."""
    if config.ack_policy == "flow_control":
        return 4
    return 1 if config.pause_until not in ("", ZERO_TIME) or config.priority_policy else 0


def _check_flow_control(config: ConsumerConfig) -> None:
    """Validate the `flow_control` ack policy, in which flow control responses act as acks."""
    if config.ack_policy != "flow_control":
        return
    if not config.deliver_subject:
        raise ApiError(ErrorCode.FLOW_ACK_NEEDS_PUSH)
    if config.max_ack_pending < 0:
        raise ApiError(ErrorCode.FLOW_ACK_NEEDS_MAX_PENDING)
    if config.ack_wait or config.backoff:
        raise ApiError(ErrorCode.FLOW_ACK_WITH_ACK_WAIT)
    if config.max_deliver > 0:
        raise ApiError(ErrorCode.FLOW_ACK_WITH_MAX_DELIVER)


def _apply_defaults(config: ConsumerConfig, stream: StreamConfig, limits: JetStreamLimits) -> ConsumerConfig:
    stream_limits = stream.consumer_limits
    if config.max_deliver <= 0:
        config = replace(config, max_deliver=-1)
    if config.backoff:
        config = replace(config, ack_wait=config.backoff[0])
    elif config.ack_wait == 0 and config.ack_policy in ("all", "explicit"):
        config = replace(config, ack_wait=ACK_WAIT_NS)
    if config.ack_policy == "flow_control":
        config = replace(config, flow_control=True, idle_heartbeat=SECOND_NS)
    if config.max_ack_pending == 0 and config.ack_policy != "none":
        maximums = (limits.max_ack_pending, stream_limits.max_ack_pending)
        config = replace(
            config, max_ack_pending=min((limit for limit in maximums if limit > 0), default=DEFAULT_MAX_ACK_PENDING)
        )
    if not config.deliver_subject and config.max_waiting <= 0:
        config = replace(config, max_waiting=DEFAULT_MAX_WAITING)
    config = replace(config, max_batch=max(config.max_batch, 0))
    if config.inactive_threshold == 0:
        default_ns = 0 if config.durable_name else EPHEMERAL_INACTIVE_NS
        config = replace(config, inactive_threshold=stream_limits.inactive_threshold or default_ns)
    if config.priority_policy == "pinned_client" and config.priority_timeout == 0:
        config = replace(config, priority_timeout=PIN_TIMEOUT_NS)
    return config


def _check_strings(config: ConsumerConfig) -> None:
    for name, label in ((config.name, "consumer name"), (config.durable_name, "consumer durable name")):
        if not is_valid_name(name):
            raise invalid_stream(f"{label} can not contain '.', '*', '>', '\\', '/'")
        if len(name.encode()) > NAME_CHARS_MAX:
            raise ApiError(ErrorCode.CONSUMER_NAME_TOO_LONG)
    if len(config.description.encode()) > DESCRIPTION_BYTES_MAX:
        raise ApiError(ErrorCode.CONSUMER_DESCRIPTION_TOO_LONG)
    if metadata_size(config.metadata) > METADATA_BYTES_MAX:
        raise ApiError(ErrorCode.CONSUMER_METADATA_TOO_LARGE)
    if config.num_replicas < 0:
        raise ApiError(ErrorCode.REPLICAS_NEGATIVE)


def _check_push(config: ConsumerConfig, stream: StreamConfig) -> None:
    subject = config.deliver_subject
    if has_wildcard(subject):
        raise ApiError(ErrorCode.DELIVER_SUBJECT_WILDCARDS)
    if not is_valid_subject(subject) or is_too_long(subject):
        raise ApiError(ErrorCode.DELIVER_SUBJECT_INVALID)
    if any(overlap(subject, stream_subject) for stream_subject in stream.subjects):
        raise ApiError(ErrorCode.DELIVER_SUBJECT_CYCLE)
    if config.max_waiting != 0:
        raise ApiError(ErrorCode.PUSH_WITH_MAX_WAITING)
    if config.max_ack_pending > 0 and config.ack_policy == "none":
        raise ApiError(ErrorCode.MAX_ACK_PENDING_NEEDS_ACKS)
    if 0 < config.idle_heartbeat < 100 * MILLISECOND_NS:
        raise ApiError(ErrorCode.HEARTBEAT_TOO_SHORT)
    if config.priority_policy:
        raise ApiError(ErrorCode.PUSH_WITH_PRIORITY_GROUPS)


def _check_pull(config: ConsumerConfig, stream: StreamConfig, limits: JetStreamLimits) -> None:
    if config.ack_policy == "none" and stream.retention == "workqueue":
        raise ApiError(ErrorCode.WORKQUEUE_PULL_NEEDS_ACKS)
    if config.rate_limit_bps:
        raise ApiError(ErrorCode.PULL_WITH_RATE_LIMIT)
    if config.idle_heartbeat > 0:
        raise ApiError(ErrorCode.HEARTBEAT_NEEDS_PUSH)
    if config.flow_control:
        raise ApiError(ErrorCode.FLOW_CONTROL_NEEDS_PUSH)
    if config.max_expires != 0 and config.max_expires < MILLISECOND_NS:
        raise ApiError(ErrorCode.MAX_EXPIRES_TOO_SHORT)
    if 0 < limits.max_request_batch < config.max_batch:
        raise ApiError(
            ErrorCode.MAX_BATCH_OVER_LIMIT,
            f"consumer max request batch exceeds server limit of {limits.max_request_batch}",
        )


def _check_limits(config: ConsumerConfig, stream: StreamConfig, limits: JetStreamLimits) -> None:
    stream_limits = stream.consumer_limits
    for maximum in (limits.max_ack_pending, stream_limits.max_ack_pending):
        if maximum > 0 and not 0 <= config.max_ack_pending <= maximum:
            raise ApiError(
                ErrorCode.MAX_ACK_PENDING_OVER_LIMIT, f"consumer max ack pending exceeds system limit of {maximum}"
            )
    max_ns = stream_limits.inactive_threshold
    if 0 < max_ns < config.inactive_threshold:
        raise ApiError(
            ErrorCode.INACTIVE_THRESHOLD_OVER_LIMIT,
            f"consumer inactive threshold exceeds system limit of {format_go_duration(max_ns)}",
        )


def _check_filters(config: ConsumerConfig) -> None:
    if config.filter_subject and config.filter_subjects:
        raise ApiError(ErrorCode.FILTER_AND_FILTERS)
    subjects = get_filters(config)
    if "" in subjects:
        raise ApiError(ErrorCode.FILTER_EMPTY)
    for index, subject in enumerate(subjects):
        if not is_valid_subject(subject):
            raise invalid_stream("invalid subject")
        if any(overlap(subject, earlier) for earlier in subjects[:index]):
            raise ApiError(ErrorCode.FILTERS_OVERLAP)


def _check_start(config: ConsumerConfig) -> None:
    policy = config.deliver_policy
    prefix = f"consumer delivery policy is {_POLICIES[policy]}, but optional"
    by_sequence, by_time = policy == "by_start_sequence", policy == "by_start_time"
    if by_sequence and not config.opt_start_seq:
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} start sequence is not set")
    if by_time and not config.opt_start_time:
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} start time is not set")
    if policy == "last_per_subject" and not get_filters(config):
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} filter subject is not set")
    if config.opt_start_seq and not by_sequence:
        # The repeated word matches nats-server's error text.
        label = "start start sequence" if by_time else "start sequence"
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} {label} is also set")
    if config.opt_start_time and not by_time:
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} start time is also set")


def _check_priorities(config: ConsumerConfig) -> None:
    groups = config.priority_groups
    if not config.priority_policy:
        if groups:
            raise ApiError(ErrorCode.PRIORITY_GROUPS_NEED_POLICY)
        if config.priority_timeout:
            raise ApiError(ErrorCode.PINNED_TTL_NEEDS_POLICY)
        return
    if not groups:
        raise ApiError(ErrorCode.PRIORITY_POLICY_NEEDS_GROUP)
    if "" in groups:
        raise ApiError(ErrorCode.PRIORITY_GROUP_EMPTY)
    if not all(_GROUP.fullmatch(group) for group in groups):
        raise ApiError(ErrorCode.PRIORITY_GROUP_INVALID)


def check_workqueue_overlap(config: ConsumerConfig, others: Iterable[ConsumerConfig]) -> None:
    """Reject overlapping filters: each message of a work queue belongs to one consumer."""
    own = get_filters(config)
    for other in others:
        theirs = get_filters(other)
        if not own or not theirs:
            raise ApiError(ErrorCode.WORKQUEUE_MULTIPLE_UNFILTERED)
        if any(overlap(one, another) for one in own for another in theirs):
            raise ApiError(ErrorCode.WORKQUEUE_FILTER_NOT_UNIQUE)


_IMMUTABLE_FIELDS: Final = (
    ("deliver_policy", "deliver policy can not be updated"),
    ("mem_storage", "storage type can not be updated"),
    ("direct", "direct can not be updated"),
    ("sourcing", "sourcing can not be updated"),
    ("opt_start_seq", "start sequence can not be updated"),
    ("opt_start_time", "start time can not be updated"),
    ("ack_policy", "ack policy can not be updated"),
    ("replay_policy", "replay policy can not be updated"),
    ("idle_heartbeat", "heart beats can not be updated"),
    ("flow_control", "flow control can not be updated"),
)


def validate_update(old: ConsumerConfig, new: ConsumerConfig, *, bound: bool) -> ConsumerConfig:
    """Validate an update and return the resulting configuration.

    `new` must be normalized. `bound` is whether the current deliver subject has a subscriber.
    """
    for key, text in _IMMUTABLE_FIELDS:
        if getattr(old, key) != getattr(new, key):
            raise ApiError(ErrorCode.CONSUMER_CREATE_FAILED, text)
    if new.deliver_subject and not old.deliver_subject:
        raise ApiError(ErrorCode.CONSUMER_CREATE_FAILED, "can not update pull consumer to push based")
    if old.deliver_subject and not new.deliver_subject:
        raise ApiError(ErrorCode.CONSUMER_CREATE_FAILED, "can not update push consumer to pull based")
    if old.deliver_subject != new.deliver_subject and bound:
        raise ApiError(ErrorCode.CONSUMER_NAME_IN_USE)
    if old.max_waiting != new.max_waiting:
        raise ApiError(ErrorCode.CONSUMER_CREATE_FAILED, "max waiting can not be updated")
    # Only `CONSUMER.PAUSE` can change `pause_until`.
    merged = replace(new, pause_until=old.pause_until)
    return with_api_level(merged, required_api_level(merged))
