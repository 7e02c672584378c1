"""Stream configuration validation. `spec/jetstream` compares the error texts with nats-server."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.jetstream_node.schema.config import StreamConfig, encode_config
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.validation import check_subject_overlap, normalize_config, validate_update
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.wire.go_json.decoding import from_json

HOUR_NS = 3_600_000_000_000


def make_config(**overrides: Any) -> StreamConfig:
    return normalize_config(from_json({"name": "S", **overrides}, StreamConfig), limits=JetStreamLimits())


def test_defaults_are_applied() -> None:
    assert json.loads(bytes(encode_config(make_config()))) == {
        "name": "S",
        "subjects": ["S"],
        "retention": "limits",
        "max_consumers": -1,
        "max_msgs": -1,
        "max_bytes": -1,
        "max_age": 0,
        "max_msgs_per_subject": -1,
        "max_msg_size": -1,
        "discard": "old",
        "storage": "file",
        "num_replicas": 1,
        "duplicate_window": 120_000_000_000,
        "compression": "none",
        "allow_direct": False,
        "mirror_direct": False,
        "sealed": False,
        "deny_delete": False,
        "deny_purge": False,
        "allow_rollup_hdrs": False,
        "consumer_limits": {},
        "allow_msg_ttl": False,
        "metadata": {"_nats.req.level": "0"},
    }


def test_default_duplicate_window_is_capped() -> None:
    assert make_config(max_age=10**9).duplicate_window == 10**9
    tight = JetStreamLimits(duplicate_window_ns=5 * 10**9)
    assert normalize_config(from_json({"name": "S"}, StreamConfig), limits=tight).duplicate_window == 5 * 10**9


def test_delete_markers_enable_ttl_and_rollups() -> None:
    marked = make_config(subject_delete_marker_ttl=HOUR_NS)
    assert (marked.allow_msg_ttl, marked.allow_rollup_hdrs) == (True, True)
    assert marked.metadata == {"_nats.req.level": "1"}


def test_client_version_metadata_is_ignored() -> None:
    sent = {"_nats.ver": "x", "_nats.level": "9", "_nats.req.level": "7", "a": "b"}
    assert make_config(metadata=sent).metadata == {"_nats.req.level": "0", "a": "b"}


@pytest.mark.parametrize("subject", ["$JS.EVENT.>", "$JS.EVENT.ADVISORY.>", "$SYS.ACCOUNT.A.CONNECT"])
def test_event_subjects_are_allowed(subject: str) -> None:
    assert make_config(subjects=[subject]).subjects == [subject]


def test_overlapping_subjects_are_rejected() -> None:
    check_subject_overlap(make_config(subjects=["a.b"]), [make_config(subjects=["a.c"])])
    with pytest.raises(ApiError, match="subjects overlap with an existing stream"):
        check_subject_overlap(make_config(subjects=["a.*"]), [make_config(subjects=["a.c"])])


def test_sealing_makes_stream_immutable() -> None:
    sealed = validate_update(make_config(max_age=HOUR_NS), make_config(sealed=True, max_age=HOUR_NS))
    names = ("max_age", "discard", "deny_delete", "deny_purge")
    assert [getattr(sealed, name) for name in names] == [0, "new", True, True]


def test_schedules_enable_rollups_and_cannot_be_disabled() -> None:
    config = make_config(allow_msg_schedules=True, deny_purge=True)
    assert (config.allow_rollup_hdrs, config.deny_purge, config.metadata) == (True, False, {"_nats.req.level": "2"})
    with pytest.raises(ApiError, match="message schedules can not be disabled"):
        validate_update(config, make_config())
