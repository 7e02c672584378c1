"""How a process is a member of a cluster: which accounts its routes carry, what is under them, how its engine has them.

What it says of itself to others is the role's business.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import Final

from msgspec.structs import replace

from services.shared.config.addresses import is_ip_address
from services.shared.config.options.cluster import ROUTE_PING_INTERVAL_MAX_NS, ClusterOptions
from services.shared.config.options.compression import CompressionOptions
from services.shared.config.options.node import Options
from services.shared.config.options.tls import TlsOptions
from services.shared.config.route_urls import parse_route_url
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.handover import Handover, Watch
from services.shared.engine.layers import Layers
from services.shared.engine.rules import compile_permit
from services.shared.member.accounts import AccountNumbers
from services.shared.member.compression import is_packed
from services.shared.member.engine_limits import peer_watch
from services.shared.member.routes.handshake_loop import RouteLayers
from services.shared.member.routes.peer import Peer
from services.shared.member.routes.pool import Place, Pooling
from services.shared.member.vouching import Vouching
from services.shared.wire.close_reasons import CloseReason

ROUTE_PAYLOAD_BYTES: Final = 64 << 20
"""Other servers have limits of their own for what clients publish. At least this much is taken in a message of theirs."""

ROUTE_INTEREST_MAX: Final = 10_000_000
"""Subjects and queue groups that one server may want; a bound on memory, far from what a cluster has."""


def pooling(cluster: ClusterOptions | None, accounts: Collection[str], system_account: str | None) -> Pooling:
    """How many connections this server wants to each other one. The system account always has one of its own.

    Without a cluster there are only leaf node connections, which have no pool.
    """
    if cluster is None or cluster.pool_size < 0:
        return Pooling(accounts=frozenset(accounts))
    system = (system_account,) if system_account is not None else ()
    pinned = dict.fromkeys(name for name in (*cluster.accounts, *system) if name in accounts)
    return Pooling(size=cluster.pool_size, pinned=tuple(pinned), accounts=frozenset(accounts))


def name_accounts(
    engine: Forwarding, pooling: Pooling, accounts: Iterable[str], system_account: str | None, numbers: AccountNumbers
) -> None:
    """Makes accounts known to other servers by their names."""
    for name in accounts:
        engine.name_account(numbers.number(name), name, system=name == system_account, slot=pooling.slot_of(name))


def route_layers(cluster: ClusterOptions) -> RouteLayers:
    """What routes have under their protocol. Raises ValueError when the TLS files cannot be used."""
    if cluster.tls is None:
        return RouteLayers(rtt_thresholds_ns=cluster.compression.rtt_thresholds_ns)
    # Imported here: only clusters with TLS need it.
    from services.shared.runtime.tls import build_tls_client, build_tls_server

    # Between servers each side shows a certificate and wants to see one (reference: operations 2.2).
    tls = replace(cluster.tls, verify=True)
    hosts = [parse_route_url(text).host for text in cluster.routes]
    return RouteLayers(
        rtt_thresholds_ns=cluster.compression.rtt_thresholds_ns,
        server=build_tls_server(tls),
        client=build_tls_client(tls),
        tls_timeout_s=tls.timeout_ns / 1e9,
        tls_name=next((host for host in hosts if not is_ip_address(host)), ""),
        vouching=vouching(tls, user=cluster.user, hosts=hosts),
    )


def vouching(tls: TlsOptions, *, user: str, hosts: Sequence[str]) -> Vouching | None:
    """Who may come by certificate: `user`, or one of `hosts`, as the TLS block says; None where credentials decide."""
    if not tls.verify_and_map and not tls.check_known_urls:
        return None
    return Vouching(
        user=user if tls.verify_and_map else "", hosts=tuple(hosts) if tls.check_known_urls else ()
    )  # fmt: skip


def ping_interval_ns(options: Options, cluster: ClusterOptions) -> int:
    """How often other servers are asked whether they are there."""
    return min(max(cluster.ping_interval_ns, 0) or options.ping_interval_ns, ROUTE_PING_INTERVAL_MAX_NS)


def route_watch(cluster: ClusterOptions) -> Watch:
    """What holds for routes in place of the limits of the top level."""
    return peer_watch(
        write_deadline_ns=cluster.write_deadline_ns, write_timeout=cluster.write_timeout, ping_max=cluster.ping_max
    )


class EngineCarrier:
    """Routes that are up belong to the engine."""

    __slots__ = (
        "_engine",
        "_gateways",
        "_headers",
        "_numbers",
        "_payload_max",
        "_permissions",
        "_permit",
        "_ping_interval_ns",
        "_watch",
    )

    def __init__(self, engine: Forwarding, numbers: AccountNumbers, options: Options, cluster: ClusterOptions) -> None:
        self._engine = engine
        self._numbers = numbers
        self._gateways = options.gateway is not None
        self._headers = not options.no_header_support
        self._take(options, cluster)

    def _take(self, options: Options, cluster: ClusterOptions) -> None:
        self._permissions = cluster.permissions
        self._permit = None if cluster.permissions is None else compile_permit(cluster.permissions)
        self._payload_max = max(options.max_payload_bytes, ROUTE_PAYLOAD_BYTES)
        self._ping_interval_ns = ping_interval_ns(options, cluster)
        self._watch = route_watch(cluster)

    def follow(self, options: Options, cluster: ClusterOptions, cids: Sequence[int]) -> None:
        """A reload: those who are connected keep to the new limits and permissions, too."""
        before = self._permissions
        self._take(options, cluster)
        for cid in cids:
            self._engine.set_watch(cid, ping_interval_ns=self._ping_interval_ns, watch=self._watch)
            if self._permissions != before:
                self._engine.agree_anew(cid, self._permit)

    def next_cid(self) -> int:
        """A number for a route."""
        return self._engine.next_cid()

    def carry(self, fd: int, layers: Layers, place: Place | None, peer: Peer, *, headers: bool) -> None:
        """Gives the socket of a route away, with what is over it."""
        account = place.account if place is not None else ""
        handover = Handover(
            cid=peer.cid,
            account=self._numbers.number(account) if account else 0,
            one_account=bool(account),
            pool_slot=place.slot if place is not None else None,
            permit=self._permit,
            verbose=False,
            pedantic=False,
            echo=False,
            headers=headers and self._headers,
            no_responders=False,
            payload_max=self._payload_max,
            subs_max=ROUTE_INTEREST_MAX,
            ping_interval_ns=self._ping_interval_ns,
            first_pong_info=b"",
            about=b"",
            system=False,
            connect_within_ns=None,
            kind="route",
            watch=self._watch,
            origins=peer.info.origins,
            peer_hash=self._hash(peer.info.server_id),
            jetstream=peer.info.keeps_streams,
            natsfleet=peer.info.throttles,
        )
        self._engine.adopt(fd, handover, received=layers.received, tls=layers.tls, s2=layers.s2)

    def _hash(self, server_id: str) -> bytes:
        """By what reply subjects from other clusters name a server."""
        if not self._gateways:
            return b""
        # Imported here: only clusters beside others need it.
        from services.shared.member.gateways.hashes import reply_hash

        return reply_hash(server_id)

    def tell_peer(self, cid: int, line: bytes) -> None:
        """Sends a line."""
        self._engine.tell_peer(cid, line)

    def forget_interest(self, cid: int, account: str) -> None:
        """What the peer told over this connection that it wants in an account does not hold any more."""
        self._engine.forget_interest(cid, account)

    def tell_again(self, cid: int) -> None:
        """Tells a peer again what is wanted of it."""
        self._engine.tell_again(cid)

    def compress(self, cids: Sequence[int], compression: CompressionOptions) -> None:
        """Changes how hard routes that are compressed try."""
        if is_packed(compression.mode):
            self._engine.set_compression(cids, compression.mode, compression.rtt_thresholds_ns)

    def close(self, cid: int, reason: CloseReason, text: str | None = None) -> None:
        """Ends a route, with an `-ERR` if there is a text."""
        self._engine.close(cid, reason, text)

    def last_heard_ns(self, cid: int) -> int:
        """When something came over a route, by the engine's clock; 0 when it is gone."""
        return next((view.last_in_ns for view in self._engine.views.routes() if view.cid == cid), 0)

    def proceed(self, cid: int) -> None:
        """Reads on after an INFO."""
        self._engine.proceed(cid)
