"""Validation of mirror and source configurations. The order of the checks decides which error a client sees."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from msgspec.structs import replace

from natsfleet.jetstream_node.schema.config import StreamConfig, StreamSource, SubjectTransformConfig
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_stream
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.source_cycles import has_cycle
from natsfleet.jetstream_node.streams.sources import canonicalize, format_label, keep_encoding, list_sources
from natsfleet.jetstream_node.streams.subject_index import find_first_pair, find_overlaps
from natsfleet.jetstream_node.streams.subjects import API_PREFIX, SUBJECT_BYTES_MAX, is_too_long
from natsfleet.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from natsfleet.shared.subjects.transform import find_transform_error
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import is_valid_name
from natsfleet.shared.wire.quote import quote

_FORBIDDEN_IN_MIRRORS: Final = (
    ("first_seq", ErrorCode.MIRROR_WITH_FIRST_SEQ),
    ("subjects", ErrorCode.MIRROR_WITH_SUBJECTS),
    ("sources", ErrorCode.MIRROR_WITH_SOURCES),
    ("allow_msg_counter", ErrorCode.MIRROR_WITH_COUNTERS),
    ("allow_atomic", ErrorCode.MIRROR_WITH_ATOMIC),
    ("allow_batched", ErrorCode.MIRROR_WITH_BATCH),
    ("allow_msg_schedules", ErrorCode.MIRROR_WITH_SCHEDULES),
)


def check_sources(config: StreamConfig) -> None:
    """Raise ApiError if the stream's mirror or sources are invalid, regardless of other streams."""
    if config.mirror is not None:
        _check_mirror(config.mirror, config)
    if config.sources and config.allow_msg_schedules:
        raise ApiError(ErrorCode.SOURCE_WITH_SCHEDULES)
    _check_source_list(config.sources)
    prefixes = [source.external.deliver for source in list_sources(config) if source.external.deliver]
    groups = find_overlaps([f"{prefix}.S.*" for prefix in prefixes], config.subjects)
    conflicts = {index for group in groups for index in group.left}
    for index, prefix in enumerate(prefixes):
        _check_deliver_prefix(prefix, config.subjects if index in conflicts else ())
    for source in list_sources(config):
        _check_api_prefix(source.external.api)
    check_no_cycle(config, {})


def check_origins(config: StreamConfig, streams: Mapping[str, Stream]) -> None:
    """Run the last checks before a stream is assigned. A concurrent request may have closed a ring by now."""
    for source in list_sources(config):
        if source.filter_subject and not is_valid_subject(source.filter_subject):
            kind = "mirror" if config.mirror else "source:"
            raise ApiError(
                ErrorCode.STREAM_CREATE_FAILED,
                f"subject filter '{source.filter_subject}' for the {kind} invalid subject",
            )
    _check_against_streams(config, streams)


def _check_against_streams(config: StreamConfig, streams: Mapping[str, Stream]) -> None:
    for source in list_sources(config):
        origin = None if source.is_external else streams.get(source.name)
        if origin is not None and 0 < config.max_msg_size < origin.config.max_msg_size:
            raise ApiError(ErrorCode.MIRROR_MAX_MSG_SIZE if config.mirror else ErrorCode.SOURCE_MAX_MSG_SIZE)
    check_no_cycle(config, streams)


def check_no_cycle(config: StreamConfig, streams: Mapping[str, Stream]) -> None:
    """Raise ApiError if the stream would close a cycle of sources with the account's other `streams`."""
    if has_cycle(config, lambda name: streams[name].config if name in streams else None):
        raise invalid_stream("detected cycle")


def is_behind_mirror(source: StreamSource, streams: Mapping[str, Stream]) -> bool:
    """Return whether the origin is among the account's `streams`, and mirrors one that `check_no_cycle` cannot see."""
    mirrors = set[str]()
    while not source.is_external and source.name in streams and source.name not in mirrors:
        mirror = streams[source.name].config.mirror
        if mirror is None:
            return False
        mirrors.add(source.name)
        source = mirror
    return bool(mirrors)


def resolve_origins(config: StreamConfig, streams: Mapping[str, Stream], *, pedantic: bool) -> StreamConfig:
    """Check against the account's other `streams`, inherit `mirror_direct` and return the stored form."""
    _check_against_streams(config, streams)
    mirror = config.mirror
    if mirror is not None and not mirror.is_external and (origin := streams.get(mirror.name)):
        if pedantic and config.mirror_direct != origin.config.allow_direct:
            raise ApiError(
                ErrorCode.PEDANTIC, "pedantic mode: origin stream has direct get set, mirror has it disabled"
            )
        config = replace(config, mirror_direct=origin.config.allow_direct)
    return encode_sources(config, streams[config.name].config if config.name in streams else None)


def encode_sources(config: StreamConfig, current: StreamConfig | None) -> StreamConfig:
    """Return the configuration with its mirror or sources in the stored form. `current` is the stream's, if it exists."""
    stored = list_sources(current) if current else []
    if config.mirror is None:
        return replace(config, sources=keep_encoding(config.sources, stored))
    return replace(config, mirror=keep_encoding([config.mirror], stored)[0])


