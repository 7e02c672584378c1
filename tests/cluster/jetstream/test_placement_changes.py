"""Streams are updated, moved and scaled while a node is down or another change is under way."""

from __future__ import annotations

import shutil
import signal
from collections import Counter

import pytest

from natsfleet.jetstream_node.api.meta_leader.move_commits import MOVES_AT_ONCE
from natsfleet.jetstream_node.monitoring.incidents import CHECK_INTERVAL_S, STALLED_CHECKS
from tests.cluster.jetstream.test_placement import ACCOUNTS, TAGS, get_peer_names, is_settled, wait_for_stream
from tests.kit.eventually import eventually, pace
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster
from tests.kit.system_client import system_client
from tests.simulator.scenarios import simulated, simulated_cluster

CONFIG = {"name": "S", "subjects": ["S.>"]}


async def wait_until_offline(cluster, name):
    """Wait until the meta leader knows that a node is down, which it gives as a reason not to place a stream there."""
    async with cluster.client("n1") as js:

        async def is_refused():
            # Two replicas never fit on that node, so the request leaves no stream there.
            response = await js.api_unchecked(
                "STREAM.CREATE.PROBE", name="PROBE", num_replicas=2, placement={"tags": [f"az:{name[1]}"]}
            )
            return "peer offline" in response.get("error", {}).get("description", "")

        await eventually(js.is_available, within_s=CONVERGE_TIMEOUT_S, what="a meta leader")
        await eventually(is_refused, within_s=CONVERGE_TIMEOUT_S, what=f"{name} to count as offline")


async def lead_meta_group_on_n1(cluster):
    async with system_client(cluster.servers["n1"]) as system:

        async def is_leader():
            body = b'{"placement": {"preferred": "n1"}}'
            response = await system.request_with_retry(
                "$JS.API.META.LEADER.STEPDOWN", body, within_s=CONVERGE_TIMEOUT_S
            )
            return "already leader" in response.get("error", {}).get("description", "")

        await eventually(is_leader, within_s=CONVERGE_TIMEOUT_S, what="n1 to lead the meta group")


async def publish(js, count, subject="S.a"):
    await js.wait_for_stream_interest(subject)
    for _ in range(count):
        assert "seq" in await js.publish(subject)


