"""Derives route settings from the options and hands established routes over to the engine."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Final

from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.cluster.compression import is_s2_mode
from natsfleet.shared.cluster.links.tls import LinkTls, build_mutual_tls
from natsfleet.shared.cluster.routes.peer import Peer
from natsfleet.shared.cluster.routes.pool import RouteKey
from natsfleet.shared.config.options.cluster import ROUTE_PING_INTERVAL_MAX_NS, ClusterOptions, CompressionOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.urls import parse_route_url
from natsfleet.shared.engine.handover import Admission, OriginSupport, RemoteServer, TimeoutOverrides
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.engine.layers import Layers
from natsfleet.shared.engine.limits import peer_timeouts
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.rules import compile_permissions
from natsfleet.shared.net.tls import ChecksFor, no_checks
from natsfleet.shared.wire.close_reasons import CloseReason

ROUTE_PAYLOAD_BYTES: Final = 64 << 20
"""Minimum payload limit on routes, because peers may have a higher `max_payload`."""

ROUTE_INTEREST_MAX: Final = 10_000_000
"""Maximum subscriptions per route. Bounds memory and is far above normal use."""


def build_route_tls(cluster: ClusterOptions, checks: ChecksFor = no_checks) -> LinkTls:
    """Build the TLS settings. Raise ValueError if the files are unusable."""
    if cluster.tls is None:
        return LinkTls()
    hosts = [parse_route_url(text).host for text in cluster.routes]
    return build_mutual_tls(cluster.tls, kind="route", hosts=hosts, user=cluster.user, checks=partial(checks, "Router"))


def ping_interval_ns(options: Options, cluster: ClusterOptions) -> int:
    """Return the effective ping interval for routes."""
    return min(max(cluster.ping_interval_ns, 0) or options.ping_interval_ns, ROUTE_PING_INTERVAL_MAX_NS)


def route_timeouts(cluster: ClusterOptions) -> TimeoutOverrides:
    """Return the cluster's overrides of the top-level ping and write settings."""
    return peer_timeouts(
        write_deadline_ns=cluster.write_deadline_ns, write_timeout=cluster.write_timeout, ping_max=cluster.ping_max
    )


class EngineRouteTransport:
    """Gives established routes to the engine, which owns them from then on."""

    __slots__ = (
        "_compiled_permissions",
        "_engine",
        "_gateways",
        "_headers",
        "_numbers",
        "_payload_max",
        "_permissions",
        "_ping_interval_ns",
        "_timeouts",
    )

    def __init__(
        self, engine: ForwardingEngine, numbers: AccountNumbers, options: Options, cluster: ClusterOptions
    ) -> None:
        self._engine = engine
        self._numbers = numbers
        self._gateways = options.gateway is not None
        self._headers = not options.no_header_support
        self._set_options(options, cluster)

    def _set_options(self, options: Options, cluster: ClusterOptions) -> None:
        self._permissions = cluster.permissions
        self._compiled_permissions = None if cluster.permissions is None else compile_permissions(cluster.permissions)
        self._payload_max = max(options.max_payload_bytes, ROUTE_PAYLOAD_BYTES)
        self._ping_interval_ns = ping_interval_ns(options, cluster)
        self._timeouts = route_timeouts(cluster)

    def reload(self, options: Options, cluster: ClusterOptions, cids: Sequence[int]) -> None:
        """Apply reloaded limits and permissions, including to existing routes."""
        before = self._permissions
        self._set_options(options, cluster)
        for cid in cids:
            self._engine.set_timeouts(cid, ping_interval_ns=self._ping_interval_ns, overrides=self._timeouts)
            if self._permissions != before:
                self._engine.set_peer_permissions(cid, self._compiled_permissions)

    def next_cid(self) -> int:
        """Allocate a connection ID."""
        return self._engine.next_cid()

    def hand_over(self, fd: int, layers: Layers, key: RouteKey | None, peer: Peer, *, headers: bool) -> None:
        """Take ownership of a route's socket and transport layers.

        The route carries the accounts selected by `key`, or all accounts if it is None.
        """
        account = key.account if key is not None else ""
        handover = Admission(
            cid=peer.cid,
            account=self._numbers.number(account) if account else 0,
            route_accounts="pinned" if account else "all" if key is None or key.slot is None else key.slot,
            permissions=self._compiled_permissions,
            options=ProtocolOptions(headers=headers and self._headers),
            payload_max=self._payload_max,
            subs_max=ROUTE_INTEREST_MAX,
            ping_interval_ns=self._ping_interval_ns,
            auth_timeout_ns=None,
            kind="route",
            remote=RemoteServer(
                peer.info.server_name,
                peer.info.traces,
                peer.info.identifies_requesters,
                verifies_stamps=peer.info.verifies_stamps,
                returns_deliveries=peer.info.returns_deliveries,
            ),
            timeouts=self._timeouts,
            origin_support=OriginSupport(*peer.info.origins),
            peer_hash=self._hash(peer.info.server_id),
            jetstream=peer.info.has_jetstream,
            natsfleet=peer.info.throttles,
            claims=peer.info.follows_claims,
        )
        self._engine.adopt(fd, handover, received=layers.received, tls=layers.tls, s2=layers.s2)

    def _hash(self, server_id: str) -> bytes:
        """Return the server's hash in gateway reply subjects, or b"" without gateways."""
        if not self._gateways:
            return b""
        from natsfleet.shared.cluster.reply_hashes import reply_hash

        return reply_hash(server_id)

    def send_line(self, cid: int, line: bytes) -> None:
        """Send a protocol line."""
        self._engine.send_to_peer(cid, line)

    def set_pooled_pin(self, cid: int, account: str, *, is_pooled: bool) -> None:
        """Set whether this route of the pool carries a pinned account."""
        self._engine.set_pooled_pin(cid, self._numbers.number(account), is_pooled)

    def forget_interest(self, cid: int, account: str) -> None:
        """Clear the peer's interest in `account` on this route."""
        self._engine.remove_remote_interest(cid, account)

    def resend_interest(self, cid: int) -> None:
        """Resend local subscription interest to the peer."""
        self._engine.resend_interest(cid)

    def set_compression(self, cids: Sequence[int], compression: CompressionOptions) -> None:
        """Change the compression level of compressed routes."""
        if is_s2_mode(compression.mode):
            self._engine.set_compression(cids, compression.mode, compression.rtt_thresholds_ns)

    def close(self, cid: int, reason: CloseReason, text: str | None = None) -> None:
        """Close a route, first sending `text` as `-ERR` if set. `RouteService.on_closed` is called afterwards."""
        self._engine.close(cid, reason, text)

    def last_received_ns(self, cid: int) -> int:
        """Return when the route last received data, on the transport's clock, or 0 if it is closed."""
        return next((view.last_in_ns for view in self._engine.routes() if view.cid == cid), 0)

    def resume_reading(self, cid: int) -> None:
        """Resume reading after an INFO has been handled."""
        self._engine.resume_peer(cid)
