"""Valid messages for the subjects on which ordinary traffic shows no example, and the streams that they refer to."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from functools import cache
from typing import Final

import msgspec

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.backup.consumers import CreateStep, PositionStep
from natsfleet.jetstream_node.meta import entries
from natsfleet.jetstream_node.meta.announcement import Announcement
from natsfleet.jetstream_node.rpc import messages as rpc
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.shared.backup.archive import END, MAGIC, encode_entry
from natsfleet.shared.engine.operations import META
from natsfleet.shared.wire import internal_subjects
from natsfleet.shared.wire.go_json.encoding import to_json
from tests.fuzz.live.connection import Message
from tests.fuzz.live.setups import CLUSTER, Json, Setup
from tests.kit.warm_starts import REPOSITORY

SECOND_NS: Final = 10**9
NOW: Final = "2026-01-01T00:00:00Z"
_FEATURES: Final = ("allow_direct", "allow_msg_ttl", "allow_rollup_hdrs", "allow_atomic", "allow_batched")

STREAMS: Final[dict[str, Json]] = {
    "S": {"subjects": ["s.>"], "max_msgs": 200, "allow_msg_schedules": True, **dict.fromkeys(_FEATURES, True)},
    "CNT": {"subjects": ["cnt.>"], "allow_msg_counter": True, "storage": "memory"},
    "WQ": {"subjects": ["wq.>"], "retention": "workqueue", "republish": {"src": "wq.>", "dest": "deliver.wq.>"}},
    "DEAD": {"max_msgs": 100},
    "MIR": {"mirror": {"name": "S"}, "max_msgs": 100, "storage": "memory"},
    "SRC": {"sources": [{"name": "S", "subject_transforms": [{"src": "s.*", "dest": "t.$1"}]}], "max_msgs": 100},
    "STAGED": {"metadata": {"natsfleet.migrating": "{}"}},
}
_EXPLICIT: Final[Json] = {"ack_policy": "explicit", "ack_wait": SECOND_NS}
CONSUMERS: Final[dict[str, Json]] = {
    "C": {**_EXPLICIT, "max_deliver": 2, "sample_freq": "100%", "metadata": {"natsfleet.dead_letter.stream": "DEAD"}},
    "P": {
        **_EXPLICIT,
        "deliver_subject": "deliver.p",
        "max_deliver": 2,
        "flow_control": True,
        "idle_heartbeat": SECOND_NS,
    },
    "O": {**_EXPLICIT, "priority_policy": "pinned_client", "priority_groups": ["g"]},
}
ACKS: Final = (b"", b"+ACK", b"-NAK", b'-NAK {"delay":1000}', b"-NAK 1s", b"+WPI", b"+TERM why", b'+NXT {"batch":1}')

_POSITION: Final = {"consumer_seq": 1, "stream_seq": 1}
CONSUMER_STATE: Final[Json] = {
    "delivered": {"consumer_seq": 2, "stream_seq": 2},
    "ack_floor": _POSITION,
    "pending": {"2": {"Sequence": 2, "Timestamp": 1}},
    "redelivered": {"2": 1},
}
ENTRIES: Final = encode_entry("r.a", b"one", seq=1, time_ns=1) + encode_entry(
    "r.b", b"two", seq=2, time_ns=2, headers=b"NATS/1.0\r\nNats-TTL: 1h\r\n\r\n"
)
ARCHIVE_FILES: Final[dict[str, Json]] = {
    "state.json": {"messages": 2, "first_seq": 1, "last_seq": 2},
    "consumers/C": {"config": {"durable_name": "C", "ack_policy": "explicit"}, "state": CONSUMER_STATE},
}


@dataclass(frozen=True, slots=True)
class Sample:
    """A valid message. `schema` is the type into which the server decodes the object `at` that path."""

    message: Message
    schema: type | None = None
    at: tuple[str, ...] = ()


def sample(subject: str, body: object = b"", schema: type | None = None, **headers: str) -> Sample:
    lines = "".join(f"Nats-{name.replace('_', '-')}: {value}\r\n" for name, value in headers.items())
    payload = body if isinstance(body, bytes) else json.dumps(body).encode()
    return Sample(Message(subject.encode(), payload, f"NATS/1.0\r\n{lines}\r\n".encode() if lines else b""), schema)


def archive(files: dict[str, bytes], messages: bytes) -> bytes:
    return MAGIC + b"".join(encode_entry(name, content) for name, content in files.items()) + messages + END


@cache
def specified_requests() -> list[Sample]:
    """Return the requests with which the API is compared with that of nats-server."""
    samples = []
    for line in (REPOSITORY / "spec/jetstream/requests.txt").read_text().splitlines():
        if line and not line.startswith("#"):
            subject, _, rest = line.removeprefix("~ ").partition(" ")
            headers, _, body = rest.rpartition("␍")
            block = f"NATS/1.0\r\n{headers.strip().replace('; ', chr(13) + chr(10))}\r\n\r\n" if headers else ""
            samples.append(Sample(Message(subject.encode(), body.strip().encode(), block.encode())))
    return samples


def api_requests() -> Iterator[Sample]:
    api = "$JS.API"
    for name, config in STREAMS.items():
        yield sample(f"{api}.STREAM.UPDATE.{name}", {"name": name, **config}, bodies.StreamConfigRequest)
        yield sample(f"{api}.STREAM.INFO.{name}", {"subjects_filter": ">"}, bodies.StreamInfoOptions)
    for config in ({}, STREAMS["MIR"], STREAMS["SRC"], {"sources": [{"name": "S", "external": {"api": "ext.API"}}]}):
        yield sample(f"{api}.STREAM.CREATE.NEW", {"name": "NEW", **config}, bodies.StreamConfigRequest)
        yield sample(f"{api}.STREAM.DELETE.NEW")
    for name, config in CONSUMERS.items():
        for consumer in (name, "NEW"):
            body = {"stream_name": "S", "config": {"durable_name": consumer, **config}}
            yield sample(f"{api}.CONSUMER.CREATE.S.{consumer}", body, bodies.CreateConsumer)
        yield sample(f"{api}.CONSUMER.CREATE.S", {"stream_name": "S", "config": config}, bodies.CreateConsumer)
        yield sample(f"{api}.CONSUMER.INFO.S.{name}")
        yield sample(f"{api}.CONSUMER.DELETE.S.NEW")
    yield sample(f"{api}.CONSUMER.PAUSE.S.O", {"pause_until": NOW}, bodies.Pause)
    yield sample(f"{api}.CONSUMER.UNPIN.S.O", {"group": "g"}, bodies.Unpin)
    yield sample(f"{api}.CONSUMER.RESET.S.C", {"seq": 1}, bodies.Reset)
    yield sample(f"{api}.CONSUMER.LIST.S", {"offset": 0}, bodies.ConsumerList)
    yield sample(f"{api}.STREAM.LIST", {"subject": "s.a"}, bodies.StreamList)
    yield sample(f"{api}.STREAM.PURGE.S", {"filter": "s.b", "keep": 1}, bodies.Purge)
    yield sample(f"{api}.STREAM.MSG.DELETE.S", {"seq": 2}, bodies.DeleteMessage)
    yield sample(f"{api}.STREAM.MSG.GET.S", {"next_by_subj": "s.*", "seq": 1}, bodies.GetMessage)
    yield sample(f"{api}.STREAM.SNAPSHOT.S", {"deliver_subject": "deliver.backup", "chunk_size": 1024}, bodies.Snapshot)
    yield sample(f"{api}.STREAM.RESTORE.R", {"config": {"name": "R"}, "state": {"last_seq": 2}}, bodies.Restore)
    yield sample(f"{api}.STREAM.LEADER.STEPDOWN.WQ", {"placement": {"preferred": "nobody"}}, bodies.StepDown)
    yield sample(f"{api}.STREAM.PEER.REMOVE.WQ", {"peer": "nobody"}, bodies.RemovePeer)
    batch = msgspec.msgpack.encode({"entries": ENTRIES, "remove": [(1, 1)], "consumers": {}})
    yield sample(
        f"{api}.STREAM.IMPORT.STAGED", msgspec.msgpack.encode({"offset": 0, "total": len(batch), "data": batch})
    )


def stream_messages() -> Iterator[Sample]:
    """Yield what the engine handles without the control plane: publishes, pulls, direct gets and traced requests."""
    yield sample("s.a", b"x", Msg_Id="1", Expected_Stream="S", Expected_Last_Subject_Sequence="0", TTL="1s")
    yield sample("s.b", b"x", Rollup="sub")
    yield sample("s.c", b"x" * 2000)
    yield sample("s.a", b"x", Batch_Id="b", Batch_Sequence="1", Batch_Commit="1")
    yield sample("s.a", b"x", Batch_Id="c", Batch_Sequence="1")
    yield Sample(Message(b"s.a", b"x", reply=b"_INBOX.batch.10.ok.1.0.$FI"))
    yield sample("s.t", b"x", Schedule="@every 1s", Schedule_Target="s.u", Schedule_TTL="1s", Schedule_Source="s.a")
    yield sample("s.t", b"x", Schedule="0 */5 1-3 * * mon", Schedule_Target="s.u", Schedule_Time_Zone="Europe/Paris")
    yield sample("cnt.a", Incr="+5", Counter_Sources='{"S":{"cnt.a":"1"}}')
    for subject in ("s.a", "wq.a", "help.a", "$JS.API.INFO"):
        yield sample(subject, Trace_Dest="trace", Trace_Only="false", Trace_Hop="1", Trace_Origin_Account="APP")
        yield sample(subject, Request_Info='{"acc":"APP","rtt":1,"id":1,"user":"u","server":"s","cluster":"C"}')
    pull = {
        "batch": 2,
        "expires": SECOND_NS // 5,
        "max_bytes": 9999,
        "no_wait": False,
        "idle_heartbeat": SECOND_NS // 10,
    }
    yield sample("$JS.API.CONSUMER.MSG.NEXT.S.C", pull)
    yield sample("$JS.API.CONSUMER.MSG.NEXT.S.O", {**pull, "group": "g", "id": "", "min_pending": 0, "priority": 0})
    yield sample("$JS.API.DIRECT.GET.S", {"seq": 1, "batch": 3, "next_by_subj": "s.*"}, bodies.GetMessage)
    yield sample("$JS.API.DIRECT.GET.S", {"multi_last": ["s.>"], "up_to_time": NOW}, bodies.GetMessage)
    yield sample("$JS.API.DIRECT.GET.S.s.a")
    yield sample(
        "$JS.EVENT.ADVISORY.CONSUMER.DELETED.$MQTT_msgs.c", {"stream": "$MQTT_msgs", "consumer": "c", "domain": ""}
    )


def system_messages(setup: Setup) -> Iterator[Sample]:
    limited, spare = setup.account("LIMITED"), setup.account("SPARE")
    server = {"id": "FAKE", "name": "fake", "cluster": CLUSTER, "seq": 1, "time": NOW}
    counts = {"acc": limited, "conns": 1, "leafnodes": 0}
    yield sample("$SYS.SERVER.FAKE.STATSZ", {"server": server, "statsz": {"connections": 1}})
    yield sample("$SYS.SERVER.FAKE.SHUTDOWN", server)
    yield sample(f"$SYS.SERVER.ACCOUNT.{limited}.CONNS", {"server": server, **counts})
    yield sample("$SYS._INBOX.x.1", server)
    yield sample("$SYS._INBOX.x.2", {"server": server, "data": {"account_statz": [counts]}})
    yield sample("$SYS.REQ.ACCOUNT.NSUBS", {"acc": setup.account("APP"), "subject": "s.*", "queue": "cQ=="})
    yield sample("$SYS.DEBUG.SUBSCRIBERS", b"s.a workers", Request_Info=json.dumps({"acc": setup.account("APP")}))
    half = {"status": 200, "responder": {"acc": "EXPORTER", "rtt": 1}, "service": 1, "total": 2}
    yield sample("$SYS.LATENCY.M2.x", {"account": setup.account("EXPORTER"), "req_id": "_R_.a.b", "m2": half})
    yield sample("$SYS.REQ.SERVER.X.MAINTENANCE", {"action": "balance"})
    yield sample("$SYS.REQ.SERVER.X.KICK", {"cid": 100_000})
    yield sample("$SYS.REQ.SERVER.X.PROFILEZ", {"name": "cpu", "duration": 1000, "debug": 0})
    yield sample("$SYS.REQ.SERVER.X.WHYPERMISSION", {"user": "APP", "subject": "s.a", "op": "sub", "queue": "q"})
    yield sample(
        "$SYS.REQ.SERVER.X.WHYDELIVERY", {"account": setup.account("APP"), "subject": "help.a", "arrived": False}
    )
    yield sample("$JS.API.SERVER.REMOVE", {"peer": "nobody"}, bodies.RemoveServer)
    yield sample("$JS.API.SERVER.EVACUATE", {"peer_id": "nobody"}, bodies.RemoveServer)
    yield sample("$JS.API.META.LEADER.STEPDOWN", {"placement": {"preferred": "nobody"}}, bodies.StepDown)
    yield sample("$JS.API.META.RESCUE", {"quorum_needed": 0}, bodies.MetaRescue)
    yield sample(f"$JS.API.ACCOUNT.PURGE.{spare}")
    yield sample(f"$JS.API.ACCOUNT.STREAM.MOVE.{setup.account('APP')}.WQ", {"server": "nobody"}, bodies.MoveStream)
    yield sample(internal_subjects.ACCOUNTS_SYNC, [spare])
    yield sample(internal_subjects.ACCOUNT_LOOKUP, spare.encode())
    yield sample(internal_subjects.account_updates("router"), {spare: ""})


def rpc_responses() -> Iterator[Message]:
    info = {"config": {"name": "DEAD"}, "created": NOW, "state": {"messages": 1, "bytes": 1, "consumer_count": 0}}
    results = ({"index": 1}, {"term": 1}, {"bytes": 1, "consumers": 1}, {"configs": {"C": {}}}, info, {"5": info}, {})
    for result in results:
        yield sample("", {"by": 77, "done": result}).message
    yield sample("", {"by": 77, "refused": [503, 10008, "unavailable"]}).message


def cluster_messages(setup: Setup, announcement: Json, group: int) -> Iterator[Sample]:
    """Yield the messages of a third node, given a real one's `announcement` and a Raft group of the fuzzed account."""
    subjects, app = internal_subjects.ClusterSubjects(cluster=CLUSTER, domain=""), setup.account("APP")
    node = announcement["number"]
    stranger = announcement | {"number": 77, "name": "stranger", "server_id": "FAKE", "leaves": True}
    yield sample(internal_subjects.HELLO, stranger, Announcement)
    yield sample(internal_subjects.HELLO, stranger | {"leaves": False}, Announcement)
    yield sample(subjects.domain_hello, stranger | {"cluster": "other"}, Announcement)
    report = {"type": "report", "node": 77, "incarnation": 1, "seq": 1, "meta_index": 1, "sizes": {str(group): 10}}
    yield sample(subjects.usage, report)
    envelope = {"at": 1, "from": 77, "meta_id": announcement["meta_id"]}
    config = StreamConfig(name="NEW", subjects=["new"], num_replicas=1)
    calls = {
        group: [
            rpc.GetInfo(NOW, versions=True),
            rpc.GetUsage(),
            rpc.GetTerm(),
            rpc.GetConsumers(),
            rpc.RestoreConsumer(CreateStep("R", ConsumerConfig(durable_name="R"), NOW)),
            rpc.RestoreConsumer(PositionStep("C", CONSUMER_STATE)),
        ],
        META: [
            rpc.Commit(entries.CreateStream(app, config, NOW, (node,), ((node, announcement["life"]),))),
            rpc.Commit(entries.UpdateStream(app, config)),
            rpc.Commit(entries.DeleteStream(app, "NEW")),
            rpc.Commit(entries.CompleteMove(app, "NEW", 1)),
        ],
    }
    for number, group_calls in calls.items():
        for call in group_calls:
            valid = sample(subjects.rpc, envelope | {"group": number, "do": to_json(call)}, rpc.RpcRequest)
            yield valid
            if isinstance(call, rpc.Commit | rpc.RestoreConsumer):
                inner = call.entry if isinstance(call, rpc.Commit) else call.step
                yield Sample(
                    valid.message, type(inner), ("do", call.__struct_config__.tag, inner.__struct_config__.tag)
                )
    for fields in (
        {"groups": [group], "do": to_json(rpc.GetInfo(NOW, versions=False))},
        {"groups": [], "do": to_json(rpc.GetUsage()), "totals_of": app},
        {"left": group + 1000, "hosts": [node]},
    ):
        yield sample(subjects.rpc, envelope | fields, rpc.RpcRequest)
    load = json.dumps(envelope | {"group": group, "do": to_json(rpc.LoadMessages())}).encode()
    yield sample(subjects.rpc, load + b"\n" + ENTRIES)
