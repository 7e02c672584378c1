"""Stream placement, moves and scaling without message loss."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trio

from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster, jetstream_cluster
from tests.kit.system_client import system_client
from tests.simulator.scenarios import simulated, simulated_cluster

ACCOUNTS = """
accounts {
    $SYS { users: [{user: sys, password: sys}] }
    A { jetstream: enabled, users: [{user: a, password: a}] }
}
no_auth_user: a
"""
TAGS = {"n1": '"az:1"', "n2": '"az:2"', "n3": '"az:3"', "n4": '"az:4"'}


def get_peer_names(info: dict[str, Any]) -> set[str]:
    """Return the names of the stream's leader and replicas."""
    cluster = info.get("cluster", {})
    return {cluster.get("leader", ""), *(replica["name"] for replica in cluster.get("replicas", []))}


def is_settled(info: dict[str, Any]) -> bool:
    """Return whether no reconfiguration is in progress."""
    return "desired" not in info["cluster"]


async def wait_for_stream(
    js: JetStreamClient, stream: str, condition: Callable[[dict[str, Any]], bool]
) -> dict[str, Any]:
    """Poll the stream's info until `condition` holds, and return it."""

    async def poll() -> dict[str, Any]:
        info = await js.try_api(f"STREAM.INFO.{stream}")
        return info if info and condition(info) else {}

    return await eventually(poll, within_s=CONVERGE_TIMEOUT_S, what=f"{stream} to reach the expected state")


