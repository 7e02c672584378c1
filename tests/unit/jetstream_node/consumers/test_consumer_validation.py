"""Consumer configuration validation. `spec/jetstream` compares the error texts with nats-server."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.jetstream_node.consumers.sourcing import adapt_config
from natsfleet.jetstream_node.consumers.validation import normalize_config, validate_update
from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, encode_config
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.wire.go_json.decoding import from_json

SECOND_NS = 1_000_000_000


def make_config(*, stream: dict[str, Any] | None = None, **overrides: Any) -> ConsumerConfig:
    parent = from_json({"name": "S", "subjects": ["s.>"], **(stream or {})}, StreamConfig)
    return normalize_config(from_json(overrides, ConsumerConfig), stream=parent, limits=JetStreamLimits())


def test_defaults_are_applied() -> None:
    assert json.loads(bytes(encode_config(make_config(durable_name="D", name="D", ack_policy="explicit")))) == {
        "durable_name": "D",
        "name": "D",
        "deliver_policy": "all",
        "ack_policy": "explicit",
        "ack_wait": 30 * SECOND_NS,
        "max_deliver": -1,
        "replay_policy": "instant",
        "max_waiting": 512,
        "max_ack_pending": 1000,
        "num_replicas": 0,
        "metadata": {"_nats.req.level": "0"},
    }


def test_ephemeral_consumer_gets_inactive_threshold() -> None:
    assert make_config(name="N").inactive_threshold == 5 * SECOND_NS
    assert make_config(name="N", inactive_threshold=9).inactive_threshold == 9


def test_ack_wait_is_first_backoff_value() -> None:
    waits = [2 * SECOND_NS, 3 * SECOND_NS]
    assert make_config(ack_policy="explicit", ack_wait=5, backoff=waits).ack_wait == 2 * SECOND_NS


def test_stream_limits_are_defaults_and_maximums() -> None:
    stream = {"consumer_limits": {"max_ack_pending": 5, "inactive_threshold": 10 * SECOND_NS}}
    result = make_config(stream=stream, ack_policy="explicit", durable_name="D")
    assert (result.max_ack_pending, result.inactive_threshold) == (5, 10 * SECOND_NS)
    with pytest.raises(ApiError, match="max ack pending exceeds system limit of 5"):
        make_config(stream=stream, ack_policy="explicit", max_ack_pending=6)
    with pytest.raises(ApiError, match="inactive threshold exceeds system limit of 10s"):
        make_config(stream=stream, inactive_threshold=11 * SECOND_NS)


def test_sourcing_consumer_depends_on_retention() -> None:
    requested = from_json(
        {"name": "C", "direct": True, "sourcing": True, "deliver_subject": "d", "max_deliver": 1}, ConsumerConfig
    )
    configs = [from_json({"name": "S", "retention": kind}, StreamConfig) for kind in ("limits", "workqueue")]
    log, queue = (Stream(StreamAssignment(account="A", group=1, config=config, created="")) for config in configs)
    assert adapt_config(requested, stream=log, token="T").name == "C-T"
    adapted = adapt_config(requested, stream=queue, token="T")
    result = normalize_config(adapted, stream=queue.config, limits=JetStreamLimits())
    assert json.loads(bytes(encode_config(result))) == {
        "durable_name": "C",
        "name": "C",
        "deliver_policy": "all",
        "ack_policy": "flow_control",
        "max_deliver": -1,
        "replay_policy": "instant",
        "max_ack_pending": 1000,
        "flow_control": True,
        "deliver_subject": "d",
        "idle_heartbeat": SECOND_NS,
        "num_replicas": 0,
        "sourcing": True,
        "metadata": {"_nats.req.level": "4"},
    }


def test_deliver_subject_changes_only_when_unbound() -> None:
    old, new = make_config(deliver_subject="a"), make_config(deliver_subject="b")
    assert validate_update(old, new, bound=False).deliver_subject == "b"
    with pytest.raises(ApiError) as raised:
        validate_update(old, new, bound=True)
    assert raised.value.err_code == 10013


def test_server_limits_lower_defaults_but_never_raise_them() -> None:
    config, limits = ConsumerConfig(ack_policy="all"), JetStreamLimits(max_ack_pending=5000, max_request_batch=7)
    result = normalize_config(config, stream=StreamConfig(), limits=limits)
    assert (result.max_ack_pending, result.max_batch) == (1000, 7)
    with pytest.raises(ApiError, match="pedantic mode: max_request_batch"):
        normalize_config(config, stream=StreamConfig(), limits=limits, pedantic=True)


def test_interest_stream_needs_matching_replicas() -> None:
    with pytest.raises(ApiError, match="replicas must match"):
        make_config(stream={"retention": "interest", "num_replicas": 3}, num_replicas=1)


def test_start_time_in_another_zone_is_no_update() -> None:
    old, new = (
        make_config(deliver_policy="by_start_time", opt_start_time=time)
        for time in ("2020-01-01T00:00:00Z", "2020-01-01T01:00:00+01:00")
    )
    assert validate_update(old, new, bound=False) == old
