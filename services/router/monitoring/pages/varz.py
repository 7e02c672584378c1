"""Build the VARZ and STATSZ responses."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Final

from msgspec import Struct
from msgspec.structs import asdict, astuple, replace

from natsfleet.router.auth.directory import default_auth_timeout_ns
from natsfleet.router.monitoring.pages.accstatz import Volume
from natsfleet.router.monitoring.pages.connz import ProxyInfo
from natsfleet.router.monitoring.pages.gatewayz import GatewayStat
from natsfleet.router.monitoring.pages.listeners import (
    ActiveConfig,
    ClusterBlock,
    GatewayBlock,
    LeafBlock,
    MqttBlock,
    WebsocketBlock,
    certificate_expiry,
    checks_ocsp,
    cluster_block,
    gateway_block,
    leaf_block,
    mqtt_block,
    tls_timeout,
    verifies_clients,
    websocket_block,
)
from natsfleet.router.monitoring.pages.routez import RouteStat
from natsfleet.shared.engine.views import CountsByKind, Totals
from natsfleet.shared.identity.jwt_validation import decode_unverified
from natsfleet.shared.process.role_plan import (
    NATS_LISTENER,
)
from natsfleet.shared.system.jetstream_status import DiskWaitStats, JetStreamSummary
from natsfleet.shared.system.requests import RequestOptions
from natsfleet.shared.system.server_info import render_feature_flags
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from natsfleet.shared.wire.json_text import json_number
from natsfleet.shared.wire.times import format_uptime, json_seconds, rfc3339

if TYPE_CHECKING:
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters


class VarzOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "VarzEventOptions"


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
NO_JETSTREAM: Final = JetStreamSummary()


class KindCounts(Struct, frozen=True, kw_only=True, omit_defaults=True):
    clients: int
    routes: int
    gateways: int
    leafs: int


class Proxies(Struct, frozen=True, kw_only=True, omit_defaults=True):
    trusted: list[ProxyInfo] = []


class Varz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    server_id: str
    server_name: str
    version: str
    proto: int
    git_commit: str = ""
    go: str
    host: str
    port: int
    auth_required: bool = False
    tls_required: bool = False
    tls_verify: bool = False
    tls_ocsp_peer_verify: bool = False
    connect_urls: list[str] = []
    ws_connect_urls: list[str] = []
    max_connections: int
    max_subscriptions: int = 0
    ping_interval: int
    ping_max: int
    http_host: str
    http_port: int
    http_base_path: str
    https_port: int
    auth_timeout: float
    max_control_line: int
    max_connect_line: int = 0
    max_payload: int
    max_pending: int
    cluster: ClusterBlock
    gateway: GatewayBlock
    leaf: LeafBlock
    mqtt: MqttBlock
    websocket: WebsocketBlock
    jetstream: JetStreamSummary
    tls_timeout: float
    write_deadline: int
    write_timeout: str = ""
    start: str
    now: str
    uptime: str
    mem: int
    cores: int
    gomaxprocs: int
    cpu: float
    connections: int
    total_connections: int
    routes: int
    remotes: int
    leafnodes: int
    in_msgs: int
    in_bytes: int
    in_client_msgs: int
    in_client_bytes: int
    out_msgs: int
    out_bytes: int
    out_client_msgs: int
    out_client_bytes: int
    slow_consumers: int
    stale_connections: int
    stalled_clients: int
    subscriptions: int
    http_req_stats: dict[str, int]
    config_load_time: str
    config_digest: str
    tags: list[str] = []
    metadata: dict[str, str] = {}
    feature_flags: dict[str, bool]
    trusted_operators_jwt: list[str] = []
    trusted_operators_claim: list[object] = []
    system_account: str = ""
    slow_consumer_stats: KindCounts
    stale_connection_stats: KindCounts
    disk_io_wait_stats: DiskWaitStats
    ocsp_peer_cache: Mapping[str, object] | None = None
    tls_cert_not_after: str = ""
    proxies: Proxies | None = None


class Statsz(Struct, frozen=True, kw_only=True, omit_defaults=True):
    start: str
    mem: int
    cores: int
    cpu: float
    connections: int
    total_connections: int
    active_accounts: int
    subscriptions: int
    sent: Volume
    sent_to_clients: Volume
    received: Volume
    received_from_clients: Volume
    slow_consumers: int
    slow_consumer_stats: KindCounts | None = None
    stale_connections: int = 0
    stale_connection_stats: KindCounts | None = None
    stalled_clients: int = 0
    routes: list[RouteStat] = []
    gateways: list[GatewayStat] = []
    active_servers: int
    jetstream: JetStreamSummary | None = None
    gomaxprocs: int


def varz(
    config: ActiveConfig,
    usage: ResourceUsage,
    *,
    now_ns: int,
    totals: Totals,
    http_requests: Mapping[str, int],
    routes: int = 0,
    remotes: int = 0,
    leafnodes: int = 0,
    clusters: RemoteClusters | None = None,
    advertised: Advertised = NOTHING_ADVERTISED,
    jetstream: JetStreamSummary = NO_JETSTREAM,
    ocsp_cache: Mapping[str, object] | None = None,
) -> Varz:
    """Render VARZ. `totals` are the engine's counters; `http_requests` counts monitoring requests by path."""
    options, identity, traffic, routed = config.options, config.identity, totals.traffic, totals.routed
    return Varz(
        server_id=identity.server_id,
        server_name=identity.server_name or identity.server_id,
        version=COMPATIBLE_RELEASE,
        proto=1,
        git_commit=config.git_commit,
        go=f"{PRODUCT} {PRODUCT_VERSION}",
        host=options.host,
        port=config.ports.get(NATS_LISTENER, options.port),
        auth_required=config.auth_required,
        tls_required=options.tls is not None and not options.allow_non_tls,
        tls_verify=verifies_clients(options.tls),
        tls_ocsp_peer_verify=checks_ocsp(options.tls),
        connect_urls=list(advertised.urls),
        ws_connect_urls=list(advertised.ws_urls),
        max_connections=options.max_connections,
        max_subscriptions=options.max_subscriptions,
        ping_interval=options.ping_interval_ns,
        ping_max=options.ping_max,
        http_host=options.http_host or options.host,
        http_port=options.http_port,
        http_base_path=options.http_base_path,
        https_port=options.https_port,
        auth_timeout=json_seconds(options.authorization.timeout_ns or default_auth_timeout_ns(options.tls)),
        max_control_line=options.max_control_line_bytes,
        max_connect_line=options.max_connect_line_bytes,
        max_payload=options.max_payload_bytes,
        max_pending=options.max_pending_bytes,
        cluster=cluster_block(config, advertised_name=advertised.cluster),
        gateway=gateway_block(config, clusters),
        leaf=leaf_block(config),
        mqtt=mqtt_block(config),
        websocket=websocket_block(config),
        jetstream=replace(jetstream, disk_waits=None),
        disk_io_wait_stats=jetstream.disk_waits or DiskWaitStats(),
        tls_timeout=tls_timeout(options.tls),
        write_deadline=options.write_deadline_ns,
        write_timeout=options.write_timeout if options.write_timeout in ("close", "retry") else "",
        start=rfc3339(config.started_ns),
        now=rfc3339(now_ns),
        uptime=format_uptime(now_ns - config.started_ns),
        mem=usage.memory_bytes,
        cores=usage.cores,
        gomaxprocs=usage.usable_cores,
        cpu=json_number(usage.cpu_percent),
        connections=totals.conns,
        total_connections=totals.total_conns,
        routes=routes,
        remotes=remotes,
        leafnodes=leafnodes,
        **asdict(traffic),
        in_client_msgs=traffic.in_msgs - routed.in_msgs,
        in_client_bytes=traffic.in_bytes - routed.in_bytes,
        out_client_msgs=traffic.out_msgs - routed.out_msgs,
        out_client_bytes=traffic.out_bytes - routed.out_bytes,
        slow_consumers=totals.slow_consumers,
        stale_connections=sum(astuple(totals.stale_connections)),
        stalled_clients=totals.stalled,
        subscriptions=totals.subs,
        http_req_stats=dict(sorted(http_requests.items())),
        config_load_time=rfc3339(config.loaded_ns),
        config_digest=options.config_digest,
        tags=list(options.server_tags),
        metadata=dict(sorted(options.server_metadata.items())),
        feature_flags=render_feature_flags(options.feature_flags),
        trusted_operators_jwt=list(options.operators.jwts),
        trusted_operators_claim=[decode_unverified(jwt) for jwt in options.operators.jwts],
        system_account=config.system_account,
        slow_consumer_stats=by_kind(totals.newly_slow),
        stale_connection_stats=by_kind(totals.stale_connections),
        ocsp_peer_cache=ocsp_cache or None,
        tls_cert_not_after=certificate_expiry(config, NATS_LISTENER),
        proxies=Proxies(trusted=[ProxyInfo(key=key) for key in options.proxies.trusted]) if options.proxies else None,
    )


