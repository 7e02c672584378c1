"""Streams take part in subject interest like clients, including across account imports."""

import pytest

from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, jetstream_client
from tests.topology.layouts import ACCOUNTS

CONFIG = JETSTREAM + ACCOUNTS


async def test_stream_stores_imported_messages(shared_server):
    async with (
        jetstream_client(shared_server(CONFIG), "app") as app,
        jetstream_client(shared_server(CONFIG), "guest") as guest,
    ):
        await guest.create_stream("IMPORTED", subjects=["copy.orders"])
        await app.client.publish("copy.orders", b"x")
        await guest.wait_for_messages("IMPORTED", 1)


@pytest.mark.parametrize("mode", ["mirror", "sources"])
async def test_stream_sources_from_another_account(shared_server, mode):
    async with (
        jetstream_client(shared_server(CONFIG), "app") as app,
        jetstream_client(shared_server(CONFIG), "guest") as guest,
    ):
        await app.create_stream(mode)
        origin = {"name": mode, "external": {"api": "APP.API", "deliver": f"inbox.{mode}"}}
        await guest.create_stream(f"by_{mode}", subjects=[], **{mode: origin if mode == "mirror" else [origin]})
        for _ in range(40):
            await app.publish(f"{mode}.a", bytes(256 << 10))
        await guest.wait_for_messages(f"by_{mode}", 40)


async def test_republished_messages_reach_an_imported_service(shared_server):
    async with (
        jetstream_client(shared_server(CONFIG), "app") as app,
        jetstream_client(shared_server(CONFIG), "guest") as guest,
    ):
        await app.client.subscribe("data.audit")
        await guest.create_stream("BILLS", republish={"src": "BILLS.a", "dest": "data.audit"})
        await guest.publish("BILLS.a", b"42")
        assert (await app.client.expect_message()).payload == b"42"


async def test_pull_requests_are_dropped_on_disconnect(shared_server):
    async with jetstream_client(shared_server(CONFIG), "app") as js:
        await js.create_stream("LEFT")
        await js.create_consumer("LEFT", "C")

        async def are_waiting(count):
            return (await js.api("CONSUMER.INFO.LEFT.C"))["num_waiting"] == count

        async with jetstream_client(shared_server(CONFIG), "app") as leaving:
            await leaving.pull("LEFT", "C", {"batch": 1, "expires": 60 * 10**9})
            await eventually(lambda: are_waiting(1))
        await eventually(lambda: are_waiting(0), within_s=3)


async def test_wildcard_subscription_does_not_bind_push_consumer(shared_server):
    async with (
        jetstream_client(shared_server(CONFIG), "app") as js,
        jetstream_client(shared_server(CONFIG), "app") as watcher,
    ):
        await watcher.client.subscribe("deliver.*")
        await js.create_stream("PUSHED")
        await js.create_consumer("PUSHED", "C", deliver_subject="deliver.c", ack_policy="none")
        await js.publish("PUSHED.a", b"first")
        assert not (await js.api("CONSUMER.INFO.PUSHED.C")).get("push_bound")
        await js.client.send(b"SUB deliver.c 1\r\n")
        assert (await js.next_delivery()).payload == b"first"
