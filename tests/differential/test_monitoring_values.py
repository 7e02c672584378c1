"""One workload over a route, a gateway and a leafnode gives the same figures on natsfleet and on nats-server."""

import itertools
from contextlib import AsyncExitStack

from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.servers import ServerKind, running_server

ACCOUNTS = "accounts { A { users: [{ user: a, password: a }] }, SYS {} }\nsystem_account: SYS\nno_auth_user: a\n"
OWN_ROUTE = 'accounts: ["A"]'
TRAFFIC = ("in_msgs", "in_bytes", "out_msgs", "out_bytes")
HEADERS = b"NATS/1.0\r\nUnit: K\r\n\r\n"


async def start_servers(stack, kind):
    """`hub` has a route to `peer`, a gateway to `far`, and the leafnode `leaf`."""

    async def start(name, config):
        server = running_server(kind, config=f"server_name: {name}\n{ACCOUNTS}{config}", monitoring=True)
        return await stack.enter_async_context(server)

    far = await start("far", gateway_config(name="FAR"))
    gateway = gateway_config(name="C", remotes={"FAR": await gateway_port(far)})
    listener = 'leafnodes { listen: "127.0.0.1:-1", compression: off }\n'
    hub = await start("hub", cluster_config(more=OWN_ROUTE) + gateway + listener)

    async def is_dialled():
        """`far` picks any server that it knows, so `peer` starts afterwards."""
        return (await get(hub, "/gatewayz")).json().get("inbound_gateways")

    await eventually(is_dialled, what="the gateway from far to hub")
    peer = await start("peer", cluster_config(routes=(hub.port("cluster"),), more=OWN_ROUTE) + gateway)
    leaf = await start(
        "leaf", f'leafnodes {{ remotes: [{{ url: "nats://a:a@127.0.0.1:{leaf_port(hub)}", account: A }}] }}'
    )
    return {"hub": hub, "peer": peer, "far": far, "leaf": leaf}


def flatten(value, path):
    if not isinstance(value, dict):
        return {path: value}
    return {key: leaf for name, item in value.items() for key, leaf in flatten(item, f"{path}.{name}").items()}


async def read_figures(servers):
    """Return the counters, and the gauges. Figures that include the servers' own messages are left out."""
    counters, gauges = {}, {}
    for name, server in servers.items():
        varz, accstatz, connz, routez, leafz = [
            (await get(server, path)).json() for path in ("/varz", "/accstatz", "/connz?subs=1", "/routez", "/leafz")
        ]
        account = next(each for each in accstatz["account_statz"] if each["acc"] == "A")
        links = {
            "client": [each for each in connz["connections"] if each["kind"] == "Client"],
            "route": [each for each in routez["routes"] or () if each.get("account") == "A"],
            "leaf": leafz["leafs"] or [],
        }
        counted = {key: account[key] for key in ("sent", "received", "slow_consumers")}
        counted |= {key: varz[key] for key in varz if "_client_" in key or key == "total_connections"}
        counted |= {kind: {key: sum(row[key] for row in rows) for key in TRAFFIC} for kind, rows in links.items()}
        counters |= flatten(counted, name)
        current = {key: account[key] for key in ("conns", "leafnodes", "total_conns")}
        current |= {f"varz_{key}": varz[key] for key in ("connections", "routes", "remotes", "leafnodes")}
        gauges |= flatten(current | {"subjects": sorted(links["client"][0].get("subscriptions_list", ()))}, name)
    return counters, gauges


async def run_workload(clients):
    """Each server's client publishes another number of messages to all. Requests then cross the route and the leafnode.

    No reply crosses the gateway, because nats-server leaves such a reply out of its counters.
    """
    for number, (name, client) in enumerate(clients.items(), 1):
        await client.send(
            b"PUB news.%s %d\r\n%s\r\n" % (name.encode(), 100 * number, bytes(100 * number)) * 10 * number
        )
        await client.send(b"HPUB news.headers %d %d\r\n%sm\r\n" % (len(HEADERS), len(HEADERS) + 1, HEADERS))
    for client in clients.values():
        for _ in range(104):
            await client.expect_message()
    for name, other in itertools.permutations(("hub", "peer", "leaf"), 2):
        requester, responder = clients[name], clients[other]
        await requester.send(f"PUB service.{other} inbox.{name} 7\r\nrequest\r\n".encode())
        await responder.publish((await responder.expect_message()).reply, b"response")
        assert (await requester.expect_message()).payload == b"response"
    for client in clients.values():
        await client.ping_pong()


async def measure(kind):
    async with AsyncExitStack() as stack:
        servers, clients = await start_servers(stack, kind), {}
        for name, server in servers.items():
            clients[name] = await stack.enter_async_context(connected_client(server, headers=True))
            await clients[name].subscribe("news.*", sid="1")
            await clients[name].subscribe(f"service.{name}", sid="2", queue="workers")
            await clients[name].subscribe(f"inbox.{name}", sid="3")
        for number, (publisher, subscriber) in enumerate(itertools.permutations(clients.values(), 2)):
            await wait_for_delivery(publisher, subscriber, f"probe.{number}")

        async def settled():
            first, second = await read_figures(servers), await read_figures(servers)
            return first == second and first

        before, _ = await eventually(settled)
        await run_workload(clients)
        after, gauges = await eventually(settled)
    return {key: after[key] - before[key] for key in after} | gauges


async def test_traffic_figures_equal_those_of_nats_server():
    ours, theirs = await measure(ServerKind.NATSFLEET), await measure(ServerKind.NATS_SERVER)
    assert ours == theirs
    assert all(ours[f"hub.sent.{kind}.msgs"] for kind in ("routes", "gateways", "leafs"))
