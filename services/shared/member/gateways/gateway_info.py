"""INFO and CONNECT between servers of different clusters, as bytes and back (reference: wire protocol 3.2, 3.3). Pure."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from services.shared.member.routes.route_info import (
    SERVER_PROTOCOL,
    MalformedLineError,
    Members,
    json_object,
    render,
    render_connect,
)

GOSSIP: Final = 1
ALL_INTEREST_STARTS: Final = 2
ALL_INTEREST_COMPLETE: Final = 3
"""Commands in INFO: another cluster is told of; what is wanted of an account is told; all of it was told."""

GOSSIP_ID_PREFIX: Final = "GW"
"""What the id in gossip to servers of the own cluster starts with, so that it is no server's."""

URLS_MAX: Final = 1024
"""Addresses of one cluster that are kept."""

URL_CHARS_MAX: Final = 512


class GatewayMember(Struct, frozen=True, kw_only=True):
    """What we say of ourselves to other clusters. `host` and `port` are where we can be dialled, `name` is the cluster's."""

    server_id: str
    server_name: str
    version: str
    go: str
    host: str
    port: int
    headers: bool
    max_payload_bytes: int
    name: str
    auth_required: bool
    tls: bool = False

    @property
    def url(self) -> str:
        """`host:port`"""
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


class GatewayInfo(Struct, frozen=True, kw_only=True):
    """What a server of another cluster says. `account` is the payload of a command, None where there is none."""

    server_id: str = ""
    server_name: str = ""
    gateway: str = ""
    urls: tuple[str, ...] = ()
    headers: bool = False
    interest_only: bool = False
    auth_required: bool = False
    command: int = 0
    account: bytes | None = None


class GatewayConnect(Struct, frozen=True, kw_only=True):
    """CONNECT of a server."""

    gateway: str
    user: str
    password: str


def parse_gateway_info(text: bytes) -> GatewayInfo:
    """Reads the argument of INFO; raises MalformedLineError."""
    return read_gateway_info(json_object(text))


def read_gateway_info(members: Mapping[str, Any]) -> GatewayInfo:
    """The same from an object, of which routes bring some, too."""
    read = Members(members)
    return GatewayInfo(
        server_id=read.text("server_id"),
        server_name=read.text("server_name"),
        gateway=read.text("gateway"),
        urls=read.texts("gateway_urls")[:URLS_MAX],
        headers=read.flag("headers"),
        interest_only=read.flag("gateway_iom"),
        auth_required=read.flag("auth_required"),
        command=read.number("gateway_cmd"),
        account=_payload(read.text("gateway_cmd_payload")),
    )


def parse_gateway_connect(text: bytes) -> GatewayConnect:
    """Reads the argument of CONNECT; raises MalformedLineError."""
    read = Members(json_object(text))
    return GatewayConnect(gateway=read.text("gateway"), user=read.text("user"), password=read.text("pass"))


def render_info(member: GatewayMember, urls: tuple[str, ...]) -> bytes:
    """Our INFO; `urls` are those of all servers of this cluster."""
    return render(
        "INFO",
        {
            "server_id": member.server_id,
            "server_name": member.server_name,
            "version": member.version,
            "proto": SERVER_PROTOCOL,
            "go": member.go,
            "host": member.host,
            "port": member.port,
            "headers": member.headers,
            "auth_required": member.auth_required,
            "tls_verify": member.tls,
            "max_payload": member.max_payload_bytes,
            "gateway": member.name,
            "gateway_urls": urls,
            "gateway_url": member.url,
            "gateway_nrp": True,
            "gateway_iom": True,
        }
        | ({"tls_required": True} if member.tls else {}),
    )


def connect_line(member: GatewayMember, *, user: str, password: str) -> bytes:
    """Our CONNECT."""
    return render_connect(member, user=user, password=password, echo=False, about={"gateway": member.name})


def render_gossip(member: GatewayMember, name: str, urls: tuple[str, ...], *, within_cluster: bool) -> bytes:
    """Tells of another cluster: other clusters, or servers of our own."""
    return render(
        "INFO",
        {
            "server_id": f"{GOSSIP_ID_PREFIX if within_cluster else ''}{member.server_id}",
            "server_name": member.server_name if within_cluster else "",
            "gateway": name,
            "gateway_urls": urls,
            "gateway_cmd": GOSSIP,
        },
    )


def command_start(member: GatewayMember) -> bytes:
    """The start of an INFO with a command, up to its last but two members."""
    return render("INFO", {"gateway": member.name}).strip().removesuffix(b"}").rstrip()


def _payload(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True) if text else None
    except (binascii.Error, ValueError):
        raise MalformedLineError("wanted base64 for 'gateway_cmd_payload'") from None
