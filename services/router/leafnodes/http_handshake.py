"""Client side of the HTTP exchanges for proxy CONNECT and WebSocket upgrade, without I/O."""

from __future__ import annotations

import base64
import string
from collections.abc import Mapping
from typing import Final
from urllib.parse import quote

import h11
from msgspec import Struct

from natsfleet.router.websocket.upgrade import accept_value

HEAD_BYTES_MAX: Final = 64 << 10
_RESPONSE_START: Final = b"HTTP/1."
_DEFLATE: Final = "permessage-deflate; server_no_context_takeover; client_no_context_takeover"
_NO_TAKEOVER: Final = ("server_no_context_takeover", "client_no_context_takeover")


class HttpError(ValueError):
    """The request is invalid, or the response is malformed or unexpected."""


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


class HttpExchange:
    """One request and its response head. The caller sends `request`, then passes input to `receive`."""

    __slots__ = ("_connection", "_start", "request")

    def __init__(self, method: str, target: str, headers: Mapping[str, str]) -> None:
        """Raise HttpError if the request cannot be encoded."""
        self._connection = h11.Connection(h11.CLIENT, max_incomplete_event_size=HEAD_BYTES_MAX)
        self._start = b""
        fields = [(name.encode(), value.encode()) for name, value in headers.items()]
        try:
            request = h11.Request(method=method, target=quote(target, safe=string.punctuation), headers=fields)
        except h11.LocalProtocolError as error:
            raise HttpError(f"invalid HTTP request: {error}") from error
        self.request = self._connection.send(request) + self._connection.send(h11.EndOfMessage())

    def receive(self, data: bytes) -> HttpResponse | None:
        """Return the response once its head is complete. Raise HttpError if it is malformed or `data` is empty."""
        if not data:
            raise HttpError("connection closed before an HTTP response was received")
        # h11 waits for a blank line, which a NATS listener dialed by mistake never sends.
        self._start = (self._start + data)[:16]
        if not self._start.startswith(_RESPONSE_START[: len(self._start)]):
            raise HttpError(f"expected an HTTP response, got {self._start!r}")
        self._connection.receive_data(data)
        try:
            event = self._connection.next_event()
            while isinstance(event, h11.InformationalResponse) and event.status_code != 101:
                event = self._connection.next_event()
        except h11.RemoteProtocolError as error:
            raise HttpError(f"invalid HTTP response: {str(error)[:128]}") from error
        if not isinstance(event, h11.Response | h11.InformationalResponse):
            return None
        headers: dict[str, str] = {}
        for name, value in event.headers:
            headers.setdefault(name.decode("ascii"), value.decode("latin-1"))
        rest, _ = self._connection.trailing_data
        return HttpResponse(status=event.status_code, reason=event.reason.decode("latin-1"), headers=headers, rest=rest)


def tunnel_exchange(address: str, *, username: str, password: str) -> HttpExchange:
    """Start an HTTP CONNECT to `host:port`."""
    headers = {"Host": address}
    if username:
        credentials = base64.b64encode(f"{username}:{password}".encode()).decode()
        headers["Proxy-Authorization"] = f"Basic {credentials}"
    return HttpExchange("CONNECT", address, headers)


def upgrade_exchange(address: str, *, path: str, key: str, compress: bool, no_masking: bool) -> HttpExchange:
    """Start a leafnode WebSocket upgrade. `key` is the Sec-WebSocket-Key."""
    headers = {
        "Host": address,
        "Upgrade": "websocket",
        "Connection": "Upgrade",
        "Sec-WebSocket-Key": key,
        "Sec-WebSocket-Version": "13",
    }
    if compress:
        headers["Sec-WebSocket-Extensions"] = _DEFLATE
    if no_masking:
        headers["Nats-No-Masking"] = "true"
    return HttpExchange("GET", f"{path}/leafnode", headers)


class UpgradeResult(Struct, frozen=True, kw_only=True):
    """The WebSocket options that the hub accepted."""

    compress: bool
    no_masking: bool


def validate_upgrade(response: HttpResponse, *, key: str, compress: bool, no_masking: bool) -> UpgradeResult:
    """Check a response against the arguments given to `upgrade_exchange`.

    Raise HttpError on a mismatch.
    """
    headers = response.headers
    if response.status != 101:
        raise HttpError(f"websocket handshake failed: the hub answered {response.status_text}")
    if headers.get("upgrade", "").lower() != "websocket" or "upgrade" not in headers.get("connection", "").lower():
        raise HttpError("websocket handshake failed: response is not a WebSocket upgrade")
    if headers.get("sec-websocket-accept") != accept_value(key):
        raise HttpError("websocket handshake failed: invalid Sec-WebSocket-Accept")
    extension = headers.get("sec-websocket-extensions", "").lower()
    compressed = "permessage-deflate" in extension
    if compressed and not (compress and all(parameter in extension for parameter in _NO_TAKEOVER)):
        raise HttpError(f"websocket handshake failed: extension {extension[:128]!r} was not requested")
    return UpgradeResult(
        compress=compressed, no_masking=no_masking and headers.get("nats-no-masking", "").lower() == "true"
    )
