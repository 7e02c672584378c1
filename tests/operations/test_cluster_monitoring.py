"""Cluster state as reported by the monitoring port and the `nats` CLI."""

import socket
import time
from contextlib import ExitStack

import trio

from natsfleet.shared.linux.process import raise_descriptor_limit
from tests.kit.browser import browser
from tests.kit.console import Operator
from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, JetStreamCluster
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.tools import Tool
from tests.operations.samples import fetch, url


async def until_page_has(server, path, text):
    async def has_text():
        page = await get(server, path)
        return page if text in page.text else None

    return await eventually(has_text, within_s=30, what=f"{text!r} in {path}")


async def test_dead_node_appears_in_diagnostics_and_console(fleet, tmp_path):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed(num_replicas=3)
    await cluster.seed("<b&amp;")
    verdicts = [(await until_page_has(fleet[name], "/safe-to-stop", '"safe": true')) for name in cluster.names]
    assert {item.status for item in verdicts} == {200}
    assert [stream["stream"] for item in verdicts for stream in item.json()["would_pause"]] == ["<b&amp;"]
    assert (await get(fleet["n1"], "/why/quorum")).json()["groups"] == []

    await cluster.stop("n3")
    verdict = await get(fleet["n1"], "/safe-to-stop")
    assert verdict.status == 503 and [item["stream"] for item in verdict.json()["would_lose_quorum"]] == ["", "ORDERS"]
    await until_page_has(fleet["n1"], "/why/quorum?account=APP&stream=ORDERS", "2 of 3 replicas are healthy")
    async with browser(tmp_path / "profile") as page:
        operator = Operator(page)
        await operator.open(fleet["n1"])
        for text in ("Node n3 is down", "n3: the node is unreachable", "2 of 3"):
            await operator.sees(text)
        await operator.click("n1", "[aria-label=Servers]")
        await operator.sees("jetstream", "[aria-label=Roles]")
        await operator.click("Streams", "header")
        await operator.sees("<b&amp;")
        assert page.errors == []
    fleet.kill("n2")
    await until_page_has(fleet["n1"], "/why/stall?account=APP&stream=ORDERS", "has no leader")


async def test_dashboard_expects_the_configured_routes_without_jetstream(fleet):
    local, absent = (f"127.0.0.1:{port}" for port in free_ports(2))
    fleet.start(
        "n1",
        f'cluster {{ name: C, listen: "{local}", routes: ["nats://{local}", "nats://a:b@{absent}"] }}',
        monitoring=True,
    )
    await until_page_has(fleet["n1"], "/metrics", "natsfleet_routes_unreachable 1.0")
    assert [item["name"] for item in (await get(fleet["n1"], "/ui/data")).json()["servers"]] == ["n1", absent]
    assert (await get(fleet["n1"], "/safe-to-stop")).status == 200


async def test_every_node_explains_a_stalled_consumer(fleet):
    cluster = JetStreamCluster(fleet).start()
    await cluster.seed()
    path = "/why/stall?account=APP&stream=ORDERS&consumer=worker"
    assert [(await get(fleet["n1"], item)).status for item in (path, "/why/stall", "/why/quorum?stream=X")] == [
        404,
        400,
        404,
    ]
    async with cluster.client() as js:
        await js.create_consumer("ORDERS", "worker", max_ack_pending=1)
        await until_page_has(fleet["n1"], path, "no client is pulling")
        await fetch(js, "ORDERS", "worker", 1)
        await js.pull("ORDERS", "worker", 1)
        for name in cluster.names:
            await until_page_has(fleet[name], path, "max_ack_pending is reached")


async def test_idle_replicas_pass_the_server_check(fleet, tmp_path):
    await JetStreamCluster(fleet).start().seed(num_replicas=3)
    nats = Tool("nats", home=tmp_path, base_args=["-s", url(fleet["n1"])])
    await consistently(lambda: nats.run("server", "check", "jetstream", "--replica-seen-critical=3s"), for_s=10)


