"""A snapshot is its stream at one position, whatever happens while it is read, and a reader cannot keep much for long."""

import io
import json
import random
from contextlib import asynccontextmanager

import msgspec
import pytest

from natsfleet.shared.backup.requests import Piece
from tests.conformance.jetstream.test_snapshots import parse_archive
from tests.kit.dead_letters import TARGET_KEY, create_streams, read_stream, respond
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import jetstream_client
from tests.simulator.machines import MACHINES
from tests.simulator.scenarios import simulated, simulated_cluster

KEYS, VALUE_BYTES = 14, 100_000
"""The server reads a mebibyte ahead, so the last of these are read after the first chunk."""
SECOND_NS = 10**9
SNAPSHOT_FAILED = 10064


class Snapshot:
    """The reader acknowledges no chunk until `finish`."""

    def __init__(self, js):
        self._js, self._archive = js, io.BytesIO()

    async def begin(self, stream, **options):
        await self._js.client.subscribe("archive", sid="archive")
        request = {"deliver_subject": "archive", "chunk_size": 1 << 16, "window_size": 1 << 16} | options
        self.response = await self._js.api(f"STREAM.SNAPSHOT.{stream}", **request)
        self._chunk = await self._js.client.expect_message()
        return self

    async def finish(self, *, unacknowledged=0):
        """Return the status at the end. The chunk with the number `unacknowledged` counts as lost."""
        while self._chunk.payload:
            self._archive.write(self._chunk.payload)
            if self._chunk.reply and not self._chunk.reply.endswith(f".{unacknowledged}"):
                await self._js.client.send(b"PUB %s 0\r\n\r\n" % self._chunk.reply.encode())
            self._chunk = await self._js.client.expect_message(within_s=10)
        return self._chunk.header.decode().partition("\r")[0].removeprefix("NATS/1.0 ") or "204"

    @property
    def entries(self):
        return parse_archive(self._archive.getvalue())

    @property
    def messages(self):
        return {entry.name: entry.payload for entry in self.entries if entry.seq}

    async def restore(self):
        config, state = self.response["config"], self.response["state"]
        await self._js.api(f"STREAM.DELETE.{config['name']}")
        subject = (await self._js.api(f"STREAM.RESTORE.{config['name']}", config=config, state=state))[
            "deliver_subject"
        ]
        self._archive.seek(0)
        while chunk := self._archive.read(1 << 19):
            await self._js.request(subject, chunk)
        assert "error" not in (await self._js.request(subject)).json()


@asynccontextmanager
async def one_node():
    """Yield the node that `fill` uses, a client, and a snapshot that has a connection of its own."""
    async with simulated_cluster(tags={"n1": "n1"}) as cluster, cluster.client() as js, cluster.client() as reader:
        yield cluster.servers["n1"], js, Snapshot(reader)


async def fill(js, **config):
    await js.create_stream_when_ready("S", placement={"tags": ["n1"]}, **config)
    values = {f"S.{key}": random.randbytes(VALUE_BYTES) for key in range(KEYS)}
    for subject, value in values.items():
        assert "seq" in await js.publish(subject, value)
    return values


async def export(js, view, **fields):
    """Return the data of a response to `STREAM.EXPORT`, or its error."""
    response = await js.request("$JS.API.STREAM.EXPORT.S", json.dumps({"view": view, **fields}).encode())
    if response.payload.startswith(b"{"):
        return response.json()["error"]
    return msgspec.msgpack.decode(response.payload, type=Piece).data


async def capture(js):
    return json.loads(await export(js, "capture"))["capture"]


async def overwrite(js):
    for key in range(KEYS):
        assert "seq" in await js.publish(f"S.{key}", b"new")


async def purge(js):
    await js.api("STREAM.PURGE.S")


async def expire(js):
    await js.wait_for_messages("S", 0)


