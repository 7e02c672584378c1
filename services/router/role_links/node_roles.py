"""Connect a router to the other roles on its node. Code for a role is imported only if the node has that role."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final

import trio

from natsfleet.router.lifecycle.shutdown import wait_until
from natsfleet.router.role_links.links import RoleLinks
from natsfleet.router.system.service import SystemService
from natsfleet.shared.cluster.advertised import AdvertisedCluster
from natsfleet.shared.config.options.node import Options, needs_resolver_role
from natsfleet.shared.engine.native import ForwardingEngine, set_certificate_time
from natsfleet.shared.process.control import ControlChannel
from natsfleet.shared.process.role_plan import ROUTER_ROLE, RolePlan
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.telemetry.log import Logger

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.connector import RemoteOutages
    from natsfleet.router.leafnodes.shared_domain import SharedDomain
    from natsfleet.router.monitoring.routers.siblings import Siblings
    from natsfleet.router.role_links.jetstream_link import JetStreamLink
    from natsfleet.shared.accounts.jwt_relay import AccountRelay
    from natsfleet.shared.cluster.gateways.service import GatewayService
    from natsfleet.shared.cluster.routes.service import RouteService

SIBLING_TIMEOUT_S: Final = 1.5
"""How long a router that stops waits for the node's other routers."""
FIRST_ROUTER_TIMEOUT_S: Final = 15.0
"""How long a further router that starts waits for the first one, whose own waits are shorter."""


