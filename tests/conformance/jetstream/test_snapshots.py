"""The stream snapshot and restore protocol: chunks, flow control and the archive format."""

from __future__ import annotations

import json
import random
from typing import Any, NamedTuple

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.eventually import consistently
from tests.kit.jetstream import JETSTREAM, JetStreamClient, jetstream_client
from tests.kit.raw_client import Message, RawClient
from tests.kit.s2 import StreamReader, encode_uncompressed
from tests.kit.servers import ServerKind, running_server

CHUNK_BYTES = 1024
MAGIC = b"NATSARC1"


@pytest.fixture
async def subscriber(shared_server: StartServer, login: Dial) -> RawClient:
    """A client subscribed to snapshot and restore completion advisories."""
    client: RawClient = await login(shared_server(JETSTREAM), headers=True)
    await client.subscribe("$JS.EVENT.ADVISORY.STREAM.SNAPSHOT_COMPLETE.>")
    await client.subscribe("$JS.EVENT.ADVISORY.STREAM.RESTORE_COMPLETE.>", sid="2")
    await client.ping_pong()
    return client


async def wait_for_advisory(subscriber: RawClient, kind: str, stream: str) -> dict[str, Any]:
    """Return the next advisory of type `kind` for `stream`."""
    while True:
        advisory: dict[str, Any] = (await subscriber.expect_message()).json()
        if (advisory["type"], advisory["stream"]) == (f"io.nats.jetstream.advisory.v1.{kind}", stream):
            return advisory


class Backup(NamedTuple):
    """A snapshot's API response, its chunks and the header of its final message."""

    response: dict[str, Any]
    chunks: list[Message]
    end: bytes

    @property
    def archive(self) -> bytes:
        return b"".join(chunk.payload for chunk in self.chunks)


async def take_snapshot(js: JetStreamClient, stream: str, *, acks: bool = True, **options: Any) -> Backup:
    """Request a snapshot and read all its chunks. The API response may arrive after the first ones."""
    await js.client.subscribe(f"backup.{stream}", sid=stream)
    body = json.dumps({"deliver_subject": f"backup.{stream}", **options}).encode()
    reply = await js.send(f"$JS.API.STREAM.SNAPSHOT.{stream}", body)
    response: dict[str, Any] = {}
    chunks: list[Message] = []
    end: Message | None = None
    while end is None or not response:
        message = await js.client.expect_message(within_s=20)
        if message.subject == reply:
            response = message.json()
            assert "error" not in response
        elif not message.payload:
            end = message
        else:
            chunks.append(message)
            if message.reply and acks:
                await js.client.send(b"PUB %s 0\r\n\r\n" % message.reply.encode())
    return Backup(response, chunks, end.header)


class Entry(NamedTuple):
    """An archive entry."""

    name: str
    seq: int
    header: bytes
    payload: bytes


def parse_archive(archive: bytes) -> list[Entry]:
    plain = StreamReader().read(archive)
    assert plain.startswith(MAGIC)
    offset, parsed = len(MAGIC), []

    def read_uvarint() -> int:
        nonlocal offset
        value = shift = 0
        while True:
            offset += 1
            value |= (plain[offset - 1] & 0x7F) << shift
            shift += 7
            if plain[offset - 1] < 0x80:
                return value

    while offset < len(plain):
        name_bytes, _, seq, header_bytes, payload_bytes = (read_uvarint() for _ in range(5))
        name, offset = plain[offset : offset + name_bytes].decode(), offset + name_bytes
        header, offset = plain[offset : offset + header_bytes], offset + header_bytes
        payload, offset = plain[offset : offset + payload_bytes], offset + payload_bytes
        parsed.append(Entry(name, seq, header, payload))
    return parsed


async def restore(js: JetStreamClient, archive: bytes, snapshot: Backup, **changes: Any) -> dict[str, Any]:
    """Upload `archive` and return the stream create response."""
    config = snapshot.response["config"] | changes
    started = await js.api(f"STREAM.RESTORE.{config['name']}", config=config, state=snapshot.response["state"])
    deliver_subject = started["deliver_subject"]
    for start in range(0, len(archive), CHUNK_BYTES):
        assert (await js.request(deliver_subject, archive[start : start + CHUNK_BYTES])).payload == b""
    response: dict[str, Any] = (await js.request(deliver_subject)).json()
    assert response["type"] == "io.nats.jetstream.api.v1.stream_create_response"
    return response


