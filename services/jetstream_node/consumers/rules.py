"""What a consumer may be: defaults filled in, contradictions refused (reference: jetstream 3.1 to 3.4)."""

from __future__ import annotations

import re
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
from services.jetstream_node.refusals import Refusal, invalid_stream
from services.jetstream_node.subjects import is_too_long
from services.shared.config.options.jetstream import JetStreamLimits
from services.shared.subjects.tokens import has_wildcard, is_valid_subject, overlap
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.quote import quote
from services.shared.wire.times import ZERO_TIME, duration_text

MILLISECOND_NS: Final = 1_000_000
SECOND_NS: Final = 1_000_000_000
ACK_WAIT_NS: Final = 30 * SECOND_NS
ACK_PENDING: Final = 1000
WAITING: Final = 512
EPHEMERAL_NS: Final = 5 * SECOND_NS
PIN_NS: Final = 120 * SECOND_NS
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


def filters(config: Config) -> list[str]:
    """The subjects that a consumer wants; none is everything."""
    return [config["filter_subject"]] if config["filter_subject"] else config["filter_subjects"]


def completed(config: Config, *, stream: Config, limits: JetStreamLimits, alone: bool = True) -> Config:
    """The configuration with defaults in place of what was not said. Raises Refusal for one that no consumer can have.

    `alone`: there is one node, so that there can be no replicas.
    """
    config = dict(config)
    if config["num_replicas"] > 1 and alone:
        raise Refusal(ErrorCode.REPLICAS_NEED_CLUSTER)
    if config["num_replicas"] > stream["num_replicas"]:
        raise Refusal(ErrorCode.CONSUMER_REPLICAS_EXCEED_STREAM)
    if config["ack_wait"] < 0:
        raise Refusal(ErrorCode.ACK_WAIT_NEGATIVE)
    if any(wait_ns < 0 for wait_ns in config["backoff"]):
        raise Refusal(ErrorCode.BACKOFF_NEGATIVE)
    _check_flow_control(config)
    _fill(config, stream, limits)
    _check_texts(config)
    if 0 < config["max_deliver"] < len(config["backoff"]):
        raise Refusal(ErrorCode.MAX_DELIVER_BELOW_BACKOFF)
    if config["deliver_subject"]:
        _check_push(config, stream)
    else:
        _check_pull(config, stream, limits)
    _check_limits(config, stream, limits)
    if config["direct"] and not config["deliver_subject"]:
        raise Refusal(ErrorCode.DIRECT_NEEDS_PUSH)
    if config["direct"] and config["durable_name"]:
        raise Refusal(ErrorCode.DIRECT_NEEDS_EPHEMERAL)
    _check_filters(config)
    _check_start(config)
    sample = config["sample_freq"].removesuffix("%")
    if config["sample_freq"] and not _INTEGER.fullmatch(sample):
        text = f"strconv.Atoi: parsing {quote(sample)}: invalid syntax"
        raise Refusal(ErrorCode.SAMPLING_INVALID, f"failed to parse consumer sampling configuration: {text}")
    if config["flow_control"] and not config["idle_heartbeat"]:
        raise Refusal(ErrorCode.FLOW_CONTROL_NEEDS_HEARTBEAT)
    if stream["retention"] == "workqueue" and not config["direct"]:
        if config["ack_policy"] not in ("explicit", "flow_control"):
            raise Refusal(ErrorCode.WORKQUEUE_NEEDS_EXPLICIT_ACK)
        if config["deliver_policy"] != "all":
            raise Refusal(ErrorCode.WORKQUEUE_NEEDS_DELIVER_ALL)
    _check_priorities(config)
    return with_level(config, level_of(config))


def level_of(config: Config) -> int:
    """The API level that a consumer needs."""
    if config["ack_policy"] == "flow_control":
        return 4
    return 1 if config["pause_until"] not in ("", ZERO_TIME) or config["priority_policy"] else 0


def _check_flow_control(config: Config) -> None:
    """Acknowledgements that come with answers to flow control requests."""
    if config["ack_policy"] != "flow_control":
        return
    if not config["deliver_subject"]:
        raise Refusal(ErrorCode.FLOW_ACK_NEEDS_PUSH)
    if config["max_ack_pending"] < 0:
        raise Refusal(ErrorCode.FLOW_ACK_NEEDS_MAX_PENDING)
    if config["ack_wait"] or config["backoff"]:
        raise Refusal(ErrorCode.FLOW_ACK_WITH_ACK_WAIT)
    if config["max_deliver"] > 0:
        raise Refusal(ErrorCode.FLOW_ACK_WITH_MAX_DELIVER)


