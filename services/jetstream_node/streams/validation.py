"""Defaults and validation for stream configurations."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import (
    DESCRIPTION_BYTES_MAX,
    METADATA_BYTES_MAX,
    NAME_CHARS_MAX,
    StreamConfig,
    SubjectTransformConfig,
    metadata_size,
    with_api_level,
)
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_stream
from natsfleet.jetstream_node.schema.text_fields import check_text_fields
from natsfleet.jetstream_node.streams.guarantees import check_guarantees
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.jetstream_node.streams.source_validation import (
    check_mirror_update,
    check_sources,
    encode_sources,
    resolve_origins,
)
from natsfleet.jetstream_node.streams.staging import add_marker, is_staged, remove_marker
from natsfleet.jetstream_node.streams.subject_index import find_first_pair, find_overlaps
from natsfleet.jetstream_node.streams.subjects import SUBJECT_BYTES_MAX, is_too_long
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.subjects.tokens import covers, is_valid_subject, overlap
from natsfleet.shared.subjects.transform import find_transform_error, local_filter
from natsfleet.shared.wire.go_json.decoding import from_json
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import (
    KEEP_LOCAL_KEY,
    STAGED_KEY,
    STREAM_KEYS,
    TIER_KEY,
    describe_new_unknown_key,
    is_valid_name,
)
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration

REPLICAS_MAX: Final = 5
MARKER_CHARS_MAX: Final = 1024
MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000
MIN_DURATION_NS: Final = 100 * MILLISECOND_NS
DUPLICATE_WINDOW_NS: Final = 120 * SECOND_NS
_LIMIT_FIELDS: Final = ("max_msgs", "max_msgs_per_subject", "max_bytes", "max_msg_size", "max_consumers")
_API_SUBJECTS: Final = ("$JS.>", "$JSC.>", "$NRG.>")


def normalize_config(
    config: StreamConfig, *, limits: JetStreamLimits, pedantic: bool = False, account: Account | None = None
) -> StreamConfig:
    """Return the configuration with defaults applied. Raise ApiError if it is invalid.

    A `pedantic` request is rejected where a value would be adjusted. The order of the checks decides which error a
    client sees, and is that of nats-server. Without an `account`, its limits and other streams are not considered.
    """
    config = _normalize(config, limits=limits, pedantic=pedantic, account=account)
    check_text_fields(config)
    return config


def _normalize(
    config: StreamConfig, *, limits: JetStreamLimits, pedantic: bool, account: Account | None
) -> StreamConfig:
    _check_strings(config)
    config = _normalize_replicas(config)
    for name in _LIMIT_FIELDS:
        if getattr(config, name) < -1 and pedantic:
            raise _pedantic(f"{name} must be set to -1")
    config = replace(config, **{name: -1 for name in _LIMIT_FIELDS if getattr(config, name) <= 0})
    config = _normalize_durations(config, limits, pedantic=pedantic)
    if config.allow_rollup_hdrs and config.deny_purge:
        raise invalid_stream("roll-ups require the purge permission")
    check_counters(config)
    if config.discard_new_per_subject and config.discard != "new":
        raise invalid_stream("discard new per subject requires discard new policy to be set")
    if config.discard_new_per_subject and config.max_msgs_per_subject <= 0:
        raise invalid_stream("discard new per subject requires max msgs per subject > 0")
    config = _normalize_markers(config, pedantic=pedantic)
    config = _normalize_schedules(config, pedantic=pedantic)
    config = _normalize_persist_mode(config)
    check_guarantees(config)
    if TIER_KEY in config.metadata or KEEP_LOCAL_KEY in config.metadata:
        from natsfleet.jetstream_node.streams.tier_rules import check_tier_settings  # Lazy import.

        check_tier_settings(config)
    check_sources(config)
    if account is not None:
        config = resolve_origins(config, account.streams, pedantic=pedantic)
    _check_subjects(config)
    if not config.subjects and config.mirror is None and not config.sources:
        config = replace(config, subjects=[config.name])
    if account is not None:
        check_max_bytes(config, account)
    config = _normalize_republish(_normalize_transform(config), pedantic=pedantic)
    if config.placement.preferred:
        raise invalid_stream("preferred server not permitted in placement")
    return with_api_level(config, _required_api_level(config))


def normalize_restored(config: StreamConfig, *, limits: JetStreamLimits, current: StreamConfig | None) -> StreamConfig:
    """Like `normalize_config`, for a stream that has existed before. `current` is the one that has its name now.

    Sealing and delete markers change a configuration after its checks, so the checks run without those changes.
    Text that an earlier release or nats-server has accepted stays; the engine escapes it in headers.
    """
    marker = config.metadata.get(STAGED_KEY)
    if len(marker or "") > MARKER_CHARS_MAX:
        raise invalid_stream(f"the metadata value of {STAGED_KEY} is too long")
    config = remove_marker(config)
    if config.sealed and not config.discard_new_per_subject:
        config = replace(config, discard="old")
    if config.subject_delete_marker_ttl:
        config = replace(config, allow_msg_ttl=False)
    config = _normalize(config, limits=limits, pedantic=False, account=None)
    config = _apply_seal(encode_sources(config, current))
    return config if marker is None else add_marker(config, marker)


def _pedantic(text: str) -> ApiError:
    return ApiError(ErrorCode.PEDANTIC, f"pedantic mode: {text}")


def check_name(config: StreamConfig, name: str) -> None:
    """Check the `name` in the subject of a create or restore request."""
    if config.name != name:
        raise ApiError(ErrorCode.STREAM_NAME_MISMATCH)
    if "/" in name or "\\" in name:
        raise ApiError(ErrorCode.STREAM_NAME_HAS_SEPARATOR)


def check_creatable(config: StreamConfig) -> None:
    """Reject settings that only an update or a restore may have."""
    if config.sealed:
        raise invalid_stream("stream configuration for create can not be sealed")
    if config.mirror_direct and config.mirror is None:
        raise invalid_stream("stream has no mirror but does have mirror direct")


def check_metadata_keys(config: StreamConfig, *, old: StreamConfig | None = None) -> None:
    """Reject an unknown `natsfleet.` key that a create or an update adds. A migration copies metadata as it is."""
    if is_staged(old or config):
        return
    if problem := describe_new_unknown_key(config.metadata, known=STREAM_KEYS, existing=old.metadata if old else ()):
        raise invalid_stream(f"invalid stream metadata: {problem}")


def check_replicas(config: StreamConfig, *, standalone: bool) -> None:
    """Reject more than one replica on a standalone node."""
    if config.num_replicas > 1 and standalone:
        raise ApiError(ErrorCode.REPLICAS_NEED_CLUSTER)


def _check_strings(config: StreamConfig) -> None:
    name = config.name
    if not name or not is_valid_name(name):
        raise invalid_stream("stream name is required and can not contain '.', '*', '>', '\\', '/'")
    if len(name.encode()) > NAME_CHARS_MAX:
        raise invalid_stream(f"stream name is too long, maximum allowed is {NAME_CHARS_MAX}")
    if len(config.description.encode()) > DESCRIPTION_BYTES_MAX:
        raise invalid_stream(f"stream description is too long, maximum allowed is {DESCRIPTION_BYTES_MAX}")
    if metadata_size(config.metadata) > METADATA_BYTES_MAX:
        raise invalid_stream(f"stream metadata exceeds maximum size of {METADATA_BYTES_MAX} bytes")


def _normalize_replicas(config: StreamConfig) -> StreamConfig:
    if config.num_replicas < 0:
        raise ApiError(ErrorCode.REPLICAS_NEGATIVE)
    config = replace(config, num_replicas=config.num_replicas or 1)
    if config.num_replicas > REPLICAS_MAX:
        raise invalid_stream(f"maximum replicas is {REPLICAS_MAX}")
    return config


def _normalize_durations(config: StreamConfig, limits: JetStreamLimits, *, pedantic: bool) -> StreamConfig:
    age_ns, window_ns = config.max_age, config.duplicate_window
    if age_ns < 0:
        raise invalid_stream("max age can not be negative")
    if 0 < age_ns < MIN_DURATION_NS:
        raise invalid_stream("max age needs to be >= 100ms")
    max_window_ns = max(limits.duplicate_window_ns, 0)
    if window_ns == 0 and config.mirror is None and not config.sources:
        if pedantic and 0 < max_window_ns < DUPLICATE_WINDOW_NS:
            raise _pedantic("duplicate window limits are higher than current limits")
        if pedantic and 0 < age_ns < DUPLICATE_WINDOW_NS:
            raise _pedantic("duplicate window cannot be bigger than max age")
        window_ns = min(filter(None, (DUPLICATE_WINDOW_NS, age_ns, max_window_ns)))
        config = replace(config, duplicate_window=window_ns)
    if window_ns < 0:
        raise invalid_stream("duplicates window can not be negative")
    if age_ns and window_ns > age_ns:
        raise invalid_stream("duplicates window can not be larger then max age")
    if max_window_ns and window_ns > max_window_ns:
        limit = format_go_duration(max_window_ns)
        raise invalid_stream(f"duplicates window can not be larger then server limit of {limit}")
    if 0 < window_ns < MIN_DURATION_NS:
        raise invalid_stream("duplicates window needs to be >= 100ms")
    return config


def _normalize_markers(config: StreamConfig, *, pedantic: bool) -> StreamConfig:
    """Validate the subject delete marker TTL, and enable the message TTLs and rollups that markers need."""
    ttl_ns = config.subject_delete_marker_ttl
    if ttl_ns < 0:
        raise invalid_stream("subject delete marker TTL must not be negative")
    if 0 < ttl_ns < SECOND_NS:
        raise invalid_stream("subject delete marker TTL must be at least 1 second")
    if not ttl_ns:
        return config
    if pedantic and not config.allow_msg_ttl:
        raise invalid_stream("subject delete marker cannot be set if message TTLs are disabled")
    return _enable_rollups(replace(config, allow_msg_ttl=True), "subject delete marker", pedantic=pedantic)


def _normalize_schedules(config: StreamConfig, *, pedantic: bool) -> StreamConfig:
    if not config.allow_msg_schedules:
        return config
    if config.discard == "new":
        raise invalid_stream("message scheduling cannot use discard new")
    return _enable_rollups(config, "message scheduling", pedantic=pedantic)


def _enable_rollups(config: StreamConfig, feature: str, *, pedantic: bool) -> StreamConfig:
    if pedantic and not config.allow_rollup_hdrs:
        raise invalid_stream(f"{feature} cannot be set if roll-ups are disabled")
    return replace(config, allow_rollup_hdrs=True, deny_purge=False)


def _normalize_persist_mode(config: StreamConfig) -> StreamConfig:
    if config.persist_mode != "async":
        return replace(config, persist_mode="")
    if config.storage != "file":
        raise invalid_stream("async persist mode is only supported on file storage")
    if config.num_replicas > 1:
        raise invalid_stream("async persist mode is not supported on replicated streams")
    if config.allow_atomic:
        raise invalid_stream("async persist mode is not supported with atomic batch publish")
    return config


def check_counters(config: StreamConfig) -> None:
    """Reject settings that could make a counter stream lose increments."""
    if not config.allow_msg_counter:
        return
    if config.discard == "new":
        raise invalid_stream("counter stream cannot use discard new")
    if config.allow_msg_ttl:
        raise invalid_stream("counter stream cannot use message TTLs")
    if config.allow_msg_schedules:
        raise invalid_stream("counter stream cannot use message schedules")
    if config.retention != "limits":
        raise invalid_stream("counter stream can only use limits retention")


def _check_subjects(config: StreamConfig) -> None:
    pair = find_first_pair(config.subjects)
    for index, subject in enumerate(config.subjects):
        if not is_valid_subject(subject):
            raise invalid_stream("invalid subject")
        _check_lengths(subject)
        if subject == ">" and not config.no_ack:
            raise invalid_stream("capturing all subjects requires no-ack to be true")
        if subject == ">" and config.num_replicas != 1:
            raise invalid_stream("capturing all subjects requires replicas of 1")
        if not config.no_ack and subject.startswith(("$", "*")):
            _check_reserved(subject)
        if pair is not None and pair.earlier == index:
            raise invalid_stream(f"subject {quote(subject)} overlaps with {quote(config.subjects[pair.later])}")


def _check_reserved(subject: str) -> None:
    """Reject a subject on which the stream's acks would compete with the server's responses."""
    if any(overlap(subject, reserved) for reserved in _API_SUBJECTS) and not covers("$JS.EVENT.>", subject):
        raise invalid_stream("subjects that overlap with jetstream api require no-ack to be true")
    if overlap(subject, "$SYS.>") and not covers("$SYS.ACCOUNT.>", subject):
        raise invalid_stream("subjects that overlap with system api require no-ack to be true")


def _check_lengths(*subjects: str) -> None:
    if any(map(is_too_long, subjects)):
        raise invalid_stream(f"subject is longer than {SUBJECT_BYTES_MAX} bytes")


def check_max_bytes(config: StreamConfig, account: Account) -> None:
    """Apply the account's rules for the `max_bytes` of a single stream."""
    limits = account.limits_for(config.num_replicas)
    if limits is None:
        return
    if limits.max_bytes_required and config.max_bytes <= 0:
        raise ApiError(ErrorCode.MAX_BYTES_REQUIRED)
    limit = limits.memory_max_stream_bytes if config.storage == "memory" else limits.file_max_stream_bytes
    if 0 < limit < config.max_bytes:
        raise ApiError(ErrorCode.MAX_BYTES_OVER_LIMIT)


