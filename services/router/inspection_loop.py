"""What lets others look at a router: requests of the system account, events, what has ended."""

from __future__ import annotations

import json
import random
import time
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any

import trio
from msgspec.structs import replace

from services.router.account_reports import RELAY_TAG
from services.router.admission.desk import Desk
from services.router.admission.directory import Listener
from services.router.closed_ring import ClosedRing
from services.router.own_traffic import OwnTraffic
from services.router.reload_requests import ReloadRequests
from services.router.rules import clustered
from services.router.system_events import Speaker, SystemEvents, is_event
from services.router.system_events_loop import system_events_loop
from services.router.system_requests import NO_SYSTEM_ACCOUNT, STATISTICS, SystemRequests
from services.shared.config.options.node import Options
from services.shared.engine.events import (
    Delivery,
)
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.views import AccountView
from services.shared.member.accounts import AccountNumbers
from services.shared.member.server_info import server_info
from services.shared.runtime.control import ReloadOutcome
from services.shared.runtime.role_plan import RolePlan
from services.shared.telemetry.log import Logger
from services.shared.wire.internal_subjects import JETSTREAM_STATS

if TYPE_CHECKING:
    from services.router.leafs.leaf_roster import LeafPeer
    from services.router.profile_requests_loop import ProfileRequests
    from services.router.role_links.siblings_loop import Query, Report, Siblings
    from services.router.views.endpoints import RouterEndpoints
    from services.router.views.sources import Sources
    from services.shared.member.gateways.remote_clusters import RemoteClusters
    from services.shared.member.routes.peer import Peer
    from services.shared.member.system_services import Asker


_ID_DIGITS = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_ID_CHARS = 22
_STREAMS_TAG = (1 << 15) - 1
"""What the role that keeps the node's streams tells of them is heard with this tag."""


