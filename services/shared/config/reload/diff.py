"""Compares two configurations for a reload, in the same order as nats-server.

A reload is all or nothing: if any change is rejected, none of the new options may be applied. Messages never include
secrets.

An option that is declared as `Restart` or `Logged` needs nothing here. Those that are named here have a fixed place in
the order, and the others follow them. The functions are the rules of the options that are declared as `OWN_RULE`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.config.options.authorization import UserOptions
from natsfleet.shared.config.options.cluster import ClusterOptions, GatewayOptions
from natsfleet.shared.config.options.fields import Logged, Restart
from natsfleet.shared.config.options.jetstream import JetStreamOptions
from natsfleet.shared.config.options.listeners import WebsocketOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.reload.changes import REDACTED, Change, Changes, RefusedChangeError, format_refusal
from natsfleet.shared.config.units import SECOND, format_bool, format_float
from natsfleet.shared.config.validation import configured_users
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import format_go_duration

_GLOBAL_ACCOUNT: Final = "$G"
_NO_CLUSTER: Final = ClusterOptions(host="")
_DEFAULT_SYSTEM_ACCOUNT: Final = "$SYS"
_AUTH_TIMEOUT_DEFAULT_NS: Final = 2 * SECOND
_CIPHERS: Final = {"chachapoly": "ChaCha20-Poly1305", "aes": "AES-GCM"}


class ReloadRejected(Struct, frozen=True, kw_only=True):
    """The new configuration cannot be applied without a restart."""

    reason: str


class ReloadAccepted(Struct, frozen=True, kw_only=True):
    """An accepted reload: the new options and the `lines` to log."""

    options: Options
    lines: tuple[str, ...]


def diff_options(*, old: Options, new: Options) -> ReloadRejected | ReloadAccepted:
    """Decide whether a node running with `old` can reload to `new`.

    A port of -1 in `new` keeps the port from `old`, which may already be the bound port.
    """
    new = _keep_random_ports(old, new)
    try:
        _check_changes(old, new)
    except RefusedChangeError as error:
        return ReloadRejected(reason=str(error))
    return ReloadAccepted(
        options=new,
        lines=(*_log_lines(old, new), f"Reloaded server configuration ({new.config_digest})"),
    )


def _check_changes(old: Options, new: Options) -> None:
    """Raise RefusedChangeError for the first change that needs a restart."""
    changes = Changes(old, new, kind=Restart)

    def require_same(name: str, render: Callable[[Options], str]) -> None:
        if render(old) != render(new):
            raise _refuse(name, render(old), render(new))

    _refuse_any(changes.take("server_name", "host", "port", "no_sublist_cache", "no_header_support"))
    _refuse_any(changes.take("max_subscriptions", "max_sub_tokens"))
    if not _renews_operators(old, new):
        require_same("TrustedOperators", _operators)
    require_same("AccountResolver", _resolver)
    require_same("SystemAccount", _system_account)
    _refuse_any(changes.take("no_system_account", "authorization.callout", "authorization", "proxy_protocol"))
    require_same("HTTPHost", lambda options: options.http_host or options.host)
    _refuse_any(changes.take("http_port", "http_base_path", "https_port", "profiling_port"))
    _refuse_any(changes.take("max_pending_bytes", "log", "tls_from_flags"))
    require_same("TLSMap", _tls_map)
    require_same("TLSRateLimit", _tls_rate_limit)
    _refuse_any(changes.take("allow_non_tls"))
    require_same("WriteTimeout", lambda options: "" if options.write_timeout == "default" else options.write_timeout)
    _refuse_any(changes.take("max_closed_clients", "lame_duck_duration_ns", "lame_duck_grace_ns"))
    require_same("JetStream", lambda options: format_bool(options.jetstream is not None))
    require_same("JetStreamStoreDir", lambda options: options.store_dir if options.jetstream is not None else "")
    _refuse_any(changes.take("js_domain"))
    require_same("JsAccDefaultDomain", _default_domains)
    _refuse_any(changes.take("feature_flags", "jetstream.request_queue_limit", "jetstream.info_queue_limit"))
    require_same("NoJetStreamStrict", lambda options: format_bool(not _jetstream(options).strict))
    _refuse_any(changes.take("jetstream.sync_interval_ns"))
    require_same("JetStreamCipher", lambda options: _CIPHERS[_jetstream(options).cipher])
    _refuse_any(changes.take("jetstream.max_buffered_bytes", "jetstream.max_buffered_messages"))
    _refuse_any(changes.take("fleet.routers", "fleet.pending_bytes_max", "fleet.index_cache_bytes"))
    _refuse_any(changes.take("fleet.engine_threads", "fleet.stream_workers", "fleet.long_step_ns"))
    _refuse_any(changes.take("fleet.console", "fleet.otlp", "fleet.trust_local_programs", "fleet.log_format"))
    _refuse_any(changes.take("fleet.auto_finalize", "fleet.stream_sync_intervals", "fleet.local_reads"))
    require_same("fleet account_server", _account_server)
    require_same("fleet http_api", _http_api)
    _refuse_any(changes.take("fleet.data_dir"))
    if _loses_no_auth_user(old, new):
        raise _refuse("NoAuthUser", old.no_auth_user, new.no_auth_user)
    _refuse_any(changes.take("fleet.role_link"))
    _refuse_any(changes.take_rest())
    _check_blocks(old, new)


def _check_blocks(old: Options, new: Options) -> None:
    """Raise RefusedChangeError if a listener's block has a change that needs a restart."""
    if _websocket_without_files(old.websocket) != _websocket_without_files(new.websocket):
        raise _refuse("Websocket", _format_websocket(old.websocket), _format_websocket(new.websocket))
    if old.mqtt != new.mqtt:
        from natsfleet.shared.config.reload.mqtt import check_mqtt_reload

        check_mqtt_reload(old.mqtt, new.mqtt)
    _check_cluster(old.cluster, new)
    if _gateway_without_files(old.gateway) != _gateway_without_files(new.gateway):
        raise _refuse("Gateway", _format_gateway(old.gateway), _format_gateway(new.gateway))
    if old.leafnodes != new.leafnodes:
        from natsfleet.shared.config.reload.leafnodes import check_leafnodes_reload

        check_leafnodes_reload(old.leafnodes, new.leafnodes)
    if old.fleet.tiers != new.fleet.tiers:
        from natsfleet.shared.config.reload.tiers import check_tiers_reload

        check_tiers_reload(old.fleet.tiers, new.fleet.tiers)


