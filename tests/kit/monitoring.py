"""An HTTP client for the monitoring port that opens a new connection per request."""

from __future__ import annotations

import json
import ssl
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any

import httpx

from natsfleet.monitor.system.client import ServerRef, ServerReply
from tests.kit.servers import Server, ServerKind

REQUEST_TIMEOUT_S = 10.0
SPURIOUS_NOT_READY = 'after 1ms: "'
"""The end of the spurious "not ready" error that nats-server returns if its health check is delayed by a millisecond."""


def make_reply(server: ServerRef, data: Any) -> ServerReply:
    """Build a successful `ServerReply` that carries `data`."""
    return ServerReply(server=server, raw_json=json.dumps(data).encode())


@dataclass(frozen=True)
class Page:
    """An HTTP response."""

    status: int
    headers: Mapping[str, str]
    text: str

    def json(self) -> Any:
        """Decode the body as JSON."""
        return json.loads(self.text)


async def get(server: Server, path: str, *, method: str = "GET", tls: ssl.SSLContext | None = None) -> Page:
    """Request a path verbatim, without following redirects."""
    scheme = "http" if tls is None else "https"
    url = httpx.URL(f"{scheme}://127.0.0.1:{server.monitor_port}", raw_path=path.encode())
    # Without TLS, skip loading the CA store, which takes longer than the request.
    async with httpx.AsyncClient(verify=tls or False, timeout=REQUEST_TIMEOUT_S) as client:
        response = await client.request(method, url)
        while server.kind is ServerKind.NATS_SERVER and SPURIOUS_NOT_READY in response.text:
            response = await client.request(method, url)
        return Page(response.status_code, response.headers, response.text)


async def count_cluster_bytes(server: Server, direction: str) -> int:
    """Return what a node has `received` or `sent` on its routes and its Raft connections."""
    names = tuple(f"natsfleet_{kind}_{direction}_bytes_total{{" for kind in ("route", "raft_connection"))
    lines = (await get(server, "/metrics")).text.splitlines()
    return int(sum(float(line.rpartition(" ")[2]) for line in lines if line.startswith(names)))
