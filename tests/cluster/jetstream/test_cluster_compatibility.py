"""Clustered JetStream looks the same to clients on natsfleet and nats-server."""

from __future__ import annotations

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from natsfleet.shared.wire.base62 import short_hash
from tests.cluster.jetstream.test_placement import ACCOUNTS, get_peer_names, wait_for_stream
from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster
from tests.kit.raw_client import RawClient
from tests.kit.servers import Server, ServerKind
from tests.kit.superclusters import read_until_pong
from tests.kit.system_client import SystemClient, system_client

TAGS = {"n1": '"az:1"', "n2": '"az:1"', "n3": '"az:2"', "n4": '"az:3"'}
ELECTED, LOST = "LEADER_ELECTED", "QUORUM_LOST"
DETECTION_TIMEOUT_S = 60.0
"""Maximum time for the cluster to detect a failed node."""


@asynccontextmanager
async def advisory_subscribers(server: Server) -> AsyncIterator[tuple[RawClient, SystemClient]]:
    """Yield advisory subscribers in the stream's account and in the system account."""
    async with connected_client(server) as subscriber, system_client(server) as system:
        await subscriber.send(b"SUB $JS.EVENT.ADVISORY.*.*.S.> 1\r\nSUB $JS.EVENT.ADVISORY.*.*.S 2\r\n")
        await system.client.send(b"SUB $JS.EVENT.ADVISORY.> 1\r\n")
        # Advisories of earlier events may still be in flight.
        for client in (subscriber, system.client):
            await read_until_pong(client)
        yield subscriber, system


async def next_advisory(subscriber: RawClient, subject: str) -> dict[str, Any]:
    while (
        message := await subscriber.expect_message(within_s=DETECTION_TIMEOUT_S)
    ).subject != f"$JS.EVENT.ADVISORY.{subject}":
        pass
    advisory: dict[str, Any] = message.json()
    return advisory


async def test_leader_elected_advisories(server_kind: ServerKind, tmp_path: Path) -> None:
    cluster_context = jetstream_cluster(
        tmp_path, count=4, kind=server_kind, more=ACCOUNTS, jetstream='unique_tag: "az:"', tags=TAGS
    )
    async with (
        cluster_context as cluster,
        cluster.client("n1") as js,
        advisory_subscribers(cluster.servers["n3"]) as (subscriber, system),
    ):
        for name in ("S", "T", "U"):
            created = await js.create_stream(name, num_replicas=3)
            assert {"n3", "n4"} < get_peer_names(created)
        error = await js.expect_api_error("STREAM.CREATE.V", 10005, name="V", num_replicas=4)
        assert error.startswith("no suitable peers for placement"), error
        assert (await js.api("CONSUMER.LIST.NONE"))["total"] == 0
        await js.expect_api_error("CONSUMER.NAMES.NONE", 10059)

        durable = await js.create_consumer("S", "C")
        assert len(durable["cluster"]["replicas"]) == 2
        ephemeral = await js.api("CONSUMER.CREATE.S.E", stream_name="S", config={"name": "E", "ack_policy": "explicit"})
        assert set(ephemeral["cluster"]) == {"name", "leader"}
        elected = await next_advisory(subscriber, f"CONSUMER.{ELECTED}.S.C")
        assert (elected["type"], elected["consumer"]) == (
            "io.nats.jetstream.advisory.v1.consumer_leader_elected",
            "C",
        )
        assert len(elected["replicas"]) == 3 and "account" not in elected

        await js.pull("S", "C", {"batch": 1, "expires": 60 * 10**9})

        async def is_waiting() -> bool:
            return bool((await js.try_api("CONSUMER.INFO.S.C")).get("num_waiting"))

        await eventually(is_waiting, within_s=CONVERGE_TIMEOUT_S, what="a pending pull request")
        await js.send("$JS.API.CONSUMER.LEADER.STEPDOWN.S.C")
        if server_kind is ServerKind.NATSFLEET:
            assert "success" in (await js.client.expect_message()).json()
            await eventually(is_waiting, within_s=CONVERGE_TIMEOUT_S, what="the pull request on the next leader")
        else:
            while b"409 Leadership Change" not in (await js.client.expect_message()).header:
                pass
        await eventually(
            lambda: js.try_api("STREAM.LEADER.STEPDOWN.S"), within_s=CONVERGE_TIMEOUT_S, what="a leader that steps down"
        )
        elected = await next_advisory(subscriber, f"STREAM.{ELECTED}.S")
        assert (elected["stream"], elected["leader"] in cluster.names, "account" in elected) == ("S", True, False)
        assert (await system.next_message(f"STREAM.{ELECTED}.S", within_s=CONVERGE_TIMEOUT_S)).json()["account"] == "A"

        async with system_client(cluster.servers["n3"]) as requester:
            await eventually(lambda: requester.request("$JS.API.META.LEADER.STEPDOWN"), within_s=CONVERGE_TIMEOUT_S)
        elected = (await system.next_message(f"DOMAIN.{ELECTED}", within_s=CONVERGE_TIMEOUT_S)).json()
        assert elected["leader"] in {short_hash(name) for name in cluster.names}
        assert (elected["cluster"], len(elected["replicas"])) == ("C1", 4)


async def test_quorum_loss_is_reported(server_kind: ServerKind, tmp_path: Path) -> None:
    tags = {name: name for name in ("n1", "n2", "n3")}
    async with jetstream_cluster(tmp_path, kind=server_kind, more=ACCOUNTS, tags=tags) as cluster:
        async with cluster.client("n1") as js:
            leader = (await js.create_stream("S", num_replicas=3))["cluster"]["leader"]
            others = [name for name in cluster.names if name != leader]
            await js.create_stream("GONE", placement={"tags": others[:1]})
            await wait_for_stream(js, "S", lambda info: all(peer["current"] for peer in info["cluster"]["replicas"]))
        async with advisory_subscribers(cluster.servers[leader]) as (subscriber, system):
            healthz = "$SYS.REQ.SERVER.ID.HEALTHZ"
            await cluster.kill(others[0])
            async with cluster.client(leader) as js:
                request = {"stream_name": "GONE", "config": {"durable_name": "C"}}

                async def is_rejected() -> bool:
                    try:
                        response = await js.api_unchecked("CONSUMER.CREATE.GONE.C", **request)
                    except AssertionError:
                        return False  # The meta leader may be down too.
                    return bool(response.get("error", {}).get("err_code") == 10023)

                if server_kind is ServerKind.NATSFLEET:  # nats-server did not respond within a minute.
                    await eventually(
                        is_rejected,
                        within_s=DETECTION_TIMEOUT_S,
                        what="consumer creation on the offline stream to fail",
                    )
            await cluster.kill(others[1])
            lost = await next_advisory(subscriber, f"STREAM.{LOST}.S")
            assert (lost["type"], len(lost["replicas"])) == ("io.nats.jetstream.advisory.v1.stream_quorum_lost", 3)
            assert (await system.next_message(f"STREAM.{LOST}.S", within_s=DETECTION_TIMEOUT_S)).json()[
                "account"
            ] == "A"

            async def is_unavailable() -> bool:
                return bool((await system.request(healthz))["data"]["status"] == "unavailable")

            await eventually(is_unavailable, within_s=DETECTION_TIMEOUT_S, what="HEALTHZ to report unavailable")
            assert (await system.request(healthz, b'{"js-server-only":true}'))["data"]["status"] == "ok"