def _normalize_transform(config: StreamConfig) -> StreamConfig:
    if config.subject_transform is None:
        return config
    source, destination = config.subject_transform.src, config.subject_transform.dest
    _check_lengths(source, destination)
    if source and not is_valid_subject(source):
        raise ApiError(ErrorCode.TRANSFORM_SOURCE_INVALID, f"stream transform source: invalid subject {source}")
    error = destination and find_transform_error(source=source or ">", destination=destination)
    if error:
        raise ApiError(ErrorCode.TRANSFORM_DESTINATION_INVALID, f"stream transform: {error}")
    return replace(config, subject_transform=from_json({"src": source, "dest": destination}, SubjectTransformConfig))


def _normalize_republish(config: StreamConfig, *, pedantic: bool) -> StreamConfig:
    transform, republish = config.subject_transform, config.republish
    if republish is None:
        return config
    if pedantic and not republish.src:
        raise _pedantic("republish source can not be empty")
    source, destination = republish.src or ">", republish.dest
    _check_lengths(source, destination)
    # If the transform renames every message, republishing under the stored subject forms no cycle.
    if source == destination == ">" and transform is not None and config.subjects == [transform.src]:
        if pedantic:
            raise _pedantic("implicit republish based on subject transform")
        source = destination = transform.dest
    if any(find_overlaps([local_filter(destination)], config.subjects)):
        raise invalid_stream("stream configuration for republish destination forms a cycle")
    if find_transform_error(source=source, destination=destination) is not None:
        raise invalid_stream(
            f"stream configuration for republish with transform from '{source}' to '{destination}' not valid"
        )
    return replace(config, republish=replace(republish, src=source, dest=destination))


