"""Streams, consumers, key-value buckets and object stores through the official Python client, on both servers."""

from __future__ import annotations

import asyncio

import nats.errors
import pytest
from nats.js.api import AckPolicy, ConsumerConfig, KeyValueConfig, ObjectStoreConfig, RetentionPolicy, StreamConfig
from nats.js.errors import APIError, KeyNotFoundError, KeyWrongLastSequenceError, NotFoundError

from tests.conftest import StartServer
from tests.interop.test_nats_py import connected, in_asyncio
from tests.kit.jetstream import JETSTREAM
from tests.kit.servers import Server

CHUNKS = 5
OBJECT = bytes(range(256)) * 512 * CHUNKS


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server(JETSTREAM)


@in_asyncio
async def test_pull_consumer_fetch_and_ack(server: Server) -> None:
    async with connected(server) as client:
        context = client.jetstream()
        await context.add_stream(name="PY_FETCHED", subjects=["py.fetched.*"])
        for number in range(10):
            ack = await context.publish("py.fetched.a", str(number).encode())
            assert (ack.stream, ack.seq) == ("PY_FETCHED", number + 1)
        consumer = await context.pull_subscribe("py.fetched.a", durable="worker")
        messages = await consumer.fetch(10)
        assert [message.data for message in messages] == [str(number).encode() for number in range(10)]
        for message in messages[:-1]:
            await message.ack_sync(timeout=5)
        await messages[-1].nak()
        redelivered = (await consumer.fetch(1))[0]
        assert (redelivered.metadata.sequence.stream, redelivered.metadata.num_delivered) == (10, 2)
        await redelivered.ack_sync(timeout=5)
        with pytest.raises(nats.errors.TimeoutError):
            await consumer.fetch(1, timeout=0.2)
        info = await consumer.consumer_info()
        assert (info.num_pending, info.num_ack_pending, info.ack_floor.stream_seq) == (0, 0, 10)  # type: ignore[union-attr]


@in_asyncio
async def test_push_consumer_delivers_in_order(server: Server) -> None:
    async with connected(server) as client:
        context = client.jetstream()
        await context.add_stream(name="PY_PUSHED", subjects=["py.pushed"])
        for number in range(200):
            await context.publish("py.pushed", str(number).encode())
        ordered = await context.subscribe("py.pushed", ordered_consumer=True)
        assert [(await ordered.next_msg(timeout=5)).data for _ in range(200)] == [
            str(number).encode() for number in range(200)
        ]
        received: asyncio.Queue[bytes] = asyncio.Queue()

        async def on_message(message: nats.aio.msg.Msg) -> None:
            await message.ack()
            received.put_nowait(message.data)

        config = ConsumerConfig(ack_policy=AckPolicy.EXPLICIT, max_ack_pending=5)
        await context.subscribe("py.pushed", "workers", cb=on_message, manual_ack=True, config=config)
        assert {await received.get() for _ in range(200)} == {str(number).encode() for number in range(200)}


@in_asyncio
async def test_work_queue_removes_acked_messages(server: Server) -> None:
    async with connected(server) as client:
        context = client.jetstream()
        config = StreamConfig(name="PY_WORK", subjects=["py.work"], retention=RetentionPolicy.WORK_QUEUE)
        await context.add_stream(config)
        await asyncio.gather(*(context.publish("py.work", b"x") for _ in range(50)))
        consumer = await context.pull_subscribe("py.work", durable="worker")
        for message in await consumer.fetch(50):
            await message.ack_sync(timeout=5)
        assert (await context.stream_info("PY_WORK")).state.messages == 0
        with pytest.raises(APIError, match="multiple non-filtered consumers not allowed on workqueue stream"):
            await context.add_consumer("PY_WORK", ConsumerConfig(durable_name="second", ack_policy=AckPolicy.EXPLICIT))
        await context.delete_stream("PY_WORK")
        with pytest.raises(NotFoundError):
            await context.stream_info("PY_WORK")


@in_asyncio
async def test_key_value_operations(server: Server) -> None:
    async with connected(server) as client:
        bucket = await client.jetstream().create_key_value(KeyValueConfig(bucket="PY_VALUES", history=5))
        watcher = await bucket.watchall()
        assert await watcher.updates() is None  # no initial values
        first = await bucket.put("color", b"red")
        with pytest.raises(KeyWrongLastSequenceError):
            await bucket.create("color", b"green")
        await bucket.update("color", b"blue", last=first)
        with pytest.raises(KeyWrongLastSequenceError):
            await bucket.update("color", b"black", last=first)
        entry = await bucket.get("color")
        assert (entry.value, entry.revision) == (b"blue", first + 1)
        assert [entry.value for entry in await bucket.history("color")] == [b"red", b"blue"]
        await bucket.put("size", b"7")
        assert sorted(await bucket.keys()) == ["color", "size"]
        await bucket.delete("color")
        with pytest.raises(KeyNotFoundError):
            await bucket.get("color")
        await bucket.purge("color")
        with pytest.raises(KeyNotFoundError):
            await bucket.get("weight")
        updates = [await watcher.updates() for _ in range(5)]
        assert [(entry.key, entry.operation) for entry in updates if entry] == [
            ("color", None),
            ("color", None),
            ("size", None),
            ("color", "DEL"),
            ("color", "PURGE"),
        ]
        status = await bucket.status()
        assert (status.bucket, status.history) == ("PY_VALUES", 5)


@in_asyncio
async def test_object_store_operations(server: Server) -> None:
    async with connected(server) as client:
        context = client.jetstream()
        store = await context.create_object_store("PY_OBJECTS", ObjectStoreConfig(description="of a test"))
        info = await store.put("large", OBJECT)
        assert (info.size, info.chunks) == (len(OBJECT), CHUNKS)
        result = await store.get("large")
        assert result.data == OBJECT
        await store.put("large", b"small now")
        assert (await store.get("large")).data == b"small now"
        assert [entry.name for entry in await store.list()] == ["large"]
        await store.delete("large")
        with pytest.raises(NotFoundError):
            await store.get("large")
        assert await context.delete_object_store("PY_OBJECTS")
