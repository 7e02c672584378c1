"""Checks of an authenticated leafnode's CONNECT."""

from __future__ import annotations

from typing import Final

from services.router.auth.result import Rejected
from services.router.leafnodes.policy import LeafPolicy
from services.router.leafnodes.protocol import LeafConnect
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.quote import quote

SPACES_IN_CLUSTER: Final = "cluster name cannot contain spaces"
RESERVED_CLUSTER: Final = "cluster name is reserved"
SAME_CLUSTER: Final = "remote leafnode has same cluster name"
WRONG_PORT: Final = "attempted to connect to leaf node port"


def reject_leafnode(reason: CloseReason, text: str) -> Rejected:
    """Reject an authenticated leafnode. `text` is both sent and logged."""
    return Rejected(err_text=text, close_reason=reason, log_text=text)


def check_leafnode(connect: LeafConnect, *, policy: LeafPolicy, cluster: str) -> Rejected | None:
    """Return the first reason to reject the leafnode, in nats-server's order. `cluster` is the local cluster name."""
    if connect.lang:
        return reject_leafnode(CloseReason.INCORRECT_PORT, WRONG_PORT)
    if " " in connect.cluster:
        return reject_leafnode(CloseReason.PROTOCOL_VIOLATION, SPACES_IN_CLUSTER)
    if connect.cluster == "_":
        return reject_leafnode(CloseReason.PROTOCOL_VIOLATION, RESERVED_CLUSTER)
    if policy.is_too_old(connect.version):
        text = f"connection rejected since minimum version required is {quote(policy.min_version)}"
        return reject_leafnode(CloseReason.MINIMUM_VERSION_REQUIRED, text)
    if connect.gateway:
        text = f"Rejecting connection from gateway {quote(connect.gateway)} on the leafnode port"
        return reject_leafnode(CloseReason.WRONG_GATEWAY, text)
    if connect.cluster and connect.cluster == cluster:
        return reject_leafnode(CloseReason.CLUSTER_NAMES_IDENTICAL, SAME_CLUSTER)
    return None
