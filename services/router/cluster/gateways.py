"""Gateway setup: this server's identity, TLS settings, and handover of gateway connections to the engine."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from services.router.config.advertise import split_host_port
from services.shared.accounts.registry import system_account
from services.shared.cluster.advertised import configured_cluster
from services.shared.cluster.gateways.handshake_io import GatewayLayers
from services.shared.cluster.gateways.protocol import LocalGateway, command_prefix
from services.shared.cluster.gateways.remote_clusters import Connection
from services.shared.cluster.reply_hashes import gateway_reply_prefix, reply_hash
from services.shared.cluster.routes.engine_transport import ROUTE_INTEREST_MAX, ROUTE_PAYLOAD_BYTES, build_cert_auth
from services.shared.cluster.routes.handshake_io import RouteLayers
from services.shared.config.options.gateway import GatewayOptions
from services.shared.config.options.node import Options
from services.shared.config.options.tls import TlsOptions
from services.shared.config.urls.host_port import is_ip_address
from services.shared.config.urls.routes import parse_gateway_url
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.engine.handover import DEFAULT_TIMEOUTS, Handover, RemoteServer, TimeoutOverrides
from services.shared.engine.layers import Layers
from services.shared.engine.limits import peer_timeouts
from services.shared.net.listeners import WILDCARDS
from services.shared.net.tls_checks import ChecksFor, no_checks
from services.shared.process.role_plan import GATEWAY_LISTENER, Identity
from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from services.shared.wire.close_reasons import CloseReason

GATEWAY_PING_INTERVAL_NS: Final = 15_000_000_000


def build_gateway_identity(
    options: Options, gateway: GatewayOptions, *, identity: Identity, ports: Mapping[str, int]
) -> LocalGateway:
    """Build the server details for gateway INFO."""
    host, port = gateway.host, ports.get(GATEWAY_LISTENER, gateway.port)
    if gateway.advertise:
        host, port = split_host_port(gateway.advertise, default_port=port)
    elif host in WILDCARDS:
        # Lazy import: only needed when bound to a wildcard address.
        from services.shared.net.interfaces import local_hosts

        host = next(iter(local_hosts()), host)
    return LocalGateway(
        server_id=identity.server_id,
        server_name=identity.server_name or identity.server_id,
        version=COMPATIBLE_RELEASE,
        go=f"{PRODUCT} {PRODUCT_VERSION}",
        host=host,
        port=port,
        headers=not options.no_header_support,
        max_payload_bytes=options.max_payload_bytes,
        name=gateway.name,
        auth_required=bool(gateway.user),
        tls=gateway.tls is not None,
        meta_scope=_meta_scope(options),
    )


def _meta_scope(options: Options) -> str:
    """Identify the JetStream domain and the system account. A hash, because INFO precedes authentication."""
    if options.jetstream is None or configured_cluster(options) is None:
        return ""
    return hashlib.sha256(f"{options.js_domain.name} {system_account(options)}".encode()).hexdigest()[:12]


def gateway_layers(gateway: GatewayOptions, checks: ChecksFor = no_checks) -> GatewayLayers:
    """Build the TLS settings for gateways. Raise ValueError if the TLS files cannot be loaded."""
    urls = {remote.name: remote.urls for remote in gateway.gateways}
    all_urls = [text for texts in urls.values() for text in texts]
    return GatewayLayers(
        default=_layers(gateway.tls, all_urls, user=gateway.user, checks=checks),
        remotes={
            remote.name: _layers(remote.tls, remote.urls, user="", checks=checks)
            for remote in gateway.gateways
            if remote.tls is not None
        },
    )


def _layers(tls: TlsOptions | None, urls: Sequence[str], *, user: str, checks: ChecksFor) -> RouteLayers:
    if tls is None:
        return RouteLayers()
    # Lazy import: only needed with TLS.
    from services.shared.net.tls import build_tls_client, build_tls_server

    # Gateways always use mutual TLS.
    tls = replace(tls, verify=True)
    hosts = [parse_gateway_url(text).host for text in urls]
    return RouteLayers(
        server=build_tls_server(tls),
        client=build_tls_client(tls),
        tls_timeout_s=tls.timeout_ns / 1e9,
        tls_name=next((host for host in hosts if not is_ip_address(host)), ""),
        cert_auth=build_cert_auth(tls, user=user, hosts=hosts),
        checks=checks("Gateway", tls),
    )


def configure_gateway(engine: ForwardingEngine, local: LocalGateway) -> None:
    """Give the engine its gateway INFO prefix and reply prefix. Call this before the first gateway connects."""
    start = gateway_reply_prefix(cluster=local.name, server_id=local.server_id)
    engine.set_gateway_identity(info=command_prefix(local), reply_prefix=start)


def gateway_timeouts(gateway: GatewayOptions | None) -> TimeoutOverrides:
    """Return the gateway block's overrides of the server-wide write deadline and timeout policy."""
    if gateway is None:
        return DEFAULT_TIMEOUTS
    return peer_timeouts(write_deadline_ns=gateway.write_deadline_ns, write_timeout=gateway.write_timeout)


class EngineGatewayTransport:
    """Hands established gateway connections to the engine and controls them afterwards."""

    __slots__ = ("_engine", "_headers", "_payload_max", "_ping_interval_ns", "_timeouts")

    def __init__(self, engine: ForwardingEngine, options: Options) -> None:
        self._engine = engine
        self._headers = not options.no_header_support
        self._payload_max = max(options.max_payload_bytes, ROUTE_PAYLOAD_BYTES)
        self._ping_interval_ns = min(options.ping_interval_ns, GATEWAY_PING_INTERVAL_NS)
        self._timeouts = gateway_timeouts(options.gateway)

    def next_cid(self) -> int:
        """Allocate a connection ID."""
        return self._engine.next_cid()

    def hand_over(self, fd: int, layers: Layers, connection: Connection) -> None:
        """Hand a socket and its TLS session over to the engine."""
        info = connection.info
        handover = Handover(
            cid=connection.cid,
            account=0,
            permissions=None,
            verbose=False,
            pedantic=False,
            echo=False,
            headers=info.headers and self._headers,
            no_responders=False,
            payload_max=self._payload_max,
            subs_max=ROUTE_INTEREST_MAX,
            ping_interval_ns=self._ping_interval_ns,
            first_pong_info=b"",
            metadata=b"",
            remote=RemoteServer(info.server_name, info.traces, info.identifies_requesters),
            system=False,
            auth_timeout_ns=None,
            timeouts=self._timeouts,
            kind="gateway_out" if connection.outbound else "gateway_in",
            peer_hash=reply_hash(connection.name),
            interest_only=info.interest_only,
            natsfleet=info.throttles,
        )
        self._engine.adopt(fd, handover, received=layers.received, tls=layers.tls)

    def send_line(self, cid: int, line: bytes) -> None:
        """Send a protocol line to the peer."""
        self._engine.send_to_peer(cid, line)

    def switch_interest_mode(self, cid: int, account: bytes, *, complete: bool) -> None:
        """Start or complete an account's switch to interest-only mode."""
        self._engine.switch_interest_mode(cid, account, complete=complete)

    def close(self, cid: int, reason: CloseReason, text: str = "") -> None:
        """Close a connection, first sending `text` as -ERR if it is non-empty."""
        self._engine.close(cid, reason, text or None)

    def resume_reading(self, cid: int) -> None:
        """Resume reading after an INFO."""
        self._engine.resume_peer(cid)
