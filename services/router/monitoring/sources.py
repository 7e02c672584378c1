"""Data sources for the monitoring endpoints."""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING

from msgspec import Struct, field
from msgspec.structs import replace

from natsfleet.router.connections.connect_handler import ConnectHandler
from natsfleet.router.connections.counts import ConnectionCounts
from natsfleet.router.connections.history import ClosedRing, RecentFailures
from natsfleet.router.connections.metadata import (
    ConnectionMetadata,
    client_from_accept,
    decode_metadata,
    pending_metadata,
)
from natsfleet.router.monitoring.counters import Counters, add_counters
from natsfleet.shared.accounts.registry import AccountNumbers
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.views import AccountView, ConnectionView, Totals
from natsfleet.shared.process.control import ReloadRejections
from natsfleet.shared.process.steps import Steps, convert_in_steps
from natsfleet.shared.process.usage_reports import ReportedUsage
from natsfleet.shared.system.jetstream_status import JetStreamSummary
from natsfleet.shared.system.reports import DuplicateLeafnode, EdgeSite, Enrolment, Harm, LongSteps, UnreachableIssuer
from natsfleet.shared.system.requests import Requester, RequestOptions
from natsfleet.shared.wire.go_json.fields import Duration

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.registry import LeafPeer
    from natsfleet.shared.cluster.gateways.remote_clusters import RemoteClusters
    from natsfleet.shared.cluster.routes.peer import Peer


class ProfilezOptions(RequestOptions, frozen=True, kw_only=True):
    go_type = "ProfilezEventOptions"

    name: str = ""
    debug: int = 0
    duration: Duration = 0


class MonitoringSources(Struct, frozen=True, kw_only=True):
    """The router state and callbacks that the endpoints use.

    `peers` returns the routes and `clusters` the gateway state. `known_servers` maps the IDs of servers seen in STATSZ
    events to their names. `reload` and `profile` start deferred requests. `jetstream_stats` returns the JetStream
    role's latest report.
    """

    server_id: str
    engine: ForwardingEngine
    connect_handler: ConnectHandler
    numbers: AccountNumbers
    ring: ClosedRing
    wall_ns: Callable[[], int]
    unique_id: Callable[[], str]
    peers: Callable[[], Sequence[Peer]]
    leafnodes: Callable[[], Sequence[LeafPeer]]
    clusters: Callable[[], RemoteClusters | None]
    known_servers: Callable[[], Mapping[str, str]]
    reload: Callable[[Requester], None]
    profile: Callable[[Requester, ProfilezOptions], None]
    is_lame_duck: Callable[[], bool]
    count_silent_routers: Callable[[], int] = int
    failures: RecentFailures = field(default_factory=RecentFailures)
    jetstream_stats: Callable[[], JetStreamSummary] = JetStreamSummary
    internal_errors: Callable[[], dict[str, int]] = dict
    long_steps: Callable[[], list[LongSteps]] = list
    separate_usage: ReportedUsage = field(default_factory=ReportedUsage)
    rejections: Callable[[], ReloadRejections] = ReloadRejections
    harms: Callable[[], list[Harm]] = list
    counts: ConnectionCounts = field(default_factory=ConnectionCounts)
    stopped_servers: Callable[[], dict[str, float]] = dict
    cluster_of: Callable[[str], str] = lambda server_id: ""
    unreachable_routes: Callable[[], list[str]] = list
    hub_errors: Callable[[], list[str]] = list
    duplicate_leafnodes: Callable[[], list[DuplicateLeafnode]] = list
    connected_sites: Callable[[], list[EdgeSite]] = list
    departed_sites: Callable[[], list[EdgeSite]] = list
    enrolment: Callable[[], Enrolment | None] = lambda: None
    ocsp_cache: Callable[[], Mapping[str, object]] = dict
    unreachable_issuers: Callable[[], list[UnreachableIssuer]] = list
    siblings: Callable[[], Sequence[Counters]] = tuple
    """The counters of the node's other routers."""
    sibling_links: Callable[[], Collection[int]] = tuple

    def leafnode_count(self, account: str) -> int:
        """Return the number of leafnode connections in an account."""
        return sum(peer.account == account for peer in self.leafnodes())

    def accounts(self, name: str = "") -> list[tuple[str, AccountView]]:
        """Return all configured accounts in number order, or only the named one."""
        configured = self.connect_handler.config.directory.accounts
        if name:
            views = self.engine.accounts([self.numbers.number(name)]) if name in configured else []
            return [(name, self.node_wide(name, view)) for view in views]
        named = ((self.numbers.name(view.number), view) for view in self.engine.accounts())
        return [(name, self.node_wide(name, view)) for name, view in named if name in configured]

    def account_names(self) -> list[str]:
        """Return the names of all configured accounts in number order."""
        return sorted(self.connect_handler.config.directory.accounts, key=self.numbers.number)

    def accounts_in_steps(self, name: str) -> Steps[list[tuple[str, AccountView]]]:
        """Like `accounts`."""

        def read(names: Sequence[str]) -> Iterator[tuple[str, AccountView]]:
            by_number = {self.numbers.number(each): each for each in names}
            for view in self.engine.accounts(list(by_number)):
                yield by_number[view.number], self.node_wide(by_number[view.number], view)

        return self.accounts(name) if name else (yield from convert_in_steps(read, self.account_names()))

    def node_wide(self, name: str, view: AccountView) -> AccountView:
        """Return an account's view including the clients of sibling routers."""
        for counters in self.siblings():
            view = counters.add_to(name, view)
        return view

    def label(self, account: str) -> str:
        """Return an account's display name."""
        return self.connect_handler.config.directory.label(account)

    def other_servers(self) -> dict[str, str]:
        """Return other servers' names by ID, including route peers that have not yet published STATSZ."""
        return {peer.info.server_id: peer.info.server_name or peer.info.server_id for peer in self.peers()} | dict(
            self.known_servers()
        )

    def totals(self) -> Totals:
        """Return node-wide counters, including connections that closed before handover."""
        totals = self.engine.totals()
        totals = replace(totals, total_conns=totals.total_conns + self.ring.handshake_failures)
        for counters in self.siblings():
            totals = add_counters(totals, counters.totals)
        return totals

    def metadata(self, view: ConnectionView) -> ConnectionMetadata:
        """Return an open connection's metadata, even if it has not sent CONNECT."""
        if view.metadata:
            return decode_metadata(view.metadata)
        client = self.connect_handler.pending_client(view.cid)
        if client is None and view.accept_info is not None:
            client = client_from_accept(view.cid, view.accept_info)
        if client is None:
            raise LookupError(f"no metadata for connection {view.cid}")
        metadata = pending_metadata(client)
        return metadata if view.account is None else replace(metadata, account=self.numbers.name(view.account))
