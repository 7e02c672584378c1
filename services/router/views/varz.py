"""The router at a glance (reference: operations 6.2, security 8.3 for statsz). Pure."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from types import MappingProxyType
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct

from services.router.admission.directory import AUTH_TIMEOUT_NS, TLS_GRACE_NS
from services.shared.config.leaf_urls import parse_leaf_url
from services.shared.config.options.gateway import RemoteGatewayOptions
from services.shared.config.options.leafnodes import LeafnodesOptions, RemoteOptions
from services.shared.config.options.node import Options
from services.shared.config.options.websocket import WebsocketOptions
from services.shared.config.route_urls import parse_gateway_url, parse_route_url
from services.shared.member.accounts import GLOBAL_ACCOUNT
from services.shared.member.cluster_face import shown_cluster
from services.shared.member.server_info import FEATURE_FLAGS
from services.shared.runtime.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    NATS_LISTENER,
    WEBSOCKET_LISTENER,
    Identity,
)
from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from services.shared.wire.json_text import figure
from services.shared.wire.times import SECOND_NS, rfc3339, seconds_number, uptime_text

if TYPE_CHECKING:
    from services.shared.member.gateways.remote_clusters import RemoteClusters

_TLS_TIMEOUT_NS: Final = 2 * SECOND_NS


class Standing(Struct, frozen=True, kw_only=True):
    """What holds for a server until its next reload. `ports` are the real ones, `started_ns` and `loaded_ns` wall time.

    `certificate_ends` has the end of the certificate of each listener with TLS, as wall time.
    """

    identity: Identity
    options: Options
    ports: Mapping[str, int]
    git_commit: str
    system_account: str
    auth_required: bool
    started_ns: int
    loaded_ns: int
    certificate_ends: Mapping[str, int]


class Advertised(Struct, frozen=True, kw_only=True):
    """What clients are told now of the cluster: its name, and where its servers are."""

    cluster: str = ""
    urls: tuple[str, ...] = ()
    ws_urls: tuple[str, ...] = ()


NOTHING_ADVERTISED: Final = Advertised()


class Machine(Struct, frozen=True, kw_only=True):
    """What a server takes of its machine."""

    memory_bytes: int
    cpu_percent: float
    cores: int
    usable_cores: int


META_GROUP: Final = "_meta_"
"""What the group of all nodes with streams is called."""
NO_STREAMS: Final[Mapping[str, Any]] = MappingProxyType({})


def varz(
    standing: Standing, machine: Machine, *, now_ns: int, totals: Mapping[str, int],
    http_requests: Mapping[str, int], routes: int = 0, remotes: int = 0, leafs: int = 0,
    clusters: RemoteClusters | None = None, advertised: Advertised = NOTHING_ADVERTISED,
    streams: Mapping[str, Any] = NO_STREAMS,
) -> dict[str, Any]:  # fmt: skip
    """All of it. `totals` are the engine's; `http_requests` counts requests to monitoring by path."""
    options = standing.options
    shown = _identity(standing)
    if advertised.urls:
        shown["connect_urls"] = list(advertised.urls)
    if advertised.ws_urls:
        shown["ws_connect_urls"] = list(advertised.ws_urls)
    shown |= _limits(options)
    shown |= _parts(standing, clusters) | {"jetstream": dict(streams)}
    if advertised.cluster and shown["cluster"]:
        shown["cluster"] = {"name": advertised.cluster} | {k: v for k, v in shown["cluster"].items() if k != "name"}
    shown |= {
        "tls_timeout": seconds_number(options.tls.timeout_ns if options.tls else _TLS_TIMEOUT_NS),
        "write_deadline": options.write_deadline_ns,
    }
    if options.write_timeout in ("close", "retry"):
        shown["write_timeout"] = options.write_timeout
    shown |= {
        "start": rfc3339(standing.started_ns),
        "now": rfc3339(now_ns),
        "uptime": uptime_text(now_ns - standing.started_ns),
        "mem": machine.memory_bytes,
        "cores": machine.cores,
        "gomaxprocs": machine.usable_cores,
        "cpu": figure(machine.cpu_percent),
    }
    shown |= _traffic(totals, routes=routes, remotes=remotes, leafs=leafs)
    shown |= {
        "http_req_stats": dict(sorted(http_requests.items())),
        "config_load_time": rfc3339(standing.loaded_ns),
        "config_digest": options.config_digest,
    }
    shown |= _labels(standing)
    shown |= _troubles(totals)
    if NATS_LISTENER in standing.certificate_ends:
        shown["tls_cert_not_after"] = rfc3339(standing.certificate_ends[NATS_LISTENER])
    if options.proxies is not None:
        trusted = [{"key": key} for key in options.proxies.trusted]
        shown["proxies"] = {"trusted": trusted} if trusted else {}
    return shown


