"""A leafnode connection carries no message above the limit of its other end, and copies go on without it."""

import base64

from tests.cluster.leafnodes.test_sources_of_sites import SOURCE, listener, site_config
from tests.kit.console import until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.ports import free_ports
from tests.kit.superclusters import read_until_pong

SMALL, LARGE = "max_payload: 4000\n", b"x" * 5000


async def test_mirrored_key_that_is_too_large_cannot_be_read_until_the_limit_is_raised(fleet):
    (port,) = free_ports(1)
    fleet.start("hub", fleet.jetstream("hub", "domain: hub") + listener(port))
    fleet.start("shop", SMALL + site_config(fleet, port), monitoring=True)
    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["shop"]) as shop:
        await center.create_stream("KV_b", subjects=["$KV.b.>"], max_msgs_per_subject=1)
        for key, value in (("list", b"old"), ("first", b"1")):
            await center.publish(f"$KV.b.{key}", value)
        mirror = {"name": "KV_b", "external": {"api": "$JS.hub.API"}}
        await shop.api("STREAM.CREATE.KV_b", name="KV_b", mirror=mirror, max_msgs_per_subject=1, allow_direct=True)
        await shop.wait_for_messages("KV_b", 2)
        await center.publish("$KV.b.list", LARGE)
        await center.publish("$KV.b.next", b"2")
        await shop.wait_for_messages("KV_b", 3)
        assert "max_payload" in await shop.expect_api_error("STREAM.MSG.GET.KV_b", 10008, last_by_subj="$KV.b.list")
        refusal = await shop.request("$JS.API.DIRECT.GET.KV_b.$KV.b.list")
        assert refusal.header.startswith(b"NATS/1.0 500 Message Too Large To Copy")
        assert (await shop.request("$JS.API.DIRECT.GET.KV_b.$KV.b.next")).payload == b"2"
        marker = (await shop.api("STREAM.MSG.GET.KV_b", seq=3))["message"]
        assert b"KV-Operation: DEL" in base64.b64decode(marker["hdrs"]) and not marker.get("data")
        assert "message 3 of KV_b" in (await until_problem(fleet["shop"], "MessagesDropped"))["cause"]

    fleet.reload("shop", "server_name: shop\n" + site_config(fleet, port))
    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["shop"]) as shop:

        async def is_copied():
            await center.publish("$KV.b.list", LARGE)
            return (await shop.state("KV_b"))["bytes"] > len(LARGE)

        await eventually(is_copied)
    assert "Leafnode connection closed" not in fleet["hub"].log_text()


async def test_hub_skips_an_event_above_its_limit_and_gets_the_next(fleet):
    (port,) = free_ports(1)
    fleet.start("hub", SMALL + fleet.jetstream("hub", "domain: hub") + listener(port))
    fleet.start("shop", site_config(fleet, port))
    async with jetstream_client(fleet["hub"]) as center, jetstream_client(fleet["shop"]) as shop:
        await shop.create_stream("EVENTS")
        for payload in (b"first", LARGE, b"last"):
            await shop.publish("EVENTS.a", payload)
        await center.api("STREAM.CREATE.ALL", name="ALL", sources=[SOURCE])
        await center.wait_for_messages("ALL", 2)
        assert base64.b64decode((await center.api("STREAM.MSG.GET.ALL", seq=2))["message"]["data"]) == b"last"

        await center.client.subscribe("live", sid="live")

        async def has_arrived():
            await shop.client.send(b"PUB live %d\r\n%b\r\nPUB live 5\r\nsmall\r\n" % (len(LARGE), LARGE))
            return [line for line in await read_until_pong(center.client) if line.startswith(b"MSG")]

        assert set(await eventually(has_arrived)) == {b"MSG live live 5\r\nsmall\r\n"}
    await eventually(lambda: "has 5000 bytes, and a link has a max_payload of 4000" in fleet["hub"].log_text())
    assert "Leafnode connection closed" not in fleet["hub"].log_text()
