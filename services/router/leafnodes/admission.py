"""Checks of an authenticated leafnode's CONNECT."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.router.leafnodes.policy import LeafPolicy
from services.router.leafnodes.protocol import LeafConnect
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.quote import quote

SPACES_IN_CLUSTER: Final = "cluster name cannot contain spaces"
RESERVED_CLUSTER: Final = "cluster name is reserved"
SAME_CLUSTER: Final = "remote leafnode has same cluster name"
WRONG_PORT: Final = "attempted to connect to leaf node port"


class LeafRejection(Struct, frozen=True, kw_only=True):
    """The reason for rejecting an authenticated leafnode."""

    reason: CloseReason
    text: str


def check_leafnode(connect: LeafConnect, *, policy: LeafPolicy, cluster: str) -> LeafRejection | None:
    """Return the first reason to reject the leafnode, in nats-server's order. `cluster` is the local cluster name."""
    if connect.lang:
        return LeafRejection(reason=CloseReason.INCORRECT_PORT, text=WRONG_PORT)
    if " " in connect.cluster:
        return LeafRejection(reason=CloseReason.PROTOCOL_VIOLATION, text=SPACES_IN_CLUSTER)
    if connect.cluster == "_":
        return LeafRejection(reason=CloseReason.PROTOCOL_VIOLATION, text=RESERVED_CLUSTER)
    if policy.is_too_old(connect.version):
        text = f"connection rejected since minimum version required is {quote(policy.min_version)}"
        return LeafRejection(reason=CloseReason.MINIMUM_VERSION_REQUIRED, text=text)
    if connect.gateway:
        text = f"Rejecting connection from gateway {quote(connect.gateway)} on the leafnode port"
        return LeafRejection(reason=CloseReason.WRONG_GATEWAY, text=text)
    if connect.cluster and connect.cluster == cluster:
        return LeafRejection(reason=CloseReason.CLUSTER_NAMES_IDENTICAL, text=SAME_CLUSTER)
    return None
