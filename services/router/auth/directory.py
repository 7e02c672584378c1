"""Accounts, users and listener policies, compiled from the options into one immutable value.

A reload swaps in a new directory; existing connections keep their authorization until `recheck` runs. In operator mode
the directory has no users, and `jwt_validation` checks user JWTs against its accounts.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from enum import Enum
from functools import lru_cache
from types import MappingProxyType
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.errors import AuthConfigError
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT, system_account
from natsfleet.shared.config.options.authorization import NO_RATES, NO_USER_USAGE, Rates, UserUsage
from natsfleet.shared.identity.distinguished_names import DistinguishedName, parse_name
from natsfleet.shared.identity.errors import NameSyntaxError
from natsfleet.shared.identity.permissions import UNLIMITED, Permissions
from natsfleet.shared.process.steps import Steps, map_in_steps, run_at_once
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import AccountClaims, AccountOptions
    from natsfleet.shared.config.options.authorization import AuthorizationOptions, CalloutOptions, UserOptions
    from natsfleet.shared.config.options.issuers import IssuerOptions, IssuerRule
    from natsfleet.shared.config.options.listeners import MqttOptions, WebsocketOptions
    from natsfleet.shared.config.options.node import Options
    from natsfleet.shared.config.options.tls import TlsOptions

SYNTHETIC_SECRET_CHARS: Final = 8

AUTH_TIMEOUT_NS: Final = 2_000_000_000
TLS_GRACE_NS: Final = 1_000_000_000
"""The default auth timeout with TLS is the handshake timeout plus this value."""


class ListenerKind(Enum):
    """The listener that accepted a connection. Each has its own authentication policy."""

    CLIENT = "client"
    WEBSOCKET = "websocket"
    MQTT = "mqtt"
    """Also for MQTT on the WebSocket port."""
    LEAF = "leafnode"

    @property
    def client_type(self) -> str:
        """The `type` of its clients in monitoring and events."""
        return {ListenerKind.CLIENT: "nats", ListenerKind.LEAF: ""}.get(self, self.value)


class ConnectionType(Enum):
    """The values of `allowed_connection_types`."""

    STANDARD = "STANDARD"
    WEBSOCKET = "WEBSOCKET"
    LEAFNODE = "LEAFNODE"
    LEAFNODE_WS = "LEAFNODE_WS"
    MQTT = "MQTT"
    MQTT_WS = "MQTT_WS"
    IN_PROCESS = "IN_PROCESS"


class UserKind(Enum):
    """A user's authentication method."""

    PASSWORD = "password"
    NKEY = "nkey"
    SINGLE = "single"
    """The single user defined directly in an `authorization`, `websocket` or `mqtt` block."""
    TOKEN = "token"
    JWT = "jwt"
    CALLOUT = "callout"
    """Admitted by an auth callout service."""
    ISSUER = "issuer"
    """Admitted with a token of an identity provider."""


class Account(Struct, frozen=True, kw_only=True):
    """An account that connections can bind to. A limit of -1 means unlimited.

    `claims` holds the account JWT's claims in operator mode. `has_callout` marks the account of an auth callout service.
    """

    name: str
    max_connections: int = UNLIMITED
    max_subscriptions: int = UNLIMITED
    max_payload_bytes: int = UNLIMITED
    max_leafnodes: int = UNLIMITED
    rates: Rates = NO_RATES
    per_user: UserUsage = NO_USER_USAGE
    is_system: bool = False
    has_callout: bool = False
    claims: AccountClaims | None = None

    @property
    def label(self) -> str:
        """The account's display name."""
        return self.claims.name if self.claims is not None and self.claims.name else self.name


