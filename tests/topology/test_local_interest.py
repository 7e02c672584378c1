"""Streams see and cause interest as clients do: through imports, and only while a subscriber is there."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, asker_at
from tests.topology.layouts import ACCOUNTS

CONFIG = JETSTREAM + ACCOUNTS


async def test_a_stream_stores_imported_messages(shared_server):
    async with asker_at(shared_server(CONFIG), "app") as app, asker_at(shared_server(CONFIG), "guest") as guest:
        await guest.stream("IMPORTED", subjects=["copy.orders"])
        await app.client.publish("copy.orders", b"x")
        await guest.until_stored("IMPORTED", 1)


@pytest.mark.parametrize("way", ["mirror", "sources"])
async def test_a_stream_copies_from_another_account(shared_server, way):
    async with asker_at(shared_server(CONFIG), "app") as app, asker_at(shared_server(CONFIG), "guest") as guest:
        await app.stream(way)
        origin = {"name": way, "external": {"api": "APP.API", "deliver": f"inbox.{way}"}}
        await guest.stream(f"by_{way}", subjects=[], **{way: origin if way == "mirror" else [origin]})
        for _ in range(40):
            await app.publish(f"{way}.a", bytes(256 << 10))
        await guest.until_stored(f"by_{way}", 40)


async def test_republished_messages_reach_an_imported_service(shared_server):
    async with asker_at(shared_server(CONFIG), "app") as app, asker_at(shared_server(CONFIG), "guest") as guest:
        await app.client.subscribe("data.audit")
        await guest.stream("BILLS", republish={"src": "BILLS.a", "dest": "data.audit"})
        await guest.publish("BILLS.a", b"42")
        assert (await app.client.expect_message()).payload == b"42"


async def test_pull_requests_of_a_client_that_left_stop_waiting(shared_server):
    async with asker_at(shared_server(CONFIG), "app") as js:
        await js.stream("LEFT")
        await js.consumer("LEFT", "C")

        async def are_waiting(count):
            return (await js.api("CONSUMER.INFO.LEFT.C"))["num_waiting"] == count

        async with asker_at(shared_server(CONFIG), "app") as leaving:
            await leaving.pull("LEFT", "C", {"batch": 1, "expires": 60 * 10**9})
            await eventually(lambda: are_waiting(1))
        await eventually(lambda: are_waiting(0), within_s=3)


async def test_a_wildcard_subscription_does_not_bind_a_push_consumer(shared_server):
    async with asker_at(shared_server(CONFIG), "app") as js, asker_at(shared_server(CONFIG), "app") as watcher:
        await watcher.client.subscribe("deliver.*")
        await js.stream("PUSHED")
        await js.consumer("PUSHED", "C", deliver_subject="deliver.c", ack_policy="none")
        await js.publish("PUSHED.a", b"first")
        assert not (await js.api("CONSUMER.INFO.PUSHED.C")).get("push_bound")
        await js.client.send(b"SUB deliver.c 1\r\n")
        assert (await js.received()).payload == b"first"