def _fill(config: Config, stream: Config, limits: JetStreamLimits) -> None:
    of_stream = stream["consumer_limits"]
    if config["max_deliver"] <= 0:
        config["max_deliver"] = -1
    if config["backoff"]:
        config["ack_wait"] = config["backoff"][0]
    elif config["ack_wait"] == 0 and config["ack_policy"] in ("all", "explicit"):
        config["ack_wait"] = ACK_WAIT_NS
    if config["ack_policy"] == "flow_control":
        config |= {"flow_control": True, "idle_heartbeat": SECOND_NS}
    if config["max_ack_pending"] == 0 and config["ack_policy"] != "none":
        most = (limits.max_ack_pending, of_stream.get("max_ack_pending", 0))
        config["max_ack_pending"] = min((limit for limit in most if limit > 0), default=ACK_PENDING)
    if not config["deliver_subject"] and config["max_waiting"] <= 0:
        config["max_waiting"] = WAITING
    config["max_batch"] = max(config["max_batch"], 0)
    if config["inactive_threshold"] == 0:
        unset_ns = 0 if config["durable_name"] else EPHEMERAL_NS
        config["inactive_threshold"] = of_stream.get("inactive_threshold", 0) or unset_ns
    if config["priority_policy"] == "pinned_client" and config["priority_timeout"] == 0:
        config["priority_timeout"] = PIN_NS


def _check_texts(config: Config) -> None:
    for member, what in (("name", "consumer name"), ("durable_name", "consumer durable name")):
        if not is_name(config[member]):
            raise invalid_stream(f"{what} can not contain '.', '*', '>', '\\', '/'")
        if len(config[member].encode()) > NAME_CHARS_MAX:
            raise Refusal(ErrorCode.CONSUMER_NAME_TOO_LONG)
    if len(config["description"].encode()) > DESCRIPTION_BYTES_MAX:
        raise Refusal(ErrorCode.CONSUMER_DESCRIPTION_TOO_LONG)
    if bytes_of(config["metadata"]) > METADATA_BYTES_MAX:
        raise Refusal(ErrorCode.CONSUMER_METADATA_TOO_LARGE)
    if config["num_replicas"] < 0:
        raise Refusal(ErrorCode.REPLICAS_NEGATIVE)


def _check_push(config: Config, stream: Config) -> None:
    subject = config["deliver_subject"]
    if has_wildcard(subject):
        raise Refusal(ErrorCode.DELIVER_SUBJECT_WILDCARDS)
    if not is_valid_subject(subject) or is_too_long(subject):
        raise Refusal(ErrorCode.DELIVER_SUBJECT_INVALID)
    if any(overlap(subject, taken) for taken in stream["subjects"]):
        raise Refusal(ErrorCode.DELIVER_SUBJECT_CYCLE)
    if config["max_waiting"] != 0:
        raise Refusal(ErrorCode.PUSH_WITH_MAX_WAITING)
    if config["max_ack_pending"] > 0 and config["ack_policy"] == "none":
        raise Refusal(ErrorCode.MAX_ACK_PENDING_NEEDS_ACKS)
    if 0 < config["idle_heartbeat"] < 100 * MILLISECOND_NS:
        raise Refusal(ErrorCode.HEARTBEAT_TOO_SHORT)
    if config["priority_policy"]:
        raise Refusal(ErrorCode.PUSH_WITH_PRIORITY_GROUPS)


def _check_pull(config: Config, stream: Config, limits: JetStreamLimits) -> None:
    if config["ack_policy"] == "none" and stream["retention"] == "workqueue":
        raise Refusal(ErrorCode.WORKQUEUE_PULL_NEEDS_ACKS)
    if config["rate_limit_bps"]:
        raise Refusal(ErrorCode.PULL_WITH_RATE_LIMIT)
    if config["idle_heartbeat"] > 0:
        raise Refusal(ErrorCode.HEARTBEAT_NEEDS_PUSH)
    if config["flow_control"]:
        raise Refusal(ErrorCode.FLOW_CONTROL_NEEDS_PUSH)
    if config["max_expires"] != 0 and config["max_expires"] < MILLISECOND_NS:
        raise Refusal(ErrorCode.MAX_EXPIRES_TOO_SHORT)
    if 0 < limits.max_request_batch < config["max_batch"]:
        raise Refusal(ErrorCode.MAX_BATCH_OVER_LIMIT, f"consumer max request batch exceeds server limit of {limits.max_request_batch}")


