"""Sans-IO state of the route mesh: membership, gossip and duplicate detection.

A server is a member while at least one route to it is up. Event methods return actions for `RouteService` to apply.
"""

from __future__ import annotations

from collections.abc import Container, Mapping
from typing import Any, Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.cluster.routes.local_server import LocalServer, build_info_fields, connect_line
from natsfleet.shared.cluster.routes.peer import Peer, encode_gossip
from natsfleet.shared.cluster.routes.pool import FIRST_SLOT, PoolConfig, Rejection, RouteKey, routes_to_dial
from natsfleet.shared.cluster.routes.protocol import GOSSIP_DEFAULT, GOSSIP_DISABLED, GOSSIP_OVERRIDE, RouteInfo, render
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.internal_subjects import CLUSTER_PROTOCOL
from natsfleet.shared.wire.quote import quote

RESERVED_NAME: Final = "_"
NO_POOLING: Final = PoolConfig()


class SendLine(Struct, frozen=True, kw_only=True):
    """Send a line over a connection."""

    cid: int
    line: bytes


class Drop(Struct, frozen=True, kw_only=True):
    """Close a connection."""

    cid: int
    reason: CloseReason


class Dial(Struct, frozen=True, kw_only=True):
    """Connect to a server discovered through gossip."""

    server_id: str
    url: str
    auth_required: bool
    gossip_mode: int


class ResendInterest(Struct, frozen=True, kw_only=True):
    """Resend subscription interest because the peer's export permissions changed."""

    cid: int


class ClearInterest(Struct, frozen=True, kw_only=True):
    """Clear the peer's interest in an account on this route. The peer will resend it on another route."""

    cid: int
    account: str


Action: TypeAlias = SendLine | ResendInterest | Drop | Dial | ClearInterest


