"""JetStream clusters joined by gateways. The nodes of cluster `A` are `a1`, `a2` and so on."""

from __future__ import annotations

import json
from typing import Any

import trio

from tests.kit.deployments import Deployment
from tests.kit.eventually import eventually
from tests.kit.jetstream import header_block, jetstream_client
from tests.kit.monitoring import get
from tests.kit.ports import free_ports
from tests.kit.servers import Server

WAIT_S = 60.0
TRANSIENT = (10008, 10118)
"""The errors "temporarily unavailable" and "stream is offline"."""
ACCOUNTS = """
accounts { APP { jetstream: enabled, users: [{user: app, password: app}] }, SYS { users: [{user: sys, password: sys}] } }
system_account: SYS
"""


class Supercluster:
    """`sizes` are the node counts by cluster name. Each node is tagged with its name and `in:<cluster>`."""

    def __init__(self, fleet: Deployment, **sizes: int) -> None:
        self.fleet = fleet
        self.nodes = {name: [f"{name.lower()}{n + 1}" for n in range(size)] for name, size in sizes.items()}
        names = [node for nodes in self.nodes.values() for node in nodes]
        ports = iter(free_ports(2 * len(names)))
        self._route_ports = {name: next(ports) for name in names}
        self.gateway_ports = {name: next(ports) for name in names}
        self.advertised = dict(self.gateway_ports)
        """The gateway ports that other clusters dial."""

    def start(
        self,
        *targets: str,
        remotes: str | None = None,
        jetstream: str = "",
        more: str = "",
        accounts: str = ACCOUNTS,
        **options: Any,
    ) -> None:
        """Start or restart clusters or nodes. `remotes` are the clusters that they dial, by default all."""
        gateways = ", ".join(
            f"{{name: {name}, urls: [{self._urls(name, self.advertised)}]}}"
            for name in (self.nodes if remotes is None else remotes)
        )
        for node in self._expand(targets):
            cluster = node[0].upper()
            config = f"""{accounts}{self.fleet.jetstream(node, jetstream)}{more}
                server_tags: [{node}, "in:{cluster}"]
                cluster {{
                  name: {cluster}, listen: "127.0.0.1:{self._route_ports[node]}"
                  routes: [{self._urls(cluster, self._route_ports)}]
                }}
                gateway {{
                  name: {cluster}, listen: "127.0.0.1:{self.gateway_ports[node]}"
                  advertise: "127.0.0.1:{self.advertised[node]}", gateways: [{gateways}]
                }}
            """
            self.fleet.start(node, config, monitoring=True, **options)

    def kill(self, *targets: str) -> None:
        """Kill clusters or nodes."""
        for node in self._expand(targets):
            self.fleet.kill(node)

    def _expand(self, targets: tuple[str, ...]) -> list[str]:
        return [node for target in targets for node in self.nodes.get(target, [target])]

    def _urls(self, cluster: str, ports: dict[str, int]) -> str:
        return ", ".join(f'"nats://127.0.0.1:{ports[node]}"' for node in self.nodes[cluster])

    async def server(self, node: str) -> Server:
        """Wait until a node is ready."""
        return await trio.to_thread.run_sync(self.fleet.__getitem__, node)

    async def meta(self, node: str) -> dict[str, Any]:
        """Return a node's view of the meta group."""
        page = await get(await self.server(node), "/jsz")
        return dict(page.json().get("meta_cluster", {})) if page.status == 200 else {}

    async def wait_for_group(self, *targets: str) -> None:
        """Wait until these clusters or nodes are healthy and their meta group has no other members."""
        nodes = self._expand(targets)

        async def is_formed() -> bool:
            for node in nodes:
                is_member = (await self.meta(node)).get("cluster_size") == len(nodes)
                if not is_member or (await get(self.fleet[node], "/healthz")).status != 200:
                    return False
            return True

        await eventually(is_formed, within_s=WAIT_S, what=f"a meta group of {nodes}")

    async def wait_for_log(self, node: str, text: str) -> None:
        """Wait until a node has logged `text`."""
        await eventually(lambda: text in self.fleet.servers[node].log_text(), within_s=WAIT_S, what=text)

    async def request(
        self, node: str, subject: str, body: bytes, *, user: str = "app", headers: bytes = b""
    ) -> dict[str, Any]:
        """Repeat a request until a leader responds."""
        async with jetstream_client(await self.server(node), user) as js:

            async def respond() -> dict[str, Any]:
                with trio.move_on_after(4.5):
                    message = await js.request(subject, body, headers=headers)
                    response: dict[str, Any] = message.json() if message.payload else {}
                    return {} if response.get("error", {}).get("err_code") in TRANSIENT else response
                return {}

            return await eventually(respond, within_s=WAIT_S, what=subject)

    async def api(self, node: str, call: str, *, user: str = "app", **params: Any) -> dict[str, Any]:
        """Call the API through a node."""
        return await self.request(node, f"$JS.API.{call}", json.dumps(params).encode(), user=user)

    async def create(self, node: str, name: str, **config: Any) -> dict[str, Any]:
        """Create a stream and return its `cluster` object."""
        response = await self.api(node, f"STREAM.CREATE.{name}", name=name, **config)
        assert "error" not in response, response
        return dict(response["cluster"])

    async def publish(self, node: str, subject: str, message_id: str) -> int:
        """Store a message exactly once and return its sequence."""
        return int((await self.request(node, subject, b"x", headers=header_block(f"Nats-Msg-Id: {message_id}")))["seq"])

    async def settled(self, node: str, stream: str) -> dict[str, Any]:
        """Wait until a stream is not moving, and return its info."""

        async def info() -> dict[str, Any]:
            response = await self.api(node, f"STREAM.INFO.{stream}")
            return {} if "desired" in response["cluster"] else response

        return await eventually(info, within_s=WAIT_S, what=f"the end of the move of {stream}")
