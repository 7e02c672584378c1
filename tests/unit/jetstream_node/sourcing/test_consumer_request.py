"""Consumer requests and configuration validation of mirrors and sources."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.jetstream_node.meta.state_machine import StreamAssignment
from natsfleet.jetstream_node.schema.config import StreamConfig
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.sourcing.consumer_request import build_consumer_request
from natsfleet.jetstream_node.streams.registry import Stream
from natsfleet.jetstream_node.streams.source_cycles import has_cycle
from natsfleet.jetstream_node.streams.sources import keep_encoding, list_sources
from natsfleet.jetstream_node.streams.validation import normalize_config, validate_update
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.go_json.decoding import from_json


def make_config(**overrides: Any) -> StreamConfig:
    return normalize_config(from_json({"name": "S", **overrides}, StreamConfig), limits=JetStreamLimits())


def make_request(last_seq: int = 0, *, supports_sourcing: bool = False, **overrides: Any) -> tuple[str, dict[str, Any]]:
    """Return the request subject and consumer configuration for the first source."""
    stream = Stream(StreamAssignment(account="A", group=1, config=make_config(**overrides), created=""))
    source = list_sources(stream.config)[0]
    built = build_consumer_request(
        stream,
        source,
        last_seq=last_seq,
        identity="",
        account="A",
        domain="",
        token="T",
        supports_sourcing=supports_sourcing,
    )
    return built.subject, json.loads(built.encode())["config"]


def test_mirror_resumes_after_last_sequence() -> None:
    subject, consumer = make_request(mirror={"name": "O", "opt_start_seq": 5})
    assert subject == "$JS.API.CONSUMER.CREATE.O.JS_MIRROR_T"
    assert (consumer["deliver_policy"], consumer["opt_start_seq"]) == ("by_start_sequence", 5)
    assert make_request(7, mirror={"name": "O", "opt_start_seq": 5})[1]["opt_start_seq"] == 8
    assert make_request(mirror={"name": "O"})[1]["deliver_policy"] == "all"


def test_source_filters_are_forwarded() -> None:
    subject, consumer = make_request(sources=[{"name": "O", "filter_subject": "a.*"}])
    assert (subject, consumer["filter_subject"]) == ("$JS.API.CONSUMER.CREATE.O.JS_SRC_T.a.*", "a.*")
    transforms = [{"src": "a", "dest": "b"}, {"src": "c", "dest": "d"}]
    assert make_request(sources=[{"name": "O", "subject_transforms": transforms}])[1]["filter_subjects"] == ["a", "c"]


def test_consumer_name_is_stable() -> None:
    built = [make_request(last_seq, supports_sourcing=True, mirror={"name": "O"}) for last_seq in (0, 7)]
    assert (
        built[0][0]
        == built[1][0]
        != make_request(supports_sourcing=True, mirror={"name": "O", "filter_subject": "a"})[0]
    )
    assert [consumer["sourcing"] for _, consumer in built] == [True, True]


def test_external_origin_uses_prefixes() -> None:
    external = {"api": "$JS.hub.API", "deliver": "from.hub"}
    subject, consumer = make_request(mirror={"name": "O", "external": external})
    assert (subject, consumer["deliver_subject"]) == ("$JS.hub.API.CONSUMER.CREATE.O.JS_MIRROR_T", "from.hub.M.T")


@pytest.mark.parametrize(
    ("overrides", "err_code"),
    [
        ({"mirror": {"name": "O"}, "subjects": ["a"]}, 10034),
        ({"mirror": {"name": "O"}, "sources": [{"name": "P"}]}, 10031),
        ({"mirror": {"name": "O"}, "first_seq": 3}, 10143),
        ({"mirror": {"name": "a.b"}}, 10142),
        ({"sources": [{"name": "O"}, {"name": "O"}]}, 10140),
        ({"sources": [{"name": "O", "filter_subject": "a", "subject_transforms": [{"src": "b"}]}]}, 10144),
        ({"sources": [{"name": "O", "subject_transforms": [{"src": "a.*"}, {"src": "a.b"}]}]}, 10147),
    ],
)
def test_invalid_sources_are_rejected(overrides: dict[str, Any], err_code: int) -> None:
    with pytest.raises(ApiError) as raised:
        make_config(**overrides)
    assert raised.value.err_code == err_code


def test_mirror_can_be_promoted_but_not_changed() -> None:
    mirror = make_config(mirror={"name": "O"})
    assert validate_update(mirror, make_config(subjects=["a"])).mirror is None
    with pytest.raises(ApiError, match="mirror configuration can not be updated"):
        validate_update(mirror, make_config(mirror={"name": "P"}))


def test_consumer_name_hashes_source_as_sent() -> None:
    """Durable consumers created by earlier builds have this name, which depends on key order and empty values."""
    source = {"filter_subject": "", "name": "O", "external": {"deliver": "", "api": "x"}}
    expected = short_hash(json.dumps(["", "A", "S", source], separators=(",", ":")))
    assert make_request(supports_sourcing=True, mirror=source)[1]["name"] == f"JS_MIRROR_{expected}"
    assert make_config(mirror=source) == make_config(mirror=dict(sorted(source.items())))


def test_update_keeps_the_stored_encoding_of_a_source() -> None:
    stored = make_config(sources=[{"name": "O", "external": {"api": "x"}}]).sources
    sent = make_config(sources=[{"external": {"deliver": "", "api": "x"}, "name": "O", "opt_start_seq": 0}]).sources
    assert keep_encoding(sent, stored) == stored != sent


@pytest.mark.parametrize(
    ("sources", "is_cycle"),
    [
        ({"A": ["B"], "B": ["C"], "C": ["A"]}, True),
        ({"A": ["B", "C"], "B": [], "C": ["B"]}, False),
        ({"A": ["B B.*"], "B": ["A A.*"]}, False),
        ({"A": ["B B.*", "C C.*"], "B": ["A A.*", "C C.*"], "C": ["A A.*", "B B.*"]}, False),
        ({"A": ["B A.*"], "B": ["A A.*"]}, True),
        ({"A": ["B"], "B": ["A A.*"]}, True),
        ({"A": ["B *.x"], "B": ["A C.>"]}, True),
        ({"A": ["B"], "B": ["C"], "C": ["B"]}, False),
    ],
)
def test_cycle_through_a_stream(sources: dict[str, list[str]], is_cycle: bool) -> None:
    """Each source is a name and an optional filter."""
    configs = {
        name: make_config(
            name=name,
            subjects=[f"{name}.*"],
            sources=[dict(zip(("name", "filter_subject"), each.split(), strict=False)) for each in listed],
        )
        for name, listed in sources.items()
    }
    assert has_cycle(configs["A"], configs.get) == is_cycle
