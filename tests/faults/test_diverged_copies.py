"""A copy that returns after its group resumed without it stops serving its history and is quarantined."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import pytest

from tests.kit.direct_gets import STALE, try_direct_get, try_exchange
from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.network_namespaces import NetworkNamespaces, network_namespaces
from tests.kit.system_client import system_client

ACCOUNTS: Final = """
accounts { APP { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
no_auth_user: app
"""
RECOVERY_S: Final = 60.0
NOT_A_MEMBER: Final = 10044
REMOVAL_NOTICE: Final = "this node was removed while it was unreachable"


@asynccontextmanager
async def cluster_with_stream(
    directory: Path, *, replicas: int
) -> AsyncIterator[tuple[JetStreamCluster, NetworkNamespaces]]:
    """Run three nodes with the stream `S`, which has a consumer and one message."""
    with network_namespaces(("n1", "n2", "n3")) as networks:
        async with jetstream_cluster(directory, more=ACCOUNTS, networks=networks) as cluster:
            async with cluster.client("n1") as js:
                await js.create_stream_when_ready("S", num_replicas=replicas, allow_direct=True)
                await js.create_consumer("S", "C")
            await publish(cluster, "shared", via="n1")
            await cluster.wait_caught_up("S", via="n1", count=replicas)
            yield cluster, networks


async def publish(cluster: JetStreamCluster, text: str, *, via: str) -> None:
    async def is_stored() -> bool:
        async with cluster.client(via) as js:
            headers = header_block(f"Nats-Msg-Id: {text}")
            reply = await try_exchange(js, "S.key", text.encode(), headers=headers, within_s=1)
        return reply is not None and bool(reply.payload) and "error" not in reply.json()

    await eventually(is_stored, within_s=RECOVERY_S, what=f"a PubAck through {via}")


async def operate(cluster: JetStreamCluster, call: str, *, via: str, **body: str | int) -> None:
    """Repeat a request of the system account until it has taken effect."""

    async def is_done() -> bool:
        async with system_client(cluster.servers[via]) as system:
            request = json.dumps(body).encode()
            response = await system.request_with_retry(f"$JS.API.{call}", request, within_s=RECOVERY_S)
        return "error" not in response or response["error"]["err_code"] == NOT_A_MEMBER

    await eventually(is_done, within_s=RECOVERY_S, what=call)


def is_quarantined(cluster: JetStreamCluster, name: str) -> bool:
    """Return whether a node has set a stream's files aside."""
    return any((cluster.store(name) / "jetstream/quarantine").rglob("state.*"))


async def check_return(cluster: JetStreamCluster, returned: Sequence[str]) -> None:
    """Check that these nodes quarantine their copies, and serve nothing but the surviving history."""
    for name in returned:

        async def serves_survivor(name: str = name) -> bool:
            async with cluster.client(name) as js:
                answer = await try_direct_get(js, "S.S.key", within_s=1)
            assert answer is None or answer.payload in (b"", b"kept"), f"{name} answers from its old copy"
            return answer is not None and answer.payload == b"kept" and STALE not in answer.header

        await eventually(serves_survivor, within_s=RECOVERY_S, what=f"a current answer through {name}")
        await eventually(lambda name=name: is_quarantined(cluster, name), within_s=RECOVERY_S, what="the quarantine")
    await cluster.wait_ready()


async def wait_for_notice(cluster: JetStreamCluster, names: Sequence[str], notice: str) -> None:
    logs = [cluster.servers[name].log_text for name in names]
    await eventually(lambda: all(notice in log() for log in logs), within_s=RECOVERY_S, what=notice)


@pytest.mark.parametrize("kept_running", [True, False], ids=["partitioned", "stopped"])
async def test_majority_that_returns_after_a_rescue_is_quarantined(tmp_path: Path, kept_running: bool) -> None:
    lost = ("n2", "n3")
    async with cluster_with_stream(tmp_path, replicas=3) as (cluster, networks):
        networks.isolate("n1")
        await publish(cluster, "diverged", via="n2")
        if not kept_running:
            await cluster.kill(*lost)
        await operate(cluster, "META.RESCUE", via="n1", quorum_needed=1)
        for name in lost:
            await operate(cluster, "SERVER.REMOVE", via="n1", peer=name, force=True)
        await publish(cluster, "kept", via="n1")
        networks.heal()
        if kept_running:
            # The second node can learn of the recovery before it learns of its removal.
            await wait_for_notice(cluster, lost, "Restarting JetStream to rejoin the meta group")
        else:
            await cluster.start(*lost)
        await check_return(cluster, lost)
        async with cluster.client("n2") as js:
            await js.wait_for_consumer_interest("S", "C")
            await js.pull("S", "C", {"batch": 2})
            assert [(await js.next_delivery()).payload for _ in range(2)] == [b"shared", b"kept"]


async def test_removed_node_that_returns_from_a_partition_is_quarantined(tmp_path: Path) -> None:
    async with cluster_with_stream(tmp_path, replicas=2) as (cluster, networks):
        info = await cluster.cluster_info("S", via="n1")
        lost, survivor = info["leader"], info["replicas"][0]["name"]
        networks.isolate(lost)
        await operate(cluster, "SERVER.REMOVE", via=survivor, peer=lost)
        await publish(cluster, "kept", via=survivor)
        networks.heal()
        await wait_for_notice(cluster, [lost], REMOVAL_NOTICE)
        await check_return(cluster, [lost])
