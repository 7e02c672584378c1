"""Defaults and validation for stream configurations."""

from __future__ import annotations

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
from services.jetstream_node.schema.decoding import from_json
from services.jetstream_node.schema.errors import ApiError, invalid_stream, unsupported
from services.jetstream_node.schema.stream_config import StreamConfig, SubjectTransformConfig
from services.jetstream_node.streams.source_validation import check_mirror_update, check_sources
from services.jetstream_node.streams.staging import STAGED_KEY, is_staged
from services.jetstream_node.streams.subjects import SUBJECT_BYTES_MAX, is_too_long
from services.shared.config.options.jetstream import JetStreamLimits
from services.shared.subjects.tokens import covers, is_valid_subject, overlap
from services.shared.subjects.transform import find_transform_error, local_filter
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote
from services.shared.wire.times import format_go_duration

REPLICAS_MAX: Final = 5
MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000
MIN_DURATION_NS: Final = 100 * MILLISECOND_NS
DUPLICATE_WINDOW_NS: Final = 120 * SECOND_NS
_LIMIT_FIELDS: Final = ("max_consumers", "max_msgs", "max_bytes", "max_msgs_per_subject", "max_msg_size")
_API_SUBJECTS: Final = ("$JS.>", "$JSC.>", "$NRG.>")


def normalize_config(
    config: StreamConfig, *, limits: JetStreamLimits, pedantic: bool = False, standalone: bool = True
) -> StreamConfig:
    """Return the configuration with defaults applied. Raise ApiError if it is invalid.

    A `standalone` node allows only one replica.
    """
    _check_strings(config)
    config = _normalize_replicas(config, standalone=standalone)
    for name in _LIMIT_FIELDS:
        if getattr(config, name) < -1 and pedantic:
            raise ApiError(ErrorCode.PEDANTIC, f"pedantic mode: {name} must be set to -1")
    config = replace(config, **{name: -1 for name in _LIMIT_FIELDS if getattr(config, name) <= 0})
    if not config.subjects and config.mirror is None and not config.sources:
        config = replace(config, subjects=[config.name])
    if config.persist_mode == "default":
        config = replace(config, persist_mode="")
    if config.persist_mode and config.storage != "file":
        raise invalid_stream("async persist mode is only supported on file storage")
    config = _normalize_durations(config, limits)
    config = _normalize_markers(config)
    if config.allow_msg_schedules:
        raise unsupported("allow_msg_schedules")
    check_sources(config)
    _check_counters(config)
    if config.persist_mode == "async" and config.allow_atomic:
        raise invalid_stream("async persist mode is not supported with atomic batch publish")
    if config.allow_rollup_hdrs and config.deny_purge:
        raise invalid_stream("roll-ups require the purge permission")
    if config.discard_new_per_subject and config.discard != "new":
        raise invalid_stream("discard new per subject requires discard new policy to be set")
    if config.discard_new_per_subject and config.max_msgs_per_subject <= 0:
        raise invalid_stream("discard new per subject requires max msgs per subject > 0")
    _check_subjects(config)
    config = _normalize_transforms(config)
    if config.placement.preferred:
        raise invalid_stream("preferred server not permitted in placement")
    return with_api_level(config, _required_api_level(config))


def _check_strings(config: StreamConfig) -> None:
    name = config.name
    if not name or not is_valid_name(name):
        raise invalid_stream("stream name is required and can not contain '.', '*', '>', '\\', '/'")
    if len(name.encode()) > NAME_CHARS_MAX:
        raise invalid_stream(f"stream name is too long, maximum allowed is {NAME_CHARS_MAX}")
    if len(config.description.encode()) > DESCRIPTION_BYTES_MAX:
        raise invalid_stream(f"stream description is too long, maximum allowed is {DESCRIPTION_BYTES_MAX}")
    if metadata_size(config.metadata) > METADATA_BYTES_MAX:
        raise invalid_stream(f"stream metadata exceeds maximum size of {METADATA_BYTES_MAX // 1024} KB")


def _normalize_replicas(config: StreamConfig, *, standalone: bool) -> StreamConfig:
    if config.num_replicas < 0:
        raise ApiError(ErrorCode.REPLICAS_NEGATIVE)
    config = replace(config, num_replicas=config.num_replicas or 1)
    if config.num_replicas > REPLICAS_MAX:
        raise invalid_stream(f"maximum replicas is {REPLICAS_MAX}")
    if config.num_replicas > 1 and standalone:
        raise ApiError(ErrorCode.REPLICAS_NEED_CLUSTER)
    return config


def _normalize_durations(config: StreamConfig, limits: JetStreamLimits) -> StreamConfig:
    age_ns, window_ns = config.max_age, config.duplicate_window
    if age_ns < 0:
        raise invalid_stream("max age can not be negative")
    if 0 < age_ns < MIN_DURATION_NS:
        raise invalid_stream("max age needs to be >= 100ms")
    max_window_ns = limits.duplicate_window_ns
    if window_ns == 0 and config.mirror is None and not config.sources:
        window_ns = min(filter(None, (DUPLICATE_WINDOW_NS, age_ns, max_window_ns)))
        config = replace(config, duplicate_window=window_ns)
    if window_ns < 0:
        raise invalid_stream("duplicates window can not be negative")
    if age_ns and window_ns > age_ns:
        raise invalid_stream("duplicates window can not be larger then max age")
    if 0 < window_ns < MIN_DURATION_NS:
        raise invalid_stream("duplicates window needs to be >= 100ms")
    if max_window_ns and window_ns > max_window_ns:
        limit = format_go_duration(max_window_ns)
        raise invalid_stream(f"duplicates window can not be larger then server limit of {limit}")
    return config


