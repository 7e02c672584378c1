"""State of unauthenticated clients, and the metadata that the engine stores for authenticated ones.

After CONNECT, everything needed for logging, monitoring, a second CONNECT or a reload is stored in the engine as opaque
JSON. An idle connection therefore needs no Python object.
"""

from __future__ import annotations

import json
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from services.router.auth.authenticate import AuthContext
from services.router.auth.connect_options import DEFAULT_CONNECT_OPTIONS, ConnectOptions
from services.router.auth.directory import ConnectionType, ListenerKind
from services.router.auth.result import Authorized, claimed_identity, client_label
from services.router.websocket.cookies import NO_CREDENTIALS, CookieCredentials
from services.shared.engine.handover import AcceptInfo
from services.shared.identity.certificates import PeerCertificate

CONNECTION_TYPES: Final = {
    ListenerKind.CLIENT: ConnectionType.STANDARD,
    ListenerKind.WEBSOCKET: ConnectionType.WEBSOCKET,
}
LISTENERS_BY_ID: Final = (ListenerKind.CLIENT, ListenerKind.WEBSOCKET)
"""Listener kinds, indexed by the engine's listener number."""


class PendingClient(Struct, frozen=True, kw_only=True):
    """A client that has not yet authenticated. `started_ns` is wall-clock time.

    `account` is set if the client was rejected by that account's connection limit.
    """

    cid: int
    listener: ListenerKind
    connection_type: ConnectionType
    ip: str
    port: int
    nonce: bytes
    started_ns: int
    certificate: PeerCertificate | None = None
    tls_version: str = ""
    tls_cipher: str = ""
    tls_first: bool = False
    cookies: CookieCredentials = NO_CREDENTIALS
    connect_options: ConnectOptions = DEFAULT_CONNECT_OPTIONS
    proxy_key: str = ""
    account: str = ""

    @property
    def auth_context(self) -> AuthContext:
        """The connection details needed for authentication."""
        return AuthContext(
            listener=self.listener,
            connection_type=self.connection_type,
            nonce=self.nonce,
            remote_ip=self.ip,
            certificate=self.certificate,
            tls=bool(self.tls_version),
            proxy_key=self.proxy_key,
        )

    @property
    def log_prefix(self) -> str:
        return log_prefix(ip=self.ip, port=self.port, cid=self.cid, websocket=self.listener is ListenerKind.WEBSOCKET)


def client_from_accept(cid: int, arrival: AcceptInfo) -> PendingClient:
    """Create the pending state for a connection that the engine accepted."""
    listener = LISTENERS_BY_ID[arrival.listener]
    return PendingClient(
        cid=cid,
        listener=listener,
        connection_type=CONNECTION_TYPES[listener],
        ip=arrival.ip,
        port=arrival.port,
        nonce=arrival.nonce,
        started_ns=arrival.at_ns,
    )


def log_prefix(*, ip: str, port: int, cid: int, websocket: bool) -> str:
    """Format the log prefix `ip:port - cid:n`, using `wid` for WebSocket."""
    host = f"[{ip}]" if ":" in ip else ip
    return f"{host}:{port} - {'wid' if websocket else 'cid'}:{cid}"


def with_cookies(connect_options: ConnectOptions, cookies: CookieCredentials) -> ConnectOptions:
    """Fill in missing CONNECT credentials from WebSocket cookies."""
    if cookies is NO_CREDENTIALS:
        return connect_options
    return replace(
        connect_options,
        jwt=connect_options.jwt or cookies.jwt,
        user=connect_options.user or cookies.user,
        password=connect_options.password or cookies.password,
        auth_token=connect_options.auth_token or cookies.token,
    )


def encode_metadata(client: PendingClient, connect_options: ConnectOptions, authorized: Authorized) -> bytes:
    """Encode the metadata of an authenticated connection. Passwords, auth tokens and signatures are excluded."""
    user = authorized.user
    metadata: dict[str, Any] = {
        "ip": client.ip,
        "port": client.port,
        "start": client.started_ns,
        "listener": client.listener.value,
        "type": client.connection_type.value,
        "account": authorized.account.name,
        "proto": connect_options.protocol,
    }
    optional: dict[str, Any] = {
        "nonce": client.nonce.decode(),
        "name": connect_options.name,
        "lang": connect_options.lang,
        "version": connect_options.version,
        "user": authorized.identity.user_id,
        "identity": authorized.identity.label,
        "kind": user.kind.value if user else "",
        "username": user.name if user else "",
        "proxy": authorized.proxy_key,
        "tls_version": client.tls_version,
        "tls_cipher": client.tls_cipher,
        "tls_first": client.tls_first,
        # Keep the enabled flags so that a second CONNECT can be merged over them.
        "flags": "".join(
            flag
            for flag, enabled in (
                ("v", connect_options.verbose),
                ("p", connect_options.pedantic),
                ("e", connect_options.echo),
                ("h", connect_options.headers),
                ("n", connect_options.no_responders),
            )
            if enabled
        ),
    }
    metadata.update((name, value) for name, value in optional.items() if value)
    if user is not None and user.credentials is not None:
        metadata |= jwt_metadata(authorized)
    return _encode(metadata).encode()


