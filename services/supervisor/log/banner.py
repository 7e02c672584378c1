"""The startup log lines, in the same order as nats-server's."""

from __future__ import annotations

import time
from collections.abc import Iterator, Mapping

from natsfleet.shared.config.callout_validation import callout_errors
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.process.role_plan import (
    ACCOUNT_SERVER_LISTENER,
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    HTTP_API_LISTENER,
    LEAF_LISTENER,
    MONITORING_LISTENER,
    MQTT_LISTENER,
    NATS_LISTENER,
    PROFILE_LISTENER,
    WEBSOCKET_LISTENER,
    Identity,
)
from natsfleet.shared.telemetry.log import Level
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from natsfleet.shared.wire.quote import quote
from natsfleet.supervisor.node.plan import NodePlan

RECOMMENDED_PAYLOAD_BYTES_MAX = 8 * 1024 * 1024
_BCRYPT_PREFIX = "$2"

Line = tuple[Level, str]


def startup_lines(options: Options, *, identity: Identity, commit: str) -> Iterator[Line]:
    """Yield the lines from `Starting nats-server` up to the configuration warnings."""
    yield "INF", "Starting nats-server"
    yield "INF", f"  Version:  {COMPATIBLE_RELEASE}"
    if commit:
        yield "INF", f"  Git:      [{commit}]"
    yield "INF", f"  Product:  {PRODUCT} {PRODUCT_VERSION}"
    if name := _cluster_name(options):
        yield "INF", f"  Cluster:  {name}"
    yield "INF", f"  Name:     {identity.server_name}"
    yield "INF", f"  ID:       {identity.server_id}"
    if has_plaintext_passwords(options):
        yield "WRN", "Plaintext passwords detected, use nkeys or bcrypt"
    if options.config_file:
        yield "INF", f"Using configuration file: {options.config_file} ({options.config_digest})"
    for warning in (*options.file_warnings, *options.ignored_options, *_check_site_ca(options)):
        yield "WRN", warning
    for error in callout_errors(options):
        yield "ERR", error
    if options.max_payload_bytes > RECOMMENDED_PAYLOAD_BYTES_MAX:
        yield "WRN", "Maximum payloads over 8.00 MB are generally discouraged and could lead to poor performance"
    if options.operators.enabled:
        yield from _operator_lines(options)


def _operator_lines(options: Options) -> Iterator[Line]:
    """Yield the lines that describe the trusted operators."""
    from natsfleet.shared.identity.jwt_validation import verify_jwt  # Lazy: only needed in operator mode.

    for jwt in options.operators.jwts:
        claims = verify_jwt(jwt, "operator")
        yield "INF", "Trusted Operators"
        yield "INF", f"  System  : {quote(str(claims.payload.get('aud', '')))}"
        yield "INF", f"  Operator: {quote(claims.name)}"
        yield "INF", f"  Issued  : {_format_date(claims.issued_s)}"
        yield "INF", f"  Expires : {_format_date(claims.expires_s) if claims.expires_s else 'Never'}"
    yield from (("WRN", text) for text in _list_expired_operators(options))
    if not options.system_account:
        yield "WRN", "Trusted Operators should utilize a System Account"


def list_trust_warnings(options: Options) -> list[str]:
    """Return the warnings about the operators and the CA of edge sites. Neither keeps a node from starting."""
    return [*_list_expired_operators(options), *_check_site_ca(options)]


def _check_site_ca(options: Options) -> list[str]:
    if options.fleet.edge is None or not options.fleet.edge.ca_file:
        return []
    from natsfleet.shared.files.site_ca import SiteCaError, read_site_ca  # Lazy: only a hub needs it.

    try:
        read_site_ca(options.fleet.edge.ca_file)
    except SiteCaError as error:
        return [f"`natsfleet edge add` will fail: {error}"]
    return []


def _list_expired_operators(options: Options) -> list[str]:
    """Return a warning for each trusted operator whose JWT has expired."""
    if not options.operators.jwts:
        return []
    from natsfleet.shared.identity.jwt_validation import verify_jwt  # Lazy: only needed in operator mode.

    operators = (verify_jwt(jwt, "operator") for jwt in options.operators.jwts)
    return [
        f"The JWT of operator {quote(claims.name)} expired at {_format_date(claims.expires_s)}; "
        "its accounts admit no users"
        for claims in operators
        if 0 < claims.expires_s < time.time()
    ]


