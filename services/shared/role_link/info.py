"""The engine's settings for a role link, and the INFO lines that a router and a jetstream_node exchange over it."""

from __future__ import annotations

from typing import Final, Literal, TypeAlias

import msgspec

from natsfleet.shared.engine.handover import Admission, ConnKind
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.engine.limits import UNLIMITED_PAYLOAD, UNLIMITED_SUBSCRIPTIONS

FIRST_LINK_CID: Final = 1 << 62
"""First connection ID for role links, far above any client ID."""

HubRefusal: TypeAlias = Literal["", "other_domain", "not_offered"]
"""Why a hub that was reached in the system account does not share its JetStream. Empty if none has declined."""


def is_link(cid: int) -> bool:
    """Return whether `cid` belongs to a role link."""
    return cid >= FIRST_LINK_CID


def link_handover(cid: int, *, kind: ConnKind, account: int = 0) -> Admission:
    """Build the handover for a role link: authenticated, trusted and without pings."""
    return Admission(
        cid=cid,
        account=account,
        permissions=None,
        options=ProtocolOptions(headers=True, no_responders=True),
        payload_max=UNLIMITED_PAYLOAD,
        subs_max=UNLIMITED_SUBSCRIPTIONS,
        ping_interval_ns=0,
        system=True,
        auth_timeout_ns=None,
        kind=kind,
    )


class RemoteCluster(msgspec.Struct, frozen=True):
    """A cluster behind a gateway."""

    name: str
    is_configured: bool = True
    is_connected: bool = False
    is_in_domain: bool = False
    """The connected server runs clustered natsfleet JetStream with this node's domain and system account."""


class RouterInfo(msgspec.Struct, frozen=True):
    """The router's view of the node and cluster. Sent on each new link and on every change."""

    expected_nodes: int
    """Upper bound on the number of JetStream nodes, based on the configured routes."""
    connected: frozenset[str] = frozenset()
    """IDs of the servers whose route pool is fully connected."""
    extends_hub: bool = False
    """This node is a leafnode in its hub's JetStream domain, and the hub provides JetStream."""
    joins_nats_server: bool = False
    """A route peer is a nats-server running JetStream in this node's domain."""
    lame_duck: bool = False
    reloaded_ns: int = 0
    """Time of the router's last config reload."""
    routed_nodes: int = 2
    """Like `expected_nodes`, but 1 if this is the only JetStream node of its cluster."""
    gateways: tuple[RemoteCluster, ...] = ()
    disconnected_accounts: frozenset[str] = frozenset()
    """Accounts whose leafnode remote has `jetstream_cluster_migrate` and is disconnected."""
    follows_claims: bool = False
    """Sent for a jetstream_node of release 1.2.0, which makes no claims without it."""
    hub_refusal: HubRefusal = ""
    hub_time_ns: int = 0
    """The present time of the last hub that has told its time, or 0."""
    silent_routers: int = 0
    """How many of the node's other routers have stopped answering."""
    wants_cluster_time: bool = False
    """The router has credentials that expire."""

    def reaches(self, server_id: str, cluster: str) -> bool:
        """Return whether all accounts have a route or gateway to a server."""
        return server_id in self.connected or any(
            remote.name == cluster and remote.is_connected for remote in self.gateways
        )


class JetStreamInfo(msgspec.Struct, frozen=True):
    """The jetstream_node's response to `RouterInfo`."""

    defers_to_hub: bool
    """This node does not handle API requests, so they may be forwarded to the hub."""
    cluster_time_ns: int | None = None
    """If set, this line reports only the time with which the cluster overrules the node's clock, or 0 if it does not."""


def info_line(info: msgspec.Struct) -> bytes:
    """Encode `info` as an INFO line."""
    return b"INFO " + msgspec.json.encode(info) + b"\r\n"
