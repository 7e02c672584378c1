"""RPCs and meta entries keep the JSON that earlier builds send and store."""

from __future__ import annotations

import json

import msgspec
import pytest

from natsfleet.jetstream_node.rpc.messages import (
    ConsumerConfigs,
    RpcRequest,
    decode_call,
    decode_peer_call,
    decode_responses,
)
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, StreamConsumerLimits
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.go_json.fields import JsonObject
from tests.kit.json_values import as_json

STREAM = {"account": "A", "name": "S"}
NODE = {"number": 1, "life": 2, "start": 3, "name": "n1", "tags": ["a"], "memory_bytes": 4, "file_bytes": 5}
CONFIG = to_json(StreamConfig(name="S"))
ENTRIES = [
    {"create": {"account": "A", "config": CONFIG, "created": "t", "peers": [1], "birth": [[1, 2]], "filling": 0}},
    {"update": {"account": "A", "config": CONFIG}},
    {"update": {"account": "A", "config": CONFIG, "peers": [2], "begun": "t"}},
    {"settled": STREAM | {"order": 7}},
    {"filled": STREAM},
    {"delete": STREAM},
    {"node": NODE},
    {"remove_node": {"number": 1}},
    {"nothing": {}},
    {"nothing": {"epoch": 1}},
    {"nothing": {"store_format": 2}},
]
CALLS = [
    {"describe": {"now": "t", "versions": False}},
    {"usage": {}},
    {"term": {}},
    {"consumers": {}},
    {"consumers": {"exceeding": {"max_ack_pending": 5}}},
    {"restore": {}},
    {"order": {"set_state": {"name": "C", "state": {"pending": {}}}}},
    {"order": {"create_consumer": {"name": "C", "config": to_json(ConsumerConfig()), "created": "t"}}},
    *({"commit": entry} for entry in ENTRIES),
]


@pytest.mark.parametrize("call", CALLS)
def test_call_round_trip(call: JsonObject) -> None:
    assert to_json(decode_call(call)) == call


@pytest.mark.parametrize(
    "target", [{"group": 0, "do": CALLS[0]}, {"groups": [1], "do": CALLS[1]}, {"left": 1, "hosts": [2]}]
)
def test_request_round_trip(target: JsonObject) -> None:
    request = target | {"at": 0, "from": 1, "meta_id": 0}
    assert to_json(msgspec.convert(request, RpcRequest)) == request


@pytest.mark.parametrize("text", [b'{"by":1}', b'{"done":{},"by":1}', b'{"refused":[503,10008,"x"],"by":1}'])
def test_response_round_trip(text: bytes) -> None:
    assert as_json(list(decode_responses([text]))) == [json.loads(text)]


@pytest.mark.parametrize(
    "entry", [{"settled": STREAM | {"order": 7}}, {"nothing": {}}, {"nothing": {"store_format": 2}}]
)
def test_entries_that_peers_propose_are_accepted(entry: JsonObject) -> None:
    assert decode_peer_call({"commit": entry}) == decode_call({"commit": entry})


@pytest.mark.parametrize(
    "entry",
    [
        {"update": {"account": "A", "config": CONFIG | {"num_replicas": 1 << 62}}},
        {"node": NODE | {"number": 1 << 64}},
        {"nothing": {"epoch": 1}},
        {"nothing": {"store_format": 99}},
    ],
)
def test_peer_cannot_propose_an_entry_that_needs_validation(entry: JsonObject) -> None:
    with pytest.raises(ApiError, match="a peer may not propose"):
        decode_peer_call({"commit": entry})


def test_malformed_consumer_configuration_is_an_api_error() -> None:
    with pytest.raises(ApiError, match="malformed consumer"):
        ConsumerConfigs({"C": {"max_ack_pending": "many"}}).find_exceeding(StreamConsumerLimits(max_ack_pending=5))


def test_consumers_above_a_limit_are_found_in_the_full_response_of_an_earlier_release() -> None:
    configs = {
        "pending": ConsumerConfig(max_ack_pending=6),
        "within": ConsumerConfig(max_ack_pending=5, inactive_threshold=9),
        "idle": ConsumerConfig(inactive_threshold=10),
    }
    response = ConsumerConfigs({name: msgspec.structs.asdict(config) for name, config in configs.items()})
    assert response.find_exceeding(StreamConsumerLimits(inactive_threshold=9, max_ack_pending=5)) == ["idle", "pending"]


def test_unknown_call_is_rejected() -> None:
    with pytest.raises(ApiError, match="unknown RPC"):
        decode_call({"other": {}})
