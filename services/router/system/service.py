"""Starts the system account's services, and passes messages, connection events and reloads to them."""

from __future__ import annotations

import time
from collections.abc import Callable, Collection, Iterable
from typing import TYPE_CHECKING

import trio

from natsfleet.router.config.compiler import enabled_cluster
from natsfleet.router.connections.history import ClosedConnection
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.system.client import SystemClient
from natsfleet.router.system.events import EventSource, SystemEvents, is_event
from natsfleet.router.system.limits.service import AccountLimits, Surroundings
from natsfleet.router.system.limits.tracker import PeerLinks
from natsfleet.router.system.measurements import Measurements
from natsfleet.router.system.monitoring import Monitoring
from natsfleet.router.system.peer_requests import PeerRequests
from natsfleet.router.system.report_relay import RELAY_TAG
from natsfleet.router.system.requests import NO_SYSTEM_ACCOUNT, WAITING_MAX, SystemRequests
from natsfleet.router.system.role_counts import INTERNAL_ERRORS_TAG, LONG_STEPS_TAG, ROLE_USAGE_TAG
from natsfleet.router.system.sender import Sender, unique_id
from natsfleet.router.system.subscriber_counts import NSUBS, NodeLayout, SubscriberCounts
from natsfleet.router.system.topology import Topology, may_have_servers
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.handover import Admission
from natsfleet.shared.process.batches import StepQueue
from natsfleet.shared.process.role_plan import LEAF_LISTENER, RolePlan
from natsfleet.shared.process.ticks import deadline_after
from natsfleet.shared.system.events import AUTH_ERROR, Disconnection, EventClient, disconnect_event
from natsfleet.shared.wire.internal_subjects import JETSTREAM_STATS, ROLE_USAGE
from natsfleet.shared.wire.json_text import encode_json

if TYPE_CHECKING:
    from natsfleet.router.leafnodes.service import LeafnodeService
    from natsfleet.router.monitoring.routers.siblings import Query, Report, Siblings


_JETSTREAM_STATS_TAG = (1 << 15) - 1
"""Subscription tag for statistics published by this node's JetStream role."""


