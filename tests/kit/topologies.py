"""Fixed topologies of servers and clients, for comparing monitoring output between natsfleet and nats-server."""

from __future__ import annotations

import ssl
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager

import trio

from tests.kit.clusters import cluster_config, connected_client, wait_for_delivery
from tests.kit.eventually import eventually
from tests.kit.gateway_peer import gateway_config, gateway_port
from tests.kit.jetstream import ClusterJetStreamClient, JetStreamClient, header_block
from tests.kit.jetstream_clusters import CONVERGE_TIMEOUT_S
from tests.kit.jwts import Issuer, account_jwt, operator_config, resolver_preload_config
from tests.kit.leafnode_peer import leaf_port
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.raw_client import raw_client
from tests.kit.servers import Server, ServerKind, running_server

ACCOUNTS = """
accounts {
  APP { users: [ { user: app, password: app } ] }
  OTH { users: [ { user: oth, password: oth } ] }
  SYS { users: [ { user: sys, password: sys } ] }
}
system_account: SYS
no_auth_user: app
"""
APP = {"user": "app", "pass": "app", "lang": "raw", "version": "1", "headers": True}
SYSTEM = {"user": "sys", "pass": "sys", "headers": True, "no_responders": True}

CLIENT = {"lang": "raw", "version": "1", "headers": True, "no_responders": True}
STORE = "jetstream { store_dir: $FOLDER/js, max_mem: 64M, max_file: 1G, limits { %s } }\n"

Servers = dict[str, Server]


@asynccontextmanager
async def single(kind: ServerKind) -> AsyncIterator[Servers]:
    """Run server `n1` with stream `ORDERS`, a partly consumed consumer `DUR`, one open and one closed connection."""
    async with (
        running_server(kind, config=f"server_name: n1\n{STORE % ''}", monitoring=True) as server,
        connected_client(server, name="stays", **CLIENT) as client,
    ):
        await client.subscribe("foo.*", sid="1")
        await client.subscribe("work", sid="2", queue="workers")
        await client.subscribe("few", sid="3")
        await client.send(b"UNSUB 3 5\r\n")
        js = await JetStreamClient(client).open()
        await js.create_stream("ORDERS", subjects=["orders.*"])
        for number in range(5):
            await js.publish(f"orders.{number}")
        await js.create_consumer("ORDERS", "DUR", filter_subject="orders.*")
        await js.pull("ORDERS", "DUR", {"batch": 2})
        first, _ = await js.next_delivery(), await js.next_delivery()
        await js.ack(first)
        async with connected_client(server, name="leaves", **CLIENT) as short_lived:
            await short_lived.subscribe("gone")
            await short_lived.ping_pong()
        await wait_for_closed_connections(server, 1)
        yield {"n1": server}


@asynccontextmanager
async def accounts(kind: ServerKind) -> AsyncIterator[Servers]:
    """Run server `full` with account imports and exports, one client per account, and one rejected connection."""
    config = f"""
        server_name: full, server_tags: ["az:1", "disk:ssd"], server_metadata: {{ rack: r1 }}
        max_connections: 100, write_deadline: "5s"
        websocket {{ listen: "127.0.0.1:-1", no_tls: true }}
        {STORE % 'max_ack_pending: 5000, duplicate_window: "2m"'}
        accounts {{
          APP {{
            jetstream: enabled, users: [ {{ user: app, password: app }} ]
            mappings: {{ "m.in": "m.out", w: [ {{ destination: w1, weight: 30 }}, {{ destination: w2, weight: 70 }} ] }}
            exports: [ {{ service: svc.req }}, {{ stream: "pub.>" }} ]
          }}
          OTH {{
            users: [ {{ user: oth, password: oth }} ]
            imports: [
              {{ service: {{ account: APP, subject: svc.req }} }}
              {{ stream: {{ account: APP, subject: "pub.>" }}, prefix: imp }}
            ]
          }}
          SYS {{ users: [ {{ user: sys, password: sys }} ] }}
        }}
        system_account: SYS
    """
    async with AsyncExitStack() as stack:
        server = await stack.enter_async_context(running_server(kind, config=config, monitoring=True))
        for user in ("app", "oth", "sys"):
            await stack.enter_async_context(connected_client(server, name=user, user=user, **{"pass": user}, **CLIENT))
        async with raw_client(server) as rejected:
            await rejected.send_connect(user="bad", **CLIENT)
            await rejected.expect_err_and_close("Authorization Violation")
        await wait_for_closed_connections(server, 1)
        yield {"full": server}


@asynccontextmanager
async def operator_mode(kind: ServerKind) -> AsyncIterator[Servers]:
    """Run server `op` in operator mode with two accounts."""
    operator, system, account = Issuer("operator"), Issuer("account"), Issuer("account")
    config = f"""
        server_name: op
        {operator_config(operator, system_account=system.public)}
        {
        resolver_preload_config(
            {system: account_jwt(system, operator, name="SYS"), account: account_jwt(account, operator, name="APP")}
        )
    }
    """
    async with running_server(kind, config=config, monitoring=True) as server:
        yield {"op": server}


async def wait_for_closed_connections(
    server: Server, count: int, *, base: str = "", tls: ssl.SSLContext | None = None
) -> None:
    """Wait until `/connz` lists `count` closed connections."""

    async def are_closed() -> bool:
        return bool((await get(server, f"{base}/connz?state=closed", tls=tls)).json()["total"] == count)

    await eventually(are_closed, what=f"{count} closed connections")


