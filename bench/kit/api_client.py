"""A minimal JetStream client on a plain socket."""

from __future__ import annotations

import contextlib
import json
import select
import socket
import time
from dataclasses import dataclass
from typing import Any

from bench.comparison.topologies import HOST

TIMEOUT_S = 60.0
API_PREFIX = "$JS.API."
_INBOX = "_INBOX.requests"
_READ_BYTES = 256 * 1024
_RETRY_PAUSE_S = 0.05


class ApiError(Exception):
    """A request did not succeed in time. The message has the last response."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Response:
    """The response to request number `token`. The payload is empty for a status such as "no responders"."""

    token: int
    payload: bytes

    @property
    def succeeded(self) -> bool:
        """Whether this is neither a status nor an error."""
        return bool(self.payload) and b'"error":' not in self.payload


class ApiClient:
    """A client of the server on `port`. A `user` logs in with its name as the password."""

    def __init__(self, port: int, *, timeout_s: float = TIMEOUT_S, user: str = "") -> None:
        self._connection = socket.create_connection((HOST, port), timeout=timeout_s)
        self._connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self._timeout_s = timeout_s
        # Unique among the clients of a cluster, so that no client sees another's late responses.
        self._inbox = f"{_INBOX}.{time.monotonic_ns()}"
        self._received = bytearray()
        self._last_token = 0
        login = {"user": user, "pass": user} if user else {}
        options = json.dumps({"verbose": False, "headers": True, "no_responders": True, **login})
        self._connection.sendall(f"CONNECT {options}\r\nSUB {self._inbox}.* 1\r\n".encode())

    def __enter__(self) -> ApiClient:
        return self

    def __exit__(self, *_: object) -> None:
        self._connection.close()

    def fileno(self) -> int:
        """Return the socket's descriptor, for `select`."""
        return self._connection.fileno()

    def send(self, subject: str, body: str = "") -> int:
        """Send a request to any subject and return the token that its response will have."""
        self._last_token += 1
        line = f"PUB {subject} {self._inbox}.{self._last_token} {len(body.encode())}\r\n{body}\r\n"
        self._connection.sendall(line.encode())
        return self._last_token

    def receive(self, timeout_s: float) -> list[Response]:
        """Wait up to `timeout_s` for data, read once, and return the responses that are now complete."""
        if not select.select([self], [], [], max(timeout_s, 0.0))[0]:
            return []
        if not (data := self._connection.recv(_READ_BYTES)):
            raise ConnectionError("the server closed the connection")
        self._received += data
        responses = []
        while (line_end := self._received.find(b"\r\n")) >= 0:
            fields, end = bytes(self._received[:line_end]).split(), line_end + 2
            if fields[0] in (b"MSG", b"HMSG"):
                end += int(fields[-1]) + 2
                if end > len(self._received):
                    break
                payload = bytes(self._received[line_end + 2 : end - 2]) if fields[0] == b"MSG" else b""
                responses.append(Response(token=int(fields[1].rpartition(b".")[2]), payload=payload))
            elif fields[0] == b"PING":
                self._connection.sendall(b"PONG\r\n")
            elif fields[0] == b"-ERR":
                raise ConnectionError(f"the server sent {self._received[:line_end].decode()}")
            del self._received[:end]
        return responses

    def request(self, call: str, body: str = "", *, timeout_s: float | None = None) -> dict[str, Any]:
        """Send an API request such as `STREAM.INFO.S` and return the response, which is empty without responders.

        Raise TimeoutError if there is none.
        """
        token, end = self.send(API_PREFIX + call, body), time.monotonic() + (timeout_s or self._timeout_s)
        while (left_s := end - time.monotonic()) > 0:
            for response in self.receive(left_s):
                if response.token == token:
                    return dict(json.loads(response.payload or b"{}"))
        raise TimeoutError(f"no response to {call}")

    def request_until_accepted(self, call: str, body: str = "", *, attempt_s: float = 5.0) -> dict[str, Any]:
        """Repeat an idempotent API request until it succeeds. Raise ApiError after the client's timeout."""
        end, response = time.monotonic() + self._timeout_s, {}
        while time.monotonic() < end:
            with contextlib.suppress(TimeoutError):
                response = self.request(call, body, timeout_s=attempt_s)
                if response and "error" not in response:
                    return response
            time.sleep(_RETRY_PAUSE_S)
        raise ApiError(f"{call} did not succeed within {self._timeout_s:.0f} s: {response or 'no response'}")
