"""INFO and CONNECT between servers of a cluster, as bytes and back (reference: wire protocol 2.2, 2.3). Pure.

What we do not announce we do not have: tracing of messages across servers. A peer does without (reference: 2.16).
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, Protocol

from msgspec import Struct

from services.shared.telemetry.redaction import repr_without

SERVER_PROTOCOL: Final = 1
"""Accounts in lines and INFO at any time are understood, tracing of messages across servers is not."""

LINE_BYTES_MAX: Final = 64 << 10
"""INFO and CONNECT between servers (reference: 0.2)."""

GOSSIP_DEFAULT: Final = 0
GOSSIP_DISABLED: Final = 1
GOSSIP_OVERRIDE: Final = 2


class MalformedLineError(ValueError):
    """What a peer sent is not what it should be; the text says how."""


class RouteInfo(Struct, frozen=True, kw_only=True):
    """What a server says of itself. `members` is the whole object, which gossip passes on.

    `hears_news`: it understands another INFO while it is connected.
    `origins`: it understands lines on behalf of leaf nodes, also when interest ends, also of those without a cluster.
    `throttles`: it slows its publishers down when a stream asks for that; only natsfleet does.
    `is_legacy_jetstream`: it is a jetstream_node of cluster protocol 1, which joined the mesh as a server of its own.
    `keeps_streams`: it is one of those that keep this cluster's streams; nats-server calls that `jetstream`.
    """

    server_id: str
    server_name: str = ""
    version: str = ""
    host: str = ""
    port: int = 0
    ip: str = ""
    cluster: str = ""
    cluster_dynamic: bool = False
    auth_required: bool = False
    headers: bool = False
    lame_duck: bool = False
    connect_urls: tuple[str, ...] = ()
    ws_connect_urls: tuple[str, ...] = ()
    origins: tuple[bool, bool, bool] = (False, False, False)
    leafnode_urls: tuple[str, ...] = ()
    compression: str = ""
    pool_size: int = 0
    pool_index: int = 0
    account: str = ""
    account_request: str = ""
    gossip_mode: int = GOSSIP_DEFAULT
    hears_news: bool = True
    throttles: bool = False
    is_legacy_jetstream: bool = False
    keeps_streams: bool = False
    members: Mapping[str, Any]

    def runs_foreign_jetstream(self, domain: str) -> bool:
        """Whether it is a nats-server with JetStream in this domain. A node without a domain accepts any."""
        return self.members.get("jetstream") is True and domain in ("", self.members.get("domain"))


class RouteConnect(Struct, frozen=True, kw_only=True):
    """CONNECT of a server."""

    name: str
    cluster: str
    cluster_dynamic: bool
    headers: bool
    user: str
    password: str
    lang: str
    gateway: str

    __repr__ = repr_without("password")


def parse_info(text: bytes) -> RouteInfo:
    """Reads the argument of INFO; raises MalformedLineError."""
    members = json_object(text)
    read = Members(members)
    return RouteInfo(
        server_id=read.text("server_id"),
        server_name=read.text("server_name"),
        version=read.text("version"),
        host=read.text("host"),
        port=read.number("port"),
        ip=read.text("ip"),
        cluster=read.text("cluster"),
        cluster_dynamic=read.flag("cluster_dynamic"),
        auth_required=read.flag("auth_required"),
        headers=read.flag("headers"),
        lame_duck=read.flag("ldm"),
        connect_urls=read.texts("connect_urls"),
        ws_connect_urls=read.texts("ws_connect_urls"),
        leafnode_urls=read.texts("leafnode_urls"),
        origins=(read.flag("lnoc"), read.flag("lnocu"), read.flag("ln")),
        compression=read.text("compression"),
        pool_size=read.number("route_pool_size"),
        pool_index=read.number("route_pool_idx"),
        account=read.text("route_account"),
        account_request=read.text("route_acc_add_reqid"),
        gossip_mode=read.number("gossip_mode"),
        hears_news=read.number("proto") >= SERVER_PROTOCOL,
        throttles=read.flag("throttles"),
        is_legacy_jetstream=bool(read.text("node_id")),
        keeps_streams=read.flag("keeps_streams") or read.flag("jetstream"),
        members=members,
    )


def parse_connect(text: bytes) -> RouteConnect:
    """Reads the argument of CONNECT; raises MalformedLineError."""
    read = Members(json_object(text))
    return RouteConnect(
        name=read.text("name"),
        cluster=read.text("cluster"),
        cluster_dynamic=read.flag("cluster_dynamic"),
        headers=read.flag("headers"),
        user=read.text("user"),
        password=read.text("pass"),
        lang=read.text("lang"),
        gateway=read.text("gateway"),
    )


def render(verb: str, members: Mapping[str, Any]) -> bytes:
    """A line with an object; members without a value are left out."""
    kept = {name: value for name, value in members.items() if value not in ("", None, False, ()) or name in _ALWAYS}
    return f"{verb} {json.dumps(kept, ensure_ascii=False, separators=(',', ':'))} \r\n".encode("utf-8", "replace")


class Caller(Protocol):
    """A server as it introduces itself to one that it has dialled."""

    @property
    def server_id(self) -> str:
        """Its id, by which it goes there."""

    @property
    def headers(self) -> bool:
        """Whether it takes messages with headers."""

    @property
    def tls(self) -> bool:
        """Whether the connection has to be secure."""


def render_connect(caller: Caller, *, user: str, password: str, echo: bool, about: Mapping[str, Any]) -> bytes:
    """CONNECT of a server; `about` is what only this kind of connection has."""
    return render(
        "CONNECT",
        {
            "echo": echo,
            "verbose": False,
            "pedantic": False,
            "user": user,
            "pass": password,
            "tls_required": caller.tls,
            "headers": caller.headers,
            "name": caller.server_id,
            **about,
        },
    )


_ALWAYS: Final = frozenset(("headers", "echo", "verbose", "pedantic", "tls_required"))


class Members:
    """Reads members of an object, each of which may be missing; raises MalformedLineError for one of another type."""

    __slots__ = ("_members",)

    def __init__(self, members: Mapping[str, Any]) -> None:
        self._members = members

    def _member(self, name: str, default: object) -> object:
        value = self._members.get(name)
        return default if value is None else value

    def text(self, name: str) -> str:
        """A text, empty when it is missing."""
        value = self._member(name, "")
        if not isinstance(value, str):
            raise MalformedLineError(f"wanted text for {name!r}")
        return value

    def number(self, name: str) -> int:
        """A whole number, 0 when it is missing."""
        value = self._member(name, 0)
        if not isinstance(value, int) or isinstance(value, bool):
            raise MalformedLineError(f"wanted a number for {name!r}")
        return value

    def flag(self, name: str) -> bool:
        """True or false, false when it is missing."""
        value = self._member(name, False)
        if not isinstance(value, bool):
            raise MalformedLineError(f"wanted true or false for {name!r}")
        return value

    def texts(self, name: str) -> tuple[str, ...]:
        """A list of texts, empty when it is missing."""
        values = self._member(name, [])
        if not isinstance(values, list) or not all(isinstance(value, str) for value in values):
            raise MalformedLineError(f"wanted a list of texts for {name!r}")
        return tuple(values)


def json_object(text: bytes) -> dict[str, Any]:
    """The object of a line; raises MalformedLineError."""
    try:
        members = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise MalformedLineError(f"no JSON: {error}") from None
    if not isinstance(members, dict):
        raise MalformedLineError("wanted a JSON object")
    return members