def _identity(standing: Standing) -> dict[str, Any]:
    options, identity = standing.options, standing.identity
    shown: dict[str, Any] = {
        "server_id": identity.server_id,
        "server_name": identity.server_name or identity.server_id,
        "version": COMPATIBLE_RELEASE,
        "proto": 1,
    }
    if standing.git_commit:
        shown["git_commit"] = standing.git_commit
    shown["go"] = f"{PRODUCT} {PRODUCT_VERSION}"
    shown["host"] = options.host
    shown["port"] = standing.ports.get(NATS_LISTENER, options.port)
    if standing.auth_required:
        shown["auth_required"] = True
    if options.tls is not None and not options.allow_non_tls:
        shown["tls_required"] = True
    if options.tls is not None and (options.tls.verify or options.tls.verify_and_map):
        shown["tls_verify"] = True
    return shown


def _limits(options: Options) -> dict[str, Any]:
    shown: dict[str, Any] = {"max_connections": options.max_connections}
    if options.max_subscriptions:
        shown["max_subscriptions"] = options.max_subscriptions
    tls_wait_ns = options.tls.timeout_ns + TLS_GRACE_NS if options.tls else AUTH_TIMEOUT_NS
    return shown | {
        "ping_interval": options.ping_interval_ns,
        "ping_max": options.ping_max,
        "http_host": options.http_host or options.host,
        "http_port": options.http_port,
        "http_base_path": options.http_base_path,
        "https_port": options.https_port,
        "auth_timeout": seconds_number(options.authorization.timeout_ns or tls_wait_ns),
        "max_control_line": options.max_control_line_bytes,
        "max_payload": options.max_payload_bytes,
        "max_pending": options.max_pending_bytes,
    }


def _parts(standing: Standing, clusters: RemoteClusters | None) -> dict[str, Any]:
    websocket = standing.options.websocket
    shown = {} if websocket is None or not websocket.port else _websocket(websocket, standing)
    leaf = {} if standing.options.leafnodes is None else _leaf(standing.options.leafnodes, standing)
    return {
        "cluster": _cluster(standing),
        "gateway": _gateway(standing, clusters),
        "leaf": leaf,
        "mqtt": {},
        "websocket": shown,
    }


def _leaf(options: LeafnodesOptions, standing: Standing) -> dict[str, Any]:
    shown: dict[str, Any] = {}
    if options.port:
        # Only nodes with leaf nodes need it.
        from services.router.leafs.leaf_rules import connect_within_ns

        tls, end = options.tls, standing.certificate_ends.get(LEAF_LISTENER)
        shown = {
            "host": options.host,
            "port": standing.ports.get(LEAF_LISTENER, options.port),
            "auth_timeout": seconds_number(connect_within_ns(options)),
            "tls_timeout": seconds_number(tls.timeout_ns if tls else _TLS_TIMEOUT_NS),
            "tls_required": tls is not None,
            "tls_verify": tls is not None and (tls.verify or tls.verify_and_map),
            "tls_cert_not_after": "" if end is None else rfc3339(end),
        }
        shown = {name: value for name, value in shown.items() if value}
    if options.remotes:
        shown["remotes"] = [_remote_hub(remote) for remote in options.remotes]
    return shown


def _remote_hub(options: RemoteOptions) -> dict[str, Any]:
    denied = {"exports": list(options.deny_exports), "imports": list(options.deny_imports)}
    shown: dict[str, Any] = {
        "local_account": options.account or GLOBAL_ACCOUNT,
        **({} if options.tls is None else {"tls_timeout": seconds_number(options.tls.timeout_ns)}),
        "urls": [parse_leaf_url(text).address for text in options.urls],
    }
    denied = {name: subjects for name, subjects in denied.items() if subjects}
    return shown | ({"deny": denied} if denied else {})