def is_valid_byte_count(reported_bytes: int, sent_bytes: int, server_kind: ServerKind) -> bool:
    """Return whether a restore advisory reports the number of bytes sent.

    nats-server counts concurrently with the restore, so its total may miss the last chunks.
    """
    return reported_bytes == sent_bytes or (server_kind is ServerKind.NATS_SERVER and 0 <= reported_bytes < sent_bytes)


async def test_snapshot_is_chunked(js: JetStreamClient) -> None:
    await js.create_stream("LONG")
    await js.publish("LONG.a", random.randbytes(3 * CHUNK_BYTES))
    long = await take_snapshot(js, "LONG", chunk_size=CHUNK_BYTES)
    assert (long.response["config"]["name"], long.response["state"]["messages"]) == ("LONG", 1)
    *full, last = long.chunks
    assert len(full) >= 3
    for number, chunk in enumerate(full, start=1):
        assert len(chunk.payload) == CHUNK_BYTES
        tokens = chunk.reply.split(".")
        assert tokens[:4] + tokens[5:] == ["$JS", "SNAPSHOT", "ACK", "LONG", str(CHUNK_BYTES), str(number)]
    assert (last.reply, long.end) == ("", b"NATS/1.0 204\r\n\r\n")
    await js.create_stream("SHORT")
    short = await take_snapshot(js, "SHORT")
    assert ([chunk.reply for chunk in short.chunks], short.end) == ([""], b"")


async def test_snapshot_waits_for_subscriber(js: JetStreamClient) -> None:
    await js.create_stream("EARLY")
    await js.publish("EARLY.a")
    await js.client.subscribe("late.*", sid="any")
    await js.api("STREAM.SNAPSHOT.EARLY", deliver_subject="late.here")

    async def receives_nothing() -> bool:
        await js.client.ping_pong()
        return True

    await consistently(receives_nothing, for_s=0.5)
    await js.client.send(b"SUB late.here late\r\n")
    sids = {(await js.client.expect_message()).sid for _ in range(4)}
    assert sids == {"late", "any"}


async def test_unacked_snapshot_times_out(js: JetStreamClient, subscriber: RawClient) -> None:
    await js.create_stream("DEAF")
    await js.publish("DEAF.a", random.randbytes(8 * CHUNK_BYTES))
    ended = await take_snapshot(js, "DEAF", acks=False, chunk_size=CHUNK_BYTES, window_size=2 * CHUNK_BYTES)
    assert (len(ended.chunks), ended.end) == (2, b"NATS/1.0 408 No Flow Response\r\n\r\n")
    assert (await wait_for_advisory(subscriber, "snapshot_complete", "DEAF"))["error"] == "no flow response"


async def test_archive_layout_and_restore(js: JetStreamClient) -> None:
    await js.create_stream("WHOLE")
    await js.publish("WHOLE.a", b"one", "A: b")
    await js.publish("WHOLE.b", b"two")
    await js.create_consumer("WHOLE", "C")
    snapshot = await take_snapshot(js, "WHOLE")
    state, consumer, *messages, end = parse_archive(snapshot.archive)
    assert (state.name, json.loads(state.payload)["consumer_count"]) == ("state.json", 1)
    assert (consumer.name, json.loads(consumer.payload)["config"]["durable_name"]) == ("consumers/C", "C")
    assert messages == [Entry("WHOLE.a", 1, b"NATS/1.0\r\nA: b\r\n\r\n", b"one"), Entry("WHOLE.b", 2, b"", b"two")]
    assert end == Entry("", 0, b"", b"")

    assert await js.expect_api_error(
        "STREAM.RESTORE.WHOLE", 10130, config=snapshot.response["config"], state=snapshot.response["state"]
    )
    assert await js.expect_api_error("STREAM.RESTORE.OTHER", 10003) == "bad request"
    await js.api("STREAM.DELETE.WHOLE")
    created = await restore(js, snapshot.archive, snapshot, description="again", placement={"tags": ["ssd"]})
    assert (created["config"]["description"], created["config"]["placement"]) == ("again", {"tags": ["ssd"]})
    assert (await js.publish("WHOLE.c"))["seq"] == 3


