"""No text of a configuration, a request or a subject ends a header or a protocol line, or puts a zero byte into one."""

from __future__ import annotations

import base64
import copy
import json

import msgspec.inspect
import pytest

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.shared.wire.jetstream_values import STAGED_KEY
from tests.kit.jetstream import JETSTREAM, JetStreamClient, header_block, jetstream_client
from tests.kit.leafnode_peer import leaf_peer
from tests.kit.mqtt import unique
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, start_server

BREAKS = ("\r", "\n", "\0", "\r\n")
FREE_TEXT = ("description", "metadata")
STREAMS = (
    {"subjects": ["in.*"], "subject_transform": {"src": "in.*", "dest": "in.x"}, "republish": {"dest": "out.>"}},
    {"sources": [{"name": "O", "external": {"api": "api"}, "subject_transforms": [{"src": "a.*", "dest": "b"}]}]},
    {"sources": [{"name": "O", "consumer": {"name": "C", "deliver_subject": "feed"}}]},
    {"mirror": {"name": "O", "external": {"api": "api"}, "subject_transforms": [{"src": "a.*", "dest": "b"}]}},
    {"mirror": {"name": "O", "consumer": {"name": "C", "deliver_subject": "feed"}}},
    {"sources": [{"name": "O"}]},
    {"mirror": {"name": "O"}},
)
CONSUMERS = (
    {"deliver_subject": "push"},
    {"ack_policy": "explicit", "priority_policy": "overflow", "priority_groups": ["g"]},
)
REQUESTS = {
    bodies.StreamNames: "STREAM.NAMES",
    bodies.StreamList: "STREAM.LIST",
    bodies.StreamInfoOptions: "STREAM.INFO.{}",
    bodies.Purge: "STREAM.PURGE.{}",
    bodies.GetMessage: "STREAM.MSG.GET.{}",
    bodies.Snapshot: "STREAM.SNAPSHOT.{}",
    bodies.CreateConsumer: "CONSUMER.CREATE.{}",
    bodies.Pause: "CONSUMER.PAUSE.{}.C",
    bodies.Unpin: "CONSUMER.UNPIN.{}.C",
    bodies.StepDown: "STREAM.LEADER.STEPDOWN.{}",
    bodies.RemovePeer: "STREAM.PEER.REMOVE.{}",
}


@pytest.fixture(scope="module")
def server():
    instance = start_server(ServerKind.NATSFLEET, config=JETSTREAM + '\nleafnodes { listen: "127.0.0.1:-1" }')
    yield instance
    instance.stop()


@pytest.fixture
async def js(server, login):
    return await JetStreamClient(await login(server, headers=True, no_responders=True)).open()


def list_text_fields(kind, path=()):
    """Yield the path of every string in a type. An item of a list has the index 0."""
    match kind:
        case msgspec.inspect.StructType():
            for field in kind.fields:
                if field.name != "given_keys":
                    yield from list_text_fields(field.type, (*path, field.name))
        case msgspec.inspect.UnionType():
            for member in kind.types:
                yield from list_text_fields(member, path)
        case msgspec.inspect.Metadata():
            yield from list_text_fields(kind.type, path)
        case msgspec.inspect.ListType() | msgspec.inspect.VarTupleType():
            yield from list_text_fields(kind.item_type, (*path, 0))
        case msgspec.inspect.DictType():
            yield (*path, "key")
        case msgspec.inspect.StrType():
            yield path


def with_value(document, path, value):
    if not path:
        return value
    key, *rest = path
    if key == 0:
        return [with_value(document[0] if document else None, rest, value)]
    document = copy.copy(document or {})
    document[key] = with_value(document.get(key), rest, value)
    return document


def generate_documents(kind, bases):
    """Yield each path with documents that have a break there, as plain text and in a mapping function."""
    for path in list_text_fields(msgspec.inspect.type_info(kind)):
        for base in [base for base in bases if path[0] in base] or bases[:1]:
            for mark in BREAKS:
                yield path, with_value(base, path, f"a{mark}Forged:1")
                if path[-1] == "dest":
                    yield path, with_value(base, path, "b.{{partition(3)}}" + mark + "Forged:1}}")


def assert_not_forged(message):
    lines = message.header.split(b"\r\n")
    assert not any(line.startswith(b"Forged") for line in lines), message.header
    for line in (message.subject.encode(), message.reply.encode(), *lines):
        assert not set(line) & set(b"\r\n\0"), line


async def test_stream_configurations_have_breaks_only_in_free_text(js):
    accepted = set()
    for base in STREAMS:
        await js.api("STREAM.CREATE.S", name="S", **base)
        await js.api("STREAM.DELETE.S")
    for path, config in generate_documents(StreamConfig, STREAMS):
        name = config.setdefault("name", "S")
        call = f"STREAM.CREATE.{name if name.isprintable() or chr(0) in name else 'S'}"
        if "error" not in await js.api_unchecked(call, **config):
            accepted.add(path[0])
            await js.api(call.replace("CREATE", "DELETE"))
    assert accepted == set(FREE_TEXT)


