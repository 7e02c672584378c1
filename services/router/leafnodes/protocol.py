"""Encode and parse the leafnode protocol's INFO and CONNECT."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from typing import Any, Final

from msgspec import Struct

from natsfleet.router.leafnodes.extensions import LeafExtensions
from natsfleet.shared.cluster.routes.protocol import (
    TRACING_PROTOCOL,
    FieldReader,
    MalformedLineError,
    json_object,
    render,
)
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission
from natsfleet.shared.subjects.permission_entries import find_entry_error
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.telemetry.release import PRODUCT
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.lines import is_argument
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

LEAF_PROTOCOL: Final = TRACING_PROTOCOL

TIME_NS_MAX: Final = 1 << 62
SPACES_IN_CLUSTER: Final = "cluster name cannot contain spaces"
LINE_BYTES_MAX: Final = 64 << 10
"""Maximum length of an INFO or CONNECT line between servers."""
PAYLOAD_LIMIT_MAX: Final = 1 << 62


class HubInfo(Struct, frozen=True, kw_only=True):
    """The hub's INFO. `permissions` limits what this server may publish and subscribe to on the hub."""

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
    traces: bool = False
    is_natsfleet: bool = False
    verifies_stamps: bool = False
    announces_streams: bool = False
    returns_deliveries: bool = False
    confirms_interest: bool = False
    lame_duck: bool = False
    shares_jetstream: bool = False
    """The hub accepts JetStream requests without a domain prefix on this connection."""
    takes_status: bool = False
    payload_limit_bytes: int = 0
    """The hub's limit for this connection, which its account or user may lower. Only natsfleet announces it."""
    site_template: JsonObject | None = None
    """The declarations that the hub has for this server, which it has enrolled."""
    time_ns: int = 0
    """The hub's system time when it accepted the connection. Only natsfleet announces it."""


class LeafConnect(Struct, frozen=True, kw_only=True):
    """A leafnode's CONNECT, excluding credentials."""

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
    traces: bool = False
    extensions: LeafExtensions = LeafExtensions()
    member: str = ""
    """The server's own name, if it belongs to a clustered site. `name` is then that of the site."""


class ConnectCredentials(Struct, frozen=True, kw_only=True):
    """The authentication fields of an outbound CONNECT. Unused fields are empty."""

    user: str = ""
    password: str = ""
    auth_token: str = ""
    nkey: str = ""
    jwt: str = ""
    sig: str = ""

    __repr__ = repr_without("password", "auth_token", "jwt", "sig")


def has_whitespace(cluster: str) -> bool:
    """Return whether a cluster name would split the lines on a route that name it as their origin."""
    return not is_argument(cluster)


def parse_hub_info(text: bytes) -> HubInfo:
    """Parse the INFO argument. Raise MalformedLineError if it is invalid."""
    values = json_object(text)
    reader = FieldReader(values)
    return HubInfo(
        server_id=reader.string("server_id"),
        server_name=reader.string("server_name"),
        version=reader.string("version"),
        cluster=reader.string("cluster"),
        domain=reader.string("domain"),
        client_id=reader.integer("client_id"),
        nonce=reader.string("nonce"),
        headers=reader.boolean("headers"),
        max_payload_bytes=_read_limit(reader, "max_payload"),
        tls_required=reader.boolean("tls_required"),
        info_on_connect=reader.boolean("info_on_connect"),
        connect_info=reader.boolean("connect_info"),
        time_ns=min(max(reader.integer("time_ns"), 0), TIME_NS_MAX),
        remote_account=reader.string("remote_account"),
        leafnode_urls=reader.strings("leafnode_urls"),
        ws_connect_urls=reader.strings("ws_connect_urls"),
        compression=reader.string("compression"),
        permissions=_parse_permissions(values),
        traces=reader.integer("proto") >= TRACING_PROTOCOL,
        is_natsfleet=reader.string("go").startswith(PRODUCT),
        verifies_stamps=reader.boolean("verifies_stamps"),
        announces_streams=reader.boolean("announces_streams"),
        returns_deliveries=reader.boolean("returns_deliveries"),
        confirms_interest=reader.boolean("confirms_interest"),
        lame_duck=reader.boolean("ldm"),
        shares_jetstream=reader.boolean("shares_jetstream"),
        takes_status=reader.boolean("takes_status"),
        payload_limit_bytes=_read_limit(reader, "payload_limit"),
        site_template=template if isinstance(template := values.get("site_template"), dict) else None,
    )


