"""Parsers for the headers that identify the client of an API request.

A nats-server without JetStream forwards each API request twice: in the requester's account, and with `Nats-Request-Info`
in the system account.
"""

from __future__ import annotations

import json
from typing import Final

import msgspec

from services.jetstream_node.streams.advisories import ClientInfo

_NAME: Final = b"nats-request-info"
_REQUESTER: Final = b"\r\nNatsfleet-Requester: "
_decode_client: Final = msgspec.json.Decoder(ClientInfo).decode


def parse_client(headers: bytes, *, account: str) -> ClientInfo:
    """Return the identity that the router appended to a request in `account`, or just the account if there is none."""
    _, found, value = headers.rpartition(_REQUESTER)
    try:
        return _decode_client(value.partition(b"\r\n")[0]) if found else ClientInfo(acc=account)
    except (msgspec.DecodeError, UnicodeDecodeError):
        return ClientInfo(acc=account)


def parse_requester_account(headers: bytes) -> str:
    """Return the account that a forwarded request came from, or an empty string if it is unknown."""
    for line in headers.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.strip().lower() == _NAME:
            try:
                info = json.loads(value)
            except ValueError:
                return ""
            return str(info.get("acc", "")) if isinstance(info, dict) else ""
    return ""