@asynccontextmanager
async def cluster(kind: ServerKind) -> AsyncIterator[Servers]:
    """Run servers `c1` to `c3` and `leaf`, a leafnode of `c1`. Each has one client, all in the same queue group."""
    async with AsyncExitStack() as stack:
        servers: Servers = {}
        routes: tuple[int, ...] = ()
        for name in ("c1", "c2", "c3"):
            hub = 'leafnodes { listen: "127.0.0.1:-1" }\n' if name == "c1" else ""
            config = f"server_name: {name}\nserver_tags: 'az:{name[1]}'\n{hub}{ACCOUNTS}"
            config += cluster_config(name="C1", routes=routes)
            servers[name] = await stack.enter_async_context(running_server(kind, config=config, monitoring=True))
            routes = (*routes, servers[name].port("cluster"))
        remote = f'urls: ["nats://app:app@127.0.0.1:{leaf_port(servers["c1"])}"], account: LA, deny_imports: "secret.>"'
        leaf = f"""
            server_name: leaf
            leafnodes {{ reconnect: "100ms", remotes: [ {{ {remote} }} ] }}
            accounts {{
              LA {{ users: [ {{ user: app, password: app }} ] }}
              SYS {{ users: [ {{ user: sys, password: sys }} ] }}
            }}
            system_account: SYS
        """
        servers["leaf"] = await stack.enter_async_context(running_server(kind, config=leaf, monitoring=True))
        clients = [
            await stack.enter_async_context(connected_client(server, name=name, **APP))
            for name, server in servers.items()
        ]
        for client in clients:
            await client.subscribe("work", sid="1", queue="q")
            await client.subscribe(f"own.{clients.index(client)}", sid="2")
        for publisher, subscriber in ((0, 1), (1, 2), (2, 0), (0, 3), (3, 0)):
            await wait_for_delivery(clients[publisher], clients[subscriber], f"heard.{publisher}.{subscriber}")
        yield servers


@asynccontextmanager
async def replicated(kind: ServerKind) -> AsyncIterator[Servers]:
    """Run servers `c1` to `c3` with the replicated stream `R3` and its consumer `C3`."""
    ports = dict(zip(("c1", "c2", "c3"), free_ports(3), strict=True))
    accounts_ = ACCOUNTS.replace("APP {", "APP { jetstream: enabled,")
    async with AsyncExitStack() as stack:
        servers: Servers = {}

        async def start(name: str) -> None:
            block = cluster_config(name="C1", routes=tuple(ports.values()), listen=f"127.0.0.1:{ports[name]}")
            config = f"server_name: {name}\nserver_tags: 'az:{name[1]}'\n{STORE % ''}{block}{accounts_}"
            servers[name] = await stack.enter_async_context(running_server(kind, config=config, monitoring=True))

        async with trio.open_nursery() as nursery:
            for name in ports:
                nursery.start_soon(start, name)
        js = await ClusterJetStreamClient(
            await stack.enter_async_context(connected_client(servers["c1"], **APP))
        ).open()

        async def try_create() -> bool:
            """Try to create the stream. This can fail during peer discovery or time out during an election."""
            return bool(await js.try_api("STREAM.CREATE.R3", name="R3", subjects=["R3.>"], num_replicas=3))

        await eventually(try_create, within_s=CONVERGE_TIMEOUT_S, what="a stream on all servers")

        async def is_rejected() -> bool:
            """A new stream of nats-server drops messages until its leader has subscribed. This one is never stored."""
            with trio.move_on_after(1):
                return bool((await js.request("R3.0", headers=header_block("Nats-Expected-Stream: *"))).payload)
            return False

        await eventually(is_rejected, within_s=CONVERGE_TIMEOUT_S, what="the stream to answer")
        for number in range(4):
            await js.publish(f"R3.{number}")
        await js.create_consumer("R3", "C3")

        async def are_current() -> bool:
            replicas = (await js.api("STREAM.INFO.R3"))["cluster"]["replicas"]
            return len(replicas) == 2 and all(replica["current"] for replica in replicas)

        await eventually(are_current, within_s=CONVERGE_TIMEOUT_S, what="all replicas to be current")

        async def are_meta_peers_online() -> bool:
            metas = [(await get(server, "/varz")).json()["jetstream"].get("meta", {}) for server in servers.values()]
            return not any(peer.get("offline") for meta in metas for peer in meta.get("replicas", []))

        await eventually(are_meta_peers_online, within_s=CONVERGE_TIMEOUT_S, what="all meta peers to be online")
        yield servers


@asynccontextmanager
async def gateways(kind: ServerKind) -> AsyncIterator[Servers]:
    """Run the one-server clusters `GA` and `GB`, connected by gateways, with one client each."""
    async with AsyncExitStack() as stack:
        servers: Servers = {}
        remotes: dict[str, int] = {}
        for name in ("GA", "GB"):
            config = f"server_name: {name.lower()}\n{gateway_config(name=name, remotes=remotes)}{ACCOUNTS}"
            servers[name] = await stack.enter_async_context(running_server(kind, config=config, monitoring=True))
            remotes = {name: await gateway_port(servers[name])}
        one, other = [
            await stack.enter_async_context(connected_client(server, name=name, **APP))
            for name, server in servers.items()
        ]
        for client in (one, other):
            await client.subscribe("work", sid="1", queue="q")
            await client.subscribe("all", sid="2")
        await wait_for_delivery(one, other, "heard.1")
        await wait_for_delivery(other, one, "heard.2")
        yield servers
