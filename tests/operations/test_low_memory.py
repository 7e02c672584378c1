"""A node that is low on memory refuses what would take more, and goes on with the rest."""

import itertools
import re
from contextlib import AsyncExitStack

import msgspec
import trio

from natsfleet.shared.backup.archive import encode_entry
from natsfleet.shared.backup.requests import Fragment
from tests.kit.dead_letters import create_streams, respond
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.mqtt import mqtt_block, mqtt_port
from tests.kit.raw_client import raw_client

INSUFFICIENT_RESOURCES = 10023
LIMIT_MIB = 256
SUBJECTS = [f"S.{number:0500}" for number in range(1000)]
BALLAST = bytes(1_000_000)
CLIENTS = 40
SPARE_SUBSCRIPTIONS = 16
SUBSCRIPTION_REFUSAL = "maximum subscriptions exceeded: the server is low on memory"
QUOTA_EXCEEDED = 0x97


async def test_new_subjects_consumers_and_clients_are_refused_until_memory_is_freed(fleet):
    config = fleet.jetstream("n1", "max_memory_store: 1GB")
    fleet.start("n1", config, more_environment={"GOMEMLIMIT": f"{LIMIT_MIB}MiB"})
    node, numbers = fleet["n1"], itertools.count()
    async with jetstream_client(node) as js, AsyncExitStack() as stack:
        await js.create_stream("S")
        await js.create_stream("BALLAST", storage="memory")
        await js.create_consumer("S", "old")
        for subject in SUBJECTS:
            await js.client.publish(subject)
        await js.wait_for_messages("S", len(SUBJECTS))
        for _ in range(LIMIT_MIB):
            assert "error" not in await js.publish("BALLAST.a", BALLAST)

        async def publish_new_subject():
            return (await js.publish(f"S.new{next(numbers)}")).get("error")

        await eventually(publish_new_subject)
        error = await publish_new_subject()
        assert error["err_code"] == INSUFFICIENT_RESOURCES and "low on memory" in error["description"]
        create = {"stream_name": "S", "config": {"durable_name": "new"}}
        assert "low on memory" in await js.expect_api_error("CONSUMER.CREATE.S.new", INSUFFICIENT_RESOURCES, **create)
        assert "low on memory" in await js.expect_api_error("STREAM.CREATE.T", INSUFFICIENT_RESOURCES, name="T")
        assert "error" not in await js.publish(SUBJECTS[0])
        await js.create_consumer("S", "old")

        await eventually(lambda: "refuses new clients" in node.log_text())
        operator = await stack.enter_async_context(jetstream_client(node))
        for _ in range(CLIENTS):
            last = await stack.enter_async_context(raw_client(node))
        await last.expect_err_and_close("maximum connections exceeded: the server is low on memory")

        async def takes_new_subject():
            return not await publish_new_subject()

        await operator.api("STREAM.PURGE.BALLAST")
        await eventually(takes_new_subject)
        await js.api("CONSUMER.CREATE.S.new", **create)
        await eventually(lambda: "accepts new clients again" in node.log_text())
        async with raw_client(node) as client:
            await client.connect()


async def import_messages(js, subjects_by_seq):
    entries = b"".join(encode_entry(subject, b"", seq=seq, time_ns=seq) for seq, subject in subjects_by_seq)
    batch = msgspec.msgpack.encode({"entries": entries})
    fragment = msgspec.msgpack.encode(Fragment(0, len(batch), batch))
    return (await js.request("$JS.API.STREAM.IMPORT.STAGED", fragment)).json()


async def fill_memory(js, node, **placement):
    await js.create_stream_when_ready("BALLAST", storage="memory", **placement)
    await js.wait_for_stream_interest("BALLAST.a")
    for _ in range(LIMIT_MIB):
        assert "error" not in await js.publish("BALLAST.a", BALLAST)
    await eventually(lambda: "refuses new clients" in node.log_text())


