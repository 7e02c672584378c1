"""What the servers report at one moment."""

from __future__ import annotations

from msgspec import Struct

from services.monitor.cluster.quorum import GroupQuorum
from services.monitor.system.client import ServerRef
from services.monitor.system.views import Leafnode, Statistics
from services.shared.system.reports import JetStreamReport, RouterReport


class Server(Struct, frozen=True):
    """A server that has responded. A nats-server has no `router` report."""

    ref: ServerRef
    statistics: Statistics
    router: RouterReport | None = None


class Observation(Struct, frozen=True, kw_only=True):
    """The servers' reports. Times are Unix seconds."""

    now_s: float
    servers: dict[str, Server] = {}
    """By name, the local one first."""
    silent: list[str] = []
    """The known servers that have not responded."""
    jetstream: list[JetStreamReport] = []
    groups: list[GroupQuorum] = []
    """The meta group, and the streams that may lack a replica."""
    leafnodes: list[Leafnode] = []
    """Collected only if some leafnode has disconnected."""
    last_heard_s: dict[str, float] = {}
    growth: dict[str, float] = {}
    """By server, how many bytes its streams have gained per second."""
    local_name: str = ""

    @property
    def missing(self) -> list[str]:
        """The servers that do not respond, including the members of the meta group that are down."""
        members = (replica.server for group in self.groups if not group.stream for replica in group.replicas)
        reachable = {name for report in self.jetstream for name in report.reachable}
        return sorted({*self.silent, *(set(members) - reachable)} - self.servers.keys())
