"""Compares two configurations for a reload, in the same order as nats-server.

A reload is all or nothing: if any change is rejected, none of the new options may be applied. Messages never include
secrets.
"""

from __future__ import annotations

import re
import zlib
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from msgspec import Struct
from msgspec.structs import asdict, replace

from services.shared.config.options.authorization import UserOptions
from services.shared.config.options.cluster import ClusterOptions, GatewayOptions
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.listeners import WebsocketOptions
from services.shared.config.options.node import ConsoleOptions, Options, OtlpOptions
from services.shared.config.options.tls import TlsOptions
from services.shared.config.units import SECOND, format_bool, format_float
from services.shared.config.validation import configured_users
from services.shared.wire.quote import quote
from services.shared.wire.times import format_go_duration

_GLOBAL_ACCOUNT: Final = "$G"
_NO_CLUSTER: Final = ClusterOptions(host="")
_DEFAULT_SYSTEM_ACCOUNT: Final = "$SYS"
_AUTH_TIMEOUT_DEFAULT_NS: Final = 2 * SECOND
_REDACTED: Final = "[REDACTED]"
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
    for name, render in _NOT_RELOADABLE:
        before, after = render(old), render(new)
        if before != after:
            return _reject(name, before, after)
    if _loses_no_auth_user(old, new):
        return _reject("NoAuthUser", old.no_auth_user, new.no_auth_user)
    if old.fleet.role_link != new.fleet.role_link:
        return ReloadRejected(reason="config reload not supported for fleet role_link")
    rejection = _check_encryption_keys(_jetstream(old), _jetstream(new))
    if rejection is not None:
        return rejection
    if _websocket_without_files(old.websocket) != _websocket_without_files(new.websocket):
        return _reject("Websocket", _format_websocket(old.websocket), _format_websocket(new.websocket))
    if old.mqtt != new.mqtt:
        from services.shared.config.reload.mqtt import check_mqtt_reload

        if reason := check_mqtt_reload(old.mqtt, new.mqtt):
            return ReloadRejected(reason=reason)
    rejection = _check_cluster(old.cluster, new)
    if rejection is not None:
        return rejection
    if _gateway_without_files(old.gateway) != _gateway_without_files(new.gateway):
        return _reject("Gateway", _format_gateway(old.gateway), _format_gateway(new.gateway))
    if old.leafnodes != new.leafnodes:
        from services.shared.config.reload.leafnodes import check_leafnodes_reload

        reason = check_leafnodes_reload(old.leafnodes, new.leafnodes)
        if reason:
            return ReloadRejected(reason=reason)
    return ReloadAccepted(
        options=new,
        lines=(*_log_lines(old, new), f"Reloaded server configuration ({new.config_digest})"),
    )


def _check_encryption_keys(old: JetStreamOptions, new: JetStreamOptions) -> ReloadRejected | None:
    """Reject changes to the JetStream encryption keys."""
    for name, before, after in (
        ("JetStreamKey", old.encryption_key, new.encryption_key),
        ("JetStreamOldKey", old.previous_encryption_key, new.previous_encryption_key),
    ):
        if before != after:
            return _reject(name, _REDACTED if before else "", _REDACTED if after else "")
    return None


def _check_cluster(old: ClusterOptions | None, options: Options) -> ReloadRejected | None:
    """Reject a changed route listener or a dedicated route for an unknown account."""
    before, after = old or _NO_CLUSTER, options.cluster or _NO_CLUSTER
    if before.host != after.host:
        return _reject("cluster host", before.host, after.host)
    if before.port != after.port:
        return _reject("cluster port", str(before.port), str(after.port))
    known = {account.name for account in options.accounts} | {_GLOBAL_ACCOUNT, options.system_account, *before.accounts}
    for name in after.accounts:
        if name not in known:
            text = f"unable to add account {quote(name)} to the list of dedicated routes: account missing"
            return ReloadRejected(reason=text)
    return None


def _format_gateway(gateway: GatewayOptions | None) -> str:
    """Format the gateway options without credentials."""
    if gateway is None:
        return "none"
    return f"{gateway.name} {gateway.host}:{gateway.port} with {len(gateway.gateways)} gateways".lstrip()


