"""What the other nodes say about a node that has left, and about the streams that only it hosts."""

from __future__ import annotations

import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Final

import pytest
import trio

from natsfleet.shared.wire.jetstream_errors import ErrorCode
from tests.kit.direct_gets import try_exchange
from tests.kit.eventually import eventually, every
from tests.kit.jetstream import JetStreamClient
from tests.kit.jetstream_clusters import JetStreamCluster, jetstream_cluster
from tests.kit.monitoring import get
from tests.simulator.scenarios import simulated, simulated_cluster

TAGS: Final = {"n3": "far", "n4": "far", "n5": "other"}
PROMPT_S: Final = 3.0
"""Less than the 4 s for which a request waits for a leader."""


@asynccontextmanager
async def cluster_with_stream_on_n3(directory: Path) -> AsyncIterator[JetStreamCluster]:
    async with jetstream_cluster(directory, tags=TAGS, more='http: "127.0.0.1:-1"') as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", placement={"tags": ["far"]})
        yield cluster


async def list_names(js: JetStreamClient) -> list[str] | None:
    return (await js.try_api("CONSUMER.NAMES.S", within_s=1.5)).get("consumers")


async def list_recorded_names(js: JetStreamClient) -> list[str] | None:
    """The record may lack a consumer, so the names come with an error."""
    answer = await try_exchange(js, "$JS.API.CONSUMER.NAMES.S", within_s=1.5)
    response = answer.json() if answer and answer.payload else {}
    return response["consumers"] if response.get("error", {}).get("err_code") == ErrorCode.STREAM_OFFLINE else None


async def test_every_request_during_a_stop_is_answered(tmp_path: Path) -> None:
    async with cluster_with_stream_on_n3(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_consumer("S", "C", filter_subject="S.none", max_waiting=100_000)
        subjects = ("$JS.API.STREAM.PURGE.S", "S.a", "$JS.API.CONSUMER.MSG.NEXT.S.C")
        stopping, unanswered = cluster.servers["n3"], dict[str, str]()
        stopping.signal(signal.SIGTERM)
        async for _ in every(0.005):
            for subject in subjects:
                unanswered[await js.send(subject)] = subject
            if not stopping.is_running():
                break
        with trio.move_on_after(PROMPT_S):
            while unanswered:
                message = await js.client.expect_message()
                assert b"temporarily unavailable" not in message.payload
                unanswered.pop(message.subject, None)
        assert not set(unanswered.values())


async def test_all_nodes_show_a_stopped_node_as_offline(tmp_path: Path) -> None:
    async with cluster_with_stream_on_n3(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("R", num_replicas=3)
        await cluster.transfer_leadership("R", to="n1", via="n1")
        await cluster.wait_caught_up("R", via="n1")
        await cluster.stop("n3")
        for _ in range(2):  # the engine answers a repeated request
            replicas = (await js.api("STREAM.INFO.R"))["cluster"]["replicas"]
            assert [each["name"] for each in replicas if each.get("offline")] == ["n3"]
        for server in cluster.servers.values():
            jsz = (await get(server, "/jsz?streams=true")).json()
            stream = next(each for each in jsz["account_details"][0]["stream_detail"] if each["name"] == "R")
            assert [each["name"] for each in stream["cluster"]["replicas"] if each.get("offline")] == ["n3"]


@simulated
async def test_replicated_stream_is_offline_as_soon_as_its_last_host_has_stopped() -> None:
    async with simulated_cluster(count=5, tags=TAGS) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", num_replicas=2, placement={"tags": ["far"]})
        await cluster.stop("n3")
        await cluster.stop("n4")
        with trio.fail_after(PROMPT_S):
            await js.expect_api_error("STREAM.INFO.S", ErrorCode.STREAM_OFFLINE)
        await cluster.start("n3", "n4")
        await js.wait_for_stream_interest("S.a")


@pytest.mark.parametrize("ending", ["stop", "pause"])
async def test_consumers_of_an_offline_stream_are_listed_and_deleted(tmp_path: Path, ending: str) -> None:
    async with cluster_with_stream_on_n3(tmp_path) as cluster, cluster.client("n1") as js:
        for name in ("KEEP", "OLD"):
            await js.create_consumer("S", name)
        if ending == "stop":
            await cluster.stop("n3")
        else:
            await eventually(lambda: b"OLD" in read_logs(cluster.store("n1")), what="the names in the meta log")
            cluster.pause("n3")
        assert await eventually(lambda: list_recorded_names(js), within_s=20, what="the names") == ["KEEP", "OLD"]
        listed = await js.api_unchecked("CONSUMER.LIST.S")
        assert listed["error"]["err_code"] == ErrorCode.STREAM_OFFLINE
        assert (listed["total"], listed["missing"]) == (2, ["KEEP", "OLD"])

        await js.expect_api_error("CONSUMER.INFO.S.KEEP", ErrorCode.CONSUMER_OFFLINE)

        if ending == "stop":
            assert (await js.api("CONSUMER.DELETE.S.OLD"))["success"]
            assert await list_recorded_names(js) == ["KEEP"]
            await js.expect_api_error("CONSUMER.INFO.S.OLD", ErrorCode.CONSUMER_NOT_FOUND)
            await cluster.start("n3")
            assert (await eventually(lambda: js.try_api("STREAM.INFO.S")))["state"]["consumer_count"] == 1
        else:
            assert "(n3)" in await js.expect_api_error("CONSUMER.DELETE.S.OLD", ErrorCode.STREAM_OFFLINE)
            cluster.resume("n3")
            await eventually(lambda: js.try_api("STREAM.INFO.S"), what="the stream")
            await js.api("CONSUMER.DELETE.S.OLD")
        assert await list_names(js) == ["KEEP"]
        await js.create_consumer("S", "OLD")
        await cluster.kill("n3")
        await cluster.start("n3")
        await eventually(lambda: js.try_api("STREAM.INFO.S"), within_s=10, what="the stream")
        assert await list_names(js) == ["KEEP", "OLD"]


def read_logs(store: Path) -> bytes:
    return b"".join(path.read_bytes() for path in store.glob("jetstream/log/*.log"))
