"""A blocked route, gateway or leafnode pauses only what is delivered over it, and nothing is lost.

The stream is on the server `home`, and the server `far` is frozen. In the layouts with two hops, `middle` joins them.
"""

from __future__ import annotations

import os
import random
import signal
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager
from dataclasses import dataclass

import pytest

from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.raw_client import Message, RawClient, raw_client
from tests.kit.servers import Server
from tests.topology.layouts import ACCOUNTS, remotes

COUNT = 192
PAYLOAD = random.Random(1).randbytes(256 << 10)
"""Incompressible. `COUNT` of these are more than a blocked link and the sockets at its ends hold."""
PATIENT = ACCOUNTS + 'write_deadline: "120s"\nmax_pending: 128MB\n'
"""A frozen server outlasts the test without being disconnected."""
WAIT_S = 30.0

Layout = Callable[[Deployment], None]


def cluster_block(listen: str, seed: str) -> str:
    return f'cluster {{ name: HOME, listen: "{listen}", routes: ["nats://{seed}"] }}\n'


def leafnode_listener(address: str) -> str:
    return f'leafnodes {{ listen: "{address}" }}\n'


def start_home(fleet: Deployment, config: str) -> None:
    fleet.start("home", PATIENT + fleet.jetstream("home", "domain: home") + "server_tags: [home]\n" + config)


def start_home_cluster(fleet: Deployment, *, home: str = "", peer: str = "") -> str:
    """Start `home` and the second node that its meta group needs. Return the route address of `home`."""
    at = fleet.addresses("home", "peer")
    start_home(fleet, cluster_block(at["home"], at["peer"]) + home)
    fleet.start(
        "peer", PATIENT + fleet.jetstream("peer", "domain: home") + cluster_block(at["peer"], at["home"]) + peer
    )
    return at["home"]


def start_routed(fleet: Deployment, name: str, config: str = "") -> None:
    seed = start_home_cluster(fleet)
    fleet.start(name, PATIENT + cluster_block(fleet.addresses(name)[name], seed) + config)


def start_behind_gateway(fleet: Deployment, name: str, config: str = "") -> None:
    at = fleet.addresses("home", "peer", name)
    urls = f'[{{name: HOME, url: "nats://{at["home"]}"}}, {{name: AWAY, url: "nats://{at[name]}"}}]'

    def block(cluster: str, server: str) -> str:
        return f'gateway {{ name: {cluster}, listen: "{at[server]}", gateways: {urls} }}\n'

    start_home_cluster(fleet, home=block("HOME", "home"), peer=block("HOME", "peer"))
    fleet.start(name, PATIENT + block("AWAY", name) + config)


def start_far_leafnode(fleet: Deployment) -> str:
    """Return the configuration of its hub."""
    (hub,) = fleet.addresses("hub").values()
    fleet.start("far", PATIENT + fleet.jetstream("far", "domain: far") + "server_tags: [far]\n" + remotes(hub))
    return leafnode_listener(hub)


def route(fleet: Deployment) -> None:
    start_routed(fleet, "far")


def route_to_jetstream(fleet: Deployment) -> None:
    start_routed(fleet, "far", fleet.jetstream("far", "domain: home") + "server_tags: [far]\n")


def gateway(fleet: Deployment) -> None:
    start_behind_gateway(fleet, "far")


def leafnode(fleet: Deployment) -> None:
    start_home(fleet, start_far_leafnode(fleet))


def route_then_leafnode(fleet: Deployment) -> None:
    start_routed(fleet, "middle", start_far_leafnode(fleet))


def gateway_then_leafnode(fleet: Deployment) -> None:
    start_behind_gateway(fleet, "middle", start_far_leafnode(fleet))


def leafnode_then_route(fleet: Deployment) -> None:
    at = fleet.addresses("hub", "middle", "far")
    start_home(fleet, remotes(at["hub"]))
    fleet.start("middle", PATIENT + cluster_block(at["middle"], at["far"]) + leafnode_listener(at["hub"]))
    fleet.start("far", PATIENT + cluster_block(at["far"], at["middle"]))