class Mesh:
    """This server's view of the cluster."""

    __slots__ = (
        "_advertised",
        "_dialing",
        "_infos",
        "_lame_duck",
        "_local",
        "_name_is_final",
        "_peers",
        "_pool_config",
        "_routes",
    )

    def __init__(self, local: LocalServer, pool_config: PoolConfig = NO_POOLING) -> None:
        self._local = local
        self._pool_config = pool_config
        self._name_is_final = not local.cluster_dynamic
        self._peers: dict[int, Peer] = {}
        self._routes: dict[str, dict[RouteKey, int]] = {}
        self._infos: dict[str, RouteInfo] = {}
        self._dialing: set[tuple[str, RouteKey]] = set()
        self._advertised = False
        self._lame_duck = False

    @property
    def server_id(self) -> str:
        return self._local.server_id

    @property
    def name(self) -> str:
        """The cluster name, which may have been adopted from a peer."""
        return self._local.cluster

    @property
    def pool_config(self) -> PoolConfig:
        return self._pool_config

    @property
    def peers(self) -> tuple[Peer, ...]:
        """All established routes."""
        return tuple(self._peers.values())

    @property
    def servers(self) -> tuple[str, ...]:
        """The IDs of the connected servers."""
        return tuple(self._routes)

    def knows(self, server_id: str) -> bool:
        """Return whether `server_id` is this server or a connected one."""
        return server_id in self._routes or server_id == self._local.server_id

    def get_connection(self, cid: int) -> Peer | None:
        return self._peers.get(cid)

    def get_route(self, server_id: str, key: RouteKey) -> Peer | None:
        cid = self._routes.get(server_id, {}).get(key)
        return None if cid is None else self._peers[cid]

    def control_route(self, server_id: str) -> Peer | None:
        """Return the route used for gossip and INFO updates to a server, with that server's latest INFO."""
        routes = self._routes.get(server_id)
        return None if routes is None else replace(self._peers[_control_cid(routes)], info=self._infos[server_id])

    def route_keys(self, server_id: str) -> tuple[RouteKey, ...]:
        """Return the keys of the established routes to a server."""
        return tuple(self._routes.get(server_id, ()))

    def is_complete(self, server_id: str) -> bool:
        """Return whether all pooled routes to a server are up."""
        slots = sum(not key.account for key in self.route_keys(server_id))
        return slots > 0 and slots >= self._pool_config.size_with(self._infos[server_id])

    def has_all_routes(self, server_id: str) -> bool:
        """Return whether the pooled and the dedicated routes to a connected server are up."""
        return not routes_to_dial(self._pool_config, self._infos[server_id], up=self._routes[server_id], dialing=())

    def missing_routes(self, server_id: str) -> list[RouteKey]:
        """Return the routes to dial next for a connected server."""
        up = self._routes.get(server_id)
        if up is None:
            return []
        dialing = [key for peer_id, key in self._dialing if peer_id == server_id]
        return routes_to_dial(self._pool_config, self._infos[server_id], up=up, dialing=dialing)

    @property
    def advertised_cluster(self) -> AdvertisedCluster:
        """The cluster name and URLs to advertise to clients."""
        present = [info for info in self._infos.values() if not info.lame_duck]
        leaf_urls = tuple(dict.fromkeys(url for info in present for url in info.leafnode_urls))
        if not self._advertised or not self._local.advertises:
            return AdvertisedCluster(name=self._local.cluster, leaf_urls=leaf_urls, lame_duck=self._lame_duck)
        return AdvertisedCluster(
            name=self._local.cluster,
            urls=tuple(dict.fromkeys(url for info in present for url in info.connect_urls)),
            ws_urls=tuple(dict.fromkeys(url for info in present for url in info.ws_connect_urls)),
            leaf_urls=leaf_urls,
            lame_duck=self._lame_duck,
        )

    # Protocol lines.

    def info_line(
        self, *, gossip_mode: int = GOSSIP_DEFAULT, compression: str | None = None, key: RouteKey | None = None
    ) -> bytes:
        """Encode this server's INFO. Pass `compression` once it is negotiated, and `key` on outbound routes."""
        fields = (
            build_info_fields(self._local, lame_duck=self._lame_duck)
            | {"gossip_mode": gossip_mode or None}
            | self._pool_config.info_fields(key)
        )
        return render("INFO", fields if compression is None else fields | {"compression": compression})

    @property
    def compression(self) -> str:
        """The configured compression mode."""
        return self._local.compression

    def encode_connect(self, *, user: str, password: str) -> bytes:
        return connect_line(self._local, user=user, password=password)

    # Validation.

    def negotiate_cluster_name(self, cluster: str, *, dynamic: bool, solicited: bool) -> Rejection | None:
        """Check a peer's cluster name. A dynamic local name yields to a configured name or a greater dynamic one."""
        own = self._local.cluster
        if cluster == RESERVED_NAME:
            text = f'Rejecting connection, cluster name "{RESERVED_NAME}" is reserved'
            return Rejection(reason=CloseReason.CLUSTER_NAME_CONFLICT, text=text)
        if cluster == own:
            return None
        if cluster and not self._name_is_final and (not dynamic or cluster > own):
            self._local = replace(self._local, cluster=cluster)
            self._name_is_final = not dynamic
            return None
        if cluster and dynamic and solicited:
            return None  # The peer will adopt the local name.
        text = f"Rejecting connection, cluster name {quote(cluster)} does not match {quote(own)}"
        return Rejection(reason=CloseReason.CLUSTER_NAME_CONFLICT, text=text)

    def validate_peer(self, info: RouteInfo, *, solicited: bool) -> Rejection | None:
        """Return a rejection if the server that sent `info` may not join."""
        if not info.server_id:
            return Rejection(reason=CloseReason.PROTOCOL_VIOLATION)
        if info.server_id == self._local.server_id:
            return Rejection(reason=CloseReason.DUPLICATE_ROUTE, self_route=True)
        if info.is_legacy_jetstream:
            text = (
                f"JetStream cluster protocol mismatch: {quote(info.server_name)} speaks version 1, "
                f"{quote(self._local.server_name)} version {CLUSTER_PROTOCOL}. Upgrade all nodes and restart them together"
            )
            return Rejection(reason=CloseReason.PROTOCOL_VIOLATION, text=text)
        if not solicited and info.server_name == self._local.server_name:
            return Rejection(reason=CloseReason.DUPLICATE_SERVER_NAME)
        rejection = self._pool_config.validate(info, solicited=solicited)
        return (
            rejection
            if rejection is not None or solicited
            else self.check_duplicate(info, self._pool_config.requested_key(info))
        )

    def check_duplicate(self, info: RouteInfo, key: RouteKey) -> Rejection | None:
        """Return a rejection if a route with this key already exists."""
        if self.get_route(info.server_id, key) is None:
            return None
        return Rejection(reason=CloseReason.DUPLICATE_ROUTE, duplicate_of=info.server_id, key=key)

    def account_scope(self, info: RouteInfo, key: RouteKey) -> RouteKey | None:
        """Return the key that selects a route's accounts, or None if it carries all of them."""
        return key if self._pool_config.size_with(info) else None

    def requested_key(self, info: RouteInfo) -> RouteKey:
        """Return the key requested by an inbound route."""
        return self._pool_config.requested_key(info)

    # Simultaneous dials.

    def claim(self, info: RouteInfo, *, requested: RouteKey | None) -> RouteKey | Rejection:
        """Reserve a key for an outbound route until `release` is called.

        If `requested` is None, this must be the first route to the server.
        """
        key = requested or FIRST_SLOT
        dialing = (info.server_id, key) in self._dialing
        if (
            dialing
            or self.get_route(info.server_id, key) is not None
            or (requested is None and self.knows(info.server_id))
        ):
            return Rejection(reason=CloseReason.DUPLICATE_ROUTE, duplicate_of=info.server_id, key=key)
        self._dialing.add((info.server_id, key))
        return key

    def release(self, server_id: str, key: RouteKey) -> None:
        """Release a key after a dial succeeds or fails."""
        self._dialing.discard((server_id, key))

    def has_to_wait(self, server_id: str, key: RouteKey) -> bool:
        """Return whether an inbound route must wait for a pending outbound dial with the same key.

        The outbound route of the server with the smaller ID wins, unless the peer rejects it. nats-server does so if it
        has already registered its own.
        """
        return (server_id, key) in self._dialing and self._local.server_id < server_id

    # Events.

    def join(self, peer: Peer, *, dial_mode: int = GOSSIP_DEFAULT) -> list[Action]:
        """Register a route and gossip about a new server.

        If a new cluster name was adopted, drop peers with the old one.

        `dial_mode` is the mode of the gossip that triggered this dial.
        """
        info, others = peer.info, [other for other in self._routes if other != peer.info.server_id]
        conflicting = {other for other in others if self._infos[other].cluster not in ("", self._local.cluster)}
        actions: list[Action] = [
            Drop(cid=cid, reason=CloseReason.CLUSTER_NAME_CONFLICT)
            for other in conflicting
            for cid in self._routes[other].values()
        ]
        routes = self._routes.setdefault(info.server_id, {})
        is_new = bool(peer.key.account) or all(key.account for key in routes)
        routes[peer.key] = peer.cid
        self._peers[peer.cid] = peer
        # A peer that is about to adopt the local cluster name still has its old name in INFO.
        self._infos[info.server_id] = replace(info, cluster=self._local.cluster)
        self._advertised |= bool(info.connect_urls or info.ws_connect_urls)
        implicit = peer.solicited and not peer.explicit
        if not is_new or info.gossip_mode == GOSSIP_DISABLED or (implicit and dial_mode != GOSSIP_OVERRIDE):
            return actions
        recipients = [self._gossip_route(other, peer.key.account) for other in others if other not in conflicting]
        return actions + [SendLine(cid=to.cid, line=encode_gossip(peer, to)) for to in recipients if to is not None]

    def _gossip_route(self, server_id: str, account: str) -> Peer | None:
        """Return the route for sending gossip to a server.

        Gossip about dedicated routes goes only to servers with pooling.
        """
        routes = self._routes[server_id]
        if account and not self._pool_config.size_with(self._infos[server_id]):
            return None
        own = routes.get(RouteKey(account=account)) if account else None
        return self._peers[_control_cid(routes) if own is None else own]

    def solicit(self, server_id: str, *, explicit: bool, url: str) -> None:
        """Mark a server's routes as solicited, so this server reconnects them regardless of which side dialed first."""
        for cid in self._routes.get(server_id, {}).values():
            peer = self._peers[cid]
            self._peers[cid] = replace(peer, solicited=True, explicit=peer.explicit or explicit, url=url or peer.url)

    def leave(self, cid: int) -> Peer | None:
        """Remove and return a closed route."""
        peer = self._peers.pop(cid, None)
        if peer is not None:
            routes = self._routes[peer.info.server_id]
            del routes[peer.key]
            if not routes:
                del self._routes[peer.info.server_id], self._infos[peer.info.server_id]
        return peer

    def handle_info(self, cid: int, info: RouteInfo) -> list[Action]:
        """Handle an INFO on an established route: an update from the peer, or gossip about another server."""
        peer = self.get_connection(cid)
        if peer is None:
            return []
        if info.account_request:
            return self._handle_dedicated_route_request(peer, info)
        if not info.server_id:
            return []
        if info.server_id == peer.info.server_id:
            # A reload may have changed the cluster name on either side. Existing routes stay up.
            self._infos[info.server_id] = replace(info, cluster=self._infos[info.server_id].cluster)
            self._advertised |= bool(info.connect_urls or info.ws_connect_urls)
            if info.fields.get("export") == peer.info.fields.get("export"):
                return []
            self._peers[cid] = replace(peer, info=replace(peer.info, fields=info.fields))
            return [ResendInterest(cid=cid)]
        # Dedicated routes are dialed with the rest of the pool once the server is connected.
        if self.knows(info.server_id) or info.account or not info.ip:
            return []
        return [
            Dial(server_id=info.server_id, url=info.ip, auth_required=info.auth_required, gossip_mode=info.gossip_mode)
        ]

    def _handle_dedicated_route_request(self, peer: Peer, info: RouteInfo) -> list[Action]:
        """Acknowledge an account's move to a dedicated route, and clear its interest on pooled routes."""
        if not info.account:
            return []
        pooled = [cid for key, cid in self._routes[peer.info.server_id].items() if not key.account]
        response = {name: value for name, value in info.fields.items() if name != "route_account"}
        forget: list[Action] = [ClearInterest(cid=cid, account=info.account) for cid in pooled]
        return [*forget, SendLine(cid=peer.cid, line=render("INFO", response))]

    def enter_lame_duck(self) -> list[Action]:
        """Announce lame duck mode, so that peers stop advertising this server to clients."""
        self._lame_duck = True
        return self._broadcast_info()

    def set_accounts(self, accounts: Container[str]) -> PoolConfig:
        """Replace the local accounts, of which no pinned one may be new or missing. Return the pool configuration."""
        self._pool_config = replace(self._pool_config, accounts=accounts)
        return self._pool_config

    def reload(self, local: LocalServer, pool_config: PoolConfig) -> list[Action]:
        """Apply a reload and notify peers. Routes stay up even if the cluster name changes.

        A new pool size reconnects all routes. New permissions are sent on every route, because nats-server resends
        previously filtered interest per route.
        """
        before = self._reloadable_info()
        size_before, permissions_before = self._pool_config.size, self._local.permissions
        if not local.cluster_dynamic:
            self._name_is_final = True
            self._infos = {peer_id: replace(info, cluster=local.cluster) for peer_id, info in self._infos.items()}
        else:
            local = replace(local, cluster=self._local.cluster, cluster_dynamic=self._local.cluster_dynamic)
        self._local = local
        self._pool_config = pool_config
        resized, unpinned = pool_config.size != size_before, self._unpinned()
        drops: list[Action] = [
            Drop(cid=peer.cid, reason=CloseReason.ROUTE_REMOVED)
            for peer in self._peers.values()
            if resized or peer in unpinned
        ]
        if resized or self._reloadable_info() == before:
            return drops
        if local.permissions == permissions_before:
            return drops + self._broadcast_info()
        # Like nats-server, reconnect peers that do not support asynchronous INFO.
        legacy = [peer for peer in self._peers.values() if peer not in unpinned and not peer.info.supports_async_info]
        drops += [Drop(cid=peer.cid, reason=CloseReason.ROUTE_REMOVED) for peer in legacy]
        recipients = [peer.cid for peer in self._peers.values() if peer not in unpinned and peer not in legacy]
        return drops + [SendLine(cid=cid, line=self.info_line()) for cid in recipients]

    def _reloadable_info(self) -> dict[str, Any]:
        """Return the INFO fields whose change is announced at once.

        Announcing a new cluster name would close the routes.
        """
        excluded = ("cluster", "cluster_dynamic", "compression")
        return {
            name: value
            for name, value in build_info_fields(self._local, lame_duck=self._lame_duck).items()
            if name not in excluded
        } | self._pool_config.info_fields(None)

    def _unpinned(self) -> list[Peer]:
        """Return the dedicated routes of accounts that are no longer pinned."""
        pinned = {"", *self._pool_config.pinned}
        return [peer for peer in self._peers.values() if peer.key.account not in pinned]

    def _broadcast_info(self) -> list[Action]:
        return [SendLine(cid=_control_cid(routes), line=self.info_line()) for routes in self._routes.values()]


def _control_cid(routes: Mapping[RouteKey, int]) -> int:
    """Return the route for gossip and INFO updates.

    A pooled route is preferred because nats-server expects them there.
    """
    return routes[min(routes, key=lambda key: (key.account, key.slot))]