def _cluster(standing: Standing) -> dict[str, Any]:
    cluster = shown_cluster(standing.options)
    if cluster is None:
        gateway = standing.options.gateway
        return {"name": gateway.name} if gateway is not None and gateway.name else {}
    end = standing.certificate_ends.get(CLUSTER_LISTENER)
    shown = {
        "name": cluster.name,
        "addr": cluster.host,
        "cluster_port": standing.ports.get(CLUSTER_LISTENER, cluster.port),
        "auth_timeout": seconds_number(cluster.auth_timeout_ns or AUTH_TIMEOUT_NS),
        "urls": [parse_route_url(text).address for text in cluster.routes],
        "tls_timeout": seconds_number(cluster.tls.timeout_ns if cluster.tls else _TLS_TIMEOUT_NS),
        "tls_required": cluster.tls is not None,
        "tls_verify": cluster.tls is not None,
        "pool_size": cluster.pool_size,
        "write_deadline": cluster.write_deadline_ns,
        "write_timeout": "" if cluster.write_timeout == "default" else cluster.write_timeout,
        "tls_cert_not_after": "" if end is None else rfc3339(end),
    }
    return {name: value for name, value in shown.items() if value}


def gateway_listener(standing: Standing) -> dict[str, Any]:
    """Where other clusters are listened for."""
    gateway = standing.options.gateway
    if gateway is None:
        return {}
    return {"host": gateway.host, "port": standing.ports.get(GATEWAY_LISTENER, gateway.port)}


def _gateway(standing: Standing, clusters: RemoteClusters | None) -> dict[str, Any]:
    gateway = standing.options.gateway
    if gateway is None or clusters is None:
        return {}
    end = standing.certificate_ends.get(GATEWAY_LISTENER)
    shown = {
        "name": gateway.name,
        **gateway_listener(standing),
        "auth_timeout": seconds_number(gateway.auth_timeout_ns or AUTH_TIMEOUT_NS),
        "tls_timeout": seconds_number(gateway.tls.timeout_ns if gateway.tls else _TLS_TIMEOUT_NS),
        "tls_required": gateway.tls is not None,
        "tls_verify": gateway.tls is not None,
        "advertise": gateway.advertise,
        "connect_retries": gateway.connect_retries,
        "gateways": [_remote_cluster(remote, clusters) for remote in gateway.gateways],
        "reject_unknown": gateway.reject_unknown,
        "tls_cert_not_after": "" if end is None else rfc3339(end),
    }
    return {name: value for name, value in shown.items() if value}


def _remote_cluster(remote: RemoteGatewayOptions, clusters: RemoteClusters) -> dict[str, Any]:
    """A configured cluster, with all that was learned of where it is; our own may be among them."""
    urls = clusters.addresses(remote.name) or tuple(parse_gateway_url(text).address for text in remote.urls)
    return {"name": remote.name, "urls": list(urls)}


def _websocket(options: WebsocketOptions, standing: Standing) -> dict[str, Any]:
    end = standing.certificate_ends.get(WEBSOCKET_LISTENER)
    tls = options.tls
    shown = {
        "host": options.host,
        "port": standing.ports.get(WEBSOCKET_LISTENER, options.port),
        "advertise": options.advertise,
        "no_auth_user": options.no_auth_user,
        "jwt_cookie": options.jwt_cookie,
        "handshake_timeout": options.handshake_timeout_ns,
        "auth_timeout": seconds_number(options.auth_timeout_ns or 0),
        "no_tls": options.no_tls,
        "tls_map": tls is not None and tls.verify_and_map,
        "tls_pinned_certs": list(tls.pinned_certs) if tls is not None else [],
        "same_origin": options.same_origin,
        "allowed_origins": list(options.allowed_origins),
        "compression": options.compression,
        "tls_cert_not_after": "" if end is None else rfc3339(end),
    }
    return {name: value for name, value in shown.items() if value}


