"""Encoding and parsing of route INFO and CONNECT."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final, TypeVar

from msgspec import Struct

from natsfleet.shared.cluster.links.handshake import ServerConnect
from natsfleet.shared.telemetry.release import PRODUCT
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

ASYNC_INFO_PROTOCOL: Final = 1
TRACING_PROTOCOL: Final = 3
SERVER_PROTOCOL: Final = TRACING_PROTOCOL

LINE_BYTES_MAX: Final = 64 << 10
"""Maximum length of INFO and CONNECT lines between servers."""

GOSSIP_DEFAULT: Final = 0
GOSSIP_DISABLED: Final = 1
GOSSIP_OVERRIDE: Final = 2


T = TypeVar("T")


class MalformedLineError(ValueError):
    """A peer sent an invalid INFO or CONNECT."""


class LineBuffer:
    """Splits input into protocol lines."""

    __slots__ = ("received",)

    def __init__(self) -> None:
        self.received = b""

    def next(self) -> tuple[bytes, bytes] | None:
        """Pop the next line as (uppercase verb, argument), or return None if it is incomplete."""
        line, newline, rest = self.received.partition(b"\n")
        if not newline:
            return None
        self.received = rest
        verb, _, argument = line.removesuffix(b"\r").partition(b" ")
        return verb.upper(), argument.strip()

    def take(self) -> bytes:
        """Remove and return all buffered input."""
        received, self.received = self.received, b""
        return received

    @property
    def is_too_long(self) -> bool:
        return len(self.received) > LINE_BYTES_MAX and b"\n" not in self.received[:LINE_BYTES_MAX]


class RouteInfo(Struct, frozen=True, kw_only=True):
    """A route peer's INFO. `fields` is the raw JSON object, which gossip forwards.

    - `origins`: the leafnode origin capabilities `lnoc`, `lnocu` and `ln`.
    - `throttles`: the peer applies stream backpressure to its publishers (natsfleet only).
    - `follows_claims`: the peer finds the leaders of streams by their claims (natsfleet only).
    - `verifies_stamps`: the peer lets no client or leafnode forge a `Natsfleet-Publisher` header (natsfleet only).
    - `returns_deliveries`: the peer marks the shares of a delivery, and reports those that reach nobody (natsfleet only).
    - `accepts_raft`: the peer can pass a connection on to its JetStream role (natsfleet only).
    - `requests_raft`: this connection is to become such a Raft connection instead of a route.
    - `is_legacy_jetstream`: a protocol 1 jetstream_node, which joined the mesh as a separate server.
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
    supports_async_info: bool = True
    traces: bool = False
    identifies_requesters: bool = False
    throttles: bool = False
    follows_claims: bool = False
    verifies_stamps: bool = False
    returns_deliveries: bool = False
    accepts_raft: bool = False
    requests_raft: bool = False
    is_legacy_jetstream: bool = False
    has_jetstream: bool = False
    fields: Mapping[str, Any]

    def runs_foreign_jetstream(self, domain: str) -> bool:
        """Return whether the peer is a nats-server running JetStream in `domain`. An empty domain matches any."""
        return self.fields.get("jetstream") is True and domain in ("", self.fields.get("domain"))


class RouteConnect(ServerConnect, frozen=True, kw_only=True):
    """A route peer's CONNECT."""

    name: str
    cluster: str
    cluster_dynamic: bool
    headers: bool
    lang: str


def identifies_requesters(info: FieldReader) -> bool:
    """Return whether a peer names the clients of JetStream API requests, as every natsfleet with tracing does."""
    return info.string("go").startswith(PRODUCT) and info.integer("proto") >= TRACING_PROTOCOL