@contextmanager
def frozen(server: Server) -> Iterator[None]:
    pids = server.descendants()
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


@dataclass(frozen=True, slots=True, kw_only=True)
class Clients:
    """`js` and `near` are connected to `home`."""

    js: JetStreamClient
    near: RawClient
    far: RawClient

    async def wait_for_far_interest(self, subject: str) -> None:
        """Wait until `home` knows of the subscriptions that the far client has made."""
        await self.far.subscribe(subject, sid=subject)

        async def is_answered() -> bool:
            reply = await self.js.send(subject)
            await self.js.send("$JS.API.INFO")
            is_refused = (await self.js.client.expect_message()).subject == reply
            if is_refused:
                await self.js.client.expect_message()
            return not is_refused

        await eventually(is_answered, within_s=WAIT_S, what=f"interest in {subject}")
        assert (await self.far.expect_message(WAIT_S)).subject == subject

    async def delivered(self, consumer: str) -> int:
        count: int = (await self.js.api(f"CONSUMER.INFO.S.{consumer}"))["delivered"]["consumer_seq"]
        return count

    async def publish_and_read_near(self, count: int = COUNT) -> None:
        """Fill the stream, and require a consumer on `home` to get each message before the next is published."""
        for _ in range(count):
            seq = (await self.js.publish("S.data", PAYLOAD))["seq"]
            assert stream_seq(await self.near.expect_message(WAIT_S)) == seq


@asynccontextmanager
async def clients_of(fleet: Deployment, layout: Layout, *, far_user: str = "app") -> AsyncIterator[Clients]:
    layout(fleet)
    async with (
        jetstream_client(fleet["home"], "app") as js,
        raw_client(fleet["home"]) as near,
        raw_client(fleet["far"]) as far,
    ):
        await js.create_stream_when_ready("S", storage="memory", placement={"tags": ["home"]})
        await near.connect(user="app", headers=True, **{"pass": "app"})
        await far.connect(user=far_user, headers=True, **{"pass": far_user})
        await near.subscribe("near")
        await js.create_consumer("S", "near", deliver_subject="near", ack_policy="none", headers_only=True)
        yield Clients(js=js, near=near, far=far)
    assert all("Slow Consumer" not in server.log_text() for server in fleet.servers.values())


def stream_seq(delivery: Message) -> int:
    return int(delivery.reply.split(".")[-4])


async def read_seqs(client: RawClient, count: int) -> list[int]:
    return [stream_seq(await client.expect_message(WAIT_S)) for _ in range(count)]


@pytest.mark.parametrize(
    "layout", [route, gateway, leafnode, route_then_leafnode, gateway_then_leafnode, leafnode_then_route]
)
async def test_push_consumer_behind_a_blocked_link_pauses_alone(fleet: Deployment, layout: Layout) -> None:
    async with clients_of(fleet, layout) as clients:
        await clients.wait_for_far_interest("far")
        await clients.js.create_consumer("S", "far", deliver_subject="far", ack_policy="none")
        with frozen(fleet["far"]):
            await clients.publish_and_read_near()
            assert 0 < await clients.delivered("far") < COUNT
        assert await read_seqs(clients.far, COUNT) == list(range(1, COUNT + 1))


@pytest.mark.parametrize("layout", [route, gateway, leafnode, route_then_leafnode])
async def test_pull_consumer_serves_the_request_that_is_not_blocked(fleet: Deployment, layout: Layout) -> None:
    async with clients_of(fleet, layout) as clients, raw_client(fleet["home"]) as puller:
        await puller.connect(user="app", **{"pass": "app"})
        await puller.subscribe("healthy")
        await clients.wait_for_far_interest("far")
        await clients.js.create_consumer("S", "shared", ack_policy="none")
        pull = "$JS.API.CONSUMER.MSG.NEXT.S.shared"
        await puller.publish(pull, b"%d" % COUNT, reply="far")
        with frozen(fleet["far"]):
            await clients.publish_and_read_near()
            blocked = await clients.delivered("shared")
            assert 0 < blocked < COUNT
            await puller.send(f"PUB {pull} healthy 0\r\n\r\n".encode() * 10)
            assert await read_seqs(puller, 10) == list(range(blocked + 1, blocked + 11))
        assert await read_seqs(clients.far, COUNT - 10) == [*range(1, blocked + 1), *range(blocked + 11, COUNT + 1)]


