"""The `nats` CLI against a JetStream cluster: replicated assets, reports and failover."""

from __future__ import annotations

import json
from pathlib import Path

from tests.cluster.jetstream.test_placement import ACCOUNTS
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, jetstream_cluster
from tests.kit.tools import Tool


async def test_replicated_stream_kv_and_object_store(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path / "nodes", more=ACCOUNTS) as cluster:
        url = f"127.0.0.1:{cluster.servers['n2'].client_port}"
        nats = Tool("nats", home=tmp_path, base_args=["--server", url, "--no-context"])
        admin = Tool("nats", home=tmp_path, base_args=["--server", f"sys:sys@{url}", "--no-context"])
        created = await nats.run("stream", "add", "ORDERS", "--subjects", "ORDERS.*", "--replicas", "3", "--defaults")
        assert "Stream ORDERS was created" in created.text and "Replicas: 3" in created.text
        await nats.run("pub", "ORDERS.new", "hello {{Count}}", "--count", "20", "--jetstream")
        await nats.run("consumer", "add", "ORDERS", "NEW", "--pull", "--defaults")
        assert "hello 1" in (await nats.run("consumer", "next", "ORDERS", "NEW", "--ack")).text
        report = (await nats.run("stream", "report")).text
        assert "ORDERS" in report and "n1" in report

        await nats.run("kv", "add", "CONFIG", "--replicas", "3")
        await nats.run("kv", "put", "CONFIG", "a", "1")
        assert (await nats.run("kv", "get", "CONFIG", "a", "--raw")).out.strip() == "1"
        await nats.run("object", "add", "FILES", "--replicas", "3")
        (tmp_path / "big").write_bytes(bytes(300_000))
        await nats.run("object", "put", "FILES", "big", "--no-progress")
        await nats.run("object", "get", "FILES", "big", "--output", "copy", "--no-progress")
        assert (tmp_path / "copy").read_bytes() == bytes(300_000)

        async def leader() -> str:
            info = json.loads((await nats.run("stream", "info", "ORDERS", "-j")).out)
            return str(info["cluster"]["leader"])

        before = await leader()
        await nats.run("stream", "cluster", "step-down", "ORDERS")
        assert await leader() != before
        server_report = (await admin.run("server", "report", "jetstream")).text
        assert all(name in server_report for name in cluster.names) and "RAFT Meta Group" in server_report

        await cluster.kill(await choose_node_to_kill(cluster.names, await leader(), connected_to="n2"))

        async def is_acked() -> bool:
            result = await nats.run("req", "ORDERS.new", "again", "--timeout", "1s", "--raw")
            return '"seq"' in result.text.replace(" ", "")

        await eventually(is_acked, within_s=CONVERGE_TIMEOUT_S, what="an acknowledgement after the loss of a node")


async def test_balance_commands_move_leaders(tmp_path: Path) -> None:
    async with jetstream_cluster(tmp_path / "nodes", more=ACCOUNTS) as cluster, cluster.client("n1") as js:
        url = f"127.0.0.1:{cluster.servers['n1'].client_port}"
        nats = Tool("nats", home=tmp_path, base_args=["--server", url, "--no-context"])
        names = [f"S{number}" for number in range(6)]
        for name in names:
            await js.create_stream_when_ready(name, num_replicas=3)
            await cluster.transfer_leadership(name, to="n1", via="n1")
        for number in range(12):
            await js.create_consumer("S0", f"C{number}")
        text = (await nats.run("consumer", "cluster", "balance", "S0")).text
        assert "Balanced" in text and "Unable" not in text
        text = (await nats.run("stream", "cluster", "balance")).text
        assert "Balanced" in text and "Unable" not in text
        for name in names:
            await cluster.wait_for_new_leader(name, via="n1", excluding=())

        async def are_spread() -> bool:
            return len({(await cluster.cluster_info(name, via="n1")).get("leader") for name in names}) == 3

        await eventually(are_spread, what="a leader on each node")


async def choose_node_to_kill(names: list[str], leader: str, *, connected_to: str) -> str:
    """Choose a node that the CLI is not connected to, preferably the leader."""
    return leader if leader != connected_to else next(name for name in names if name != connected_to)
