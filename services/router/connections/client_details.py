"""Describe clients in the `client` object of system events, and in the `Nats-Request-Info` header."""

from __future__ import annotations

from typing import Any, Final, TypeAlias

from natsfleet.router.auth.directory import UserKind
from natsfleet.router.connections.metadata import ConnectionMetadata, PendingClient
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.system.events import EventClient
from natsfleet.shared.wire.json_text import encode_json
from natsfleet.shared.wire.times import rfc3339

ClientInfo: TypeAlias = tuple[bytes, bytes, bytes]
UNKNOWN_ACCOUNT: Final = "N/A"
"""The account reported for an unauthenticated leafnode."""


def encode_client_info(client: PendingClient, *, user: str, server_name: str) -> ClientInfo:
    """Encode the JSON fields that go before the account, after the account, and after the RTT.

    The engine inserts the account and the RTT between the three encoded parts.
    """
    connect_options = client.connect_options
    first = {"start": rfc3339(client.started_ns), "host": client.ip, "id": client.cid}
    named = {"user": user, "name": connect_options.name, "lang": connect_options.lang, "ver": connect_options.version}
    last = {"server": server_name, "kind": "Client", "client_type": client.listener.client_type or "nats"}
    last["client_id"] = connect_options.mqtt_client
    return _encode_fields(first) + b",", _encode_optional(named), _encode_optional(last)


def _encode_fields(fields: dict[str, Any]) -> bytes:
    return encode_json(fields)[1:-1]


def _encode_optional(fields: dict[str, Any]) -> bytes:
    """Encode the non-empty fields, each preceded by a comma."""
    present = {name: value for name, value in fields.items() if value}
    return b"," + _encode_fields(present) if present else b""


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
