"""Run the JetStream administration walkthrough from the NATS documentation with the `nats` CLI, on a three-node
cluster.
"""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S, JetStreamCluster, jetstream_cluster
from tests.kit.servers import ServerKind
from tests.kit.tools import Tool, parse_tables, wait_for_interest

YEAR_NS = 365 * 24 * 3600 * 1_000_000_000
ORDERS = (
    "--subjects",
    "ORDERS.*",
    "--ack",
    "--max-msgs=-1",
    "--max-bytes=-1",
    "--max-age=1y",
    "--storage",
    "file",
    "--retention",
    "limits",
    "--max-msg-size=-1",
    "--discard=old",
    "--replicas",
    "3",
    "--defaults",
)


class CliSession:
    """The `nats` CLI, connected to node `n2`."""

    def __init__(self, cluster: JetStreamCluster, home: Path) -> None:
        self.server = cluster.servers["n2"]
        self.home = home
        self.nats = Tool(
            "nats", home=home, base_args=["--server", f"127.0.0.1:{self.server.client_port}", "--no-context"]
        )

    async def run(self, *args: str, fails: bool = False) -> str:
        """Run a command and return its output."""
        return (await self.nats.run(*args, fails=fails)).text

    async def run_json(self, *args: str) -> Any:
        """Run a command with `-j` and return the decoded JSON."""
        return json.loads((await self.nats.run(*args, "-j")).out)

    async def state(self, stream: str) -> dict[str, Any]:
        """Return a stream's state."""
        state: dict[str, Any] = (await self.run_json("str", "info", stream))["state"]
        return state

    async def wait_for_messages(self, stream: str, messages: int) -> None:
        """Wait until a stream has exactly this many messages."""

        async def has_count() -> bool:
            return bool((await self.state(stream))["messages"] == messages)

        await eventually(has_count, within_s=CONVERGE_TIMEOUT_S, what=f"{messages} messages in {stream}")

    async def wait_for_consumer(self, stream: str, consumer: str, pending: int) -> None:
        """Wait until a restored consumer has a leader that reports `pending` messages.

        In nats-server, a consumer can become leader before its local stream replica has caught up. It then has nothing
        to deliver, and a pull request times out.
        """

        async def ready() -> bool:
            info = await self.run_json("con", "info", stream, consumer)
            return bool(info.get("cluster", {}).get("leader")) and info["num_pending"] == pending

        await eventually(
            ready, within_s=CONVERGE_TIMEOUT_S, what=f"a leader of {consumer} with {pending} messages to deliver"
        )


@asynccontextmanager
async def cli_session(kind: ServerKind, home: Path) -> AsyncIterator[CliSession]:
    async with jetstream_cluster(home / "nodes", kind=kind) as cluster:
        yield CliSession(cluster, home)


async def test_stream_and_consumer_administration(server_kind: ServerKind, tmp_path: Path) -> None:
    async with cli_session(server_kind, tmp_path) as cli:
        account = await cli.run("account", "info")
        assert re.search(r"Streams: 0\b", account) and "Storage: 0 B" in account, account
        await check_stream_commands(cli)
        await check_message_commands(cli)
        await check_consumer_commands(cli)
        await check_delivery(cli)


async def check_stream_commands(cli: CliSession) -> None:
    """Create, list, inspect, copy and edit streams."""
    created = await cli.run("str", "add", "ORDERS", *ORDERS)
    assert "Stream ORDERS was created" in created
    for line in ("Subjects: ORDERS.*", "Replicas: 3", "Storage: File", "Retention: Limits", "Maximum Age: 1y"):
        assert line in created, created
    assert "ORDERS" in await cli.run("str", "ls")
    output = await cli.run("str", "info", "ORDERS")
    assert "Information for Stream ORDERS created" in output and "Leader: n" in output, output
    info = await cli.run_json("str", "info", "ORDERS")
    config = info["config"]
    assert (config["subjects"], config["max_age"], config["num_replicas"]) == (["ORDERS.*"], YEAR_NS, 3)
    assert (info["state"]["messages"], info["state"]["first_seq"], info["state"]["last_seq"]) == (0, 0, 0)

    copied = await cli.run("str", "cp", "ORDERS", "ARCHIVE", "--subjects", "ORDERS_ARCHIVE.*", "--max-age", "2y")
    assert "Subjects: ORDERS_ARCHIVE.*" in copied and "Maximum Age: 2y" in copied, copied
    await cli.run("str", "rm", "ARCHIVE", "-f")
    await cli.run("str", "rm", "ORDERS", "-f")

    # Create the stream from a file with the wrong subjects, then correct them.
    (cli.home / "orders.json").write_text(json.dumps(config | {"subjects": ["ORDERS.new"]}))
    assert "Stream ORDERS was created" in await cli.run("str", "add", "ORDERS", "--config", "orders.json")
    assert (await cli.run_json("str", "info", "ORDERS"))["config"]["subjects"] == ["ORDERS.new"]
    assert "Stream ORDERS was updated" in await cli.run("str", "edit", "ORDERS", "--subjects", "ORDERS.*", "-f")
    (cli.home / "orders.json").write_text(json.dumps(config | {"description": "all orders"}))
    await cli.run("str", "edit", "ORDERS", "--config", "orders.json", "-f")
    edited = (await cli.run_json("str", "info", "ORDERS"))["config"]
    assert edited == config | {"description": "all orders"}


