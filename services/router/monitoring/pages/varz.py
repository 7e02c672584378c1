"""Build the VARZ and STATSZ responses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from services.router.auth.directory import AUTH_TIMEOUT_NS, TLS_GRACE_NS
from services.shared.accounts.registry import GLOBAL_ACCOUNT
from services.shared.cluster.advertised import configured_cluster
from services.shared.config.options.gateway import RemoteGatewayOptions
from services.shared.config.options.leafnodes import LeafnodesOptions, RemoteOptions
from services.shared.config.options.mqtt import MqttOptions
from services.shared.config.options.node import Options
from services.shared.config.options.tls import TlsOptions
from services.shared.config.options.websocket import WebsocketOptions
from services.shared.config.urls.leafnodes import parse_leaf_url
from services.shared.config.urls.routes import parse_gateway_url, parse_route_url
from services.shared.process.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    MQTT_LISTENER,
    NATS_LISTENER,
    WEBSOCKET_LISTENER,
    Identity,
)
from services.shared.system.server_info import render_feature_flags
from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from services.shared.wire.json_text import json_number
from services.shared.wire.times import SECOND_NS, format_uptime, json_seconds, rfc3339

if TYPE_CHECKING:
    from services.shared.cluster.gateways.remote_clusters import RemoteClusters

_TLS_TIMEOUT_NS: Final = 2 * SECOND_NS


class ActiveConfig(Struct, frozen=True, kw_only=True):
    """Values that are constant between reloads. `ports` are the bound ports, and all times are wall-clock.

    `certificate_expiries` is keyed by listener name.
    """

    identity: Identity
    options: Options
    ports: Mapping[str, int]
    git_commit: str
    system_account: str
    auth_required: bool
    started_ns: int
    loaded_ns: int
    certificate_expiries: Mapping[str, int]


class Advertised(Struct, frozen=True, kw_only=True):
    """The cluster name and URLs currently advertised to clients."""

    cluster: str = ""
    urls: tuple[str, ...] = ()
    ws_urls: tuple[str, ...] = ()


NOTHING_ADVERTISED: Final = Advertised()


class ResourceUsage(Struct, frozen=True, kw_only=True):
    """The server's memory and CPU usage, and the available cores."""

    memory_bytes: int
    cpu_percent: float
    cores: int
    usable_cores: int


META_GROUP: Final = "_meta_"
"""The name of the JetStream meta group."""
NO_JETSTREAM: Final[Mapping[str, Any]] = MappingProxyType({})


def varz(
    config: ActiveConfig,
    usage: ResourceUsage,
    *,
    now_ns: int,
    totals: Mapping[str, int],
    http_requests: Mapping[str, int],
    routes: int = 0,
    remotes: int = 0,
    leafnodes: int = 0,
    clusters: RemoteClusters | None = None,
    advertised: Advertised = NOTHING_ADVERTISED,
    jetstream: Mapping[str, Any] = NO_JETSTREAM,
    ocsp_cache: Mapping[str, object] | None = None,
) -> dict[str, Any]:
    """Render VARZ. `totals` are the engine's counters; `http_requests` counts monitoring requests by path."""
    options = config.options
    result = _identity(config)
    if advertised.urls:
        result["connect_urls"] = list(advertised.urls)
    if advertised.ws_urls:
        result["ws_connect_urls"] = list(advertised.ws_urls)
    result |= _limits(options)
    result |= _subsystems(config, clusters) | {"jetstream": dict(jetstream)}
    if advertised.cluster and result["cluster"]:
        result["cluster"] = {"name": advertised.cluster} | {k: v for k, v in result["cluster"].items() if k != "name"}
    result |= {
        "tls_timeout": json_seconds(options.tls.timeout_ns if options.tls else _TLS_TIMEOUT_NS),
        "write_deadline": options.write_deadline_ns,
    }
    if options.write_timeout in ("close", "retry"):
        result["write_timeout"] = options.write_timeout
    result |= {
        "start": rfc3339(config.started_ns),
        "now": rfc3339(now_ns),
        "uptime": format_uptime(now_ns - config.started_ns),
        "mem": usage.memory_bytes,
        "cores": usage.cores,
        "gomaxprocs": usage.usable_cores,
        "cpu": json_number(usage.cpu_percent),
    }
    result |= _traffic(totals, routes=routes, remotes=remotes, leafnodes=leafnodes)
    result |= {
        "http_req_stats": dict(sorted(http_requests.items())),
        "config_load_time": rfc3339(config.loaded_ns),
        "config_digest": options.config_digest,
    }
    result |= _labels(config)
    result |= _error_stats(totals)
    if ocsp_cache:
        result["ocsp_peer_cache"] = dict(ocsp_cache)
    if NATS_LISTENER in config.certificate_expiries:
        result["tls_cert_not_after"] = rfc3339(config.certificate_expiries[NATS_LISTENER])
    if options.proxies is not None:
        trusted = [{"key": key} for key in options.proxies.trusted]
        result["proxies"] = {"trusted": trusted} if trusted else {}
    return result


