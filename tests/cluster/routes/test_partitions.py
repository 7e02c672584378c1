"""Route partitions that leave TCP connections open: detection by pings, and recovery."""

from __future__ import annotations

from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager

import pytest

from tests.cluster.soak import audit as audits
from tests.cluster.soak.audit import audit
from tests.cluster.soak.harness import Origin, SoakCluster, open_soak_cluster
from tests.cluster.soak.members import Member
from tests.kit.eventually import eventually
from tests.kit.fault_proxy import BlockedDirection, FaultProxy, fault_proxy_to
from tests.kit.ports import free_ports
from tests.kit.servers import ServerKind

PINGS = 'ping_interval: "1s"\nping_max: 2\n'
"""A route survives a two-second stall of a server or of the proxies."""
SLOW_PINGS = 'ping_interval: "5s"\nping_max: 2\n'
DETECTION_TIMEOUT_S = 8.0
RECOVERY_TIMEOUT_S = 10.0

MIXES = {"ours-ours": (2, 0), "ours-real": (1, 1)}
THREE = {"ours": (3, 0), "mixed": (2, 1)}
Proxies = dict[tuple[Member, Member], FaultProxy]


@asynccontextmanager
async def proxied_cluster(counts: tuple[int, int], *, pings: str = PINGS) -> AsyncIterator[tuple[SoakCluster, Proxies]]:
    """Run a cluster with one proxy for each ordered pair of servers."""
    async with AsyncExitStack() as stack:
        cluster = await stack.enter_async_context(open_soak_cluster(seed=1, ours=counts[0], real=counts[1]))
        proxies: Proxies = {}
        # Advertise a closed port so that gossip cannot create routes that bypass the proxies.
        [closed_port] = free_ports(1)
        for dialler in cluster.members:
            for listener in cluster.members:
                if listener is not dialler:
                    proxies[dialler, listener] = await stack.enter_async_context(fault_proxy_to(listener.cluster_port))
            dialler.route_ports = [proxy.port for (own, _), proxy in proxies.items() if own is dialler]
            dialler.extra_cluster_config = f'advertise: "127.0.0.1:{closed_port}"\n{pings}'
        await cluster.heal()
        await audit(cluster)
        yield cluster, proxies


def drop_one_way(proxies: Proxies, sender: Member, receiver: Member) -> None:
    """Block traffic from `sender` to `receiver`, whichever side solicited the route."""
    proxies[sender, receiver].block(BlockedDirection.TO_LISTENER)
    proxies[receiver, sender].block(BlockedDirection.TO_DIALER)


def partition(proxies: Proxies, one: Member, other: Member) -> None:
    """Block all traffic between two servers."""
    proxies[one, other].block(BlockedDirection.BOTH)
    proxies[other, one].block(BlockedDirection.BOTH)


def heal(proxies: Proxies, *, drop_pending: bool) -> None:
    for proxy in proxies.values():
        proxy.unblock(blackhole_existing=drop_pending)


async def wait_for_disconnect(one: Member, others: Iterable[Member]) -> None:
    """Wait until both ends have dropped the routes between `one` and `others`.

    In a partition of one direction, nats-server lists each route that it dials anew until the handshake times out. Only
    the routes that it has at the start of the wait count.
    """
    pairs = [pair for other in others for pair in ((one, other), (other, one))]

    async def list_routes(viewer: Member, gone: Member) -> set[int]:
        page = await viewer.get_json("/routez")
        return {row["rid"] for row in page["routes"] if row["remote_id"] == gone.server_id}

    earlier = {pair: await list_routes(*pair) for pair in pairs}

    async def is_disconnected() -> bool:
        for viewer, gone in pairs:
            routes = await list_routes(viewer, gone)
            if routes & earlier[viewer, gone] if viewer.kind is ServerKind.NATS_SERVER else routes:
                return False
        return True

    await eventually(is_disconnected, within_s=DETECTION_TIMEOUT_S, what="both sides to disconnect")


async def churn_clients(cluster: SoakCluster) -> None:
    for _ in range(20):
        await cluster.churn()


@pytest.mark.parametrize("drop_pending", [False, True], ids=["late", "never"])
@pytest.mark.parametrize("mix", MIXES)
async def test_recovery_after_partition(mix: str, drop_pending: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    """In-flight data is either delayed or dropped."""
    monkeypatch.setattr(audits, "ROUTES_S", RECOVERY_TIMEOUT_S)
    async with proxied_cluster(MIXES[mix]) as (cluster, proxies):
        one, other = cluster.members
        partition(proxies, one, other)
        await churn_clients(cluster)
        await wait_for_disconnect(one, [other])
        await churn_clients(cluster)
        heal(proxies, drop_pending=drop_pending)
        await audit(cluster)


@pytest.mark.matrix
@pytest.mark.parametrize("sender", [0, 1], ids=["first", "second"])
@pytest.mark.parametrize("mix", MIXES)
async def test_one_way_partition_is_detected(mix: str, sender: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "ROUTES_S", RECOVERY_TIMEOUT_S)
    async with proxied_cluster(MIXES[mix]) as (cluster, proxies):
        drop_one_way(proxies, cluster.members[sender], cluster.members[1 - sender])
        await churn_clients(cluster)
        await wait_for_disconnect(cluster.members[0], [cluster.members[1]])
        await churn_clients(cluster)
        heal(proxies, drop_pending=False)
        await audit(cluster)


@pytest.mark.parametrize("mix", THREE)
async def test_cluster_continues_without_isolated_server(mix: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(audits, "ROUTES_S", RECOVERY_TIMEOUT_S)
    async with proxied_cluster(THREE[mix]) as (cluster, proxies):
        isolated, *rest = cluster.members
        for other in rest:
            partition(proxies, isolated, other)
        await wait_for_disconnect(isolated, rest)
        # No messages may be lost between the remaining servers.
        isolated.disturbed = True
        cluster.start_traffic()
        await churn_clients(cluster)
        begun = cluster.published
        await eventually(lambda: cluster.published > begun + 200, what="some traffic")
        heal(proxies, drop_pending=True)
        await audit(cluster)


@pytest.mark.parametrize("mix", MIXES)
async def test_routes_survive_short_partition(mix: str) -> None:
    """Data sent during the partition arrives late on the same route."""
    async with proxied_cluster(MIXES[mix], pings=SLOW_PINGS) as (cluster, proxies):
        one, other = cluster.members
        routes = {row["rid"] for row in (await one.get_json("/routez"))["routes"]}
        partition(proxies, one, other)
        message = cluster.next_message_id("A")
        cluster.steady_from[message] = Origin(one, one.probers["A"].name)
        await one.probers["A"].publish("steady.0", message.encode())
        await churn_clients(cluster)
        heal(proxies, drop_pending=False)
        await audit(cluster)
        assert {row["rid"] for row in (await one.get_json("/routez"))["routes"]} == routes
