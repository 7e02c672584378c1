"""The head of an HTTP answer, read as it comes: of a proxy that opens a tunnel, of a hub that agrees to WebSocket. Pure."""

from __future__ import annotations

import base64
import re
from collections.abc import Mapping
from typing import Final

from msgspec import Struct

from services.router.websocket.upgrade import accept_value

HEAD_BYTES_MAX: Final = 64 << 10
_STATUS: Final = re.compile(r"HTTP/1\.[01] (\d{3})(?: ([^\r\n]*))?")
_DEFLATE: Final = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"
_NO_TAKEOVER: Final = ("server_no_context_takeover", "client_no_context_takeover")


class BadAnswerError(ValueError):
    """What came is no HTTP answer, or not the one that was asked for; the text says why."""


class Answer(Struct, frozen=True, kw_only=True):
    """Status and fields, their names in lower case. `rest` came behind the head."""

    status: int
    reason: str
    fields: Mapping[str, str]
    rest: bytes

    @property
    def shown(self) -> str:
        """The status for the log."""
        return f"{self.status} {self.reason}".rstrip()[:256]


class AnswerReader:
    """Collects bytes until they are one head."""

    __slots__ = ("_received",)

    def __init__(self) -> None:
        self._received = b""

    def receive(self, data: bytes) -> Answer | None:
        """The answer once its head is complete; raises BadAnswerError."""
        self._received += data
        head, end, rest = self._received.partition(b"\r\n\r\n")
        if len(head) > HEAD_BYTES_MAX:
            raise BadAnswerError(f"the head of an HTTP answer is longer than {HEAD_BYTES_MAX} bytes")
        if not head.startswith(b"HTTP/1."[: len(head)]):
            raise BadAnswerError(f"wanted an HTTP answer, got {head[:16]!r}")
        if not end:
            return None
        first, *lines = head.decode("latin-1").split("\r\n")
        status = _STATUS.fullmatch(first)
        if status is None:
            raise BadAnswerError(f"wanted an HTTP answer, got {first[:40]!r}")
        fields: dict[str, str] = {}
        for line in lines:
            name, colon, value = line.partition(":")
            if not colon:
                raise BadAnswerError(f"wanted a field of an HTTP answer, got {line[:40]!r}")
            fields.setdefault(name.strip().lower(), value.strip())
        return Answer(status=int(status[1]), reason=status[2] or "", fields=fields, rest=rest)


def tunnel_request(address: str, *, username: str, password: str) -> bytes:
    """Asks a proxy for a tunnel to `host:port`."""
    lines = [f"CONNECT {address} HTTP/1.1", f"Host: {address}"]
    if username:
        credentials = base64.b64encode(f"{username}:{password}".encode()).decode()
        lines.append(f"Proxy-Authorization: Basic {credentials}")
    return _message(lines)


def upgrade_request(address: str, *, path: str, key: str, compress: bool, no_masking: bool) -> bytes:
    """Asks a hub for a WebSocket for leaf nodes; `key` is the challenge (reference: wire protocol 4.13)."""
    lines = [
        f"GET {path}/leafnode HTTP/1.1",
        f"Host: {address}",
        "Upgrade: websocket",
        "Connection: Upgrade",
        f"Sec-WebSocket-Key: {key}",
        "Sec-WebSocket-Version: 13",
    ]
    if compress:
        lines.append(f"Sec-WebSocket-Extensions: {_DEFLATE}")
    if no_masking:
        lines.append("Nats-No-Masking: true")
    return _message(lines)


def _message(lines: list[str]) -> bytes:
    return "".join(f"{line}\r\n" for line in (*lines, "")).encode()


class Upgraded(Struct, frozen=True, kw_only=True):
    """What the hub agreed to."""

    compress: bool
    no_masking: bool


def judge_upgrade(answer: Answer, *, key: str, compress: bool, no_masking: bool) -> Upgraded:
    """What an answer to `upgrade_request` with the same arguments agreed to; raises BadAnswerError."""
    fields = answer.fields
    if answer.status != 101:
        raise BadAnswerError(f"websocket handshake failed: the hub answered {answer.shown}")
    if fields.get("upgrade", "").lower() != "websocket" or "upgrade" not in fields.get("connection", "").lower():
        raise BadAnswerError("websocket handshake failed: the answer is no upgrade to WebSocket")
    if fields.get("sec-websocket-accept") != accept_value(key):
        raise BadAnswerError("websocket handshake failed: the answer is not one to our challenge")
    extension = fields.get("sec-websocket-extensions", "").lower()
    compressed = "permessage-deflate" in extension
    if compressed and not (compress and all(parameter in extension for parameter in _NO_TAKEOVER)):
        raise BadAnswerError(f"websocket handshake failed: extension {extension[:128]!r} was not asked for")
    return Upgraded(compress=compressed, no_masking=no_masking and fields.get("nats-no-masking", "").lower() == "true")
