"""Typical JetStream usage scenarios. Each must work at every site."""

from __future__ import annotations

import json
import random

from nats.js.api import ObjectStoreConfig

from tests.kit.eventually import eventually
from tests.topology.consumer_scenarios import delayed_nak
from tests.topology.read_scenarios import direct_get_after_write, direct_get_from_mirror
from tests.topology.schedule_scenarios import scheduled_message
from tests.topology.sites import WAIT_S
from tests.topology.sourcing_scenarios import source_from_existing_consumer
from tests.topology.tracing_scenarios import TRACING_SCENARIOS

PAYLOADS = [b"%d" % number for number in range(30)]


async def receive(subscription, count):
    return [await subscription.next_msg(WAIT_S) for _ in range(count)]


async def publish_with_ack(session):
    await session.stream()
    assert await session.fill(PAYLOADS) == list(range(1, len(PAYLOADS) + 1))
    assert await session.stored(session.name, len(PAYLOADS)) == PAYLOADS
    assert not (await session.js.get_msg(session.name, 1)).headers


async def pull(session):
    await session.stream()
    await session.fill(PAYLOADS)
    consumer = await session.pull_consumer()
    messages = []
    while len(messages) < len(PAYLOADS):
        messages += await consumer.fetch(10, WAIT_S)
    assert [(message.subject, message.data) for message in messages] == [(session.subject, item) for item in PAYLOADS]
    for message in messages:
        await message.ack_sync(WAIT_S)

    async def is_acked():
        return (await consumer.consumer_info()).ack_floor.stream_seq == len(PAYLOADS)

    await eventually(is_acked, within_s=WAIT_S)


async def push_with_flow_control(session):
    await session.stream()
    payloads = [item.ljust(256 << 10) for item in PAYLOADS]
    await session.fill(payloads)
    inbox = await session.nc.subscribe(session.nc.new_inbox())
    config = {"deliver_subject": inbox.subject, "flow_control": True, "idle_heartbeat": 10**10, "ack_policy": "none"}
    await session.api(
        f"CONSUMER.CREATE.{session.name}.C", stream_name=session.name, config={"durable_name": "C", **config}
    )
    delivered, flow_requests = [], 0
    while len(delivered) < len(payloads):
        message = await inbox.next_msg(WAIT_S)
        if message.data:
            delivered.append(message.data)
        elif message.reply:
            flow_requests += 1
            await session.nc.publish(message.reply)
    assert flow_requests
    assert delivered == payloads


async def kv_watch(session):
    bucket = await session.js.create_key_value(bucket=session.name, replicas=session.replicas)
    prefix = f"{session.site.kv}.{session.name}"
    await session.settle(f"KV_{session.name}", f"{prefix}.before")
    await session.js.publish(f"{prefix}.before", b"1")
    watcher = await bucket.watchall()
    await session.js.publish(f"{prefix}.after", b"2")
    seen = []
    while len(seen) < 2:
        if entry := await watcher.updates(WAIT_S):
            seen.append((entry.key, entry.value))
    assert seen == [("before", b"1"), ("after", b"2")]


async def direct_get(session):
    await session.stream(allow_direct=True)
    await session.fill(PAYLOADS)
    message = await session.js.get_msg(session.name, 2, direct=True)
    assert (message.subject, message.seq, message.data) == (session.subject, 2, PAYLOADS[1])


async def large_object(session):
    config = ObjectStoreConfig(bucket=session.name, replicas=session.replicas)
    store = await session.js.create_object_store(session.name, config)
    await session.settle(f"OBJ_{session.name}", f"$O.{session.name}.C.x", f"$O.{session.name}.M.x")
    content = random.Random(1).randbytes(12 << 20)
    await store.put("large", content)
    is_intact = (await store.get("large")).data == content
    assert is_intact


async def check_sourcing(session, **config):
    await session.stream()
    await session.fill(PAYLOADS[:10])
    await session.stream(name=f"COPY{session.name}", subjects=[], **config)
    await session.fill(PAYLOADS[10:])
    assert await session.stored(f"COPY{session.name}", len(PAYLOADS)) == PAYLOADS


async def mirror(session):
    await check_sourcing(session, mirror={"name": session.name})


async def source(session):
    await check_sourcing(session, sources=[{"name": session.name}])


async def republish(session):
    republished = await session.nc.subscribe(f"copy.{session.name}")
    await session.stream(republish={"src": session.subject, "dest": republished.subject})
    await session.fill(PAYLOADS)
    messages = await receive(republished, len(PAYLOADS))
    assert [(int(item.headers["Nats-Sequence"]), item.data) for item in messages] == list(enumerate(PAYLOADS, 1))


async def advisories(session):
    events = await session.nc.subscribe(f"$JS.EVENT.ADVISORY.CONSUMER.CREATED.{session.name}.*")
    await session.stream()
    await session.js.add_consumer(session.name, durable_name="C")
    event = json.loads((await events.next_msg(WAIT_S)).data)
    assert (event["stream"], event["consumer"], event["action"]) == (session.name, "C", "create")


async def backup(session):
    await session.stream()
    await session.fill(PAYLOADS)
    inbox = await session.nc.subscribe(session.nc.new_inbox())
    snapshot = await session.api(f"STREAM.SNAPSHOT.{session.name}", deliver_subject=inbox.subject)
    chunks = []
    while (chunk := await inbox.next_msg(WAIT_S)).data:
        chunks.append(chunk.data)
        if chunk.reply:
            await session.nc.publish(chunk.reply)
    await session.api(f"STREAM.DELETE.{session.name}")
    restore = await session.api(f"STREAM.RESTORE.{session.name}", config=snapshot["config"], state=snapshot["state"])
    for data in (*chunks, b""):
        await session.nc.request(restore["deliver_subject"], data, WAIT_S)
    assert await session.stored(session.name, len(PAYLOADS)) == PAYLOADS


SCENARIOS = [
    delayed_nak,
    publish_with_ack,
    pull,
    push_with_flow_control,
    kv_watch,
    direct_get,
    direct_get_after_write,
    direct_get_from_mirror,
    large_object,
    mirror,
    source,
    source_from_existing_consumer,
    republish,
    advisories,
    backup,
    scheduled_message,
    *TRACING_SCENARIOS,
]
