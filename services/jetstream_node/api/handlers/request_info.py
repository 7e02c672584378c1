"""Parsers for the headers that identify the client of an API request.

A nats-server without JetStream forwards each API request twice: in the requester's account, and with `Nats-Request-Info`
in the system account.
"""

from __future__ import annotations

from typing import Final

from services.jetstream_node.streams.advisories import ClientInfo
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json, parse_json

_NAME: Final = b"nats-request-info"
_REQUESTER: Final = b"\r\nNatsfleet-Requester: "


def parse_client(headers: bytes, *, account: str) -> ClientInfo:
    """Return the identity that the router appended to a request in `account`, or just the account if there is none."""
    _, found, value = headers.rpartition(_REQUESTER)
    try:
        return decode_json(value.partition(b"\r\n")[0], ClientInfo) if found else ClientInfo(acc=account)
    except InvalidJsonError:
        return ClientInfo(acc=account)


def is_own_request(headers: bytes, *, account: str) -> bool:
    """Return whether a request began in `account`, and was neither imported nor forwarded into it."""
    return _NAME not in headers.lower() and parse_client(headers, account=account).acc == account


def parse_requester_account(headers: bytes) -> str:
    """Return the account that a forwarded request came from, or an empty string if it is unknown."""
    for line in headers.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.strip().lower() == _NAME:
            try:
                info = parse_json(value)
            except InvalidJsonError:
                return ""
            return str(info.get("acc", "")) if isinstance(info, dict) else ""
    return ""