class JwtCredentials(Struct, frozen=True, kw_only=True):
    """Attributes specific to JWT users. `issuer` is the signing key.

    If `expires_ns` is set, the connection is closed with `expiry_error` at that wall-clock time.
    """

    jwt: str
    issuer: str
    name: str = ""
    tags: tuple[str, ...] = ()
    bearer: bool = False
    max_payload_bytes: int
    max_subscriptions: int
    expires_ns: int | None = None
    expiry_error: str = ""
    claims_json: bytes = b""
    """The claims of an identity provider's token. `issuer` is then the provider's URL, and `jwt` is empty."""
    key_fingerprint: str = ""
    """Identifies the provider's key that has signed that token."""
    token_type: str = ""
    """The `typ` header of that token."""
    sentinel_expires_ns: int | None = None
    """When the sentinel expires that a callout's user has presented. `expires_ns` is no later."""

    __repr__ = repr_without("jwt")


class User(Struct, frozen=True, kw_only=True):
    """A user that may connect. `name` is the user name, the public nkey, or empty for a token.

    `secret` is the configured password or token, in plaintext or bcrypt. An empty `connection_types` allows every type.
    `certificate_only` marks a passwordless user that a certificate can map to; an empty password must not authenticate
    it on other listeners. `credentials` is set for JWT users.
    """

    kind: UserKind
    name: str
    secret: str = ""
    account: str = GLOBAL_ACCOUNT
    permissions: Permissions | None = None
    connection_types: frozenset[ConnectionType] = frozenset()
    proxy_required: bool = False
    certificate_only: bool = False
    credentials: JwtCredentials | None = None
    usage: UserUsage = NO_USER_USAGE

    __repr__ = repr_without("secret")

    @property
    def is_synthetic(self) -> bool:
        """Whether the server has made this user up, for the clients that give no credentials."""
        return self.kind is UserKind.PASSWORD and self.name == f"nats-{self.secret}"

    def allows(self, connection_type: ConnectionType) -> bool:
        """Return whether the user may use this connection type."""
        return not self.connection_types or connection_type in self.connection_types


class ListenerPolicy(Struct, frozen=True, kw_only=True):
    """A listener's authentication requirements.

    `auth_advertised` is `auth_required` in the initial INFO, which a no_auth_user suppresses. `single` is the user or
    token used when there is no user list. `auth_timeout_ns` is None if authentication is off.
    """

    auth_required: bool
    auth_advertised: bool
    auth_timeout_ns: int | None
    map_certificates: bool = False
    no_auth_user: str = ""
    websocket_no_auth_user: str = ""
    """Replaces `no_auth_user` for a leafnode that connects over WebSocket."""
    single: User | None = None
    proxy_required: bool = False

    def for_connection(self, connection_type: ConnectionType) -> ListenerPolicy:
        if self.websocket_no_auth_user and connection_type is ConnectionType.LEAFNODE_WS:
            return replace(self, no_auth_user=self.websocket_no_auth_user)
        return self


class AuthDirectory(Struct, frozen=True, kw_only=True):
    """The accounts, users and listener policies of one configuration.

    `users` is keyed by name and `nkeys` by public key. `names` lists users named by a distinguished name, and is only
    filled if certificates are mapped. `max_subscriptions` and `max_payload_bytes` are server-wide limits.
    `trusted_proxies` holds public nkeys.

    In `operator_mode` every user presents a JWT. With
    `has_resolver`, unknown accounts can be looked up. A non-empty `pinned` restricts connections to those accounts.
    """

    accounts: Mapping[str, Account]
    system_account: str | None
    users: Mapping[str, User]
    nkeys: Mapping[str, User]
    names: tuple[tuple[DistinguishedName, User], ...]
    listeners: Mapping[ListenerKind, ListenerPolicy]
    nonce_required: bool
    headers_supported: bool
    max_payload_bytes: int
    max_subscriptions: int
    trusted_proxies: tuple[str, ...] = ()
    operator_mode: bool = False
    has_resolver: bool = False
    pinned: frozenset[str] = frozenset()
    default_sentinel: str = ""
    callout: CalloutOptions | None = None
    callout_timeout_ns: int = AUTH_TIMEOUT_NS
    issuers: Mapping[str, IssuerOptions] = MappingProxyType({})
    """By URL. A rule without permissions has been given its account's default."""

    __repr__ = repr_without("default_sentinel")

    @property
    def auth_required(self) -> bool:
        """The value of `auth_required` in every INFO after the first."""
        return self.listeners[ListenerKind.CLIENT].auth_required

    @property
    def takes_tokens(self) -> bool:
        """Whether some listener has a token, so that a user name which is not configured may be one."""
        singles = (policy.single for policy in self.listeners.values())
        return any(each is not None and each.kind is UserKind.TOKEN for each in singles)

    def label(self, account: str) -> str:
        """Return an account's display name, falling back to its name if a reload removed it."""
        entry = self.accounts.get(account)
        return account if entry is None else entry.label


