"""Which other clusters there are and how we are connected to them (reference: wire protocol 3.1, 3.4 to 3.6).

Promise: one outbound connection to each other cluster, any number of inbound ones. The `judge_` methods say whether a
server may join over a connection; the others follow what happens and return what is to be done about it. Pure: waiting is
in `gateways_loop`.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final, TypeAlias

from msgspec import Struct

from services.shared.config.route_urls import parse_gateway_url
from services.shared.member.gateways.gateway_info import (
    ALL_INTEREST_COMPLETE,
    ALL_INTEREST_STARTS,
    GOSSIP,
    URL_CHARS_MAX,
    URLS_MAX,
    GatewayConnect,
    GatewayInfo,
    GatewayMember,
    connect_line,
    render_gossip,
    render_info,
)
from services.shared.member.routes.pool import Rejection
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.quote import quote

CLUSTERS_MAX: Final = 256
"""Other clusters that are learned of."""


class Connection(Struct, frozen=True, kw_only=True):
    """A connection to a server of another cluster. `name` is the cluster's; outbound: it takes our messages."""

    cid: int
    name: str
    outbound: bool
    info: GatewayInfo
    ip: str
    port: int


class Tell(Struct, frozen=True, kw_only=True):
    """Send a line over a connection, also one to a server of our own cluster."""

    cid: int
    line: bytes


class Solicit(Struct, frozen=True, kw_only=True):
    """Another cluster is new: connect to it."""

    name: str


class Switch(Struct, frozen=True, kw_only=True):
    """The server behind an outbound connection starts to tell all that it wants of an account, or has told it."""

    cid: int
    account: bytes
    complete: bool


class Refuse(Struct, frozen=True, kw_only=True):
    """Close a connection, after an `-ERR`."""

    cid: int
    reason: CloseReason
    text: str


Action: TypeAlias = Tell | Solicit | Switch | Refuse


class Sibling(Struct, frozen=True, kw_only=True):
    """Another server of our own cluster: over which connection it hears of other clusters, where they reach it."""

    cid: int
    server_name: str
    url: str


class _Remote:
    """Another cluster."""

    __slots__ = ("configured", "outbound", "urls")

    def __init__(self, urls: Iterable[str], *, configured: bool) -> None:
        self.urls = list(urls)
        self.configured = configured
        self.outbound: Connection | None = None


