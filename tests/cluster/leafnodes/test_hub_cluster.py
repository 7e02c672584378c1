"""Sites that are connected to different nodes of a hub behave as if the hub were one server."""

from __future__ import annotations

from contextlib import AsyncExitStack

import pytest

from tests.kit.clusters import wait_for_delivery
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.monitoring import get
from tests.kit.raw_client import RawClient, raw_client

ACCOUNTS = """
accounts {
  APP {
    users: [{user: app, password: app}]
    imports: [{service: {account: SHARED, subject: help}}, {stream: {account: SHARED, subject: "news.>"}}]
  }
  SHARED { users: [{user: shared, password: shared}], exports: [{service: help}, {stream: "news.>"}] }
}
"""


def start_cluster(fleet: Deployment, cluster: str, configs: dict[str, str]) -> None:
    routes = fleet.addresses(*configs)
    urls = ", ".join(f'"nats://{address}"' for address in routes.values())
    for name, config in configs.items():
        block = f'cluster {{ name: {cluster}, listen: "{routes[name]}", routes: [{urls}] }}'
        fleet.start(name, f"{config}\n{block}", monitoring=True)


def start_hub(fleet: Deployment, options: str = "") -> dict[str, str]:
    """Return the address of each node's leafnode listener."""
    listeners = fleet.addresses("n1", "n2")
    blocks = {name: f'leafnodes {{ listen: "{at}", no_advertise: true, {options} }}' for name, at in listeners.items()}
    start_cluster(fleet, "hub", {name: ACCOUNTS + block for name, block in blocks.items()})
    return listeners


def remote(address: str, user: str = "app", options: str = "") -> str:
    return f'leafnodes {{ remotes: [{{ url: "nats://{user}:{user}@{address}", {options} }}] }}'


async def log_in(stack: AsyncExitStack, fleet: Deployment, server: str, user: str = "") -> RawClient:
    client = await stack.enter_async_context(raw_client(fleet[server]))
    return await client.connect(**({"user": user, "pass": user} if user else {}))


@pytest.mark.parametrize(
    ("hub", "site", "user"),
    [("isolate: true", "", "app"), ("", "request_isolation: true", "app"), ("isolate: true", "", "shared")],
    ids=["set on the hub", "requested by the site", "through a stream import"],
)
async def test_isolated_site_learns_no_interest_of_a_site_at_another_node(
    fleet: Deployment, hub: str, site: str, user: str
) -> None:
    listeners = start_hub(fleet, hub)
    fleet.start("east", remote(listeners["n1"]))
    fleet.start("west", remote(listeners["n2"], user, site), monitoring=True)
    async with AsyncExitStack() as stack:
        east, west = [await log_in(stack, fleet, name) for name in ("east", "west")]
        near, far = [await log_in(stack, fleet, name, user) for name in ("n1", "n2")]
        await east.subscribe("news.east", sid="1")
        await east.subscribe("news.jobs", sid="2", queue="workers")
        await wait_for_delivery(far, east, "news.from-hub")
        await wait_for_delivery(west, near, "to-hub")

        async def check() -> None:
            await wait_for_delivery(west, near, "to-hub.again")
            assert "news." not in str((await get(fleet["west"], "/leafz?subs=1")).json())
            await west.publish("news.east", b"site")
            await wait_for_delivery(west, near, "flushed")
            await near.publish("news.east", b"hub")
            assert (await east.expect_message()).payload == b"hub"

        await check()
        fleet.restart("west")  # A new connection gets the whole table, and not its changes.
        west = await log_in(stack, fleet, "west")
        await check()


async def expect_reply(requester: RawClient, responder: RawClient, listener: RawClient) -> None:
    await responder.subscribe("help", sid="1")
    await listener.subscribe("answers", sid="1")
    await wait_for_delivery(requester, listener, "ready")

    async def arrives() -> str:
        await requester.publish("help", reply="answers")
        try:
            return (await responder.expect_message(within_s=0.5)).reply
        except AssertionError:
            return ""

    await responder.publish(await eventually(arrives), b"42")
    assert (await listener.expect_message()).payload == b"42"


@pytest.mark.parametrize("responder", ["n1", "n2"])
@pytest.mark.parametrize("listener", ["site", "n2"])
async def test_reply_of_an_import_reaches_a_listener_at_another_node(
    fleet: Deployment, responder: str, listener: str
) -> None:
    fleet.start("site", remote(start_hub(fleet)["n2"]))
    async with AsyncExitStack() as stack:
        await expect_reply(
            await log_in(stack, fleet, "n1", "app"),
            await log_in(stack, fleet, responder, "shared"),
            await log_in(stack, fleet, listener, "app" if listener == "n2" else ""),
        )


async def test_reply_from_the_hub_reaches_a_listener_at_another_node_of_the_site(fleet: Deployment) -> None:
    address = fleet.addresses("hub")["hub"]
    fleet.start("hub", f'leafnodes {{ listen: "{address}" }}')
    link = f'leafnodes {{ remotes: [{{ url: "nats://{address}", account: SHARED }}] }}'
    start_cluster(fleet, "site", dict.fromkeys(("s1", "s2"), ACCOUNTS + link))
    async with AsyncExitStack() as stack:
        requester, listener = [await log_in(stack, fleet, name, "app") for name in ("s1", "s2")]
        await expect_reply(requester, await log_in(stack, fleet, "hub"), listener)


async def test_reply_of_an_import_reaches_a_listener_in_another_cluster(fleet: Deployment) -> None:
    addresses = fleet.addresses("east", "west")
    urls = ", ".join(f'{{name: {name}, url: "nats://{address}"}}' for name, address in addresses.items())
    for name, address in addresses.items():
        fleet.start(name, ACCOUNTS + f'gateway {{ name: {name}, listen: "{address}", gateways: [{urls}] }}')
    async with AsyncExitStack() as stack:
        requester, listener = [await log_in(stack, fleet, name, "app") for name in addresses]
        # The response travels on west's own gateway connection, which may be the later of the two.
        await wait_for_delivery(
            await log_in(stack, fleet, "west", "app"), await log_in(stack, fleet, "east", "app"), "back"
        )
        await expect_reply(requester, await log_in(stack, fleet, "west", "shared"), listener)