def _check_cluster(old: ClusterOptions | None, options: Options) -> None:
    """Refuse a changed route listener, a new name under JetStream, or a dedicated route for an unknown account."""
    before, after = old or _NO_CLUSTER, options.cluster or _NO_CLUSTER
    if before.host != after.host:
        raise _refuse("cluster host", before.host, after.host)
    if before.port != after.port:
        raise _refuse("cluster port", str(before.port), str(after.port))
    # The subjects on which JetStream nodes talk contain the name. A gateway block fixes it anyway.
    if options.jetstream is not None and options.gateway is None and after.port and before.name != after.name:
        raise _refuse("cluster name with JetStream", before.name, after.name)
    known = {account.name for account in options.accounts} | {_GLOBAL_ACCOUNT, options.system_account, *before.accounts}
    for name in after.accounts:
        if name not in known:
            text = f"unable to add account {quote(name)} to the list of dedicated routes: account missing"
            raise RefusedChangeError(text)


def _format_gateway(gateway: GatewayOptions | None) -> str:
    """Format the gateway options without credentials."""
    if gateway is None:
        return "none"
    return f"{gateway.name} {gateway.host}:{gateway.port} with {len(gateway.gateways)} gateways".lstrip()


def _refuse(name: str, old: str, new: str) -> RefusedChangeError:
    return RefusedChangeError(format_refusal(name, old, new))


