"""Compile listener settings from the options and load their certificates."""

from __future__ import annotations

from msgspec.structs import replace

from natsfleet.router.auth.directory import ListenerKind
from natsfleet.router.config.compiler import enabled_mqtt
from natsfleet.router.listeners.handshaker import ListenerConfig
from natsfleet.router.listeners.tls_handshake import TlsListenerConfig
from natsfleet.router.listeners.tls_mode import TLS_FIRST, TlsMode, tls_mode
from natsfleet.router.listeners.tls_rate_limit import HandshakeRateLimiter
from natsfleet.router.websocket.upgrade import upgrade_rules
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.net.tls import ChecksFor, HandshakeChecks, build_tls_server, no_checks


def compile_listener_config(options: Options, listener: ListenerKind, checks: ChecksFor = no_checks) -> ListenerConfig:
    """Compile a listener's settings. Raise ValueError, with nats-server's message, for an invalid TLS block."""
    if listener is ListenerKind.CLIENT:
        return ListenerConfig(
            listener=listener,
            tls=None if options.tls is None else _client_tls(options.tls, options, checks),
            upgrade=None,
            max_payload_bytes=options.max_payload_bytes,
            proxied=options.proxy_protocol,
        )
    if listener is ListenerKind.MQTT:
        mode = TlsMode(plaintext_allowed=True) if options.allow_non_tls else TLS_FIRST
        tls = options.mqtt.tls if options.mqtt is not None else None
        return ListenerConfig(
            listener=listener,
            tls=None if tls is None else _listener_tls(tls, mode, checks("Client", tls)),
            upgrade=None,
            max_payload_bytes=options.max_payload_bytes,
        )
    websocket = options.websocket
    assert websocket is not None, "a WebSocket listener requires a websocket block"
    tls_config = (
        None
        if websocket.no_tls or websocket.tls is None
        else _listener_tls(
            websocket.tls, replace(TLS_FIRST, proxied=websocket.proxy_protocol), checks("Client", websocket.tls)
        )
    )
    leafnodes = options.leafnodes is not None and options.leafnodes.port != 0
    rules = upgrade_rules(
        websocket, tls=tls_config is not None, leafnodes=leafnodes, mqtt=enabled_mqtt(options) is not None
    )
    return ListenerConfig(
        listener=listener,
        tls=tls_config,
        upgrade=rules,
        max_payload_bytes=options.max_payload_bytes,
        proxied=websocket.proxy_protocol,
        trusted_proxies=options.fleet.console.trusted_proxies,
    )


def _client_tls(tls: TlsOptions, options: Options, checks: ChecksFor) -> TlsListenerConfig:
    mode = tls_mode(tls, allow_non_tls=options.allow_non_tls, proxied=options.proxy_protocol)
    return _listener_tls(tls, mode, checks("Client", tls))


def compile_leafnode_tls(tls: TlsOptions, checks: ChecksFor) -> TlsListenerConfig:
    """Compile the leafnode listener's TLS settings. Raise ValueError if they are invalid."""
    mode = tls_mode(tls, allow_non_tls=False, proxied=False)
    return replace(_listener_tls(tls, mode, checks("Leafnode", tls)), is_urgent=True)


def _listener_tls(tls: TlsOptions, mode: TlsMode, checks: HandshakeChecks) -> TlsListenerConfig:
    return TlsListenerConfig(
        server=build_tls_server(tls),
        mode=mode,
        timeout_ns=tls.timeout_ns,
        rate=_rate_limiter(tls),
        checks=checks,
        pinned_certs=tls.pinned_certs,
    )


def _rate_limiter(tls: TlsOptions) -> HandshakeRateLimiter | None:
    return HandshakeRateLimiter(tls.connection_rate_limit) if tls.connection_rate_limit > 0 else None
