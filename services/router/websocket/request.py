"""Incremental, size-limited parser for an HTTP/1.x request head (RFC 9112).

h11 is imported on first use because most nodes have no WebSocket listener. Upgrade requests have no body, so trailing
bytes are flagged but not read.
"""

from __future__ import annotations

import re
from typing import TYPE_CHECKING, Final

from msgspec import Struct

if TYPE_CHECKING:
    import h11

REQUEST_BYTES_MAX: Final = 64 * 1024
"""Maximum request head size. Ample for browsers; nats-server's 1 MiB is too much to buffer before authentication."""
REQUEST_LINE_BYTES_MAX: Final = 8 * 1024
"""Maximum length of an incomplete request line."""

_REQUEST_LINE: Final = re.compile(rb"[!-~]+ [!-~]+ HTTP/[0-9]\.[0-9]\r?")
_CONTROL: Final = re.compile(rb"[\x00-\x08\x0a-\x1f\x7f]")


class RequestHead(Struct, frozen=True, kw_only=True):
    """A request line and headers. Names are lowercase; values are trimmed and decoded as Latin-1."""

    method: str
    target: str
    fields: tuple[tuple[str, str], ...]
    data_follows: bool
    """Whether the request declares a body or was followed by extra bytes."""

    def values(self, name: str) -> list[str]:
        """Return all values of a header, in order."""
        return [value for field, value in self.fields if field == name]

    def first(self, name: str) -> str:
        """Return a header's first value, or an empty string."""
        return next(iter(self.values(name)), "")

    def elements(self, name: str) -> list[str]:
        """Return the elements of a comma-separated header, across all of its lines."""
        return [element.strip() for value in self.values(name) for element in value.split(",")]

    def has_token(self, name: str, token: str) -> bool:
        """Return whether a comma-separated header contains `token`, ignoring case."""
        return any(element.lower() == token for element in self.elements(name))


class RequestError(Exception):
    """The HTTP request is invalid. `status` is the response code to send."""

    def __init__(self, status: int, reason: str) -> None:
        super().__init__(reason)
        self.status = status


class RequestReader:
    """Buffers input until a request head is complete."""

    __slots__ = ("_connection", "_received_bytes", "_request_line")

    def __init__(self) -> None:
        import h11  # deferred: see the module docstring

        self._connection = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)
        self._received_bytes = 0
        self._request_line: bytes | None = b""

    def receive(self, data: bytes) -> RequestHead | None:
        """Return the request head, or None if it is incomplete. Raise RequestError if it is invalid."""
        import h11  # already loaded by the constructor

        self._received_bytes += len(data)
        if self._received_bytes > REQUEST_BYTES_MAX:
            raise RequestError(431, f"request larger than {REQUEST_BYTES_MAX} bytes")
        self._check_request_line(data)
        try:
            if data:
                self._connection.receive_data(data)
            request = self._connection.next_event()
            if not isinstance(request, h11.Request):
                return None
            body = self._connection.next_event()
        except h11.RemoteProtocolError as error:
            raise RequestError(error.error_status_hint, str(error)) from error
        if not request.http_version.startswith(b"1."):
            raise RequestError(505, f"HTTP version {request.http_version.decode('ascii')}, expected 1.1")
        for name, value in request.headers:
            if _CONTROL.search(value):
                raise RequestError(400, f"control character in field {name.decode('ascii')}")
        rest, _ = self._connection.trailing_data
        return RequestHead(
            method=request.method.decode("ascii"),
            target=request.target.decode("ascii"),
            fields=tuple((name.decode("ascii"), value.decode("latin-1")) for name, value in request.headers),
            data_follows=bool(rest) or not isinstance(body, h11.EndOfMessage) or _is_chunked(request),
        )

    def _check_request_line(self, data: bytes) -> None:
        """Reject non-HTTP input at its first line, since a terminating blank line may never arrive."""
        if self._request_line is None:
            return
        self._request_line, end, _ = (self._request_line + data).partition(b"\n")
        if end:
            if _REQUEST_LINE.fullmatch(self._request_line) is None:
                raise RequestError(400, f"request line {self._request_line[:40]!r}")
            self._request_line = None
        elif len(self._request_line) > REQUEST_LINE_BYTES_MAX:
            raise RequestError(414, f"request line longer than {REQUEST_LINE_BYTES_MAX} bytes")


def _is_chunked(request: h11.Request) -> bool:
    return any(name == b"transfer-encoding" for name, _ in request.headers)
