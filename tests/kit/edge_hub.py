"""A hub that enrols edge sites, the `natsfleet edge` command beside it, and its sites."""

from __future__ import annotations

import base64
import json
import os
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import trio

from natsfleet.shared.identity import nkeys
from natsfleet.tools.edge.join_token import decode_token
from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import jetstream_client
from tests.kit.leafnode_peer import LeafPeer, leaf_peer
from tests.kit.servers import Server, find_natsfleet, server_environment

TEMPLATE = """
publish: "sites.{{site()}}.>", subscribe: "sites.{{site()}}.>"
streams { EVENTS { subjects: ["events.{{site()}}.>"], max_age: 7d, hub { num_replicas: REPLICAS } } }
buckets { settings { mirror { name: settings }, hub { num_replicas: REPLICAS } } }
"""


async def run_edge(*arguments: object, node: Server | None = None, fails: bool = False) -> dict[str, Any]:
    """Run `natsfleet edge` beside a node, and return its JSON."""
    environment = server_environment() | ({"NATSFLEET_LOCAL_NODE": str(node.pid)} if node else {})
    command = [find_natsfleet(), "edge", *map(str, arguments), "--json"]
    done = await trio.run_process(command, env=environment, capture_stdout=True, capture_stderr=True, check=False)
    assert done.returncode == int(fails), done.stderr.decode()
    return json.loads(done.stdout) | {"stderr": done.stderr.decode()}


class EdgeHub:
    """The nodes n1, n2, ... of a hub whose domain is `hub`. `more` is added to the configuration of each."""

    def __init__(
        self, fleet: Deployment, *, nodes: int = 1, tls: bool = False, edge: str = TEMPLATE, more: str = ""
    ) -> None:
        self.fleet, self.tls, self.more = fleet, tls, more
        self.names = [f"n{number}" for number in range(1, nodes + 1)]
        self.listeners, self._routes = fleet.addresses(*self.names), fleet.addresses(*self.names)
        self._tls_block = fleet.tls("hub") if tls else ""
        for name in self.names:
            fleet.start(name, self.format_config(name, edge), monitoring=True)

    def format_config(self, name: str, edge: str) -> str:
        routes = ", ".join(f'"nats://{address}"' for address in self._routes.values())
        cluster = f'cluster {{ name: center, listen: "{self._routes[name]}", routes: [{routes}] }}\n'
        ca_file = f'ca_file: "{self.fleet.authority.ca_file}"\n' if self.tls else ""
        # Operator mode allows no users in the leafnodes block.
        login = "" if "operator" in self.more else "authorization { user: shared, password: shared }"
        return f"""{self.fleet.jetstream(name, "domain: hub")}{cluster if len(self.names) > 1 else ""}{self.more}
            leafnodes {{ listen: "{self.listeners[name]}", no_advertise: true\n{login}\n{self._tls_block} }}
            fleet {{ edge {{ {ca_file}{edge.replace("REPLICAS", str(len(self.names)))} }} }}
        """

    def reload(self, edge: str) -> None:
        for name in self.names:
            self.fleet.reload(name, f"server_name: {name}\n{self.format_config(name, edge)}")

    async def wait_ready(self) -> EdgeHub:
        """Wait until every node can hold a replica. The global account must have JetStream."""
        async with jetstream_client(self.fleet["n1"]) as js:
            await js.create_stream_when_ready("READY", num_replicas=len(self.names))
            await js.api("STREAM.DELETE.READY")
        return self

    async def run(self, *arguments: object, node: str = "n1", fails: bool = False) -> dict[str, Any]:
        return await run_edge(*arguments, node=self.fleet[node], fails=fails)

    async def add(self, name: str, *flags: object, at: str = "", fails: bool = False) -> dict[str, Any]:
        """Add a site that dials one node, or all."""
        addresses = self.listeners[at] if at else ",".join(self.listeners.values())
        return await self.run(
            "add", name, "--hub", addresses, *(() if self.tls else ("--no-tls",)), *flags, fails=fails
        )

    async def join(self, token: str, *, directory: str = "", fails: bool = False) -> dict[str, Any]:
        path = self.fleet.folder / (directory or decode_token(token).name)
        return await run_edge("join", token, "--dir", path, "--no-start", fails=fails)

    def format_site_config(self, name: str) -> str:
        path = os.path.relpath(self.fleet.folder / name, Path(tempfile.gettempdir(), "server"))
        return f'include "{path}/hub.conf"\ninclude "{path}/template.conf"\n'

    def start_site(self, name: str, more: str = "") -> None:
        """Start the server of a site that has joined, on free ports."""
        self.fleet.start(name, self.format_site_config(name) + more, monitoring=True)

    async def enrol(self, name: str, *flags: object, at: str = "") -> Server:
        """Add a site, run it, and wait until it is connected."""
        await self.join((await self.add(name, *flags, at=at))["token"])
        self.start_site(name)
        await self.until_state(name, "connected")
        return self.fleet[name]

    async def read_states(self, node: str = "n1") -> dict[str, str]:
        return {each["name"]: each["state"] for each in (await self.run("list", node=node))["sites"]}

    async def until_state(self, name: str, state: str) -> None:
        async def has_state() -> bool:
            return (await self.read_states()).get(name) == state

        await eventually(has_state, within_s=30, what=f"{name} to be {state}")


class Device:
    """A key of its own, with which a scripted leafnode presents a site's token."""

    def __init__(self, token: str) -> None:
        self.token = decode_token(token)
        self.seed = nkeys.generate(nkeys.KeyKind.USER, entropy=os.urandom(nkeys.RAW_BYTES))

    def build_connect(self, nonce: str) -> dict[str, Any]:
        signature = base64.urlsafe_b64encode(nkeys.sign(self.seed, nonce.encode())).decode().rstrip("=")
        login = {"user": "$EDGE", "pass": self.token.secret, "nkey": nkeys.public_key(self.seed), "sig": signature}
        return {"name": self.token.server_name, "domain": self.token.name, "cluster": self.token.name, **login}

    @asynccontextmanager
    async def connect(self, node: Server) -> AsyncIterator[LeafPeer]:
        async with leaf_peer(node) as peer:
            await peer.join(**self.build_connect(peer.info["nonce"]))
            yield peer

    async def try_login(self, node: Server, **overrides: Any) -> str:
        """Return the hub's error, or nothing if it admits the device."""
        async with leaf_peer(node) as peer:
            await peer.send_connect(**self.build_connect(peer.info["nonce"]) | overrides)
            line = await peer.line()
        return "" if line.startswith(b"INFO ") else line.decode().strip().removeprefix("-ERR ").strip("'")
