"""Validation of consumer configurations. The order of the checks decides which error a client gets."""

from __future__ import annotations

import re
from datetime import datetime
from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.consumers.defaults import apply_defaults, apply_ephemeral_default, is_flow_ack_heartbeat
from natsfleet.jetstream_node.consumers.filters import get_filters, has_redundant_filter
from natsfleet.jetstream_node.consumers.metadata import check_order_key, check_order_update, parse_target
from natsfleet.jetstream_node.schema.config import (
    DESCRIPTION_BYTES_MAX,
    METADATA_BYTES_MAX,
    NAME_CHARS_MAX,
    REQUIRED_LEVEL,
    ConsumerConfig,
    StreamConfig,
    metadata_size,
    with_api_level,
)
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_stream
from natsfleet.jetstream_node.schema.text_fields import check_text_fields
from natsfleet.jetstream_node.streams.subjects import is_too_long
from natsfleet.jetstream_node.streams.validation import REPLICAS_MAX
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import is_valid_name
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import ZERO_TIME, format_go_duration

MILLISECOND_NS: Final = 1_000_000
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
_ANY_STREAM: Final = StreamConfig(num_replicas=REPLICAS_MAX)
_NO_LIMITS: Final = JetStreamLimits()


def normalize_config(
    config: ConsumerConfig,
    *,
    stream: StreamConfig,
    limits: JetStreamLimits,
    pedantic: bool = False,
    existing: ConsumerConfig | None = None,
) -> ConsumerConfig:
    """Return the configuration with defaults applied. Raise ApiError if it is invalid.

    `existing` is the configuration of the consumer with this name, if there is one.
    """
    config = _normalize(config, stream=stream, limits=limits, pedantic=pedantic, existing=existing)
    check_text_fields(config)
    return config


def _normalize(
    config: ConsumerConfig,
    *,
    stream: StreamConfig,
    limits: JetStreamLimits,
    pedantic: bool,
    existing: ConsumerConfig | None,
) -> ConsumerConfig:
    if existing is not None:
        # Only `CONSUMER.PAUSE` can change `pause_until`.
        config = replace(config, pause_until=existing.pause_until)
    level = required_api_level(config)
    config = apply_defaults(config, stream=stream, limits=limits, pedantic=pedantic)
    _check_names(config)
    _check_replicas(config, stream)
    if config.backoff and min(config.backoff) < 0:
        raise ApiError(ErrorCode.BACKOFF_NEGATIVE)
    if config.ack_wait < 0:
        raise ApiError(ErrorCode.ACK_WAIT_NEGATIVE)
    _check_flow_control(config)
    if 0 < config.max_deliver < len(config.backoff):
        raise ApiError(ErrorCode.MAX_DELIVER_BELOW_BACKOFF)
    if len(config.description.encode()) > DESCRIPTION_BYTES_MAX:
        raise ApiError(ErrorCode.CONSUMER_DESCRIPTION_TOO_LONG)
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
    _check_sampling(config)
    if config.flow_control and not config.idle_heartbeat:
        raise ApiError(ErrorCode.FLOW_CONTROL_NEEDS_HEARTBEAT)
    if config.metadata and metadata_size(config.metadata) > METADATA_BYTES_MAX:
        raise ApiError(ErrorCode.CONSUMER_METADATA_TOO_LARGE)
    _check_priorities(config)
    config = apply_ephemeral_default(config, existing)
    return with_api_level(config, level)


def required_api_level(config: ConsumerConfig) -> int:
    """Return the lowest API level that supports this configuration."""
    if config.ack_policy == "flow_control":
        return 4
    return 1 if config.pause_until not in ("", ZERO_TIME) or config.priority_policy or config.priority_timeout else 0


def _check_flow_control(config: ConsumerConfig) -> None:
    """Validate the `flow_control` ack policy, in which flow control responses act as acks."""
    if config.ack_policy != "flow_control":
        return
    if not config.deliver_subject:
        raise ApiError(ErrorCode.FLOW_ACK_NEEDS_PUSH)
    if not config.flow_control:
        raise ApiError(ErrorCode.FLOW_ACK_NEEDS_FLOW_CONTROL)
    if not is_flow_ack_heartbeat(config.idle_heartbeat):
        raise invalid_stream("flow control ack policy heartbeat needs to be between 1s and 1m0s")
    if config.max_ack_pending < 0:
        raise ApiError(ErrorCode.FLOW_ACK_NEEDS_MAX_PENDING)
    if config.ack_wait or config.backoff:
        raise ApiError(ErrorCode.FLOW_ACK_WITH_ACK_WAIT)
    if config.max_deliver > 0:
        raise ApiError(ErrorCode.FLOW_ACK_WITH_MAX_DELIVER)


def _check_names(config: ConsumerConfig) -> None:
    for name, label in ((config.name, "consumer name"), (config.durable_name, "consumer durable name")):
        if name and not is_valid_name(name):
            raise invalid_stream(f"{label} can not contain '.', '*', '>', '\\', '/'")
        if len(name.encode()) > NAME_CHARS_MAX:
            raise ApiError(ErrorCode.CONSUMER_NAME_TOO_LONG)


