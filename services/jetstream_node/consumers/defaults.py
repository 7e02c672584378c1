"""Default and inherited values of a consumer configuration."""

from __future__ import annotations

from collections.abc import Iterator
from operator import attrgetter
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.wire.jetstream_errors import ErrorCode

SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 30 * SECOND_NS
DEFAULT_MAX_ACK_PENDING: Final = 1000
DEFAULT_MAX_WAITING: Final = 512
EPHEMERAL_INACTIVE_NS: Final = 5 * SECOND_NS
FLOW_ACK_HEARTBEAT_MAX_NS: Final = 60 * SECOND_NS
PIN_TIMEOUT_NS: Final = 120 * SECOND_NS
_MINIMUMS: Final = {
    "max_deliver": -1,
    "max_waiting": 0,
    "max_ack_pending": -1,
    "max_batch": 0,
    "max_expires": 0,
    "max_bytes": 0,
    "idle_heartbeat": 0,
    "inactive_threshold": 0,
    "priority_timeout": 0,
}
_get_bounded: Final = attrgetter(*_MINIMUMS)


class _Adjustment(Struct, frozen=True):
    """A value that the client may not expect. A pedantic request fails with `error` instead."""

    field: str
    value: int
    error: str


def apply_defaults(
    config: ConsumerConfig, *, stream: StreamConfig, limits: JetStreamLimits, pedantic: bool
) -> ConsumerConfig:
    """Fill in unset fields. Raise ApiError if the request is `pedantic` and a value is corrected or inherited."""
    if config.ack_wait == 0 and config.ack_policy in ("all", "explicit"):
        config = replace(config, ack_wait=ACK_WAIT_NS)
    for adjustment in _iter_adjustments(config, stream, limits):
        if pedantic:
            raise ApiError(ErrorCode.PEDANTIC, f"pedantic mode: {adjustment.error}")
        config = replace(config, **{adjustment.field: adjustment.value})
    if config.max_deliver == 0:
        config = replace(config, max_deliver=-1)
    if config.max_waiting == 0 and not config.deliver_subject:
        config = replace(config, max_waiting=DEFAULT_MAX_WAITING)
    if config.max_ack_pending == 0 and stream.consumer_limits.max_ack_pending < 0:
        config = replace(config, max_ack_pending=stream.consumer_limits.max_ack_pending)
    if config.max_ack_pending == 0 and config.ack_policy != "none":
        is_limited = 0 < limits.max_ack_pending < DEFAULT_MAX_ACK_PENDING
        config = replace(config, max_ack_pending=limits.max_ack_pending if is_limited else DEFAULT_MAX_ACK_PENDING)
    if config.priority_timeout == 0 and config.priority_policy == "pinned_client":
        config = replace(config, priority_timeout=PIN_TIMEOUT_NS)
    if config.ack_policy == "flow_control" and not pedantic:
        heartbeat_ns = config.idle_heartbeat if is_flow_ack_heartbeat(config.idle_heartbeat) else SECOND_NS
        config = replace(config, flow_control=True, idle_heartbeat=heartbeat_ns)
    return config


def is_flow_ack_heartbeat(interval_ns: int) -> bool:
    """Return whether a consumer with the `flow_control` ack policy may have this heartbeat."""
    return SECOND_NS <= interval_ns <= FLOW_ACK_HEARTBEAT_MAX_NS


def _iter_adjustments(config: ConsumerConfig, stream: StreamConfig, limits: JetStreamLimits) -> Iterator[_Adjustment]:
    for field, minimum in _MINIMUMS.items() if min(_get_bounded(config)) < 0 else ():
        if getattr(config, field) < minimum:
            yield _Adjustment(field, minimum, f"{field} must {'be set to -1' if minimum else 'not be negative'}")
    if config.backoff and config.ack_wait != config.backoff[0]:
        yield _Adjustment("ack_wait", config.backoff[0], "first backoff value has to equal batch AckWait")
    for field in ("max_ack_pending", "inactive_threshold"):
        inherited = getattr(stream.consumer_limits, field)
        if inherited > 0 and max(getattr(config, field), _MINIMUMS[field]) == 0:
            yield _Adjustment(field, inherited, f"{field} must be set if it's configured in stream limits")
    if config.max_batch <= 0 < limits.max_request_batch and not config.deliver_subject:
        error = "max_request_batch must be set if it's JetStream limits are set"
        yield _Adjustment("max_batch", limits.max_request_batch, error)


def apply_ephemeral_default(config: ConsumerConfig, existing: ConsumerConfig | None) -> ConsumerConfig:
    """Give an ephemeral consumer its inactive threshold. An update that only omits `durable_name` starts none."""
    is_permanent = existing is not None and (existing.durable_name or not existing.inactive_threshold)
    if config.durable_name or config.inactive_threshold or is_permanent:
        return config
    return replace(config, inactive_threshold=EPHEMERAL_INACTIVE_NS)


def has_default_lifetime(requested: ConsumerConfig, normalized: ConsumerConfig, stream: StreamConfig) -> bool:
    """Return whether a consumer has its inactive threshold only from `apply_ephemeral_default`."""
    is_chosen = requested.inactive_threshold > 0 or stream.consumer_limits.inactive_threshold > 0
    return normalized.inactive_threshold > 0 and not is_chosen