async def test_truncated_archive_is_rejected(
    js: JetStreamClient, subscriber: RawClient, server_kind: ServerKind
) -> None:
    await js.create_stream("TORN")
    await js.publish("TORN.a", random.randbytes(3 * CHUNK_BYTES))
    snapshot = await take_snapshot(js, "TORN")
    await js.api("STREAM.DELETE.TORN")
    error = (await restore(js, snapshot.archive[: 2 * CHUNK_BYTES], snapshot))["error"]
    assert (error["code"], error["err_code"]) == (500, 10062)
    assert error["description"].startswith("restore failed: ")
    ended = await wait_for_advisory(subscriber, "restore_complete", "TORN")
    assert is_valid_byte_count(ended["bytes"], 2 * CHUNK_BYTES, server_kind)


async def test_corrupt_tar_archive_is_rejected(js: JetStreamClient) -> None:
    await js.create_stream("OLD")
    snapshot = await take_snapshot(js, "OLD")
    await js.api("STREAM.DELETE.OLD")
    assert (await restore(js, encode_uncompressed(b"meta.inf" + bytes(1024)), snapshot))["error"]["err_code"] == 10062


async def test_restore_applies_changed_config(js: JetStreamClient) -> None:
    await js.create_stream("CHANGED")
    for _ in range(5):
        await js.publish("CHANGED.a")
    for name in "CD":
        await js.create_consumer("CHANGED", name)
    snapshot = await take_snapshot(js, "CHANGED")
    created = await restore(js, snapshot.archive, snapshot, name="SMALL", subjects=[], storage="memory", max_msgs=2)
    assert [created["state"][key] for key in ("first_seq", "last_seq", "consumer_count")] == [4, 5, 2]
    assert "_nats.level" in created["config"]["metadata"]
    conflicts = {"retention": "workqueue", "first_seq": 3, "consumer_limits": {"max_ack_pending": 1}}
    for name, value in conflicts.items():
        response = await restore(js, snapshot.archive, snapshot, name=name, subjects=[], **{name: value})
        assert response["error"]["err_code"] == 10062, name


async def test_restored_empty_backup_keeps_its_first_sequence(js: JetStreamClient) -> None:
    """`nats backup edit --renumber` writes this state when it has removed every message."""
    await js.create_stream("EMPTIED")
    snapshot = await take_snapshot(js, "EMPTIED")
    await js.api("STREAM.DELETE.EMPTIED")
    plain = StreamReader().read(snapshot.archive)
    assert plain.count(b'"first_seq":0') > 0
    snapshot.response["state"]["first_seq"] = 1
    await restore(js, encode_uncompressed(plain.replace(b'"first_seq":0', b'"first_seq":1', 1)), snapshot)
    state = (await js.api("STREAM.INFO.EMPTIED"))["state"]
    assert (state["first_seq"], state["last_seq"]) == (1, 0)
    assert (await js.publish("EMPTIED.a"))["seq"] == 1


async def test_restore_rechecks_subjects_and_limits_after_upload() -> None:
    account = "accounts { A { jetstream { max_streams: 2, max_file: 3000 }, users: [{user: a, password: a}] } }"
    async with (
        running_server(ServerKind.NATSFLEET, config=JETSTREAM + account) as server,
        jetstream_client(server, "a") as js,
    ):
        await js.create_stream("S")
        await js.publish("S.a", bytes(2000))
        snapshot = await take_snapshot(js, "S")
        for call, config, err_code in (
            ("UPDATE.S", {"name": "S", "subjects": ["COPY"]}, 10065),
            ("UPDATE.S", {"name": "S"}, 10047),
            ("CREATE.T", {"name": "T"}, 10027),
        ):
            await js.api("STREAM.UPDATE.S", name="S")
            upload = (await js.api("STREAM.RESTORE.COPY", config={}))["deliver_subject"]
            await js.api(f"STREAM.{call}", **config)
            await js.request(upload, snapshot.archive)
            assert (await js.request(upload)).json()["error"]["err_code"] == err_code
            await js.expect_api_error("STREAM.INFO.COPY", 10059)