async def test_schedules_and_dead_letters_wait_and_restores_and_leafnodes_are_refused(fleet):
    listen = fleet.addresses("hub")["hub"]
    config = fleet.jetstream("n1", "max_memory_store: 1GB") + f'leafnodes {{ listen: "{listen}" }}'
    fleet.start("n1", config, more_environment={"GOMEMLIMIT": f"{LIMIT_MIB}MiB"})
    node = fleet["n1"]
    async with jetstream_client(node) as js:
        await create_streams(js, target={"subjects": ["S.>"], "allow_msg_schedules": True})
        await js.create_stream("STAGED", metadata={"natsfleet.migrating": "test"})
        for subject in SUBJECTS:
            await js.client.publish(subject)
        await js.wait_for_messages("DEAD", len(SUBJECTS))
        assert "error" not in await import_messages(js, enumerate(SUBJECTS, start=1))
        await js.publish("JOBS.a")
        await fill_memory(js, node)

        async def refuses_new_subject():
            return "error" in await js.publish(f"S.{trio.current_time()}")

        await eventually(refuses_new_subject)
        refusal = await import_messages(js, [(len(SUBJECTS) + 1, "S.new")])
        assert "low on memory" in refusal["error"]["description"]
        await js.publish(SUBJECTS[0], b"", "Nats-Schedule: @at 2020-01-01T00:00:00Z", "Nats-Schedule-Target: S.fired")
        await respond(js, b"-NAK", b"+TERM")
        await eventually(lambda: re.search("schedules of stream DEAD are delayed.*low on memory", node.log_text()))
        await eventually(lambda: re.search("(?i)dead letter.*low on memory", node.log_text()))
        fleet.start("leaf", f'leafnodes {{ remotes: [{{ url: "nats://{listen}" }}] }}')
        await eventually(lambda: "the server is low on memory" in fleet["leaf"].log_text())

        async def has_both():
            found = [await js.api_unchecked("STREAM.MSG.GET.DEAD", last_by_subj=each) for each in ("S.fired", "JOBS.a")]
            return all("message" in each for each in found)

        await js.api("STREAM.PURGE.BALLAST")
        await eventually(has_both, within_s=30)


async def test_subscriptions_are_refused_wherever_they_come_from(fleet, mqtt5):
    addresses = fleet.addresses("n1", "n2", "hub")

    def cluster(name):
        routes = ", ".join(f'"nats://{addresses[each]}"' for each in ("n1", "n2"))
        return f'cluster {{ name: C, listen: "{addresses[name]}", routes: [{routes}] }}\n'

    async def subscribe(client, count):
        await client.send(b"".join(b"SUB many.%d %d\r\n" % (sid, sid) for sid in itertools.islice(sids, count)))

    config = fleet.jetstream("n1", "max_memory_store: 1GB") + cluster("n1") + mqtt_block()
    listener = f'leafnodes {{ listen: "{addresses["hub"]}" }}'
    fleet.start("n1", f"{config}\n{listener}\nserver_tags: [low]", more_environment={"GOMEMLIMIT": f"{LIMIT_MIB}MiB"})
    fleet.start("n2", fleet.jetstream("n2") + cluster("n2"))
    fleet.start("leaf", f'leafnodes {{ remotes: [{{ url: "nats://{addresses["hub"]}" }}] }}')
    sids = itertools.count()
    async with (
        jetstream_client(fleet["n2"]) as js,
        raw_client(fleet["n1"]) as near,
        raw_client(fleet["n2"]) as far,
        raw_client(fleet["leaf"]) as behind,
    ):
        for client in (near, far, behind):
            await client.connect()
        await eventually(js.is_available, within_s=30)
        device = await mqtt5(mqtt_port(fleet["n1"]))
        await eventually(lambda: "JetStream using domains" in fleet["n1"].log_text())
        await fill_memory(js, fleet["n1"], placement={"tags": ["low"]})

        await subscribe(near, SPARE_SUBSCRIPTIONS)
        await near.ping_pong()
        await subscribe(near, 1)
        await near.expect_err(SUBSCRIPTION_REFUSAL)
        codes = [await device.subscribe(f"topic/{number}") for number in range(SPARE_SUBSCRIPTIONS + 1)]
        assert (codes[0], codes[-1]) == (0, QUOTA_EXCEEDED)
        await subscribe(behind, 2000)
        await eventually(lambda: SUBSCRIPTION_REFUSAL in fleet["leaf"].log_text())
        await subscribe(far, 12_000)
        await eventually(lambda: "Another node is low on memory" in fleet["n2"].log_text())
        await subscribe(far, SPARE_SUBSCRIPTIONS + 1)
        await far.expect_err(SUBSCRIPTION_REFUSAL)