def _identity(config: ActiveConfig) -> dict[str, Any]:
    options, identity = config.options, config.identity
    result: dict[str, Any] = {
        "server_id": identity.server_id,
        "server_name": identity.server_name or identity.server_id,
        "version": COMPATIBLE_RELEASE,
        "proto": 1,
    }
    if config.git_commit:
        result["git_commit"] = config.git_commit
    result["go"] = f"{PRODUCT} {PRODUCT_VERSION}"
    result["host"] = options.host
    result["port"] = config.ports.get(NATS_LISTENER, options.port)
    if config.auth_required:
        result["auth_required"] = True
    if options.tls is not None and not options.allow_non_tls:
        result["tls_required"] = True
    if options.tls is not None and (options.tls.verify or options.tls.verify_and_map):
        result["tls_verify"] = True
    result |= _ocsp_peer(options.tls)
    return result


def _ocsp_peer(tls: TlsOptions | None) -> dict[str, bool]:
    return {} if tls is None or tls.ocsp_peer is None else {"tls_ocsp_peer_verify": True}


def _limits(options: Options) -> dict[str, Any]:
    result: dict[str, Any] = {"max_connections": options.max_connections}
    if options.max_subscriptions:
        result["max_subscriptions"] = options.max_subscriptions
    tls_wait_ns = options.tls.timeout_ns + TLS_GRACE_NS if options.tls else AUTH_TIMEOUT_NS
    return result | {
        "ping_interval": options.ping_interval_ns,
        "ping_max": options.ping_max,
        "http_host": options.http_host or options.host,
        "http_port": options.http_port,
        "http_base_path": options.http_base_path,
        "https_port": options.https_port,
        "auth_timeout": json_seconds(options.authorization.timeout_ns or tls_wait_ns),
        "max_control_line": options.max_control_line_bytes,
        "max_payload": options.max_payload_bytes,
        "max_pending": options.max_pending_bytes,
    }


def _subsystems(config: ActiveConfig, clusters: RemoteClusters | None) -> dict[str, Any]:
    websocket, mqtt = config.options.websocket, config.options.mqtt
    result = {} if websocket is None or not websocket.port else _websocket(websocket, config)
    leaf = {} if config.options.leafnodes is None else _leaf(config.options.leafnodes, config)
    return {
        "cluster": _cluster(config),
        "gateway": _gateway(config, clusters),
        "leaf": leaf,
        "mqtt": {} if mqtt is None or not mqtt.port else _mqtt(mqtt, config),
        "websocket": result,
    }


def _leaf(options: LeafnodesOptions, config: ActiveConfig) -> dict[str, Any]:
    result: dict[str, Any] = {}
    if options.port:
        # Lazy import: only needed with leafnodes.
        from services.router.leafnodes.policy import leaf_auth_timeout_ns

        tls, expiry = options.tls, config.certificate_expiries.get(LEAF_LISTENER)
        result = {
            "host": options.host,
            "port": config.ports.get(LEAF_LISTENER, options.port),
            "auth_timeout": json_seconds(leaf_auth_timeout_ns(options)),
            "tls_timeout": json_seconds(tls.timeout_ns if tls else _TLS_TIMEOUT_NS),
            "tls_required": tls is not None,
            "tls_verify": tls is not None and (tls.verify or tls.verify_and_map),
            **_ocsp_peer(tls),
            "tls_cert_not_after": "" if expiry is None else rfc3339(expiry),
        }
        result = {name: value for name, value in result.items() if value}
    if options.remotes:
        result["remotes"] = [_remote_hub(remote) for remote in options.remotes]
    return result


def _remote_hub(options: RemoteOptions) -> dict[str, Any]:
    denied = {"exports": list(options.deny_exports), "imports": list(options.deny_imports)}
    result: dict[str, Any] = {
        "local_account": options.account or GLOBAL_ACCOUNT,
        **({} if options.tls is None else {"tls_timeout": json_seconds(options.tls.timeout_ns)}),
        "urls": [parse_leaf_url(text).address for text in options.urls],
        **_ocsp_peer(options.tls),
    }
    denied = {name: subjects for name, subjects in denied.items() if subjects}
    return result | ({"deny": denied} if denied else {})


