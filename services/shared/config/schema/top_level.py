"""Top-level options, and conversion of a parsed config to `Options`.

Every option that nats-server accepts is either converted or rejected with a reason (see `unsupported`). Any other key
is an unknown field.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from services.shared.config.errors import Diagnostics
from services.shared.config.nested_fields import Fields, apply_fields
from services.shared.config.options.authorization import AuthorizationOptions, ProxiesOptions
from services.shared.config.options.node import FleetOptions, Options, find_connect_limit
from services.shared.config.schema.rules import (
    Entry,
    SchemaContext,
    as_map,
    as_string,
    boolean,
    duration,
    go_type,
    host_port,
    int32,
    integer,
    read_block,
    store_dir,
    string,
    table,
    write_timeout,
)
from services.shared.config.schema.unsupported import ignored, parse_feature_flags
from services.shared.config.syntax.includes import ReadFile
from services.shared.config.syntax.values import ConfigMap
from services.shared.config.units import SECOND, DurationError, parse_duration_ns
from services.shared.wire.times import format_go_duration

if TYPE_CHECKING:
    from services.shared.config.jwt.pushed_accounts import ReadStoredJwts
    from services.shared.config.options.accounts import AccountOptions, SubjectMapping
    from services.shared.config.options.cluster import ClusterOptions, GatewayOptions
    from services.shared.config.options.leafnodes import LeafnodesOptions
    from services.shared.config.options.listeners import MqttOptions, WebsocketOptions
    from services.shared.config.options.tls import OcspCacheOptions, OcspOptions, TlsOptions

_LAME_DUCK_MIN_NS: Final = 30 * SECOND
_SUB_TOKENS_MAX: Final = 255


def build_options(
    config: ConfigMap, *, file: str, read_file: ReadFile, base: Options, read_stored_jwts: ReadStoredJwts
) -> tuple[Options, Diagnostics]:
    """Apply `config` to `base`, and return the result with all errors and warnings."""
    diagnostics = Diagnostics()
    if not config:
        diagnostics.warn_empty(file)
    context = SchemaContext(diagnostics=diagnostics, read_file=read_file)
    fields = read_block(config, _RULES, context)
    fields["ignored_options"] = tuple(dict.fromkeys(context.ignored_options))
    fields["file_warnings"] = tuple(dict.fromkeys((*base.file_warnings, *context.replacements)))
    options = apply_fields(base, fields)
    if options.fleet.issuers:
        options = _with_room_for_tokens(options, is_set=bool(fields.get("max_control_line_bytes")))
    if options.operators.enabled:
        from services.shared.config.jwt.pushed_accounts import with_pushed_accounts
        from services.shared.config.jwt.trusted_accounts import with_operator_defaults, with_trusted_accounts

        options = with_trusted_accounts(with_pushed_accounts(with_operator_defaults(options), read_stored_jwts))
    return options, diagnostics


def _with_room_for_tokens(options: Options, *, is_set: bool) -> Options:
    """Raise the default of `max_control_line`, or warn about a value that is too low for the largest tokens."""
    from services.shared.config.options.issuers import CONTROL_LINE_BYTES

    if not is_set:
        options = replace(options, max_control_line_bytes=CONTROL_LINE_BYTES)
    name, limit_bytes = find_connect_limit(options)
    if limit_bytes >= CONTROL_LINE_BYTES:
        return options
    warning = (
        f"{name} is {limit_bytes}, so longer tokens of issuers cannot log in; "
        f"remove it, or set it to {CONTROL_LINE_BYTES}"
    )
    return replace(options, file_warnings=(*options.file_warnings, warning))


# Block schemas are imported lazily to keep startup fast.


def _accounts(entry: Entry) -> tuple[AccountOptions, ...]:
    from services.shared.config.schema.accounts import parse_accounts

    return parse_accounts(entry)


def _authorization(entry: Entry) -> AuthorizationOptions:
    from services.shared.config.schema.authorization import parse_authorization

    return parse_authorization(entry)


def _cluster(entry: Entry) -> ClusterOptions:
    from services.shared.config.schema.cluster import parse_cluster

    return parse_cluster(entry)


def _fleet(entry: Entry) -> FleetOptions:
    from services.shared.config.schema.fleet import parse_fleet

    return parse_fleet(entry)


def _default_js_domain(entry: Entry) -> object:
    from services.shared.config.schema.jetstream import parse_default_js_domain

    return parse_default_js_domain(entry)


def _jetstream(entry: Entry) -> Fields:
    from services.shared.config.schema.jetstream import parse_jetstream

    return parse_jetstream(entry)


def _leafnodes(entry: Entry) -> LeafnodesOptions:
    from services.shared.config.schema.leafnodes import parse_leafnodes

    return parse_leafnodes(entry)


def _gateway(entry: Entry) -> GatewayOptions:
    from services.shared.config.schema.gateway import parse_gateway

    return parse_gateway(entry)


def _mappings(entry: Entry) -> tuple[SubjectMapping, ...]:
    from services.shared.config.schema.mappings import parse_mappings

    return parse_mappings(entry)


def _operators(entry: Entry) -> Fields:
    from services.shared.config.schema.operators import parse_operators

    return parse_operators(entry)


def _trusted_keys(entry: Entry) -> tuple[str, ...]:
    from services.shared.config.schema.operators import parse_trusted_keys

    return parse_trusted_keys(entry)


def _allowed_algorithms(entry: Entry) -> Fields:
    from services.shared.config.schema.operators import check_allowed_algorithms

    return check_allowed_algorithms(entry)


def _resolver(entry: Entry) -> Fields:
    from services.shared.config.schema.operators import parse_resolver

    return parse_resolver(entry)


def _pinned(entry: Entry) -> tuple[str, ...]:
    from services.shared.config.schema.operators import parse_pinned_accounts

    return parse_pinned_accounts(entry)


def _preloads(entry: Entry) -> tuple[AccountOptions, ...]:
    from services.shared.config.schema.operators import parse_preloads

    return parse_preloads(entry)


def _proxies(entry: Entry) -> ProxiesOptions:
    from services.shared.config.schema.authorization import parse_proxies

    return parse_proxies(entry)


def _tls(entry: Entry) -> TlsOptions:
    from services.shared.config.schema.tls import parse_tls

    return parse_tls(entry)


def _ocsp(entry: Entry) -> OcspOptions:
    from services.shared.config.schema.ocsp import parse_ocsp

    return parse_ocsp(entry)


def _ocsp_cache(entry: Entry) -> OcspCacheOptions:
    from services.shared.config.schema.ocsp import parse_ocsp_cache

    return parse_ocsp_cache(entry)


def _websocket(entry: Entry) -> WebsocketOptions:
    from services.shared.config.schema.listeners import parse_websocket

    return parse_websocket(entry)


def _mqtt(entry: Entry) -> MqttOptions:
    from services.shared.config.schema.listeners import parse_mqtt

    return parse_mqtt(entry)


# Converters for top-level options.


def _listen(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"host": host, "port": port}


def _http(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"http_host": host, "http_port": port}


def _https(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"http_host": host, "https_port": port}


def _verbose(entry: Entry) -> dict[str, object]:
    verbose = boolean(entry)
    return {"log.trace_verbose": verbose, "log.trace": verbose}


def _headers(entry: Entry) -> dict[str, object]:
    headers = boolean(entry)
    return {"log.trace_headers": headers, "log.trace": headers}


def _server_name(entry: Entry) -> str:
    name = string(entry)
    if " " in name:
        raise entry.error("server name cannot contain spaces")
    return name


def _server_tags(entry: Entry) -> tuple[str, ...]:
    match entry.value.data:
        case str():
            tags = [entry.value.data]
        case list():
            tags = [element.data for element in entry.value.data if isinstance(element.data, str)]
            if len(tags) != len(entry.value.data):
                raise entry.error("error parsing tags: unsupported type *conf.token where string is expected")
        case other:
            raise entry.error(f"error parsing tags: unsupported type {go_type(other)}")
    return tuple(dict.fromkeys(tag.strip().lower() for tag in tags if tag.strip()))


def _server_metadata(entry: Entry) -> Fields:
    if not isinstance(entry.value.data, dict):
        raise entry.error(f"error parsing metadata: unsupported type {go_type(entry.value.data)}")
    return {"server_metadata": {key: as_string(value) for key, value in as_map(entry.value).items()}}


def _max_connections(entry: Entry) -> int:
    return max(0, integer(entry))


def _max_sub_tokens(entry: Entry) -> int:
    tokens = integer(entry)
    if tokens > _SUB_TOKENS_MAX:
        raise entry.error(f"{entry.key} value is too big")
    if tokens <= 0:
        raise entry.error(f"{entry.key} value can not be negative")
    return tokens


def _strict_duration(entry: Entry) -> int:
    try:
        return parse_duration_ns(string(entry))
    except DurationError as error:
        raise entry.error(f"error parsing {entry.key.lower()}: {error}") from None


def _lame_duck_duration(entry: Entry) -> int:
    duration_ns = _strict_duration(entry)
    if duration_ns < _LAME_DUCK_MIN_NS:
        raise entry.error(f"invalid lame_duck_duration of {format_go_duration(duration_ns)}, minimum is 30 seconds")
    return duration_ns


def _lame_duck_grace_period(entry: Entry) -> int:
    grace_ns = _strict_duration(entry)
    if grace_ns < 0:
        raise entry.error("invalid lame_duck_grace_period, needs to be positive")
    return grace_ns


def _system_account(entry: Entry) -> str:
    if not isinstance(entry.value.data, str):
        raise entry.error("system account name must be a string")
    return entry.value.data


_RULES: Final = table(
    ("debug", "log.debug", boolean),
    ("trace", "log.trace", boolean),
    ("trace_verbose", "*", _verbose),
    ("trace_headers", "*", _headers),
    ("logtime", "log.logtime", boolean),
    ("logtime_utc", "log.logtime_utc", boolean),
    ("log_file logfile", "log.log_file", string),
    ("log_size_limit logfile_size_limit", "log.log_size_limit_bytes", integer),
    ("log_max_num logfile_max_num", "log.log_max_num", integer),
    ("syslog", "log.syslog", boolean),
    ("remote_syslog", "log.remote_syslog", string),
    ("max_traced_msg_len", "log.max_traced_msg_len", integer),
    ("listen", "*", _listen),
    ("host net", "host", string),
    ("port", "port", integer),
    ("client_advertise", "client_advertise", string),
    ("server_name", "server_name", _server_name),
    ("server_tags", "server_tags", _server_tags),
    ("server_metadata", "*", _server_metadata),
    ("pid_file pidfile", "pid_file", string),
    ("ports_file_dir", "ports_file_dir", string),
    ("http", "*", _http),
    ("https", "*", _https),
    ("http_port monitor_port", "http_port", integer),
    ("https_port", "https_port", integer),
    ("http_base_path", "http_base_path", string),
    ("prof_port", "profiling_port", integer),
    ("prof_block_rate", "*", ignored(integer, "there is no block profile")),
    ("feature_flags", "feature_flags", parse_feature_flags),
    ("max_connections max_conn", "max_connections", _max_connections),
    ("max_subscriptions max_subs", "max_subscriptions", integer),
    ("max_sub_tokens max_subscription_tokens", "max_sub_tokens", _max_sub_tokens),
    ("max_control_line", "max_control_line_bytes", int32),
    ("max_connect_line", "max_connect_line_bytes", int32),
    ("max_payload", "max_payload_bytes", int32),
    ("max_pending", "max_pending_bytes", integer),
    ("max_closed_clients", "max_closed_clients", integer),
    ("ping_interval", "ping_interval_ns", duration),
    ("ping_max", "ping_max", integer),
    ("write_deadline", "write_deadline_ns", duration),
    ("write_timeout", "write_timeout", write_timeout),
    ("lame_duck_duration", "lame_duck_duration_ns", _lame_duck_duration),
    ("lame_duck_grace_period", "lame_duck_grace_ns", _lame_duck_grace_period),
    ("connect_error_reports", "connect_error_reports", integer),
    ("reconnect_error_reports", "reconnect_error_reports", integer),
    ("no_fast_producer_stall", "no_fast_producer_stall", boolean),
    ("proxy_protocol", "proxy_protocol", boolean),
    ("disable_sublist_cache no_sublist_cache", "no_sublist_cache", boolean),
    ("no_header_support", "no_header_support", boolean),
    ("authorization", "authorization", _authorization),
    ("no_auth_user", "no_auth_user", string),
    ("default_sentinel", "default_sentinel", string),
    ("accounts", "accounts", _accounts),
    ("system_account system", "system_account", _system_account),
    ("no_system_account no_system no_sys_acc", "no_system_account", boolean),
    ("operator operators root roots root_operator root_operators", "*", _operators),
    ("trusted trusted_keys", "operators.bare_keys", _trusted_keys),
    ("allowed_algorithms", "*", _allowed_algorithms),
    ("resolver account_resolver accounts_resolver", "*", _resolver),
    ("resolver_tls", "operators.url_tls", _tls),
    ("resolver_preload", "operators.preloads", _preloads),
    ("resolver_pinned_accounts", "operators.pinned", _pinned),
    ("mappings maps", "mappings", _mappings),
    ("tls", "tls", _tls),
    ("ocsp", "ocsp", _ocsp),
    ("ocsp_cache", "ocsp_cache", _ocsp_cache),
    ("allow_non_tls", "allow_non_tls", boolean),
    ("websocket ws", "websocket", _websocket),
    ("mqtt", "mqtt", _mqtt),
    ("cluster", "cluster", _cluster),
    ("proxies", "proxies", _proxies),
    ("leafnodes leaf", "leafnodes", _leafnodes),
    ("gateway", "gateway", _gateway),
    ("jetstream", "*", _jetstream),
    ("default_js_domain", "default_js_domain", _default_js_domain),
    ("store_dir storedir", "store_dir", store_dir),
    ("fleet", "fleet", _fleet),
)
