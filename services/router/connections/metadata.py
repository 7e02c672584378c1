"""State of unauthenticated clients, and the metadata that the engine stores for authenticated ones.

After CONNECT, everything needed for logging, monitoring, a second CONNECT or a reload is stored in the engine as opaque
JSON. An idle connection therefore needs no Python object.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

import msgspec
from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.router.auth.authenticate import UNKNOWN_ADDRESS
from natsfleet.router.auth.connect_options import DEFAULT_CONNECT_OPTIONS, ConnectOptions
from natsfleet.router.auth.directory import AuthDirectory, ConnectionType, ListenerKind, User, UserKind
from natsfleet.router.auth.result import AuthContext, Authorized, claimed_identity, client_label
from natsfleet.router.websocket.cookies import NO_CREDENTIALS, CookieCredentials
from natsfleet.shared.engine.handover import AcceptInfo
from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.shared.role_link.console import Visitor

CONNECTION_TYPES: Final = {
    ListenerKind.CLIENT: ConnectionType.STANDARD,
    ListenerKind.WEBSOCKET: ConnectionType.WEBSOCKET,
    ListenerKind.MQTT: ConnectionType.MQTT,
}
LISTENERS_BY_ID: Final = (ListenerKind.CLIENT, ListenerKind.WEBSOCKET, ListenerKind.MQTT)
"""Listener kinds, indexed by the engine's listener number."""
_LOG_KINDS: Final = {ConnectionType.WEBSOCKET: "wid", ConnectionType.MQTT: "mid", ConnectionType.MQTT_WS: "mid_ws"}


