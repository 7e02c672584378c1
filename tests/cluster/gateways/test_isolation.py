"""Isolated leafnodes are also kept from the leafnodes of other clusters."""

from __future__ import annotations

from contextlib import AsyncExitStack

from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.monitoring import get

SYSTEM = "accounts { SYS {} }\nsystem_account: SYS\n"


async def test_isolation_crosses_a_gateway(fleet):
    listeners = fleet.addresses("A", "B")
    for name, listen in listeners.items():
        remotes = {"A": await gateway_port(fleet["A"])} if name == "B" else {}
        fleet.start(name, gateway_config(name=name, remotes=remotes) + SYSTEM + f'leafnodes {{ listen: "{listen}" }}')
    for name, hub, options in (("east", "A", ""), ("west", "B", "request_isolation: true"), ("open", "B", "")):
        remote = f'{{ url: "nats://{listeners[hub]}", {options} }}'
        fleet.start(name, f"leafnodes {{ remotes: [{remote}] }}", monitoring=True)

    async def is_known_in_west(subject):
        await wait_for_delivery(west, at_a, "flushed")
        return subject in str((await get(fleet["west"], "/leafz?subs=1")).json())

    async with AsyncExitStack() as stack:
        names = ("A", "east", "west", "open")
        at_a, east, west, opened = [await stack.enter_async_context(connected_client(fleet[name])) for name in names]
        await east.subscribe("east.plain", sid="1")
        await east.subscribe("east.jobs", sid="2", queue="workers")
        await west.subscribe("news", sid="1")
        await wait_for_delivery(opened, east, "between.leafnodes")
        await wait_for_delivery(at_a, west, "from.hub")
        assert not await is_known_in_west("east.")

        await east.publish("news", b"leafnode")
        await wait_for_delivery(east, opened, "sent")
        await at_a.publish("news", b"hub")
        assert (await west.expect_message()).payload == b"hub"

        # The interest of a hub's client and that of a leafnode come and go separately.
        await at_a.subscribe("east.plain", sid="1")
        assert await is_known_in_west("east.plain")
        await at_a.send(b"UNSUB 1\r\n")
        assert not await is_known_in_west("east.plain")
        await opened.send(b"PUB east.plain reply 2\r\nhi\r\n")
        await east.expect(b"MSG east.plain 1 reply 2\r\nhi\r\n")


async def test_gateway_connects_to_a_cluster_whose_leafnode_has_a_queue_group(fleet):
    """That interest is the first thing that the cluster sends after the handshake."""
    listen = fleet.addresses("A")["A"]
    fleet.start("A", gateway_config(name="A") + SYSTEM + f'leafnodes {{ listen: "{listen}" }}')
    fleet.start("east", f'leafnodes {{ remotes: [{{ url: "nats://{listen}" }}] }}')
    async with connected_client(fleet["A"]) as at_a, connected_client(fleet["east"]) as east:
        await east.subscribe("jobs", sid="1", queue="workers")
        await wait_for_delivery(at_a, east, "subscribed")

        fleet.start("B", gateway_config(name="B", remotes={"A": await gateway_port(fleet["A"])}) + SYSTEM)
        async with connected_client(fleet["B"]) as at_b:
            await wait_for_delivery(at_b, east, "connected", within_s=8)
