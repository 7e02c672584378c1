"""The blocks of VARZ that describe the listeners for routes, gateways, leafnodes, MQTT and WebSocket."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from msgspec import Struct

from natsfleet.router.auth.directory import AUTH_TIMEOUT_NS
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.cluster.advertised import configured_cluster
from natsfleet.shared.config.options.cluster import RemoteGatewayOptions
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.tls import TlsOptions
from natsfleet.shared.config.urls import parse_gateway_url, parse_leaf_url, parse_route_url
from natsfleet.shared.process.role_plan import (
    CLUSTER_LISTENER,
    GATEWAY_LISTENER,
    LEAF_LISTENER,
    MQTT_LISTENER,
    WEBSOCKET_LISTENER,
    Identity,
)
from natsfleet.shared.wire.times import SECOND_NS, json_seconds, rfc3339

if TYPE_CHECKING:
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
TLS_TIMEOUT_NS: Final = 2 * SECOND_NS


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


class ClusterBlock(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: str = ""
    addr: str = ""
    cluster_port: int = 0
    auth_timeout: float = 0
    urls: list[str] = []
    tls_timeout: float = 0
    tls_required: bool = False
    tls_verify: bool = False
    pool_size: int = 0
    write_deadline: int = 0
    write_timeout: str = ""
    tls_cert_not_after: str = ""


class RemoteGateway(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: str
    urls: list[str]


class GatewayBlock(Struct, frozen=True, kw_only=True, omit_defaults=True):
    name: str = ""
    host: str = ""
    port: int = 0
    auth_timeout: float = 0
    tls_timeout: float = 0
    tls_required: bool = False
    tls_verify: bool = False
    advertise: str = ""
    connect_retries: int = 0
    gateways: list[RemoteGateway] = []
    reject_unknown: bool = False
    tls_cert_not_after: str = ""


class DeniedSubjects(Struct, frozen=True, kw_only=True, omit_defaults=True):
    exports: list[str] = []
    imports: list[str] = []


class RemoteHub(Struct, frozen=True, kw_only=True, omit_defaults=True):
    local_account: str
    tls_timeout: float | None = None
    urls: list[str]
    tls_ocsp_peer_verify: bool = False
    deny: DeniedSubjects | None = None


class LeafBlock(Struct, frozen=True, kw_only=True, omit_defaults=True):
    host: str = ""
    port: int = 0
    auth_timeout: float = 0
    tls_timeout: float = 0
    tls_required: bool = False
    tls_verify: bool = False
    tls_ocsp_peer_verify: bool = False
    tls_cert_not_after: str = ""
    remotes: list[RemoteHub] = []


class MqttBlock(Struct, frozen=True, kw_only=True, omit_defaults=True):
    host: str = ""
    port: int = 0
    no_auth_user: str = ""
    auth_timeout: float = 0
    tls_map: bool = False
    tls_timeout: float = 0
    tls_pinned_certs: list[str] = []
    js_domain: str = ""
    ack_wait: int = 0
    max_ack_pending: int = 0
    tls_ocsp_peer_verify: bool = False
    tls_cert_not_after: str = ""


class WebsocketBlock(Struct, frozen=True, kw_only=True, omit_defaults=True):
    host: str = ""
    port: int = 0
    advertise: str = ""
    no_auth_user: str = ""
    jwt_cookie: str = ""
    handshake_timeout: int = 0
    auth_timeout: float = 0
    no_tls: bool = False
    tls_map: bool = False
    tls_pinned_certs: list[str] = []
    same_origin: bool = False
    allowed_origins: list[str] = []
    compression: bool = False
    tls_ocsp_peer_verify: bool = False
    tls_cert_not_after: str = ""


def certificate_expiry(config: ActiveConfig, listener: str) -> str:
    expiry = config.certificate_expiries.get(listener)
    return "" if expiry is None else rfc3339(expiry)


def tls_timeout(tls: TlsOptions | None) -> float:
    return json_seconds(tls.timeout_ns if tls else TLS_TIMEOUT_NS)


def verifies_clients(tls: TlsOptions | None) -> bool:
    return tls is not None and (tls.verify or tls.verify_and_map)


def checks_ocsp(tls: TlsOptions | None) -> bool:
    return tls is not None and tls.ocsp_peer is not None


def cluster_block(config: ActiveConfig, *, advertised_name: str) -> ClusterBlock:
    cluster, gateway = configured_cluster(config.options), config.options.gateway
    if cluster is None:
        return ClusterBlock(name=advertised_name or gateway.name) if gateway and gateway.name else ClusterBlock()
    return ClusterBlock(
        name=advertised_name or cluster.name,
        addr=cluster.host,
        cluster_port=config.ports.get(CLUSTER_LISTENER, cluster.port),
        auth_timeout=json_seconds(cluster.auth_timeout_ns or AUTH_TIMEOUT_NS),
        urls=[parse_route_url(text).address for text in cluster.routes],
        tls_timeout=tls_timeout(cluster.tls),
        tls_required=cluster.tls is not None,
        tls_verify=cluster.tls is not None,
        pool_size=cluster.pool_size,
        write_deadline=cluster.write_deadline_ns,
        write_timeout="" if cluster.write_timeout == "default" else cluster.write_timeout,
        tls_cert_not_after=certificate_expiry(config, CLUSTER_LISTENER),
    )


def gateway_block(config: ActiveConfig, clusters: RemoteClusters | None) -> GatewayBlock:
    gateway = config.options.gateway
    if gateway is None or clusters is None:
        return GatewayBlock()
    return GatewayBlock(
        name=gateway.name,
        host=gateway.host,
        port=config.ports.get(GATEWAY_LISTENER, gateway.port),
        auth_timeout=json_seconds(gateway.auth_timeout_ns or AUTH_TIMEOUT_NS),
        tls_timeout=tls_timeout(gateway.tls),
        tls_required=gateway.tls is not None,
        tls_verify=gateway.tls is not None,
        advertise=gateway.advertise,
        connect_retries=gateway.connect_retries,
        gateways=[_remote_gateway(remote, clusters) for remote in gateway.gateways],
        reject_unknown=gateway.reject_unknown,
        tls_cert_not_after=certificate_expiry(config, GATEWAY_LISTENER),
    )


def _remote_gateway(remote: RemoteGatewayOptions, clusters: RemoteClusters) -> RemoteGateway:
    """Render a configured gateway, including discovered URLs. It may be the local cluster."""
    urls = clusters.addresses(remote.name) or tuple(parse_gateway_url(text).address for text in remote.urls)
    return RemoteGateway(name=remote.name, urls=list(urls))


def leaf_block(config: ActiveConfig) -> LeafBlock:
    options = config.options.leafnodes
    remotes = [_remote_hub(remote) for remote in options.remotes] if options else []
    if options is None or not options.port:
        return LeafBlock(remotes=remotes)
    # Lazy import: only needed with leafnodes.
    from natsfleet.router.leafnodes.policy import leaf_auth_timeout_ns

    return LeafBlock(
        host=options.host,
        port=config.ports.get(LEAF_LISTENER, options.port),
        auth_timeout=json_seconds(leaf_auth_timeout_ns(options)),
        tls_timeout=tls_timeout(options.tls),
        tls_required=options.tls is not None,
        tls_verify=verifies_clients(options.tls),
        tls_ocsp_peer_verify=checks_ocsp(options.tls),
        tls_cert_not_after=certificate_expiry(config, LEAF_LISTENER),
        remotes=remotes,
    )


def _remote_hub(options: RemoteOptions) -> RemoteHub:
    denied = DeniedSubjects(exports=list(options.deny_exports), imports=list(options.deny_imports))
    return RemoteHub(
        local_account=options.account or GLOBAL_ACCOUNT,
        tls_timeout=None if options.tls is None else tls_timeout(options.tls),
        urls=[parse_leaf_url(text).address for text in options.urls],
        tls_ocsp_peer_verify=checks_ocsp(options.tls),
        deny=denied if denied.exports or denied.imports else None,
    )


def mqtt_block(config: ActiveConfig) -> MqttBlock:
    if (options := config.options.mqtt) is None or not options.port:
        return MqttBlock()
    tls = options.tls or TlsOptions()
    return MqttBlock(
        host=options.host,
        port=config.ports.get(MQTT_LISTENER, options.port),
        no_auth_user=options.no_auth_user,
        auth_timeout=json_seconds(options.auth_timeout_ns or 0),
        tls_map=tls.verify_and_map,
        tls_timeout=tls_timeout(tls),
        tls_pinned_certs=list(tls.pinned_certs),
        js_domain=options.js_domain,
        ack_wait=options.ack_wait_ns,
        max_ack_pending=options.max_ack_pending,
        tls_ocsp_peer_verify=checks_ocsp(tls),
        tls_cert_not_after=certificate_expiry(config, MQTT_LISTENER),
    )


def websocket_block(config: ActiveConfig) -> WebsocketBlock:
    if (options := config.options.websocket) is None or not options.port:
        return WebsocketBlock()
    tls = options.tls or TlsOptions()
    return WebsocketBlock(
        host=options.host,
        port=config.ports.get(WEBSOCKET_LISTENER, options.port),
        advertise=options.advertise,
        no_auth_user=options.no_auth_user,
        jwt_cookie=options.jwt_cookie,
        handshake_timeout=options.handshake_timeout_ns,
        auth_timeout=json_seconds(options.auth_timeout_ns or 0),
        no_tls=options.no_tls,
        tls_map=tls.verify_and_map,
        tls_pinned_certs=list(tls.pinned_certs),
        same_origin=options.same_origin,
        allowed_origins=list(options.allowed_origins),
        compression=options.compression,
        tls_ocsp_peer_verify=checks_ocsp(tls),
        tls_cert_not_after=certificate_expiry(config, WEBSOCKET_LISTENER),
    )
