"""A hub of three nodes with the shipped leafnode listener and template, or nats-server with the same streams."""

from __future__ import annotations

import json
import resource
import secrets
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

import msgspec
import trio

from natsfleet.shared.system import enrolment
from natsfleet.shared.wire.edge import format_upward_prefix
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.many_sites.requester import Requester, requester
from tests.kit.many_sites.site import SHARED_USER, Login, generate_seed
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import REPOSITORY, ServerKind

NODES: Final = ("n1", "n2", "n3")
SHIPPED: Final = REPOSITORY / "deploy/cluster"
GRACE_S: Final = 5
"""The shipped `lame_duck_grace_period`."""
START_S: Final = 300
_BUCKET: Final = {
    "name": "KV_settings",
    "subjects": ["$KV.settings.>"],
    "max_msgs_per_subject": 1,
    "discard": "new",
    "allow_rollup_hdrs": True,
    "deny_delete": True,
    "allow_direct": True,
}


class Registrar:
    """Adds sites at one node, over one connection to each account."""

    def __init__(self, hub: ShippedHub, client: Requester, system: Requester, server_id: str) -> None:
        self._hub = hub
        self._client = client
        self._system = system
        self._subject = f"$SYS.REQ.SERVER.{server_id}.{enrolment.ENDPOINT}"

    async def add(self, name: str) -> Login:
        """Send the request of `natsfleet edge add`. On nats-server, create the streams that it would."""
        if not self._hub.enrols:
            external = {"api": f"$JS.{name}.API", "deliver": format_upward_prefix(name)}
            await self._create({"name": f"EVENTS_{name}", "sources": [{"name": "EVENTS", "external": external}]})
            return Login(name)
        secret, urls = secrets.token_urlsafe(24), [f"127.0.0.1:{port}" for port in self._hub.leaf_ports]
        request = enrolment.AddSite(name=name, token_sha256=enrolment.hash_secret(secret), lifetime_s=3600, urls=urls)
        response = await self._system.try_request(self._subject, msgspec.json.encode(request))
        assert response.get("records"), f"cannot add {name}: {response or 'no response'}"
        return Login(name, secret, generate_seed())

    async def create_bucket(self) -> None:
        await self._create(_BUCKET)

    async def _create(self, config: dict[str, object]) -> None:
        body = json.dumps(config | {"storage": "file", "num_replicas": len(NODES)}).encode()
        await self._client.request(f"$JS.API.STREAM.CREATE.{config['name']}", body)


class ShippedHub:
    """The nodes keep their leafnode ports when they restart."""

    def __init__(self, fleet: Deployment, *, grace_s: int = GRACE_S) -> None:
        resource.setrlimit(resource.RLIMIT_NOFILE, (resource.getrlimit(resource.RLIMIT_NOFILE)[1],) * 2)
        self.fleet: Final = fleet
        self.enrols: Final = fleet.kind is ServerKind.NATSFLEET
        self.leaf_ports: Final = free_ports(len(NODES))
        self._certificate = fleet.authority.issue_server("hub")
        routes = fleet.addresses(*NODES)
        urls = ", ".join(f'"nats://{address}"' for address in routes.values())
        for name, port in zip(NODES, self.leaf_ports, strict=True):
            limits = "" if self.enrols else "limits { default_max_consumers: -1 }"
            config = f"""{fleet.jetstream(name, f"domain: hub, {limits}".rstrip(", "))}
                lame_duck_duration: "30s", lame_duck_grace_period: "{grace_s}s"
                cluster {{ name: fleet, listen: "{routes[name]}", routes: [{urls}] }}
                accounts {{ "$SYS" {{ users: [{{ user: sys, password: sys }}] }} }}
                {self._format_leafnodes(port)}
            """
            # The wrapper makes each node a program of its own, which shares no memory with a fork server.
            fleet.start(name, config, monitoring=True, wrapper=["env"])

    def _format_leafnodes(self, port: int) -> str:
        listener = self._read_shipped("leafnode-listener.conf").replace("$LEAFNODE_LISTEN", f'"127.0.0.1:{port}"')
        if self.enrols:
            return f"leafnodes {{\n{listener} }}\n{self._read_shipped('sites.conf')}"
        login = f"authorization {{ user: {SHARED_USER}, password: {SHARED_USER} }}"
        # nats-server has the ping options only at the top level.
        pings = [line for line in listener.splitlines() if line.startswith("ping_")]
        others = [line for line in listener.splitlines() if line not in pings]
        return "\n".join([*pings, "leafnodes {", *others, login, "isolate: true }"])

    def _read_shipped(self, name: str) -> str:
        text = (SHIPPED / name).read_text().replace("secrets/ca.pem", str(self.fleet.authority.ca_file))
        text = text.replace("secrets/hub.pem", str(self._certificate.cert_file))
        return text.replace("secrets/hub-key.pem", str(self._certificate.key_file))

    async def wait_ready(self) -> ShippedHub:
        """Wait until every node can hold a replica."""
        for name in NODES:
            await self._wait_healthy(name)
        async with requester(self.fleet["n1"].client_port) as client:
            await client.request("$JS.API.STREAM.CREATE.READY", b'{"name": "READY", "num_replicas": 3}')
            await client.request("$JS.API.STREAM.DELETE.READY")
        return self

    async def _wait_healthy(self, name: str) -> None:
        async def is_healthy() -> bool:
            return (await get(self.fleet[name], "/healthz")).status == 200

        await trio.to_thread.run_sync(self.fleet.servers[name].wait_ready)
        await eventually(is_healthy, within_s=START_S, poll_s=0.5, what=f"{name} to be healthy")

    @asynccontextmanager
    async def registrar(self) -> AsyncIterator[Registrar]:
        node = self.fleet["n1"]
        server_id = (await get(node, "/varz")).json()["server_id"]
        async with requester(node.client_port) as client, requester(node.client_port, "sys") as system:
            yield Registrar(self, client, system, server_id)

    async def stop_gracefully(self, name: str) -> None:
        """Put a node into lame duck mode, and wait until it has exited."""
        node = self.fleet[name]
        node.signal(signal.SIGUSR2)
        await eventually(lambda: not node.is_running(), within_s=START_S, what=f"{name} to exit")

    async def start(self, name: str) -> None:
        """Start a node that has exited, and wait until it is healthy."""
        self.fleet.restart(name)
        await self._wait_healthy(name)
