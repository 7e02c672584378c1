"""Superclusters under late starts, partitions, lost stores and misconfiguration."""

from __future__ import annotations

import shutil
from contextlib import AsyncExitStack

import trio

from tests.faults.lengths import is_long_run
from tests.kit.eventually import eventually, pace
from tests.kit.fault_proxy import BlockedDirection, fault_proxy_to
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_superclusters import WAIT_S, Supercluster
from tests.kit.servers import ServerKind

__test__ = is_long_run()
"""These start up to six nodes each, so only `make faults` runs them."""
INTEREST_LAG_S = 0.1


async def start_behind_proxies(sites, stack):
    """Start clusters A and B with a proxy before each gateway port, and return the proxies by node."""
    proxies = {
        node: await stack.enter_async_context(fault_proxy_to(port)) for node, port in sites.gateway_ports.items()
    }
    sites.advertised = {node: proxy.port for node, proxy in proxies.items()}
    sites.start("B", "A")
    await sites.wait_for_group("A", "B")
    return proxies


async def test_streams_serve_on_both_sides_of_a_gateway_partition(fleet):
    sites = Supercluster(fleet, A=3, B=3)
    async with AsyncExitStack() as stack:
        proxies = await start_behind_proxies(sites, stack)
        for node in ("a1", "b1"):
            await sites.create(node, node, num_replicas=3)
        await sites.wait_for_group("A", "B")
        for proxy in proxies.values():
            proxy.block(BlockedDirection.BOTH)
        for node in ("a1", "b1"):

            async def has_no_meta_leader(node=node):
                return "leader" not in await sites.meta(node)

            await eventually(has_no_meta_leader, within_s=WAIT_S)
            assert await sites.publish(node, node, "1") == 1
        for proxy in proxies.values():
            proxy.unblock(blackhole_existing=False)
        await sites.wait_for_group("A", "B")
        await sites.api("a1", "STREAM.UPDATE.b1", name="b1", num_replicas=3, placement={"tags": ["in:A"]})
        assert (await sites.settled("b1", "b1"))["cluster"]["name"] == "A"
        assert await sites.publish("b1", "b1", "2") == 2


async def test_unused_meta_group_joins_and_survives_restarts_and_lost_files(fleet):
    sites = Supercluster(fleet, A=3, B=2)
    sites.start("A", "B", remotes="")
    await sites.wait_for_group("A")
    await sites.wait_for_group("B")
    await sites.create("b1", "FIRST")
    sites.start("B")
    await sites.wait_for_group("A", "B")
    await sites.create("a1", "S", num_replicas=3)
    await sites.publish("a1", "S", "1")
    await sites.wait_for_group("A", "B")
    sites.kill("A", "B")
    shutil.rmtree(fleet.folder / "a1")
    (fleet.folder / "a2/jetstream/node.json").write_text("corrupt")
    sites.start("A", "B")
    await sites.wait_for_group("A", "B")
    assert await sites.publish("b1", "S", "2") == 2


async def test_cluster_that_starts_alone_waits_and_other_domains_stay_apart(fleet):
    sites = Supercluster(fleet, A=1, B=1, C=2, D=2)
    sites.start("C")
    await sites.wait_for_log("c1", "Waiting for gateways to a majority of the clusters; not connected: A, B, D")
    sites.start("D", jetstream="domain: other")
    sites.start("B")
    await sites.wait_for_group("B", "C")
    await sites.wait_for_group("D")
    for node in ("b1", "d1"):
        assert (await sites.create(node, "S", subjects=[node]))["name"] == node[0].upper()
    sites.start("A")
    await sites.wait_for_group("A", "B", "C")
    assert (await sites.api("a1", "STREAM.INFO.S"))["cluster"]["name"] == "B"
    assert (await sites.request("a1", "$JS.other.API.STREAM.INFO.S", b""))["cluster"]["name"] == "D"


async def test_stalled_move_to_another_cluster_is_cancelled(fleet):
    sites = Supercluster(fleet, A=3, B=3)
    sites.start("A", "B")
    await sites.wait_for_group("A", "B")
    await sites.create("a1", "S", num_replicas=3)
    await sites.publish("a1", "S", "1")
    sites.kill("b3")

    async def is_moving():
        await sites.api("a1", "ACCOUNT.STREAM.MOVE.APP.S", user="sys", server="a1")
        return (await sites.api("a1", "STREAM.INFO.S"))["cluster"].get("desired")

    assert (await eventually(is_moving, within_s=WAIT_S))["name"] == "B"
    await sites.api("b1", "ACCOUNT.STREAM.CANCEL_MOVE.APP.S", user="sys")
    assert (await sites.settled("b1", "S"))["cluster"]["name"] == "A"
    assert await sites.publish("b1", "S", "2") == 2


async def test_cluster_with_a_duplicate_server_name_stays_separate(fleet):
    sites = Supercluster(fleet, A=3, B=3)
    sites.start("A", remotes="")
    await sites.wait_for_group("A")
    await sites.create("a1", "S", num_replicas=3)
    sites.start("b1", "b2")
    sites.start("b3", more="server_name: a3")
    await sites.wait_for_log("b1", "occur in both: a3")
    await sites.wait_for_group("A")
    assert await sites.publish("a1", "S", "1") == 1


async def test_requests_to_a_nats_server_cluster_are_not_executed_here(fleet):
    sites = Supercluster(fleet, A=2, B=3)
    fleet.kind = ServerKind.NATS_SERVER
    sites.start("B", remotes="")
    await sites.wait_for_group("B")
    fleet.kind = ServerKind.NATSFLEET
    sites.start("A")
    await sites.wait_for_group("A")
    await sites.create("a1", "S")
    await sites.publish("b1", "S", "1")
    assert "error" in await sites.api("b1", "STREAM.DELETE.S")
    assert await sites.publish("b1", "S", "2") == 2
    assert (await sites.api("a1", "STREAM.NAMES"))["streams"] == ["S"]


async def test_restore_response_does_not_overtake_the_interest_in_its_subject(fleet):
    """Messages cross a gateway from the dialer to the listener, and interest travels the other way."""
    sites = Supercluster(fleet, A=2, B=1)
    async with AsyncExitStack() as stack:
        proxies = await start_behind_proxies(sites, stack)

        async def release_interest() -> None:
            await pace(INTEREST_LAG_S, why="one direction of the gateway lags")
            for proxy in proxies.values():
                proxy.unblock(blackhole_existing=False)

        for node in ("a1", "b1"):
            async with jetstream_client(await sites.server(node), "app") as js, trio.open_nursery() as nursery:
                await eventually(js.is_available, within_s=WAIT_S)
                for proxy in proxies.values():
                    proxy.block(BlockedDirection.TO_DIALER)
                nursery.start_soon(release_interest)
                started = await js.api("STREAM.RESTORE.S", config={"name": "S"}, state={})
                response = await js.request(started["deliver_subject"], b"")
                assert not response.header.startswith(b"NATS/1.0 503"), f"no responders on {node}"