async def check_message_commands(cli: CliSession) -> None:
    """Publish to a stream, delete one message, purge the stream and delete it."""
    await cli.run("pub", "ORDERS.scratch", "hello")
    await cli.wait_for_messages("ORDERS", 1)
    assert re.search(r'"stream": ?"ORDERS", ?"seq": ?2', await cli.run("req", "ORDERS.scratch", "hello"))
    await cli.run("req", "ORDERS.scratch", "hello")
    state = await cli.state("ORDERS")
    assert (state["messages"], state["first_seq"], state["last_seq"]) == (3, 1, 3)

    await cli.run("str", "rmm", "ORDERS", "2", "-f")
    assert "no message found" in await cli.run("str", "get", "ORDERS", "2", fails=True)
    assert "hello" in await cli.run("str", "get", "ORDERS", "3")
    assert (await cli.state("ORDERS"))["num_deleted"] == 1
    await cli.run("str", "purge", "ORDERS", "-f")
    state = await cli.state("ORDERS")
    assert (state["messages"], state["bytes"], state["first_seq"], state["last_seq"]) == (0, 0, 4, 3)

    await cli.run("str", "rm", "ORDERS", "-f")
    assert "No Streams defined" in await cli.run("str", "ls")
    await cli.run("str", "add", "ORDERS", *ORDERS)


async def check_consumer_commands(cli: CliSession) -> None:
    """Create pull and push consumers from flags and from a file, then list and inspect them."""
    assert "No Consumers defined" in await cli.run("con", "ls", "ORDERS")
    new = await cli.run(
        "con",
        "add",
        "ORDERS",
        "NEW",
        "--sample",
        "100",
        "--filter",
        "ORDERS.received",
        "--ack",
        "explicit",
        "--pull",
        "--deliver",
        "all",
        "--max-deliver",
        "20",
        "--defaults",
    )
    for line in (
        "Pull Mode: true",
        "Filter Subject: ORDERS.received",
        "Deliver Policy: All",
        "Ack Policy: Explicit",
        "Ack Wait: 30.00s",
        "Maximum Deliveries: 20",
        "Sampling Rate: 100",
    ):
        assert line in new, new
    await cli.run(
        "con",
        "add",
        "ORDERS",
        "DISPATCH",
        "--filter",
        "ORDERS.processed",
        "--ack",
        "explicit",
        "--pull",
        "--deliver",
        "all",
        "--sample",
        "100",
        "--max-deliver",
        "20",
        "--defaults",
    )
    monitor = await cli.run(
        "con",
        "add",
        "ORDERS",
        "MONITOR",
        "--ack",
        "none",
        "--target",
        "monitor.ORDERS",
        "--deliver",
        "last",
        "--replay",
        "instant",
        "--filter",
        "",
        "--defaults",
    )
    assert "Delivery Subject: monitor.ORDERS" in monitor and "Ack Policy: None" in monitor, monitor
    config = (await cli.run_json("con", "info", "ORDERS", "MONITOR"))["config"]
    (cli.home / "monitor.json").write_text(json.dumps(config))
    await cli.run("con", "rm", "ORDERS", "MONITOR", "-f")
    await cli.run("con", "add", "ORDERS", "--config", "monitor.json")
    assert (await cli.run_json("con", "info", "ORDERS", "MONITOR"))["config"] == config

    assert (await cli.run("con", "ls", "ORDERS", "--names")).split() == ["DISPATCH", "MONITOR", "NEW"]
    output = await cli.run("con", "info", "ORDERS", "DISPATCH")
    assert "Information for Consumer ORDERS > DISPATCH" in output and "Unprocessed Messages: 0" in output, output


async def check_delivery(cli: CliSession) -> None:
    """Pull and acknowledge messages, and check that the push consumer delivers them with their original subject."""
    async with cli.nats.running("sub", "monitor.ORDERS") as monitor:
        await wait_for_interest(cli.server, "monitor.ORDERS")
        for number in (1, 2, 3):
            await cli.run("pub", "ORDERS.processed", f"order {number}")
            await cli.wait_for_messages("ORDERS", number)
        for number in (1, 2):
            received = await cli.run("con", "next", "ORDERS", "DISPATCH")
            assert "subj: ORDERS.processed" in received and f"order {number}" in received, received
            assert "Acknowledged message" in received, received
        assert "order 3" in await cli.run("req", "$JS.API.CONSUMER.MSG.NEXT.ORDERS.DISPATCH", "")
        await eventually(lambda: "order 3" in monitor.text(), what="the last order on the monitor")
    seen = monitor.text()
    assert re.findall(r"order \d", seen) == ["order 1", "order 2", "order 3"]
    assert len(re.findall(r'Received on "ORDERS.processed"', seen)) == 3, seen
    info = await cli.run_json("con", "info", "ORDERS", "DISPATCH")
    assert (info["delivered"]["stream_seq"], info["ack_floor"]["stream_seq"], info["num_ack_pending"]) == (3, 2, 1)


