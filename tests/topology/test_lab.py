"""Links between hosts: DNS, new addresses, IPv6, proxies and slow links. `FAULT_CYCLES` selects the full durations."""

from __future__ import annotations

import random
from types import SimpleNamespace

import pytest
import trio

from tests.faults.lengths import is_long_run
from tests.kit.clusters import connected_client, wait_for_delivery
from tests.kit.eventually import consistently, eventually
from tests.kit.jetstream import header_block, jetstream_client
from tests.kit.lab import BOTH_FAMILIES, lab_of_hosts
from tests.kit.network_namespaces import run_ip
from tests.kit.raw_client import raw_client
from tests.kit.servers import ServerKind
from tests.topology.layouts import ACCOUNTS

HTTP = "http_port: 8222\n"
NODES = ("n1", "n2", "n3")
WAIT_S = 60


@pytest.fixture
def lab(request, tmp_path):
    with lab_of_hosts(ServerKind.NATSFLEET, tmp_path, families=getattr(request, "param", BOTH_FAMILIES)) as instance:
        yield instance


async def wait_for_page(lab, name, path, condition):
    async def holds():
        return condition(await trio.to_thread.run_sync(lab.page, name, path))

    await eventually(holds, within_s=WAIT_S, what=f"{path} of {name}")


async def wait_for_cluster(lab):
    for name in NODES:
        await wait_for_page(
            lab, name, "/jsz", lambda jsz: jsz.get("meta_cluster", {}).get("cluster_size") == len(NODES)
        )
        await wait_for_page(lab, name, "/healthz", lambda health: health["status"] == "ok")


async def read_stream(js, stream, count):
    await js.create_consumer(stream, "reader", ack_policy="none")
    await js.pull(stream, "reader", {"batch": count})
    return [(await js.next_delivery()).payload for _ in range(count)]


@pytest.mark.parametrize("lab", [(4,), (6,), BOTH_FAMILIES], indirect=True, ids=["ipv4", "ipv6", "both"])
async def test_cluster_of_one_name_survives_new_addresses(lab):
    """Each node loses its address before it is killed, so that the others see no end of its connections."""
    service = lab.name_group("nats", *NODES)
    for name in NODES:
        cluster = f'cluster {{ name: C, port: 6222, routes: ["tls://{service}:6222"], {lab.tls(name)} }}'
        lab.start(name, HTTP + ACCOUNTS + lab.jetstream(name) + cluster)
    await wait_for_cluster(lab)
    async with jetstream_client(lab["n1"], "app") as js:
        await js.create_stream_when_ready("LOG", num_replicas=3, duplicate_window=3600 * 10**9)
    acked = []

    async def publish_until(done, via):
        async with jetstream_client(lab[via], "app") as js:

            async def publish_next():
                payload = b"%d" % len(acked)
                reply = await js.send("LOG.a", payload, headers=header_block(f"Nats-Msg-Id: {len(acked)}"))
                with trio.move_on_after(2):
                    while (answer := await js.client.expect_message()).subject != reply:
                        pass
                    if answer.payload and "error" not in answer.json():
                        acked.append(payload)
                        return True

            while not done.is_set():
                await eventually(publish_next, within_s=WAIT_S)

    async def wait_for_acks():
        target = len(acked) + 50
        await eventually(lambda: len(acked) >= target, within_s=WAIT_S)

    for name, via in zip(NODES, (*NODES[1:], NODES[0]), strict=True):
        async with trio.open_nursery() as nursery:
            nursery.start_soon(publish_until, done := trio.Event(), via)
            await wait_for_acks()
            await trio.to_thread.run_sync(lab.renumber, name)
            await trio.to_thread.run_sync(lab.restart, name)
            await wait_for_cluster(lab)
            await wait_for_acks()
            done.set()
    async with jetstream_client(lab["n3"], "app") as js:
        assert (await js.state("LOG"))["messages"] == len(acked)
        assert await read_stream(js, "LOG", len(acked)) == acked


async def test_name_that_leads_only_to_the_node_is_looked_up_again(lab):
    service = lab.name_group("nats", "n1")
    lab.start("n1", f'{HTTP}debug: true\ncluster {{ name: C, port: 6222, routes: ["nats://{service}:6222"] }}')
    lab.start("n2", "cluster { name: C, port: 6222 }")
    await eventually(lambda: "route to self" in lab["n1"].log_text())
    lab.name_group("nats", "n1", "n2")
    await wait_for_page(lab, "n1", "/varz", lambda varz: varz["remotes"] == 1)


async def test_slow_name_server_keeps_no_link_apart(lab):
    seed = lab.host("seed")
    lab.slow_down("dns", round_trip_s=1.5, kbit_per_s=1000)
    lab.start(
        "seed",
        HTTP + ACCOUNTS + "cluster { name: C, port: 6222 }, gateway { name: C, port: 7222 }, leafnodes { port: 7422 }",
    )
    lab.start("peer", ACCOUNTS + f'cluster {{ name: C, port: 6222, routes: ["nats://{seed}:6222"] }}')
    lab.start("far", f'gateway {{ name: far, port: 7222, gateways: [{{name: C, url: "nats://{seed}:7222"}}] }}')
    lab.start("edge", f'leafnodes {{ remotes: [{{url: "nats://app:app@{seed}"}}] }}')
    await wait_for_page(lab, "seed", "/varz", lambda varz: varz["remotes"] == varz["leafnodes"] == 1)
    await wait_for_page(lab, "seed", "/gatewayz", lambda page: page["inbound_gateways"])