@pytest.mark.parametrize(
    ("change", "config"),
    [
        (overwrite, {"max_msgs_per_subject": 1}),
        (overwrite, {"max_msgs_per_subject": 1, "storage": "memory"}),
        (purge, {}),
        (purge, {"storage": "memory"}),
        (expire, {"max_age": 3 * SECOND_NS, "compression": "s2"}),
    ],
)
@simulated
async def test_snapshot_has_the_messages_that_are_removed_meanwhile(change, config):
    async with one_node() as (_, js, snapshot):
        values = await fill(js, **config)
        await snapshot.begin("S")
        await change(js)
        assert await snapshot.finish() == "204"
        assert snapshot.messages == values


@simulated
async def test_snapshot_of_a_work_queue_has_its_consumer_at_the_same_position():
    async with one_node() as (_, js, snapshot):
        values = await fill(js, retention="workqueue")
        await js.create_consumer("S", "C")
        await snapshot.begin("S")
        for _ in values:
            await js.pull("S", "C", 1)
            await js.ack(await js.next_delivery())
        assert await snapshot.finish() == "204"
        await snapshot.restore()
        assert (await js.api("CONSUMER.INFO.S.C"))["num_pending"] == KEYS


@simulated
async def test_snapshot_has_the_schedule_that_fires_meanwhile():
    async with one_node() as (_, js, snapshot):
        await fill(js, allow_msg_schedules=True)
        await js.publish("S.timer", b"due", "Nats-Schedule: @at 2030-01-01T00:00:04Z", "Nats-Schedule-Target: S.fired")
        await snapshot.begin("S")
        await eventually(lambda: js.try_api("STREAM.MSG.GET.S", last_by_subj="S.fired"))
        assert await snapshot.finish() == "204"
        assert snapshot.messages.keys() & {"S.timer", "S.fired"} == {"S.timer"}
        await snapshot.restore()
        await eventually(lambda: js.try_api("STREAM.MSG.GET.S", last_by_subj="S.fired"))


@simulated
async def test_restored_snapshot_knows_the_ids_of_removed_messages_until_their_window_ends():
    async with one_node() as (_, js, snapshot):
        await js.create_stream_when_ready("S", duplicate_window=10 * SECOND_NS, placement={"tags": ["n1"]})
        await js.publish("S.a", b"", "Nats-Msg-Id: removed")
        await pace(5, why="the IDs differ in age")
        await js.publish("S.a", b"", "Nats-Msg-Id: kept")
        await js.api("STREAM.PURGE.S", seq=2)
        assert await (await snapshot.begin("S")).finish() == "204"
        await snapshot.restore()
        assert await js.publish("S.a", b"", "Nats-Msg-Id: removed") == {"stream": "S", "seq": 1, "duplicate": True}
        await pace(6, why="the window of the older ID ends")
        assert await js.publish("S.a", b"", "Nats-Msg-Id: removed") == {"stream": "S", "seq": 3}
        assert (await js.publish("S.a", b"", "Nats-Msg-Id: kept"))["duplicate"]


@pytest.mark.parametrize(("pause_s", "firings"), [(0, 0), (25, 1)], ids=["none missed", "two missed"])
@simulated
async def test_restored_schedule_without_a_copy_fires_once_if_it_has_missed_occurrences(pause_s, firings):
    async with one_node() as (_, js, snapshot):
        await js.create_stream_when_ready("S", allow_msg_schedules=True)
        await js.publish("S.timer", b"due", "Nats-Schedule: @every 10s", "Nats-Schedule-Target: S.fired")
        await js.wait_for_messages("S", 2)
        await js.api("STREAM.PURGE.S", filter="S.fired")
        assert await (await snapshot.begin("S")).finish() == "204"
        await pace(pause_s, why="the backup ages")
        await snapshot.restore()
        await pace(2, why="an overdue schedule fires")
        assert (await js.state("S"))["messages"] == 1 + firings


