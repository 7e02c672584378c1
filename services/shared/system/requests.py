"""Handles `$SYS.REQ` requests: parses options, applies server filters and builds the response envelope.

Each request, even a malformed one, gets at most one response. The caller subscribes and publishes.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import nullcontext
from types import GeneratorType
from typing import Any, ClassVar, Final, Generic, TypeAlias, TypeVar

from msgspec import Struct

from natsfleet.shared.process.garbage import gc_paused
from natsfleet.shared.process.steps import Steps, run_at_once
from natsfleet.shared.system.server_info import ServerBlock, ServerInfo
from natsfleet.shared.wire.go_json.decoding import decode_request
from natsfleet.shared.wire.json_text import encode_json

_REQUEST_BYTES_MAX: Final = 1 << 20
"""Larger requests are rejected without being parsed."""
_HEAD: Final = b"NATS/1.0\r\n"
_ACCEPT: Final = b"accept-encoding"
PING: Final = "$SYS.REQ.SERVER.PING"
BAD_REQUEST: Final = 400
INTERNAL_ERROR: Final = 500


class OptionsError(Exception):
    """A malformed request. The message becomes the description of a 400 error."""


class RequestOptions(Struct, frozen=True, kw_only=True, omit_defaults=True):
    """The filters that select the servers which respond. An endpoint with options of its own has a subclass."""

    go_type: ClassVar[str] = "EventFilterOptions"

    server_name: str = ""
    cluster: str = ""
    host: str = ""
    exact_match: bool = False
    tags: list[str] = []
    domain: str = ""
    http_requests: dict[str, int] = {}
    """This node's monitor passes its HTTP request counters here. They are ignored in any other request."""

    def selects(self, server: ServerInfo) -> bool:
        """Return whether a server matches the filters."""
        names = (self.server_name, server.name), (self.cluster, server.cluster), (self.host, server.host)
        for expected, actual in names:
            if expected and (expected != actual if self.exact_match else expected not in actual):
                return False
        folded = {tag.casefold() for tag in server.tags}
        return all(tag.casefold() in folded for tag in self.tags) and self.domain in ("", server.domain)


OptionsT = TypeVar("OptionsT", bound=RequestOptions)


def parse_request_options(body: bytes, kind: type[OptionsT]) -> OptionsT:
    """Decode a request, which may be empty. Raise OptionsError with Go's message, which tools may rely on."""
    if len(body) > _REQUEST_BYTES_MAX:
        raise OptionsError(f"request of {len(body)} bytes exceeds the limit of {_REQUEST_BYTES_MAX}")
    try:
        return decode_request(body, kind) if body else kind()
    except ValueError as error:
        raise OptionsError(str(error)) from error


def encode_response(text: bytes, *, request_headers: bytes) -> dict[str, bytes]:
    """Return the response headers and body, compressed if the request accepts snappy, s2 or gzip."""
    accepted = header_value(request_headers, _ACCEPT).lower()
    if not accepted:
        return {"headers": b"", "body": text}
    if b"snappy" in accepted or b"s2" in accepted:
        from natsfleet.shared.engine.native import S2Session

        return {"headers": _block(b"snappy"), "body": S2Session.encode_snappy(text)}
    if b"gzip" in accepted:
        import gzip

        return {"headers": _block(b"gzip"), "body": gzip.compress(text, compresslevel=5)}
    return {"headers": _block(b"identity"), "body": text}


def _block(encoding: bytes) -> bytes:
    return _HEAD + b"Content-Encoding: " + encoding + b"\r\n\r\n"


def header_value(block: bytes, header_name: bytes) -> bytes:
    """Return the value of the header with this lower-case name, or empty bytes."""
    for line in block.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.strip().lower() == header_name:
            return value.strip()
    return b""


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


DONE: Final = object()
"""Returned by a handler to report success without data."""


class Endpoint(Struct, Generic[OptionsT], frozen=True):
    """A system request endpoint."""

    handler: Callable[[OptionsT, Requester], object]
    """Returns the response data, `Steps` that return it, or None to send no response. May raise EndpointError."""
    options: type[OptionsT]
    wrapper: str = "data"
    """The JSON key of the data. Without one, the response has no envelope, and the request has no options."""
    reads_body: bool = True
    needs_body: bool = False
    """An empty or malformed request gets no response."""
    large: bool = False
    """A response may have thousands of entries."""


EndpointTable: TypeAlias = Mapping[str, Endpoint[Any]]
"""Endpoints by name."""


class _Failure(Struct, frozen=True):
    code: int
    description: str


def server_subjects(server_id: str, name: str) -> tuple[str, str]:
    """Return an endpoint's PING subject and its subject for this server."""
    return f"{PING}.{name}", f"$SYS.REQ.SERVER.{server_id}.{name}"


def _without_collections(steps: Steps[object]) -> Steps[object]:
    """Pause the garbage collector during each step."""
    while True:
        try:
            with gc_paused():
                next(steps)
        except StopIteration as done:
            return done.value
        yield


class SystemServices:
    """Builds one server's responses. `wall_ns` reads the wall clock, and `next_seq` numbers the server's messages."""

    __slots__ = ("_next_seq", "_wall_ns", "info")

    def __init__(self, info: ServerInfo, *, wall_ns: Callable[[], int], next_seq: Callable[[], int]) -> None:
        self.info = info
        self._wall_ns = wall_ns
        self._next_seq = next_seq

    def handle(self, endpoint: Endpoint[OptionsT], body: bytes, requester: Requester = ANONYMOUS) -> bytes | None:
        """Return the response, or None if this server should not respond."""
        return run_at_once(self.handle_in_steps(endpoint, body, requester))

    def handle_in_steps(self, endpoint: Endpoint[OptionsT], body: bytes, requester: Requester) -> Steps[bytes | None]:
        """Like `handle`."""
        if not endpoint.wrapper:
            bare = endpoint.handler(endpoint.options(), requester)
            return None if bare is None else encode_json(bare)
        if endpoint.needs_body and not body:
            return None
        try:
            options = parse_request_options(body if endpoint.reads_body else b"", endpoint.options)
        except OptionsError as error:
            return None if endpoint.needs_body else self.status_response(str(error), code=BAD_REQUEST)
        if not options.selects(self.info):
            return None
        try:
            with gc_paused() if endpoint.large else nullcontext():
                data = endpoint.handler(options, requester)
            if isinstance(data, GeneratorType):
                data = yield from _without_collections(data)
        except EndpointError as error:
            if endpoint.needs_body:
                return self.status_response(str(error))
            return self._encode(data=None, error=_Failure(INTERNAL_ERROR, str(error)))
        if data is None:
            return None
        return self._encode() if data is DONE else self._encode(**{endpoint.wrapper: data})

    def status_response(self, error: str, *, code: int = INTERNAL_ERROR) -> bytes:
        """Build a response without data. `error` is empty on success."""
        return self._encode(error=_Failure(code, error)) if error else self._encode()

    def data_response(self, data: object) -> bytes:
        """Build the response for data produced asynchronously."""
        return self._encode(data=data)

    def server_block(self) -> ServerBlock:
        """Return the `server` object with the next sequence number."""
        return self.info.to_block(seq=self._next_seq(), now_ns=self._wall_ns())

    def _encode(self, **fields: object) -> bytes:
        return encode_json({"server": self.server_block(), **fields})
