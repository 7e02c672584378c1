"""Handle client CONNECTs and apply the authentication result to the engine.

Clients are tracked here until authenticated. A reload replaces the whole `RouterConfig`. This module does no I/O: the
engine owns the sockets, and `Logins` runs slow checks such as bcrypt.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.accounts.imports import AccountImports
from natsfleet.router.accounts.permissions import PermissionCache
from natsfleet.router.auth.authenticate import authenticate_without_connect, check_connection_limit
from natsfleet.router.auth.connect_options import (
    DEFAULT_CONNECT_OPTIONS,
    ConnectOptions,
    parse_connect_options,
    parse_mqtt_connect,
)
from natsfleet.router.auth.connect_trace import redact_connect
from natsfleet.router.auth.directory import AuthDirectory, ListenerKind
from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.router.auth.logins import Login, Logins
from natsfleet.router.auth.result import REDACTED, Authorized, Delegate, Rejected, UserIdentity
from natsfleet.router.auth.stamp import encode_login
from natsfleet.router.auth.usage_limits import has_usage_limits, rate_limits
from natsfleet.router.connections.client_details import describe_client
from natsfleet.router.connections.counts import ConnectionCounts
from natsfleet.router.connections.info import InfoTemplate
from natsfleet.router.connections.metadata import (
    CONNECTION_TYPES,
    LISTENERS_BY_ID,
    ConnectionMetadata,
    PendingClient,
    client_from_accept,
    client_from_metadata,
    decode_metadata,
    encode_anonymous_fields,
    encode_metadata,
    log_prefix_from_metadata,
    pending_metadata,
    with_cookies,
)
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, AccountNumbers
from natsfleet.shared.engine.handover import AcceptInfo, Admission, ListenerConfig, NoAuthRule
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.engine.limits import payload_limit, subscription_limit
from natsfleet.shared.engine.native import ForwardingEngine, Mappings
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import AccountTrace
    from natsfleet.shared.system.events import EventClient


class RouterConfig(Struct, frozen=True, kw_only=True):
    """The router's compiled, immutable configuration."""

    directory: AuthDirectory
    templates: dict[ListenerKind, InfoTemplate]
    ping_interval_ns: dict[ListenerKind, int]
    max_connections: int
    mappings: dict[str, Mappings | None]
    imports: dict[str, AccountImports]
    server_name: str
    traces: Mapping[str, AccountTrace]
    restricted_accounts: frozenset[str] = frozenset()
    stamped_accounts: frozenset[str] = frozenset()

    def client_info(self, client: PendingClient, *, account: str, user: str) -> tuple[bytes, bytes, bytes] | None:
        """Return the client info shared with imported services, or None if no import has `share` set."""
        imports = self.imports.get(account)
        if imports is None or not imports.shares:
            return None
        from natsfleet.router.connections.client_details import encode_client_info  # Lazy import: rarely used.

        return encode_client_info(client, user=user, server_name=self.server_name)


UNAUTHENTICATED: Final = Admission(
    cid=0,
    account=0,
    permissions=None,
    options=ProtocolOptions(verbose=True, pedantic=True, echo=True),
    payload_max=0,
    subs_max=0,
    ping_interval_ns=0,
    auth_timeout_ns=0,
)
"""Admission template for a connection that may only send CONNECT."""

MQTT_CONNECT_TIMEOUT_NS: Final = 30_000_000_000
"""Time for an MQTT client's CONNECT where no authentication timeout applies."""

_PLACEHOLDER_CLIENTS: Final = {
    listener: PendingClient(
        cid=0, listener=listener, connection_type=CONNECTION_TYPES[listener], ip="", port=0, nonce=b"", started_ns=0
    )
    for listener in LISTENERS_BY_ID
}


