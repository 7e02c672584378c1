"""Handles `$SYS.REQ` requests: parses options, applies server filters and builds the response envelope.

Each request, even a malformed one, gets at most one response. The caller subscribes and publishes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from typing import Any, Final, TypeAlias

from msgspec import Struct, field

from services.shared.process.garbage import gc_paused
from services.shared.system.request_options import FILTERS, OptionsError, matches_filters, parse_request_options
from services.shared.system.server_info import ServerInfo
from services.shared.wire.json_text import encode_json, encode_large_json

PING: Final = "$SYS.REQ.SERVER.PING"
BAD_REQUEST: Final = 400
INTERNAL_ERROR: Final = 500


class EndpointError(Exception):
    """An endpoint failed. The message becomes the error description."""


class Requester(Struct, frozen=True, kw_only=True):
    """The origin of a request. `account` is set if the subject names one; `is_trusted` marks a role of this node.

    The response goes to `reply` in the account with this `number`.
    """

    cid: int = 0
    account: str = ""
    is_trusted: bool = False
    number: int = 0
    reply: bytes = b""


ANONYMOUS: Final = Requester()


class Request(Struct, frozen=True, kw_only=True):
    """A parsed request."""

    options: Mapping[str, Any]
    requester: Requester = ANONYMOUS


DONE: Final = object()
"""Returned by a handler to report success without data."""

Handler: TypeAlias = Callable[[Request], Any]
"""Returns the response data, or None to send no response. May raise EndpointError."""


class Endpoint(Struct, frozen=True):
    """A system request endpoint.

    - `field_types`: its options other than the filters, with their Go types.
    - `kind`: the Go struct name used in errors.
    - `wrapper`: the JSON key for the data; empty for no envelope.
    - `reads_body`: if False, the request body is ignored.
    - `needs_body`: empty or malformed requests get no response.
    - `large`: responses may have thousands of entries.
    """

    handler: Handler
    kind: str = "EventFilterOptions"
    field_types: Mapping[str, str] = field(default_factory=dict)
    wrapper: str = "data"
    reads_body: bool = True
    needs_body: bool = False
    large: bool = False


def server_subjects(server_id: str, name: str) -> tuple[str, str]:
    """Return an endpoint's PING subject and its subject for this server."""
    return f"{PING}.{name}", f"$SYS.REQ.SERVER.{server_id}.{name}"


class SystemServices:
    """Builds one server's responses. `wall_ns` reads the wall clock, and `next_seq` numbers the server's messages."""

    __slots__ = ("_next_seq", "_wall_ns", "info")

    def __init__(self, info: ServerInfo, *, wall_ns: Callable[[], int], next_seq: Callable[[], int]) -> None:
        self.info = info
        self._wall_ns = wall_ns
        self._next_seq = next_seq

    def handle(self, endpoint: Endpoint, body: bytes, requester: Requester = ANONYMOUS) -> bytes | None:
        """Return the response, or None if this server should not respond."""
        if not endpoint.wrapper:
            bare = endpoint.handler(Request(options={}, requester=requester))
            return None if bare is None else encode_json(bare)
        try:
            options = self._read(endpoint, body)
        except OptionsError as error:
            if endpoint.needs_body:
                return None
            return encode_json({"server": self.server_json(), "error": _error(BAD_REQUEST, str(error))})
        info = self.info
        if not matches_filters(
            options, name=info.name, cluster=info.cluster, host=info.host, tags=info.tags, domain=info.domain
        ):
            return None
        try:
            with gc_paused() if endpoint.large else nullcontext():
                data = endpoint.handler(Request(options=options, requester=requester))
        except EndpointError as error:
            extra = {} if endpoint.needs_body else {"data": None}
            return encode_json({"server": self.server_json(), **extra, "error": _error(INTERNAL_ERROR, str(error))})
        if data is DONE:
            return encode_json({"server": self.server_json()})
        if data is None:
            return None
        write = encode_large_json if endpoint.large else encode_json
        return write({"server": self.server_json(), endpoint.wrapper: data})

    def status_response(self, error: str, *, code: int = INTERNAL_ERROR) -> bytes:
        """Build the response for an asynchronous operation. `error` is empty on success."""
        extra = {"error": _error(code, error)} if error else {}
        return encode_json({"server": self.server_json(), **extra})

    def data_response(self, data: object) -> bytes:
        """Build the response for data produced asynchronously."""
        return encode_json({"server": self.server_json(), "data": data})

    def _read(self, endpoint: Endpoint, body: bytes) -> dict[str, Any]:
        if not endpoint.reads_body:
            return {}
        if endpoint.needs_body and not body:
            raise OptionsError("request body is required")
        return parse_request_options(body, kind=endpoint.kind, field_types={**FILTERS, **endpoint.field_types})

    def server_json(self) -> dict[str, Any]:
        """Return the `server` object with the next sequence number."""
        return self.info.to_json(seq=self._next_seq(), now_ns=self._wall_ns())


def _error(code: int, description: str) -> dict[str, Any]:
    return {"code": code, "description": description}
