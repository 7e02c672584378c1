"""The rule for headers: the HTTP header `Nats-Header-NAME` is the message's header `NAME`, in both directions."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.redrive.letters import Header
from natsfleet.shared.wire.lines import printable

PREFIX: Final = b"nats-header-"
_OWN_PREFIXES: Final = ("natsfleet-",)
_OWN_NAMES: Final = frozenset(
    {
        *("nats-request-info", "nats-claimed-info", "nats-stream", "nats-subject", "nats-sequence", "nats-time-stamp"),
        *("nats-last-sequence", "nats-num-pending", "nats-stream-source", "nats-marker-reason", "nats-msg-size"),
    }
)
"""Only the server writes these."""
_CAPITALS: Final = {"ttl": "TTL", "kv": "KV"}
_NOT_IN_NAME: Final = re.compile(rb"[^-!#$&'*+.^_`|~0-9A-Za-z]")
_NOT_IN_VALUE: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


def read_message_headers(fields: Iterable[tuple[bytes, bytes]]) -> list[str]:
    """Return the header lines of a request's message. Raise Problem for one that only the server may write."""
    lines = []
    for field, value in fields:
        if field.startswith(PREFIX):
            name = _spell(field[len(PREFIX) :].decode())
            lines.append(f"{name}: {value.strip().decode(errors='surrogateescape')}")
    return lines


def _spell(name: str) -> str:
    """HTTP libraries and proxies change the case of names, and the server knows its own in only one spelling."""
    lower = name.lower()
    if not name:
        raise Problem(ProblemType.INVALID, "a name must follow Nats-Header-")
    if lower in _OWN_NAMES or lower.startswith(_OWN_PREFIXES):
        raise Problem(ProblemType.INVALID, f"only the server may set the header {name}")
    if lower in ("traceparent", "tracestate"):
        return lower
    if lower.startswith(("nats-", "kv-")):
        return "-".join(_CAPITALS.get(word, word.capitalize()) for word in lower.split("-"))
    return name


def split_block(block: bytes) -> list[Header]:
    """Return the headers of a header block."""
    if not block:
        return []
    return [Header(line) for line in block.decode(errors="surrogateescape").split("\r\n")[1:] if line]


def _percent_encode(found: re.Match[bytes]) -> bytes:
    return b"%%%02X" % found[0][0]


def encode_field(name: bytes, value: str) -> bytes:
    """Return a header line. The control characters of the value are percent-encoded."""
    return b"%b: %b\r\n" % (name, _NOT_IN_VALUE.sub(_percent_encode, value.encode(errors="surrogateescape")))


def encode_message_headers(pairs: Iterable[tuple[str, str]]) -> bytes:
    """Return the HTTP header lines for the names and values of a message's headers."""
    fields = []
    for name, value in pairs:
        token = _NOT_IN_NAME.sub(_percent_encode, name.encode(errors="surrogateescape"))
        fields.append(encode_field(b"Nats-Header-" + token, value.strip(" \t")))
    return b"".join(fields)


def encode_block(block: bytes) -> bytes:
    """Like `encode_message_headers`, for a header block."""
    return encode_message_headers((each.name, each.value) for each in split_block(block)) if block else b""


def group_headers(headers: Iterable[Header]) -> dict[str, list[str]]:
    """Return headers in their JSON form."""
    grouped: dict[str, list[str]] = {}
    for header in headers:
        grouped.setdefault(printable(header.name), []).append(printable(header.value))
    return grouped
