"""JetStream administration with the `nats` CLI: `server report`, `check`, `request` and `watch`, and `events`."""

from __future__ import annotations

import json
import re
from collections.abc import AsyncIterator
from dataclasses import dataclass
from pathlib import Path

import pytest

from tests.kit.clusters import connected_client
from tests.kit.eventually import eventually
from tests.kit.jetstream import JetStreamClient
from tests.kit.servers import Server, ServerKind, running_server
from tests.kit.tools import Tool, parse_tables

CONFIG = """
server_name: n1
jetstream { store_dir: $FOLDER/js, max_mem: 64M, max_file: 1G }
accounts {
  SHOP { jetstream: { max_mem: 10M, max_file: 100M, max_streams: 10 }, users: [ { user: shop, password: shop } ] }
  SYS { users: [ { user: sys, password: sys } ] }
}
system_account: SYS
"""


@dataclass(frozen=True)
class Shop:
    """A server whose account SHOP has the stream `ORDERS` with five messages, and its consumer `DISPATCH`.

    One message was acknowledged, one was only delivered. `COPY` mirrors the stream, and the bucket `CONFIG` has one value.
    """

    js: JetStreamClient
    account_cli: Tool
    system: Tool

    async def check(self, *args: str, fails: bool = False) -> str:
        """Run `nats server check` as the account's user and return its output."""
        return (await self.account_cli.run("server", "check", *args, fails=fails)).out


def tool(server: Server, user: str, home: Path) -> Tool:
    address = f"127.0.0.1:{server.client_port}"
    return Tool("nats", home=home, base_args=["--server", address, "--no-context", "--user", user, "--password", user])


@pytest.fixture
async def shop(server_kind: ServerKind, tmp_path: Path) -> AsyncIterator[Shop]:
    async with (
        running_server(server_kind, config=CONFIG) as server,
        connected_client(server, user="shop", **{"pass": "shop"}, headers=True, no_responders=True) as client,
    ):
        js = await JetStreamClient(client).open()
        await js.create_stream("ORDERS")
        for number in range(5):
            await js.publish(f"ORDERS.{number % 2}", b"order %d" % number)
        await js.create_consumer("ORDERS", "DISPATCH")
        await js.pull("ORDERS", "DISPATCH", {"batch": 2})
        first, _ = await js.next_delivery(), await js.next_delivery()
        await js.ack(first)
        await js.create_stream("COPY", subjects=[], mirror={"name": "ORDERS"})
        account_cli, system = tool(server, "shop", tmp_path), tool(server, "sys", tmp_path)
        await account_cli.run("kv", "add", "CONFIG")
        await account_cli.run("kv", "put", "CONFIG", "key", "value")

        async def is_mirrored() -> bool:
            return bool((await js.state("COPY"))["messages"] == 5)

        await eventually(is_mirrored, what="the mirror to catch up")
        yield Shop(js, account_cli, system)


async def test_server_reports_show_jetstream_usage(shop: Shop) -> None:
    [node, total] = parse_tables((await shop.system.run("server", "report", "jetstream")).out)[0]
    assert (node["Server"], node["Streams"], node["Consumers"], node["Messages"]) == ("n1", "3", "1", "11")
    assert total["Streams"] == "3"
    [row, _] = parse_tables((await shop.system.run("server", "report", "jetstream", "--account", "SHOP")).out)[0]
    assert (row["Streams"], row["Consumers"], row["Messages"]) == ("3", "1", "11")
    for account, has_streams in (("SHOP", "true"), ("SYS", "false")):
        assert f"JetStream: {has_streams}" in (await shop.system.run("server", "account", "info", account)).out

    response = json.loads((await shop.system.run("server", "request", "jetstream", "1", "--all")).out.splitlines()[0])
    [account] = response["data"]["account_details"]
    streams = {stream["name"]: stream for stream in account["stream_detail"]}
    assert set(streams) == {"ORDERS", "COPY", "KV_CONFIG"}
    assert streams["COPY"]["mirror"]["name"] == "ORDERS"
    assert streams["ORDERS"]["consumer_detail"][0]["num_ack_pending"] == 1

    async with shop.system.running_in_terminal("server", "watch", "jetstream") as terminal:
        await eventually(
            lambda: re.search(r"│ n1 +│ +0 +│ 0 B +│", terminal.text()), within_s=20, what="the node's row"
        )