def _refuse_any(changes: list[Change]) -> None:
    if changes:
        raise RefusedChangeError(changes[0].format_refusal())


def _keep_random_ports(old: Options, new: Options) -> Options:
    if new.port == -1:
        new = replace(new, port=old.port)
    if new.http_port == -1 and old.http_port:
        new = replace(new, http_port=old.http_port)
    if new.https_port == -1 and old.https_port:
        new = replace(new, https_port=old.https_port)
    if new.profiling_port == -1 and old.profiling_port:
        new = replace(new, profiling_port=old.profiling_port)
    if new.cluster is not None and new.cluster.port == -1:
        port = old.cluster.port if old.cluster is not None else 0
        new = replace(new, cluster=replace(new.cluster, port=port))
    if new.leafnodes is not None and new.leafnodes.port == -1 and old.leafnodes is not None and old.leafnodes.port:
        new = replace(new, leafnodes=replace(new.leafnodes, port=old.leafnodes.port))
    if new.gateway is not None and new.gateway.port == -1:
        port = old.gateway.port if old.gateway is not None else 0
        new = replace(new, gateway=replace(new.gateway, port=port))
    if new.websocket is not None and new.websocket.port == -1:
        port = old.websocket.port if old.websocket is not None else 0
        new = replace(new, websocket=replace(new.websocket, port=port))
    if new.mqtt is not None and new.mqtt.port == -1:
        new = replace(new, mqtt=replace(new.mqtt, port=old.mqtt.port if old.mqtt is not None else 0))
    return new


# What the refusals compare and show.


def _tls_map(options: Options) -> str:
    return format_bool(options.tls is not None and options.tls.verify_and_map)


def _tls_rate_limit(options: Options) -> str:
    return str(options.tls.connection_rate_limit if options.tls is not None else 0)


def _default_domains(options: Options) -> str:
    return f"map[{' '.join(f'{account}:{domain}' for account, domain in sorted(options.default_js_domain.items()))}]"


def _jetstream(options: Options) -> JetStreamOptions:
    return options.jetstream or JetStreamOptions()


def _system_account(options: Options) -> str:
    return "" if options.system_account == _DEFAULT_SYSTEM_ACCOUNT else options.system_account


def _operators(options: Options) -> str:
    return f"[{' '.join((*options.operators.jwts, *options.operators.bare_keys))}]"


def _renews_operators(old: Options, new: Options) -> bool:
    if not old.operators.jwts or old.operators.jwts == new.operators.jwts:
        return False
    from natsfleet.shared.config.jwt.trusted_accounts import differ_only_in_expiry  # Lazy: only in operator mode.

    return differ_only_in_expiry(old.operators.jwts, new.operators.jwts)


_USER: Final = re.compile(r"//[^/@]*@")


def _resolver(options: Options) -> str:
    """Return the resolver's type and location, without credentials."""
    operators = options.operators
    location = _USER.sub("//", operators.url) if operators.directory is None else operators.directory.path
    return f"{operators.resolver} {location}".strip()


def _account_server(options: Options) -> str:
    server = options.fleet.account_server
    return "none" if server is None else f"{'http' if server.tls is None else 'https'}://{server.host}:{server.port}"


def _http_api(options: Options) -> str:
    api = options.fleet.http_api
    if api is None or api.port == 0:
        return "none"
    return f"{'http' if api.tls is None else 'https'}://{api.host}:{api.port}"


def _loses_no_auth_user(old: Options, new: Options) -> bool:
    """Return whether `no_auth_user` changed, other than by being removed together with its user."""
    if old.no_auth_user == new.no_auth_user:
        return False
    removed = old.no_auth_user not in {user.nkey or user.user for user in configured_users(new)}
    return not (removed and not new.no_auth_user)


def _gateway_without_files(gateway: GatewayOptions | None) -> GatewayOptions | None:
    """Return the non-reloadable gateway options: everything except the contents of the TLS blocks."""
    if gateway is None:
        return None
    remotes = tuple(replace(remote, tls=remote.tls and TlsOptions()) for remote in gateway.gateways)
    return replace(gateway, tls=gateway.tls and TlsOptions(), gateways=remotes)