def _check_replicas(config: ConsumerConfig, stream: StreamConfig) -> None:
    if config.num_replicas > stream.num_replicas:
        raise ApiError(ErrorCode.CONSUMER_REPLICAS_EXCEED_STREAM)
    if config.num_replicas < 0:
        raise ApiError(ErrorCode.REPLICAS_NEGATIVE)
    if stream.retention != "limits" and config.num_replicas not in (0, stream.num_replicas):
        raise ApiError(ErrorCode.CONSUMER_REPLICAS_MUST_MATCH)


def _check_sampling(config: ConsumerConfig) -> None:
    if not config.sample_freq:
        return
    sample = config.sample_freq.removesuffix("%")
    if not _INTEGER.fullmatch(sample):
        cause = f"strconv.Atoi: parsing {quote(sample)}: invalid syntax"
    elif abs(float(sample)) >= 2**63:
        cause = f"strconv.Atoi: parsing {quote(sample)}: value out of range"
    elif float(sample) < 0:
        cause = "<nil>"
    else:
        return
    raise ApiError(ErrorCode.SAMPLING_INVALID, f"failed to parse consumer sampling configuration: {cause}")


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
        if 0 < maximum < config.max_ack_pending:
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
    if not subjects:
        return
    if "" in subjects:
        raise ApiError(ErrorCode.FILTER_EMPTY)
    if not all(map(is_valid_subject, subjects)):
        raise invalid_stream("invalid subject")
    if has_redundant_filter(subjects):
        raise ApiError(ErrorCode.FILTERS_OVERLAP)


def _check_start(config: ConsumerConfig) -> None:
    policy = config.deliver_policy
    prefix = f"consumer delivery policy is {_POLICIES[policy]}, but optional"
    by_sequence, by_time = policy == "by_start_sequence", policy == "by_start_time"
    if by_sequence and not config.opt_start_seq:
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} start sequence is not set")
    if by_time and not config.opt_start_time:
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} start time is not set")
    if config.opt_start_seq and not by_sequence:
        # The repeated word matches nats-server's error text.
        label = "start start sequence" if by_time else "start sequence"
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} {label} is also set")
    if config.opt_start_time and not by_time:
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} start time is also set")
    if policy == "last_per_subject" and not get_filters(config):
        raise ApiError(ErrorCode.DELIVER_POLICY_INVALID, f"{prefix} filter subject is not set")


def _check_priorities(config: ConsumerConfig) -> None:
    groups = config.priority_groups
    if not config.priority_policy:
        if groups:
            raise ApiError(ErrorCode.PRIORITY_GROUPS_NEED_POLICY)
        if config.priority_timeout:
            raise ApiError(ErrorCode.PINNED_TTL_NEEDS_POLICY)
        return
    if config.deliver_subject:
        raise ApiError(ErrorCode.PUSH_WITH_PRIORITY_GROUPS)
    if not groups:
        raise ApiError(ErrorCode.PRIORITY_POLICY_NEEDS_GROUP)
    for group in groups:
        check_group_name(group)


def check_group_name(group: str) -> None:
    """Raise ApiError unless `group` is a valid name for a priority group."""
    if not _GROUP.fullmatch(group):
        raise ApiError(ErrorCode.PRIORITY_GROUP_INVALID if group else ErrorCode.PRIORITY_GROUP_EMPTY)


def check_workqueue_policies(config: ConsumerConfig) -> None:
    """Reject a new work queue consumer that would leave messages in the stream."""
    if config.ack_policy not in ("explicit", "flow_control"):
        raise ApiError(ErrorCode.WORKQUEUE_NEEDS_EXPLICIT_ACK)
    if config.deliver_policy != "all":
        raise ApiError(ErrorCode.WORKQUEUE_NEEDS_DELIVER_ALL)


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
    if _is_same_instant(old.opt_start_time, new.opt_start_time):
        new = replace(new, opt_start_time=old.opt_start_time)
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
    check_order_update(old, new)
    return new


def _is_same_instant(one: str, other: str) -> bool:
    """Compare RFC 3339 times to the microsecond, the precision at which some clients echo them."""
    try:
        return datetime.fromisoformat(one) == datetime.fromisoformat(other)
    except ValueError:  # unset, or not a calendar date
        return one == other


def normalize_restored(config: ConsumerConfig, name: str, stream: str) -> ConsumerConfig:
    """Check what must hold for any consumer, or raise ApiError.

    Limits, the stream's subjects and the dead letter stream may all have changed since the consumer was created, so
    the rules that depend on them do not apply. Text that an earlier release or nats-server has accepted stays.
    """
    if not name or config.durable_name not in ("", name):
        raise ApiError(ErrorCode.DURABLE_SUBJECT_MISMATCH)
    config = replace(config, name=name)
    check_order_key(config)
    parse_target(config, origin=stream)
    normalized = _normalize(config, stream=_ANY_STREAM, limits=_NO_LIMITS, pedantic=False, existing=config)
    # These two can differ from what a second normalization makes of them.
    level = max(normalized.metadata[REQUIRED_LEVEL], "1" if config.metadata.get(REQUIRED_LEVEL) == "1" else "0")
    max_ack_pending = config.max_ack_pending or normalized.max_ack_pending
    return with_api_level(replace(normalized, max_ack_pending=max_ack_pending), int(level))