async def test_discovered_gateway_is_dialed_back_at_each_new_address(lab):
    lab.start("east", f'{HTTP}gateway {{ name: east, port: 7222, ping_interval: "1s", ping_max: 3 }}')
    lab.start(
        "west",
        f'gateway {{ name: west, port: 7222, gateways: [{{name: east, url: "nats://{lab.host("east")}:7222"}}] }}',
    )

    def reaches_west(page):
        return page["outbound_gateways"].get("west", {}).get("connection", {}).get("ip") == lab.ip("west")

    await wait_for_page(lab, "east", "/gatewayz", reaches_west)
    lab.renumber("west")
    lab.restart("west")
    await wait_for_page(lab, "east", "/gatewayz", reaches_west)
    async with connected_client(lab["east"]) as publisher, connected_client(lab["west"]) as subscriber:
        await wait_for_delivery(publisher, subscriber, "news")


async def test_clients_learn_every_address_of_an_interface(lab):
    second = lab.ip("n2").rpartition(".")[0] + ".200"
    run_ip(f"addr add {second}/24 dev eth0", netns=lab.namespace("n2"))
    lab.start("n1", HTTP + "cluster { name: C, port: 6222 }")
    lab.start("n2", f'cluster {{ name: C, port: 6222, routes: ["nats://{lab.host("n1")}:6222"] }}')
    expected = {f"{lab.ip('n2')}:4222", f"{second}:4222", f"[{lab.ip('n2', 6)}]:4222"}
    await wait_for_page(lab, "n1", "/varz", lambda varz: varz["remotes"] == 1)
    async with raw_client(lab["n1"]) as client:
        assert expected <= set(client.info["connect_urls"])


@pytest.mark.parametrize("scheme", ["nats", "ws", "wss"])
async def test_idle_leafnode_stays_connected_through_a_proxy(lab, scheme):
    """On WebSocket, the hub also learns the leafnode's address from the PROXY header, and admits it as a guest."""
    is_websocket, tls = scheme != "nats", lab.tls("hub") if scheme == "wss" else ""
    pings, login = ("", "") if is_websocket else ('ping_interval: "500ms"', "guest:guest@")
    listeners = f"""
        websocket {{ port: 8080, ping_interval: "500ms", proxy_protocol: true, no_auth_user: guest
            {tls or "no_tls: true"} }}
        leafnodes {{ port: 7422, no_advertise: true, ping_max: 10, {pings} }}
    """
    lab.start("hub", HTTP + ACCOUNTS + listeners)
    proxy = lab.start_proxy("hub", 8080 if is_websocket else 7422, idle_s=3, sends_header=is_websocket)
    lab.start("edge", f'debug: true, leafnodes {{ remotes: [{{ url: "{scheme}://{login}{proxy}", {tls} }}] }}')
    await wait_for_page(lab, "hub", "/leafz", lambda leafz: leafz["leafnodes"])
    (leaf,) = lab.page("hub", "/leafz")["leafs"]
    assert leaf["account"] == "GUEST"
    assert leaf["ip"] in [lab.ip("edge" if is_websocket else "proxy", family) for family in BOTH_FAMILIES]

    async def is_same_connection():
        return [each["port"] for each in lab.page("hub", "/leafz")["leafs"]] == [leaf["port"]]

    await consistently(is_same_connection, for_s=5)
    attempts = lab["edge"].log_text().count("Trying to connect")
    lab.kill("hub")
    await eventually(lambda: lab["edge"].log_text().count("Trying to connect") > attempts + 1, within_s=WAIT_S)
    assert f'"{lab.ip("hub")}:' not in lab["edge"].log_text()


@pytest.mark.parametrize("tls_first", [True, False])
async def test_proxied_client_chooses_whether_tls_comes_first(lab, tls_first):
    lab.start("n1", "proxy_protocol: true\n" + lab.tls("n1").replace("timeout", 'handshake_first: "2s", timeout'))
    lab["n1"].wait_ready()
    lab.start_proxy("n1", 4222, sends_header=True)
    proxy, tls = SimpleNamespace(host=lab.ip("proxy"), client_port=4222), lab.authority.client_context()
    async with raw_client(proxy, tls=tls, tls_first=tls_first, hostname=lab.host("n1")) as client:
        await client.connect(protocol=1)
        assert client.info["client_ip"] == lab.test_ip