@pytest.mark.parametrize("layout", [route, gateway, leafnode])
async def test_queue_group_continues_with_the_member_that_is_not_blocked(fleet: Deployment, layout: Layout) -> None:
    async with clients_of(fleet, layout) as clients, raw_client(fleet["home"]) as member:
        await member.connect(user="app", **{"pass": "app"})
        await clients.far.subscribe("work", queue="workers")
        await clients.wait_for_far_interest("marker")
        await clients.js.create_consumer(
            "S", "work", deliver_subject="work", deliver_group="workers", ack_policy="none"
        )
        with frozen(fleet["far"]):
            await clients.publish_and_read_near()
            blocked = await clients.delivered("work")
            assert 0 < blocked < COUNT
            await member.send(b"SUB work workers 1\r\n")
            assert await read_seqs(member, COUNT - blocked) == list(range(blocked + 1, COUNT + 1))
        assert await read_seqs(clients.far, blocked) == list(range(1, blocked + 1))


async def test_pull_through_a_service_import_is_held(fleet: Deployment) -> None:
    async with clients_of(fleet, route, far_user="guest") as clients:
        await clients.js.create_consumer("S", "imported", ack_policy="none")
        await clients.far.subscribe("far")
        await clients.far.publish("APP.API.CONSUMER.MSG.NEXT.S.imported", b"%d" % COUNT, reply="far")

        async def is_waiting() -> bool:
            return bool((await clients.js.api("CONSUMER.INFO.S.imported"))["num_waiting"])

        await eventually(is_waiting, within_s=WAIT_S, what="the pull request")
        with frozen(fleet["far"]):
            await clients.publish_and_read_near()
            assert 0 < await clients.delivered("imported") < COUNT
        assert await read_seqs(clients.far, COUNT) == list(range(1, COUNT + 1))


async def test_many_held_consumers_do_not_pause_their_stream(fleet: Deployment) -> None:
    consumers, count = 100, 6
    async with clients_of(fleet, route) as clients:
        await clients.wait_for_far_interest("far")
        for number in range(consumers):
            await clients.js.create_consumer("S", f"far{number}", deliver_subject="far", ack_policy="none")
        with frozen(fleet["far"]):
            await clients.publish_and_read_near(count)
        assert sorted(await read_seqs(clients.far, consumers * count)) == sorted([*range(1, count + 1)] * consumers)


@pytest.mark.parametrize("layout", [route_to_jetstream, leafnode, route_then_leafnode])
async def test_mirror_and_sources_behind_a_blocked_link_catch_up(fleet: Deployment, layout: Layout) -> None:
    origin = {"name": "S", "external": {"api": "$JS.home.API"}}
    config = {"storage": "memory", "placement": {"tags": ["far"]}}
    async with clients_of(fleet, layout) as clients, jetstream_client(fleet["far"], "app") as far:
        await far.create_stream_when_ready("MIRROR", subjects=[], mirror=origin, **config)
        await far.create_stream_when_ready("SOURCED", sources=[origin], **config)
        # Answered flow control requests widen the windows, which would otherwise keep the link from filling.
        await clients.publish_and_read_near(COUNT // 2)
        for copy in ("MIRROR", "SOURCED"):
            await far.wait_for_messages(copy, COUNT // 2, within_s=2 * WAIT_S)
        with frozen(fleet["far"]):
            await clients.publish_and_read_near()
        for copy in ("MIRROR", "SOURCED"):
            await far.wait_for_messages(copy, COUNT // 2 + COUNT, within_s=2 * WAIT_S)