def _traffic(totals: Mapping[str, int], *, routes: int, remotes: int, leafs: int) -> dict[str, Any]:
    shown: dict[str, Any] = {
        "connections": totals["connections"],
        "total_connections": totals["total_connections"],
        "routes": routes,
        "remotes": remotes,
        "leafnodes": leafs,
    }
    for side in ("in", "out"):
        msgs, count = totals[f"{side}_msgs"], totals[f"{side}_bytes"]
        shown |= {
            f"{side}_msgs": msgs,
            f"{side}_bytes": count,
            f"{side}_client_msgs": msgs - totals[f"routed_{side}_msgs"],
            f"{side}_client_bytes": count - totals[f"routed_{side}_bytes"],
        }
    return shown | {
        "slow_consumers": totals["slow_consumers"],
        "stale_connections": totals["stale_connections"],
        "stalled_clients": totals["stalled"],
        "subscriptions": totals["subscriptions"],
    }


def _labels(standing: Standing) -> dict[str, Any]:
    options = standing.options
    shown: dict[str, Any] = {}
    if options.server_tags:
        shown["tags"] = list(options.server_tags)
    if options.server_metadata:
        shown["metadata"] = dict(sorted(options.server_metadata.items()))
    shown["feature_flags"] = dict(FEATURE_FLAGS)
    operators = options.operators
    if operators.jwts:
        from services.shared.identity.claims import shown_claims  # Only nodes with trusted operators pay for it.

        shown["trusted_operators_jwt"] = list(operators.jwts)
        shown["trusted_operators_claim"] = [shown_claims(jwt) for jwt in operators.jwts]
    if standing.system_account:
        shown["system_account"] = standing.system_account
    return shown


def _troubles(totals: Mapping[str, int]) -> dict[str, Any]:
    return {
        "slow_consumer_stats": by_kind(totals, "slow_consumers"),
        "stale_connection_stats": by_kind(totals, "stale_connections"),
        "disk_io_wait_stats": {"waiters": 0, "waits": 0, "wait_time": 0, "max_wait_time": 0},
    }


def by_kind(totals: Mapping[str, int], name: str) -> dict[str, int]:
    """A counter by kinds of connections."""
    return {kind: totals[f"{name}_{kind}"] for kind in ("clients", "routes", "gateways", "leafs")}


def statsz(
    standing: Standing, machine: Machine, *, totals: Mapping[str, int], active_accounts: int,
    routes: Sequence[Mapping[str, Any]] = (), others: int = 0, gateways: Sequence[Mapping[str, Any]] = (),
    streams: Mapping[str, Any] = NO_STREAMS,
) -> dict[str, Any]:  # fmt: skip
    """The short form that servers tell each other; there are `others` in all clusters together."""
    sent = {"msgs": totals["out_msgs"], "bytes": totals["out_bytes"]}
    received = {"msgs": totals["in_msgs"], "bytes": totals["in_bytes"]}
    to_routes = {"msgs": totals["routed_out_msgs"], "bytes": totals["routed_out_bytes"]}
    from_routes = {"msgs": totals["routed_in_msgs"], "bytes": totals["routed_in_bytes"]}
    shown: dict[str, Any] = {
        "start": rfc3339(standing.started_ns),
        "mem": machine.memory_bytes,
        "cores": machine.cores,
        "cpu": figure(machine.cpu_percent),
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
        shown["slow_consumer_stats"] = by_kind(totals, "slow_consumers")
    if totals["stale_connections"]:
        shown["stale_connections"] = totals["stale_connections"]
        shown["stale_connection_stats"] = by_kind(totals, "stale_connections")
    if totals["stalled"]:
        shown["stalled_clients"] = totals["stalled"]
    if routes:
        shown["routes"] = list(routes)
    if gateways:
        shown["gateways"] = list(gateways)
    shown["active_servers"] = 1 + others
    if streams:
        shown["jetstream"] = _streams_in_short(streams, own_name=standing.identity.server_name)
    return shown | {"gomaxprocs": machine.usable_cores}


def _streams_in_short(streams: Mapping[str, Any], *, own_name: str) -> dict[str, Any]:
    """The figures of streams as servers tell each other: who leads all nodes tells of the others, and nobody of its disk."""
    short = {**streams, "config": {name: value for name, value in streams["config"].items() if name != "store_dir"}}
    meta = streams.get("meta")
    if meta and meta.get("leader") != own_name:
        short["meta"] = {name: value for name, value in meta.items() if name != "replicas"} | {"name": META_GROUP}
    return short