def by_kind(counts: CountsByKind) -> KindCounts:
    """Break a counter down by connection kind."""
    return KindCounts(clients=counts.clients, routes=counts.routes, gateways=counts.gateways, leafs=counts.leafnodes)


def statsz(
    config: ActiveConfig,
    usage: ResourceUsage,
    *,
    totals: Totals,
    active_accounts: int,
    routes: Sequence[RouteStat] = (),
    other_servers: int = 0,
    gateways: Sequence[GatewayStat] = (),
    jetstream: JetStreamSummary = NO_JETSTREAM,
) -> Statsz:
    """Render STATSZ. `other_servers` counts the peers in all clusters."""
    traffic, routed, stale = totals.traffic, totals.routed, sum(astuple(totals.stale_connections))
    return Statsz(
        start=rfc3339(config.started_ns),
        mem=usage.memory_bytes,
        cores=usage.cores,
        cpu=json_number(usage.cpu_percent),
        connections=totals.conns,
        total_connections=totals.total_conns,
        active_accounts=active_accounts,
        subscriptions=totals.subs,
        sent=Volume(traffic.out_msgs, traffic.out_bytes),
        sent_to_clients=Volume(traffic.out_msgs - routed.out_msgs, traffic.out_bytes - routed.out_bytes),
        received=Volume(traffic.in_msgs, traffic.in_bytes),
        received_from_clients=Volume(traffic.in_msgs - routed.in_msgs, traffic.in_bytes - routed.in_bytes),
        slow_consumers=totals.slow_consumers,
        slow_consumer_stats=by_kind(totals.newly_slow) if totals.slow_consumers else None,
        stale_connections=stale,
        stale_connection_stats=by_kind(totals.stale_connections) if stale else None,
        stalled_clients=totals.stalled,
        routes=list(routes),
        gateways=list(gateways),
        active_servers=1 + other_servers,
        jetstream=_jetstream_summary(jetstream, server_name=config.identity.server_name) if jetstream.config else None,
        gomaxprocs=usage.usable_cores,
    )


def _jetstream_summary(jetstream: JetStreamSummary, *, server_name: str) -> JetStreamSummary:
    """Trim JetStream statistics for STATSZ: omit `store_dir`, and list meta replicas only on the meta leader."""
    config, meta = jetstream.config, jetstream.meta
    if meta is not None and meta.leader != server_name:
        meta = replace(meta, name=META_GROUP, replicas=None)
    return replace(jetstream, config=config and replace(config, store_dir=""), meta=meta, disk_waits=None)