def compile_directory(options: Options, *, synthetic_secret: str) -> AuthDirectory:
    """Compile the options. Raise AuthConfigError if they conflict.

    `synthetic_secret` is 8 random alphanumeric characters, fixed for the process lifetime. It names the user assigned
    to anonymous clients when only a system account is configured.
    """
    return run_at_once(compile_directory_in_steps(options, synthetic_secret=synthetic_secret))


def compile_directory_in_steps(options: Options, *, synthetic_secret: str) -> Steps[AuthDirectory]:
    """Like `compile_directory`."""
    if token := options.fleet.client_token:
        options = replace(options, authorization=replace(options.authorization, token=token))
    system = system_account(options)
    accounts = yield from _accounts(options, system=system)
    if system is not None and system not in accounts:
        raise AuthConfigError("error resolving system account: account missing")
    if (callout := options.authorization.callout) is not None and callout.account in accounts:
        accounts[callout.account] = replace(accounts[callout.account], has_callout=True)
    mapped_types = frozenset(_mapped_types(options))
    configured = yield from _configured_users(options, mapped_types=mapped_types)
    _validate_auth_options(options, configured)
    synthetic = _synthetic_user(options, system=system, secret=synthetic_secret)
    users = _by_name((*configured, *synthetic))
    names = yield from map_in_steps(_distinguished_name, configured if mapped_types else ())
    trusted_proxies = options.proxies.trusted if options.proxies is not None else ()
    return AuthDirectory(
        accounts=MappingProxyType(accounts),
        system_account=system,
        users=MappingProxyType({name: user for name, user in users.items() if user.kind is UserKind.PASSWORD}),
        nkeys=MappingProxyType({name: user for name, user in users.items() if user.kind is UserKind.NKEY}),
        names=tuple(filter(None, names)),
        listeners=MappingProxyType(_listeners(options, users=users, synthetic=synthetic)),
        nonce_required=bool(trusted_proxies)
        or options.operators.enabled
        or any(user.kind is UserKind.NKEY for user in configured),
        headers_supported=not options.no_header_support,
        max_payload_bytes=options.max_payload_bytes,
        max_subscriptions=options.max_subscriptions or UNLIMITED,
        trusted_proxies=trusted_proxies,
        operator_mode=options.operators.enabled,
        default_sentinel=options.default_sentinel,
        callout=callout,
        callout_timeout_ns=options.authorization.timeout_ns or default_auth_timeout_ns(options.tls),
        issuers=MappingProxyType(_issuers(options)),
        has_resolver=options.operators.has_dynamic_resolver,
        pinned=frozenset((*options.operators.pinned, system or "") if options.operators.pinned else ()),
    )


def _accounts(options: Options, *, system: str | None) -> Steps[dict[str, Account]]:
    declared = yield from map_in_steps(lambda each: _account(each, is_system=each.name == system), options.accounts)
    by_name = {account.name: account for account in declared}
    if GLOBAL_ACCOUNT in by_name:
        raise AuthConfigError(f'"{GLOBAL_ACCOUNT}" is a Reserved Account')
    accounts = {GLOBAL_ACCOUNT: Account(name=GLOBAL_ACCOUNT, is_system=system == GLOBAL_ACCOUNT)} | by_name
    if not options.system_account and system is not None and system not in by_name:
        accounts[system] = Account(name=system, is_system=True)
    return accounts


