"""What a server says of itself to others of its cluster, in INFO and CONNECT (reference: wire protocol 2.2, 2.3). Pure."""

from __future__ import annotations

from typing import Any, Final

from msgspec import Struct

from services.shared.identity.permissions import Permissions, SubjectPermission
from services.shared.member.routes.route_info import SERVER_PROTOCOL, render_connect

ORIGINS: Final = {"lnoc": True, "lnocu": True, "ln": True}
"""Lines on behalf of leaf nodes are understood (reference: 2.2)."""


class Member(Struct, frozen=True, kw_only=True):
    """What we say of ourselves to other servers. `host` and `port` are where we can be dialled.

    `keeps_streams`: JetStream is enabled.
    """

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
    keeps_streams: bool = False


def info_members(member: Member, *, lame_duck: bool) -> dict[str, Any]:
    """The members of INFO, but for those that differ from one connection to another."""
    urls = member.advertises and not lame_duck
    return {
        "server_id": member.server_id,
        "server_name": member.server_name,
        "version": member.version,
        "proto": SERVER_PROTOCOL,
        "go": member.go,
        "host": member.host,
        "port": member.port,
        "headers": member.headers,
        "auth_required": member.auth_required,
        "compression": member.compression,
        "max_payload": member.max_payload_bytes,
        "ip": member.ip,
        "cluster": member.cluster,
        "cluster_dynamic": member.cluster_dynamic,
        "connect_urls": member.connect_urls if urls else (),
        "ws_connect_urls": member.ws_connect_urls if urls else (),
        "ldm": lame_duck,
        "gateway_url": member.gateway_url,
        "throttles": True,
        "keeps_streams": member.keeps_streams,
        "import": shown_subjects(member.permissions.publish),
        "export": shown_subjects(member.permissions.subscribe),
        "leafnode_urls": member.leafnode_urls,
        **ORIGINS,
    } | ({"tls_required": True, "tls_verify": True} if member.tls else {})


def connect_line(member: Member, *, user: str, password: str) -> bytes:
    """CONNECT, as who has dialled says it."""
    about = {"cluster": member.cluster, "cluster_dynamic": member.cluster_dynamic, **ORIGINS}
    return render_connect(member, user=user, password=password, echo=True, about=about)


def shown_subjects(subjects: SubjectPermission | None) -> dict[str, list[str]] | None:
    """One direction of permissions as INFO and monitoring have it."""
    if subjects is None:
        return None
    lists = {"allow": list(subjects.allow or ()), "deny": list(subjects.deny)}
    return {name: entries for name, entries in lists.items() if entries}