def _reject(name: str, old: str, new: str) -> ReloadRejected:
    return ReloadRejected(reason=f"config reload not supported for {name}: old={old}, new={new}")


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


# Options that cannot be reloaded, in the order nats-server checks them.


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


_USER: Final = re.compile(r"//[^/@]*@")


def _resolver(options: Options) -> str:
    """Return the resolver's type and location, without credentials."""
    operators = options.operators
    location = _USER.sub("//", operators.url) if operators.directory is None else operators.directory.path
    return f"{operators.resolver} {location}".strip()


def _account_server(options: Options) -> str:
    server = options.fleet.account_server
    return "none" if server is None else f"{'http' if server.tls is None else 'https'}://{server.host}:{server.port}"


def _format_value(value: object) -> str:
    """Format an option or a block in the manner of a configuration file."""
    if isinstance(value, Struct):
        return f"{{{', '.join(f'{name}: {_format_value(each)}' for name, each in asdict(value).items())}}}"
    if isinstance(value, tuple):
        return f"[{', '.join(map(_format_value, value))}]"
    if isinstance(value, bool):
        return format_bool(value)
    return "none" if value is None else quote(value) if isinstance(value, str) else str(value)


def _format_digest(secret: str) -> str:
    return f"digest {zlib.crc32(secret.encode(errors='surrogateescape')):08x}"


def _console_option(name: str, options: Options) -> str:
    if name == "scrape_token":
        return _format_digest(options.fleet.console.scrape_token)
    return _format_value(getattr(options.fleet.console, name))


def _otlp_option(name: str, options: Options) -> str:
    """The headers may have a secret, so only a short digest of them is shown."""
    otlp = options.fleet.otlp or OtlpOptions()
    if name == "headers":
        return _format_digest(repr(sorted(otlp.headers.items())))
    return _format_value(getattr(otlp, name))