async def test_gateway_accepts_a_discovered_server_whose_certificate_names_its_address(lab):
    for name, tls in (
        ("e1", lab.tls("e1")),
        ("e2", lab.tls_block(lab.authority.issue("e2", subject=[("CN", "e2")], ip=[lab.ip("e2")]))),
    ):
        cluster = f'cluster {{ name: east, port: 6222, routes: ["nats://{lab.host("e1")}:6222"] }}'
        lab.start(name, f"{HTTP}{ACCOUNTS}{cluster}\ngateway {{ name: east, port: 7222, {tls} }}")
    await wait_for_page(lab, "e1", "/varz", lambda varz: varz["remotes"])
    east = f'{{name: east, url: "tls://{lab.host("e1")}:7222"}}'
    lab.start("w1", f"{HTTP}gateway {{ name: west, port: 7222, gateways: [{east}], {lab.tls('w1')} }}")
    await wait_for_page(lab, "w1", "/gatewayz", lambda page: page["outbound_gateways"])
    lab.kill("e1")
    await wait_for_page(lab, "e2", "/gatewayz", lambda page: page["inbound_gateways"])


@pytest.mark.parametrize("link", ["route", "gateway", "leafnode"])
async def test_link_with_a_backlog_is_not_stale(lab, link):
    """One message takes several times as long as the pings and the write deadline allow."""
    far = lab.host("far")
    near_block, far_block = {
        "route": (
            f'cluster {{ name: C, port: 6222, routes: ["nats://{far}:6222"] }}',
            "cluster { name: C, port: 6222 }",
        ),
        "gateway": (
            f'gateway {{ name: N, port: 7222, gateways: [{{name: F, url: "nats://{far}:7222"}}] }}',
            "gateway { name: F, port: 7222 }",
        ),
        "leafnode": (f'leafnodes {{ remotes: [{{url: "nats://{far}"}}] }}', "leafnodes { port: 7422 }"),
    }[link]
    lab.slow_down("near", round_trip_s=0.1, kbit_per_s=800)
    for name, block in (("far", far_block), ("near", near_block)):
        lab.start(name, 'write_deadline: "4s"\n' + block.replace("{", '{ ping_interval: "1s", ping_max: 4,', 1))
    async with connected_client(lab["near"]) as publisher, connected_client(lab["far"]) as subscriber:
        await subscriber.subscribe("large", sid="large")
        await wait_for_delivery(publisher, subscriber, "ready")
        payload = random.Random(1).randbytes(1_000_000)
        await publisher.publish("large", payload)
        while (message := await subscriber.expect_message(within_s=WAIT_S)).subject != "large":
            pass
        assert message.payload == payload
    assert "Stale" not in lab.logs()


async def test_edge_site_delivers_over_a_slow_link_that_drops(lab):
    """The round trip is 2 s at 256 kbit/s. All timeouts have their defaults, apart from the pings."""
    drops, period_s = (5, 60) if is_long_run() else (1, 0)
    lab.slow_down("edge", round_trip_s=2, kbit_per_s=256)
    tls = lab.tls("link").replace(", timeout: 10", "")
    lab.start(
        "hub", ACCOUNTS + lab.jetstream("hub", "domain: hub") + f"leafnodes {{ port: 7422, no_advertise: true, {tls} }}"
    )
    remote = f'{{ url: "tls://app:app@{lab.host("hub")}", account: APP, {tls} }}'
    lab.start(
        "edge",
        HTTP
        + ACCOUNTS
        + lab.jetstream("edge", "domain: edge")
        + f'leafnodes {{ ping_interval: "3s", remotes: [{remote}] }}',
    )
    dice, sent = random.Random(1), []
    async with jetstream_client(lab["hub"], "app") as hub, jetstream_client(lab["edge"], "app") as edge:

        async def publish(size=500):
            sent.append(dice.randbytes(size))
            return (await edge.publish("LOCAL.a", sent[-1]))["seq"] == len(sent)

        async def has_noticed():
            return await publish() and not lab.page("edge", "/leafz")["leafnodes"]

        await edge.create_stream("LOCAL")
        await publish()
        await wait_for_page(lab, "edge", "/leafz", lambda leafz: leafz["leafnodes"])
        await hub.create_stream("ALL", subjects=[], sources=[{"name": "LOCAL", "external": {"api": "$JS.edge.API"}}])
        await hub.wait_for_messages("ALL", 1, within_s=WAIT_S)
        await consistently(publish, for_s=2)
        for _ in range(drops):
            next_drop, copied = trio.current_time() + period_s, (await hub.state("ALL"))["messages"]
            lab.set_slow_link("edge", is_up=False)
            await eventually(has_noticed, within_s=WAIT_S)
            lab.set_slow_link("edge", is_up=True)
            await consistently(publish, for_s=next_drop - trio.current_time())
            print(f"{len(sent)} messages at the edge, {copied} at the hub before the drop")
        if is_long_run():
            await publish(450_000)  # This takes longer than a source waits for a heartbeat.
        await hub.wait_for_messages("ALL", len(sent), within_s=5 * WAIT_S)
        assert await read_stream(hub, "ALL", len(sent)) == sent
        assert (await hub.state("ALL"))["last_seq"] == len(sent)