def _format_date(timestamp_s: int) -> str:
    from natsfleet.shared.wire.times import SECOND_NS, rfc3339  # Lazy: only needed here.

    text = rfc3339(timestamp_s * SECOND_NS)
    return f"{text[:10]} {text[11:19]} +0000 UTC"


def monitor_lines(plan: NodePlan, *, addresses: Mapping[str, str]) -> Iterator[Line]:
    """Yield the lines for the monitoring and profiling ports. `addresses` maps listener names to `host:port`."""
    for listener in plan.listeners:
        if listener.name == PROFILE_LISTENER:
            yield "INF", f"profiling port: {addresses[PROFILE_LISTENER].rpartition(':')[2]}"
        if listener.name == MONITORING_LISTENER:
            yield "INF", f"Starting {listener.scheme} monitor on {addresses[MONITORING_LISTENER]}"


def ready_lines(options: Options, plan: NodePlan, *, addresses: Mapping[str, str]) -> Iterator[Line]:
    """Yield the listener and `Server is ready` lines, which are logged only once clients can connect."""
    if GATEWAY_LISTENER in addresses and options.gateway is not None:
        name, address = options.gateway.name, addresses[GATEWAY_LISTENER]
        yield "INF", f"Gateway name is {name}"
        yield "INF", f"Listening for gateways connections on {address}"
        yield "INF", f"Address for gateway {quote(name)} is {options.gateway.advertise or address}"
    for listener in plan.listeners:
        address = addresses[listener.name]
        if listener.name == WEBSOCKET_LISTENER:
            yield "INF", f"Listening for websocket clients on {listener.scheme}://{address}"
            if listener.scheme == "ws":
                yield "WRN", "Websocket not configured with TLS. DO NOT USE IN PRODUCTION!"
        elif listener.name == MQTT_LISTENER:
            yield "INF", f"Listening for MQTT clients on {listener.scheme}://{address}"
        elif listener.name == ACCOUNT_SERVER_LISTENER:
            yield "INF", f"Listening for account JWT requests on {listener.scheme}://{address}/jwt/v1"
        elif listener.name == HTTP_API_LISTENER:
            yield "INF", f"Listening for HTTP API requests on {listener.scheme}://{address}/v1"
        elif listener.name == LEAF_LISTENER:
            yield "INF", f"Listening for leafnode connections on {address}"
        elif listener.name == NATS_LISTENER:
            yield "INF", f"Listening for client connections on {address}"
            if options.proxy_protocol:
                yield "INF", "PROXY protocol enabled for client connections"
            if options.tls is not None:
                yield "INF", f"TLS {'available' if options.allow_non_tls else 'required'} for client connections"
                if options.tls.handshake_first_delay_ns == 0:
                    yield "WRN", 'Clients that are not using "TLS Handshake First" option will fail to connect'
    yield "INF", "Server is ready"
    if CLUSTER_LISTENER in addresses and options.cluster is not None:
        if name := _cluster_name(options):
            yield "INF", f"Cluster name is {name}"
        else:
            yield "WRN", "Cluster name was dynamically generated, consider setting one"
        yield "INF", f"Listening for route connections on {addresses[CLUSTER_LISTENER]}"


def _cluster_name(options: Options) -> str:
    """Return the cluster name from the `cluster` block, or else from the `gateway` block."""
    return next((block.name for block in (options.cluster, options.gateway) if block is not None and block.name), "")


def has_plaintext_passwords(options: Options) -> bool:
    """Return whether any configured password is not a bcrypt hash. Users mapped from certificates need no password."""
    maps_certificates = options.tls is not None and options.tls.verify_and_map
    users = [*options.authorization.users, *(user for account in options.accounts for user in account.users)]
    if options.authorization.password and not _is_bcrypt(options.authorization.password):
        return True
    return any(
        user.user and not _is_bcrypt(user.password) and not (maps_certificates and not user.password) for user in users
    )


def _is_bcrypt(password: str) -> bool:
    return password.startswith(_BCRYPT_PREFIX)
