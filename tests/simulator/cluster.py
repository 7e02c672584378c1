"""The simulated cluster. Its clients are those of the test kit."""

from __future__ import annotations

import json
from contextlib import AbstractAsyncContextManager, suppress
from pathlib import Path
from typing import Any

import trio

from services.shared.config.flags.overrides import FlagOverrides
from services.shared.config.load import load_options
from tests.kit.jetstream import JetStreamClient, jetstream_client
from tests.kit.jetstream_clusters import ACCOUNTS, ENCRYPTED_NODE, FAST_PING_CONFIG, node_names
from tests.simulator.nodes import CLIENT_PORT, ROUTE_PORT, Node, Surroundings

CONNECTION_ERRORS = (OSError, AssertionError, trio.TooSlowError)
"""The raw client reports a closed or silent connection with an assertion."""
TIMEOUT_S = 2.0


class Cluster:
    """The node n1 has the tags `n1`, `not-n2`, `not-n3` and so on."""

    def __init__(self, directory: Path, surroundings: Surroundings, *, size: int) -> None:
        self.network, self.log = surroundings.network, surroundings.log
        self.servers = {name: Node(name, directory / name, surroundings) for name in node_names(size)}
        for node in self.servers.values():
            config = self._write_config(node).encode()
            flags = FlagOverrides(config_file=f"{node.name}.conf")
            node.options = load_options(flags=flags, environ={}, read_file=lambda _, text=config: text).options

    def _write_config(self, node: Node) -> str:
        routes = ", ".join(f'"nats://{each.host}:{ROUTE_PORT}"' for each in self.servers.values())
        tags = ", ".join(name if name == node.name else f"not-{name}" for name in self.servers)
        key = f", key: {node.name}" if node.name == ENCRYPTED_NODE else ""
        return f"""
            server_name: {node.name}, server_tags: [{tags}], listen: "{node.host}:{CLIENT_PORT}"
            jetstream {{ store_dir: "{node.directory}"{key} }}
            cluster {{ {FAST_PING_CONFIG}name: C, listen: "{node.host}:{ROUTE_PORT}", routes: [{routes}] }}
            fleet {{ engine_threads: 1, stream_workers: 1 }}
            {ACCOUNTS}"""

    def client(self, name: str, user: str = "app") -> AbstractAsyncContextManager[JetStreamClient]:
        return jetstream_client(self.servers[name], user)

    async def request(self, via: str, subject: str, body: object = None, *, user: str = "app") -> dict[str, Any]:
        """Send a request on a new connection. Without a response, return an error as the API would."""
        with suppress(*CONNECTION_ERRORS), trio.move_on_after(TIMEOUT_S):
            async with self.client(via, user) as js:
                response = await js.request(subject, json.dumps(body).encode() if body else b"")
                return response.json() if response.payload else {"error": {"description": "no responders"}}
        return {"error": {"description": "no answer"}}

    async def change(self, via: str, call: str, body: object = None, *, user: str = "app") -> bool:
        """Call the JetStream API, log the outcome, and return whether the call has succeeded."""
        error = (await self.request(via, f"$JS.API.{call}", body, user=user)).get("error")
        self.log.write("client", f"{call} through {via}: {error['description'] if error else 'ok'}")
        return not error