def _check_limits(config: Config, stream: Config, limits: JetStreamLimits) -> None:
    of_stream = stream["consumer_limits"]
    for most in (limits.max_ack_pending, of_stream.get("max_ack_pending", 0)):
        if most > 0 and not 0 <= config["max_ack_pending"] <= most:
            raise Refusal(ErrorCode.MAX_ACK_PENDING_OVER_LIMIT, f"consumer max ack pending exceeds system limit of {most}")
    longest_ns = of_stream.get("inactive_threshold", 0)
    if 0 < longest_ns < config["inactive_threshold"]:
        raise Refusal(ErrorCode.INACTIVE_THRESHOLD_OVER_LIMIT, f"consumer inactive threshold exceeds system limit of {duration_text(longest_ns)}")


def _check_filters(config: Config) -> None:
    if config["filter_subject"] and config["filter_subjects"]:
        raise Refusal(ErrorCode.FILTER_AND_FILTERS)
    wanted = filters(config)
    if "" in wanted:
        raise Refusal(ErrorCode.FILTER_EMPTY)
    for at, subject in enumerate(wanted):
        if not is_valid_subject(subject):
            raise invalid_stream("invalid subject")
        if any(overlap(subject, earlier) for earlier in wanted[:at]):
            raise Refusal(ErrorCode.FILTERS_OVERLAP)


def _check_start(config: Config) -> None:
    policy = config["deliver_policy"]
    about = f"consumer delivery policy is {_POLICIES[policy]}, but optional"
    by_sequence, by_time = policy == "by_start_sequence", policy == "by_start_time"
    if by_sequence and not config["opt_start_seq"]:
        raise Refusal(ErrorCode.DELIVER_POLICY_INVALID, f"{about} start sequence is not set")
    if by_time and not config["opt_start_time"]:
        raise Refusal(ErrorCode.DELIVER_POLICY_INVALID, f"{about} start time is not set")
    if policy == "last_per_subject" and not filters(config):
        raise Refusal(ErrorCode.DELIVER_POLICY_INVALID, f"{about} filter subject is not set")
    if config["opt_start_seq"] and not by_sequence:
        # Twice the word, as clients know it.
        what = "start start sequence" if by_time else "start sequence"
        raise Refusal(ErrorCode.DELIVER_POLICY_INVALID, f"{about} {what} is also set")
    if config["opt_start_time"] and not by_time:
        raise Refusal(ErrorCode.DELIVER_POLICY_INVALID, f"{about} start time is also set")


def _check_priorities(config: Config) -> None:
    groups = config["priority_groups"]
    if not config["priority_policy"]:
        if groups:
            raise Refusal(ErrorCode.PRIORITY_GROUPS_NEED_POLICY)
        if config["priority_timeout"]:
            raise Refusal(ErrorCode.PINNED_TTL_NEEDS_POLICY)
        return
    if not groups:
        raise Refusal(ErrorCode.PRIORITY_POLICY_NEEDS_GROUP)
    if "" in groups:
        raise Refusal(ErrorCode.PRIORITY_GROUP_EMPTY)
    if not all(_GROUP.fullmatch(group) for group in groups):
        raise Refusal(ErrorCode.PRIORITY_GROUP_INVALID)


def refuse_beside(config: Config, others: Iterable[Config]) -> None:
    """On a work queue each message belongs to one consumer."""
    own = filters(config)
    for other in others:
        theirs = filters(other)
        if not own or not theirs:
            raise Refusal(ErrorCode.WORKQUEUE_MULTIPLE_UNFILTERED)
        if any(overlap(one, another) for one in own for another in theirs):
            raise Refusal(ErrorCode.WORKQUEUE_FILTER_NOT_UNIQUE)


_FIXED: Final = (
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


def updated(old: Config, new: Config, *, bound: bool) -> Config:
    """What a consumer becomes that was `old`; `new` is complete, `bound` that somebody listens on its deliver subject."""
    for member, text in _FIXED:
        if old[member] != new[member]:
            raise Refusal(ErrorCode.CONSUMER_CREATE_FAILED, text)
    if new["deliver_subject"] and not old["deliver_subject"]:
        raise Refusal(ErrorCode.CONSUMER_CREATE_FAILED, "can not update pull consumer to push based")
    if old["deliver_subject"] and not new["deliver_subject"]:
        raise Refusal(ErrorCode.CONSUMER_CREATE_FAILED, "can not update push consumer to pull based")
    if old["deliver_subject"] != new["deliver_subject"] and bound:
        raise Refusal(ErrorCode.CONSUMER_NAME_IN_USE)
    if old["max_waiting"] != new["max_waiting"]:
        raise Refusal(ErrorCode.CONSUMER_CREATE_FAILED, "max waiting can not be updated")
    # Only the request for a pause changes it.
    kept = new | {"pause_until": old["pause_until"]}
    return with_level(kept, level_of(kept))
