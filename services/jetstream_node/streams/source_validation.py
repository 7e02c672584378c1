"""Validation of mirror and source configurations."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.jetstream_node.schema.config import is_valid_name
from services.jetstream_node.schema.encoding import to_json
from services.jetstream_node.schema.errors import ApiError, invalid_stream, unsupported
from services.jetstream_node.schema.stream_config import (
    ExternalStream,
    StreamConfig,
    StreamConsumerSource,
    StreamSource,
)
from services.jetstream_node.streams.subjects import API_PREFIX
from services.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from services.shared.subjects.transform import find_transform_error
from services.shared.wire.jetstream_errors import ErrorCode


class _ErrorCodes(Struct, frozen=True, kw_only=True):
    """Mirrors and sources report the same problems with different error codes."""

    name: ErrorCode
    filter_and_transforms: ErrorCode
    filter: ErrorCode
    overlap: ErrorCode
    destination: ErrorCode


_MIRROR: Final = _ErrorCodes(
    name=ErrorCode.MIRROR_NAME_INVALID,
    filter_and_transforms=ErrorCode.MIRROR_FILTER_AND_TRANSFORMS,
    filter=ErrorCode.MIRROR_FILTER_INVALID,
    overlap=ErrorCode.MIRROR_FILTERS_OVERLAP,
    destination=ErrorCode.MIRROR_DESTINATION_INVALID,
)
_SOURCE: Final = _ErrorCodes(
    name=ErrorCode.SOURCE_NAME_INVALID,
    filter_and_transforms=ErrorCode.SOURCE_FILTER_AND_TRANSFORMS,
    filter=ErrorCode.SOURCE_FILTER_INVALID,
    overlap=ErrorCode.SOURCE_FILTERS_OVERLAP,
    destination=ErrorCode.SOURCE_DESTINATION_INVALID,
)
_FORBIDDEN_IN_MIRRORS: Final = (
    ("subjects", ErrorCode.MIRROR_WITH_SUBJECTS),
    ("sources", ErrorCode.MIRROR_WITH_SOURCES),
    ("first_seq", ErrorCode.MIRROR_WITH_FIRST_SEQ),
    ("allow_msg_counter", ErrorCode.MIRROR_WITH_COUNTERS),
    ("allow_atomic", ErrorCode.MIRROR_WITH_ATOMIC),
    ("allow_batched", ErrorCode.MIRROR_WITH_BATCH),
)


def check_sources(config: StreamConfig) -> None:
    """Raise ApiError if the stream's mirror or sources are invalid."""
    mirror, sources = config.mirror, config.sources
    if mirror is not None:
        for key, err_code in _FORBIDDEN_IN_MIRRORS:
            if getattr(config, key):
                raise ApiError(err_code)
        if config.subject_delete_marker_ttl:
            raise invalid_stream("subject delete markers forbidden on mirrors")
        _check_source(mirror, config, _MIRROR)
    elif config.mirror_direct:
        raise invalid_stream("stream has no mirror but does have mirror direct")
    seen = []
    for source in sources:
        _check_source(source, config, _SOURCE)
        signature = {key: value for key, value in to_json(source).items() if not key.startswith("opt_start")}
        if signature in seen:
            raise ApiError(ErrorCode.SOURCE_DUPLICATE)
        seen.append(signature)


def _check_source(source: StreamSource, config: StreamConfig, errors: _ErrorCodes) -> None:
    name, subject, transforms = source.name, source.filter_subject, source.subject_transforms
    if not name or not is_valid_name(name):
        raise ApiError(errors.name)
    if name == config.name and not source.is_external:
        raise invalid_stream("detected cycle")
    if source.consumer != StreamConsumerSource():
        raise unsupported("sourcing from an existing consumer")
    if subject and transforms:
        raise ApiError(errors.filter_and_transforms)
    filters = [subject] if subject else [transform.src or ">" for transform in transforms]
    for index, filter_subject in enumerate(filters):
        if not is_valid_subject(filter_subject):
            raise ApiError(errors.filter, _format_transform_error(errors, f"source: invalid subject {filter_subject}"))
        if any(overlap(filter_subject, earlier) for earlier in filters[:index]):
            raise ApiError(errors.overlap)
    for transform in transforms:
        destination = transform.dest
        error = destination and find_transform_error(source=transform.src or ">", destination=destination)
        if error:
            raise ApiError(errors.destination, _format_transform_error(errors, error))
    _check_external(source.external, config)


def _format_transform_error(errors: _ErrorCodes, text: str) -> str:
    kind = "mirror" if errors is _MIRROR else "source"
    return f"{kind} transform{'' if text.startswith('source:') else ':'} {text}"


def _check_external(external: ExternalStream, config: StreamConfig) -> None:
    api, deliver = external.api, external.deliver
    if api and overlap(f"{api}.>", f"{API_PREFIX}>"):
        raise ApiError(
            ErrorCode.EXTERNAL_API_OVERLAP, f"stream external api prefix {api} must not overlap with {API_PREFIX}>"
        )
    if deliver and has_wildcard(deliver):
        raise ApiError(
            ErrorCode.EXTERNAL_DELIVER_WILDCARDS,
            f"stream external delivery prefix {deliver} must not contain wildcards",
        )
    conflict = next((subject for subject in config.subjects if deliver and overlap(f"{deliver}.>", subject)), None)
    if conflict is not None:
        raise ApiError(
            ErrorCode.EXTERNAL_DELIVER_OVERLAP,
            f"stream external delivery prefix {deliver} overlaps with stream subject {conflict}",
        )


def check_mirror_update(old: StreamConfig, new: StreamConfig) -> None:
    """Reject a change to the mirror configuration. Removing it, which promotes the stream, is allowed."""
    if new.mirror is not None and new.mirror != old.mirror:
        raise ApiError(ErrorCode.MIRROR_NOT_UPDATABLE)
