"""One request and its response, as a handler sees them."""

from __future__ import annotations

import re
from collections.abc import AsyncIterator
from functools import cache
from typing import Final, TypeVar
from urllib.parse import parse_qsl

import msgspec
from starlette.requests import ClientDisconnect
from starlette.types import Receive, Scope

from natsfleet.http_api.web.connection import CONNECTION_STATE, ApiConnection
from natsfleet.http_api.web.headers import read_message_headers
from natsfleet.http_api.web.problems import PROBLEM_FIELD, Problem, ProblemType
from natsfleet.shared.client.user_client import UserClient

JSON_FIELD: Final = b"Content-Type: application/json\r\n"
BYTES_FIELD: Final = b"Content-Type: application/octet-stream\r\n"
"""Stored content never has another type, so that no browser runs it."""


class Query(msgspec.Struct, frozen=True, kw_only=True, forbid_unknown_fields=True):
    """The parameters after the `?`. Each has a default."""


Q = TypeVar("Q", bound=Query)


@cache
def _create_defaults(kind: type[Query]) -> Query:
    return kind()


class Call:
    """`headers` has the last value of each name, which is in lower case. `client` is set once the caller is admitted."""

    __slots__ = ("_receive", "client", "connection", "cors_fields", "has_responded", "headers", "path_match", "scope")

    client: UserClient
    path_match: re.Match[str]

    def __init__(self, scope: Scope, receive: Receive) -> None:
        self.scope = scope
        self._receive = receive
        self.connection: ApiConnection = scope["state"][CONNECTION_STATE]
        self.headers: dict[bytes, bytes] = dict(scope["headers"])
        self.cors_fields = b""
        self.has_responded = False

    # The request

    def path(self, name: str) -> str:
        return self.path_match[name]

    def query(self, kind: type[Q]) -> Q:
        text = self.scope["query_string"]
        if not text:
            defaults = _create_defaults(kind)
            assert isinstance(defaults, kind)
            return defaults
        try:
            pairs = parse_qsl(text.decode(), keep_blank_values=True, errors="strict")
            values = dict(pairs)
            if len(values) < len(pairs):
                raise ValueError("a parameter may appear only once")
            return msgspec.convert(values, kind, strict=False)
        except (ValueError, msgspec.ValidationError) as error:
            raise Problem(ProblemType.INVALID, f"the query is invalid: {error}") from None

    def message_headers(self) -> list[str]:
        return read_message_headers(self.scope["headers"])

    async def read_payload(self) -> bytes:
        """Return the body of a request that becomes one message."""
        body = self.connection.take_whole_body()
        if body is not None:
            return body
        bytes_max = self.client.info.max_payload
        too_large = Problem(ProblemType.TOO_LARGE, f"the body exceeds the max_payload of {bytes_max}")
        if int(self.headers.get(b"content-length", 0)) > bytes_max:
            raise too_large
        pieces = []
        size = 0
        async for piece in self.read_pieces():
            pieces.append(piece)
            size += len(piece)
            if size > bytes_max:
                raise too_large
        return b"".join(pieces)

    async def read_pieces(self) -> AsyncIterator[bytes]:
        """Yield the body as it arrives. Raise ClientDisconnect if it is cut short."""
        while True:
            event = await self._receive()
            if event["type"] != "http.request":
                raise ClientDisconnect
            yield event["body"]
            if not event["more_body"]:
                return

    # The response

    def respond(self, status: int, fields: bytes = b"", body: bytes = b"", *, length: int | None = None) -> None:
        self.has_responded = True
        self.connection.respond(status, fields + self.cors_fields, body, length=length)

    def respond_json(self, status: int, value: object, fields: bytes = b"") -> None:
        self.respond(status, JSON_FIELD + fields, msgspec.json.encode(value))

    def fail(self, problem: Problem) -> None:
        """Once a response has begun, only a broken connection can tell the client that it is incomplete."""
        if self.has_responded:
            self.connection.transport.abort()
        else:
            self.respond(problem.status, PROBLEM_FIELD + problem.fields, problem.encode())

    def start_response(self, status: int, fields: bytes, *, length: int | None = None) -> None:
        """Begin a response that `write` continues and `finish` ends."""
        self.has_responded = True
        self.connection.start_response(status, fields + self.cors_fields, length)

    async def write(self, data: bytes) -> None:
        """Wait while the client has not read what came before."""
        await self.connection.write_piece(data)

    def finish(self) -> None:
        self.connection.finish_response()
