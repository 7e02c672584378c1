"""JetStream domains across leafnodes, mixing natsfleet and nats-server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from typing import Any

import pytest

from tests.kit.clusters import PAIRS, connected_client, pair_name, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.leafnode_peer import leaf_port
from tests.kit.servers import ServerKind, running_server

Kinds = tuple[ServerKind, ServerKind]
Sites = tuple[JetStreamClient, JetStreamClient]
pairs = pytest.mark.parametrize("kinds", PAIRS, ids=pair_name)
"""(hub, leafnode) server kinds."""

HUB = """
server_name: hub
jetstream { store_dir: $FOLDER/js, domain: HUB }
leafnodes { listen: "127.0.0.1:-1" }
"""
LEAF = """
server_name: leaf
jetstream { store_dir: $FOLDER/js, domain: LEAF }
"""


@asynccontextmanager
async def two_sites(kinds: Kinds, *, hub: str = HUB, leaf: str = LEAF) -> AsyncIterator[Sites]:
    """Run a hub and a leafnode, both with JetStream, and yield an API client for each."""
    async with AsyncExitStack() as stack:
        hub_server = await stack.enter_async_context(running_server(kinds[0], config=hub))
        remote = (
            f'leafnodes {{ reconnect: "100ms", remotes: [ {{ url: "nats://127.0.0.1:{leaf_port(hub_server)}" }} ] }}\n'
        )
        leaf_server = await stack.enter_async_context(running_server(kinds[1], config=leaf + remote))
        clients = [
            await stack.enter_async_context(connected_client(server, headers=True, no_responders=True))
            for server in (hub_server, leaf_server)
        ]
        at_hub, at_leaf = [await JetStreamClient(client).open() for client in clients]
        await wait_for_delivery(clients[0], clients[1], "down")
        await wait_for_delivery(clients[1], clients[0], "up")
        yield at_hub, at_leaf


async def get_domain(requester: JetStreamClient, prefix: str) -> str:
    """Return the domain that serves an API prefix, or "" if there are no responders."""
    response = await requester.request(f"{prefix}.INFO")
    return "" if response.header else str(response.json().get("domain"))


async def wait_for_api(requester: JetStreamClient, prefix: str) -> None:
    await eventually(lambda: get_domain(requester, prefix), what=f"a response on {prefix}")


async def wait_for_messages(requester: JetStreamClient, stream: str, count: int) -> dict[str, Any]:
    """Wait until a local stream holds `count` messages and return its state."""

    async def state() -> dict[str, Any]:
        seen = await requester.state(stream)
        return seen if seen["messages"] == count else {}

    return await eventually(state, what=f"{count} messages in {stream}")


@pairs
async def test_domain_prefix_selects_site(kinds: Kinds) -> None:
    async with two_sites(kinds) as (at_hub, at_leaf):
        for requester, own, other in ((at_hub, "HUB", "LEAF"), (at_leaf, "LEAF", "HUB")):
            await wait_for_api(requester, f"$JS.{other}.API")
            prefixes = ("$JS.API", f"$JS.{own}.API", f"$JS.{other}.API", "$JS.NOWHERE.API")
            assert [await get_domain(requester, prefix) for prefix in prefixes] == [own, own, other, ""]


@pairs
async def test_stream_stores_remote_publishes(kinds: Kinds) -> None:
    async with two_sites(kinds) as (at_hub, at_leaf):
        for owner, other in ((at_hub, at_leaf), (at_leaf, at_hub)):
            name = "DOWN" if owner is at_hub else "UP"
            await owner.create_stream(name)

            async def is_stored(other: JetStreamClient = other, name: str = name) -> bool:
                return not (await other.request(f"{name}.a", b"x")).header

            await eventually(is_stored, what=f"interest of {name} at the other site")
            assert (await other.publish(f"{name}.b"))["stream"] == name


@pairs
async def test_pull_and_ack_across_domains(kinds: Kinds) -> None:
    async with two_sites(kinds) as (at_hub, at_leaf):
        for owner, other, domain in ((at_hub, at_leaf, "HUB"), (at_leaf, at_hub, "LEAF")):
            name = f"PULLED-{domain}"
            await owner.create_stream(name)
            await owner.publish(f"{name}.a", b"first")
            await owner.create_consumer(name, "C")
            await wait_for_api(other, f"$JS.{domain}.API")

            async def try_pull(
                other: JetStreamClient = other, subject: str = f"$JS.{domain}.API.CONSUMER.MSG.NEXT.{name}.C"
            ) -> Any:
                await other.send(subject)
                message = await other.client.expect_message()
                return message if message.payload else None

            message = await eventually(try_pull, what="a message from the remote domain")
            assert (message.subject, message.payload) == (f"{name}.a", b"first")
            await other.ack(message)
            info = await owner.api(f"CONSUMER.INFO.{name}.C")
            assert (info["ack_floor"]["stream_seq"], info["num_ack_pending"]) == (1, 0)


@pairs
async def test_push_across_domains(kinds: Kinds) -> None:
    async with two_sites(kinds) as (at_hub, at_leaf):
        for owner, other, domain in ((at_hub, at_leaf, "HUB"), (at_leaf, at_hub, "LEAF")):
            name = f"PUSHED-{domain}"
            await other.client.subscribe(f"to.{domain}", sid=domain)
            await owner.create_stream(name)
            await owner.publish(f"{name}.a", b"first")
            await owner.create_consumer(name, "C", deliver_subject=f"to.{domain}")
            message = await other.next_delivery()
            assert (message.subject, message.payload) == (f"{name}.a", b"first")
            await other.ack(message)


@pairs
@pytest.mark.parametrize("domain", ["HUB", "LEAF"])
async def test_mirror_and_source_across_domains(kinds: Kinds, domain: str) -> None:
    async with two_sites(kinds) as sites:
        owner, other = sites if domain == "HUB" else reversed(sites)
        await owner.create_stream("ORIGIN")
        await owner.publish("ORIGIN.a")
        await wait_for_api(other, f"$JS.{domain}.API")
        origin = {"name": "ORIGIN", "external": {"api": f"$JS.{domain}.API"}}
        await other.api("STREAM.CREATE.MIRROR", name="MIRROR", mirror=origin)
        await other.api("STREAM.CREATE.GATHERED", name="GATHERED", sources=[origin])
        for count, name in enumerate(("MIRROR", "GATHERED")):
            await wait_for_messages(other, name, 1 + count)
            await owner.publish("ORIGIN.b")
            await wait_for_messages(other, name, 2 + count)


@pairs
async def test_work_queue_retains_messages_until_mirrored(kinds: Kinds) -> None:
    async with two_sites(kinds) as (owner, other):
        await owner.create_stream("QUEUE", retention="workqueue")
        await owner.publish("QUEUE.a")
        await wait_for_api(other, "$JS.HUB.API")
        origin = {"name": "QUEUE", "external": {"api": "$JS.HUB.API"}}
        await other.api("STREAM.CREATE.COPY", name="COPY", mirror=origin)
        await wait_for_messages(other, "COPY", 1)
        await wait_for_messages(owner, "QUEUE", 0)
        (consumer,) = (await owner.api("CONSUMER.LIST.QUEUE"))["consumers"]
        assert consumer["config"]["ack_policy"] == "flow_control"


@pairs
async def test_kv_and_object_writes_use_domain_prefix(kinds: Kinds) -> None:
    async with two_sites(kinds) as (at_hub, at_leaf):
        for owner, other, domain in ((at_hub, at_leaf, "HUB"), (at_leaf, at_hub, "LEAF")):
            await owner.create_stream("KV_B", subjects=["$KV.B.>", "$OBJ.B.>"])
            await wait_for_api(other, f"$JS.{domain}.API")
            for number, kind in enumerate(("$KV", "$OBJ"), start=1):
                for publisher in (other, owner):
                    assert (await publisher.publish(f"$JS.{domain}.API.{kind}.B.key"))["stream"] == "KV_B"
                assert (await owner.state("KV_B"))["messages"] == 2 * number