async def test_consumer_configurations_have_breaks_only_in_free_text(js):
    accepted, stream = set(), unique("S")
    await js.create_stream(stream)
    for config in CONSUMERS:
        await js.api(f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config)
    for path, config in generate_documents(ConsumerConfig, CONSUMERS):
        if "error" not in await js.api_unchecked(f"CONSUMER.CREATE.{stream}", stream_name=stream, config=config):
            accepted.add(path[0])
    assert accepted == set(FREE_TEXT)


async def test_responses_to_requests_with_breaks_are_well_formed(js):
    stream = unique("S")
    await js.create_stream(stream, allow_direct=True)
    await js.create_consumer(stream, "C", **CONSUMERS[1])
    await js.publish(f"{stream}.a")
    for kind, call in (*REQUESTS.items(), (bodies.GetMessage, "DIRECT.GET.{}")):
        for _, body in generate_documents(kind, [{}]):
            response = await js.request(f"$JS.API.{call.format(stream)}", json.dumps(body).encode())
            assert_not_forged(response)
            assert kind is not bodies.Snapshot or "error" in response.json()
    for field in ("batch", "expires", "no_wait", "group", "id", "priority"):
        for mark in BREAKS:
            body = json.dumps({field: f"a{mark}Forged:1"}).encode()
            status = await js.request(f"$JS.API.CONSUMER.MSG.NEXT.{stream}.C", body)
            assert status.header.startswith(b"NATS/1.0 400 ")
            assert_not_forged(status)


async def test_zero_byte_of_a_subject_is_escaped_in_headers(js):
    origin, copies = unique("O"), unique("C")
    await js.create_stream(origin, allow_direct=True)
    await js.create_stream(copies, sources=[{"name": origin}])
    await js.publish(f"{origin}.a\0b")
    found = await js.request(f"$JS.API.DIRECT.GET.{origin}", b'{"seq":1}')
    assert f"\r\nNats-Subject: {origin}.a%00b\r\n".encode() in found.header
    await js.wait_for_messages(copies, 1)
    copied = (await js.api(f"STREAM.MSG.GET.{copies}", seq=1))["message"]
    assert copied["subject"] == f"{origin}.a\0b"
    assert f" {origin}.a%00b ".encode() in base64.b64decode(copied["hdrs"])


async def test_restored_transform_with_line_breaks_works_and_forges_nothing(js):
    """A staged stream keeps the configuration that an earlier release has accepted."""
    origin, copies = unique("O"), unique("C")
    transform = {"src": f"{origin}.*", "dest": "copies.{{wildcard(1)}}\r\nForged:1\r\nRest:}}"}
    config = {"name": copies, "sources": [{"name": origin, "subject_transforms": [transform]}]}
    await js.create_stream(origin)
    await js.publish(f"{origin}.a")
    await js.api(f"STREAM.CREATE.{copies}", **config, metadata={STAGED_KEY: "backup"})
    await js.api(f"STREAM.UPDATE.{copies}", **config)
    await js.wait_for_messages(copies, 1)
    copied = (await js.api(f"STREAM.MSG.GET.{copies}", seq=1))["message"]
    assert copied["subject"] == "copies.a"
    _, source, *rest = base64.b64decode(copied["hdrs"]).split(b"\r\n")
    assert (b"%0D%0AForged:1%0D%0A" in source, rest) == (True, [b"", b""])


@pytest.mark.parametrize(
    "frame",
    [
        b"PUB a\rb 0\r\n\r\n",
        b"PUB a b\rc 0\r\n\r\n",
        b"HPUB a\rb 12 12\r\n" + header_block() + b"\r\n",
        b"SUB a q\rb 1\r\n",
    ],
)
async def test_carriage_return_in_a_protocol_line_closes_the_connection(server, frame):
    """The parsers of client libraries and of nats-server's routes take it for a separator."""
    async with jetstream_client(server) as observer, raw_client(server) as client:
        await observer.client.subscribe("*", sid="all")
        await client.connect(headers=True)
        await client.send(frame)
        await client.expect_closed()
        await observer.client.ping_pong()


@pytest.mark.parametrize(
    ("arguments", "subject", "reply"),
    [
        (b"linked.a\rb", "linked.a%0Db", ""),
        (b"linked.a in\rbox", "linked.a", "in%0Dbox"),
        (b"linked.a $JS.ACK.S.C.1.1.1.1.0@stored\rb", "stored%0Db", "$JS.ACK.S.C.1.1.1.1.0"),
    ],
    ids=["subject", "reply", "stored_subject"],
)
async def test_carriage_return_from_a_link_is_escaped(server, login, arguments, subject, reply):
    subscriber = await login(server)
    await subscriber.subscribe("linked.*")
    async with leaf_peer(server) as peer:
        await peer.join()
        await peer.send(b"LMSG " + arguments + b" 2\r\nhi\r\n")
        message = await subscriber.expect_message()
    assert (message.subject, message.reply, message.payload) == (subject, reply, b"hi")