async def test_mirrors_and_sources_walkthrough(server_kind: ServerKind, tmp_path: Path) -> None:
    async with cli_session(server_kind, tmp_path) as cli:
        for name in ("ORDERS", "RETURNS"):
            await cli.run(
                "s",
                "add",
                name,
                "--storage",
                "memory",
                "--subjects",
                f"{name}.*",
                "--replicas",
                "3",
                "--max-age",
                "1h",
                "--defaults",
            )
        archive = await cli.run(
            "s",
            "add",
            "ARCHIVE",
            "--source",
            "ORDERS",
            "--source",
            "RETURNS",
            "--storage",
            "file",
            "--replicas",
            "3",
            "--defaults",
        )
        assert "Stream ARCHIVE was created" in archive and "Sources:" in archive, archive
        report = await cli.run(
            "s",
            "add",
            "REPORT",
            "--mirror",
            "ARCHIVE",
            "--storage",
            "file",
            "--replicas",
            "1",
            "--max-age",
            "30d",
            "--defaults",
        )
        assert "Stream REPORT was created" in report and "Mirror: ARCHIVE" in report, report

        for name, text in (("ORDERS", "ORDER"), ("RETURNS", "RETURN")):
            await cli.run("req", f"{name}.new", f"{text} {{{{Count}}}}", "--count", "100")
        await cli.wait_for_messages("ARCHIVE", 200)
        await cli.wait_for_messages("REPORT", 200)
        assert "Source Information:" in await cli.run("stream", "info", "ARCHIVE")
        assert "Mirror Information:" in await cli.run("stream", "info", "REPORT")

        output, source_rows = parse_tables(await cli.run("s", "report", "--dot", "replication.dot"))
        summary = {row["Stream"]: (row["Storage"], row["Messages"], row["Replicas"].count("n")) for row in output}
        assert summary == {
            "ORDERS": ("Memory", "100", 3),
            "RETURNS": ("Memory", "100", 3),
            "ARCHIVE": ("File", "200", 3),
            "REPORT": ("File", "200", 1),
        }
        lags = sorted(
            (row["Stream"], row["Kind"], row["Source Stream"], row["Lag"], row["Error"]) for row in source_rows
        )
        assert lags == [
            ("ARCHIVE", "Source", "ORDERS", "0", ""),
            ("ARCHIVE", "Source", "RETURNS", "0", ""),
            ("REPORT", "Mirror", "ARCHIVE", "0", ""),
        ]
        assert all(row["Active"] != "never" for row in source_rows), source_rows
        graph = (cli.home / "replication.dot").read_text()
        assert all(f'label="{name}"' in graph for name in summary) and graph.count("->") == 3, graph
        # A mirror stores messages exactly as its origin does, including their source headers.
        assert (await cli.state("REPORT"))["bytes"] == (await cli.state("ARCHIVE"))["bytes"]


async def test_stream_and_account_backup_restore(server_kind: ServerKind, tmp_path: Path) -> None:
    async with cli_session(server_kind, tmp_path) as cli:
        await cli.run("str", "add", "ORDERS", *ORDERS)
        await cli.run("con", "add", "ORDERS", "NEW", "--pull", "--ack", "explicit", "--defaults")
        await cli.run("req", "ORDERS.new", "order {{Count}}", "--count", "100")
        assert "order 1" in await cli.run("con", "next", "ORDERS", "NEW")
        before = await cli.state("ORDERS")

        assert "Received" in await cli.run("stream", "backup", "ORDERS", "backup1", "--no-progress")
        await cli.run("str", "rm", "ORDERS", "-f")
        assert 'Restored stream "ORDERS"' in await cli.run("stream", "restore", "backup1", "--no-progress")
        assert await cli.state("ORDERS") == before
        await cli.wait_for_consumer("ORDERS", "NEW", pending=99)
        assert "order 2" in await cli.run("con", "next", "ORDERS", "NEW")

        assert "Streams: 1" in await cli.run("account", "backup", "all", "-f")
        await cli.run("str", "rm", "ORDERS", "-f")
        await cli.run("account", "restore", "all")
        assert await cli.state("ORDERS") == before
        await cli.wait_for_consumer("ORDERS", "NEW", pending=98)
        assert "order 3" in await cli.run("con", "next", "ORDERS", "NEW")
