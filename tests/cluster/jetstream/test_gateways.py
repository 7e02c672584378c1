"""JetStream access across gateways, including clusters with streams of the same name."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
import trio

from tests.kit.clusters import cluster_config, connected_client
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import JETSTREAM, ClusterJetStreamClient, JetStreamClient
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster, jetstream_cluster
from tests.kit.servers import ServerKind, running_server

NEAR, FAR = "C1", "FAR"


@asynccontextmanager
async def remote_client(
    cluster: JetStreamCluster, kind: ServerKind, *, jetstream_config: str = ""
) -> AsyncIterator[JetStreamClient]:
    """Yield a client in a second cluster once the API responds.

    `jetstream_config` enables JetStream in that cluster too.
    """
    remotes = {NEAR: await gateway_port(cluster.servers["n1"])}
    config = gateway_config(name=FAR, remotes=remotes) + (jetstream_config or cluster_config(name=FAR))
    async with running_server(kind, config=config) as far, connected_client(far, headers=True) as client:
        js = await ClusterJetStreamClient(client).open()
        await eventually(js.is_available, within_s=CONVERGE_TIMEOUT_S, what="the JetStream API")
        yield js


async def wait_for_stream_interest(js: JetStreamClient, subject: str) -> None:
    """Wait until a stream's interest has crossed the gateway. The stream rejects the probes."""

    async def is_rejected() -> bool:
        with trio.move_on_after(1):
            return "error" in await js.publish(subject, b"", "Nats-Expected-Stream: another")
        return False

    await eventually(is_rejected, within_s=CONVERGE_TIMEOUT_S, what=f"interest in {subject}")


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: f"from-{kind.value}")
@pytest.mark.mixed
async def test_stream_access_across_gateway(kind: ServerKind, tmp_path: Path) -> None:
    async with (
        jetstream_cluster(tmp_path, more=gateway_config(name=NEAR)) as cluster,
        remote_client(cluster, kind) as js,
    ):
        assert (await js.create_stream("S", num_replicas=3))["cluster"]["name"] == NEAR
        if kind is not ServerKind.NATSFLEET:
            await wait_for_stream_interest(js, "S.1")
        for number in range(1, 4):
            assert (await js.publish(f"S.{number}", b"%d" % number))["seq"] == number

        await js.create_consumer("S", "PULL")
        if kind is not ServerKind.NATSFLEET:
            await js.wait_for_consumer_interest("S", "PULL")
        await js.pull("S", "PULL", {"batch": 3, "expires": 10**10})
        for number in range(1, 4):
            message = await js.next_delivery()
            assert message.payload == b"%d" % number
            await js.client.send(f"PUB {message.reply} 0\r\n\r\n".encode())

        async def all_are_acknowledged() -> bool:
            info = await js.api("CONSUMER.INFO.S.PULL")
            return bool(info["ack_floor"]["stream_seq"] == 3)

        await eventually(all_are_acknowledged)

        await js.create_consumer("S", "PUSH", deliver_subject="deliver.here", ack_policy="none")
        await js.client.send(b"SUB deliver.here push\r\n")
        assert [(await js.next_delivery()).payload for _ in range(3)] == [b"1", b"2", b"3"]


async def test_same_stream_name_is_isolated_per_cluster(tmp_path: Path) -> None:
    async with (
        jetstream_cluster(tmp_path / NEAR, more=gateway_config(name=NEAR)) as cluster,
        remote_client(cluster, ServerKind.NATSFLEET, jetstream_config=JETSTREAM.replace("n1", "far")) as far,
        cluster.client("n2") as near,
    ):
        for js in (far, near):
            await js.create_stream("S", subjects=[f"only.{js is far}"])
            await js.create_consumer("S", "C")
            assert (await js.publish(f"only.{js is far}", b"%d" % (js is far)))["seq"] == 1
            await js.pull("S", "C")
        delivered = [await js.next_delivery() for js in (far, near)]
        assert [message.payload for message in delivered] == [b"1", b"0"]
        await far.ack(delivered[0])
        info = await near.api("CONSUMER.INFO.S.C")
        assert (info["num_ack_pending"], info["ack_floor"]["stream_seq"]) == (1, 0)
        assert (await far.api("CONSUMER.INFO.S.C"))["num_ack_pending"] == 0
        assert (await far.api("STREAM.DELETE.S"))["success"]
        assert (await near.state("S"))["messages"] == 1


async def test_domain_prefix_selects_remote_cluster(tmp_path: Path) -> None:
    jetstream_config = "jetstream { store_dir: $FOLDER/js, domain: there }\nserver_name: far\n"
    near = jetstream_cluster(tmp_path / NEAR, more=gateway_config(name=NEAR), jetstream="domain: here")
    async with (
        near as cluster,
        remote_client(cluster, ServerKind.NATSFLEET, jetstream_config=jetstream_config) as js,
        cluster.client("n1") as local,
    ):
        await local.create_stream("S")
        await local.create_consumer("S", "C")
        await eventually(
            lambda: js.is_available(domain="here"), within_s=CONVERGE_TIMEOUT_S, what="the remote JetStream API"
        )
        api = "$JS.here.API"
        assert (await js.expect_api_error("STREAM.INFO.S", 10059)) == "stream not found"
        assert (await js.request(f"{api}.STREAM.INFO.S")).json()["config"]["name"] == "S"
        await wait_for_stream_interest(js, "S.1")
        assert (await js.publish("S.1", b"1"))["domain"] == "here"
        await js.send(f"{api}.CONSUMER.MSG.NEXT.S.C")
        await js.ack(await js.next_delivery())
        assert (await local.api("CONSUMER.INFO.S.C"))["ack_floor"]["stream_seq"] == 1