def check_mirror_update(old: StreamConfig, new: StreamConfig) -> None:
    """Reject a change to the mirror configuration. Removing it, which promotes the stream, is allowed."""
    if new.mirror is not None and (old.mirror is None or canonicalize(new.mirror) != canonicalize(old.mirror)):
        raise ApiError(ErrorCode.MIRROR_NOT_UPDATABLE)


def _check_mirror(mirror: StreamSource, config: StreamConfig) -> None:
    for key, err_code in _FORBIDDEN_IN_MIRRORS:
        if getattr(config, key):
            raise ApiError(err_code)
    if _has_invalid_consumer(mirror):
        raise ApiError(ErrorCode.MIRROR_CONSUMER_INVALID)
    if mirror.filter_subject and mirror.subject_transforms:
        raise ApiError(ErrorCode.MIRROR_FILTER_AND_TRANSFORMS)
    if config.subject_delete_marker_ttl > 0:
        raise invalid_stream("subject delete markers forbidden on mirrors")
    pair = find_first_pair([transform.src or ">" for transform in mirror.subject_transforms])
    for index, transform in enumerate(mirror.subject_transforms):
        _check_transform(transform, is_mirror=True)
        if pair is not None and pair.earlier == index:
            raise ApiError(ErrorCode.MIRROR_FILTERS_OVERLAP)
    if not mirror.name or not is_valid_name(mirror.name):
        raise ApiError(ErrorCode.MIRROR_NAME_INVALID)


def _check_source_list(sources: Iterable[StreamSource]) -> None:
    signatures, consumers = set[str](), set[str]()
    for source in sources:
        if not source.name or not is_valid_name(source.name):
            raise ApiError(ErrorCode.SOURCE_NAME_INVALID)
        label = format_label(source)
        transforms = source.subject_transforms or [SubjectTransformConfig(src=source.filter_subject)]
        signature = " ".join([label, *(f"{each.src or '>'} {each.dest or '>'}" for each in transforms)])
        if signature in signatures:
            raise ApiError(ErrorCode.SOURCE_DUPLICATE)
        signatures.add(signature)
        if source.filter_subject and source.subject_transforms:
            raise ApiError(ErrorCode.SOURCE_FILTER_AND_TRANSFORMS)
        for transform in source.subject_transforms:
            _check_transform(transform, is_mirror=False)
        if find_first_pair([transform.src or ">" for transform in transforms], covering=True) is not None:
            raise ApiError(ErrorCode.SOURCE_FILTERS_OVERLAP)
        if _has_invalid_consumer(source):
            raise ApiError(ErrorCode.SOURCE_CONSUMER_INVALID)
        if source.consumer.name:
            if label in consumers:
                raise ApiError(ErrorCode.SOURCE_CONSUMER_DUPLICATE)
            consumers.add(label)


def _has_invalid_consumer(source: StreamSource) -> bool:
    """An existing consumer has its own start position and filter, so the source must set neither."""
    if "consumer" not in source.given_keys:
        return False
    name, deliver = source.consumer.name, source.consumer.deliver_subject
    has_options = source.opt_start_seq or source.opt_start_time or source.filter_subject
    return bool(has_options) or not (name and is_valid_name(name) and _is_literal(deliver))


def _is_literal(subject: str) -> bool:
    return is_valid_subject(subject) and not has_wildcard(subject) and not is_too_long(subject)


def _check_transform(transform: SubjectTransformConfig, *, is_mirror: bool) -> None:
    kind = "mirror" if is_mirror else "source"
    if is_too_long(transform.src) or is_too_long(transform.dest):
        raise invalid_stream(f"subject is longer than {SUBJECT_BYTES_MAX} bytes")
    if transform.src and not is_valid_subject(transform.src):
        err_code = ErrorCode.MIRROR_FILTER_INVALID if is_mirror else ErrorCode.SOURCE_FILTER_INVALID
        raise ApiError(err_code, f"{kind} transform source: invalid subject {transform.src}")
    if error := transform.dest and find_transform_error(source=transform.src or ">", destination=transform.dest):
        err_code = ErrorCode.MIRROR_DESTINATION_INVALID if is_mirror else ErrorCode.SOURCE_DESTINATION_INVALID
        raise ApiError(err_code, f"{kind} transform: {error}")


def _check_deliver_prefix(prefix: str, subjects: Iterable[str]) -> None:
    if not _is_literal(prefix):
        raise ApiError(
            ErrorCode.EXTERNAL_DELIVER_WILDCARDS, f"stream external delivery prefix {prefix} must not contain wildcards"
        )
    for subject in subjects:
        if overlap(f"{prefix}.S.*", subject):
            raise ApiError(
                ErrorCode.EXTERNAL_DELIVER_OVERLAP,
                f"stream external delivery prefix {prefix} overlaps with stream subject {subject}",
            )


def _check_api_prefix(prefix: str) -> None:
    if prefix and not _is_literal(prefix):
        raise invalid_stream(f"stream external api prefix {quote(prefix)} must be a valid subject without wildcards")
    if f"{prefix}." == API_PREFIX:
        raise ApiError(
            ErrorCode.EXTERNAL_API_OVERLAP, f"stream external api prefix {prefix} must not overlap with {prefix}"
        )