def _websocket_without_files(websocket: WebsocketOptions | None) -> WebsocketOptions:
    """Return the non-reloadable WebSocket options."""
    if websocket is None:
        return WebsocketOptions(host="")
    if websocket.tls is None:
        return websocket
    tls = websocket.tls
    return replace(
        websocket,
        tls=TlsOptions(verify_and_map=tls.verify_and_map, pinned_certs=tuple(sorted(tls.pinned_certs))),
    )


def _format_websocket(websocket: WebsocketOptions | None) -> str:
    """Format the block as nats-server does, with secrets and TLS settings redacted."""
    options = websocket or WebsocketOptions(host="")
    tls = options.tls
    pins = " ".join(f"{pin}:{{}}" for pin in sorted(tls.pinned_certs)) if tls is not None else ""
    headers = " ".join(f"{name}:{options.headers[name]}" for name in sorted(options.headers))
    parts = (
        options.host,
        str(options.port),
        options.advertise,
        options.no_auth_user,
        options.jwt_cookie,
        options.user_cookie,
        options.pass_cookie,
        options.token_cookie,
        options.user,
        REDACTED if options.password else "",
        REDACTED if options.token else "",
        _seconds(options.auth_timeout_ns or 0),
        format_bool(options.no_tls),
        "<nil>" if tls is None else "<tls>",
        format_bool(tls is not None and tls.verify_and_map),
        f"map[{pins}]",
        format_bool(options.same_origin),
        f"[{' '.join(options.allowed_origins)}]",
        format_bool(options.compression),
        format_go_duration(options.handshake_timeout_ns),
        format_go_duration(options.ping_interval_ns),
        f"map[{headers}]",
        "<nil>" if tls is None else "<tls>",
    )
    return f"{{{' '.join(parts)}}}"


# Log lines for changed options, in nats-server's order.


def _seconds(duration_ns: int) -> str:
    return format_float(duration_ns / SECOND)


def _log_lines(old: Options, new: Options) -> Iterator[str]:
    changes = Changes(old, new, kind=Logged)

    def take_lines(*paths: str) -> list[str]:
        return [change.format_line() for change in changes.take(*paths)]

    if old.client_advertise != new.client_advertise:
        yield f"Reload: client_advertise = {new.client_advertise}"
    yield from take_lines("log.trace", "log.debug", "log.trace_verbose", "log.trace_headers")
    yield from take_lines("log.logtime", "log.logtime_utc")
    if old.max_connections != new.max_connections:
        yield f"Reloaded: max_connections = {new.max_connections or -1}"
    if _nkey_users_reloaded(old, new):
        yield "Reloaded: authorization nkey users"
    yield "Reloaded: authorization users"
    yield "Reloaded: accounts"
    yield from take_lines("authorization", "ping_interval_ns", "ping_max")
    if _auth_timeout_ns(old) != _auth_timeout_ns(new):
        yield f"Reloaded: authorization timeout = {_seconds(_auth_timeout_ns(new))}"
    yield from take_lines("max_control_line_bytes", "max_connect_line_bytes", "max_payload_bytes")
    if old.no_fast_producer_stall != new.no_fast_producer_stall:
        yield f"Reloaded: fast producers will {'not ' if new.no_fast_producer_stall else ''}be stalled"
    if _without_routes(old.cluster) != _without_routes(new.cluster):
        yield "Reloaded: cluster"
    if old.gateway != new.gateway:
        yield "Reloaded: gateway"
    if old.leafnodes != new.leafnodes:
        from natsfleet.shared.config.reload.leafnodes import leafnode_lines

        yield from leafnode_lines(old.leafnodes, new.leafnodes)
    if new.mqtt is not None and old.mqtt != new.mqtt:
        from natsfleet.shared.config.reload.mqtt import mqtt_lines

        yield from mqtt_lines(old.mqtt, new.mqtt)
    yield from take_lines("pid_file", "ports_file_dir", "log.log_file", "log.syslog", "log.remote_syslog")
    if (old.cluster or _NO_CLUSTER).routes != (new.cluster or _NO_CLUSTER).routes:
        yield "Reloaded: cluster routes"
    yield from _tls_lines(old.tls, new.tls)
    yield from take_lines("write_deadline_ns", "log", "connect_error_reports", "reconnect_error_reports", "ocsp")
    if old.ocsp_cache != new.ocsp_cache:
        yield "Reloaded OCSP peer cache"
    yield from take_lines("default_sentinel", "server_tags", "server_metadata", "feature_flags", "jetstream")
    if old.fleet.account_server != new.fleet.account_server:
        yield "Reloaded: fleet account_server"
    if old.fleet.http_api != new.fleet.http_api:
        yield "Reloaded: fleet http_api"
    if old.fleet.tiers != new.fleet.tiers:
        yield "Reloaded: fleet tiers"
    for change in changes.take_rest():
        yield change.format_line()
    yield from _proxy_lines(_trusted_proxies(old), _trusted_proxies(new))


