"""Sans-IO state of the gateways to other clusters.

Each remote cluster has any number of inbound connections and at most one outbound connection, apart from one that is being
replaced because its server is in lame duck mode.

The `validate_` methods return a `Rejection` or None. Event methods return actions for `GatewayService` to apply.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, TypeAlias

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.shared.cluster.gateways.protocol import (
    ALL_INTEREST_COMPLETE,
    ALL_INTEREST_STARTS,
    GOSSIP,
    URL_CHARS_MAX,
    URLS_MAX,
    GatewayInfo,
    LocalGateway,
    connect_line,
    render_gossip,
    render_info,
)
from natsfleet.shared.cluster.links.handshake import ServerConnect
from natsfleet.shared.cluster.routes.mesh import SendLine
from natsfleet.shared.cluster.routes.pool import Rejection
from natsfleet.shared.config.urls import is_ip_address, parse_gateway_url
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

CLUSTERS_MAX: Final = 256
"""Limit on remote clusters, beyond which gossip about new ones is ignored."""


class Connection(Struct, frozen=True, kw_only=True):
    """A gateway connection to cluster `name`.

    Messages are sent on outbound connections and received on inbound ones.
    """

    cid: int
    name: str
    outbound: bool
    info: GatewayInfo
    ip: str
    port: int


class Solicit(Struct, frozen=True, kw_only=True):
    """Connect to a newly discovered cluster."""

    name: str


class SwitchInterestMode(Struct, frozen=True, kw_only=True):
    """Begin or complete an account's switch to interest-only mode on an outbound connection."""

    cid: int
    account: bytes
    complete: bool


class Reject(Struct, frozen=True, kw_only=True):
    """Send `-ERR` and close the connection."""

    cid: int
    reason: CloseReason
    text: str


Action: TypeAlias = SendLine | Solicit | SwitchInterestMode | Reject


class ClusterPeer(Struct, frozen=True, kw_only=True):
    """A server of the local cluster, with its gateway URL and the route used to send it gossip."""

    cid: int
    server_name: str
    url: str


class _Remote:
    __slots__ = ("configured", "outbound", "seeds", "urls")

    def __init__(self, urls: Iterable[str], *, configured: bool) -> None:
        self.urls = list(urls)
        self.seeds = frozenset(self.urls)
        self.configured = configured
        self.outbound: Connection | None = None


