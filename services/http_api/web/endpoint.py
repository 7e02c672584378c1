"""The declaration of an endpoint, from which both the routes and the OpenAPI document are made."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Final, Literal, TypeAlias

from msgspec import Struct

from natsfleet.http_api.web.call import Call, Query

BASE_PATH: Final = "/v1"

Handler: TypeAlias = Callable[[Call], Awaitable[None]]


class Response(Struct, frozen=True, kw_only=True):
    """A response that is no problem. `json` is the type of its body, and `events` that of the data of its events."""

    text: str
    json: type | None = None
    events: type | None = None
    has_bytes: bool = False
    headers: tuple[str, ...] = ()


class Endpoint(Struct, frozen=True, kw_only=True):
    """`path` has Starlette's syntax. The name of `handle` is the operation's ID, and its docstring the description."""

    method: Literal["GET", "HEAD", "POST", "PUT", "DELETE"]
    path: str
    handle: Handler
    responses: Mapping[int, Response]
    query: type[Query] = Query
    headers: tuple[str, ...] = ()
    takes_bytes: bool = False