def parse_leaf_connect(text: bytes) -> LeafConnect:
    """Parse the CONNECT argument. Raise MalformedLineError if it is invalid."""
    reader = FieldReader(json_object(text))
    return LeafConnect(
        name=reader.string("name"),
        server_id=reader.string("server_id"),
        version=reader.string("version"),
        cluster=reader.string("cluster"),
        domain=reader.string("domain"),
        headers=reader.boolean("headers"),
        is_hub=reader.boolean("is_hub"),
        deny_publish=_read_entries(reader, "deny_pub", queues=True),
        isolate=reader.boolean("isolate"),
        remote_account=reader.string("remote_account"),
        compress_mode=reader.string("compress_mode"),
        lang=reader.string("lang"),
        gateway=reader.string("gateway"),
        traces=reader.integer("protocol") >= TRACING_PROTOCOL,
        extensions=_parse_extensions(reader),
    )


def _parse_extensions(reader: FieldReader) -> LeafExtensions:
    return LeafExtensions(
        extends_jetstream=reader.boolean("extends_jetstream"),
        sends_status=reader.boolean("sends_status"),
        takes_settings=reader.boolean("takes_settings"),
        announces_streams=reader.boolean("announces_streams"),
        waits_for_streams=reader.boolean("waits_for_streams"),
        returns_deliveries=reader.boolean("returns_deliveries"),
        confirms_interest=reader.boolean("confirms_interest"),
        payload_limit_bytes=_read_limit(reader, "payload_limit"),
    )


def parse_payload_limit(text: bytes) -> int:
    """Return the limit in the INFO argument, or 0 if it has none. Raise MalformedLineError if it is invalid."""
    return _read_limit(FieldReader(json_object(text)), "payload_limit")


def _read_limit(reader: FieldReader, name: str) -> int:
    """A negative limit means none, and counts as absent."""
    return min(max(reader.integer(name), 0), PAYLOAD_LIMIT_MAX)


class LocalServerInfo(Struct, frozen=True, kw_only=True):
    """This server's details for leafnode INFO and CONNECT. The cluster name can change, so it is passed separately.

    `tls_required` and `tls_verify` describe the leafnode listener, even over WebSocket. `domain` is the JetStream
    domain.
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


def encode_initial_info(
    server: LocalServerInfo, *, cluster: str, client_id: int, nonce: str, compression: str
) -> bytes:
    """Encode the first INFO sent to a leafnode. An empty `compression` is omitted."""
    values = {"nonce": nonce} | ({"compression": compression} if compression else {})
    return _encode_info(server, cluster=cluster, client_id=client_id, values=values)


def encode_compression_info(*, client_id: int, mode: str) -> bytes:
    """Encode the INFO with which a leafnode starts compression. `client_id` is the leafnode's own connection ID."""
    return render("INFO", {"client_id": client_id, "compression": mode})


def encode_connect_info(
    server: LocalServerInfo,
    *,
    cluster: str,
    client_id: int,
    account: str,
    is_system: bool,
    time_ns: int = 0,
    permissions: Permissions | None,
    takes_status: bool = False,
    payload_limit_bytes: int = 0,
    site_template: JsonObject | None = None,
) -> bytes:
    """Encode the reply to CONNECT: the bound account and the publish (`export`) and subscribe (`import`) permissions."""
    values: dict[str, Any] = {"connect_info": True, "remote_account": account, "acc_is_sys": is_system}
    if takes_status:
        values["takes_status"] = True
    if payload_limit_bytes:
        values["payload_limit"] = payload_limit_bytes
    if site_template is not None:
        values["site_template"] = site_template
    if time_ns:
        values["time_ns"] = time_ns
    if permissions is not None:
        values["import"] = _encode_permission(permissions.subscribe)
        values["export"] = _encode_permission(permissions.publish)
    return _encode_info(server, cluster=cluster, client_id=client_id, values=values)


def encode_info_update(server: LocalServerInfo, *, cluster: str, client_id: int) -> bytes:
    """Encode an INFO that announces changed URLs."""
    return _encode_info(server, cluster=cluster, client_id=client_id, values={})


def encode_payload_limit(server: LocalServerInfo, *, cluster: str, client_id: int, limit_bytes: int) -> bytes:
    """Encode the INFO with which either end announces a changed limit."""
    return _encode_info(server, cluster=cluster, client_id=client_id, values={"payload_limit": limit_bytes})


def encode_lame_duck_info(server: LocalServerInfo, *, cluster: str, client_id: int) -> bytes:
    """Encode the INFO that asks a leafnode to connect to another node."""
    return _encode_info(server, cluster=cluster, client_id=client_id, values={"ldm": True})