class RemoteClusters:
    """The known remote clusters and their connections. `configured` maps cluster names to URLs."""

    __slots__ = ("_inbound", "_local", "_peers", "_reject_unknown", "_remotes", "_replaced")

    def __init__(self, local: LocalGateway, *, configured: Mapping[str, tuple[str, ...]], reject_unknown: bool) -> None:
        self._local = local
        self._reject_unknown = reject_unknown
        self._remotes = {
            name: _Remote(urls, configured=True) for name, urls in configured.items() if name != local.name
        }
        self._inbound: dict[int, Connection] = {}
        self._replaced: dict[int, Connection] = {}
        self._peers: dict[str, ClusterPeer] = {}

    @property
    def name(self) -> str:
        """The local cluster's name."""
        return self._local.name

    @property
    def names(self) -> tuple[str, ...]:
        """The names of the known remote clusters."""
        return tuple(self._remotes)

    @property
    def url(self) -> str:
        """This server's advertised gateway URL."""
        return self._local.url

    @property
    def inbound(self) -> tuple[Connection, ...]:
        return tuple(self._inbound.values())

    def outbound(self, name: str) -> Connection | None:
        remote = self._remotes.get(name)
        return None if remote is None else remote.outbound

    def shares_meta_scope(self, name: str) -> bool:
        """Return whether the outbound connection leads to a server that can share a meta group with this one."""
        outbound, scope = self.outbound(name), self._local.meta_scope
        return bool(scope) and outbound is not None and outbound.info.meta_scope == scope

    def reaches_jetstream(self) -> bool:
        """Return whether an outbound connection leads to a node of a natsfleet JetStream cluster."""
        return any(remote.outbound is not None and remote.outbound.info.meta_scope for remote in self._remotes.values())

    def is_configured(self, name: str) -> bool:
        return name in self._remotes and self._remotes[name].configured

    def addresses(self, name: str) -> tuple[str, ...]:
        """Return a cluster's known addresses as `host:port`."""
        return tuple(dict.fromkeys(parse_gateway_url(text).address for text in self.urls(name)))

    def urls(self, name: str) -> tuple[str, ...]:
        """Return a cluster's known URLs. Configured ones may include credentials."""
        remote = self._remotes.get(name)
        return () if remote is None else tuple(remote.urls)

    def has_inbound(self, name: str) -> bool:
        return any(connection.name == name for connection in self._inbound.values())

    def needs_outbound(self, name: str) -> bool:
        """Return whether a cluster has no outbound connection, or one to a server in lame duck mode."""
        return (outbound := self.outbound(name)) is None or outbound.info.is_lame_duck

    def has_movable_inbound(self) -> bool:
        """Return whether a remote server is connected that leaves for another node of this cluster in lame duck mode."""
        has_other_node = any(peer.url for peer in self._peers.values())
        return has_other_node and any(each.info.follows_claims for each in self._inbound.values())

    def get_connection(self, cid: int) -> Connection | None:
        outbound = (remote.outbound for remote in self._remotes.values())
        known = self._inbound.get(cid) or self._replaced.get(cid)
        return known or next((c for c in outbound if c is not None and c.cid == cid), None)

    # Protocol lines.

    def info_line(self) -> bytes:
        others = (peer.url for peer in self._peers.values() if peer.url)
        return render_info(self._local, tuple(dict.fromkeys((self._local.url, *others))))

    def encode_connect(self, *, user: str, password: str) -> bytes:
        return connect_line(self._local, user=user, password=password)

    # Validation.

    def validate_outbound(self, info: GatewayInfo, *, expected: str) -> Rejection | None:
        """Check that a dialed server belongs to cluster `expected` and is not a duplicate."""
        if not info.gateway:
            text = f"Attempt to connect to gateway {quote(expected)} using wrong port"
            return Rejection(reason=CloseReason.INCORRECT_PORT, text=text)
        if info.gateway != expected:
            return self._wrong_gateway(info.gateway, expected=expected)
        if self._is_taken(info.server_name):
            return Rejection(reason=CloseReason.DUPLICATE_SERVER_NAME)
        if self.outbound(expected) is not None and (info.is_lame_duck or not self.needs_outbound(expected)):
            return Rejection(reason=CloseReason.DUPLICATE_ROUTE, duplicate_of=expected)
        return None

    def validate_connect(self, connect: ServerConnect) -> Rejection | None:
        """Check the CONNECT of an inbound connection."""
        if not connect.gateway:
            return Rejection(reason=CloseReason.INCORRECT_PORT, text="attempted to connect to gateway port")
        return self._validate_name(connect.gateway)

    def validate_inbound(self, info: GatewayInfo, *, name: str) -> Rejection | None:
        """Check the INFO of an inbound connection from cluster `name`."""
        if self._is_taken(info.server_name):
            return Rejection(reason=CloseReason.DUPLICATE_SERVER_NAME)
        return self._validate_name(name)

    def _validate_name(self, name: str) -> Rejection | None:
        # Reject the local cluster's name, or local messages would be forwarded to it as if it were remote.
        if name == self._local.name or (self._reject_unknown and not self.is_configured(name)):
            return Rejection(
                reason=CloseReason.WRONG_GATEWAY, text=f"Connection to gateway {quote(self._local.name)} rejected"
            )
        return None

    def _wrong_gateway(self, actual: str, *, expected: str) -> Rejection:
        text = (
            f"Connection from {quote(self._local.name)} rejected, wanted to connect to {quote(expected)}, "
            f"this is {quote(actual)}"
        )
        return Rejection(reason=CloseReason.WRONG_GATEWAY, text=text)

    def _is_taken(self, server_name: str) -> bool:
        """Return whether a server in the local cluster has this name."""
        names = {self._local.server_name, *(peer.server_name for peer in self._peers.values())}
        return bool(server_name) and server_name in names

    # Events.

    def join(self, connection: Connection) -> list[Action]:
        """Register an established connection."""
        name, urls = connection.name, connection.info.urls
        if not connection.outbound:
            self._inbound[connection.cid] = connection
            actions: list[Action] = [
                SendLine(cid=connection.cid, line=self._gossip(other, within_cluster=False))
                for other in self._remotes
                if other != name
            ]
            return actions + self.discover(name, urls)
        remote = self._remotes.setdefault(name, _Remote((), configured=False))
        if remote.outbound is not None:
            self._replaced[remote.outbound.cid] = remote.outbound
        remote.outbound = connection
        self._replace_urls(connection, urls)
        line = self._gossip(name, within_cluster=True)
        return [SendLine(cid=peer.cid, line=line) for peer in self._peers.values()]

    def leave(self, cid: int) -> Connection | None:
        """Remove and return a closed connection."""
        connection = self.get_connection(cid)
        self._inbound.pop(cid, None)
        if connection is not None and connection.outbound and self._replaced.pop(cid, None) is None:
            self._remotes[connection.name].outbound = None
        return connection

    def handle_info(self, cid: int, info: GatewayInfo) -> list[Action]:
        """Handle an INFO on an established connection."""
        connection = self.get_connection(cid)
        if connection is None or cid in self._replaced:
            return []
        if info.command == GOSSIP:
            return self.discover(info.gateway, info.urls)
        if not connection.outbound:
            return self.discover(connection.name, info.urls)
        if info.gateway and info.gateway != connection.name:
            rejection = self._wrong_gateway(info.gateway, expected=connection.name)
            return [Reject(cid=cid, reason=rejection.reason, text=rejection.text)]
        if info.command in (ALL_INTEREST_STARTS, ALL_INTEREST_COMPLETE):
            complete = info.command == ALL_INTEREST_COMPLETE
            if info.account is None:
                phase = "complete" if complete else "start"
                text = f"Account absent from receive-all-subscriptions-{phase} command"
                return [Reject(cid=cid, reason=CloseReason.PROTOCOL_VIOLATION, text=text)]
            return [SwitchInterestMode(cid=cid, account=info.account, complete=complete)]
        self._replace_urls(connection, info.urls)
        if info.is_lame_duck and connection.info.follows_claims:
            leaving = replace(connection, info=replace(connection.info, is_lame_duck=True))
            self._remotes[connection.name].outbound = leaving
        return []

    def enter_lame_duck(self) -> list[Action]:
        """Ask the remote servers to connect to another node of this cluster."""
        before, self._local = self.info_line(), replace(self._local, is_lame_duck=True)
        return self._announce_urls(before)

    def discover(self, name: str, urls: Iterable[str]) -> list[Action]:
        """Record a cluster's URLs, and connect to it if it is new."""
        if not name or name == self._local.name:
            return []
        remote = self._remotes.get(name)
        if remote is not None:
            self._add_urls(remote, urls)
            return []
        if self._reject_unknown or len(self._remotes) >= CLUSTERS_MAX:
            return []
        remote = _Remote((), configured=False)
        self._add_urls(remote, urls)
        if not remote.urls:
            return []
        self._remotes[name] = remote
        return [Solicit(name=name)]

    def forget(self, name: str) -> None:
        """Remove an unreachable implicit gateway."""
        remote = self._remotes.get(name)
        if remote is not None and not remote.configured and remote.outbound is None:
            del self._remotes[name]

    def update_peer(self, server_id: str, peer: ClusterPeer) -> list[Action]:
        """Add or update a server of the local cluster. Do nothing if it is unchanged."""
        if self._peers.get(server_id) == peer:
            return []
        before = self.info_line()
        self._peers[server_id] = peer
        known = [name for name, remote in self._remotes.items() if remote.outbound is not None]
        actions: list[Action] = [SendLine(cid=peer.cid, line=self._gossip(name, within_cluster=True)) for name in known]
        return actions + self._announce_urls(before)

    def remove_peer(self, server_id: str) -> list[Action]:
        """Remove a disconnected server of the local cluster."""
        before = self.info_line()
        self._peers.pop(server_id, None)
        return self._announce_urls(before)

    def _announce_urls(self, before: bytes) -> list[Action]:
        info = self.info_line()
        return [] if info == before else [SendLine(cid=cid, line=info) for cid in self._inbound]

    def _gossip(self, name: str, *, within_cluster: bool) -> bytes:
        return render_gossip(self._local, name, self.addresses(name), within_cluster=within_cluster)

    def _replace_urls(self, outbound: Connection, urls: Sequence[str]) -> None:
        """Forget the discovered IP addresses that a cluster no longer advertises, except the one that is in use."""
        remote = self._remotes[outbound.name]

        def is_kept(text: str) -> bool:
            url = parse_gateway_url(text)
            return (
                text in remote.seeds
                or not is_ip_address(url.host)
                or (url.host, url.port) == (outbound.ip, outbound.port)
            )

        if urls:
            remote.urls = list(filter(is_kept, remote.urls))
            self._add_urls(remote, urls)

    def _add_urls(self, remote: _Remote, urls: Iterable[str]) -> None:
        known = {parse_gateway_url(text).address for text in remote.urls}
        for text in urls:
            try:
                address = parse_gateway_url(text).address
            except ValueError:
                continue
            if address not in known and len(remote.urls) < URLS_MAX and len(text) <= URL_CHARS_MAX:
                known.add(address)
                remote.urls.append(text)