_NOT_RELOADABLE: Final[tuple[tuple[str, Callable[[Options], str]], ...]] = (
    ("ServerName", lambda options: options.server_name),
    ("Host", lambda options: options.host),
    ("Port", lambda options: str(options.port)),
    ("NoSublistCache", lambda options: format_bool(options.no_sublist_cache)),
    ("NoHeaderSupport", lambda options: format_bool(options.no_header_support)),
    ("MaxSubs", lambda options: str(options.max_subscriptions)),
    ("MaxSubTokens", lambda options: str(options.max_sub_tokens)),
    ("TrustedOperators", _operators),
    ("AccountResolver", _resolver),
    ("SystemAccount", _system_account),
    ("NoSystemAccount", lambda options: format_bool(options.no_system_account)),
    ("AuthCallout", lambda options: _format_value(options.authorization.callout)),
    ("ProxyRequired", lambda options: format_bool(options.authorization.proxy_required)),
    ("ProxyProtocol", lambda options: format_bool(options.proxy_protocol)),
    ("HTTPHost", lambda options: options.http_host or options.host),
    ("HTTPPort", lambda options: str(options.http_port)),
    ("HTTPBasePath", lambda options: options.http_base_path),
    ("HTTPSPort", lambda options: str(options.https_port)),
    ("ProfPort", lambda options: str(options.profiling_port)),
    ("MaxPending", lambda options: str(options.max_pending_bytes)),
    ("LogSizeLimit", lambda options: str(options.log.log_size_limit_bytes)),
    ("LogMaxFiles", lambda options: str(options.log.log_max_num)),
    ("TLS", lambda options: format_bool(options.tls_from_flags)),
    ("TLSMap", _tls_map),
    ("TLSRateLimit", _tls_rate_limit),
    ("AllowNonTLS", lambda options: format_bool(options.allow_non_tls)),
    ("WriteTimeout", lambda options: "" if options.write_timeout == "default" else options.write_timeout),
    ("MaxClosedClients", lambda options: str(options.max_closed_clients)),
    ("LameDuckDuration", lambda options: format_go_duration(options.lame_duck_duration_ns)),
    ("LameDuckGracePeriod", lambda options: format_go_duration(options.lame_duck_grace_ns)),
    ("JetStream", lambda options: format_bool(options.jetstream is not None)),
    ("JetStreamStoreDir", lambda options: options.store_dir if options.jetstream is not None else ""),
    ("JetStreamDomain", lambda options: options.js_domain.name),
    ("JetStreamExtHint", lambda options: options.js_domain.extension_hint),
    ("JsAccDefaultDomain", _default_domains),
    ("feature_flags js_ack_fc_v2", lambda options: format_bool(options.feature_flags.js_ack_fc_v2)),
    ("JetStreamRequestQueueLimit", lambda options: str(_jetstream(options).request_queue_limit)),
    ("JetStreamInfoQueueLimit", lambda options: str(_jetstream(options).info_queue_limit)),
    ("NoJetStreamStrict", lambda options: format_bool(not _jetstream(options).strict)),
    ("SyncInterval", lambda options: format_go_duration(_jetstream(options).sync_interval_ns)),
    ("JetStreamCipher", lambda options: _CIPHERS[_jetstream(options).cipher]),
    ("StreamMaxBufferedSize", lambda options: str(_jetstream(options).max_buffered_bytes)),
    ("StreamMaxBufferedMsgs", lambda options: str(_jetstream(options).max_buffered_messages)),
    ("fleet routers", lambda options: str(options.fleet.routers)),
    ("fleet pending_bytes_max", lambda options: str(options.fleet.pending_bytes_max)),
    ("fleet index_cache_bytes", lambda options: str(options.fleet.index_cache_bytes)),
    ("fleet engine_threads", lambda options: str(options.fleet.engine_threads)),
    ("fleet stream_workers", lambda options: str(options.fleet.stream_workers)),
    ("fleet long_step", lambda options: format_go_duration(options.fleet.long_step_ns)),
    *((f"fleet console {name}", partial(_console_option, name)) for name in ConsoleOptions.__struct_fields__),
    *((f"fleet otlp {name}", partial(_otlp_option, name)) for name in OtlpOptions.__struct_fields__),
    ("fleet trust_local_programs", lambda options: format_bool(options.fleet.trust_local_programs)),
    ("fleet log_format", lambda options: options.fleet.log_format),
    ("fleet auto_finalize", lambda options: format_bool(options.fleet.auto_finalize)),
    ("fleet stream_sync_intervals", lambda options: format_bool(options.fleet.stream_sync_intervals)),
    ("fleet local_reads", lambda options: format_bool(options.fleet.local_reads)),
    ("fleet account_server", _account_server),
    ("fleet data_dir", lambda options: options.fleet.data_dir),
)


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
        _REDACTED if options.password else "",
        _REDACTED if options.token else "",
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
    if old.client_advertise != new.client_advertise:
        yield f"Reload: client_advertise = {new.client_advertise}"
    yield from _changed(old, new, _LOG_LINES)
    if old.max_connections != new.max_connections:
        yield f"Reloaded: max_connections = {new.max_connections or -1}"
    if _nkey_users_reloaded(old, new):
        yield "Reloaded: authorization nkey users"
    yield "Reloaded: authorization users"
    yield "Reloaded: accounts"
    for name, field in (("username", "user"), ("password", "password"), ("token", "token")):
        if getattr(old.authorization, field) != getattr(new.authorization, field):
            yield f"Reloaded: authorization {name}"
    yield from _changed(old, new, _LIMIT_LINES)
    if old.no_fast_producer_stall != new.no_fast_producer_stall:
        yield f"Reloaded: fast producers will {'not ' if new.no_fast_producer_stall else ''}be stalled"
    if _without_routes(old.cluster) != _without_routes(new.cluster):
        yield "Reloaded: cluster"
    if old.gateway != new.gateway:
        yield "Reloaded: gateway"
    if old.leafnodes != new.leafnodes:
        from services.shared.config.reload.leafnodes import leafnode_lines

        yield from leafnode_lines(old.leafnodes, new.leafnodes)
    if new.mqtt is not None and old.mqtt != new.mqtt:
        from services.shared.config.reload.mqtt import mqtt_lines

        yield from mqtt_lines(old.mqtt, new.mqtt)
    yield from _changed(old, new, _FILE_LINES)
    if (old.cluster or _NO_CLUSTER).routes != (new.cluster or _NO_CLUSTER).routes:
        yield "Reloaded: cluster routes"
    yield from _tls_lines(old.tls, new.tls)
    yield from _changed(old, new, _LATE_LINES)
    if old.ocsp != new.ocsp:
        yield "Reloaded: OCSP"
    if old.ocsp_cache != new.ocsp_cache:
        yield "Reloaded OCSP peer cache"
    if old.default_sentinel != new.default_sentinel:
        yield f"Reloaded: default_sentinel = {_REDACTED if new.default_sentinel else ''}"
    if old.server_tags != new.server_tags:
        yield "Reloaded: tags"
    if old.server_metadata != new.server_metadata:
        yield "Reloaded: metadata"
    if old.feature_flags.js_api_reply_v2 != new.feature_flags.js_api_reply_v2:
        yield f"Reloaded: feature_flags js_api_reply_v2 = {format_bool(new.feature_flags.js_api_reply_v2)}"
    if _jetstream(old).max_memory_bytes != _jetstream(new).max_memory_bytes:
        yield f"Reloaded: JetStream max_mem_store = {_jetstream(new).max_memory_bytes}"
    if _jetstream(old).max_file_bytes != _jetstream(new).max_file_bytes:
        yield f"Reloaded: JetStream max_file_store = {_jetstream(new).max_file_bytes}"
    if _jetstream(old).limits != _jetstream(new).limits:
        yield "Reloaded: JetStream limits"
    if old.fleet.account_server != new.fleet.account_server:
        yield "Reloaded: fleet account_server"
    if old.fleet.issuers != new.fleet.issuers:
        yield "Reloaded: fleet issuers"
    yield from _proxy_lines(_trusted_proxies(old), _trusted_proxies(new))


