"""Streams of one cluster, used from another one; and clusters that keep streams of the same name."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from tests.kit.clusters import client_of, cluster_config
from tests.kit.eventually import eventually
from tests.kit.gatewaypeer import gateway_config, gateway_port
from tests.kit.jetstream import JETSTREAM, Asker
from tests.kit.servers import ServerKind, running_server
from tests.kit.stream_clusters import AGREE_S, StreamCluster, stream_cluster

NEAR, FAR = "C1", "FAR"


@asynccontextmanager
async def beside(cluster: StreamCluster, kind: ServerKind, *, own: str = "") -> AsyncIterator[Asker]:
    """A client of another cluster, as soon as it gets answers about streams. `own` is what makes that keep some, too."""
    remotes = {NEAR: await gateway_port(cluster.servers["n1"])}
    config = gateway_config(name=FAR, remotes=remotes) + (own or cluster_config(name=FAR))
    async with running_server(kind, config=config) as far, client_of(far, headers=True) as client:
        js = await Asker(client).open()
        await eventually(js.is_served, within_s=AGREE_S, what="answers about streams")
        yield js


@pytest.mark.parametrize("kind", list(ServerKind), ids=lambda kind: f"from-{kind.value}")
@pytest.mark.mixed
async def test_streams_are_used_from_another_cluster(kind: ServerKind, tmp_path: Path) -> None:
    async with stream_cluster(tmp_path, more=gateway_config(name=NEAR)) as cluster, beside(cluster, kind) as js:
        assert (await js.stream("S", num_replicas=3))["cluster"]["name"] == NEAR
        for number in range(1, 4):
            assert (await js.publish(f"S.{number}", b"%d" % number))["seq"] == number

        await js.consumer("S", "PULL")
        await js.pull("S", "PULL", {"batch": 3, "expires": 10**10})
        for number in range(1, 4):
            message = await js.received()
            assert message.payload == b"%d" % number
            await js.client.send(f"PUB {message.reply} 0\r\n\r\n".encode())

        async def all_are_acknowledged() -> bool:
            info = await js.api("CONSUMER.INFO.S.PULL")
            return bool(info["ack_floor"]["stream_seq"] == 3)

        await eventually(all_are_acknowledged)

        await js.consumer("S", "PUSH", deliver_subject="deliver.here", ack_policy="none")
        await js.client.send(b"SUB deliver.here push\r\n")
        assert [(await js.received()).payload for _ in range(3)] == [b"1", b"2", b"3"]


async def test_clusters_keep_streams_of_the_same_name_apart(tmp_path: Path) -> None:
    async with (
        stream_cluster(tmp_path / NEAR, more=gateway_config(name=NEAR)) as cluster,
        beside(cluster, ServerKind.OURS, own=JETSTREAM.replace("n1", "far")) as far,
        cluster.asker("n2") as near,
    ):
        for js in (far, near):
            await js.stream("S", subjects=[f"only.{js is far}"])
            await js.consumer("S", "C")
            assert (await js.publish(f"only.{js is far}", b"%d" % (js is far)))["seq"] == 1
            await js.pull("S", "C")
        delivered = [await js.received() for js in (far, near)]
        assert [message.payload for message in delivered] == [b"1", b"0"]
        await far.ack(delivered[0])
        info = await near.api("CONSUMER.INFO.S.C")
        assert (info["num_ack_pending"], info["ack_floor"]["stream_seq"]) == (1, 0)
        assert (await far.api("CONSUMER.INFO.S.C"))["num_ack_pending"] == 0
        assert (await far.api("STREAM.DELETE.S"))["success"]
        assert (await near.state("S"))["messages"] == 1


async def test_streams_of_another_cluster_are_reached_by_its_domain(tmp_path: Path) -> None:
    own = "jetstream { store_dir: $FOLDER/js, domain: there }\nserver_name: far\n"
    near = stream_cluster(tmp_path / NEAR, more=gateway_config(name=NEAR), jetstream="domain: here")
    async with near as cluster, beside(cluster, ServerKind.OURS, own=own) as js, cluster.asker("n1") as local:
        await local.stream("S")
        await local.consumer("S", "C")
        await eventually(lambda: js.is_served(domain="here"), within_s=AGREE_S, what="answers of the other cluster")
        api = "$JS.here.API"
        assert (await js.refused("STREAM.INFO.S", 10059)) == "stream not found"
        assert (await js.ask(f"{api}.STREAM.INFO.S")).json()["config"]["name"] == "S"
        assert (await js.publish("S.1", b"1"))["domain"] == "here"
        await js.send(f"{api}.CONSUMER.MSG.NEXT.S.C")
        await js.ack(await js.received())
        assert (await local.api("CONSUMER.INFO.S.C"))["ack_floor"]["stream_seq"] == 1