class Inspection:
    """Wires the parts of a router that show it. `next_message` numbers what the server says of itself."""

    __slots__ = (
        "_desk",
        "_endpoints",
        "_engine",
        "_has_streams",
        "_in_force",
        "_info",
        "_log",
        "_next_message",
        "_numbers",
        "_nursery",
        "_own",
        "_plan",
        "_profiles",
        "_reloads",
        "_siblings",
        "_streams",
        "clusters",
        "events",
        "leafs",
        "peers",
        "requests",
        "ring",
        "unreachable_routes",
    )  # fmt: skip

    def __init__(
        self, plan: RolePlan, *, engine: Forwarding, own: OwnTraffic, desk: Desk, numbers: AccountNumbers,
        next_message: Callable[[], int], ask_reload: Callable[[int], None], log: Logger,
    ) -> None:  # fmt: skip
        self._own = own
        self._log = log
        self._info = server_info(plan.options, plan.identity)
        self._reloads = ReloadRequests(ask_reload)
        self._plan = plan
        self._engine = engine
        self._desk = desk
        self._numbers = numbers
        self._next_message = next_message
        self._endpoints: RouterEndpoints | None = None
        self._nursery: trio.Nursery | None = None
        self._siblings: Siblings | None = None
        self._profiles: ProfileRequests | None = None
        self._in_force = plan.options, plan.started_ns
        self.peers: Callable[[], Sequence[Peer]] = tuple
        self.leafs: Callable[[], Sequence[LeafPeer]] = tuple
        self.clusters: Callable[[], RemoteClusters | None] = lambda: None
        self.unreachable_routes: Callable[[], list[str]] = list
        self.ring = ClosedRing(plan.options.max_closed_clients)
        self._streams = b"{}"
        self._has_streams = plan.options.jetstream is not None and desk.rules.directory.system_account is not None
        self.requests = SystemRequests(
            own,
            numbers=numbers,
            server_id=plan.identity.server_id,
            load=self._load,
            streams_elsewhere=self._has_streams,
            log=log,
        )
        speaker = Speaker(
            server_id=plan.identity.server_id, block=self.block, statistics=self._statistics, figures=self._figures,
            draw_id=unique_id,
        )  # fmt: skip
        self.events = SystemEvents(
            own, engine=engine, numbers=numbers, speaker=speaker, now_ns=time.monotonic_ns()
        )  # fmt: skip
        self.requests.on_nudge = lambda: self.events.tell_statistics(now_ns=time.monotonic_ns())

    def open(self, nursery: trio.Nursery) -> int:
        """Answers from now on, in the account whose number is returned: the system account, or else one for role links
        only."""
        self._nursery = nursery
        name = self._desk.rules.directory.system_account
        number = self._numbers.number(name or NO_SYSTEM_ACCOUNT)
        is_first = self.events.speaks_for_node = self._plan.router_number == 1
        if name is None:
            self._engine.install_account(number)
        if is_first:
            self.requests.listen(number)
        if name is not None:
            if is_first and self._has_streams:
                self._own.subscribe(account=number, subject=JETSTREAM_STATS, tag=_STREAMS_TAG)
            if clustered(self._plan.options) or self._plan.options.gateway is not None:
                self.requests.relay.enable(number, inbox=f"$SYS._INBOX.{unique_id()}")
            self.events.leafs_of = lambda account: sum(peer.account == account for peer in self.leafs())
            self.events.open(number)
            if is_first:
                nursery.start_soon(system_events_loop, self.events, name="system events")
        self._serve_accounts()
        return number

    def include(self, siblings: Siblings) -> None:
        """Answers for the node's other routers, too."""
        self._siblings = siblings
        if self.events.speaks_for_node:
            self.events.of_node = self._sources().of_node
            siblings.on_account_change = self._accounts_changed

    def _accounts_changed(self, accounts: Sequence[str]) -> None:
        for account in accounts:
            self.events.left(account)

    def report(self, query: Query) -> Report:
        """This router's part of the answer that another router of the node is putting together."""
        from services.router.role_links.siblings_loop import Report
        from services.router.views.node_counters import Counters
        from services.shared.member.system_services import Asker

        own = replace(self._sources(), siblings=tuple)
        answer = (
            self.requests.answer(query.endpoint, query.body, Asker(account=query.account)) if query.endpoint else b""
        )
        return Report(query.id, Counters.of(own.totals(), own.accounts()), answer)

    def follow(self, options: Options, *, loaded_ns: int) -> None:
        """Other options are in force since `loaded_ns`, wall time; the desk has their rules already."""
        self.ring.resize(options.max_closed_clients)
        self._serve_accounts()
        self._in_force = options, loaded_ns
        self._info = server_info(options, self._plan.identity)
        if self._endpoints is not None:
            self._endpoints.follow(*self._in_force)

    def _serve_accounts(self) -> None:
        """Every account may ask about itself, as long as there is a system account that answers."""
        directory = self._desk.rules.directory
        if directory.system_account is not None:
            for account in directory.accounts.values():
                self.requests.serve(self._numbers.number(account.name), is_system=account.is_system)

    def take(self, event: Delivery) -> None:
        """Somebody asks or tells something: a `deliver` event."""
        if event.tag == _STREAMS_TAG:
            self._streams = event.payload
        elif event.tag == RELAY_TAG:
            self.requests.relay.take(event)
        elif is_event(event.tag):
            self.events.take(event, now_ns=time.monotonic_ns())
        elif self._siblings is not None and self._nursery is not None:
            self._nursery.start_soon(self.requests.take_for_node, event, self._siblings)
        else:
            self.requests.take(event)

    def reloaded(self, outcome: ReloadOutcome) -> None:
        """The supervisor has read the configuration again, or refused it: whoever asked for that hears of it."""
        asker = self._reloads.settled(outcome.ask_id)
        if asker is not None:
            self._own.publish(account=asker.number, subject=asker.reply, body=self._load().outcome(outcome.error))

    def block(self) -> dict[str, Any]:
        """The block about this server in its next message."""
        cluster = self._desk.rules.templates[Listener.CLIENT].cluster
        if cluster != self._info.cluster:
            self._info = replace(self._info, cluster=cluster)
        return self._info.block(seq=self._next_message(), now_ns=time.time_ns())

    def _statistics(self) -> bytes:
        from services.shared.member.system_services import ANYBODY

        answer = self._load().answer(STATISTICS, b"", asker=ANYBODY)
        assert answer is not None, "without filters everybody is meant"
        return answer

    def _figures(self, name: str, view: AccountView, leafs: int) -> dict[str, Any]:
        from services.router.views.accstatz import connections_event

        return connections_event(
            view, name=name, label=self._desk.rules.directory.label(name), leafs=leafs, event_id=unique_id(),
            now_ns=time.time_ns(), server={},
        )  # fmt: skip

    def _profile(self, asker: Asker, options: Mapping[str, Any]) -> None:
        # Only routers that somebody wants a profile of need this.
        from services.router.profile_requests_loop import ProfileRequests, Wanted

        if self._profiles is None:
            assert self._nursery is not None, "nobody asks before the router is open"
            self._profiles = ProfileRequests(self._nursery, self._tell, log=self._log)
        as_text = bool(options.get("debug"))
        self._profiles.begin(
            asker, Wanted(name=options["name"], duration_ns=options.get("duration", 0), as_text=as_text)
        )

    def _tell(self, asker: Asker, data: dict[str, Any]) -> None:
        self._own.publish(account=asker.number, subject=asker.reply, body=self._load().told(data))

    def _load(self) -> RouterEndpoints:
        if self._endpoints is not None:
            return self._endpoints
        # Only routers that somebody asks need this.
        from services.router.views.endpoints import RouterEndpoints

        self._endpoints = RouterEndpoints(self._plan, self._sources(), next_message=self._next_message)
        self._endpoints.follow(*self._in_force)
        return self._endpoints

    def _sources(self) -> Sources:
        from services.router.views.sources import Sources

        return Sources(
            server_id=self._plan.identity.server_id, engine=self._engine, desk=self._desk, numbers=self._numbers,
            ring=self.ring, wall_ns=time.time_ns, unique_id=unique_id, peers=self.peers, leafs=self.leafs,
            clusters=self.clusters, known=self.events.known.names, reload=self._reloads.begin,
            profile=self._profile, cluster_of=self.events.known.cluster_of,
            unreachable_routes=lambda: self.unreachable_routes(),
            is_leaving=lambda: self.events.is_leaving,
            streams=lambda: json.loads(self._streams),
            siblings=tuple if self._siblings is None else self._siblings.counters,
        )  # fmt: skip


def unique_id() -> str:
    """A name that no other event has."""
    return "".join(random.choices(_ID_DIGITS, k=_ID_CHARS))
