"""The subjects of auth callout requests and replies."""

from __future__ import annotations

from typing import Final

REQUEST_SUBJECT: Final = "$SYS.REQ.USER.AUTH"
INBOX_PREFIX: Final = "$SYS._INBOX.AUTH"
"""The engine advertises the control plane's interest in subjects with this prefix to other servers."""
PRIVATE_SUBJECTS: Final = (REQUEST_SUBJECT, "$SYS._INBOX.>")
"""The requests, and the replies to this server and to a nats-server."""


def is_callout_message(line: bytes) -> bool:
    """Return whether a protocol line starts a request or a reply, whose payloads hold credentials."""
    return REQUEST_SUBJECT.encode() in line or INBOX_PREFIX.encode() in line
