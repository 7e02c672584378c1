"""A router as a member of a cluster beside others: what it says of itself to them, and how the engine carries gateways."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Final

from msgspec.structs import replace

from services.router.admission.advertising import split_host_port
from services.shared.config.addresses import is_ip_address
from services.shared.config.options.gateway import GatewayOptions
from services.shared.config.options.node import Options
from services.shared.config.options.tls import TlsOptions
from services.shared.config.route_urls import parse_gateway_url
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.handover import WATCHED_AS_ALL, Handover, Watch
from services.shared.engine.layers import Layers
from services.shared.member.engine_limits import peer_watch
from services.shared.member.gateways.gateway_info import GatewayMember, command_start
from services.shared.member.gateways.handshake_loop import GatewayLayers
from services.shared.member.gateways.hashes import reply_hash, reply_start
from services.shared.member.gateways.remote_clusters import Connection
from services.shared.member.routes.handshake_loop import RouteLayers
from services.shared.member.routes.membership import ROUTE_INTEREST_MAX, ROUTE_PAYLOAD_BYTES, vouching
from services.shared.runtime.listeners import WILDCARDS
from services.shared.runtime.role_plan import GATEWAY_LISTENER, Identity
from services.shared.telemetry.release import COMPATIBLE_RELEASE, PRODUCT, PRODUCT_VERSION
from services.shared.wire.close_reasons import CloseReason

GATEWAY_PING_INTERVAL_NS: Final = 15_000_000_000


def gateway_member(
    options: Options, gateway: GatewayOptions, *, identity: Identity, ports: Mapping[str, int]
) -> GatewayMember:
    """What this server says of itself to other clusters."""
    host, port = gateway.host, ports.get(GATEWAY_LISTENER, gateway.port)
    if gateway.advertise:
        host, port = split_host_port(gateway.advertise, default_port=port)
    elif host in WILDCARDS:
        # Only servers bound to all addresses look at them.
        from services.shared.runtime.interfaces import local_hosts

        host = next(iter(local_hosts()), host)
    return GatewayMember(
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
    )


def gateway_layers(gateway: GatewayOptions) -> GatewayLayers:
    """What connections to other clusters have under their protocol. Raises ValueError when TLS files cannot be used."""
    urls = {remote.name: remote.urls for remote in gateway.gateways}
    everywhere = [text for texts in urls.values() for text in texts]
    return GatewayLayers(
        own=_layers(gateway.tls, everywhere, user=gateway.user),
        remotes={
            remote.name: _layers(remote.tls, remote.urls, user="")
            for remote in gateway.gateways
            if remote.tls is not None
        },
    )


def _layers(tls: TlsOptions | None, urls: Sequence[str], *, user: str) -> RouteLayers:
    if tls is None:
        return RouteLayers()
    # Imported here: only gateways with TLS need it.
    from services.shared.runtime.tls import build_tls_client, build_tls_server

    # Between servers each side shows a certificate and wants to see one (reference: operations 2.3).
    tls = replace(tls, verify=True)
    hosts = [parse_gateway_url(text).host for text in urls]
    return RouteLayers(
        server=build_tls_server(tls),
        client=build_tls_client(tls),
        tls_timeout_s=tls.timeout_ns / 1e9,
        tls_name=next((host for host in hosts if not is_ip_address(host)), ""),
        vouching=vouching(tls, user=user, hosts=hosts),
    )


def name_gateway(engine: Forwarding, member: GatewayMember) -> None:
    """Tells the engine what it says by itself. To be called before the first connection to another cluster."""
    start = reply_start(cluster=member.name, server_id=member.server_id)
    engine.name_gateway(info=command_start(member), reply_start=start)


def gateway_watch(gateway: GatewayOptions | None) -> Watch:
    """What holds for connections to other clusters in place of the limits of the top level."""
    if gateway is None:
        return WATCHED_AS_ALL
    return peer_watch(write_deadline_ns=gateway.write_deadline_ns, write_timeout=gateway.write_timeout)


class EngineGatewayCarrier:
    """Connections to other clusters that are up belong to the engine."""

    __slots__ = ("_engine", "_headers", "_payload_max", "_ping_interval_ns", "_watch")

    def __init__(self, engine: Forwarding, options: Options) -> None:
        self._engine = engine
        self._headers = not options.no_header_support
        self._payload_max = max(options.max_payload_bytes, ROUTE_PAYLOAD_BYTES)
        self._ping_interval_ns = min(options.ping_interval_ns, GATEWAY_PING_INTERVAL_NS)
        self._watch = gateway_watch(options.gateway)

    def next_cid(self) -> int:
        """A number for a connection."""
        return self._engine.next_cid()

    def carry(self, fd: int, layers: Layers, connection: Connection) -> None:
        """Gives the socket of a connection away, with what is over it."""
        info = connection.info
        handover = Handover(
            cid=connection.cid,
            account=0,
            permit=None,
            verbose=False,
            pedantic=False,
            echo=False,
            headers=info.headers and self._headers,
            no_responders=False,
            payload_max=self._payload_max,
            subs_max=ROUTE_INTEREST_MAX,
            ping_interval_ns=self._ping_interval_ns,
            first_pong_info=b"",
            about=b"",
            system=False,
            connect_within_ns=None,
            watch=self._watch,
            kind="gateway_out" if connection.outbound else "gateway_in",
            peer_hash=reply_hash(connection.name),
            interest_only=info.interest_only,
        )
        self._engine.adopt(fd, handover, received=layers.received, tls=layers.tls)

    def tell_peer(self, cid: int, line: bytes) -> None:
        """Sends a line."""
        self._engine.tell_peer(cid, line)

    def switch(self, cid: int, account: bytes, *, complete: bool) -> None:
        """The peer starts to tell all that it wants of an account, or has told it."""
        self._engine.switch_account(cid, account, complete=complete)

    def close(self, cid: int, reason: CloseReason, text: str = "") -> None:
        """Ends a connection, after an `-ERR` if there is a text."""
        self._engine.close(cid, reason, text or None)

    def proceed(self, cid: int) -> None:
        """Reads on after an INFO."""
        self._engine.proceed(cid)
