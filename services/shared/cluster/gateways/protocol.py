"""Encoding and parsing of gateway INFO and CONNECT."""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.cluster.links.handshake import ServerConnect
from natsfleet.shared.cluster.routes.protocol import (
    SERVER_PROTOCOL,
    TRACING_PROTOCOL,
    FieldReader,
    MalformedLineError,
    identifies_requesters,
    json_object,
    render,
    render_connect,
)
from natsfleet.shared.config.urls import join_host_port

GOSSIP: Final = 1
ALL_INTEREST_STARTS: Final = 2
ALL_INTEREST_COMPLETE: Final = 3
"""Values of `gateway_cmd`: cluster gossip, and the start and end of an account's subscription list."""

GOSSIP_ID_PREFIX: Final = "GW"
"""Prefix of the server ID in gossip sent over routes, so that it matches no real server."""

URLS_MAX: Final = 1024
"""Maximum URLs stored per remote cluster."""

URL_CHARS_MAX: Final = 512


class LocalGateway(Struct, frozen=True, kw_only=True):
    """This server as advertised to other clusters. `name` is the cluster name."""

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
    meta_scope: str = ""
    """Equal on the servers that can share a meta group. Empty without clustered JetStream."""
    is_lame_duck: bool = False

    @property
    def url(self) -> str:
        """The advertised `host:port`."""
        return join_host_port(self.host, self.port)


class GatewayInfo(Struct, frozen=True, kw_only=True):
    """A remote gateway's INFO. `account` is the command payload, if any."""

    server_id: str = ""
    server_name: str = ""
    gateway: str = ""
    urls: tuple[str, ...] = ()
    headers: bool = False
    traces: bool = False
    identifies_requesters: bool = False
    interest_only: bool = False
    auth_required: bool = False
    command: int = 0
    account: bytes | None = None
    throttles: bool = False
    """The peer applies stream backpressure and carries internal traffic (natsfleet only)."""
    follows_claims: bool = False
    verifies_stamps: bool = False
    returns_deliveries: bool = False
    marks_leafnodes: bool = False
    """The peer exchanges the interest and the messages of leafnodes with an origin, as routes do (natsfleet only)."""
    meta_scope: str = ""
    is_lame_duck: bool = False


def parse_gateway_info(text: bytes) -> GatewayInfo:
    """Parse the JSON of an INFO line, or raise MalformedLineError."""
    return read_gateway_info(json_object(text))


def read_gateway_info(fields: Mapping[str, Any]) -> GatewayInfo:
    """Like `parse_gateway_info`, for already decoded JSON such as gossip received over a route."""
    reader = FieldReader(fields)
    return GatewayInfo(
        server_id=reader.string("server_id"),
        server_name=reader.string("server_name"),
        gateway=reader.string("gateway"),
        urls=reader.strings("gateway_urls")[:URLS_MAX],
        headers=reader.boolean("headers"),
        traces=reader.integer("proto") >= TRACING_PROTOCOL,
        identifies_requesters=identifies_requesters(reader),
        interest_only=reader.boolean("gateway_iom"),
        auth_required=reader.boolean("auth_required"),
        command=reader.integer("gateway_cmd"),
        account=_payload(reader.string("gateway_cmd_payload")),
        throttles=reader.boolean("throttles"),
        follows_claims=reader.boolean("claims"),
        verifies_stamps=reader.boolean("verifies_stamps"),
        returns_deliveries=reader.boolean("returns_deliveries"),
        marks_leafnodes=reader.boolean("marks_leafnodes"),
        meta_scope=reader.string("meta_scope"),
        is_lame_duck=reader.boolean("ldm") and reader.boolean("claims"),
    )


def parse_gateway_connect(text: bytes) -> ServerConnect:
    """Parse the JSON of a CONNECT line, or raise MalformedLineError."""
    reader = FieldReader(json_object(text))
    return ServerConnect(gateway=reader.string("gateway"), user=reader.string("user"), password=reader.string("pass"))


def render_info(local: LocalGateway, urls: tuple[str, ...]) -> bytes:
    """Encode this server's INFO. `urls` are the gateway URLs of the whole local cluster."""
    return render(
        "INFO",
        {
            "server_id": local.server_id,
            "server_name": local.server_name,
            "version": local.version,
            "proto": SERVER_PROTOCOL,
            "go": local.go,
            "host": local.host,
            "port": local.port,
            "headers": local.headers,
            "auth_required": local.auth_required,
            "tls_verify": local.tls,
            "max_payload": local.max_payload_bytes,
            "gateway": local.name,
            "gateway_urls": urls,
            "gateway_url": local.url,
            "gateway_nrp": True,
            "gateway_iom": True,
            "throttles": True,
            "claims": True,
            "verifies_stamps": True,
            "returns_deliveries": True,
            "marks_leafnodes": True,
        }
        | ({"meta_scope": local.meta_scope} if local.meta_scope else {})
        | ({"ldm": True} if local.is_lame_duck else {})
        | ({"tls_required": True} if local.tls else {}),
    )


def connect_line(local: LocalGateway, *, user: str, password: str) -> bytes:
    """Encode this server's CONNECT."""
    return render_connect(
        server_id=local.server_id,
        headers=local.headers,
        tls=local.tls,
        user=user,
        password=password,
        echo=False,
        extra={"gateway": local.name},
    )


def render_gossip(local: LocalGateway, name: str, urls: tuple[str, ...], *, within_cluster: bool) -> bytes:
    """Encode gossip about cluster `name`, for a gateway or (`within_cluster`) a route."""
    return render(
        "INFO",
        {
            "server_id": f"{GOSSIP_ID_PREFIX if within_cluster else ''}{local.server_id}",
            "server_name": local.server_name if within_cluster else "",
            "gateway": name,
            "gateway_urls": urls,
            "gateway_cmd": GOSSIP,
        },
    )


def command_prefix(local: LocalGateway) -> bytes:
    """Return an unterminated INFO line to which the command and its payload are appended."""
    return render("INFO", {"gateway": local.name}).strip().removesuffix(b"}").rstrip()


def _payload(text: str) -> bytes | None:
    try:
        return base64.b64decode(text, validate=True) if text else None
    except (binascii.Error, ValueError):
        raise MalformedLineError("expected base64 for 'gateway_cmd_payload'") from None