@simulated
async def test_restored_snapshot_sends_its_waiting_dead_letters():
    """The first has outlived its message, and the third its consumer."""
    async with simulated_cluster() as cluster, cluster.client("n1") as js, cluster.client("n2") as reader:
        await cluster.wait_for_all_peers()
        await create_streams(js, retention="limits", num_replicas=3)
        await js.create_consumer("JOBS", "GONE", filter_subject="JOBS.b", metadata={TARGET_KEY: "DEAD"})
        await js.api("STREAM.DELETE.DEAD")
        for subject, payload in (("JOBS.a", b"first"), ("JOBS.a", b"second"), ("JOBS.b", b"third")):
            await js.publish(subject, payload)
        await respond(js, b"+TERM why", b"+TERM", b"+ACK")
        await js.pull("JOBS", "GONE", 1)
        await js.ack(await js.next_delivery(), b"+TERM")
        await js.api("CONSUMER.DELETE.JOBS.GONE")
        await js.api("STREAM.PURGE.JOBS", seq=2)
        snapshot = await Snapshot(reader).begin("JOBS")
        assert await snapshot.finish() == "204"
        await snapshot.restore()
        await js.create_stream("DEAD")
        await js.wait_for_messages("DEAD", 3)
        letters = await read_stream(js, "DEAD")
        assert [letter.payload for letter in letters] == [b"first", b"second", b"third"]
        assert b"Dead-Letter-Detail: why" in letters[0].header
        assert (await js.api("CONSUMER.INFO.JOBS.C"))["num_ack_pending"] == 0


@pytest.mark.parametrize("storage", ["file", "memory"])
@simulated
async def test_secure_delete_of_an_unread_message_succeeds_and_ends_the_snapshot(storage):
    async with one_node() as (node, js, snapshot):
        values = await fill(js, storage=storage)
        await snapshot.begin("S")
        assert (await js.api("STREAM.MSG.DELETE.S", seq=KEYS))["success"]
        secret = values[f"S.{KEYS - 1}"][:64]
        assert not [path for path in node.directory.rglob("*.blk") if secret in path.read_bytes()]
        assert await snapshot.finish() == "500 snapshot failed: a message was securely deleted before it was read"


@simulated
async def test_snapshot_with_a_lost_chunk_does_not_succeed():
    async with one_node() as (_, js, snapshot):
        await fill(js)
        await snapshot.begin("S", window_size=8 << 20)
        assert await snapshot.finish(unacknowledged=2) == "408 No Flow Response"


@simulated
async def test_abandoned_capture_frees_its_blocks_after_a_minute():
    async with one_node() as (node, js, _):
        await fill(js)
        number = await capture(js)
        await purge(js)
        for _ in range(2):
            await pace(50, why="a read within a minute keeps the capture")
            assert len(await export(js, "captured_messages", capture=number, last=1)) > VALUE_BYTES
        await eventually(lambda: not list(node.directory.rglob("*.blk")), within_s=65, poll_s=1)
        assert (await export(js, "captured_messages", capture=number))["err_code"] == SNAPSHOT_FAILED


@simulated
async def test_capture_gives_up_removed_messages_on_a_full_disk():
    async with one_node() as (node, js, _):
        await fill(js)
        number = await capture(js)
        MACHINES.fill_disk(node.machine.number, 4 << 20)
        await eventually(lambda: is_refused(js))
        assert len(await export(js, "captured_messages", capture=number, last=1)) > VALUE_BYTES
        await purge(js)
        await eventually(lambda: not list(node.directory.rglob("*.blk")))
        assert "needs the space" in (await export(js, "captured_messages", capture=number))["description"]


async def is_refused(js):
    return "error" in await js.publish("S.more")


@simulated
async def test_next_leader_does_not_serve_the_capture_of_another():
    async with simulated_cluster() as cluster, jetstream_client(cluster.servers["n1"]) as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        await js.publish("S.a")
        await cluster.transfer_leadership("S", to="n2", via="n1")
        number = await capture(js)
        await cluster.transfer_leadership("S", to="n3", via="n1")
        for view in ("captured_messages", "captured_sequences"):
            assert (await export(js, view, capture=number))["err_code"] == SNAPSHOT_FAILED
