"""JetStream API requests, and the entries, calls and files of JetStream nodes."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import ExitStack, closing, suppress
from datetime import datetime
from functools import partial
from typing import Any, Final

import msgspec

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.read_scope import ReadScope
from natsfleet.jetstream_node.api.handlers.request import parse_client, parse_requester_account
from natsfleet.jetstream_node.backup.consumers import CreateStep, PositionStep
from natsfleet.jetstream_node.consumers import validation as consumers
from natsfleet.jetstream_node.consumers.metadata import parse_target
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.announcement import Announcement, decode_announcement
from natsfleet.jetstream_node.meta.state_machine import AssignmentChange, MetaStateMachine, StreamAssignment
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig, encode_config
from natsfleet.jetstream_node.schema.decoding import decode, decode_optional, is_empty
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.node_file import parse_node_file
from natsfleet.jetstream_node.streams import validation as streams
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.shared.config.options.accounts import AccountJetStream
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.wire.copy_requests import parse_identity
from natsfleet.shared.wire.go_json.decoding import from_json
from natsfleet.shared.wire.go_json.encoding import to_json
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.untrusted_json import decode_json, parse_json
from tests.fuzz.keys import encode
from tests.fuzz.runner import Parser
from tests.fuzz.stream_worker import LocalStreams
from tests.kit.config_tables import SPEC_DIR

TIME: Final = "2026-01-02T03:04:05.678+01:00"
LIMITS: Final = JetStreamLimits()
STREAM: Final = streams.normalize_config(
    StreamConfig(name="ORIGIN", subjects=["origin.>"], storage="memory"), limits=LIMITS
)
SOURCE: Final = {
    "name": "ORIGIN",
    "opt_start_time": TIME,
    "subject_transforms": [{"src": "origin.*", "dest": "b.{{wildcard(1)}}"}],
}
STREAMS: Final = (
    {
        "subjects": ["a.*", "b.>"],
        "max_msgs": 9,
        "max_bytes": 9999,
        "max_age": 10**12,
        "max_msg_size": 99,
        "first_seq": 5,
    },
    {
        "subjects": ["a.*"],
        "subject_transform": {"src": "a.*", "dest": "t.$1"},
        "republish": {"src": "t.*", "dest": "r.{{split(1,-)}}"},
    },
    {"mirror": SOURCE, "mirror_direct": True, "placement": {"cluster": "C", "tags": ["a"]}, "compression": "s2"},
    {
        "sources": [
            SOURCE,
            {
                "name": "B",
                "filter_subject": "b.>",
                "opt_start_seq": 2,
                "external": {"api": "$JS.d.API", "deliver": "d"},
            },
        ]
    },
    {"sources": [{"name": "B", "consumer": {"name": "C", "deliver_subject": "d"}}], "duplicate_window": 10**9},
    {"allow_msg_ttl": True, "subject_delete_marker_ttl": 10**9, "allow_msg_schedules": True, "allow_atomic": True},
    {
        "consumer_limits": {"inactive_threshold": 10**9, "max_ack_pending": 5},
        "metadata": {"a": "b"},
        "description": "d",
    },
    {
        "discard": "new",
        "discard_new_per_subject": True,
        "max_msgs_per_subject": 1,
        "max_consumers": 1,
        "pedantic": False,
    },
)
CONSUMERS: Final = (
    {"ack_policy": "explicit", "ack_wait": 10**9, "max_deliver": 5, "backoff": [10**9, 10**10], "sample_freq": "50%"},
    {
        "deliver_policy": "by_start_time",
        "opt_start_time": TIME,
        "pause_until": TIME,
        "filter_subjects": ["origin.a", "origin.b.*"],
    },
    {
        "deliver_policy": "by_start_sequence",
        "opt_start_seq": 2,
        "max_batch": 5,
        "max_expires": 10**9,
        "max_bytes": 9,
        "max_waiting": 1,
    },
    {"deliver_subject": "d", "deliver_group": "g", "idle_heartbeat": 10**9, "flow_control": True, "rate_limit_bps": 8},
    {
        "priority_policy": "pinned_client",
        "priority_groups": ["g"],
        "priority_timeout": 10**9,
        "inactive_threshold": 10**12,
    },
    {
        "ack_policy": "explicit",
        "max_ack_pending": 5,
        "metadata": {"natsfleet.dead_letter.stream": "D", "natsfleet.dead_letter.on": "terminated"},
    },
)
STORE_REQUESTS: Final = (
    (bodies.StreamInfoOptions, {"offset": 1, "deleted_details": True, "subjects_filter": "origin.*"}),
    (bodies.GetMessage, {"seq": 1, "next_by_subj": "origin.>", "no_hdr": True}),
    (bodies.GetMessage, {"start_time": TIME, "last_by_subj": "", "multi_last": ["a"], "up_to_time": TIME, "batch": 0}),
    (bodies.Purge, {"seq": 0, "filter": "origin.*", "keep": 1}),
    (bodies.DeleteMessage, {"seq": 1, "no_erase": True}),
)
OTHER_REQUESTS: Final = (
    (bodies.StreamNames, {"offset": 1, "subject": "origin.*"}),
    (
        bodies.Snapshot,
        {"deliver_subject": "d", "no_consumers": True, "chunk_size": 1024, "window_size": 8, "jsck": True},
    ),
    (bodies.Restore, {"config": {"name": "S", "mirror": SOURCE}, "state": {"first_seq": 1}}),
    (bodies.ConsumerList, {"offset": 1}),
    (bodies.Pause, {"pause_until": TIME}),
    (bodies.Unpin, {"group": "g"}),
    (bodies.Reset, {"seq": 1}),
    (bodies.StepDown, {"placement": {"cluster": "C", "tags": ["a"], "preferred": "n"}}),
    (bodies.RemoveServer, {"peer": "n", "peer_id": "i"}),
    (bodies.MoveStream, {"server": "n", "cluster": "C", "domain": "d", "tags": ["a"]}),
    (bodies.MetaRescue, {"quorum_needed": 1}),
)
KINDS: Final = {kind.__name__.encode(): kind for kind, _ in (*STORE_REQUESTS, *OTHER_REQUESTS)}
NODE: Final = entries.NodeRecord(
    node_id=2, storage_epoch=1, incarnation=1, name="n", tags=("a",), memory_bytes=1, file_bytes=1
)
ENTRIES: Final = (
    entries.PutNode(NODE),
    entries.CreateStream("A", STREAM, TIME, (1, 2), ((1, 1), (2, 1))),
    entries.UpdateStream("A", STREAM, (2, 3), TIME),
    entries.CreateStream("A", from_json({"name": "M", "mirror": SOURCE, "num_replicas": 3}, StreamConfig), TIME),
    entries.Barrier(epoch=1, store_format=3),
    entries.CompleteMove("A", "ORIGIN", 3),
    entries.CompleteRestore("A", "ORIGIN"),
    entries.RemoveNode(2),
    entries.DeleteStream("A", "ORIGIN"),
)
HEADERS: Final = (
    b'NATS/1.0\r\nNats-Request-Info: {"acc":"A"}\r\nNats-Stream-Identity: abc \r\n\r\n',
    b'NATS/1.0\r\nNatsfleet-Requester: {"acc":"A","id":5,"user":"u"}\r\nNatsfleet-Reader: +a.> -a.b | +>\r\n\r\n',
)


def recorded_requests(prefix: bytes) -> list[bytes]:
    """Return the bodies in `spec/jetstream` whose subject has this prefix."""
    lines = (SPEC_DIR.parent / "jetstream" / "requests.txt").read_bytes().splitlines()
    return [line[line.index(b"{") :] for line in lines if line.startswith(b"$JS.API." + prefix) and b"{" in line]


def build_account() -> Account:
    account = Account("A", 1, is_system=False, limits=AccountJetStream())
    account.add(Stream(StreamAssignment(account="A", group=1, config=STREAM, created=TIME)))
    return account


def validate_stream(body: bytes) -> StreamConfig:
    account, request = build_account(), decode(body, bodies.StreamConfigRequest, strict=len(body) % 2 == 0)
    streams.check_creatable(request)
    config = streams.normalize_config(request.to_config(), limits=LIMITS, pedantic=request.pedantic, account=account)
    streams.check_subject_overlap(config, account.overlap_candidates(config))
    return streams.validate_update(config, config)


def validate_consumer(body: bytes) -> ConsumerConfig:
    request = decode(body, bodies.CreateConsumer, strict=len(body) % 2 == 0)
    parse_target(request.config, origin=STREAM.name)
    config = consumers.normalize_config(request.config, stream=STREAM, limits=LIMITS, pedantic=request.pedantic)
    return consumers.validate_update(config, config, bound=False)


def check_response(config: JsonObject) -> None:
    """Clients must be able to parse the times in a configuration. Python has no year 0, so use another leap year."""
    for text in re.findall(rb'"(?:opt_start_time|pause_until)":"([^"]+)"', encode_json(config | {"metadata": {}})):
        datetime.fromisoformat(re.sub("^0000", "2000", text.decode()))


def decode_request(data: bytes) -> object:
    """Decode a body that follows the name of its type."""
    name, _, body = data.partition(b" ")
    is_empty(body)
    return decode_optional(body, KINDS[name], strict=len(body) % 2 == 0) if name in KINDS else None


def use_request(request: object) -> None:
    encode_json(to_json(request))
    if isinstance(request, bodies.StreamNames):
        build_account().stream_names(request.subject)


def build_machine() -> MetaStateMachine:
    machine = MetaStateMachine()
    for index, entry in enumerate(ENTRIES[:5], start=1):
        machine.apply(index, entry)
    return machine


def commit(entry: entries.MetaEntry) -> None:
    """Apply an entry as every node does after it has crossed the log, and restart from a snapshot."""
    machine, registry = build_machine(), Registry({1: Account("A", 1, is_system=False, limits=AccountJetStream())})
    registry.add_missing(machine.assignments.values())
    change = machine.apply(100, entries.decode_entry(json.loads(msgspec.json.encode(to_json(entry)))))
    registry.apply(change or AssignmentChange(None, None))
    restore(machine.snapshot().encode())


def restore(snapshot: bytes) -> MetaStateMachine:
    machine = MetaStateMachine()
    machine.restore(snapshot.decode())
    return machine


def parse_rpc(data: bytes) -> object:
    return messages.decode_call(decode_json(data, messages.RpcRequest).call)


def use_rpc(call: object) -> None:
    if isinstance(call, messages.Commit):
        commit(call.entry)
    msgspec.json.encode(to_json(call))


def parse_headers(headers: bytes) -> object:
    parse_requester_account(headers).encode()
    parse_identity(headers)
    ReadScope(headers).check_lookup("a.c")
    return parse_client(headers, account="A")


def build_parsers(stack: ExitStack) -> Iterator[Parser[Any]]:
    store = stack.enter_context(closing(LocalStreams("streams")))
    origin = stack.enter_context(closing(LocalStreams("origin")))
    origin.replace_stream(STREAM)

    def create_stream(config: StreamConfig) -> None:
        commit(entries.CreateStream("A", config, TIME))
        check_response(json.loads(bytes(encode_config(config, versions=True))))
        store.replace_stream(config)
        store.call(queries.InfoRequest())

    def create_consumer(config: ConsumerConfig) -> None:
        check_response(json.loads(bytes(encode_config(config, versions=True))))
        origin.call(CreateStep("C", config, TIME).to_command())
        origin.call(commands.DeleteConsumer("C"))

    def call_store(body: Any) -> None:
        with suppress(ApiError):  # The client gets the store's refusal.
            origin.call(body.to_call())

    api = partial(Parser, errors=(ApiError,))
    configs = [encode({"name": "S", "storage": "memory", **fields}) for fields in STREAMS]
    yield api(
        name="stream_config",
        seeds=configs * 12 + recorded_requests(b"STREAM.CREATE"),
        parse=validate_stream,
        use=create_stream,
        weight=8,
    )
    configs = [encode({"stream_name": "ORIGIN", "config": {"durable_name": "C", **fields}}) for fields in CONSUMERS]
    yield api(
        name="consumer_config",
        seeds=configs * 12 + recorded_requests(b"CONSUMER.CREATE"),
        parse=validate_consumer,
        use=create_consumer,
        weight=6,
    )
    for name, requests, use in (
        ("store_request", STORE_REQUESTS, call_store),
        ("api_request", OTHER_REQUESTS, use_request),
    ):
        seeds = [b"%b %b" % (kind.__name__.encode(), encode(body)) for kind, body in requests]
        yield api(name=name, seeds=seeds, parse=decode_request, use=use, weight=2)
    yield api(name="request_headers", seeds=HEADERS, parse=parse_headers, use=msgspec.json.encode)
    yield from _node_parsers()


def _node_parsers() -> Iterator[Parser[Any]]:
    calls = (
        *map(messages.Commit, ENTRIES[4:6]),
        messages.GetInfo(TIME, True),
        messages.GetUsage(),
        messages.RestoreConsumer(CreateStep("C", ConsumerConfig(durable_name="C"), TIME)),
        messages.RestoreConsumer(PositionStep("C", {"delivered": {"stream_seq": 1}})),
    )
    requests = [messages.RpcRequest(group=0, meta_index=1, call=to_json(call), sender=1, meta_id=1) for call in calls]
    yield Parser(
        name="rpc_request",
        seeds=[encode(to_json(request)) for request in requests],
        parse=parse_rpc,
        errors=(ValueError, ApiError),
        use=use_rpc,
    )
    yield Parser(
        name="meta_entry",
        seeds=[encode(to_json(entry)) for entry in ENTRIES],
        parse=lambda data: entries.decode_entry(parse_json(data)),
        errors=(ValueError,),
        use=commit,
        weight=3,
    )
    responses = [b'{"by":1,"done":{"bytes":1,"consumers":2}}', b'{"by":1,"refused":[500,10049,"text"]}']
    yield Parser(
        name="rpc_response",
        seeds=responses,
        parse=lambda data: decode_json(data, messages.RpcResponse),
        errors=(ValueError,),
    )
    yield Parser(
        name="meta_snapshot",
        seeds=[build_machine().snapshot().encode()],
        parse=restore,
        errors=(ValueError,),
        use=lambda machine: restore(machine.snapshot().encode()),
        gate_cases=200,
    )
    announcement = Announcement(
        node_id=1,
        storage_epoch=1,
        incarnation=1,
        name="n",
        server_id="N",
        cluster="C",
        domain="",
        memory_bytes=1,
        file_bytes=1,
        tags=("a",),
        members={1: "C"},
    )
    yield Parser(name="announcement", seeds=[announcement.encode()], parse=decode_announcement, use=Announcement.encode)
    yield Parser(
        name="node_file",
        seeds=[b'{"number":1,"follows":2,"heard":true,"meta_id":3,"has_data":true,"format":1,"guest_of":"C"}'],
        parse=lambda data: parse_node_file(data.decode()),
        errors=(ValueError,),
    )