def parse_info(text: bytes) -> RouteInfo:
    """Parse the JSON of an INFO line, or raise MalformedLineError."""
    fields = json_object(text)
    reader = FieldReader(fields)
    return RouteInfo(
        server_id=reader.string("server_id"),
        server_name=reader.string("server_name"),
        version=reader.string("version"),
        host=reader.string("host"),
        port=reader.integer("port"),
        ip=reader.string("ip"),
        cluster=reader.string("cluster"),
        cluster_dynamic=reader.boolean("cluster_dynamic"),
        auth_required=reader.boolean("auth_required"),
        headers=reader.boolean("headers"),
        lame_duck=reader.boolean("ldm"),
        connect_urls=reader.strings("connect_urls"),
        ws_connect_urls=reader.strings("ws_connect_urls"),
        leafnode_urls=reader.strings("leafnode_urls"),
        origins=(reader.boolean("lnoc"), reader.boolean("lnocu"), reader.boolean("ln")),
        compression=reader.string("compression"),
        pool_size=reader.integer("route_pool_size"),
        pool_index=reader.integer("route_pool_idx"),
        account=reader.string("route_account"),
        account_request=reader.string("route_acc_add_reqid"),
        gossip_mode=reader.integer("gossip_mode"),
        supports_async_info=reader.integer("proto") >= ASYNC_INFO_PROTOCOL,
        traces=reader.integer("proto") >= TRACING_PROTOCOL,
        identifies_requesters=identifies_requesters(reader),
        throttles=reader.boolean("throttles"),
        follows_claims=reader.boolean("claims"),
        verifies_stamps=reader.boolean("verifies_stamps"),
        returns_deliveries=reader.boolean("returns_deliveries"),
        accepts_raft=reader.boolean("accepts_raft"),
        requests_raft=reader.boolean("requests_raft"),
        is_legacy_jetstream=bool(reader.string("node_id")),
        has_jetstream=reader.boolean("keeps_streams") or reader.boolean("jetstream"),
        fields=fields,
    )


def parse_connect(text: bytes) -> RouteConnect:
    """Parse the JSON of a CONNECT line, or raise MalformedLineError."""
    reader = FieldReader(json_object(text))
    return RouteConnect(
        name=reader.string("name"),
        cluster=reader.string("cluster"),
        cluster_dynamic=reader.boolean("cluster_dynamic"),
        headers=reader.boolean("headers"),
        user=reader.string("user"),
        password=reader.string("pass"),
        lang=reader.string("lang"),
        gateway=reader.string("gateway"),
    )


def render(verb: str, fields: Mapping[str, Any]) -> bytes:
    """Encode a protocol line with a JSON argument, omitting empty optional fields."""
    present = {
        name: value for name, value in fields.items() if value not in ("", None, False, ()) or name in _ALWAYS_ENCODED
    }
    return f"{verb} {json.dumps(present, ensure_ascii=False, separators=(',', ':'))} \r\n".encode("utf-8", "replace")


def render_connect(
    *, server_id: str, headers: bool, tls: bool, user: str, password: str, echo: bool, extra: Mapping[str, Any]
) -> bytes:
    """Encode a server's CONNECT. `extra` holds the route- or gateway-specific fields."""
    return render(
        "CONNECT",
        {
            "echo": echo,
            "verbose": False,
            "pedantic": False,
            "user": user,
            "pass": password,
            "tls_required": tls,
            "headers": headers,
            "name": server_id,
            **extra,
        },
    )


_ALWAYS_ENCODED: Final = frozenset(("headers", "echo", "verbose", "pedantic", "tls_required"))


class FieldReader:
    """Typed access to JSON fields. A missing field gives the zero value; a wrong type raises MalformedLineError."""

    __slots__ = ("_fields",)

    def __init__(self, fields: Mapping[str, Any]) -> None:
        self._fields = fields

    def _get(self, name: str, kind: type[T], expected: str) -> T:
        value = self._fields.get(name)
        if value is None:
            return kind()
        if type(value) is not kind:
            raise MalformedLineError(f"expected {expected} for {name!r}")
        return value

    def string(self, name: str) -> str:
        return self._get(name, str, "a string")

    def integer(self, name: str) -> int:
        return self._get(name, int, "an integer")

    def boolean(self, name: str) -> bool:
        return self._get(name, bool, "a boolean")

    def strings(self, name: str) -> tuple[str, ...]:
        values = self._get(name, list, "a list of strings")
        if not all(isinstance(value, str) for value in values):
            raise MalformedLineError(f"expected a list of strings for {name!r}")
        return tuple(values)


def json_object(text: bytes) -> dict[str, Any]:
    """Parse a JSON object, or raise MalformedLineError."""
    try:
        fields = parse_json(text)
    except InvalidJsonError as error:
        raise MalformedLineError(f"invalid JSON: {error}") from None
    if not isinstance(fields, dict):
        raise MalformedLineError("expected a JSON object")
    return fields