def _normalize_markers(config: StreamConfig) -> StreamConfig:
    """Validate the subject delete marker TTL, and enable the message TTLs and rollups that markers need."""
    ttl_ns = config.subject_delete_marker_ttl
    if ttl_ns < 0:
        raise invalid_stream("subject delete marker TTL must not be negative")
    if 0 < ttl_ns < SECOND_NS:
        raise invalid_stream("subject delete marker TTL must be at least 1 second")
    if ttl_ns and not config.allow_rollup_hdrs:
        config = replace(config, allow_rollup_hdrs=True, deny_purge=False)
    if ttl_ns:
        config = replace(config, allow_msg_ttl=True)
    return config


def _check_counters(config: StreamConfig) -> None:
    """Reject settings that could make a counter stream lose increments."""
    if not config.allow_msg_counter:
        return
    if config.discard == "new":
        raise invalid_stream("counter stream cannot use discard new")
    if config.allow_msg_ttl:
        raise invalid_stream("counter stream cannot use message TTLs")
    if config.retention != "limits":
        raise invalid_stream("counter stream can only use limits retention")


def _check_subjects(config: StreamConfig) -> None:
    subjects = config.subjects
    for index, subject in enumerate(subjects):
        if not is_valid_subject(subject):
            raise invalid_stream("invalid subject")
        if is_too_long(subject):
            raise invalid_stream(f"subject is longer than {SUBJECT_BYTES_MAX} bytes")
        earlier = next((other for other in subjects[:index] if overlap(other, subject)), None)
        if earlier is not None:
            raise invalid_stream(f"subject {quote(earlier)} overlaps with {quote(subject)}")
        if config.no_ack:
            continue
        if subject == ">":
            raise invalid_stream("capturing all subjects requires no-ack to be true")
        if any(overlap(subject, reserved) for reserved in _API_SUBJECTS) and not covers("$JS.EVENT.>", subject):
            raise invalid_stream("subjects that overlap with jetstream api require no-ack to be true")
        if overlap(subject, "$SYS.>") and not covers("$SYS.ACCOUNT.>", subject):
            raise invalid_stream("subjects that overlap with system api require no-ack to be true")


def _normalize_transforms(config: StreamConfig) -> StreamConfig:
    transform, republish = config.subject_transform, config.republish
    if transform is not None:
        source, destination = transform.src, transform.dest
        if source and not is_valid_subject(source):
            raise ApiError(ErrorCode.TRANSFORM_SOURCE_INVALID, f"stream transform source: invalid subject {source}")
        error = destination and find_transform_error(source=source or ">", destination=destination)
        if error:
            raise ApiError(ErrorCode.TRANSFORM_DESTINATION_INVALID, f"stream transform: {error}")
        config = replace(
            config, subject_transform=from_json({"src": source, "dest": destination}, SubjectTransformConfig)
        )
    if republish is not None:
        source, destination = republish.src or ">", republish.dest
        if any(overlap(local_filter(destination), subject) for subject in config.subjects):
            raise invalid_stream("stream configuration for republish destination forms a cycle")
        if find_transform_error(source=source, destination=destination) is not None:
            raise invalid_stream(
                f"stream configuration for republish with transform from '{source}' to '{destination}' not valid"
            )
        config = replace(config, republish=replace(republish, src=source))
    return config


def _required_api_level(config: StreamConfig) -> int:
    """Return the lowest API level that supports this configuration."""
    if config.allow_batched:
        return 4
    if config.persist_mode or config.allow_msg_counter or config.allow_atomic:
        return 2
    return 1 if config.allow_msg_ttl else 0


def check_subject_overlap(config: StreamConfig, others: Iterable[StreamConfig]) -> None:
    """Reject subjects that overlap with those of another stream in the account."""
    for other in others:
        if any(overlap(subject, existing) for subject in config.subjects for existing in other.subjects):
            raise ApiError(ErrorCode.SUBJECTS_OVERLAP)


_IRREVERSIBLE_FLAGS: Final = (
    ("sealed", "can not unseal a sealed stream"),
    ("deny_delete", "can not cancel deny message deletes"),
    ("deny_purge", "can not cancel deny purge"),
)


def validate_update(old: StreamConfig, new: StreamConfig) -> StreamConfig:
    """Return the configuration after an update. `new` must be normalized. Raise ApiError for a forbidden change."""
    if new.name != old.name:
        raise invalid_stream("stream configuration name must match original")
    check_mirror_update(old, new)
    if is_staged(new) and not is_staged(old):
        raise invalid_stream(f"stream configuration update can not add the metadata key {STAGED_KEY}")
    if new.storage != old.storage:
        raise invalid_stream("stream configuration update can not change storage type")
    if new.retention != old.retention and "workqueue" in (new.retention, old.retention):
        raise invalid_stream("stream configuration update can not change retention policy to/from workqueue")
    for name, text in _IRREVERSIBLE_FLAGS:
        if getattr(old, name) and not getattr(new, name):
            raise invalid_stream(f"stream configuration update {text}")
    if old.allow_msg_ttl and not new.allow_msg_ttl:
        raise invalid_stream("message TTL status can not be disabled")
    if old.allow_msg_counter != new.allow_msg_counter:
        raise invalid_stream("stream configuration update can not change message counter setting")
    if old.persist_mode != new.persist_mode:
        raise invalid_stream("stream configuration update can not change persist mode")
    if new.sealed and not old.sealed:
        new = replace(new, max_age=0, discard="new", deny_delete=True, deny_purge=True, allow_rollup_hdrs=False)
    return new
