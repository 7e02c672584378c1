"""Checks for conflicting options, run at startup, before a reload and by `-t`.

They inspect only the options, not ports or directories.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from natsfleet.shared.config.callout_validation import check_callout
from natsfleet.shared.config.errors import ValidationError
from natsfleet.shared.config.options.authorization import UserOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.urls import parse_leaf_url, redact_url, split_host_port
from natsfleet.shared.config.value_validation import check_values
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.wire.lines import is_line_text
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration

if TYPE_CHECKING:
    from natsfleet.shared.config.options.accounts import AccountOptions
    from natsfleet.shared.config.options.cluster import ClusterOptions, GatewayOptions
    from natsfleet.shared.config.options.leafnodes import LeafnodesOptions, RemoteOptions
    from natsfleet.shared.config.options.listeners import MqttOptions, WebsocketOptions

_PORT_MAX: Final = 65_535
_RESERVED_DOMAINS: Final = ("ACK", "FC", "SNAPSHOT", "EVENT")
"""The API subjects of these domains could not be told from other subjects below `$JS`."""
_FORBIDDEN_HEADERS: Final = frozenset(("host", "content-length", "connection", "upgrade", "nats-no-masking"))
_NOT_IN_DOMAINS: Final = re.compile(r"[.*>\s]")
_HEADER_NAME = re.compile(r"[!#$%&'*+.^_`|~0-9A-Za-z-]+")
_RESERVED_PREFIX: Final = "Sec-WebSocket-"
_GLOBAL_ACCOUNT: Final = "$G"


def validate_options(options: Options) -> None:
    """Raise ValidationError for the first conflict."""
    _check_limits(options)
    check_values(options)
    if options.fleet.client_token and (
        options.authorization.defined or options.operators.enabled or options.no_auth_user
    ):
        raise ValidationError("fleet client_token cannot be combined with authorization, no_auth_user or an operator")
    if options.operators.enabled:
        _check_operators(options)
    check_callout(options)
    _check_issuers(options)
    if options.fleet.account_server is not None and not (options.operators.enabled and options.operators.is_full):
        raise ValidationError("fleet account_server needs an operator and a resolver of type full")
    _check_no_auth_user(options.no_auth_user, options)
    _check_system_account(options)
    _check_account_names(options, "restrict_reads", options.fleet.restrict_reads)
    _check_stamped_accounts(options)
    if options.fleet.edge is not None and not options.operators.enabled:
        _check_edge_account(options.fleet.edge.account, options)
    if options.websocket is not None and options.websocket.port:
        _check_websocket(options.websocket, options)
    if options.mqtt is not None and options.mqtt.port:
        _check_mqtt(options.mqtt, options)
    if options.cluster is not None:
        _check_cluster(options.cluster)
        _check_pinned_accounts(options.cluster, "" if options.no_system_account else options.system_account or "$SYS")
    if options.leafnodes is not None:
        _check_leafnodes(options.leafnodes, options)
    if options.gateway is not None:
        _check_gateway(options.gateway, options)
    _check_ports(options)
    _check_advertised("Error setting server INFO with ClientAdvertise value of %s, err=", options.client_advertise)
    _check_monitoring(options)
    _check_proxies(options)
    declared = {account.name: account for account in options.accounts}
    for account, domain in options.default_js_domain.items():
        _check_default_domain(options, declared.get(account), account=account, domain=domain)
    if _NOT_IN_DOMAINS.search(options.js_domain.name):
        raise ValidationError("invalid domain name: may not contain ., * or >")
    if options.js_domain.name in _RESERVED_DOMAINS:
        raise ValidationError(f"invalid domain name: {quote(options.js_domain.name)} is reserved")
    if (hint := options.js_domain.extension_hint) not in ("", "will_extend", "no_extend"):
        raise ValidationError(f"expected 'no_extend' or 'will_extend' for string value, got '{hint}'")
    if options.jetstream is not None:
        _check_jetstream(options)
    elif options.fleet.declarations:
        raise ValidationError(f"{options.fleet.declarations[0].origin}: declared streams and buckets need JetStream")


def _check_issuers(options: Options) -> None:
    if not options.fleet.issuers:
        return
    if options.operators.enabled:
        raise ValidationError("fleet issuers cannot be combined with an operator, whose accounts sign their own users")
    known = {_GLOBAL_ACCOUNT, *(account.name for account in options.accounts)}
    if not options.system_account and not options.no_system_account:
        known.add("$SYS")
    for issuer in options.fleet.issuers:
        for rule in issuer.rules:
            if rule.account not in known:
                raise ValidationError(
                    f"a rule of the issuer {issuer.url} names the unknown account {quote(rule.account)}"
                )


def _check_edge_account(name: str, options: Options) -> None:
    is_known = name == _GLOBAL_ACCOUNT or any(account.name == name for account in options.accounts)
    if not is_known or name == (options.system_account or "$SYS"):
        raise ValidationError(f"the account {quote(name)} of the edge block is unknown, or is the system account")


def _check_default_domain(options: Options, declared: AccountOptions | None, *, account: str, domain: str) -> None:
    name = quote(account)
    if options.operators.enabled:
        if not is_public(account, KeyKind.ACCOUNT):
            raise ValidationError(
                f"default_js_domain contains account name {name}, which is not a valid public account nkey"
            )
    elif declared is None and account != _GLOBAL_ACCOUNT:
        raise ValidationError(f"in non operator mode, `default_js_domain` references non existing account {name}")
    elif declared is not None and declared.jetstream is not None and domain:
        raise ValidationError(f"default_js_domain contains account name {name} with enabled JetStream")
    if account == (options.system_account or "$SYS"):
        raise ValidationError(f"system account {name} can not be in default_js_domain")
    if _NOT_IN_DOMAINS.search(domain) or domain in _RESERVED_DOMAINS:
        raise ValidationError(f"default_js_domain contains account {name} with invalid domain name {quote(domain)}")


def _check_jetstream(options: Options) -> None:
    if options.cluster is None or not options.cluster.port:
        return
    for option, value in (("server_name", options.server_name), ("cluster.name", options.cluster.name)):
        if not value:
            raise ValidationError(f"jetstream cluster requires `{option}` to be set")
    if options.no_system_account:
        raise ValidationError("jetstream cluster requires a system account")


def configured_users(options: Options) -> Iterator[UserOptions]:
    """Yield the users of the `authorization` block and of all accounts."""
    yield from options.authorization.users
    for account in options.accounts:
        yield from account.users


def _check_limits(options: Options) -> None:
    grace_ns, duration_ns = options.lame_duck_grace_ns, options.lame_duck_duration_ns
    if grace_ns >= duration_ns > 0:
        raise ValidationError(
            f"lame duck grace period ({format_go_duration(grace_ns)}) should be strictly lower than lame duck duration "
            f"({format_go_duration(duration_ns)})"
        )
    if options.max_payload_bytes > options.max_pending_bytes:
        raise ValidationError(
            f"max_payload ({options.max_payload_bytes}) cannot be higher than max_pending ({options.max_pending_bytes})"
        )
    if " " in options.server_name:
        raise ValidationError("server name cannot contain spaces")


def _check_proxies(options: Options) -> None:
    """Check that every trusted proxy has a key."""
    if options.proxies is not None and "" in options.proxies.trusted:
        raise ValidationError('proxy trusted key "" is invalid')


def _check_no_auth_user(name: str, options: Options) -> None:
    if not name:
        return
    known = {user.nkey or user.user for user in configured_users(options)}
    if not known:
        raise ValidationError(f"no_auth_user: {quote(name)} present, but users/nkeys are not defined")
    if name not in known:
        raise ValidationError(
            f"no_auth_user: {quote(name)} not present as user or nkey in authorization block or account configuration"
        )


def _check_operators(options: Options) -> None:
    """Check operator mode, in which accounts and users cannot be configured directly."""
    operators = options.operators
    if operators.jwts and operators.bare_keys:
        raise ValidationError("conflicting options for 'TrustedKeys' and 'TrustedOperators'")
    if not operators.resolver:
        raise ValidationError("operators require an account resolver to be configured")
    if any(account.claims is None for account in options.accounts):
        raise ValidationError("operators do not allow Accounts to be configured directly")
    if options.authorization.users:
        raise ValidationError("operators do not allow users to be configured directly")
    if options.no_auth_user:
        raise ValidationError("no_auth_user not compatible with Trusted Operator")
    if operators.system_account not in ("", options.system_account):
        raise ValidationError("system_account in config and operator JWT must be identical")


def _check_system_account(options: Options) -> None:
    name = options.system_account
    if name and name != _GLOBAL_ACCOUNT and name not in {account.name for account in options.accounts}:
        raise ValidationError("error resolving system account: account missing")


def _check_stamped_accounts(options: Options) -> None:
    names = options.fleet.stamp_publishers
    _check_account_names(options, "stamp_publishers", names)
    if options.system_account in names:
        raise ValidationError("fleet stamp_publishers cannot name the system account")
    if names and options.no_header_support:
        raise ValidationError("fleet stamp_publishers needs headers, which no_header_support turns off")


def _check_account_names(options: Options, option: str, names: frozenset[str]) -> None:
    """Reject a misspelled name, which would leave the account unprotected."""
    if not names:
        return
    known = {_GLOBAL_ACCOUNT, *(account.name for account in options.accounts)}
    for name in sorted(names - known):
        if not options.operators.enabled:
            raise ValidationError(f"fleet {option} names the unknown account {quote(name)}")
        if not is_public(name, KeyKind.ACCOUNT):
            raise ValidationError(f"fleet {option} needs public account keys in operator mode, got {quote(name)}")


def _check_listener_auth(name: str, block: WebsocketOptions | MqttOptions, options: Options) -> None:
    _check_no_auth_user(block.no_auth_user, options)
    if any(configured_users(options)):
        for option, value in (("username", block.user), ("token", block.token)):
            if value:
                raise ValidationError(f"{name} authentication {option} not compatible with presence of users/nkeys")


def _check_mqtt(mqtt: MqttOptions, options: Options) -> None:
    is_clustered = any(block is not None and block.port for block in (options.cluster, options.gateway))
    if is_clustered and not options.server_name:
        raise ValidationError("mqtt requires server name to be explicitly set")
    _check_listener_auth("mqtt", mqtt, options)
    for name, value_ns in (("ack wait", mqtt.ack_wait_ns), ("JS API timeout", mqtt.js_api_timeout_ns)):
        if value_ns < 0:
            raise ValidationError(f"{name} must be a positive value")
    has_leafnodes = options.leafnodes is not None and bool(options.leafnodes.port or options.leafnodes.remotes)
    if options.jetstream is None and not is_clustered and not has_leafnodes:
        raise ValidationError("mqtt requires JetStream to be enabled if running in standalone mode")
    if _NOT_IN_DOMAINS.search(mqtt.js_domain):
        raise ValidationError("mqtt js_domain: invalid domain name: may not contain ., * or >")
    if mqtt.js_domain in _RESERVED_DOMAINS:
        raise ValidationError(f"mqtt js_domain: invalid domain name: {quote(mqtt.js_domain)} is reserved")


def _check_websocket(websocket: WebsocketOptions, options: Options) -> None:
    if websocket.tls is None and not websocket.no_tls:
        raise ValidationError("websocket requires TLS configuration")
    for origin in websocket.allowed_origins:
        _check_origin(origin)
    _check_listener_auth("websocket", websocket, options)
    if websocket.jwt_cookie and not options.operators.enabled:
        raise ValidationError(
            "trusted operators or trusted keys configuration is required for JWT authentication via cookie "
            f"{quote(websocket.jwt_cookie)}"
        )
    for header, value in websocket.headers.items():
        _check_header(header, value)
    _check_advertised("Unable to get websocket connect URLs: ", websocket.advertise)


def _check_cluster(cluster: ClusterOptions) -> None:
    if " " in cluster.name:
        raise ValidationError("cluster name cannot contain spaces")
    if cluster.name == "_":
        raise ValidationError('cluster name "_" is reserved')
    if cluster.compression.mode != "accept":
        from natsfleet.shared.config.schema.compression import check_compression

        check_compression(cluster.compression)
    if cluster.tls is not None and not cluster.tls.certificates:
        raise ValidationError("cluster TLS requires a certificate; set cert_file and key_file")
    if cluster.routes and not cluster.port:
        raise ValidationError("solicited routes require cluster capabilities, e.g. --cluster")
    _check_advertised("Error setting cluster address with ClusterAdvertise value of %s, err=", cluster.advertise)


def _check_pinned_accounts(cluster: ClusterOptions, system_account: str) -> None:
    """Check the accounts with dedicated routes. The system account is included implicitly."""
    if not cluster.accounts:
        return
    if cluster.pool_size < 0:
        raise ValidationError("pool_size cannot be negative if pinned accounts are specified")
    pinned = cluster.accounts
    if system_account and system_account not in pinned:
        pinned = (*pinned, system_account)
    for name, count in Counter(pinned).items():
        if count > 1:
            formatted = " ".join(map(quote, pinned))
            raise ValidationError(f"found duplicate account name {quote(name)} in pinned accounts list [{formatted}]")


def _check_leaf_accounts(leafnodes: LeafnodesOptions, options: Options) -> None:
    accounts = {_GLOBAL_ACCOUNT, options.system_account or "$SYS", *(account.name for account in options.accounts)}
    if options.operators.enabled:
        _check_operator_leafnodes(leafnodes)
        if options.operators.has_dynamic_resolver:
            return  # Accounts may be resolved at runtime.
    for name in (leafnodes.account, *(user.account for user in leafnodes.users)):
        if name and name not in accounts:
            raise ValidationError(f"cannot find local account {quote(name)} specified in leafnode authorization")
    for remote in leafnodes.remotes:
        if remote.account and remote.account not in accounts:
            raise ValidationError(f"cannot find local account {quote(remote.account)} specified in leafnode remote")


def _check_operator_leafnodes(leafnodes: LeafnodesOptions) -> None:
    """Check leafnodes in operator mode: they authenticate with JWTs and name accounts by public key."""
    if leafnodes.users:
        raise ValidationError("operator mode does not allow specifying users in leafnode config")
    if not all(is_public(remote.account, KeyKind.ACCOUNT) for remote in leafnodes.remotes):
        raise ValidationError(
            "operator mode requires account nkeys in remotes. Please add an `account` key to each remote in your "
            "`leafnodes` section, to assign it to an account. Each account value should be a 56 character public key, "
            "starting with the letter 'A'"
        )
    if leafnodes.account and not is_public(leafnodes.account, KeyKind.ACCOUNT):
        raise ValidationError("operator mode and non account nkeys are incompatible")


def _check_leafnodes(leafnodes: LeafnodesOptions, options: Options) -> None:
    _check_leaf_accounts(leafnodes, options)
    seen = set()
    for remote in leafnodes.remotes:
        if remote.identity in seen:
            formatted = " ".join(quote(redact_url(url)) for url in remote.urls)
            raise ValidationError(
                f"duplicate remote urls=[{formatted}], account={quote(remote.account or _GLOBAL_ACCOUNT)}"
            )
        seen.add(remote.identity)
        _check_urls(remote)
    from natsfleet.shared.config.options.leafnodes import LeafnodesOptions

    for compression in (leafnodes.compression, *(remote.compression for remote in leafnodes.remotes)):
        if compression != LeafnodesOptions().compression:
            from natsfleet.shared.config.schema.compression import check_compression

            check_compression(compression)
    if leafnodes.port and leafnodes.tls is not None and not leafnodes.tls.certificates:
        raise ValidationError("leafnode TLS requires a certificate; set cert_file and key_file")
    _check_advertised("Error setting leafnode address with Advertise value of %s, err=", leafnodes.advertise)


def _check_gateway(gateway: GatewayOptions, options: Options) -> None:
    from natsfleet.shared.config.options.cluster import GatewayOptions

    if gateway == GatewayOptions():
        return
    if options.leafnodes is not None and options.leafnodes.port != 0 and not options.system_account:
        raise ValidationError(
            "leaf nodes and gateways (both being defined) require a system account to also be configured"
        )
    if options.fleet.routers > 1:
        raise ValidationError("gateways are not supported yet on a node with several routers")
    for tls in (gateway.tls, *(remote.tls for remote in gateway.gateways)):
        if tls is not None and not tls.certificates:
            raise ValidationError("gateway TLS requires a certificate; set cert_file and key_file")
    cluster = options.cluster
    if not gateway.name:
        raise ValidationError("gateway has no name")
    if " " in gateway.name:
        raise ValidationError("gateway name cannot contain spaces")
    if gateway.name == "_":
        raise ValidationError('cluster name "_" is reserved')
    if gateway.port == 0:
        raise ValidationError(f"gateway {quote(gateway.name)} has no port specified (select -1 for random port)")
    for index, remote in enumerate(gateway.gateways):
        if not remote.name:
            raise ValidationError(f"gateway in the list {index} has no name")
        if not remote.urls:
            raise ValidationError(f"gateway {quote(remote.name)} has no URL")

    if cluster is not None and cluster.name and cluster.name != gateway.name:
        raise ValidationError("cluster name conflicts between cluster and gateway definitions")
    _check_advertised("Error setting gateway address with Advertise value of %s, err=", gateway.advertise)


def _check_urls(remote: RemoteOptions) -> None:
    """Check that a remote does not mix WebSocket and non-WebSocket URLs."""
    if len({parse_leaf_url(url).websocket for url in remote.urls}) > 1:
        formatted = " ".join(quote(redact_url(url)) for url in remote.urls)
        raise ValidationError(
            f"remote leaf node configuration cannot have a mix of websocket and non-websocket urls: [{formatted}]"
        )


def _check_origin(origin: str) -> None:
    """Check that the origin is an absolute http or https URL."""
    scheme, separator, rest = origin.partition("://")
    authority = rest.partition("/")[0]
    reason = ""
    if not origin:
        reason = "empty url"
    elif origin != "*" and not origin.startswith("/") and not (separator and scheme.isascii() and scheme.isalnum()):
        reason = "invalid URI for request"
    elif " " in authority:
        reason = 'invalid character " " in host name'
    elif authority.startswith("[") and "]" not in authority:
        reason = "missing ']' in host"
    elif (
        (port := authority.rpartition(":")[2]) != authority and not port.endswith("]") and port and not port.isdecimal()
    ):
        reason = f"invalid port {quote(':' + port)} after host"
    if reason:
        raise ValidationError(f"unable to parse allowed origin: parse {quote(origin)}: {reason}")
    prefix = f"unable to parse allowed origin {quote(origin)}"
    if scheme.lower() not in ("http", "https") or not separator:
        raise ValidationError(f"{prefix}: allowed origins must be absolute URLs with http or https scheme")
    if not authority:
        raise ValidationError(f"{prefix}: host is required")


def _check_header(header: str, value: str) -> None:
    if header.lower() in _FORBIDDEN_HEADERS:
        raise ValidationError(f"websocket: invalid header {quote(header)} not allowed")
    if header.lower().startswith(_RESERVED_PREFIX.lower()):
        raise ValidationError(
            f"websocket: invalid header {quote(header)}, {quote(_RESERVED_PREFIX)} prefix not allowed"
        )
    # nats-server sends headers unchecked, including embedded line breaks.
    if not _HEADER_NAME.fullmatch(header):
        raise ValidationError(f"websocket: invalid header {quote(header)}, not a valid HTTP header name")
    if not is_line_text(value):
        raise ValidationError(
            f"websocket: invalid value {quote(value)} of header {quote(header)}, must be a single line"
        )


def _check_advertised(prefix: str, address: str) -> None:
    """Check that an advertised address is a host or `host:port`. Port -1 stands for the listener's port."""
    split = split_host_port(address) if address else None
    if split is None or not split[1] or split[1].removeprefix("-").isdecimal():
        return
    raise ValidationError(f"{prefix.replace('%s', address)}strconv.Atoi: parsing {quote(split[1])}: invalid syntax")


def _check_ports(options: Options) -> None:
    ports = [("port", options.port), ("http_port", options.http_port), ("https_port", options.https_port)]
    ports.append(("prof_port", options.profiling_port))
    if options.websocket is not None:
        ports.append(("websocket port", options.websocket.port))
    if options.mqtt is not None:
        ports.append(("mqtt port", options.mqtt.port))
    if options.cluster is not None:
        ports.append(("cluster port", options.cluster.port))
    if options.leafnodes is not None:
        ports.append(("leafnodes port", options.leafnodes.port))
    if options.gateway is not None:
        ports.append(("gateway port", options.gateway.port))
    for name, port in ports:
        if not -1 <= port <= _PORT_MAX:
            raise ValidationError(f"{name} must be from 0 to {_PORT_MAX}, or -1 for a random port, got {port}")


def _check_monitoring(options: Options) -> None:
    if options.http_port and options.https_port:
        raise ValidationError(
            f"Can't start monitoring: can't specify both HTTP ({options.http_port}) and HTTPs ({options.https_port}) "
            "ports"
        )
    if options.https_port and options.tls is None:
        raise ValidationError("Can't start monitoring: TLS cert and key required for HTTPS")