async def test_placement_tags_select_nodes(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        created = await js.create_stream("ONE", placement={"tags": ["AZ:2"]})
        assert created["cluster"] == {"name": "C1", "leader": "n2"}
        for _ in range(3):
            await js.publish("ONE.a")
        moved = {"name": "ONE", "subjects": ["ONE.>"], "placement": {"tags": ["az:3"]}}
        move_and_scale_error = "can not move and scale a stream in a single update"
        assert await js.expect_api_error("STREAM.UPDATE.ONE", 10123, **moved, num_replicas=3) == move_and_scale_error
        await js.api("STREAM.UPDATE.ONE", **moved)
        info = await wait_for_stream(js, "ONE", lambda info: get_peer_names(info) == {"n3"})
        assert info["state"]["messages"] == 3
        tag_error = "no suitable peers for placement, tags not matched ['gpu']"
        assert (
            await js.expect_api_error("STREAM.CREATE.TWO", 10005, name="TWO", placement={"tags": ["gpu"]}) == tag_error
        )
        peer_error = await js.expect_api_error("STREAM.CREATE.TWO", 10005, name="TWO", num_replicas=5)
        assert peer_error == "no suitable peers for placement"


async def test_peer_removal_and_scaling_keep_messages(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path, count=4) as cluster, cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        for number in range(50):
            await js.publish("S.a", b"%d" % number)
        leader = (await wait_for_stream(js, "S", lambda info: "leader" in info["cluster"]))["cluster"]["leader"]
        assert await js.expect_api_error("STREAM.LEADER.STEPDOWN.S", 10005, placement={"preferred": leader})
        await js.api("STREAM.LEADER.STEPDOWN.S")
        info = await wait_for_stream(js, "S", lambda info: info["cluster"].get("leader", leader) != leader)

        victim, free = info["cluster"]["replicas"][0]["name"], (set(cluster.names) - get_peer_names(info)).pop()
        assert await js.expect_api_error("STREAM.PEER.REMOVE.S", 10040, peer=free) == "peer not a member"
        await js.api("STREAM.PEER.REMOVE.S", peer=victim)
        await wait_for_stream(
            js,
            "S",
            lambda info: free in get_peer_names(info) and victim not in get_peer_names(info) and is_settled(info),
        )

        config = {"name": "S", "subjects": ["S.>"]}
        await js.api("STREAM.UPDATE.S", **config, num_replicas=1)
        await wait_for_stream(js, "S", is_settled)
        await js.api("STREAM.UPDATE.S", **config, num_replicas=3)
        info = await wait_for_stream(js, "S", lambda info: len(get_peer_names(info)) == 3 and is_settled(info))
        assert info["state"]["messages"] == 50
        assert await js.expect_api_error("STREAM.CANCEL_MOVE.S", 10129) == "stream reconfiguration not in progress"


@pytest.mark.parametrize("storage", ["file", "memory"])
async def test_leader_that_leaves_the_group_records_its_deliveries(tmp_path: Path, storage: str) -> None:
    """A leader logs deliveries up to 250 ms late, and a small stream moves in less time than that."""
    async with jetstream_cluster(tmp_path, count=4, tags=TAGS) as cluster, cluster.client("n1") as js:

        async def deliver_one(stream: str, **config: Any) -> str:
            leader: str = (await js.create_stream(stream, storage=storage, **config))["cluster"]["leader"]
            await js.create_consumer(stream, "C", ack_policy="explicit")
            await js.wait_for_stream_interest(f"{stream}.a")
            await js.wait_for_consumer_interest(stream, "C")
            await js.publish(f"{stream}.a")
            await js.pull(stream, "C")
            await js.next_delivery()
            return leader

        async def check_next_leader(stream: str, leader: str) -> None:
            await wait_for_stream(js, stream, lambda info: is_settled(info) and leader not in get_peer_names(info))
            info = await js.api(f"CONSUMER.INFO.{stream}.C")
            assert (info["delivered"]["stream_seq"], info["num_ack_pending"], info["num_pending"]) == (1, 1, 0)

        leader = await deliver_one("THREE", num_replicas=3)
        await js.api("STREAM.PEER.REMOVE.THREE", peer=leader)
        await check_next_leader("THREE", leader)

        leader = await deliver_one("ONE", placement={"tags": ["az:2"]})
        await js.api("STREAM.UPDATE.ONE", name="ONE", subjects=["ONE.>"], storage=storage, placement={"tags": ["az:3"]})
        await check_next_leader("ONE", leader)


async def test_requests_are_answered_while_the_leader_leaves_the_group(shared_cluster: JetStreamCluster) -> None:
    async with shared_cluster.client("n1") as js:
        await js.create_stream("S", placement={"tags": ["az:1"]})
        await js.create_consumer("S", "C")

        async def keep_asking(name: str) -> None:
            async with shared_cluster.client(name) as observer:
                while True:
                    await observer.api("CONSUMER.INFO.S.C")

        async def move_to(number: int) -> None:
            await js.api("STREAM.UPDATE.S", name="S", subjects=["S.>"], placement={"tags": [f"az:{number}"]})
            await wait_for_stream(js, "S", lambda info: is_settled(info) and get_peer_names(info) == {f"n{number}"})

        async with trio.open_nursery() as nursery:
            for name in shared_cluster.names:
                nursery.start_soon(keep_asking, name)
            for number in [2, 3, 1] * 10:
                await move_to(number)
            nursery.cancel_scope.cancel()


@simulated
async def test_removed_server_is_replaced() -> None:
    async with simulated_cluster(count=4, more=ACCOUNTS) as cluster, cluster.client("n1") as js:
        created = await js.create_stream("S", num_replicas=3)
        victim = next(name for name in get_peer_names(created) if name != "n1")
        await cluster.kill(victim)
        await wait_for_stream(
            js, "S", lambda info: any(peer.get("offline") for peer in info["cluster"].get("replicas", []))
        )
        async with system_client(cluster.servers["n1"]) as system:
            await system.request_with_retry("$JS.API.META.LEADER.STEPDOWN", within_s=CONVERGE_TIMEOUT_S)

            async def removed() -> bool:
                response = await system.request_with_retry("$JS.API.SERVER.REMOVE", b'{"peer": "%s"}' % victim.encode())
                return response.get("success") or response["error"]["err_code"] == 10044

            await eventually(removed, within_s=CONVERGE_TIMEOUT_S, what="the node to be removed")
        await wait_for_stream(
            js, "S", lambda info: victim not in get_peer_names(info) and len(get_peer_names(info)) == 3
        )


@simulated
async def test_offline_stream_and_lost_quorum_return_errors() -> None:
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("ONE")
            host = (await js.api("STREAM.INFO.ONE"))["cluster"]["leader"]
        await cluster.kill(host)
        survivors = [name for name in cluster.names if name != host]
        async with cluster.client(survivors[0]) as js:
            await eventually(js.is_available, within_s=CONVERGE_TIMEOUT_S, what="a new meta leader")
            assert await js.expect_api_error("STREAM.INFO.ONE", 10118) == "stream is offline"
            await js.expect_api_error("STREAM.LIST", 10118)
            await js.create_stream("THREE", num_replicas=3)
            await cluster.kill(survivors[1])
            unavailable = "JetStream system temporarily unavailable"

            async def is_unavailable() -> bool:
                error = (await js.api_unchecked("STREAM.NAMES")).get("error", {})
                return bool(error.get("description") == unavailable)

            await eventually(is_unavailable, within_s=CONVERGE_TIMEOUT_S, what="an unavailable error")
