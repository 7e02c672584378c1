"""Build the `client` object of system events."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, Final

from services.router.auth.directory import ListenerKind, UserKind
from services.shared.accounts.registry import GLOBAL_ACCOUNT
from services.shared.system.events import EventClient

if TYPE_CHECKING:
    from services.router.leafnodes.connect_handler import PendingLeaf
    from services.router.leafnodes.registry import LeafPeer

UNKNOWN_ACCOUNT: Final = "N/A"
"""The account reported for an unauthenticated leafnode."""
LEAFNODE: Final = "Leafnode"


def describe_client(cid: int, metadata: Mapping[str, Any], *, rtt_ns: int = 0) -> EventClient:
    """Describe a client. An unauthenticated client is attributed to the global account."""
    account = metadata.get("account", GLOBAL_ACCOUNT)
    return EventClient(
        cid=cid,
        ip=metadata["ip"],
        started_ns=metadata["start"],
        account=account,
        account_name=metadata.get("account_name", account),
        user=metadata.get("user", ""),
        name=metadata.get("name", ""),
        lang=metadata.get("lang", ""),
        version=metadata.get("version", ""),
        rtt_ns=rtt_ns,
        jwt=metadata.get("jwt", ""),
        issuer=account if metadata.get("kind") == UserKind.NKEY.value else metadata.get("issuer", ""),
        tags=tuple(metadata.get("tags", ())),
        client_type="websocket" if metadata["listener"] == ListenerKind.WEBSOCKET.value else "nats",
    )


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
