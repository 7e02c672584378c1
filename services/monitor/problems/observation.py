"""What the servers report at one moment."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.monitor.cluster.quorum import GroupQuorum
from natsfleet.monitor.system.client import ServerRef, ServerReply
from natsfleet.monitor.system.views import Leafnode, Statistics
from natsfleet.shared.system.reports import JetStreamReport, RouterReport

HEARTBEAT_LATE_S: Final = 13
RESTART_GRACE_S: Final = 60
START_GRACE_S: Final = 10


class Server(Struct, frozen=True):
    """A server that has responded. A nats-server has no `router` report."""

    ref: ServerRef
    statistics: Statistics
    router: RouterReport | None = None


class Observation(Struct, frozen=True, kw_only=True):
    """The servers' reports. Times are Unix seconds."""

    now_s: float
    known: list[Server | ServerReply] = []
    """Each server that was asked, or its error. Several may have the same name."""
    servers: dict[str, Server] = {}
    """Those that have responded, by name, the local one first."""
    silent: list[str] = []
    """The known servers that have not responded."""
    late: list[str] = []
    """The servers with a request that was still under way at the deadline."""
    jetstream: list[JetStreamReport] = []
    groups: list[GroupQuorum] = []
    """The meta group, and the streams that may lack a replica."""
    leafnodes: list[Leafnode] = []
    """Collected only if some leafnode has disconnected, or is expected."""
    last_heard_s: dict[str, float] = {}
    growth: dict[str, float] = {}
    """By server, how many bytes its streams have gained per second."""
    local_name: str = ""

    @property
    def missing(self) -> list[str]:
        """The servers that do not respond, including the members of the meta group that are down."""
        members = (replica.server for group in self.groups if not group.stream for replica in group.replicas)
        reachable = {name for report in self.jetstream for name in report.reachable}
        # A heartbeat comes every ten seconds, and those of JetStream more often.
        heard = {name for name in self.late if self.last_heard_s.get(name, self.now_s) > self.now_s - HEARTBEAT_LATE_S}
        gone = {*self.silent} - heard - self.stopped.keys()
        return sorted((gone | (set(members) - reachable)) - self.servers.keys())

    @property
    def absent(self) -> list[str]:
        """The servers of which nothing is known: the missing ones and the slow ones, but no leafnode that has left."""
        routers = [each.router for each in self.servers.values() if each.router]
        departed = {site.name for router in routers for site in router.departed_leafnodes}
        slow = set(self.silent) - self.stopped.keys()
        return sorted({*self.missing, *slow} - departed)

    @property
    def may_hide_sites(self) -> bool:
        """Whether a site may be connected to a server that has neither listed its sites nor announced its shutdown."""
        unheard = set(self.absent)
        for name in self.late:
            if name in self.servers and self.servers[name].router is None:
                unheard.add(name)
        return bool(unheard - self.stopped.keys())

    @property
    def absent_jetstream(self) -> set[str]:
        """The JetStream nodes without a report."""
        expected = {replica.server for group in self.groups if not group.stream for replica in group.replicas}
        local = self.servers.get(self.local_name)
        if local is None or (local.router is not None and local.router.has_jetstream):
            expected.add(self.local_name)
        return expected - {report.name for report in self.jetstream}

    @property
    def stopped(self) -> dict[str, float]:
        """The servers that have announced their shutdown, with the seconds since each was last heard."""
        routers = {name: each.router for name, each in self.servers.items() if each.router}
        absences = sorted(
            (each for router in routers.values() for each in router.stopped_servers.items()), reverse=True
        )
        return dict(absences) | {name: 0 for name, router in routers.items() if router.is_lame_duck}

    @property
    def restarting(self) -> set[str]:
        """The servers that are stopping in good order, have just done so, or have just started."""
        starts = {name: each.router.started_s for name, each in self.servers.items() if each.router}
        started = {name for name, started_s in starts.items() if started_s > self.now_s - START_GRACE_S}
        return started | {name for name, absent_s in self.stopped.items() if absent_s < RESTART_GRACE_S}
