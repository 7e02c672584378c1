"""A topology: servers, links, accounts and clients. It is saved as JSON."""

from __future__ import annotations

from typing import Literal

from msgspec import Struct

ACCOUNTS = ("A", "B", "C", "D")
SUBJECTS = ("x.a", "x.b", "y.a", "y.b", "s.a", "t.a")
"""Every client sends a request to each of these."""


class Part(Struct, frozen=True, omit_defaults=True):
    """Shrinking resets fields to their defaults and removes the items of tuples."""


class Permissions(Part):
    publish_allow: tuple[str, ...] = ()
    publish_deny: tuple[str, ...] = ()
    subscribe_allow: tuple[str, ...] = ()
    subscribe_deny: tuple[str, ...] = ()


class Import(Part):
    kind: Literal["stream", "service"]
    importer: str
    exporter: str
    subject: str
    local_subject: str


class Mapping(Part):
    account: str
    source: str
    destination: str


class Rules(Part):
    """The account settings of the supercluster, or of one leaf cluster."""

    imports: tuple[Import, ...] = ()
    mappings: tuple[Mapping, ...] = ()


class Remote(Part):
    """Server N of a leaf cluster connects `account` to server N + `offset` of its hub, as a user with `permissions`."""

    account: str
    hub_account: str
    offset: int = 0
    permissions: Permissions = Permissions()
    deny_imports: tuple[str, ...] = ()
    deny_exports: tuple[str, ...] = ()


class Cluster(Part):
    """A leaf cluster if it has a `hub`. Gateways join all the others."""

    name: str
    size: int = 1
    hub: str = ""
    remotes: tuple[Remote, ...] = ()
    rules: Rules = Rules()

    def server(self, index: int) -> str:
        return f"{self.name}{index % self.size}"

    @property
    def servers(self) -> list[str]:
        return [self.server(index) for index in range(self.size)]


class Subscription(Part):
    """Subscriptions that are not `always` end or begin while the link is cut."""

    subject: str
    queue: str = ""
    period: Literal["always", "before", "after"] = "always"


class Client(Part):
    name: str
    cluster: str
    account: str
    server: int = 0
    subscriptions: tuple[Subscription, ...] = ()
    permissions: Permissions = Permissions()


class Cut(Part):
    """All connections to one kind of listener in a cluster are closed, and refused for a while."""

    cluster: str
    listener: Literal["cluster", "gateway", "leafnodes"]


class Topology(Part):
    """Without a `resolver`, accounts are configured. `nats_servers` stay nats-server in the run under test.

    With `old_inboxes`, replies cross gateways by interest instead of by their `_GR_.` prefix.
    """

    clusters: tuple[Cluster, ...]
    clients: tuple[Client, ...]
    rules: Rules = Rules()
    resolver: Literal["", "memory", "full", "cache", "url"] = ""
    cut: Cut | None = None
    nats_servers: tuple[str, ...] = ()
    old_inboxes: bool = False

    def cluster(self, name: str) -> Cluster:
        return next(cluster for cluster in self.clusters if cluster.name == name)

    @property
    def supercluster(self) -> list[Cluster]:
        return [cluster for cluster in self.clusters if not cluster.hub]

    def leaves_of(self, hub: Cluster) -> list[Cluster]:
        return [cluster for cluster in self.clusters if cluster.hub == hub.name]

    def listeners(self, cluster: Cluster) -> list[str]:
        """Return the blocks in which the cluster's servers accept other servers."""
        needs = {
            "cluster": cluster.size > 1,
            "gateway": not cluster.hub and len(self.supercluster) > 1,
            "leafnodes": bool(self.leaves_of(cluster)),
        }
        return [listener for listener, is_needed in needs.items() if is_needed]

    def is_valid(self) -> bool:
        names = {cluster.name for cluster in self.clusters}
        cut = self.cut
        return (
            bool(self.clients)
            and all(client.cluster in names for client in self.clients)
            and all(each.hub in names if each.remotes else not each.hub for each in self.clusters)
            and (cut is None or (cut.cluster in names and cut.listener in self.listeners(self.cluster(cut.cluster))))
        )
