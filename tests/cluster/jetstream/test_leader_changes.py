"""JetStream API requests during leadership changes."""

from __future__ import annotations

import re
from pathlib import Path

import pytest
import trio

from natsfleet.shared.process.role_plan import JETSTREAM_ROLE
from tests.cluster.jetstream.test_placement import ACCOUNTS
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster
from tests.kit.raw_client import raw_client
from tests.kit.system_client import system_client
from tests.simulator.scenarios import simulated, simulated_cluster

CHANGES = 30
REQUESTS = 5
STOPS = 4


async def test_writes_wait_for_new_leader(tmp_path: Path) -> None:
    """nats-server rejects or drops requests that arrive during a leadership transfer."""
    async with (
        jetstream_cluster(tmp_path, more=ACCOUNTS) as cluster,
        cluster.client("n1") as js,
        system_client(cluster.servers["n2"]) as system,
    ):
        for change in range(CHANGES // 3):
            await system.request_with_retry("$JS.API.META.LEADER.STEPDOWN", within_s=CONVERGE_TIMEOUT_S)
            assert "error" not in await js.api_unchecked("STREAM.CREATE.S", name="S", num_replicas=3)
            await js.api("STREAM.LEADER.STEPDOWN.S")
            config = {"name": f"C{change}", "durable_name": f"C{change}"}
            created = await js.api_unchecked(f"CONSUMER.CREATE.S.C{change}", stream_name="S", config=config)
            assert "error" not in created


@pytest.mark.parametrize("request_subject", ["STREAM.NAMES", "STREAM.INFO.S"])
async def test_no_request_is_lost_during_stepdown(tmp_path: Path, request_subject: str) -> None:
    """The requests arrive between two leaders."""
    async with jetstream_cluster(tmp_path, more=ACCOUNTS) as cluster, cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        async with system_client(cluster.servers["n2"]) as system, raw_client(cluster.servers["n1"]) as raw:
            client = await raw.connect(headers=True, no_responders=True)
            await client.subscribe("_INBOX.asked.*", sid="1")
            for change in range(CHANGES):
                if request_subject == "STREAM.NAMES":
                    await system.request_with_retry("$JS.API.META.LEADER.STEPDOWN", within_s=CONVERGE_TIMEOUT_S)
                else:
                    await js.api("STREAM.LEADER.STEPDOWN.S")
                unanswered = {f"_INBOX.asked.{change}-{number}" for number in range(REQUESTS)}
                for reply in sorted(unanswered):
                    await client.send(f"PUB $JS.API.{request_subject} {reply} 0\r\n\r\n".encode())
                    await trio.lowlevel.checkpoint()
                while unanswered:
                    unanswered.discard((await client.expect_message(within_s=CONVERGE_TIMEOUT_S)).subject)


async def test_requests_are_answered_during_node_startup(tmp_path: Path) -> None:
    """Peers defer to the stream's node as soon as it rejoins, even if it is not serving yet."""
    async with jetstream_cluster(tmp_path, tags={"n3": "only"}) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream("S", placement={"tags": ["only"]})
        await cluster.stop("n3")
        async with raw_client(cluster.servers["n1"]) as raw, cluster.client("n2") as js, trio.open_nursery() as nursery:
            client = await raw.connect(headers=True, no_responders=True)
            await client.subscribe("_INBOX.asked.*", sid="1")
            nursery.start_soon(cluster.start("n3").wait_listening)
            unanswered = set()
            while "n3" not in cluster.servers:
                unanswered.add(reply := f"_INBOX.asked.{len(unanswered)}")
                await client.send(f"PUB $JS.API.STREAM.INFO.S {reply} 0\r\n\r\n".encode())
                await js.api_unchecked("STREAM.NAMES")
            while unanswered:
                unanswered.discard((await client.expect_message(within_s=CONVERGE_TIMEOUT_S)).subject)


async def test_stopping_leader_hands_off_requests(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path) as cluster, cluster.client("n1") as js:
        await js.create_stream("S", num_replicas=3)
        for _ in range(STOPS):
            await cluster.transfer_leadership("S", to="n3", via="n1")
            async with raw_client(cluster.servers["n1"]) as raw, trio.open_nursery() as nursery:
                client = await raw.connect(headers=True, no_responders=True)
                await client.subscribe("_INBOX.asked.*", sid="1")
                nursery.start_soon(cluster.stop, "n3")
                unanswered = set()
                while (await js.api_unchecked("STREAM.INFO.S")).get("cluster", {}).get("leader") in (None, "n3"):
                    unanswered.add(reply := f"_INBOX.asked.{len(unanswered)}")
                    await client.send(f"PUB $JS.API.STREAM.INFO.S {reply} 0\r\n\r\n".encode())
                while unanswered:
                    unanswered.discard((await client.expect_message(within_s=CONVERGE_TIMEOUT_S)).subject)
            await cluster.start("n3")


async def test_survivors_log_the_new_meta_leader(tmp_path, server_kind):
    async with jetstream_cluster(tmp_path, kind=server_kind) as cluster:

        async def agreed_leader():
            logged = {}
            for name, server in cluster.servers.items():
                lines = re.findall(
                    r"(?:Self is new JetStream cluster|new) metadata leader(?:: (\w+)/C1)?", server.log_text()
                )
                logged[name] = lines and (lines[-1] or name)
            return next((name for name in logged if all(each == name for each in logged.values())), "")

        await cluster.kill(await eventually(agreed_leader, within_s=CONVERGE_TIMEOUT_S))
        assert await eventually(agreed_leader, within_s=CONVERGE_TIMEOUT_S) in cluster.servers


@simulated
async def test_node_that_was_paused_follows_a_leader_that_has_restarted_meanwhile():
    """The stream worker reports the election, and the router the restart. The node may hear of them in either order."""
    async with simulated_cluster(more=ACCOUNTS) as cluster, system_client(cluster.servers["n1"]) as system:
        health = f"$SYS.REQ.SERVER.{cluster.servers['n2'].server_id}.HEALTHZ"

        async def is_led_by_n3():
            request = system.request_with_retry("$JS.API.META.LEADER.STEPDOWN", b'{"placement": {"preferred": "n3"}}')
            return "already leader" in (await request).get("error", {}).get("description", "")

        async def is_healthy():
            return (await system.request(health))["data"]["status"] == "ok"

        await cluster.wait_for_all_peers()
        await eventually(is_healthy)
        for _ in range(6):
            cluster.servers["n2"].roles[JETSTREAM_ROLE].process.pause()
            await cluster.kill("n3")
            await cluster.start("n3")
            await eventually(is_led_by_n3, within_s=30)
            cluster.resume("n2")
            await pace(1, why="n2 works through the events that have piled up")
            assert await is_healthy()


@pytest.mark.parametrize("dead", ["n2", "n3"])
@pytest.mark.parametrize(("fault", "delay_s"), [("kill", 0.05), ("pause", 0.5)])
@simulated
async def test_step_down_passes_over_a_follower_that_has_just_failed(dead, fault, delay_s):
    async with simulated_cluster() as cluster, cluster.client("n1") as js:
        await js.create_stream("S", subjects=["S"], num_replicas=3)
        await cluster.transfer_leadership("S", to="n1", via="n1")
        await cluster.wait_caught_up("S", via="n1")
        if fault == "kill":
            await cluster.kill(dead)
        else:
            cluster.servers[dead].roles[JETSTREAM_ROLE].process.pause()
        await pace(delay_s, why="the follower stays silent, for less than an election timeout")
        await js.api("STREAM.LEADER.STEPDOWN.S")
        assert (await js.publish("S"))["seq"] == 1
        assert (await cluster.cluster_info("S", via="n1"))["leader"] not in ("n1", dead)
