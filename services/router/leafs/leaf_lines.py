"""INFO and CONNECT of leaf node connections, as bytes and back (reference: wire protocol 4.2, 4.3). Pure."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec import Struct

from services.shared.identity.permissions import Permissions, SubjectPermission
from services.shared.member.routes.route_info import MalformedLineError, Members, json_object, render
from services.shared.telemetry.redaction import repr_without
from services.shared.telemetry.release import PRODUCT

LEAF_PROTOCOL: Final = 1
"""INFO at any time is understood, tracing of messages across servers is not."""

LINE_BYTES_MAX: Final = 64 << 10
"""INFO and CONNECT between servers (reference: 0.2)."""


class HubInfo(Struct, frozen=True, kw_only=True):
    """What the side that was dialled says. `permissions` are what it lets us do: publish to it, subscribe there."""

    server_id: str
    server_name: str
    version: str
    cluster: str
    domain: str
    client_id: int
    nonce: str
    headers: bool
    max_payload_bytes: int
    tls_required: bool
    info_on_connect: bool
    connect_info: bool
    remote_account: str
    leafnode_urls: tuple[str, ...]
    ws_connect_urls: tuple[str, ...]
    compression: str
    permissions: Permissions | None
    is_natsfleet: bool = False
    shares_jetstream: bool = False
    """The hub accepts JetStream requests without a domain prefix on this connection."""


class LeafConnect(Struct, frozen=True, kw_only=True):
    """CONNECT of a leaf node, apart from its credentials."""

    name: str
    server_id: str
    version: str
    cluster: str
    domain: str
    headers: bool
    is_hub: bool
    deny_publish: tuple[str, ...]
    isolate: bool
    remote_account: str
    compress_mode: str
    lang: str
    gateway: str
    extends_jetstream: bool = False
    """Sent on the system account's connection: the leafnode asks to use the hub's streams."""


class Proof(Struct, frozen=True, kw_only=True):
    """What shows who we are; empty where nothing does."""

    user: str = ""
    password: str = ""
    auth_token: str = ""
    nkey: str = ""
    jwt: str = ""
    sig: str = ""

    __repr__ = repr_without("password", "auth_token", "jwt", "sig")


def parse_hub_info(text: bytes) -> HubInfo:
    """Reads the argument of INFO; raises MalformedLineError."""
    members = json_object(text)
    read = Members(members)
    return HubInfo(
        server_id=read.text("server_id"),
        server_name=read.text("server_name"),
        version=read.text("version"),
        cluster=read.text("cluster"),
        domain=read.text("domain"),
        client_id=read.number("client_id"),
        nonce=read.text("nonce"),
        headers=read.flag("headers"),
        max_payload_bytes=read.number("max_payload"),
        tls_required=read.flag("tls_required"),
        info_on_connect=read.flag("info_on_connect"),
        connect_info=read.flag("connect_info"),
        remote_account=read.text("remote_account"),
        leafnode_urls=read.texts("leafnode_urls"),
        ws_connect_urls=read.texts("ws_connect_urls"),
        compression=read.text("compression"),
        permissions=_permissions(members),
        is_natsfleet=read.text("go").startswith(PRODUCT),
        shares_jetstream=read.flag("shares_jetstream"),
    )


def parse_leaf_connect(text: bytes) -> LeafConnect:
    """Reads the argument of CONNECT; raises MalformedLineError."""
    read = Members(json_object(text))
    return LeafConnect(
        name=read.text("name"),
        server_id=read.text("server_id"),
        version=read.text("version"),
        cluster=read.text("cluster"),
        domain=read.text("domain"),
        headers=read.flag("headers"),
        is_hub=read.flag("is_hub"),
        deny_publish=read.texts("deny_pub"),
        isolate=read.flag("isolate"),
        remote_account=read.text("remote_account"),
        compress_mode=read.text("compress_mode"),
        lang=read.text("lang"),
        gateway=read.text("gateway"),
        extends_jetstream=read.flag("extends_jetstream"),
    )


class OwnServer(Struct, frozen=True, kw_only=True):
    """What this server says of itself on leaf node connections. Its cluster may change, so that comes with the line.

    `tls_required` and `tls_verify` are those of the listener for leaf nodes, over WebSocket as well. `domain` is that of its
    streams, if it keeps some.
    """

    server_id: str
    server_name: str
    version: str
    go: str
    git_commit: str
    host: str
    port: int
    headers: bool
    max_payload_bytes: int
    api_level: int
    urls: tuple[str, ...]
    ws_urls: tuple[str, ...] = ()
    tls_required: bool = False
    tls_verify: bool = False
    jetstream: bool = False
    domain: str = ""


def greeting(server: OwnServer, *, cluster: str, client_id: int, nonce: str, compression: str) -> bytes:
    """The INFO that greets a leaf node; without a mode of compression nothing is said of it."""
    members = {"nonce": nonce} | ({"compression": compression} if compression else {})
    return _info(server, cluster=cluster, client_id=client_id, members=members)


def compression_line(*, client_id: int, mode: str) -> bytes:
    """The INFO by which a leaf node tells that it compresses from now on; `client_id` is its number of the connection."""
    return render("INFO", {"client_id": client_id, "compression": mode})


def connect_info(
    server: OwnServer, *, cluster: str, client_id: int, account: str, is_system: bool, permissions: Permissions | None
) -> bytes:
    """The INFO that answers CONNECT: what the leaf node was bound to, what it may send (`export`) and have (`import`)."""
    members: dict[str, Any] = {"connect_info": True, "remote_account": account, "acc_is_sys": is_system}
    if permissions is not None:
        members["import"] = _side(permissions.subscribe)
        members["export"] = _side(permissions.publish)
    return _info(server, cluster=cluster, client_id=client_id, members=members)


def update(server: OwnServer, *, cluster: str, client_id: int) -> bytes:
    """The INFO that tells of changed addresses."""
    return _info(server, cluster=cluster, client_id=client_id, members={})


def jetstream_offer(server: OwnServer, *, cluster: str, client_id: int) -> bytes:
    """The INFO that lets a leafnode send JetStream requests without a domain prefix."""
    return _info(server, cluster=cluster, client_id=client_id, members={"shares_jetstream": True})


def _info(server: OwnServer, *, cluster: str, client_id: int, members: Mapping[str, Any]) -> bytes:
    shown = f"[{server.host}]" if ":" in server.host else server.host
    return render(
        "INFO",
        {
            "server_id": server.server_id,
            "server_name": server.server_name,
            "version": server.version,
            "proto": LEAF_PROTOCOL,
            "git_commit": server.git_commit,
            "go": server.go,
            "host": server.host,
            "port": server.port,
            "headers": server.headers,
            "auth_required": True,
            **({"tls_required": True} if server.tls_required else {}),
            **({"tls_verify": True} if server.tls_verify else {}),
            "max_payload": server.max_payload_bytes,
            "jetstream": server.jetstream,
            "ip": f"{shown}:{server.port}",
            "client_id": client_id,
            "cluster": cluster,
            "domain": server.domain,
            "ws_connect_urls": server.ws_urls,
            **members,
            "api_lvl": server.api_level,
            "info_on_connect": True,
            "leafnode_urls": server.urls,
        },
    )


def connect_line(
    server: OwnServer, *, cluster: str, headers: bool, is_hub: bool, deny_publish: Iterable[str], isolate: bool,
    remote_account: str, compress_mode: str, proof: Proof, extends_jetstream: bool = False,
) -> bytes:  # fmt: skip
    """Our CONNECT."""
    return render(
        "CONNECT",
        {
            "version": server.version,
            "nkey": proof.nkey,
            "jwt": proof.jwt,
            "sig": proof.sig,
            "user": proof.user,
            "pass": proof.password,
            "auth_token": proof.auth_token,
            "server_id": server.server_id,
            "name": server.server_name,
            "domain": server.domain,
            "is_hub": is_hub,
            "cluster": cluster,
            "headers": headers,
            "jetstream": server.jetstream,
            "deny_pub": tuple(deny_publish),
            "extends_jetstream": extends_jetstream or None,
            "isolate": isolate,
            "compress_mode": compress_mode,
            "remote_account": remote_account,
            "protocol": LEAF_PROTOCOL,
        },
    )


def _side(permission: SubjectPermission | None) -> dict[str, Any] | None:
    if permission is None or (permission.allow is None and not permission.deny):
        return None
    side: dict[str, Any] = {}
    if permission.allow is not None:
        side["allow"] = list(permission.allow)
    if permission.deny:
        side["deny"] = list(permission.deny)
    return side


def _permissions(members: Mapping[str, Any]) -> Permissions | None:
    subscribe, publish = (_read_side(members.get(name), name) for name in ("import", "export"))
    if subscribe is None and publish is None:
        return None
    return Permissions(publish=publish, subscribe=subscribe)


def _read_side(value: object, name: str) -> SubjectPermission | None:
    if value is None:
        return None
    if not isinstance(value, dict):
        raise MalformedLineError(f"wanted an object for {name!r}")
    read = Members(value)
    allow, deny = read.texts("allow"), read.texts("deny")
    if not allow and not deny:
        return None
    return SubjectPermission(allow=allow or None, deny=deny)


def shown_connect(text: bytes, *, secret: Iterable[str] = ("pass", "auth_token", "sig", "jwt")) -> str:
    """A CONNECT for the log, without its secrets."""
    try:
        members = json.loads(text)
    except ValueError:
        return "(no JSON)"
    if not isinstance(members, dict):
        return "(no object)"
    hidden = {key: "[REDACTED]" for key in members if key.lower() in tuple(secret)}
    return json.dumps(members | hidden, separators=(",", ":"))
