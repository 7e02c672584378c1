"""A minimal JetStream API client on a plain socket."""

from __future__ import annotations

import json
import socket
from collections.abc import Iterable, Iterator
from typing import Any

from bench.topologies import HOST

TIMEOUT_S = 60.0
_INBOX = "_INBOX.requests"
_OPTIONS = b'{"verbose":false,"headers":true,"no_responders":true}'


class ApiClient:
    """A client of the server on `port`. Requests raise TimeoutError after `timeout_s` without data."""

    def __init__(self, port: int, *, timeout_s: float = TIMEOUT_S) -> None:
        self._connection = socket.create_connection((HOST, port), timeout=timeout_s)
        self._connection.sendall(b"CONNECT " + _OPTIONS + f"\r\nSUB {_INBOX}.* 1\r\n".encode())
        self._lines = self._connection.makefile("rb")

    def __enter__(self) -> ApiClient:
        return self

    def __exit__(self, *_: object) -> None:
        self._lines.close()
        self._connection.close()

    def request(self, call: str, body: str = "") -> dict[str, Any]:
        """Send a request such as `STREAM.INFO.S` and return the response, which is empty if there are no responders."""
        return next(self.request_all([(call, body)], concurrency=1))

    def request_all(self, requests: Iterable[tuple[str, str]], *, concurrency: int) -> Iterator[dict[str, Any]]:
        """Yield responses as they arrive, keeping up to `concurrency` requests in flight."""
        in_flight, rest = 0, iter(requests)
        while True:
            while in_flight < concurrency and (request := next(rest, None)) is not None:
                call, body = request
                line = f"PUB $JS.API.{call} {_INBOX}.1 {len(body.encode())}\r\n{body}\r\n"
                self._connection.sendall(line.encode())
                in_flight += 1
            if not in_flight:
                return
            yield self._read_response()
            in_flight -= 1

    def _read_response(self) -> dict[str, Any]:
        while line := self._lines.readline():
            if line.startswith((b"MSG ", b"HMSG ")):
                payload = self._lines.read(int(line.split()[-1]) + 2)
                return dict(json.loads(payload)) if line.startswith(b"MSG ") else {}
            if line == b"PING\r\n":
                self._connection.sendall(b"PONG\r\n")
        raise ConnectionError("the server closed the connection")
