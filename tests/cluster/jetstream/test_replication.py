"""Replicated streams keep acknowledged messages when any node is killed."""

from __future__ import annotations

import shutil
from datetime import datetime
from pathlib import Path

import pytest

from tests.cluster.jetstream.test_placement import wait_for_stream
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind, running_server
from tests.simulator.scenarios import simulated, simulated_cluster

CONSUMER_NOT_FOUND = 10014


async def read_all(cluster: JetStreamCluster, node: str) -> list[bytes]:
    """Read all payloads of stream KEPT through a temporary consumer."""
    async with cluster.client(node) as js:
        count = (await js.state("KEPT"))["messages"]
        await js.api("CONSUMER.CREATE.KEPT.R", stream_name="KEPT", config={"name": "R", "ack_policy": "none"})
        await js.pull("KEPT", "R", str(count))
        payloads = [(await js.next_delivery()).payload for _ in range(count)]

        async def is_deleted() -> bool:
            # The request fails during a leader change and must be retried.
            response = await js.api_unchecked("CONSUMER.DELETE.KEPT.R")
            return "error" not in response or response["error"]["err_code"] == CONSUMER_NOT_FOUND

        await eventually(is_deleted, what="the consumer to be deleted")
        return payloads


async def test_stream_survives_leader_failure(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n1") as js:
            created = await js.create_stream("KEPT", num_replicas=3)
            assert datetime.fromisoformat(created["ts"]) >= datetime.fromisoformat(created["cluster"]["leader_since"])
            for number in range(20):
                assert (await js.publish("KEPT.a", b"%d" % number))["seq"] == number + 1
        victim = created["cluster"]["leader"]
        survivor = next(name for name in cluster.names if name != victim)
        await cluster.kill(victim)
        await cluster.wait_for_new_leader("KEPT", via=survivor, excluding=(victim,))
        async with cluster.client(survivor) as js:
            assert (await js.publish("KEPT.a", b"20"))["seq"] == 21
        assert await read_all(cluster, survivor) == [b"%d" % number for number in range(21)]
        await cluster.start(victim)
        await cluster.wait_caught_up("KEPT", via=survivor)
        assert await read_all(cluster, victim) == [b"%d" % number for number in range(21)]


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_stream_info_lists_alternates(tmp_path: Path, kind: ServerKind) -> None:
    async with jetstream_cluster(tmp_path, kind=kind) as cluster, cluster.client("n1") as js:
        await js.create_stream("ORIGIN")
        assert "alternates" not in await js.api("STREAM.INFO.ORIGIN")
        await js.api("STREAM.CREATE.COPY", name="COPY", mirror={"name": "ORIGIN"})

        # The origin's leader learns of the mirror asynchronously.
        info = await wait_for_stream(js, "ORIGIN", lambda info: "alternates" in info)
        # Alternates within a cluster are unordered.
        alternates = sorted(info["alternates"], key=lambda alternate: str(alternate["name"]))
        assert alternates == [{"name": name, "cluster": "C1"} for name in ("COPY", "ORIGIN")]


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: kind.value)
async def test_cluster_accepts_a_repeated_create_of_an_ephemeral_consumer(tmp_path: Path, kind: ServerKind) -> None:
    async with jetstream_cluster(tmp_path, kind=kind) as cluster, cluster.client("n1") as js:
        await js.create_stream("S")
        for _ in range(2):
            await js.api("CONSUMER.CREATE.S.C", stream_name="S", action="create", config={"name": "C"})


@simulated
async def test_replica_catches_up_after_disk_loss() -> None:
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            created = await js.create_stream("KEPT", num_replicas=3)
            for number in range(20):
                await js.publish("KEPT.a", b"%d" % number)
        victim = next(name for name in cluster.names if name not in ("n1", created["cluster"]["leader"]))
        await cluster.kill(victim)
        shutil.rmtree(cluster.store(victim))
        await cluster.start(victim)
        await cluster.wait_caught_up("KEPT", via="n1")
        await cluster.transfer_leadership("KEPT", to=victim, via="n1")
        assert await read_all(cluster, "n1") == [b"%d" % number for number in range(20)]


async def test_standalone_streams_migrate_to_cluster(tmp_path: Path) -> None:
    standalone_config = f'server_name: n1\njetstream {{ store_dir: "{tmp_path / "n1"}" }}\n'
    async with running_server(ServerKind.NATSFLEET, config=standalone_config) as server, raw_client(server) as client:
        js = await JetStreamClient(await client.connect(headers=True, no_responders=True)).open()
        await js.create_stream("KEPT")
        for number in range(5):
            await js.publish("KEPT.a", b"%d" % number)
    async with jetstream_cluster(tmp_path) as cluster:
        async with cluster.client("n2") as js:
            await js.api("STREAM.UPDATE.KEPT", name="KEPT", subjects=["KEPT.>"], num_replicas=3)
        await cluster.wait_caught_up("KEPT", via="n3")
        await cluster.kill("n1")
        await cluster.wait_for_new_leader("KEPT", via="n2", excluding=("n1",))
        assert await read_all(cluster, "n2") == [b"%d" % number for number in range(5)]
