"""Parser for the `Nats-Request-Info` header.

A nats-server without JetStream forwards each API request twice: in the requester's account, and with this header in the
system account.
"""

from __future__ import annotations

import json
from typing import Final

_NAME: Final = b"nats-request-info"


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
