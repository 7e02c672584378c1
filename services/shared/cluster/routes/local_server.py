"""The INFO and CONNECT that this server sends on routes."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.cluster.routes.protocol import SERVER_PROTOCOL, render_connect
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission

LEAF_ORIGIN_FLAGS: Final = {"lnoc": True, "lnocu": True, "ln": True}
"""Advertises support for operations that carry a leafnode's origin cluster."""


class LocalServer(Struct, frozen=True, kw_only=True):
    """This server as advertised to its cluster. `host` and `port` are its route address."""

    server_id: str
    server_name: str
    version: str
    go: str
    host: str
    port: int
    ip: str
    headers: bool
    max_payload_bytes: int
    cluster: str
    cluster_dynamic: bool
    auth_required: bool
    connect_urls: tuple[str, ...]
    ws_connect_urls: tuple[str, ...]
    leafnode_urls: tuple[str, ...] = ()
    advertises: bool
    compression: str = "off"
    tls: bool = False
    permissions: Permissions = Permissions()
    gateway_url: str = ""
    has_jetstream: bool = False
    accepts_raft: bool = False


def build_info_fields(local: LocalServer, *, lame_duck: bool) -> dict[str, Any]:
    """Return the INFO fields that are the same on every route."""
    urls = local.advertises and not lame_duck
    return {
        "server_id": local.server_id,
        "server_name": local.server_name,
        "version": local.version,
        "proto": SERVER_PROTOCOL,
        "go": local.go,
        "host": local.host,
        "port": local.port,
        "headers": local.headers,
        "auth_required": local.auth_required,
        "compression": local.compression,
        "max_payload": local.max_payload_bytes,
        "ip": local.ip,
        "cluster": local.cluster,
        "cluster_dynamic": local.cluster_dynamic,
        "connect_urls": local.connect_urls if urls else (),
        "ws_connect_urls": local.ws_connect_urls if urls else (),
        "ldm": lame_duck,
        "gateway_url": local.gateway_url,
        "throttles": True,
        "claims": True,
        "verifies_stamps": True,
        "returns_deliveries": True,
        "keeps_streams": local.has_jetstream,
        "accepts_raft": local.accepts_raft,
        "import": permission_to_json(local.permissions.publish),
        "export": permission_to_json(local.permissions.subscribe),
        "leafnode_urls": local.leafnode_urls,
        **LEAF_ORIGIN_FLAGS,
    } | ({"tls_required": True, "tls_verify": True} if local.tls else {})


def connect_line(local: LocalServer, *, user: str, password: str) -> bytes:
    """Encode the CONNECT for an outbound route."""
    extra = {"cluster": local.cluster, "cluster_dynamic": local.cluster_dynamic, **LEAF_ORIGIN_FLAGS}
    return render_connect(
        server_id=local.server_id,
        headers=local.headers,
        tls=local.tls,
        user=user,
        password=password,
        echo=True,
        extra=extra,
    )


def permission_to_json(subjects: SubjectPermission | None) -> dict[str, list[str]] | None:
    """Convert a permission to the JSON form used in INFO and monitoring."""
    if subjects is None:
        return None
    lists = {"allow": list(subjects.allow or ()), "deny": list(subjects.deny)}
    return {name: entries for name, entries in lists.items() if entries}
