"""The console's lists and pages, and the problems that need no browser test."""

import json
from contextlib import AsyncExitStack
from urllib.parse import parse_qsl

from natsfleet.shared.telemetry.release import PRODUCT_VERSION
from tests.kit.console import column, load_page, problems, until_problem
from tests.kit.eventually import eventually
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.monitoring import get
from tests.kit.mqtt import mqtt_block
from tests.kit.raw_client import raw_client


def list_links(value):
    if isinstance(value, dict):
        yield from [value["href"]] if value.get("href") else []
        value = list(value.values())
    for member in value if isinstance(value, list) else ():
        yield from list_links(member)


async def test_lists_are_searched_sorted_and_paged_across_nodes(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.wait_healthy()
    names, server = [f"S{number:02}" for number in range(60)], fleet["n1"]
    async with cluster.client() as js, AsyncExitStack() as stack:
        for name in names:
            await js.create_stream_when_ready(name, storage="memory")
            await js.create_consumer("S00", name)
            client = await stack.enter_async_context(raw_client(fleet[f"n{int(name[-1]) % 3 + 1}"]))
            await client.connect(name=f"client {name}")
        await client.subscribe("busy")
        await client.subscribe("busier", sid="2")
        await js.publish("S41.new")
        first, second = [(await load_page(server, "streams", offset=offset))["Streams"] for offset in (0, 50)]
        assert column(first) + column(second) == names and first["paging"]["total"] == 60
        assert set(column(first, 2)) == set(cluster.names)
        assert column((await load_page(server, "streams", sort="messages"))["Streams"])[0] == "S41"
        assert column((await load_page(server, "streams", search="s5"))["Streams"]) == names[50:]
        assert (
            column((await load_page(server, "stream", account="APP", stream="S00", offset=50))["Consumers"])
            == names[50:]
        )
        pages = [
            (await load_page(server, "connections", search="CLIENT s", offset=at))["Open connections"] for at in (0, 50)
        ]
        assert sorted(name.split()[1] for page in pages for name in column(page)) == names
        assert column((await load_page(server, "connections", sort="subs"))["Open connections"])[0].startswith(
            "client S59"
        )
    fleet.kill("n3")

    async def lists_all():
        pages = [(await load_page(server, "streams", offset=offset))["Streams"] for offset in (0, 50)]
        return [name for page in pages for name in column(page)] == names and "none" in column(pages[0], 2)

    await eventually(lists_all, within_s=30)


async def test_every_link_leads_to_a_page(fleet, originals, mqtt5):
    leaf, east, west = fleet.addresses("leaf", "east", "west").values()
    gateways = f'gateways: [{{ name: east, url: "nats://{east}" }}, {{ name: west, url: "nats://{west}" }}]'
    listeners = f'leafnodes {{ listen: "{leaf}" }}\ngateway {{ name: east, listen: "{east}", {gateways} }}\n'
    fleet.start("n1", ACCOUNTS + listeners, monitoring=True)
    originals.start("far", f'{ACCOUNTS}gateway {{ name: west, listen: "{west}", {gateways} }}')
    originals.start("edge", f'leafnodes {{ remotes: [{{ url: "nats://app:app@{leaf}" }}] }}')
    fleet.start("store", ACCOUNTS + fleet.jetstream("store") + mqtt_block(), monitoring=True)
    device = await mqtt5(fleet["store"], "dev/../ice 1")
    await device.subscribe("doors/#", 1)

    async def has_remotes():
        kinds = {node["kind"] for node in (await load_page(fleet["n1"], "overview"))["Topology"]["nodes"]}
        return {"gateway", "leafnode"} <= kinds and "far" in column(
            (await load_page(fleet["n1"], "servers"))["Servers"]
        )

    await eventually(has_remotes, within_s=30)
    visited = set()
    for name in ("n1", "store"):
        lists = (
            "overview",
            "servers",
            "accounts",
            "streams",
            "buckets",
            "connections",
            "sessions",
            "leafnodes",
            "gateways",
            "storage",
        )
        waiting, seen = [f"?page={page}" for page in lists], set()
        while waiting:
            if (link := waiting.pop()) not in seen:
                seen.add(link)
                response = (await get(fleet[name], f"/ui/page{link}")).json()
                assert response["page"]["title"] != "Not found" and not response["silent"], (link, response)
                waiting += list_links(response)
        visited |= {dict(parse_qsl(link[1:]))["page"] for link in seen}
    assert {"server", "account", "stream", "consumer", "session", "leafnode", "gateway", "closed"} <= visited
    session = await load_page(fleet["store"], "session", account="APP", name="dev/../ice 1")
    assert "doors/#" in column(session["Stored subscriptions"], 5)[0]
    assert "Not found" in await load_page(fleet["store"], "stream", account="APP", stream="NONE")
    assert (await get(fleet["store"], "/ui/page?offset=-1")).status == 400
    assert './ui"' in (await get(fleet["store"], "/")).text


async def test_failing_logins_of_all_routers_are_a_problem(fleet):
    fleet.start("n1", "authorization { token: secret }\nfleet { routers: 2 }", monitoring=True)
    for number in range(10):
        assert number != 9 or not await problems(fleet["n1"], "LoginsFailing")
        async with raw_client(fleet["n1"]) as client:
            await client.send_connect(auth_token="guess")
            await client.expect_err_and_close("Authorization Violation")
    assert "10 logins" in (await until_problem(fleet["n1"], "LoginsFailing"))["cause"]
    assert "natsfleet_login_failures_total 10" in (await get(fleet["n1"], "/metrics")).text


async def test_silent_source_is_a_problem_and_a_json_log_line(fleet):
    cluster = JetStreamCluster(fleet, 1).start(more="fleet { log_format: json }", jetstream="key: secret")
    async with cluster.client() as js:
        await js.create_stream("COPY", sources=[{"name": "GONE"}])
    assert (await until_problem(fleet["n1"], "SourceSilent"))["title"] == "Stream APP > COPY receives nothing from GONE"
    async with raw_client(fleet["n1"]) as client:
        await client.send_connect(user='a"\n', **{"pass": "wrong"})
        await client.expect_err_and_close("Authorization Violation")
    await cluster.wait_for_log("n1", "authentication error")
    await cluster.wait_for_log("n1", "origin 'GONE'")
    lines = [json.loads(line) for line in fleet["n1"].log_text().splitlines()]

    def find(text):
        return next(line for line in lines if text in line["message"])

    assert find(f"natsfleet {PRODUCT_VERSION}")["role"] == "supervisor"
    assert find("Server is ready")["time"].endswith("Z")
    assert find(f"JetStream store: {cluster.store('n1')}")["message"].endswith(", encrypted)")
    assert [find("origin 'GONE'")[name] for name in ("role", "account", "stream")] == ["jetstream_node", "APP", "COPY"]
    refused = find("authentication error")
    assert (refused["role"], refused["level"], refused["connection"]) == (
        "router",
        "error",
        f"cid:{client.info['client_id']}",
    )