def jwt_metadata(authorized: Authorized) -> dict[str, Any]:
    """Return a JWT user's extra metadata. Bearer JWTs are flagged because they are as sensitive as passwords."""
    user = authorized.user
    if user is None or user.credentials is None:
        return {}
    credentials = user.credentials
    return {
        "jwt": credentials.jwt,
        "bearer": credentials.bearer,
        "issuer": credentials.issuer,
        "user_name": credentials.name,
        "tags": list(credentials.tags),
        "account_name": authorized.account.label,
        "payload_max": authorized.limits.max_payload_bytes,
    }


def pending_metadata(client: PendingClient) -> dict[str, Any]:
    """Return the transport details and claimed identity of a connection that never authenticated."""
    connect_options = client.connect_options
    metadata: dict[str, Any] = {
        "ip": client.ip,
        "port": client.port,
        "start": client.started_ns,
        "listener": client.listener.value,
        "type": client.connection_type.value,
    }
    optional: dict[str, Any] = {
        "name": connect_options.name,
        "lang": connect_options.lang,
        "version": connect_options.version,
        "user": claimed_identity(connect_options).user_id,
        "account": client.account,
        "proxy": client.proxy_key,
        "tls_version": client.tls_version,
        "tls_cipher": client.tls_cipher,
        "tls_first": client.tls_first,
    }
    metadata.update((name, value) for name, value in optional.items() if value)
    return metadata


def encode_pending_metadata(client: PendingClient) -> bytes:
    """Encode `pending_metadata` as JSON."""
    return _encode(pending_metadata(client)).encode()


def encode_anonymous_fields(authorized: Authorized) -> bytes:
    """Encode the metadata fields that the engine uses when it accepts an anonymous CONNECT itself."""
    values = {
        "listener": authorized.listener.value,
        "type": authorized.connection_type.value,
        "account": authorized.account.name,
    }
    return _encode(values).encode()[1:-1]


def update_metadata(metadata: dict[str, Any], authorized: Authorized) -> bytes:
    """Re-encode metadata after a reload changed the connection's user or limits."""
    user = authorized.user
    changed = metadata | {
        "account": authorized.account.name,
        "user": authorized.identity.user_id,
        "identity": authorized.identity.label,
        "kind": user.kind.value if user else "",
        "username": user.name if user else "",
    }
    return _encode(changed | jwt_metadata(authorized)).encode()


_encode = json.JSONEncoder(ensure_ascii=False, separators=(",", ":")).encode


def client_from_metadata(cid: int, metadata: dict[str, Any]) -> PendingClient:
    """Rebuild a client's pending state from its metadata, without certificate or credentials."""
    flags = metadata.get("flags", "")
    return PendingClient(
        cid=cid,
        listener=ListenerKind(metadata["listener"]),
        connection_type=ConnectionType(metadata["type"]),
        ip=metadata["ip"],
        port=metadata["port"],
        nonce=metadata.get("nonce", "").encode(),
        started_ns=metadata["start"],
        tls_version=metadata.get("tls_version", ""),
        tls_cipher=metadata.get("tls_cipher", ""),
        tls_first=metadata.get("tls_first", False),
        proxy_key=metadata.get("proxy", ""),
        connect_options=ConnectOptions(
            verbose="v" in flags,
            pedantic="p" in flags,
            echo="e" in flags,
            headers="h" in flags,
            no_responders="n" in flags,
            protocol=metadata["proto"],
            name=metadata.get("name", ""),
            lang=metadata.get("lang", ""),
            version=metadata.get("version", ""),
        ),
    )


def log_prefix_from_metadata(cid: int, metadata: dict[str, Any]) -> str:
    """Format an authenticated connection's log prefix, including its client name and identity."""
    websocket = metadata["listener"] == ListenerKind.WEBSOCKET.value
    prefix = log_prefix(ip=metadata["ip"], port=metadata["port"], cid=cid, websocket=websocket)
    label = client_label(metadata.get("version", ""), metadata.get("lang", ""), metadata.get("name", ""))
    if label:
        prefix += f' - "{label}"'
    if metadata.get("identity"):
        prefix += f' - "{metadata["account"]}/{metadata["identity"]}"'
    return prefix