def _cluster(config: ActiveConfig) -> dict[str, Any]:
    cluster = configured_cluster(config.options)
    if cluster is None:
        gateway = config.options.gateway
        return {"name": gateway.name} if gateway is not None and gateway.name else {}
    expiry = config.certificate_expiries.get(CLUSTER_LISTENER)
    result = {
        "name": cluster.name,
        "addr": cluster.host,
        "cluster_port": config.ports.get(CLUSTER_LISTENER, cluster.port),
        "auth_timeout": json_seconds(cluster.auth_timeout_ns or AUTH_TIMEOUT_NS),
        "urls": [parse_route_url(text).address for text in cluster.routes],
        "tls_timeout": json_seconds(cluster.tls.timeout_ns if cluster.tls else _TLS_TIMEOUT_NS),
        "tls_required": cluster.tls is not None,
        "tls_verify": cluster.tls is not None,
        "pool_size": cluster.pool_size,
        "write_deadline": cluster.write_deadline_ns,
        "write_timeout": "" if cluster.write_timeout == "default" else cluster.write_timeout,
        "tls_cert_not_after": "" if expiry is None else rfc3339(expiry),
    }
    return {name: value for name, value in result.items() if value}


def gateway_listener(config: ActiveConfig) -> dict[str, Any]:
    """Return the gateway listener's host and port."""
    gateway = config.options.gateway
    if gateway is None:
        return {}
    return {"host": gateway.host, "port": config.ports.get(GATEWAY_LISTENER, gateway.port)}


def _gateway(config: ActiveConfig, clusters: RemoteClusters | None) -> dict[str, Any]:
    gateway = config.options.gateway
    if gateway is None or clusters is None:
        return {}
    expiry = config.certificate_expiries.get(GATEWAY_LISTENER)
    result = {
        "name": gateway.name,
        **gateway_listener(config),
        "auth_timeout": json_seconds(gateway.auth_timeout_ns or AUTH_TIMEOUT_NS),
        "tls_timeout": json_seconds(gateway.tls.timeout_ns if gateway.tls else _TLS_TIMEOUT_NS),
        "tls_required": gateway.tls is not None,
        "tls_verify": gateway.tls is not None,
        "advertise": gateway.advertise,
        "connect_retries": gateway.connect_retries,
        "gateways": [_remote_cluster(remote, clusters) for remote in gateway.gateways],
        "reject_unknown": gateway.reject_unknown,
        "tls_cert_not_after": "" if expiry is None else rfc3339(expiry),
    }
    return {name: value for name, value in result.items() if value}


def _remote_cluster(remote: RemoteGatewayOptions, clusters: RemoteClusters) -> dict[str, Any]:
    """Render a configured gateway, including discovered URLs. It may be the local cluster."""
    urls = clusters.addresses(remote.name) or tuple(parse_gateway_url(text).address for text in remote.urls)
    return {"name": remote.name, "urls": list(urls)}


def _websocket(options: WebsocketOptions, config: ActiveConfig) -> dict[str, Any]:
    expiry = config.certificate_expiries.get(WEBSOCKET_LISTENER)
    tls = options.tls
    result = {
        "host": options.host,
        "port": config.ports.get(WEBSOCKET_LISTENER, options.port),
        "advertise": options.advertise,
        "no_auth_user": options.no_auth_user,
        "jwt_cookie": options.jwt_cookie,
        "handshake_timeout": options.handshake_timeout_ns,
        "auth_timeout": json_seconds(options.auth_timeout_ns or 0),
        "no_tls": options.no_tls,
        "tls_map": tls is not None and tls.verify_and_map,
        "tls_pinned_certs": list(tls.pinned_certs) if tls is not None else [],
        "same_origin": options.same_origin,
        "allowed_origins": list(options.allowed_origins),
        "compression": options.compression,
        **_ocsp_peer(tls),
        "tls_cert_not_after": "" if expiry is None else rfc3339(expiry),
    }
    return {name: value for name, value in result.items() if value}


def _mqtt(options: MqttOptions, config: ActiveConfig) -> dict[str, object]:
    expiry, tls = config.certificate_expiries.get(MQTT_LISTENER), options.tls
    result = {
        "host": options.host,
        "port": config.ports.get(MQTT_LISTENER, options.port),
        "no_auth_user": options.no_auth_user,
        "auth_timeout": json_seconds(options.auth_timeout_ns or 0),
        "tls_map": tls is not None and tls.verify_and_map,
        "tls_timeout": json_seconds((tls or TlsOptions()).timeout_ns),
        "tls_pinned_certs": list(tls.pinned_certs) if tls is not None else [],
        "js_domain": options.js_domain,
        "ack_wait": options.ack_wait_ns,
        "max_ack_pending": options.max_ack_pending,
        **_ocsp_peer(tls),
        "tls_cert_not_after": "" if expiry is None else rfc3339(expiry),
    }
    return {name: value for name, value in result.items() if value}


