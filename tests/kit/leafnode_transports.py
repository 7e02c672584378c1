"""Hub and leafnode configuration for each leafnode transport."""

from __future__ import annotations

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass

from tests.kit.certificates import CertificateAuthority
from tests.kit.leafnode_peer import leaf_port
from tests.kit.servers import Server, ServerKind, running_server


@dataclass(frozen=True, slots=True, kw_only=True)
class Transport:
    """Configuration fragments: `hub` for the hub's `leafnodes` block, `websocket` for its `websocket` block, `remote`
    for each remote.
    """

    scheme: str = "nats"
    hub: str = ""
    websocket: str = ""
    remote: str = ""


def transports(authority: CertificateAuthority) -> dict[str, Transport]:
    """Return all transports by name."""
    hub_cert, leaf_cert = authority.issue_server(), authority.issue("leaf", subject=(("CN", "leaf"),))
    ca = f'ca_file: "{authority.ca_file}"'
    files = f'cert_file: "{hub_cert.cert_file}", key_file: "{hub_cert.key_file}"'
    leaf_files = f'cert_file: "{leaf_cert.cert_file}", key_file: "{leaf_cert.key_file}", {ca}'
    ws = 'listen: "127.0.0.1:-1"'
    return {
        "tcp": Transport(),
        "tls": Transport(scheme="tls", hub=f"tls {{ {files} }}", remote=f"tls {{ {ca} }}"),
        "tls that the hub asks for": Transport(hub=f"tls {{ {files} }}", remote=f"tls {{ {ca} }}"),
        "tls with certificates of both": Transport(
            scheme="tls", hub=f"tls {{ {files}, {ca}, verify: true }}", remote=f"tls {{ {leaf_files} }}"
        ),
        "tls at once": Transport(
            hub=f"tls {{ {files}, handshake_first: true }}", remote=f"tls {{ {ca}, handshake_first: true }}"
        ),
        "tls at once where that is a choice": Transport(
            hub=f'tls {{ {files}, handshake_first: "5s" }}', remote=f"tls {{ {ca}, handshake_first: true }}"
        ),
        "tls after a moment": Transport(hub=f"tls {{ {files}, handshake_first: auto }}", remote=f"tls {{ {ca} }}"),
        "ws": Transport(scheme="ws", websocket=f"{ws}, no_tls: true"),
        "ws compressed": Transport(
            scheme="ws", websocket=f"{ws}, no_tls: true, compression: true", remote="ws_compression: true"
        ),
        "ws without masks": Transport(scheme="ws", websocket=f"{ws}, no_tls: true", remote="ws_no_masking: true"),
        "wss": Transport(scheme="wss", websocket=f"{ws}, tls {{ {files} }}", remote=f"tls {{ {ca} }}"),
        "wss compressed without masks": Transport(
            scheme="wss",
            websocket=f"{ws}, compression: true, tls {{ {files} }}",
            remote=f"tls {{ {ca} }}, ws_compression: true, ws_no_masking: true",
        ),
    }


def hub_config(transport: Transport, *, leafnodes: str = "", more: str = "") -> str:
    """Return the configuration of a hub that uses this transport."""
    websocket = f"websocket {{ {transport.websocket} }}\n" if transport.websocket else ""
    block = f'leafnodes {{ listen: "127.0.0.1:-1"\n{transport.hub}\n{leafnodes} }}\n'
    return f"server_name: hub\n{block}{websocket}{more}"


def hub_url(transport: Transport, hub: Server, *, user: str = "", path: str = "") -> str:
    """Return the URL that a leafnode remote uses to connect to the hub."""
    port = hub.websocket_port if transport.websocket else leaf_port(hub)
    login = f"{user}:p@" if user else ""
    return f"{transport.scheme}://{login}127.0.0.1:{port}{path}"


@asynccontextmanager
async def hub_and_leaf(
    kinds: tuple[ServerKind, ServerKind],
    transport: Transport,
    *,
    remotes: Sequence[tuple[str, str]] = (("", ""),),
    leafnodes: str = "",
    more: str = "",
    leaf_more: str | None = None,
) -> AsyncIterator[tuple[Server, Server]]:
    """Run a hub and a leafnode.

    `remotes` holds (user, extra remote configuration) pairs; `more` is added to both servers.
    """
    async with running_server(
        kinds[0], config=hub_config(transport, leafnodes=leafnodes, more=more), monitoring=True
    ) as hub:
        entries = "\n".join(
            f'{{ url: "{hub_url(transport, hub, user=user)}"\n{transport.remote}\n{remote} }}'
            for user, remote in remotes
        )
        config = f"server_name: leaf\nleafnodes {{ reconnect: '100ms'\nremotes: [ {entries} ] }}\n"
        config += more if leaf_more is None else leaf_more
        async with running_server(kinds[1], config=config, monitoring=True) as leaf:
            yield hub, leaf
