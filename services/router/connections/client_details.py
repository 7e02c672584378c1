"""Describe clients in the `client` object of system events."""

from __future__ import annotations

from typing import Final

from services.router.auth.directory import UserKind
from services.router.connections.metadata import ConnectionMetadata
from services.shared.accounts.registry import GLOBAL_ACCOUNT
from services.shared.system.events import EventClient

UNKNOWN_ACCOUNT: Final = "N/A"
"""The account reported for an unauthenticated leafnode."""


def describe_client(cid: int, metadata: ConnectionMetadata, *, rtt_ns: int = 0) -> EventClient:
    """Describe a client. An unauthenticated client is attributed to the global account."""
    account = metadata.account or GLOBAL_ACCOUNT
    return EventClient(
        cid=cid,
        ip=metadata.ip,
        started_ns=metadata.started_ns,
        account=account,
        account_name=metadata.account_name or account,
        user=metadata.user,
        name=metadata.name,
        lang=metadata.lang,
        version=metadata.version,
        rtt_ns=rtt_ns,
        jwt=metadata.jwt,
        issuer=account if metadata.user_kind is UserKind.NKEY else metadata.issuer,
        tags=metadata.tags,
        client_type=metadata.listener.client_type or "nats",
        mqtt_client=metadata.mqtt_client,
    )
