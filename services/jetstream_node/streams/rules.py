"""What a stream may be: defaults filled in, contradictions refused (reference: jetstream 2.1 to 2.3)."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final

from services.jetstream_node.configs import (
    DESCRIPTION_BYTES_MAX,
    METADATA_BYTES_MAX,
    NAME_CHARS_MAX,
    Config,
    bytes_of,
    is_name,
    with_level,
)
from services.jetstream_node.copying.rules import check_copies, check_update
from services.jetstream_node.refusals import Refusal, invalid_stream, not_built
from services.jetstream_node.streams.staging import STAGED_KEY, is_staged
from services.jetstream_node.subjects import SUBJECT_BYTES_MAX, is_too_long
from services.shared.config.options.jetstream import JetStreamLimits
from services.shared.subjects.tokens import covers, is_valid_subject, overlap
from services.shared.subjects.transform import find_transform_fault, local_pattern
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote
from services.shared.wire.times import duration_text

REPLICAS_MAX: Final = 5
MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000
SHORTEST_NS: Final = 100 * MILLISECOND_NS
DUPLICATE_WINDOW_NS: Final = 120 * SECOND_NS
_WITHOUT_LIMIT: Final = ("max_consumers", "max_msgs", "max_bytes", "max_msgs_per_subject", "max_msg_size")
_NOT_BUILT: Final = {
    "allow_msg_schedules": "allow_msg_schedules",
}
_API_SUBJECTS: Final = ("$JS.>", "$JSC.>", "$NRG.>")


def completed(config: Config, *, limits: JetStreamLimits, pedantic: bool = False, alone: bool = True) -> Config:
    """The configuration with defaults in place of what was not said. Raises Refusal for one that no stream can have.

    `alone`: there is one node, so that there can be no replicas.
    """
    config = dict(config)
    _check_texts(config)
    _check_replicas(config, alone=alone)
    for name in _WITHOUT_LIMIT:
        if config[name] < -1 and pedantic:
            raise Refusal(ErrorCode.PEDANTIC, f"pedantic mode: {name} must be set to -1")
        config[name] = config[name] if config[name] > 0 else -1
    if not config["subjects"] and config["mirror"] is None and not config["sources"]:
        config["subjects"] = [config["name"]]
    if config["persist_mode"] == "default":
        config["persist_mode"] = ""
    if config["persist_mode"] and config["storage"] != "file":
        raise invalid_stream("async persist mode is only supported on file storage")
    _check_times(config, limits)
    _check_markers(config)
    for name, what in _NOT_BUILT.items():
        if config[name]:
            raise not_built(what)
    check_copies(config)
    _check_counters(config)
    if config["persist_mode"] == "async" and config["allow_atomic"]:
        raise invalid_stream("async persist mode is not supported with atomic batch publish")
    if config["allow_rollup_hdrs"] and config["deny_purge"]:
        raise invalid_stream("roll-ups require the purge permission")
    if config["discard_new_per_subject"] and config["discard"] != "new":
        raise invalid_stream("discard new per subject requires discard new policy to be set")
    if config["discard_new_per_subject"] and config["max_msgs_per_subject"] <= 0:
        raise invalid_stream("discard new per subject requires max msgs per subject > 0")
    _check_subjects(config)
    _check_transforms(config)
    if (config["placement"] or {}).get("preferred"):
        raise invalid_stream("preferred server not permitted in placement")
    return with_level(config, _level(config))


def _check_texts(config: Config) -> None:
    name = config["name"]
    if not name or not is_name(name):
        raise invalid_stream("stream name is required and can not contain '.', '*', '>', '\\', '/'")
    if len(name.encode()) > NAME_CHARS_MAX:
        raise invalid_stream(f"stream name is too long, maximum allowed is {NAME_CHARS_MAX}")
    if len(config["description"].encode()) > DESCRIPTION_BYTES_MAX:
        raise invalid_stream(f"stream description is too long, maximum allowed is {DESCRIPTION_BYTES_MAX}")
    if bytes_of(config["metadata"]) > METADATA_BYTES_MAX:
        raise invalid_stream(f"stream metadata exceeds maximum size of {METADATA_BYTES_MAX // 1024} KB")


def _check_replicas(config: Config, *, alone: bool) -> None:
    if config["num_replicas"] < 0:
        raise Refusal(ErrorCode.REPLICAS_NEGATIVE)
    config["num_replicas"] = config["num_replicas"] or 1
    if config["num_replicas"] > REPLICAS_MAX:
        raise invalid_stream(f"maximum replicas is {REPLICAS_MAX}")
    if config["num_replicas"] > 1 and alone:
        raise Refusal(ErrorCode.REPLICAS_NEED_CLUSTER)


def _check_times(config: Config, limits: JetStreamLimits) -> None:
    age_ns, window_ns = config["max_age"], config["duplicate_window"]
    if age_ns < 0:
        raise invalid_stream("max age can not be negative")
    if 0 < age_ns < SHORTEST_NS:
        raise invalid_stream("max age needs to be >= 100ms")
    longest_ns = limits.duplicate_window_ns
    if window_ns == 0 and config["mirror"] is None and not config["sources"]:
        window_ns = min(filter(None, (DUPLICATE_WINDOW_NS, age_ns, longest_ns)))
        config["duplicate_window"] = window_ns
    if window_ns < 0:
        raise invalid_stream("duplicates window can not be negative")
    if age_ns and window_ns > age_ns:
        raise invalid_stream("duplicates window can not be larger then max age")
    if 0 < window_ns < SHORTEST_NS:
        raise invalid_stream("duplicates window needs to be >= 100ms")
    if longest_ns and window_ns > longest_ns:
        shown = duration_text(longest_ns)
        raise invalid_stream(f"duplicates window can not be larger then server limit of {shown}")


def _check_markers(config: Config) -> None:
    """Markers of deleted subjects need times to live and roll-ups."""
    ttl_ns = config["subject_delete_marker_ttl"]
    if ttl_ns < 0:
        raise invalid_stream("subject delete marker TTL must not be negative")
    if 0 < ttl_ns < SECOND_NS:
        raise invalid_stream("subject delete marker TTL must be at least 1 second")
    if ttl_ns and not config["allow_rollup_hdrs"]:
        config.update(allow_rollup_hdrs=True, deny_purge=False)
    if ttl_ns:
        config["allow_msg_ttl"] = True


def _check_counters(config: Config) -> None:
    """A stream that adds up keeps all that it was told."""
    if not config["allow_msg_counter"]:
        return
    if config["discard"] == "new":
        raise invalid_stream("counter stream cannot use discard new")
    if config["allow_msg_ttl"]:
        raise invalid_stream("counter stream cannot use message TTLs")
    if config["retention"] != "limits":
        raise invalid_stream("counter stream can only use limits retention")


def _check_subjects(config: Config) -> None:
    subjects: list[str] = config["subjects"]
    for at, subject in enumerate(subjects):
        if not is_valid_subject(subject):
            raise invalid_stream("invalid subject")
        if is_too_long(subject):
            raise invalid_stream(f"subject is longer than {SUBJECT_BYTES_MAX} bytes")
        earlier = next((other for other in subjects[:at] if overlap(other, subject)), None)
        if earlier is not None:
            raise invalid_stream(f"subject {quote(earlier)} overlaps with {quote(subject)}")
        if config["no_ack"]:
            continue
        if subject == ">":
            raise invalid_stream("capturing all subjects requires no-ack to be true")
        if any(overlap(subject, own) for own in _API_SUBJECTS) and not covers("$JS.EVENT.>", subject):
            raise invalid_stream("subjects that overlap with jetstream api require no-ack to be true")
        if overlap(subject, "$SYS.>") and not covers("$SYS.ACCOUNT.>", subject):
            raise invalid_stream("subjects that overlap with system api require no-ack to be true")


def _check_transforms(config: Config) -> None:
    transform, republish = config["subject_transform"], config["republish"]
    if transform is not None:
        source, destination = transform.get("src", ""), transform.get("dest", "")
        if source and not is_valid_subject(source):
            raise Refusal(ErrorCode.TRANSFORM_SOURCE_INVALID, f"stream transform source: invalid subject {source}")
        fault = destination and find_transform_fault(source=source or ">", destination=destination)
        if fault:
            raise Refusal(ErrorCode.TRANSFORM_DESTINATION_INVALID, f"stream transform: {fault}")
        config["subject_transform"] = {"src": source, "dest": destination}
    if republish is not None:
        source, destination = republish.get("src") or ">", republish.get("dest", "")
        if any(overlap(local_pattern(destination), subject) for subject in config["subjects"]):
            raise invalid_stream("stream configuration for republish destination forms a cycle")
        if find_transform_fault(source=source, destination=destination) is not None:
            raise invalid_stream(
                f"stream configuration for republish with transform from '{source}' to '{destination}' not valid"
            )
        config["republish"] = {**republish, "src": source, "dest": destination}


def _level(config: Config) -> int:
    """The API level that a server needs to keep the stream."""
    if config["allow_batched"]:
        return 4
    if config["persist_mode"] or config["allow_msg_counter"] or config["allow_atomic"]:
        return 2
    return 1 if config["allow_msg_ttl"] else 0


def refuse_overlap(config: Config, others: Iterable[Config]) -> None:
    """No subject belongs to two streams of an account."""
    for other in others:
        if any(overlap(own, taken) for own in config["subjects"] for taken in other["subjects"]):
            raise Refusal(ErrorCode.SUBJECTS_OVERLAP)


_KEPT: Final = (
    ("sealed", "can not unseal a sealed stream"),
    ("deny_delete", "can not cancel deny message deletes"),
    ("deny_purge", "can not cancel deny purge"),
)


def updated(old: Config, new: Config) -> Config:
    """What a stream becomes that was `old`; `new` is complete. Raises Refusal for a change that it cannot follow."""
    new = dict(new)
    if new["name"] != old["name"]:
        raise invalid_stream("stream configuration name must match original")
    check_update(old, new)
    if is_staged(new) and not is_staged(old):
        raise invalid_stream(f"stream configuration update can not add the metadata key {STAGED_KEY}")
    if new["storage"] != old["storage"]:
        raise invalid_stream("stream configuration update can not change storage type")
    if new["retention"] != old["retention"] and "workqueue" in (new["retention"], old["retention"]):
        raise invalid_stream("stream configuration update can not change retention policy to/from workqueue")
    for name, text in _KEPT:
        if old[name] and not new[name]:
            raise invalid_stream(f"stream configuration update {text}")
    if old["allow_msg_ttl"] and not new["allow_msg_ttl"]:
        raise invalid_stream("message TTL status can not be disabled")
    if old["allow_msg_counter"] != new["allow_msg_counter"]:
        raise invalid_stream("stream configuration update can not change message counter setting")
    if old["persist_mode"] != new["persist_mode"]:
        raise invalid_stream("stream configuration update can not change persist mode")
    if new["sealed"] and not old["sealed"]:
        new.update(max_age=0, discard="new", deny_delete=True, deny_purge=True, allow_rollup_hdrs=False)
    return new