class RemoteClusters:
    """The other clusters as this server sees them. `configured` has their URLs by name."""

    __slots__ = ("_inbound", "_member", "_reject_unknown", "_remotes", "_siblings")

    def __init__(
        self, member: GatewayMember, *, configured: Mapping[str, tuple[str, ...]], reject_unknown: bool
    ) -> None:
        self._member = member
        self._reject_unknown = reject_unknown
        self._remotes = {
            name: _Remote(urls, configured=True) for name, urls in configured.items() if name != member.name
        }
        self._inbound: dict[int, Connection] = {}
        self._siblings: dict[str, Sibling] = {}

    @property
    def name(self) -> str:
        """The name of this cluster."""
        return self._member.name

    @property
    def names(self) -> tuple[str, ...]:
        """The other clusters that are known."""
        return tuple(self._remotes)

    @property
    def url(self) -> str:
        """Where servers of other clusters reach this server."""
        return self._member.url

    @property
    def inbound(self) -> tuple[Connection, ...]:
        """The connections that bring messages."""
        return tuple(self._inbound.values())

    def outbound(self, name: str) -> Connection | None:
        """The connection that takes messages to a cluster."""
        remote = self._remotes.get(name)
        return None if remote is None else remote.outbound

    def is_configured(self, name: str) -> bool:
        """Whether the configuration names a cluster."""
        return name in self._remotes and self._remotes[name].configured

    def addresses(self, name: str) -> tuple[str, ...]:
        """Where the servers of a cluster are said to be, as `host:port`."""
        return tuple(dict.fromkeys(parse_gateway_url(text).address for text in self.urls(name)))

    def urls(self, name: str) -> tuple[str, ...]:
        """The same as URLs, of which configured ones may have credentials."""
        remote = self._remotes.get(name)
        return () if remote is None else tuple(remote.urls)

    def hears_from(self, name: str) -> bool:
        """Whether a server of the cluster is connected to us."""
        return any(connection.name == name for connection in self._inbound.values())

    def of_connection(self, cid: int) -> Connection | None:
        """A connection by its number."""
        outbound = (remote.outbound for remote in self._remotes.values())
        return self._inbound.get(cid) or next((c for c in outbound if c is not None and c.cid == cid), None)

    # What is said.

    def info(self) -> bytes:
        """Our INFO."""
        others = (sibling.url for sibling in self._siblings.values() if sibling.url)
        return render_info(self._member, tuple(dict.fromkeys((self._member.url, *others))))

    def connect(self, *, user: str, password: str) -> bytes:
        """Our CONNECT."""
        return connect_line(self._member, user=user, password=password)

    # What is judged.

    def judge_dialled(self, info: GatewayInfo, *, wanted: str) -> Rejection | None:
        """Whether a server that was dialled may join as one of the cluster `wanted`."""
        if not info.gateway:
            text = f"Attempt to connect to gateway {quote(wanted)} using wrong port"
            return Rejection(reason=CloseReason.INCORRECT_PORT, text=text)
        if info.gateway != wanted:
            return self._wrong_gateway(info.gateway, wanted=wanted)
        if self._is_taken(info.server_name):
            return Rejection(reason=CloseReason.DUPLICATE_SERVER_NAME)
        if self.outbound(wanted) is not None:
            return Rejection(reason=CloseReason.DUPLICATE_ROUTE, duplicate_of=wanted)
        return None

    def judge_connect(self, connect: GatewayConnect) -> Rejection | None:
        """Whether whoever sends this CONNECT may go on."""
        if not connect.gateway:
            return Rejection(reason=CloseReason.INCORRECT_PORT, text="attempted to connect to gateway port")
        return self._judge_name(connect.gateway)

    def judge_accepted(self, info: GatewayInfo, *, name: str) -> Rejection | None:
        """Whether a server that dialled us may join as one of the cluster `name`."""
        if self._is_taken(info.server_name):
            return Rejection(reason=CloseReason.DUPLICATE_SERVER_NAME)
        return self._judge_name(name)

    def _judge_name(self, name: str) -> Rejection | None:
        # A cluster of our own name would be sent our messages as if it were another.
        if name == self._member.name or (self._reject_unknown and not self.is_configured(name)):
            return Rejection(
                reason=CloseReason.WRONG_GATEWAY, text=f"Connection to gateway {quote(self._member.name)} rejected"
            )
        return None

    def _wrong_gateway(self, found: str, *, wanted: str) -> Rejection:
        text = (
            f"Connection from {quote(self._member.name)} rejected, wanted to connect to {quote(wanted)}, "
            f"this is {quote(found)}"
        )
        return Rejection(reason=CloseReason.WRONG_GATEWAY, text=text)

    def _is_taken(self, server_name: str) -> bool:
        """Whether a server of this cluster has the name."""
        names = {self._member.server_name, *(sibling.server_name for sibling in self._siblings.values())}
        return bool(server_name) and server_name in names

    # What happened.

    def join(self, connection: Connection) -> list[Action]:
        """A connection is up."""
        name, urls = connection.name, connection.info.urls
        if not connection.outbound:
            self._inbound[connection.cid] = connection
            told: list[Action] = [
                Tell(cid=connection.cid, line=self._gossip(other, within_cluster=False))
                for other in self._remotes
                if other != name
            ]
            return told + self.learn(name, urls)
        remote = self._remotes.setdefault(name, _Remote((), configured=False))
        remote.outbound = connection
        self._add_urls(remote, urls)
        line = self._gossip(name, within_cluster=True)
        return [Tell(cid=sibling.cid, line=line) for sibling in self._siblings.values()]

    def leave(self, cid: int) -> Connection | None:
        """A connection is gone; returns what it was."""
        connection = self.of_connection(cid)
        self._inbound.pop(cid, None)
        if connection is not None and connection.outbound:
            self._remotes[connection.name].outbound = None
        return connection

    def hear(self, cid: int, info: GatewayInfo) -> list[Action]:
        """INFO over a connection that is up."""
        connection = self.of_connection(cid)
        if connection is None:
            return []
        if info.command == GOSSIP:
            return self.learn(info.gateway, info.urls)
        if not connection.outbound:
            return self.learn(connection.name, info.urls)
        if info.gateway and info.gateway != connection.name:
            rejection = self._wrong_gateway(info.gateway, wanted=connection.name)
            return [Refuse(cid=cid, reason=rejection.reason, text=rejection.text)]
        if info.command in (ALL_INTEREST_STARTS, ALL_INTEREST_COMPLETE):
            complete = info.command == ALL_INTEREST_COMPLETE
            if info.account is None:
                word = "complete" if complete else "start"
                text = f"Account absent from receive-all-subscriptions-{word} command"
                return [Refuse(cid=cid, reason=CloseReason.PROTOCOL_VIOLATION, text=text)]
            return [Switch(cid=cid, account=info.account, complete=complete)]
        return self.learn(connection.name, info.urls)

    def learn(self, name: str, urls: Iterable[str]) -> list[Action]:
        """Somebody tells where servers of a cluster are."""
        if not name or name == self._member.name:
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
        """A cluster that was learned of cannot be reached."""
        remote = self._remotes.get(name)
        if remote is not None and not remote.configured and remote.outbound is None:
            del self._remotes[name]

    def member_is_at(self, server_id: str, sibling: Sibling) -> list[Action]:
        """A server of our own cluster is connected; nothing is done about what is known of it already."""
        if self._siblings.get(server_id) == sibling:
            return []
        before = self.info()
        self._siblings[server_id] = sibling
        known = [name for name, remote in self._remotes.items() if remote.outbound is not None]
        told: list[Action] = [Tell(cid=sibling.cid, line=self._gossip(name, within_cluster=True)) for name in known]
        return told + self._told_urls(before)

    def member_left(self, server_id: str) -> list[Action]:
        """A server of our own cluster is not connected any more."""
        before = self.info()
        self._siblings.pop(server_id, None)
        return self._told_urls(before)

    def _told_urls(self, before: bytes) -> list[Action]:
        info = self.info()
        return [] if info == before else [Tell(cid=cid, line=info) for cid in self._inbound]

    def _gossip(self, name: str, *, within_cluster: bool) -> bytes:
        return render_gossip(self._member, name, self.addresses(name), within_cluster=within_cluster)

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