def _without_routes(cluster: ClusterOptions | None) -> ClusterOptions:
    return replace(cluster or _NO_CLUSTER, routes=())


_Line = tuple[str, Callable[[Options], str]]

_LOG_LINES: Final[tuple[_Line, ...]] = (
    ("trace", lambda options: format_bool(options.log.trace)),
    ("debug", lambda options: format_bool(options.log.debug)),
    ("trace_verbose", lambda options: format_bool(options.log.trace_verbose)),
    ("trace_headers", lambda options: format_bool(options.log.trace_headers)),
    ("logtime", lambda options: format_bool(options.log.logtime)),
    ("logtime_utc", lambda options: format_bool(options.log.logtime_utc)),
)
_LIMIT_LINES: Final[tuple[_Line, ...]] = (
    ("ping_interval", lambda options: format_go_duration(options.ping_interval_ns)),
    ("ping_max", lambda options: str(options.ping_max)),
    ("authorization timeout", lambda options: _seconds(_auth_timeout_ns(options))),
    ("max_control_line", lambda options: str(options.max_control_line_bytes)),
    ("max_connect_line", lambda options: str(options.max_connect_line_bytes)),
    ("max_payload", lambda options: str(options.max_payload_bytes)),
)
_FILE_LINES: Final[tuple[_Line, ...]] = (
    ("pid_file", lambda options: options.pid_file),
    ("ports_file_dir", lambda options: options.ports_file_dir),
    ("log_file", lambda options: options.log.log_file),
    ("syslog", lambda options: format_bool(options.log.syslog)),
    ("remote_syslog", lambda options: options.log.remote_syslog),
)
_LATE_LINES: Final[tuple[_Line, ...]] = (
    ("write_deadline", lambda options: format_go_duration(options.write_deadline_ns)),
    ("max_traced_msg_len", lambda options: str(options.log.max_traced_msg_len)),
    ("connect_error_reports", lambda options: str(options.connect_error_reports)),
    ("reconnect_error_reports", lambda options: str(options.reconnect_error_reports)),
)


def _changed(old: Options, new: Options, rows: tuple[_Line, ...]) -> Iterator[str]:
    for name, render in rows:
        if render(old) != render(new):
            yield f"Reloaded: {name} = {render(new)}"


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