def _account(account: AccountOptions, *, is_system: bool) -> Account:
    limits = account.limits
    return Account(
        name=account.name,
        max_connections=limits.max_connections,
        max_subscriptions=limits.max_subscriptions,
        max_payload_bytes=limits.max_payload_bytes,
        max_leafnodes=limits.max_leafnodes,
        rates=limits.rates,
        per_user=limits.per_user,
        is_system=is_system,
        has_callout=account.claims is not None and account.claims.authorization is not None,
        claims=account.claims,
    )


def _issuers(options: Options) -> dict[str, IssuerOptions]:
    if not options.fleet.issuers:
        return {}
    defaults = {account.name: account.default_permissions for account in options.accounts}
    defaults[GLOBAL_ACCOUNT] = options.authorization.permissions

    def complete(rule: IssuerRule) -> IssuerRule:
        parse_connection_types(rule.connection_types)
        return replace(rule, permissions=rule.permissions or defaults.get(rule.account))

    return {each.url: replace(each, rules=tuple(map(complete, each.rules))) for each in options.fleet.issuers}


def _mapped_types(options: Options) -> Iterator[ConnectionType]:
    """Yield the connection types whose listener has `verify_and_map` set."""
    if maps_certificates(options.tls):
        yield ConnectionType.STANDARD
    if options.websocket is not None and maps_certificates(options.websocket.tls):
        yield ConnectionType.WEBSOCKET
    if options.mqtt is not None and maps_certificates(options.mqtt.tls):
        yield from (ConnectionType.MQTT, ConnectionType.MQTT_WS)


def maps_certificates(tls: TlsOptions | None) -> bool:
    return tls is not None and tls.verify_and_map


def _configured_users(options: Options, *, mapped_types: frozenset[ConnectionType]) -> Steps[list[User]]:
    listed = [(user, GLOBAL_ACCOUNT) for user in options.authorization.users]
    listed += [(user, account.name) for account in options.accounts for user in account.users]
    return map_in_steps(lambda each: _user(each[0], account=each[1], mapped_types=mapped_types), listed)


def _user(user: UserOptions, *, account: str, mapped_types: frozenset[ConnectionType]) -> User:
    types = parse_connection_types(user.connection_types)
    mappable = bool(mapped_types & types if types else mapped_types)
    return User(
        kind=UserKind.NKEY if user.nkey else UserKind.PASSWORD,
        name=user.nkey or user.user,
        secret="" if user.nkey else user.password,
        account=account,
        permissions=user.permissions,
        connection_types=types,
        proxy_required=user.proxy_required,
        certificate_only=mappable and not user.nkey and not user.password,
        usage=user.usage,
    )


@lru_cache(maxsize=128)
def parse_connection_types(names: tuple[str, ...]) -> frozenset[ConnectionType]:
    """Raise AuthConfigError for an unknown name."""
    requested = [name.upper() for name in names]
    unknown = [name for name in requested if name not in ConnectionType.__members__]
    if unknown:
        raise AuthConfigError(f"invalid connection types [{' '.join(map(quote, unknown))}]")
    return frozenset(ConnectionType[name] for name in requested)


def _by_name(users: Iterable[User]) -> dict[str, User]:
    by_name: dict[str, User] = {}
    for user in users:
        if user.name in by_name:
            kind = "nkey" if user.kind is UserKind.NKEY else "user"
            raise AuthConfigError(f"Duplicate {kind} {quote(user.name)} detected")
        by_name[user.name] = user
    return by_name


def _distinguished_name(user: User) -> tuple[DistinguishedName, User] | None:
    try:
        return (parse_name(user.name), user) if user.kind is UserKind.PASSWORD else None
    except NameSyntaxError:
        return None  # an ordinary user name


