"""Gateway setup: this server's identity, TLS settings, and handover of gateway connections to the engine."""

from __future__ import annotations

import hashlib
from collections.abc import Mapping
from functools import partial
from typing import Final

from msgspec.structs import replace

from natsfleet.router.config.advertise import split_host_port
from natsfleet.router.config.compiler import listener_urls
from natsfleet.shared.accounts.registry import system_account
from natsfleet.shared.cluster.advertised import configured_cluster
from natsfleet.shared.cluster.gateways.protocol import LocalGateway, command_prefix
from natsfleet.shared.cluster.gateways.remote_clusters import Connection
from natsfleet.shared.cluster.gateways.service import GatewayTls
from natsfleet.shared.cluster.links.tls import LinkTls, build_mutual_tls
from natsfleet.shared.cluster.reply_hashes import gateway_reply_prefix, reply_hash
from natsfleet.shared.cluster.routes.engine_transport import ROUTE_INTEREST_MAX, ROUTE_PAYLOAD_BYTES
from natsfleet.shared.config.options.cluster import GatewayOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.urls import is_ip_address, parse_gateway_url
from natsfleet.shared.engine.handover import Admission, OriginSupport, RemoteServer, TimeoutOverrides
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.engine.layers import Layers
from natsfleet.shared.engine.limits import peer_timeouts
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.tls import ChecksFor, no_checks
from natsfleet.shared.process.role_plan import GATEWAY_LISTENER, Identity
from natsfleet.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from natsfleet.shared.wire.close_reasons import CloseReason

GATEWAY_PING_INTERVAL_NS: Final = 15_000_000_000


def build_gateway_identity(
    options: Options, gateway: GatewayOptions, *, identity: Identity, ports: Mapping[str, int]
) -> LocalGateway:
    """Build the server details for gateway INFO."""
    port = ports.get(GATEWAY_LISTENER, gateway.port)
    # A machine without a network has only its loopback address.
    url = next(iter(listener_urls(host=gateway.host, port=port, advertise=gateway.advertise)), "127.0.0.1")
    host, port = split_host_port(url, default_port=port)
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


def build_gateway_tls(gateway: GatewayOptions, checks: ChecksFor = no_checks) -> GatewayTls:
    """Build the TLS settings for gateways. Raise ValueError if the TLS files cannot be loaded."""
    build = partial(build_mutual_tls, kind="gateway", checks=partial(checks, "Gateway"))
    hosts = {remote.name: [parse_gateway_url(text).host for text in remote.urls] for remote in gateway.gateways}
    all_hosts = [host for of_cluster in hosts.values() for host in of_cluster]
    default = LinkTls() if gateway.tls is None else build(gateway.tls, hosts=all_hosts, user=gateway.user)
    # Clusters may share one certificate, for the first configured name.
    shared = [host for host in all_hosts if not is_ip_address(host)][:1]
    return GatewayTls(
        default=default,
        remotes={
            remote.name: replace(default, hosts=(*hosts[remote.name], *shared))
            if remote.tls is None
            else build(remote.tls, hosts=hosts[remote.name], user="")
            for remote in gateway.gateways
        },
    )


def configure_gateway(engine: ForwardingEngine, local: LocalGateway) -> None:
    """Give the engine its gateway INFO prefix and reply prefix. Call this before the first gateway connects."""
    start = gateway_reply_prefix(cluster=local.name, server_id=local.server_id)
    engine.set_gateway_identity(info=command_prefix(local), reply_prefix=start)


def gateway_timeouts(gateway: GatewayOptions | None) -> TimeoutOverrides:
    """Return the gateway block's overrides of the server-wide ping and write settings."""
    if gateway is None:
        return TimeoutOverrides()
    return peer_timeouts(
        write_deadline_ns=gateway.write_deadline_ns, write_timeout=gateway.write_timeout, ping_max=gateway.ping_max
    )


class EngineGatewayTransport:
    """Hands established gateway connections to the engine and controls them afterwards."""

    __slots__ = ("_engine", "_headers", "_payload_max", "_ping_interval_ns", "_timeouts")

    def __init__(self, engine: ForwardingEngine, options: Options) -> None:
        self._engine = engine
        self._headers = not options.no_header_support
        self._payload_max = max(options.max_payload_bytes, ROUTE_PAYLOAD_BYTES)
        own_ns = 0 if options.gateway is None else options.gateway.ping_interval_ns
        self._ping_interval_ns = own_ns or min(options.ping_interval_ns, GATEWAY_PING_INTERVAL_NS)
        self._timeouts = gateway_timeouts(options.gateway)

    def next_cid(self) -> int:
        """Allocate a connection ID."""
        return self._engine.next_cid()

    def hand_over(self, fd: int, layers: Layers, connection: Connection) -> None:
        """Hand a socket and its TLS session over to the engine."""
        info = connection.info
        handover = Admission(
            cid=connection.cid,
            account=0,
            permissions=None,
            options=ProtocolOptions(headers=info.headers and self._headers),
            payload_max=self._payload_max,
            subs_max=ROUTE_INTEREST_MAX,
            ping_interval_ns=self._ping_interval_ns,
            remote=RemoteServer(
                info.server_name,
                info.traces,
                info.identifies_requesters,
                verifies_stamps=info.verifies_stamps,
                returns_deliveries=info.returns_deliveries,
            ),
            auth_timeout_ns=None,
            timeouts=self._timeouts,
            kind="gateway_out" if connection.outbound else "gateway_in",
            peer_hash=reply_hash(connection.name),
            origin_support=OriginSupport(on_unsubscribe=info.marks_leafnodes, unclustered=info.marks_leafnodes),
            interest_only=info.interest_only,
            natsfleet=info.throttles,
            claims=info.follows_claims,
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