def _required_api_level(config: StreamConfig) -> int:
    """Return the lowest API level that supports this configuration."""
    if config.allow_batched:
        return 4
    if config.persist_mode or config.allow_msg_counter or config.allow_atomic or config.allow_msg_schedules:
        return 2
    return 1 if config.allow_msg_ttl else 0


def check_subject_overlap(config: StreamConfig, others: Iterable[StreamConfig]) -> None:
    """Reject subjects that overlap with those of another stream in the account."""
    if any(find_overlaps(config.subjects, [subject for other in others for subject in other.subjects])):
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
    if is_staged(new) and not is_staged(old):
        raise invalid_stream(f"stream configuration update can not add the metadata key {STAGED_KEY}")
    check_metadata_keys(new, old=old)
    if new.storage != old.storage:
        raise invalid_stream("stream configuration update can not change storage type")
    if new.retention != old.retention and "workqueue" in (new.retention, old.retention):
        raise invalid_stream("stream configuration update can not change retention policy to/from workqueue")
    for name, text in _IRREVERSIBLE_FLAGS:
        if getattr(old, name) and not getattr(new, name):
            raise invalid_stream(f"stream configuration update {text}")
    check_mirror_update(old, new)
    if old.allow_msg_ttl and not new.allow_msg_ttl:
        raise invalid_stream("message TTL status can not be disabled")
    if old.allow_msg_counter != new.allow_msg_counter:
        raise invalid_stream("stream configuration update can not change message counter setting")
    if old.allow_msg_schedules and not new.allow_msg_schedules:
        raise invalid_stream("message schedules can not be disabled")
    if old.persist_mode != new.persist_mode:
        raise invalid_stream("stream configuration update can not change persist mode")
    return _apply_seal(new)


def _apply_seal(config: StreamConfig) -> StreamConfig:
    if not config.sealed:
        return config
    return replace(config, max_age=0, discard="new", deny_delete=True, deny_purge=True, allow_rollup_hdrs=False)