def _traffic(totals: Mapping[str, int], *, routes: int, remotes: int, leafnodes: int) -> dict[str, Any]:
    result: dict[str, Any] = {
        "connections": totals["connections"],
        "total_connections": totals["total_connections"],
        "routes": routes,
        "remotes": remotes,
        "leafnodes": leafnodes,
    }
    for side in ("in", "out"):
        msgs, count = totals[f"{side}_msgs"], totals[f"{side}_bytes"]
        result |= {
            f"{side}_msgs": msgs,
            f"{side}_bytes": count,
            f"{side}_client_msgs": msgs - totals[f"routed_{side}_msgs"],
            f"{side}_client_bytes": count - totals[f"routed_{side}_bytes"],
        }
    return result | {
        "slow_consumers": totals["slow_consumers"],
        "stale_connections": totals["stale_connections"],
        "stalled_clients": totals["stalled"],
        "subscriptions": totals["subscriptions"],
    }


def _labels(config: ActiveConfig) -> dict[str, Any]:
    options = config.options
    result: dict[str, Any] = {}
    if options.server_tags:
        result["tags"] = list(options.server_tags)
    if options.server_metadata:
        result["metadata"] = dict(sorted(options.server_metadata.items()))
    result["feature_flags"] = render_feature_flags(options.feature_flags)
    operators = options.operators
    if operators.jwts:
        from services.shared.identity.jwt_validation import decode_unverified  # Lazy import.

        result["trusted_operators_jwt"] = list(operators.jwts)
        result["trusted_operators_claim"] = [decode_unverified(jwt) for jwt in operators.jwts]
    if config.system_account:
        result["system_account"] = config.system_account
    return result


def _error_stats(totals: Mapping[str, int]) -> dict[str, Any]:
    return {
        "slow_consumer_stats": by_kind(totals, "slow_consumers"),
        "stale_connection_stats": by_kind(totals, "stale_connections"),
        "disk_io_wait_stats": {"waiters": 0, "waits": 0, "wait_time": 0, "max_wait_time": 0},
    }


def by_kind(totals: Mapping[str, int], name: str) -> dict[str, int]:
    """Break a counter down by connection kind."""
    return {kind: totals[f"{name}_{kind}"] for kind in ("clients", "routes", "gateways", "leafs")}


def statsz(
    config: ActiveConfig,
    usage: ResourceUsage,
    *,
    totals: Mapping[str, int],
    active_accounts: int,
    routes: Sequence[Mapping[str, Any]] = (),
    other_servers: int = 0,
    gateways: Sequence[Mapping[str, Any]] = (),
    jetstream: Mapping[str, Any] = NO_JETSTREAM,
) -> dict[str, Any]:
    """Render STATSZ. `other_servers` counts the peers in all clusters."""
    sent = {"msgs": totals["out_msgs"], "bytes": totals["out_bytes"]}
    received = {"msgs": totals["in_msgs"], "bytes": totals["in_bytes"]}
    to_routes = {"msgs": totals["routed_out_msgs"], "bytes": totals["routed_out_bytes"]}
    from_routes = {"msgs": totals["routed_in_msgs"], "bytes": totals["routed_in_bytes"]}
    result: dict[str, Any] = {
        "start": rfc3339(config.started_ns),
        "mem": usage.memory_bytes,
        "cores": usage.cores,
        "cpu": json_number(usage.cpu_percent),
        "connections": totals["connections"],
        "total_connections": totals["total_connections"],
        "active_accounts": active_accounts,
        "subscriptions": totals["subscriptions"],
        "sent": sent,
        "sent_to_clients": {name: sent[name] - to_routes[name] for name in sent},
        "received": received,
        "received_from_clients": {name: received[name] - from_routes[name] for name in received},
        "slow_consumers": totals["slow_consumers"],
    }
    if totals["slow_consumers"]:
        result["slow_consumer_stats"] = by_kind(totals, "slow_consumers")
    if totals["stale_connections"]:
        result["stale_connections"] = totals["stale_connections"]
        result["stale_connection_stats"] = by_kind(totals, "stale_connections")
    if totals["stalled"]:
        result["stalled_clients"] = totals["stalled"]
    if routes:
        result["routes"] = list(routes)
    if gateways:
        result["gateways"] = list(gateways)
    result["active_servers"] = 1 + other_servers
    if jetstream:
        result["jetstream"] = _jetstream_summary(jetstream, server_name=config.identity.server_name)
    return result | {"gomaxprocs": usage.usable_cores}


def _jetstream_summary(jetstream: Mapping[str, Any], *, server_name: str) -> dict[str, Any]:
    """Trim JetStream statistics for STATSZ: omit `store_dir`, and list meta replicas only on the meta leader."""
    summary = {
        **jetstream,
        "config": {name: value for name, value in jetstream["config"].items() if name != "store_dir"},
    }
    meta = jetstream.get("meta")
    if meta and meta.get("leader") != server_name:
        summary["meta"] = {name: value for name, value in meta.items() if name != "replicas"} | {"name": META_GROUP}
    return summary
