"""Describe leafnode connections in the `client` object of system events."""

from __future__ import annotations

from typing import Final

from natsfleet.router.connections.client_details import UNKNOWN_ACCOUNT
from natsfleet.router.leafnodes.registry import LeafPeer, PendingLeaf
from natsfleet.shared.system.events import EventClient

LEAFNODE: Final = "Leafnode"


def describe_leafnode(peer: LeafPeer) -> EventClient:
    """Describe an established leafnode connection. The name is omitted if the connection was solicited."""
    return EventClient(
        cid=peer.cid,
        ip=peer.ip,
        started_ns=peer.started_ns,
        account=peer.account,
        account_name=peer.account,
        user=peer.user,
        name="" if peer.solicited else peer.name,
        version=peer.version,
        kind=LEAFNODE,
    )


def describe_pending_leafnode(pending: PendingLeaf) -> EventClient:
    """Describe an unauthenticated leafnode by its claimed identity."""
    return EventClient(
        cid=pending.cid,
        ip=pending.ip,
        started_ns=pending.started_ns,
        account=UNKNOWN_ACCOUNT,
        user=pending.user,
        name=pending.name,
        version=pending.version,
        kind=LEAFNODE,
    )