def encode_jetstream_offer(server: LocalServerInfo, *, cluster: str, client_id: int) -> bytes:
    """Encode the INFO that lets a leafnode send JetStream requests without a domain prefix."""
    return _encode_info(server, cluster=cluster, client_id=client_id, values={"shares_jetstream": True})


def _encode_info(server: LocalServerInfo, *, cluster: str, client_id: int, values: Mapping[str, Any]) -> bytes:
    url_host = f"[{server.host}]" if ":" in server.host else server.host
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
            "ip": f"{url_host}:{server.port}",
            "client_id": client_id,
            "cluster": cluster,
            "domain": server.domain,
            "ws_connect_urls": server.ws_urls,
            **values,
            "api_lvl": server.api_level,
            "info_on_connect": True,
            "verifies_stamps": True,
            "announces_streams": True,
            "returns_deliveries": True,
            "confirms_interest": True,
            # An empty list is encoded. Without the field, older nats-servers report that they have dialed the wrong port.
            "leafnode_urls": list(server.urls),
        },
    )


def encode_connect(
    server: LocalServerInfo,
    *,
    cluster: str,
    headers: bool,
    is_hub: bool,
    deny_publish: Iterable[str],
    isolate: bool,
    remote_account: str,
    compress_mode: str,
    credentials: ConnectCredentials,
    extensions: LeafExtensions,
) -> bytes:
    """Encode the CONNECT sent to a hub."""
    return render(
        "CONNECT",
        {
            "version": server.version,
            "nkey": credentials.nkey,
            "jwt": credentials.jwt,
            "sig": credentials.sig,
            "user": credentials.user,
            "pass": credentials.password,
            "auth_token": credentials.auth_token,
            "server_id": server.server_id,
            "name": server.server_name,
            "domain": server.domain,
            "is_hub": is_hub,
            "cluster": cluster,
            "headers": headers,
            "jetstream": server.jetstream,
            "deny_pub": tuple(deny_publish),
            "extends_jetstream": extensions.extends_jetstream or None,
            "sends_status": extensions.sends_status or None,
            "takes_settings": extensions.takes_settings or None,
            "announces_streams": extensions.announces_streams or None,
            "waits_for_streams": extensions.waits_for_streams or None,
            "returns_deliveries": extensions.returns_deliveries or None,
            "confirms_interest": extensions.confirms_interest or None,
            "payload_limit": extensions.payload_limit_bytes or None,
            "isolate": isolate,
            "compress_mode": compress_mode,
            "remote_account": remote_account,
            "protocol": LEAF_PROTOCOL,
        },
    )


def _encode_permission(permission: SubjectPermission | None) -> dict[str, Any] | None:
    if permission is None or (permission.allow is None and not permission.deny):
        return None
    encoded: dict[str, Any] = {}
    if permission.allow is not None:
        encoded["allow"] = list(permission.allow)
    if permission.deny:
        encoded["deny"] = list(permission.deny)
    return encoded


def _parse_permissions(values: Mapping[str, Any]) -> Permissions | None:
    subscribe, publish = (_parse_permission(values.get(name), name) for name in ("import", "export"))
    if subscribe is None and publish is None:
        return None
    return Permissions(publish=publish, subscribe=subscribe)


def _parse_permission(value: object, name: str) -> SubjectPermission | None:
    if value is None:
        return None
    if not isinstance(value, dict):
        raise MalformedLineError(f"expected an object for {name!r}")
    reader = FieldReader(value)
    allow, deny = (_read_entries(reader, field, queues=name == "import") for field in ("allow", "deny"))
    if not allow and not deny:
        return None
    return SubjectPermission(allow=allow or None, deny=deny)


def _read_entries(reader: FieldReader, name: str, *, queues: bool) -> tuple[str, ...]:
    entries = reader.strings(name)
    for entry in entries:
        if (error := find_entry_error(entry, queues=queues)) is not None:
            raise MalformedLineError(f"invalid permission in {name!r}: {error}")
    return entries


def redact_leaf_connect(text: bytes) -> str:
    """Format CONNECT for the log with secrets redacted."""
    try:
        values = parse_json(text)
    except InvalidJsonError:
        return "(invalid JSON)"
    if not isinstance(values, dict):
        return "(not a JSON object)"
    hidden = {key: "[REDACTED]" for key in values if key.lower() in ("pass", "auth_token", "sig", "jwt")}
    return json.dumps(values | hidden, separators=(",", ":"))