def _synthetic_user(options: Options, *, system: str | None, secret: str) -> tuple[User, ...]:
    """Return a generated no_auth_user if the configuration defines only the system account."""
    only_system = [account.name for account in options.accounts] == [system]
    block = options.authorization
    without_block = not block.defined and block == type(block)()
    if (
        not only_system
        or not without_block
        or options.no_auth_user
        or options.operators.enabled
        or options.fleet.issuers
    ):
        return ()
    return (User(kind=UserKind.PASSWORD, name=f"nats-{secret}", secret=secret),)


def _listeners(
    options: Options, *, users: Mapping[str, User], synthetic: tuple[User, ...]
) -> dict[ListenerKind, ListenerPolicy]:
    block = options.authorization
    single = _single_user(block, proxy_required=block.proxy_required)
    required = options.operators.enabled or bool(users or options.fleet.issuers) or single is not None
    timeout_ns = block.timeout_ns or default_auth_timeout_ns(options.tls)
    client = ListenerPolicy(
        auth_required=required,
        auth_advertised=required and not options.no_auth_user,
        auth_timeout_ns=timeout_ns if required else None,
        map_certificates=maps_certificates(options.tls),
        no_auth_user=options.no_auth_user or "".join(user.name for user in synthetic),
        single=single,
        proxy_required=block.proxy_required,
    )
    listeners = {ListenerKind.CLIENT: client}
    for kind, own in ((ListenerKind.WEBSOCKET, options.websocket), (ListenerKind.MQTT, options.mqtt)):
        if own is None:
            continue
        own_user = _single_user(own, proxy_required=block.proxy_required)
        overrides = own_user is not None or bool(own.no_auth_user)
        listeners[kind] = ListenerPolicy(
            auth_required=required or overrides,
            auth_advertised=required or overrides,
            auth_timeout_ns=(own.auth_timeout_ns or timeout_ns) if required or overrides else None,
            map_certificates=maps_certificates(own.tls),
            no_auth_user=own.no_auth_user if overrides else client.no_auth_user,
            single=own_user if overrides else single,
            proxy_required=client.proxy_required,
        )
    return listeners


def _single_user(block: AuthorizationOptions | WebsocketOptions | MqttOptions, *, proxy_required: bool) -> User | None:
    if block.token:
        return User(kind=UserKind.TOKEN, name="", secret=block.token, proxy_required=proxy_required)
    if not block.user:
        return None
    return User(kind=UserKind.SINGLE, name=block.user, secret=block.password, proxy_required=proxy_required)


def default_auth_timeout_ns(tls: TlsOptions | None) -> int:
    return AUTH_TIMEOUT_NS if tls is None else tls.timeout_ns + TLS_GRACE_NS


def _validate_auth_options(options: Options, users: list[User]) -> None:
    block, websocket = options.authorization, options.websocket
    if block.user and block.token:
        raise AuthConfigError("Cannot have a user/pass and token")
    if block.users and block.token:
        raise AuthConfigError("Can not have a token and a users array")
    if block.users and block.user:
        raise AuthConfigError("Can not have a single user/pass and a users array")
    _validate_no_auth_user(options.no_auth_user, users)
    if websocket is None:
        return
    _validate_no_auth_user(websocket.no_auth_user, users)
    if users and websocket.user:
        raise AuthConfigError("websocket authentication username not compatible with presence of users/nkeys")
    if users and websocket.token:
        raise AuthConfigError("websocket authentication token not compatible with presence of users/nkeys")
    if websocket.jwt_cookie and not options.operators.enabled:
        raise AuthConfigError(
            "trusted operators or trusted keys configuration is required for JWT authentication via cookie "
            + quote(websocket.jwt_cookie)
        )


def _validate_no_auth_user(name: str, users: list[User]) -> None:
    if not name or any(user.name == name for user in users):
        return
    if not users:
        raise AuthConfigError(f'no_auth_user: "{name}" present, but users/nkeys are not defined')
    raise AuthConfigError(
        f'no_auth_user: "{name}" not present as user or nkey in authorization block or account configuration'
    )
