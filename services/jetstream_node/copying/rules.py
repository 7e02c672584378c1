"""What a mirror and a source may be (reference: jetstream 5.1). Pure."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from services.jetstream_node.configs import Config, is_name
from services.jetstream_node.refusals import Refusal, invalid_stream, not_built
from services.jetstream_node.subjects import API
from services.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from services.shared.subjects.transform import find_transform_fault
from services.shared.wire.jetstream_errors import ErrorCode


class _Errors(Struct, frozen=True, kw_only=True):
    """Mirrors and sources are refused for the same reasons under different numbers."""

    name: ErrorCode
    filter_and_transforms: ErrorCode
    filter: ErrorCode
    overlap: ErrorCode
    destination: ErrorCode


_MIRROR: Final = _Errors(name=ErrorCode.MIRROR_NAME_INVALID, filter_and_transforms=ErrorCode.MIRROR_FILTER_AND_TRANSFORMS, filter=ErrorCode.MIRROR_FILTER_INVALID, overlap=ErrorCode.MIRROR_FILTERS_OVERLAP, destination=ErrorCode.MIRROR_DESTINATION_INVALID)
_SOURCE: Final = _Errors(name=ErrorCode.SOURCE_NAME_INVALID, filter_and_transforms=ErrorCode.SOURCE_FILTER_AND_TRANSFORMS, filter=ErrorCode.SOURCE_FILTER_INVALID, overlap=ErrorCode.SOURCE_FILTERS_OVERLAP, destination=ErrorCode.SOURCE_DESTINATION_INVALID)
_NOT_IN_MIRRORS: Final = (
    ("subjects", ErrorCode.MIRROR_WITH_SUBJECTS),
    ("sources", ErrorCode.MIRROR_WITH_SOURCES),
    ("first_seq", ErrorCode.MIRROR_WITH_FIRST_SEQ),
    ("allow_msg_counter", ErrorCode.MIRROR_WITH_COUNTERS),
    ("allow_atomic", ErrorCode.MIRROR_WITH_ATOMIC),
    ("allow_batched", ErrorCode.MIRROR_WITH_BATCH),
)


def check_copies(config: Config) -> None:
    """Raises Refusal for a stream that copies others in a way that cannot be."""
    mirror, sources = config["mirror"], config["sources"]
    if mirror is not None:
        for member, err_code in _NOT_IN_MIRRORS:
            if config[member]:
                raise Refusal(err_code)
        if config["subject_delete_marker_ttl"]:
            raise invalid_stream("subject delete markers forbidden on mirrors")
        _check(mirror, config, _MIRROR)
    elif config["mirror_direct"]:
        raise invalid_stream("stream has no mirror but does have mirror direct")
    seen = []
    for source in sources:
        _check(source, config, _SOURCE)
        what = {member: value for member, value in source.items() if not member.startswith("opt_start")}
        if what in seen:
            raise Refusal(ErrorCode.SOURCE_DUPLICATE)
        seen.append(what)


def _check(source: dict[str, Any], config: Config, errors: _Errors) -> None:
    name, subject, transforms = source.get("name", ""), source.get("filter_subject", ""), _transforms(source)
    if not name or not is_name(name):
        raise Refusal(errors.name)
    if name == config["name"] and not source.get("external"):
        raise invalid_stream("detected cycle")
    if source.get("consumer"):
        raise not_built("a source by an existing consumer")
    if subject and transforms:
        raise Refusal(errors.filter_and_transforms)
    wanted = [subject] if subject else [transform.get("src", "") or ">" for transform in transforms]
    for at, one in enumerate(wanted):
        if not is_valid_subject(one):
            raise Refusal(errors.filter, _about(errors, f"source: invalid subject {one}"))
        if any(overlap(one, earlier) for earlier in wanted[:at]):
            raise Refusal(errors.overlap)
    for transform in transforms:
        destination = transform.get("dest", "")
        fault = destination and find_transform_fault(source=transform.get("src") or ">", destination=destination)
        if fault:
            raise Refusal(errors.destination, _about(errors, fault))
    _check_external(source.get("external") or {}, config)


def _transforms(source: dict[str, Any]) -> list[dict[str, str]]:
    return source.get("subject_transforms") or []


def _about(errors: _Errors, text: str) -> str:
    kind = "mirror" if errors is _MIRROR else "source"
    return f"{kind} transform{'' if text.startswith('source:') else ':'} {text}"


def _check_external(external: dict[str, str], config: Config) -> None:
    api, deliver = external.get("api", ""), external.get("deliver", "")
    if api and overlap(f"{api}.>", f"{API}>"):
        raise Refusal(ErrorCode.EXTERNAL_API_OVERLAP, f"stream external api prefix {api} must not overlap with {API}>")
    if deliver and has_wildcard(deliver):
        raise Refusal(ErrorCode.EXTERNAL_DELIVER_WILDCARDS, f"stream external delivery prefix {deliver} must not contain wildcards")
    taken = next((subject for subject in config["subjects"] if deliver and overlap(f"{deliver}.>", subject)), None)
    if taken is not None:
        raise Refusal(ErrorCode.EXTERNAL_DELIVER_OVERLAP, f"stream external delivery prefix {deliver} overlaps with stream subject {taken}")


def check_update(old: Config, new: Config) -> None:
    """A mirror stays what it is, or becomes a stream of its own."""
    if new["mirror"] is not None and new["mirror"] != old["mirror"]:
        raise Refusal(ErrorCode.MIRROR_NOT_UPDATABLE)
