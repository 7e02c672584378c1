"""Manage streams with the `nats` CLI on both servers, following the NATS documentation."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.conftest import Dial, StartServer
from tests.kit.eventually import eventually
from tests.kit.jetstream import JETSTREAM, JetStreamClient
from tests.kit.servers import Server
from tests.kit.tools import Tool, wait_for_interest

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
    "--defaults",
)

ADVISORY = "io.nats.jetstream.advisory.v1."
ADVISORY_TYPES = {
    "api_audit",
    "stream_action",
    "consumer_action",
    "nak",
    "terminated",
    "snapshot_complete",
    "restore_complete",
}


@pytest.fixture
def server(shared_server: StartServer) -> Server:
    return shared_server(JETSTREAM)


@pytest.fixture
def nats(server: Server, tmp_path: Path) -> Iterator[Tool]:
    yield Tool("nats", home=tmp_path, base_args=["--server", f"127.0.0.1:{server.client_port}", "--no-context"])


async def info(nats: Tool, *asset: str) -> dict[str, Any]:
    """Return the CLI's JSON info for a stream or a consumer."""
    kind = "stream" if len(asset) == 1 else "consumer"
    response: dict[str, Any] = json.loads((await nats.run(kind, "info", *asset, "-j")).out)
    return response


async def test_stream_and_consumer_lifecycle(server: Server, nats: Tool, tmp_path: Path) -> None:
    created = await nats.run("stream", "add", "ORDERS", *ORDERS)
    assert "Stream ORDERS was created" in created.text
    assert "ORDERS" in (await nats.run("stream", "ls")).text

    # Edit the stream from a configuration file.
    config = (await info(nats, "ORDERS"))["config"] | {"description": "all orders"}
    (tmp_path / "orders.json").write_text(json.dumps(config))
    await nats.run("stream", "edit", "ORDERS", "--config", "orders.json", "-f")
    assert (await info(nats, "ORDERS"))["config"]["description"] == "all orders"
    await nats.run("stream", "cp", "ORDERS", "ARCHIVE", "--subjects", "ORDERS_ARCHIVE.*", "--max-age", "2y")
    assert (await info(nats, "ARCHIVE"))["config"]["subjects"] == ["ORDERS_ARCHIVE.*"]
    await nats.run("stream", "rm", "ARCHIVE", "-f")

    # Publish messages, delete one, then purge.
    assert '"seq":1' in (await nats.run("req", "ORDERS.scratch", "hello")).text.replace(" ", "")
    await nats.run("pub", "ORDERS.scratch", "hello {{Count}}", "--count", "3")
    await eventually_messages(nats, 4)
    await nats.run("stream", "rmm", "ORDERS", "2", "-f")
    state = (await info(nats, "ORDERS"))["state"]
    assert (state["messages"], state["num_deleted"]) == (3, 1)
    await nats.run("stream", "purge", "ORDERS", "-f")
    assert (await info(nats, "ORDERS"))["state"]["messages"] == 0

    # Pull and push consumers.
    await nats.run(
        "consumer",
        "add",
        "ORDERS",
        "NEW",
        "--filter",
        "ORDERS.received",
        "--ack",
        "explicit",
        "--pull",
        "--deliver",
        "all",
        "--max-deliver=-1",
        "--sample",
        "100",
        "--defaults",
    )
    await nats.run(
        "consumer",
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
        "--max-deliver=20",
        "--defaults",
    )
    await nats.run(
        "consumer",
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
    assert re.findall("NEW|DISPATCH|MONITOR", (await nats.run("consumer", "ls", "ORDERS", "--names")).out) == [
        "DISPATCH",
        "MONITOR",
        "NEW",
    ]
    async with nats.running("sub", "monitor.ORDERS", "--raw") as monitor:
        await wait_for_interest(server, "monitor.ORDERS")
        for number in (1, 2, 3):
            await nats.run("req", "ORDERS.processed", f"order {number}")
        await eventually(lambda: "order 3" in monitor.text(), what="the last order on the monitor")
    assert re.findall(r"order \d", monitor.text()) == ["order 1", "order 2", "order 3"]
    for number in (1, 2):
        received = await nats.run("consumer", "next", "ORDERS", "DISPATCH", "--ack")
        assert f"order {number}" in received.text and "Acknowledged message" in received.text
    dispatch = await info(nats, "ORDERS", "DISPATCH")
    assert (dispatch["ack_floor"]["consumer_seq"], dispatch["num_pending"]) == (2, 1)
    assert "ORDERS" in (await nats.run("stream", "report")).text
    await nats.run("consumer", "rm", "ORDERS", "DISPATCH", "-f")
    await nats.run("stream", "rm", "ORDERS", "-f")


async def eventually_messages(nats: Tool, count: int) -> None:
    """Wait until the stream has `count` messages, since `nats pub` does not wait for a PubAck."""

    async def has_count() -> bool:
        messages: int = (await info(nats, "ORDERS"))["state"]["messages"]
        return messages == count

    await eventually(has_count, what=f"{count} messages")


async def test_key_value_commands(nats: Tool) -> None:
    await nats.run("kv", "add", "CONFIG", "--history", "5")
    for value in ("one", "two"):
        await nats.run("kv", "put", "CONFIG", "key.a", value)
    assert (await nats.run("kv", "get", "CONFIG", "key.a", "--raw")).out.strip() == "two"
    history = (await nats.run("kv", "history", "CONFIG", "key.a")).text
    assert "one" in history and "two" in history
    await nats.run("kv", "del", "CONFIG", "key.a", "-f")
    assert "key not found" in (await nats.run("kv", "get", "CONFIG", "key.a", fails=True)).text
    await nats.run("kv", "del", "CONFIG", "-f")


async def test_object_store_commands(nats: Tool, tmp_path: Path) -> None:
    content = bytes(range(256)) * 800
    (tmp_path / "object.bin").write_bytes(content)
    await nats.run("object", "add", "FILES")
    await nats.run("object", "put", "FILES", "object.bin", "--no-progress", "-f")
    await nats.run("object", "get", "FILES", "object.bin", "--output", "again.bin", "--no-progress", "-f")
    assert (tmp_path / "again.bin").read_bytes() == content
    assert "object.bin" in (await nats.run("object", "ls", "FILES")).out
    await nats.run("object", "del", "FILES", "-f")


async def test_responses_and_advisories_match_schemas(server: Server, nats: Tool, tmp_path: Path, login: Dial) -> None:
    subscriber = await login(server, headers=True)
    await subscriber.subscribe("$JS.EVENT.>")
    js = await JetStreamClient(await login(server, headers=True, no_responders=True)).open()
    documents = [
        await js.api("INFO"),
        await js.create_stream("FORM"),
        await js.api("STREAM.INFO.FORM"),
        await js.api("STREAM.LIST"),
    ]
    documents.append(await js.create_consumer("FORM", "C", sample_freq="100"))
    for ack_type in (b"-NAK", b"+TERM", b"+ACK"):
        await js.publish("FORM.a")
        await js.pull("FORM", "C")
        await js.ack(await js.next_delivery(), ack_type)
    documents.append(await js.api("CONSUMER.INFO.FORM.C"))
    await nats.run("stream", "backup", "FORM", "form", "--no-progress")
    await js.api("STREAM.DELETE.FORM")
    await nats.run("stream", "restore", "form", "--no-progress")
    while not {document["type"].removeprefix(ADVISORY) for document in documents} >= ADVISORY_TYPES:
        documents.append((await subscriber.expect_message()).json())
    await js.api("STREAM.DELETE.FORM")
    for document in {document["type"]: document for document in documents}.values():
        (tmp_path / "document.json").write_text(json.dumps(document))
        await nats.run("schema", "validate", document["type"], "document.json")