class ConnectionMetadata(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """What the router records about a connection. `started_ns` is wall-clock time.

    The engine writes the same JSON keys when it accepts an anonymous CONNECT itself.
    """

    ip: str
    port: int
    started_ns: int = field(name="start")
    listener: ListenerKind = ListenerKind.LEAF
    connection_type: ConnectionType = field(name="type")
    account: str = ""
    """Empty if the connection was never bound to an account."""
    protocol: int = field(name="proto", default=0)
    socket_ip: str = ""
    """See `PendingClient.socket_ip`."""
    nonce: str = ""
    name: str = ""
    lang: str = ""
    version: str = ""
    mqtt_client: str = ""
    user: str = ""
    """`UserIdentity.user_id`, for monitoring and events."""
    identity: str = ""
    """`UserIdentity.label`, for the log prefix."""
    user_kind: UserKind | None = field(name="kind", default=None)
    username: str = ""
    """`User.name`, by which a reload finds the user again."""
    proxy_key: str = field(name="proxy", default="")
    tls_version: str = ""
    tls_cipher: str = ""
    tls_first: bool = False
    flags: str = ""
    """The initials of the enabled CONNECT flags, so that a second CONNECT can be merged over them."""

    # Set only for JWT users.
    jwt: str = ""
    bearer: bool = False
    issuer: str = ""
    jwt_name: str = field(name="user_name", default="")
    tags: tuple[str, ...] = ()
    account_name: str = ""
    max_payload_bytes: int | None = field(name="payload_max", default=None)

    callout_jwt: str = ""
    """The user JWT of an auth callout reply. Unlike `jwt`, it is never reported."""
    token_claims: bytes = b""
    """The claims of an issuer's token, for a reload. They are never reported."""
    token_key: str = ""
    """The fingerprint of the key that has signed that token."""
    token_type: str = ""
    """The `typ` header of that token."""

    # Set for the users of an auth callout and of issuers, which the configuration does not list.
    granted_permissions: Permissions | None = None
    granted_expires_ns: int | None = None
    sentinel_expires_ns: int | None = None

    __repr__ = repr_without("jwt", "callout_jwt", "token_claims")

    @property
    def auth_ip(self) -> str:
        """The address to check against a JWT's `src` claim."""
        return self.socket_ip or self.ip

    @property
    def public_jwt(self) -> str:
        """The user JWT, unless it is a bearer token, which is as sensitive as a password."""
        return "" if self.bearer else self.jwt

    def configured_user(self, directory: AuthDirectory) -> User | None:
        """Return the connection's user, if the directory has it. It has no users of JWTs, callouts or issuers."""
        match self.user_kind:
            case UserKind.PASSWORD:
                return directory.users.get(self.username)
            case UserKind.NKEY:
                return directory.nkeys.get(self.username)
            case UserKind.SINGLE | UserKind.TOKEN:
                return directory.listeners[self.listener].single
            case _:
                return None

    def encode(self) -> bytes:
        return msgspec.json.encode(self)

    def with_authorization(self, authorized: Authorized) -> ConnectionMetadata:
        """Return a copy bound to the account and user of `authorized`."""
        user = authorized.user
        metadata = replace(
            self,
            account=authorized.account.name,
            user=authorized.identity.user_id,
            identity=authorized.identity.label,
            user_kind=user.kind if user else None,
            username=user.name if user else "",
            proxy_key=authorized.proxy_key,
        )
        if user is None or user.credentials is None:
            return metadata
        is_callout = user.kind is UserKind.CALLOUT
        is_granted = is_callout or user.kind is UserKind.ISSUER
        return replace(
            metadata,
            jwt="" if is_callout else user.credentials.jwt,
            callout_jwt=user.credentials.jwt if is_callout else "",
            token_claims=user.credentials.claims_json,
            token_key=user.credentials.key_fingerprint,
            token_type=user.credentials.token_type,
            granted_permissions=authorized.permissions if is_granted else None,
            granted_expires_ns=user.credentials.expires_ns if is_granted else None,
            sentinel_expires_ns=user.credentials.sentinel_expires_ns,
            bearer=user.credentials.bearer,
            issuer=user.credentials.issuer,
            jwt_name=user.credentials.name,
            tags=user.credentials.tags,
            account_name=authorized.account.label,
            max_payload_bytes=authorized.limits.max_payload_bytes,
        )


decode_metadata: Final = msgspec.json.Decoder(ConnectionMetadata).decode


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
    socket_ip: str = ""
    """The socket's peer address, if `ip` came from X-Forwarded-For."""
    certificate: PeerCertificate | None = None
    tls_version: str = ""
    tls_cipher: str = ""
    tls_first: bool = False
    cookies: CookieCredentials = NO_CREDENTIALS
    connect_options: ConnectOptions = DEFAULT_CONNECT_OPTIONS
    proxy_key: str = ""
    account: str = ""
    visitor: Visitor | None = None
    """The browser behind a console login."""

    @property
    def auth_ip(self) -> str:
        """The address to check against a JWT's `src` claim."""
        return self.socket_ip or self.ip

    @property
    def auth_context(self) -> AuthContext:
        """The connection details needed for authentication."""
        return AuthContext(
            listener=self.listener,
            connection_type=self.connection_type,
            nonce=self.nonce,
            remote_ip=self.auth_ip,
            certificate=self.certificate,
            tls=bool(self.tls_version),
            proxy_key=self.proxy_key,
            cid=self.cid,
            tls_version=self.tls_version,
            tls_cipher=self.tls_cipher,
            is_console=self.visitor is not None,
            needs_secret=self.visitor is not None and not self.visitor.is_local,
        )

    @property
    def log_prefix(self) -> str:
        return log_prefix(ip=self.ip, port=self.port, cid=self.cid, connection_type=self.connection_type)


def as_visitor(client: PendingClient, visitor: Visitor) -> PendingClient:
    """Give a console login the browser's TLS state. Its address passes no check if it may be a proxy's."""
    return replace(
        client,
        visitor=visitor,
        socket_ip="" if visitor.is_address_known else UNKNOWN_ADDRESS,
        tls_version=visitor.tls_version,
        tls_cipher=visitor.tls_cipher,
        tls_first=False,
    )


def client_from_accept(cid: int, accept_info: AcceptInfo) -> PendingClient:
    """Create the pending state for a connection that the engine accepted."""
    listener = LISTENERS_BY_ID[accept_info.listener]
    return PendingClient(
        cid=cid,
        listener=listener,
        connection_type=CONNECTION_TYPES[listener],
        ip=accept_info.ip,
        port=accept_info.port,
        nonce=accept_info.nonce,
        started_ns=accept_info.at_ns,
    )


def log_prefix(*, ip: str, port: int, cid: int, connection_type: ConnectionType) -> str:
    """Format the log prefix `ip:port - cid:n`, with another name than `cid` for WebSocket and MQTT."""
    host = f"[{ip}]" if ":" in ip else ip
    return f"{host}:{port} - {_LOG_KINDS.get(connection_type, 'cid')}:{cid}"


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
    flags = (
        ("v", connect_options.verbose),
        ("p", connect_options.pedantic),
        ("e", connect_options.echo),
        ("h", connect_options.headers),
        ("n", connect_options.no_responders),
    )
    metadata = replace(
        _base_metadata(client, connect_options),
        protocol=connect_options.protocol,
        nonce=client.nonce.decode(),
        flags="".join(flag for flag, enabled in flags if enabled),
    )
    return metadata.with_authorization(authorized).encode()


def pending_metadata(client: PendingClient) -> ConnectionMetadata:
    """Return the transport details and claimed identity of a connection that never authenticated."""
    return replace(
        _base_metadata(client, client.connect_options),
        user=claimed_identity(client.connect_options).user_id,
        account=client.account,
        proxy_key=client.proxy_key,
    )


def _base_metadata(client: PendingClient, connect_options: ConnectOptions) -> ConnectionMetadata:
    return ConnectionMetadata(
        ip=client.ip,
        socket_ip=client.socket_ip,
        port=client.port,
        started_ns=client.started_ns,
        listener=client.listener,
        connection_type=client.connection_type,
        name=connect_options.name,
        lang=connect_options.lang,
        version=connect_options.version,
        mqtt_client=connect_options.mqtt_client,
        tls_version=client.tls_version,
        tls_cipher=client.tls_cipher,
        tls_first=client.tls_first,
    )


def encode_anonymous_fields(authorized: Authorized) -> bytes:
    """Encode the metadata fields that the engine uses when it accepts an anonymous CONNECT itself."""
    values = {
        "listener": authorized.listener.value,
        "type": authorized.connection_type.value,
        "account": authorized.account.name,
    }
    return msgspec.json.encode(values)[1:-1]


def client_from_metadata(cid: int, metadata: ConnectionMetadata) -> PendingClient:
    """Rebuild a client's pending state from its metadata, without certificate or credentials."""
    flags = metadata.flags
    return PendingClient(
        cid=cid,
        listener=metadata.listener,
        connection_type=metadata.connection_type,
        ip=metadata.ip,
        socket_ip=metadata.socket_ip,
        port=metadata.port,
        nonce=metadata.nonce.encode(),
        started_ns=metadata.started_ns,
        tls_version=metadata.tls_version,
        tls_cipher=metadata.tls_cipher,
        tls_first=metadata.tls_first,
        proxy_key=metadata.proxy_key,
        connect_options=ConnectOptions(
            verbose="v" in flags,
            pedantic="p" in flags,
            echo="e" in flags,
            headers="h" in flags,
            no_responders="n" in flags,
            protocol=metadata.protocol,
            name=metadata.name,
            lang=metadata.lang,
            version=metadata.version,
            mqtt_client=metadata.mqtt_client,
        ),
    )


def log_prefix_from_metadata(cid: int, metadata: ConnectionMetadata) -> str:
    """Format an authenticated connection's log prefix, including its client name and identity."""
    prefix = log_prefix(ip=metadata.ip, port=metadata.port, cid=cid, connection_type=metadata.connection_type)
    label = client_label(metadata.version, metadata.lang, metadata.name)
    if label:
        prefix += f' - "{label}"'
    if metadata.mqtt_client:
        prefix += f" - {quote(metadata.mqtt_client)}"
    if metadata.identity:
        prefix += f' - "{metadata.account}/{metadata.identity}"'
    return prefix