class ConnectHandler:
    """Authenticates clients. `on_authorized` receives the handover, the new account and the previous account.

    `on_auth_error` receives a client that failed to authenticate and the reason. `start_signed_login` receives each
    first CONNECT that has a JWT or a signature to verify, and may start its login later.
    """

    __slots__ = (
        "_counts",
        "_engine",
        "_log",
        "_numbers",
        "_pending",
        "config",
        "logins",
        "on_auth_error",
        "on_authorized",
        "permission_cache",
        "start_signed_login",
    )

    def __init__(
        self,
        *,
        engine: ForwardingEngine,
        logins: Logins,
        config: RouterConfig,
        numbers: AccountNumbers,
        permission_cache: PermissionCache,
        counts: ConnectionCounts,
        log: Logger,
    ) -> None:
        self.config = config
        self._engine = engine
        self._numbers = numbers
        self.permission_cache = permission_cache
        self._counts = counts
        self._log = log
        self.logins = logins
        self.on_authorized: Callable[[Admission, str, str], None] = lambda handover, account, before: None
        self.on_auth_error: Callable[[EventClient, str], None] = lambda client, reason: None
        self.start_signed_login: Callable[[Login], None] = logins.start
        self._pending: dict[int, PendingClient] = {}

    def engine_listener(self, listener: ListenerKind) -> ListenerConfig:
        """Return the engine's settings for a plain TCP listener."""
        config, is_mqtt = self.config, listener is ListenerKind.MQTT
        return ListenerConfig(
            number=LISTENERS_BY_ID.index(listener),
            initial_admission=self._initial_handover(_PLACEHOLDER_CLIENTS[listener]),
            info=(b"", b"") if is_mqtt else config.templates[listener].initial_parts(),
            nonce=config.directory.nonce_required and not is_mqtt,
        )

    def register(self, client: PendingClient) -> Admission:
        """Track a client accepted by the control plane and return its initial handover."""
        self._pending[client.cid] = client
        return self._initial_handover(client)

    def _initial_handover(self, client: PendingClient) -> Admission:
        """Build the handover for a new client, with a CONNECT deadline if authentication is required.

        A client that may skip CONNECT but counts against a limit or needs an auth callout is reported by the
        engine on its first frame.
        """
        if client.listener is ListenerKind.MQTT:
            timeout_ns = self.config.directory.listeners[client.listener].auth_timeout_ns or MQTT_CONNECT_TIMEOUT_NS
            return replace(UNAUTHENTICATED, cid=client.cid, auth_timeout_ns=timeout_ns, mqtt=True)
        result = authenticate_without_connect(context=client.auth_context, directory=self.config.directory)
        authorized = isinstance(result, Authorized | Delegate)
        if isinstance(result, Authorized) and result.account.max_connections < 0 and not has_usage_limits(result):
            rule = self._no_auth_rule(result) if result.user is None else None
            return replace(
                self._build_handover(client, DEFAULT_CONNECT_OPTIONS, result),
                metadata=b"",
                first_pong_info=b"",
                no_auth_rule=rule,
            )
        policy = self.config.directory.listeners[client.listener]
        return replace(
            UNAUTHENTICATED,
            cid=client.cid,
            ping_interval_ns=self.config.ping_interval_ns[client.listener],
            auth_timeout_ns=policy.auth_timeout_ns or 0,
            connect_optional=authorized,
        )

    def _no_auth_rule(self, anonymous: Authorized) -> NoAuthRule:
        """Build the rule that lets the engine accept a CONNECT without credentials itself when authentication is off."""
        account, limits = anonymous.account, anonymous.limits
        return NoAuthRule(
            info=self.config.templates[anonymous.listener].connect_info_parts(
                max_payload_bytes=limits.max_payload_bytes, account=account.name, is_system=account.is_system
            ),
            metadata=encode_anonymous_fields(anonymous),
            headers=self.config.directory.headers_supported,
        )

    def pending_client(self, cid: int) -> PendingClient | None:
        """Return the client if it is still tracked, that is, it is unauthenticated or has a certificate."""
        return self._pending.get(cid)

    def remove(self, cid: int) -> PendingClient | None:
        """Stop tracking a closed connection and return its pending state, if any."""
        self.logins.on_closed(cid)
        return self._pending.pop(cid, None)

    def handle_connect(self, cid: int, arguments: bytes, accept_info: AcceptInfo | None) -> None:
        """Handle a first or repeated CONNECT.

        `accept_info` is set for the first CONNECT on a connection the engine accepted.
        """
        client = client_from_accept(cid, accept_info) if accept_info is not None else self._pending.get(cid)
        metadata: ConnectionMetadata | None = None
        if client is None:
            views = self._engine.connections([cid])
            if not views:
                return  # already closed
            metadata = decode_metadata(views[0].metadata)
            client = client_from_metadata(cid, metadata)
        connect_options = DEFAULT_CONNECT_OPTIONS
        if arguments:
            if self._log.trace_enabled:
                prefix = client.log_prefix if metadata is None else log_prefix_from_metadata(cid, metadata)
                text = redact_connect(arguments, hides_user=self.config.directory.takes_tokens)
                self._log.trace(f"{prefix} - <<- [CONNECT {text}]")
            try:
                connect_options = self._parse_connect(client, arguments)
            except MalformedConnectError as error:
                self._log.error(f"{client.log_prefix} - {error}")
                self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
                return
        self._pending[cid] = client
        login = Login(
            client=client,
            connect_options=connect_options if arguments else None,
            directory=self._current_directory,
            admit=partial(self._admit, client, connect_options, metadata),
            on_rejected=partial(self._on_rejected, client, connect_options),
        )
        has_token = self.config.directory.issuers and connect_options.issued_token
        if metadata is None and (connect_options.jwt or connect_options.sig or has_token):
            self.start_signed_login(login)
        else:
            self.logins.start(login)

    def _current_directory(self) -> AuthDirectory:
        return self.config.directory

    def _parse_connect(self, client: PendingClient, arguments: bytes) -> ConnectOptions:
        if client.listener is ListenerKind.MQTT:
            return parse_mqtt_connect(arguments, operator_mode=self.config.directory.operator_mode)
        return with_cookies(parse_connect_options(arguments, previous=client.connect_options), client.cookies)

    def _on_rejected(self, client: PendingClient, connect_options: ConnectOptions, rejected: Rejected) -> None:
        # Keep the claimed identity so that monitoring can report it.
        client = self._pending[client.cid] = replace(
            client,
            connect_options=redact_rejected_connect(connect_options, rejected.identity),
            proxy_key=rejected.proxy_key,
            account="" if rejected.account is None else rejected.account.name,
        )
        if rejected.err_text == errors.AUTHORIZATION_VIOLATION:
            described = describe_client(client.cid, pending_metadata(client))
            account = rejected.event_account or GLOBAL_ACCOUNT
            self.on_auth_error(replace(described, account=account, user=rejected.identity.user_id), rejected.reason)

    def _admit(
        self,
        client: PendingClient,
        connect_options: ConnectOptions,
        metadata: ConnectionMetadata | None,
        authorized: Authorized,
    ) -> Rejected | None:
        """Bind the client to its account, unless that is full. `metadata` is set for a repeated CONNECT."""
        others = self._counts.count(authorized.account.name)
        if metadata is not None and metadata.account == authorized.account.name:
            others -= 1
        if (rejected := check_connection_limit(authorized, connections=others)) is not None:
            return rejected
        handover = self._build_handover(client, connect_options, authorized)
        if metadata is not None:
            self._counts.decrement(metadata.account)
        self._counts.increment(authorized.account.name)
        if client.certificate is None:
            self._pending.pop(client.cid, None)
        else:
            # Keep the certificate: it cannot be retrieved again for a second CONNECT.
            known = replace(client, connect_options=without_secrets(connect_options), proxy_key=authorized.proxy_key)
            self._pending[client.cid] = known
        self._engine.readmit(handover)
        self.on_authorized(handover, authorized.account.name, "" if metadata is None else metadata.account)
        return None

    def _build_handover(
        self, client: PendingClient, connect_options: ConnectOptions, authorized: Authorized
    ) -> Admission:
        config = self.config
        account, limits = authorized.account, authorized.limits
        info = b""
        if connect_options.protocol >= 1:
            info = config.templates[client.listener].connect_info(
                client_id=client.cid,
                client_ip=client.ip,
                max_payload_bytes=limits.max_payload_bytes,
                account=account.name,
                is_system=account.is_system,
            )
        return Admission(
            cid=client.cid,
            account=self._numbers.number(account.name),
            permissions=self.permission_cache.get(authorized.permissions),
            options=ProtocolOptions(
                verbose=connect_options.verbose,
                pedantic=connect_options.pedantic,
                echo=connect_options.echo,
                headers=connect_options.headers and config.directory.headers_supported,
                no_responders=connect_options.no_responders,
            ),
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            ping_interval_ns=config.ping_interval_ns[client.listener],
            first_pong_info=info,
            metadata=encode_metadata(client, connect_options, authorized),
            system=account.is_system,
            auth_timeout_ns=None,
            mqtt=client.listener is ListenerKind.MQTT,
            rate_limits=rate_limits(authorized),
            publisher=encode_login(authorized),
            client_info=config.client_info(
                replace(client, connect_options=connect_options), account=account.name, user=authorized.identity.user_id
            ),
        )


def without_secrets(connect_options: ConnectOptions) -> ConnectOptions:
    """Return the CONNECT options with all secrets cleared."""
    return replace(connect_options, password="", auth_token="", jwt="", sig="", proxy_sig="")


def redact_rejected_connect(connect_options: ConnectOptions, identity: UserIdentity) -> ConnectOptions:
    """Prepare a rejected CONNECT for monitoring: keep the attempted identity and redact the token."""
    token = REDACTED if connect_options.auth_token else ""
    return replace(without_secrets(connect_options), user=identity.user, nkey=identity.nkey, auth_token=token)