class SystemService:
    """Owns the router's `$SYS` services. `request_reload` asks the supervisor for a config reload."""

    def __init__(
        self,
        plan: RolePlan,
        core: RouterCore,
        topology: Topology,
        nursery: trio.Nursery,
        *,
        request_reload: Callable[[int], None],
    ) -> None:
        engine, connect_handler, numbers, log = core.engine, core.connect_handler, core.numbers, core.log
        self._system_client = system_client = SystemClient(engine=engine, log=log, options=plan.options.log)
        self._sender = Sender(plan, connect_handler)
        self._plan = plan
        self._options = plan.options
        self._core = core
        self._accounts = connect_handler.config.directory.accounts
        self._connect_handler = connect_handler
        self._numbers = numbers
        self._nursery = nursery
        self._siblings: Siblings | None = None
        self._topology = topology
        self.monitoring: Monitoring = Monitoring(
            plan,
            core,
            topology,
            system_client,
            nursery,
            sender=self._sender,
            events=lambda: self.events,
            request_reload=request_reload,
        )
        self._has_jetstream = (
            plan.options.jetstream is not None and connect_handler.config.directory.system_account is not None
        )
        self.requests = SystemRequests(
            system_client,
            numbers=numbers,
            server_id=plan.identity.server_id,
            load=self.monitoring.load_endpoints,
            has_jetstream=self._has_jetstream,
            log=log,
            responses=StepQueue(nursery, name="system request", waiting_max=WAITING_MAX),
        )
        source = EventSource(
            server_id=plan.identity.server_id,
            server_block=self._sender.next_block,
            statistics=self.monitoring.encode_statsz,
            account_stats=self.monitoring.build_account_stats,
            new_id=unique_id,
        )
        self.events: SystemEvents = SystemEvents(
            system_client, engine=engine, numbers=numbers, source=source, now_ns=time.monotonic_ns(), log=log
        )
        self.requests.on_statsz_ping = lambda: self.events.publish_statsz(now_ns=time.monotonic_ns())

    def start(self) -> int:
        """Start serving and return the system account's number.

        Without a system account, use an internal one for role links.
        """
        name = self._connect_handler.config.directory.system_account
        number = self._numbers.number(name or NO_SYSTEM_ACCOUNT)
        is_first = self.events.is_primary = self._plan.router_number == 1
        if name is None:
            self._core.engine.install_account(number)
        self._start_peer_requests(number)
        self.measurements = Measurements(
            self._plan,
            self._core,
            self._system_client,
            self.peers,
            self._nursery,
            sender=self._sender,
            system_number=number,
        )
        self.monitoring.internal_errors.start(self._system_client, number, self._core.log)
        self.monitoring.long_steps.start(self._system_client, number)
        if is_first and self._plan.is_separate:
            self._system_client.subscribe(account=number, subject=ROLE_USAGE, tag=ROLE_USAGE_TAG)
        self._nursery.start_soon(self.monitoring.harms.run, name="refusals")
        if is_first:
            self.requests.listen(number)
        if name is not None:
            self._subscriber_counts.listen()
            if is_first and self._has_jetstream:
                self._system_client.subscribe(account=number, subject=JETSTREAM_STATS, tag=_JETSTREAM_STATS_TAG)
            if enabled_cluster(self._plan.options) or self._plan.options.gateway is not None:
                self.requests.relay.enable(number, inbox=f"$SYS._INBOX.{unique_id()}")
            self.events.leafnode_count = lambda account: self._core.counts.local[account].leafnodes
            self.events.start(number)
            if is_first:
                self._nursery.start_soon(self._run_heartbeat, name="system events")
        self._serve_accounts()
        self._track_servers(self._accounts)
        self._limits.usage.prepare_for(self._accounts)
        self.measurements.listen_for_latency(self._accounts)
        return number

    def _start_peer_requests(self, account: int) -> None:
        core, topology, server_id = self._core, self._topology, self._plan.identity.server_id
        self.peers = peers = PeerRequests(
            self._system_client, account=account, server_id=server_id, inbox=f"$SYS._INBOX.{unique_id()}", log=core.log
        )
        surroundings = Surroundings(
            events=self.events,
            links=PeerLinks(routes=topology.route_links, gateways=topology.gateway_links),
            leafnodes=topology.leafnodes,
            respond=self._list_connections,
            flush=self.flush,
        )
        self._limits = AccountLimits(core, peers, surroundings, self._nursery)
        layout = NodeLayout(
            is_primary=self.events.is_primary,
            may_have_servers=may_have_servers(self._plan.options),
            is_peer=lambda cid: self.requests.is_peer(cid) or any(peer.cid == cid for peer in topology.leafnodes()),
            leafnodes=topology.leafnodes,
            ask_siblings=self._count_in_siblings,
        )
        self._subscriber_counts = SubscriberCounts(core, peers, layout, self._nursery)

    def _track_servers(self, accounts: Iterable[str]) -> None:
        """Count other servers' connections once one of `accounts` has a limit, or a resolver can load one that has."""
        directory, options = self._connect_handler.config.directory, self._options
        can_track = self.events.is_primary and directory.system_account is not None and may_have_servers(options)
        if can_track and (directory.has_resolver or any(map(self._limits.is_limited, accounts))):
            self._limits.track_servers()

    async def wait_for_counts(self) -> None:
        """Wait, for a limited time, until the connection counts of all route peers are known."""
        await self._limits.wait_current()

    def _list_connections(self, account: str, body: bytes) -> bytes:
        from natsfleet.shared.system.requests import Requester

        return self.requests.build_response("ACCOUNT.CONNZ", body, Requester(account=account))

    async def _count_in_siblings(self, body: bytes) -> list[bytes]:
        if self._siblings is None:
            return []
        from natsfleet.router.monitoring.routers.siblings import Query

        return await self._siblings.query(Query(endpoint=NSUBS, body=body))

    async def _run_heartbeat(self) -> None:
        while True:
            due_ns = self.events.tick(now_ns=time.monotonic_ns())
            await trio.sleep_until(deadline_after(due_ns - time.monotonic_ns()))

    def flush(self, *, from_engine: bool = False) -> None:
        """Publish queued system events. Set `from_engine` only if all of them originated in the engine."""
        self._limits.flush()
        self.events.flush(now_ns=time.monotonic_ns(), wall_ns=time.time_ns(), from_engine=from_engine)

    def on_authorized(self, handover: Admission, account: str, previous_account: str) -> None:
        """Queue system events for an authorized client. `previous_account` is empty on its first CONNECT."""
        if previous_account and previous_account != account:
            self.events.account_changed(previous_account)
        self.events.client_connected(handover.cid, account, handover.metadata)

    def on_auth_error(self, client: EventClient, reason: str) -> None:
        """Count a failed login, and publish it in `client.account`."""
        self.monitoring.failures.on_login_refused(client.ip, time.time())
        directory = self._connect_handler.config.directory
        if directory.system_account is not None and client.account in directory.accounts:
            failed = Disconnection(
                client=client, stopped_ns=time.time_ns(), sent=(0, 0), received=(0, 0), reason=reason
            )
            body = encode_json(disconnect_event(failed, event_id=unique_id(), server=self._sender.next_block()))
            self._system_client.publish(account=self._numbers.number(client.account), subject=AUTH_ERROR, body=body)

    def attach_leafnodes(self, leafnodes: LeafnodeService) -> None:
        from natsfleet.router.system.leafnode_reports import LeafnodeReports  # Lazy import: most nodes have none.

        reports = LeafnodeReports(
            self._core,
            leafnodes.registry,
            self.events,
            self.peers,
            self._nursery,
            sender=self._sender,
            monitoring=self.monitoring,
            has_jetstream=self._has_jetstream,
            flush=self.flush,
        )
        leafnodes.connect_handler.on_connected = reports.on_connected
        leafnodes.on_status_wanted = reports.report_to_hub
        if LEAF_LISTENER in self._plan.sockets:
            has_peers = enabled_cluster(self._options) is not None or self._options.gateway is not None
            reports.compare_sites(leafnodes.connect_handler, self._topology, has_peers=has_peers)

    def on_handshake_failed(self, closed: ClosedConnection, is_harm: bool) -> None:
        """Publish the disconnect event for a client that closed before handover, and count it if it `is_harm`."""
        if is_harm:
            self.monitoring.harms.on_closed(closed)
        self.events.client_disconnected(closed)
        self.flush()

    def attach_siblings(self, siblings: Siblings) -> None:
        """Include the node's other routers in responses and events."""
        self._siblings = siblings
        self._limits.attach_siblings(siblings)
        self.monitoring.attach_siblings(siblings)

    def report(self, query: Query) -> Report:
        """Build this router's part of a response that a sibling router is aggregating."""
        from natsfleet.router.monitoring.routers.siblings import Report
        from natsfleet.shared.system.requests import Requester

        response = b""
        if query.endpoint == NSUBS:
            response = self._subscriber_counts.count_locally(query.body)
        elif query.endpoint:
            response = self.requests.build_response(query.endpoint, query.body, Requester(account=query.account))
        return Report(query.id, self.monitoring.count_locally(), response)

    def reload(self, options: Options, *, loaded_ns: int) -> None:
        """Apply options loaded at wall-clock time `loaded_ns`. The CONNECT handler must be updated first."""
        self._system_client.reload(options.log)
        self._serve_accounts()
        self._drop_removed(self._accounts)
        self._options = options
        self._sender.reload(options)
        self.monitoring.reload(options, loaded_ns=loaded_ns)
        accounts = self._connect_handler.config.directory.accounts
        self.measurements.listen_for_latency(accounts)
        self._apply_limits([name for name, account in accounts.items() if self._accounts.get(name) != account])

    def change_accounts(self, names: Collection[str], options: Options, *, loaded_ns: int) -> None:
        """Apply options that differ only in these accounts. The CONNECT handler must be updated first."""
        self._serve_accounts(names)
        self._drop_removed(names)
        self._options = options
        self.monitoring.change_accounts(options, loaded_ns=loaded_ns)
        self.measurements.listen_for_latency(names)
        self._apply_limits(names)

    def _apply_limits(self, changed: Collection[str]) -> None:
        self._accounts = self._connect_handler.config.directory.accounts
        self._track_servers(changed)
        self._limits.usage.prepare_for(changed)
        self._limits.apply(changed)

    def _serve_accounts(self, names: Collection[str] | None = None) -> None:
        """Enable the monitoring requests in these accounts or in all, provided there is a system account."""
        directory = self._connect_handler.config.directory
        if directory.system_account is not None:
            for account in filter(None, map(directory.accounts.get, directory.accounts if names is None else names)):
                self.requests.serve_account(self._numbers.number(account.name), is_system=account.is_system)

    def _drop_removed(self, names: Iterable[str]) -> None:
        """End the monitoring requests in those of these accounts that no longer exist."""
        accounts = self._connect_handler.config.directory.accounts
        for name in names:
            if name not in accounts:
                self.requests.drop_account(self._numbers.number(name))

    def on_message(self, event: Delivery) -> None:
        """Handle a message delivered to one of the server's internal subscriptions."""
        if self.peers.on_message(event):
            return
        if event.tag == _JETSTREAM_STATS_TAG:
            self.monitoring.jetstream_stats = event.payload
        elif event.tag == INTERNAL_ERRORS_TAG:
            self.monitoring.internal_errors.on_message(event)
        elif event.tag == LONG_STEPS_TAG:
            self.monitoring.long_steps.on_payload(event.payload)
        elif event.tag == ROLE_USAGE_TAG:
            self.monitoring.separate_usage.on_payload(event.payload)
        elif event.tag == RELAY_TAG:
            self.requests.relay.on_response(event)
        elif is_event(event.tag):
            self.events.on_message(event, now_ns=time.monotonic_ns())
        elif self._siblings is not None:
            self._nursery.start_soon(self.requests.handle_with_siblings, event, self._siblings)
        else:
            self.requests.handle(event)
