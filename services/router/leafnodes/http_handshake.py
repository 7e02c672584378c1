"""Client side of the HTTP exchanges for proxy CONNECT and WebSocket upgrade, without I/O."""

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


class HttpResponseError(ValueError):
    """The HTTP response is malformed or unexpected."""


class HttpResponse(Struct, frozen=True, kw_only=True):
    """A response head, with lowercase header names. `rest` holds the bytes that follow it."""

    status: int
    reason: str
    headers: Mapping[str, str]
    rest: bytes

    @property
    def status_text(self) -> str:
        """The status code and reason, truncated for logging."""
        return f"{self.status} {self.reason}".rstrip()[:256]


class ResponseParser:
    """Incremental parser for an HTTP response head."""

    __slots__ = ("_received",)

    def __init__(self) -> None:
        self._received = b""

    def receive(self, data: bytes) -> HttpResponse | None:
        """Return the response once its head is complete. Raise HttpResponseError if it is malformed."""
        self._received += data
        head, end, rest = self._received.partition(b"\r\n\r\n")
        if len(head) > HEAD_BYTES_MAX:
            raise HttpResponseError(f"HTTP response head is longer than {HEAD_BYTES_MAX} bytes")
        if not head.startswith(b"HTTP/1."[: len(head)]):
            raise HttpResponseError(f"expected an HTTP response, got {head[:16]!r}")
        if not end:
            return None
        first, *lines = head.decode("latin-1").split("\r\n")
        status = _STATUS.fullmatch(first)
        if status is None:
            raise HttpResponseError(f"expected an HTTP response, got {first[:40]!r}")
        headers: dict[str, str] = {}
        for line in lines:
            name, colon, value = line.partition(":")
            if not colon:
                raise HttpResponseError(f"expected an HTTP header, got {line[:40]!r}")
            headers.setdefault(name.strip().lower(), value.strip())
        return HttpResponse(status=int(status[1]), reason=status[2] or "", headers=headers, rest=rest)


def encode_tunnel_request(address: str, *, username: str, password: str) -> bytes:
    """Encode an HTTP CONNECT request for `host:port`."""
    lines = [f"CONNECT {address} HTTP/1.1", f"Host: {address}"]
    if username:
        credentials = base64.b64encode(f"{username}:{password}".encode()).decode()
        lines.append(f"Proxy-Authorization: Basic {credentials}")
    return _encode_head(lines)


def encode_upgrade_request(address: str, *, path: str, key: str, compress: bool, no_masking: bool) -> bytes:
    """Encode a leafnode WebSocket upgrade request. `key` is the Sec-WebSocket-Key."""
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
    return _encode_head(lines)


def _encode_head(lines: list[str]) -> bytes:
    return "".join(f"{line}\r\n" for line in (*lines, "")).encode()


class UpgradeResult(Struct, frozen=True, kw_only=True):
    """The WebSocket options that the hub accepted."""

    compress: bool
    no_masking: bool


def validate_upgrade(response: HttpResponse, *, key: str, compress: bool, no_masking: bool) -> UpgradeResult:
    """Check a response against the arguments given to `encode_upgrade_request`.

    Raise HttpResponseError on a mismatch.
    """
    headers = response.headers
    if response.status != 101:
        raise HttpResponseError(f"websocket handshake failed: the hub answered {response.status_text}")
    if headers.get("upgrade", "").lower() != "websocket" or "upgrade" not in headers.get("connection", "").lower():
        raise HttpResponseError("websocket handshake failed: response is not a WebSocket upgrade")
    if headers.get("sec-websocket-accept") != accept_value(key):
        raise HttpResponseError("websocket handshake failed: invalid Sec-WebSocket-Accept")
    extension = headers.get("sec-websocket-extensions", "").lower()
    compressed = "permessage-deflate" in extension
    if compressed and not (compress and all(parameter in extension for parameter in _NO_TAKEOVER)):
        raise HttpResponseError(f"websocket handshake failed: extension {extension[:128]!r} was not requested")
    return UpgradeResult(
        compress=compressed, no_masking=no_masking and headers.get("nats-no-masking", "").lower() == "true"
    )
