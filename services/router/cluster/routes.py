"""The identity this server presents on routes."""

from __future__ import annotations

from natsfleet.router.config.advertise import split_host_port
from natsfleet.router.config.compiler import (
    client_urls,
    cluster_name,
    has_cluster_name,
    leafnode_urls,
    websocket_urls,
)
from natsfleet.shared.cluster.routes.local_server import LocalServer
from natsfleet.shared.config.options.cluster import ClusterOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.process.role_plan import CLUSTER_LISTENER, RolePlan
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION


def build_route_identity(
    options: Options, cluster: ClusterOptions, plan: RolePlan, *, gateway_url: str = ""
) -> LocalServer:
    """Build the server details for route INFO. `gateway_url` is this server's gateway address."""
    identity, ports = plan.identity, plan.ports
    host, port = cluster.host, ports.get(CLUSTER_LISTENER, cluster.port)
    if cluster.advertise:
        host, port = split_host_port(cluster.advertise, default_port=port)
    url_host = f"[{host}]" if ":" in host else host
    return LocalServer(
        server_id=identity.server_id,
        server_name=identity.server_name or identity.server_id,
        version=COMPATIBLE_RELEASE,
        go=f"{PRODUCT} {PRODUCT_VERSION}",
        host=host,
        port=port,
        ip=f"nats-route://{url_host}:{port}/" if cluster.advertise else "",
        headers=not options.no_header_support,
        max_payload_bytes=options.max_payload_bytes,
        cluster=cluster_name(options, identity),
        cluster_dynamic=not has_cluster_name(options),
        auth_required=bool(cluster.user),
        connect_urls=client_urls(options, ports),
        ws_connect_urls=websocket_urls(options, ports),
        leafnode_urls=leafnode_urls(options, ports)[:1],
        advertises=not cluster.no_advertise,
        gateway_url=gateway_url,
        compression=cluster.compression.mode,
        tls=cluster.tls is not None,
        permissions=cluster.permissions or Permissions(),
        has_jetstream=options.jetstream is not None,
        accepts_raft=options.jetstream is not None and not plan.is_separate,
    )