async def test_idle_connections_do_not_block_health_check(fleet):
    raise_descriptor_limit()
    fleet.start("n1", "", monitoring=True)
    with ExitStack() as stack:
        for _ in range(1100):
            idle = stack.enter_context(socket.create_connection(("127.0.0.1", fleet["n1"].monitor_port), timeout=30))
        idle.sendall(b"GET /healthz HT")
        assert (await get(fleet["n1"], "/healthz")).status == 200
        assert idle.recv(1) == b""


async def test_account_report_gets_one_response_per_server(fleet, originals):
    cluster = JetStreamCluster(fleet).start()
    routes = f'cluster {{ name: C, listen: "127.0.0.1:-1", routes: ["nats://{cluster.routes["n1"]}"] }}\n'
    originals.start("theirs", ACCOUNTS + routes)
    fleet.start("wide", ACCOUNTS + routes + "fleet { routers: 2 }")
    async with cluster.client("n2") as watcher, cluster.client("n3", "sys"):
        await watcher.client.subscribe("$SYS.>", sid="all")
        for server in (fleet["n1"], originals["theirs"], *[fleet["wide"]] * 3):
            async with jetstream_client(server, "app") as js:

                async def has_all_responses(js=js):
                    inbox, responses = await js.send("$SYS.REQ.ACCOUNT.PING.CONNZ", b'{"auth": true, "acc": "SYS"}'), []
                    with trio.move_on_after(1):
                        while message := await js.client.expect_message():
                            responses += [message.json()] if message.subject == inbox else []
                    assert {client["account"] for item in responses for client in item["data"]["connections"]} <= {
                        "APP"
                    }
                    return sorted(item["server"]["name"] for item in responses) == ["n1", "n2", "n3", "theirs", "wide"]

                await eventually(has_all_responses, within_s=30)


async def test_edge_monitors_hub_only_when_configured(fleet):
    leaf, route = (f"127.0.0.1:{port}" for port in free_ports(2))
    peer = f'{ACCOUNTS}cluster {{ name: E, listen: "127.0.0.1:-1", routes: ["nats://{route}"] }}\n'
    remotes = f'leafnodes {{ remotes: [{{ url: "nats://sys:sys@{leaf}", account: SYS }}] }}'
    fleet.start("hub", f'{ACCOUNTS}leafnodes {{ listen: "{leaf}" }}', monitoring=True)
    edge = f'{ACCOUNTS}cluster {{ name: E, listen: "{route}" }}\n{remotes}\n'
    fleet.start("edge", edge + "fleet { monitor_hub: true }", monitoring=True)
    fleet.start("peer", peer, monitoring=True)
    await until_page_has(fleet["hub"], "/connz?server=*", '"edge"')
    await until_page_has(fleet["edge"], "/connz?server=*", '"hub"')
    fleet.reload("edge", f"server_name: edge\n{edge}")
    await until_page_has(fleet["edge"], "/varz?server=hub", "Unknown server hub")
    for name, other in (("edge", "peer"), ("peer", "edge")):
        assert set((await until_page_has(fleet[name], "/connz?server=*", f'"{other}"')).json()) == {"edge", "peer"}
        assert (await get(fleet[name], "/metrics?server=hub")).status == 404
        assert '"hub"' not in (await get(fleet[name], "/ui/data")).text
        assert '"hub"' not in (await get(fleet[name], "/ui/page?page=servers")).text


async def test_account_jwt_expiry_metric(fleet):
    operator, account, expires = Issuer("operator"), Issuer("account"), int(time.time()) + 3600
    fleet.start(
        "n1",
        operator_config(operator) + resolver_preload_config({account: account_jwt(account, operator, exp=expires)}),
        monitoring=True,
    )
    lines = [line for line in (await get(fleet["n1"], "/metrics")).text.splitlines() if "account_jwt" in line]
    times = {line.partition("{")[0]: float(line.split()[-1]) for line in lines if account.public in line}
    assert times.pop("natsfleet_expiry_time_seconds") == expires
    assert expires - 800 < times.pop("natsfleet_expiry_warning_time_seconds") <= expires - 720 and not times