class NodeRoles:
    """Propagates router state to the other roles. `account` is the system account's number."""

    def __init__(
        self, plan: RolePlan, channel: ControlChannel | None, engine: ForwardingEngine, *, account: int, log: Logger
    ) -> None:
        self._plan = plan
        self._engine = engine
        self._log = log
        self._routes = _routes(plan.options)
        self._cluster: RouteService | None = None
        self._domain: SharedDomain | None = None
        self._defers_to_hub = False
        self._joins_nats_server = False
        self.on_api_forwarding: Callable[[], None] = lambda: None
        """Called when JetStream API requests must start being forwarded to nats-server."""
        self._on_overruled: Callable[[int], None] = lambda time_ns: None
        self._is_overruled = False
        self._jetstream: JetStreamLink | None = None
        self._siblings: Siblings | None = None
        self.links = RoleLinks(plan, engine, account=account, log=log)
        self.resolver: AccountRelay | None = None
        """Set if the resolver is started separately."""
        if plan.options.jetstream is not None and plan.router_number == 1:
            from natsfleet.router.role_links.jetstream_link import JetStreamLink

            self._jetstream = JetStreamLink(engine, routes=self._routes, on_deferral=self._defer)
            self._jetstream.on_cluster_time = self.hear_cluster_time
            self.links.handlers["jetstream"] = self._jetstream
        if plan.is_separate and needs_resolver_role(plan.options) and channel is not None:
            from natsfleet.shared.accounts.jwt_relay import AccountRelay

            self.resolver = AccountRelay(plan, channel, engine, account=account)

    def join_siblings(
        self, nursery: trio.Nursery, system: SystemService, on_cluster: Callable[[AdvertisedCluster], None]
    ) -> None:
        """Share monitoring data and the advertised cluster with the node's other routers."""
        from natsfleet.router.monitoring.routers.siblings import Siblings

        self._siblings = Siblings(self._engine, report=system.report, on_cluster=on_cluster, log=self._log)
        self._siblings.on_api_forwarding = self.on_api_forwarding
        self._siblings.on_cluster_time = self.hear_cluster_time
        self.links.handlers["sibling"] = self._siblings
        system.attach_siblings(self._siblings)
        if self._plan.router_number == 1:
            nursery.start_soon(self._siblings.poll, self._report_silent_routers, name="siblings")

    def _report_silent_routers(self, count: int) -> None:
        if self._jetstream is not None:
            self._jetstream.report_silent_routers(count)

    def watch_routes(self, cluster: RouteService) -> None:
        """Start reporting route changes to the JetStream role."""
        self._cluster = cluster
        self.links.on_raft_offer = cluster.raft.add_offer
        cluster.on_routes = cluster.dialer.on_identified = self._routes_changed

    def watch_gateways(self, gateways: GatewayService) -> None:
        """Start reporting gateway changes to the JetStream role."""
        if (link := self._jetstream) is not None:
            gateways.on_change = lambda: link.update_gateways(gateways.clusters)
            gateways.on_change()

    def _routes_changed(self) -> None:
        peers = self._cluster.mesh.peers if self._cluster is not None else ()
        domain = self._plan.options.js_domain.name
        # Never reset: an outage of those servers must not start a second meta group.
        if not self._joins_nats_server and any(peer.info.runs_foreign_jetstream(domain) for peer in peers):
            self._joins_nats_server = True
            if self._jetstream is not None:
                self._jetstream.join_nats_server()
            self._forward_api()
        if self._jetstream is not None and (cluster := self._cluster) is not None:
            # A list of URLs tells the size of the cluster. A single name tells it by its addresses.
            further = cluster.dialer.unreached.get(self._routes[0], []) if len(self._routes) == 1 else []
            self._jetstream.update_routes(
                cluster.mesh, configured=(*self._routes, *further), reached=cluster.dialer.server_ids
            )

    def _forward_api(self) -> None:
        if self._joins_nats_server and (self._jetstream is None or self._defers_to_hub):
            self.on_api_forwarding()
            if self._siblings is not None:
                self._siblings.forward_api()

    def unreachable_routes(self) -> list[str]:
        """Return the `host:port` of each configured route that is not connected."""
        if self._cluster is None:
            return []
        connected, reached = {"", *self._cluster.mesh.servers}, self._cluster.dialer.server_ids
        urls = [url.rpartition("@")[2].rpartition("//")[2] for url in self._routes if reached.get(url) not in connected]
        return [*urls, *(address for further in self._cluster.dialer.unreached.values() for address in further)]

    def watch_hubs(self, domain: SharedDomain, outages: RemoteOutages) -> None:
        """Let the JetStream role decide whether API requests go to a hub that shares its domain, and report outages."""
        if self._jetstream is not None:
            outages.on_change = self._jetstream.update_outages
            self._domain = domain
            domain.on_offer = self._jetstream.extend_hub
            domain.on_refusal = self._jetstream.report_refusal
            domain.defer(self._defers_to_hub)

    def report_hub_time(self, time_ns: int) -> None:
        """Pass a hub's present time to the JetStream role."""
        if self._jetstream is not None:
            self._jetstream.report_hub_time(time_ns)

    def follow_cluster_time(self, on_overruled: Callable[[int], None]) -> None:
        """Give the wall clock the cluster's time. `on_overruled` gets it regularly while the two differ, and then 0."""
        self._on_overruled = on_overruled
        if self._jetstream is not None:
            self._jetstream.ask_for_cluster_time()

    def hear_cluster_time(self, time_ns: int) -> None:
        """Take the time with which the cluster overrules this node's clock. It is 0 if the cluster does not."""
        WALL_CLOCK.hear_cluster(time_ns)
        set_certificate_time(time_ns)
        if time_ns or self._is_overruled:
            from natsfleet.shared.net.certificate_time import set_https_time  # Lazy import: it loads OpenSSL.

            set_https_time(time_ns)
            self._on_overruled(time_ns)
        self._is_overruled = time_ns != 0
        if self._siblings is not None and self._plan.router_number == 1:
            self._siblings.announce_cluster_time(time_ns)

    def _defer(self, defers: bool) -> None:
        self._defers_to_hub = defers
        self._forward_api()
        if self._domain is not None:
            self._domain.defer(defers)

    def cluster_changed(self, advertised: AdvertisedCluster) -> None:
        """Send the new cluster name and URLs to sibling routers."""
        if self._siblings is not None and self._plan.router_number == 1:
            self._siblings.announce(advertised)

    async def open_with_siblings(self) -> None:
        """On a further router, wait until the first one is open. Before that, requests would get "no responders"."""
        if self._siblings is None:
            return
        if self._plan.router_number == 1:
            self._siblings.announce_serving()
            return
        with trio.move_on_after(FIRST_ROUTER_TIMEOUT_S):
            await self._siblings.first_is_serving.wait()

    def enter_lame_duck(self) -> None:
        """Notify the JetStream role of lame duck mode."""
        if self._jetstream is not None:
            self._jetstream.enter_lame_duck()

    async def receive_from_first_router(self) -> None:
        """On a further router, wait for what the first one has sent so far, such as JetStream's last responses."""
        if self._siblings is not None and (link := self.links.find(f"{ROUTER_ROLE}-1")) is not None:
            with trio.move_on_after(SIBLING_TIMEOUT_S):
                await self._siblings.round_trip(link)

    async def wait_for_further_routers(self) -> None:
        """On the first router, wait until the others have exited. Their clients' responses and events pass through it."""
        if (siblings := self._siblings) is not None and self._plan.router_number == 1:
            await wait_until(lambda: not siblings.links(), timeout_s=SIBLING_TIMEOUT_S)

    def on_reload(self, options: Options, *, file_read_ns: int | None) -> None:
        """Propagate reloaded options. `file_read_ns` is None if only accounts changed."""
        self._routes = _routes(options)
        self._routes_changed()
        if self.resolver is not None:
            self.resolver.options = options
        if self._jetstream is not None and file_read_ns is not None:
            self._jetstream.on_reload(file_read_ns)


def _routes(options: Options) -> tuple[str, ...]:
    return options.cluster.routes if options.cluster is not None else ()
