"""A router as a member of a cluster: what it says of itself to other servers."""

from __future__ import annotations

from collections.abc import Mapping

from services.router.admission.advertising import split_host_port
from services.router.rules import (
    advertises_leafnodes,
    client_urls,
    cluster_name,
    has_cluster_name,
    leafnode_urls,
    websocket_urls,
)
from services.shared.config.options.cluster import ClusterOptions
from services.shared.config.options.node import Options
from services.shared.identity.permissions import Permissions
from services.shared.member.routes.introduction import Member
from services.shared.runtime.role_plan import CLUSTER_LISTENER, Identity
from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION


def member(
    options: Options, cluster: ClusterOptions, *, identity: Identity, ports: Mapping[str, int], gateway_url: str = ""
) -> Member:
    """What this server says of itself to other servers; `gateway_url` is where other clusters reach it."""
    host, port = cluster.host, ports.get(CLUSTER_LISTENER, cluster.port)
    if cluster.advertise:
        host, port = split_host_port(cluster.advertise, default_port=port)
    shown = f"[{host}]" if ":" in host else host
    return Member(
        server_id=identity.server_id,
        server_name=identity.server_name or identity.server_id,
        version=COMPATIBLE_RELEASE,
        go=f"{PRODUCT} {PRODUCT_VERSION}",
        host=host,
        port=port,
        ip=f"nats-route://{shown}:{port}/" if cluster.advertise else "",
        headers=not options.no_header_support,
        max_payload_bytes=options.max_payload_bytes,
        cluster=cluster_name(options, identity),
        cluster_dynamic=not has_cluster_name(options),
        auth_required=bool(cluster.user),
        connect_urls=client_urls(options, ports),
        ws_connect_urls=websocket_urls(options, ports),
        leafnode_urls=leafnode_urls(options, ports)[:1] if advertises_leafnodes(options) else (),
        advertises=not cluster.no_advertise,
        gateway_url=gateway_url,
        compression=cluster.compression.mode,
        tls=cluster.tls is not None,
        permissions=cluster.permissions or Permissions(),
        keeps_streams=options.jetstream is not None,
    )