async def test_server_check_evaluates_jetstream_thresholds(shop: Shop, server_kind: ServerKind) -> None:
    output = await shop.check("jetstream")
    consumers = 1 if server_kind is ServerKind.NATSFLEET else 2  # a standalone nats-server counts the mirror's
    assert output.startswith("OK JetStream ") and "streams=3 " in output and f"consumers={consumers} " in output
    limits = ("--streams-warn", "10", "--streams-critical", "20")
    assert "Crit:30% streams" in await shop.check("jetstream", *limits, fails=True)

    limits = ("--msgs-warn", "4", "--msgs-critical", "2")
    assert "OK:5 messages" in await shop.check("stream", "--stream", "ORDERS", *limits)
    limits = ("--msgs-warn", "40", "--msgs-critical", "20")
    assert "Crit:5 messages" in await shop.check("stream", "--stream", "ORDERS", *limits, fails=True)
    limits = ("--lag-critical", "1", "--seen-critical", "1m")
    assert "OK:Mirror ORDERS" in await shop.check("stream", "--stream", "COPY", *limits)

    target = ("consumer", "--stream", "ORDERS", "--consumer", "DISPATCH")
    output = await shop.check(*target, "--outstanding-ack-critical", "2", "--last-ack-critical", "1m")
    assert "OK:Ack Pending: 1" in output and "OK:Last ack" in output and "pending=3" in output
    assert "Crit:Unprocessed Messages: 3" in await shop.check(*target, "--unprocessed-critical", "2", fails=True)

    target = ("message", "--stream", "ORDERS", "--subject", "ORDERS.0")
    assert "OK:Valid message on ORDERS > ORDERS.0" in await shop.check(*target, "--content", "order 4")
    assert "Crit:does not match regex: other" in await shop.check(*target, "--content", "other", fails=True)

    output = await shop.check("kv", "--bucket", "CONFIG", "--key", "key")
    assert "OK:bucket CONFIG" in output and "OK:key key found" in output and "values=1" in output
    assert "Crit:key none not found" in await shop.check("kv", "--bucket", "CONFIG", "--key", "none", fails=True)


async def test_events_show_jetstream_advisories(shop: Shop) -> None:
    options = ("--short", "--js-advisory", "--js-metric", "--no-srv-advisory")
    async with shop.account_cli.running("events", *options) as events:

        async def is_subscribed() -> bool:
            """Create and delete a stream, and return whether the CLI has printed the advisory."""
            await shop.js.create_stream("PASSING")
            await shop.js.api("STREAM.DELETE.PASSING")
            return "[Stream Delete] PASSING" in events.text()

        await eventually(is_subscribed, within_s=20, what="a stream advisory")
        await shop.js.create_consumer("ORDERS", "SAMPLED", sample_freq="100")
        for ack_type in (b"+ACK", b"-NAK", b"+TERM"):
            await shop.js.pull("ORDERS", "SAMPLED")
            await shop.js.ack(await shop.js.next_delivery(), ack_type)
        await shop.js.api("CONSUMER.DELETE.ORDERS.SAMPLED")
        expected = (
            "[Consumer Create] ORDERS > SAMPLED",
            "[JS Ack] ORDERS (1) > SAMPLED (1): 1 deliveries",
            "[JS Delivery NAKed] ORDERS (2) > SAMPLED: 1 deliveries",
            "[JS Delivery Terminated] ORDERS (2) > SAMPLED: 2 deliveries",
            "[Consumer Delete] ORDERS > SAMPLED",
            "[JS API] $JS.API.CONSUMER.DELETE.ORDERS.SAMPLED",
        )
        await eventually(lambda: all(line in events.text() for line in expected), what=f"each of {expected}")