@simulated
async def test_cancel_keeps_the_updates_made_during_the_move():
    async with simulated_cluster(more=ACCOUNTS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await lead_meta_group_on_n1(cluster)
        await js.create_stream("S", max_msgs=2, placement={"tags": ["az:1"]})
        cluster.pause("n3")
        await js.api("STREAM.UPDATE.S", **CONFIG, max_msgs=2, placement={"tags": ["az:3"]})
        await js.api("STREAM.UPDATE.S", name="S", subjects=["new"], max_msgs=10, placement={"tags": ["az:3"]})
        await publish(js, 5, "new")
        await cluster.kill("n3")
        waiting = {"description": "waiting for n3 to come online", "type": "quorum"}
        await wait_for_stream(js, "S", lambda info: info["cluster"]["desired"]["status"] == waiting)
        await js.api("STREAM.CANCEL_MOVE.S")
        info = await wait_for_stream(js, "S", is_settled)
        assert [info["config"][key] for key in ("subjects", "max_msgs", "placement")] == [
            ["new"],
            10,
            {"tags": ["az:1"]},
        ]
        assert info["state"]["messages"] == 5


@simulated
async def test_update_that_its_node_has_missed_is_enforced_and_a_later_one_is_refused():
    async with simulated_cluster(more=ACCOUNTS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await lead_meta_group_on_n1(cluster)
        config = {**CONFIG, "placement": {"tags": ["az:3"]}}
        await js.api("STREAM.CREATE.S", **config, max_msgs=2)
        await publish(js, 1)
        cluster.pause("n3")
        recorded = await js.expect_api_error("STREAM.UPDATE.S", 10008, **config, max_msgs=5)
        assert recorded.endswith("the change is recorded, and takes effect when the stream has a leader")
        await cluster.kill("n3")
        await wait_until_offline(cluster, "n3")
        await js.expect_api_error("STREAM.UPDATE.S", 10118, **config, max_msgs=3)
        await cluster.start("n3")
        await wait_for_stream(js, "S", is_settled)
        await publish(js, 8)
        info = await js.api("STREAM.INFO.S")
        assert (info["config"]["max_msgs"], info["state"]["messages"]) == (5, 5)


async def expect_survival(cluster, *, lost, returning):
    """The stream must need only its remaining replica and the node that was down while it changed."""
    async with cluster.client("n1") as js:
        await wait_for_stream(js, "S", is_settled)
        await publish(js, 2)
    await cluster.kill(lost)
    await cluster.start(returning)
    await cluster.wait_for_new_leader("S", via="n1", excluding=[lost])
    async with cluster.client("n1") as js:
        await publish(js, 1)
        assert (await js.state("S"))["messages"] == 6
    assert not any("recovered" in server.log_text() for server in cluster.servers.values())


@pytest.mark.parametrize("moment", ["before", "during", "before, with an outdated replica"])
@simulated
async def test_stream_scaled_up_without_a_node_survives_the_loss_of_another(moment):
    async with simulated_cluster(more=ACCOUNTS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await lead_meta_group_on_n1(cluster)
        is_outdated = "outdated" in moment
        host = (await js.create_stream("S", num_replicas=3 if is_outdated else 1))["cluster"]["leader"]
        await publish(js, 3)
        down, lost = ("n2", "n3") if host == "n3" else ("n3", "n2")
        if moment == "during":
            cluster.pause(down)
        else:
            await cluster.kill(down)
            await wait_until_offline(cluster, down)
        if is_outdated:
            await js.api("STREAM.UPDATE.S", **CONFIG, num_replicas=1)
            await wait_for_stream(js, "S", is_settled)
        await js.api("STREAM.UPDATE.S", **CONFIG, num_replicas=3)
        if moment == "during":
            await cluster.kill(down)
        await expect_survival(cluster, lost=lost, returning=down)


@pytest.mark.parametrize("change", ["peer removal", "move after creation"])
@simulated
async def test_stream_that_changed_a_peer_without_a_node_survives_the_loss_of_another(change):
    async with (
        simulated_cluster(count=5, more=ACCOUNTS, tags={**TAGS, "n5": '"az:5"'}) as cluster,
        cluster.client("n1") as js,
    ):
        await lead_meta_group_on_n1(cluster)
        await cluster.kill("n4")
        await wait_until_offline(cluster, "n4")
        tags = ["!az:5"] if change == "peer removal" else ["!az:2", "!az:5"]
        await js.create_stream("S", num_replicas=3, placement={"tags": tags})
        await publish(js, 3)
        if change == "peer removal":
            await cluster.kill("n3")
            await wait_until_offline(cluster, "n3")
            await js.api("STREAM.PEER.REMOVE.S", peer="n3")
        else:
            await js.api("STREAM.UPDATE.S", **CONFIG, num_replicas=3, placement={"tags": ["!az:3", "!az:5"]})
        await expect_survival(cluster, lost="n2", returning="n4")


@pytest.mark.parametrize("remedy", ["peer removal", "scale down"])
@simulated
async def test_stream_without_a_quorum_resumes_without_its_dead_peer(remedy):
    async with simulated_cluster(more=ACCOUNTS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await lead_meta_group_on_n1(cluster)
        dead = max(get_peer_names(await js.create_stream("S", num_replicas=2)))
        await publish(js, 3)
        await cluster.kill(dead)
        await wait_until_offline(cluster, dead)
        await js.expect_api_error("STREAM.UPDATE.S", 10008, **CONFIG, num_replicas=2, max_msgs=1)
        await js.expect_api_error("STREAM.PEER.EVACUATE.S", 10118, peer=dead)
        if remedy == "peer removal":
            await js.api("STREAM.PEER.REMOVE.S", peer=dead)
        else:
            await js.api_unchecked("STREAM.UPDATE.S", **CONFIG, num_replicas=1)
        await cluster.wait_caught_up("S", via="n1", count=2 if remedy == "peer removal" else 1)
        await wait_for_stream(js, "S", lambda info: is_settled(info) and dead not in get_peer_names(info))
        await publish(js, 1)
        await cluster.start(dead)
        quarantine = cluster.store(dead) / "jetstream" / "quarantine"
        await eventually(
            lambda: list(quarantine.glob("*")), within_s=CONVERGE_TIMEOUT_S, what="the old replica's files"
        )
        assert (await js.state("S"))["messages"] == 4


@simulated
async def test_evacuation_waits_for_a_spare_node_and_names_what_cannot_move():
    async with simulated_cluster(count=4, more=ACCOUNTS, tags=TAGS) as cluster, cluster.client("n1") as js:
        await lead_meta_group_on_n1(cluster)
        await cluster.kill("n4")
        await wait_until_offline(cluster, "n4")
        await js.create_stream("S", num_replicas=2, placement={"tags": ["!az:2"]})
        await js.create_stream("PINNED", placement={"tags": ["az:3"]})
        await publish(js, 3)
        async with system_client(cluster.servers["n1"]) as system:
            error = (await system.request_with_retry("$JS.API.SERVER.EVACUATE", b'{"peer": "n3"}'))["error"]
        assert error["err_code"] == 10075 and "1 stream, such as 'A > PINNED';" in error["description"]
        info = await js.api("STREAM.INFO.S")
        assert get_peer_names(info) == {"n1", "n3"}
        waiting = {"description": "waiting for a server that can replace n3", "type": "blocked"}
        assert info["cluster"]["desired"]["status"] == waiting
        await cluster.start("n4")
        info = await wait_for_stream(js, "S", lambda info: is_settled(info) and get_peer_names(info) == {"n1", "n4"})
        assert info["state"]["messages"] == 3


async def test_account_that_imports_the_api_or_has_lost_jetstream_gets_one_true_answer(tmp_path):
    accounts = """accounts {
        A { jetstream: enabled, users: [{user: a, password: a}], exports: [{service: "$JS.API.>", response: stream}] }
        GUEST { users: [{user: guest, password: guest}], imports: [{service: {account: A, subject: "$JS.API.>"}}] }
        B { jetstream: enabled, users: [{user: b, password: b}] }
    }
    no_auth_user: a"""
    async with jetstream_cluster(tmp_path, more=accounts) as cluster:
        async with jetstream_client(cluster.servers["n1"], "b") as js:
            await js.create_stream("S", num_replicas=3)
        for name, server in cluster.servers.items():
            async with jetstream_client(server, "guest") as js:
                await js.create_stream(name, num_replicas=3)
        for server in cluster.servers.values():
            server.config_path.write_text(server.config_path.read_text().replace("B { jetstream: enabled,", "B {"))
            server.signal(signal.SIGHUP)
            await eventually(lambda server=server: "Reloaded server configuration" in server.log_text())
        for server in cluster.servers.values():
            async with jetstream_client(server, "b") as js:
                await js.expect_api_error("STREAM.INFO.S", 10039)


async def test_move_avoids_a_node_that_the_stream_would_fill(tmp_path):
    limit = "max_file_store: 3MB"
    async with (
        jetstream_cluster(tmp_path, more=ACCOUNTS, tags=TAGS, jetstream=limit) as cluster,
        cluster.client("n1") as js,
    ):
        for name, tag in (("S", "az:1"), ("OTHER", "az:2")):
            await js.create_stream(name, placement={"tags": [tag]})
            await js.wait_for_stream_interest(f"{name}.a")
            for _ in range(4):
                assert "seq" in await js.publish(f"{name}.a", bytes(500_000))
        refusal = await js.expect_api_error("STREAM.UPDATE.S", 10005, **CONFIG, placement={"tags": ["az:2"]})
        assert "insufficient storage" in refusal
        await js.api("STREAM.UPDATE.S", **CONFIG, placement={"tags": ["!az:1"]})
        await wait_for_stream(js, "S", lambda info: get_peer_names(info) == {"n3"})


async def test_evacuation_of_many_streams_spreads_them(tmp_path):
    count = 3 * (MOVES_AT_ONCE + 2)
    async with jetstream_cluster(tmp_path, more=ACCOUNTS) as cluster, cluster.client("n1") as js:
        await cluster.wait_for_all_peers()
        for number in range(count):
            await js.create_stream(f"S{number}")
        async with system_client(cluster.servers["n1"]) as system:
            assert (await system.request("$JS.API.SERVER.EVACUATE", b'{"peer": "n3"}'))["success"]

        async def count_hosts():
            pages = [await js.try_api("STREAM.LIST", offset=offset) for offset in (0, 256)]
            infos = [info for page in pages for info in page.get("streams") or []]
            hosts = Counter(info["cluster"].get("leader") for info in infos if is_settled(info))
            return hosts.total() == count and hosts

        hosts = await eventually(count_hosts, within_s=60, what="all moves to end")
        assert hosts.keys() == {"n1", "n2"} and abs(hosts["n1"] - hosts["n2"]) <= 1


async def test_info_shows_a_peer_change_as_soon_as_it_is_accepted(tmp_path):
    async with jetstream_cluster(tmp_path, count=4, more=ACCOUNTS) as cluster, cluster.client("n1") as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        for _ in range(5):
            info = await wait_for_stream(js, "S", lambda info: is_settled(info) and len(get_peer_names(info)) == 3)
            leaving = info["cluster"]["replicas"][0]["name"]
            await eventually(lambda peer=leaving: js.try_api("STREAM.PEER.EVACUATE.S", peer=peer), what="a spare node")
            info = await js.api("STREAM.INFO.S")
            assert not is_settled(info) or leaving not in get_peer_names(info)


async def test_removal_of_a_server_is_announced(tmp_path):
    async with (
        jetstream_cluster(tmp_path, more=ACCOUNTS) as cluster,
        system_client(cluster.servers["n1"]) as system,
        system_client(cluster.servers["n1"]) as watcher,
    ):
        await cluster.wait_for_all_peers()
        await lead_meta_group_on_n1(cluster)
        async with system_client(cluster.servers["n3"]) as leaving:
            server_id = leaving.server_id
        await watcher.subscribe("$JS.EVENT.ADVISORY.SERVER.REMOVED")
        await cluster.kill("n3")
        assert (await system.request("$JS.API.SERVER.REMOVE", b'{"peer": "n3"}'))["success"]
        advisory = (await watcher.next_message()).json()
        assert advisory["type"] == "io.nats.jetstream.advisory.v1.server_removed"
        assert (advisory["server"], advisory["server_id"], advisory["cluster"]) == ("n3", server_id, "C1")


@simulated
async def test_streams_return_after_empty_nodes_have_formed_a_meta_group():
    async with simulated_cluster() as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", num_replicas=3)
            await publish(js, 3)
        await cluster.wait_caught_up("S", via="n1")
        await cluster.kill(*cluster.names)
        for name in ("n2", "n3"):
            shutil.rmtree(cluster.store(name))
        await cluster.start("n2", "n3")
        await cluster.wait_ready()
        await cluster.start("n1")
        async with cluster.client("n2") as js:
            await js.wait_for_messages("S", 3, within_s=60)


async def test_repeated_step_downs_reach_every_replica(shared_cluster):
    async with shared_cluster.client("n1") as js:
        await js.create_stream_when_ready("S", num_replicas=3)
        leaders = [await shared_cluster.wait_for_new_leader("S", via="n1", excluding=())]
        while len(set(leaders)) < 3:
            assert len(leaders) < 8, leaders
            await shared_cluster.wait_caught_up("S", via="n1")
            await js.api("STREAM.LEADER.STEPDOWN.S")
            leaders.append(await shared_cluster.wait_for_new_leader("S", via="n1", excluding=leaders[-1:]))


@simulated
async def test_removed_node_that_still_runs_says_that_it_was_removed():
    async with simulated_cluster(more=ACCOUNTS) as cluster:
        async with cluster.client("n1") as js:
            await js.create_stream_when_ready("S", num_replicas=3)
        await cluster.wait_caught_up("S", via="n1")
        async with system_client(cluster.servers["n1"]) as system:
            assert (await system.request_with_retry("$JS.API.SERVER.REMOVE", b'{"peer": "n3"}'))["success"]
        await cluster.wait_for_log("n3", "This node was removed from the JetStream cluster")
        await pace(3 * STALLED_CHECKS * CHECK_INTERVAL_S, why="a lost quorum is reported only after several checks")
        log = cluster.servers["n3"].log_text()
        assert (log.count("This node was removed"), "NO quorum" in log) == (1, False)
        await cluster.stop("n3")
        await cluster.start("n3")
        await cluster.wait_for_all_peers()
        await pace(3 * CHECK_INTERVAL_S, why="a removal is reported at the next check")
        assert "This node was removed" not in cluster.servers["n3"].log_text()  # the log of the new process