def _without_routes(cluster: ClusterOptions | None) -> ClusterOptions:
    return replace(cluster or _NO_CLUSTER, routes=())


def _auth_timeout_ns(options: Options) -> int:
    """Return the effective auth timeout. The default is 2s, or the TLS timeout plus 1s."""
    if options.authorization.timeout_ns:
        return options.authorization.timeout_ns
    return _AUTH_TIMEOUT_DEFAULT_NS if options.tls is None else options.tls.timeout_ns + SECOND


def _nkey_users_reloaded(old: Options, new: Options) -> bool:
    """Return whether to log an nkey user reload. nats-server always does if an account has nkey users."""
    return _nkey_users(old.authorization.users) != _nkey_users(new.authorization.users) or any(
        _nkey_users(account.users) for account in (*old.accounts, *new.accounts)
    )


def _nkey_users(users: tuple[UserOptions, ...]) -> list[UserOptions]:
    return [user for user in users if user.nkey]


def _tls_lines(old: TlsOptions | None, new: TlsOptions | None) -> Iterator[str]:
    before, after = old or TlsOptions(), new or TlsOptions()
    if before.timeout_ns != after.timeout_ns:
        yield f"Reloaded: tls timeout = {_seconds(after.timeout_ns)}"
    if new is None and old is not None:
        yield "Reloaded: tls = disabled"
    elif new is not None and (old is None or _tls_context_options(old) != _tls_context_options(new)):
        yield "Reloaded: tls = enabled"
    if set(before.pinned_certs) != set(after.pinned_certs):
        yield f"Reloaded: {len(set(after.pinned_certs))} pinned_certs"
    first_before, first_after = before.handshake_first_delay_ns, after.handshake_first_delay_ns
    if (first_before is None) != (first_after is None):
        yield f"Reloaded: Client TLS handshake first: {format_bool(first_after is not None)}"
    if (first_before or 0) != (first_after or 0):
        yield f"Reloaded: Client TLS handshake first fallback delay: {format_go_duration(first_after or 0)}"


def _trusted_proxies(options: Options) -> tuple[str, ...]:
    return () if options.proxies is None else options.proxies.trusted


def _proxy_lines(old: tuple[str, ...], new: tuple[str, ...]) -> Iterator[str]:
    for keys, others, change in ((old, set(new), "removed"), (new, set(old), "added")):
        changed_keys = [quote(key) for key in keys if key not in others]
        if changed_keys:
            yield f"Reloaded: proxies trusted keys [{' '.join(changed_keys)}] were {change}"


def _tls_context_options(tls: TlsOptions) -> TlsOptions:
    """Return the options that affect the TLS context, excluding timeouts and post-handshake checks."""
    return replace(
        tls,
        certificates=(),
        certificates_listed=False,
        timeout_ns=0,
        pinned_certs=(),
        handshake_first_delay_ns=None,
    )
