"""Client details for the `Nats-Request-Info` header of service imports with `share` set.

The engine inserts the account and the RTT between the three encoded parts.
"""

from __future__ import annotations

from typing import Any, TypeAlias

from services.router.connections.metadata import PendingClient
from services.shared.wire.json_text import encode_json
from services.shared.wire.times import rfc3339

ClientInfo: TypeAlias = tuple[bytes, bytes, bytes]


def encode_client_info(client: PendingClient, *, user: str, server_name: str) -> ClientInfo:
    """Encode the JSON fields that go before the account, after the account, and after the RTT."""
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
