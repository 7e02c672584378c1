"""A stream that takes the reply subject of a waiting pull request stores its deliveries only if its sender may write."""

from __future__ import annotations

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ClusterSettings, JetStreamCluster
from tests.kit.raw_client import raw_client

PULL = "$JS.API.CONSUMER.MSG.NEXT.JOBS.pull"
ACCOUNTS = f"""accounts {{
  APP {{
    jetstream: enabled
    users: [
      {{ user: admin, password: admin }}
      {{ user: guest, password: guest, permissions {{ publish: ["{PULL}", "$JS.ACK.>"] }} }}
      {{ user: writer, password: writer, permissions {{ publish: ["{PULL}", "orders.>"] }} }}
    ]
    exports: [{{ service: "{PULL}", response_type: stream }}]
  }}
  OTHER {{
    jetstream: enabled
    users: [
      {{ user: owner, password: owner }}
      {{ user: importer, password: importer, permissions {{ publish: [next] }} }}
    ]
    imports: [{{ service {{ account: APP, subject: "{PULL}" }}, to: next }}]
  }}
  SYS {{}}
}}
system_account: SYS
"""


async def read_consumer(admin, field):
    return (await admin.try_api("CONSUMER.INFO.JOBS.pull")).get(field)


async def until_waiting(admin, count):
    async def has_count():
        return await read_consumer(admin, "num_waiting") == count

    await eventually(has_count)


async def subscribe_as(client, user):
    await client.connect(**{"user": user, "pass": user})
    await client.subscribe("orders.new")


@pytest.mark.parametrize("way", ["pull", "ack"])
async def test_pull_waits_while_a_stream_would_store_its_deliveries(fleet, way):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"], "admin") as admin, raw_client(fleet["n1"]) as guest:
        await subscribe_as(guest, "guest")
        await admin.create_stream("JOBS")
        await admin.create_consumer("JOBS", "pull")
        await guest.publish(PULL, b"2" if way == "pull" else b"1", reply="orders.new")
        await admin.publish("JOBS.a", b"first")
        first = await guest.expect_message()
        if way == "ack":
            await guest.publish(first.reply, b"+NXT", reply="orders.new")
        await until_waiting(admin, 1)

        await admin.create_stream("ORDERS", subjects=["orders.>"], no_ack=True)
        await until_waiting(admin, 0)
        await admin.publish("JOBS.a", b"second")
        assert await read_consumer(admin, "num_pending") == 1
        assert (await admin.state("ORDERS"))["messages"] == 0

        await admin.api("STREAM.DELETE.ORDERS")
        assert (await guest.expect_message()).payload == b"second"


async def test_later_stream_stores_the_deliveries_to_a_user_who_may_write_to_it(fleet):
    fleet.start("n1", ACCOUNTS + fleet.jetstream("n1"))
    async with jetstream_client(fleet["n1"], "admin") as admin, raw_client(fleet["n1"]) as writer:
        await subscribe_as(writer, "writer")
        await admin.create_stream("JOBS")
        await admin.create_consumer("JOBS", "pull")
        await writer.publish(PULL, b"1", reply="orders.new")
        await until_waiting(admin, 1)
        await admin.create_stream("ORDERS", subjects=["orders.>"], no_ack=True)
        await admin.publish("JOBS.a", b"first")
        await admin.wait_for_messages("ORDERS", 1)


async def test_later_stream_stores_nothing_after_a_change_of_leader_or_through_an_import(fleet):
    cluster = JetStreamCluster(fleet, settings=ClusterSettings(more=ACCOUNTS, user="admin"))
    await cluster.start()
    async with (
        cluster.client("n1") as admin,
        jetstream_client(fleet["n1"], "owner") as owner,
        raw_client(fleet["n1"]) as guest,
        raw_client(fleet["n1"]) as importer,
    ):
        await admin.create_stream_when_ready("JOBS", num_replicas=3)
        await admin.create_consumer("JOBS", "pull")

        async def is_led_by(name):
            if (await admin.try_api("STREAM.INFO.JOBS")).get("cluster", {}).get("leader") == name:
                return True
            await admin.try_api("STREAM.LEADER.STEPDOWN.JOBS", placement={"preferred": name})
            return False

        await eventually(lambda: is_led_by("n2"))
        await subscribe_as(guest, "guest")
        await guest.publish(PULL, b"1", reply="orders.new")
        await until_waiting(admin, 1)
        await eventually(lambda: is_led_by("n3"))
        await until_waiting(admin, 1)
        await admin.create_stream("ORDERS", subjects=["orders.>"], no_ack=True)
        await until_waiting(admin, 0)

        # Only the importer's router knows the reply subject.
        await subscribe_as(importer, "importer")
        await importer.publish("next", b"1", reply="orders.new")
        await until_waiting(admin, 1)
        await owner.create_stream("ORDERS", subjects=["orders.>"], no_ack=True)
        await admin.publish("JOBS.a", b"job")
        await until_waiting(admin, 0)

        # The next leader has a message for the request that was set aside.
        await eventually(lambda: is_led_by("n2"))
        await admin.pull("JOBS", "pull")
        assert (await admin.next_delivery()).payload == b"job"
        assert (await admin.state("ORDERS"))["messages"] == 0
        assert (await owner.state("ORDERS"))["messages"] == 0
