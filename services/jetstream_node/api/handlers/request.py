"""The parsed API request, the headers that identify its client, and the three forms of a handler.

A nats-server without JetStream forwards each API request twice: in the requester's account, and with `Nats-Request-Info`
in the system account.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeAlias

from msgspec import Struct

from natsfleet.jetstream_node.api.handlers.read_scope import ReadScope
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.proposal import Proposal
from natsfleet.jetstream_node.streams.advisories import ClientInfo
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import rfc3339
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json, parse_json

_NAME: Final = b"nats-request-info"
_CONFINED: Final = b"\r\nNatsfleet-Confined: "
_REQUESTER: Final = b"\r\nNatsfleet-Requester: "


def parse_client(headers: bytes, *, account: str) -> ClientInfo:
    """Return the identity that the router appended to a request in `account`, or just the account if there is none."""
    _, found, value = headers.rpartition(_REQUESTER)
    try:
        return decode_json(value.partition(b"\r\n")[0], ClientInfo) if found else ClientInfo(acc=account)
    except InvalidJsonError:
        return ClientInfo(acc=account)


def is_own_request(headers: bytes, *, account: str) -> bool:
    """Return whether a request began in `account`, and was neither imported nor forwarded into it."""
    return _NAME not in headers.lower() and parse_client(headers, account=account).acc == account


def parse_requester_account(headers: bytes) -> str:
    """Return the account that a forwarded request came from, or an empty string if it is unknown."""
    for line in headers.split(b"\r\n")[1:]:
        name, _, value = line.partition(b":")
        if name.strip().lower() == _NAME:
            try:
                info = parse_json(value)
            except InvalidJsonError:
                return ""
            return str(info.get("acc", "")) if isinstance(info, dict) else ""
    return ""


class Request(Struct, frozen=True, kw_only=True):
    """An API request. `args` are the subject tokens matched by the endpoint's wildcards; `now_ns` is wall-clock time."""

    account: Account
    args: tuple[str, ...]
    body: bytes
    now_ns: int
    headers: bytes = b""
    reply: bytes = b""
    is_granted: bool = False
    """The system account has sent it on behalf of `account`, under `fleet { backup_grant }`."""
    unlock: Callable[[], None] = lambda: None
    """Lets the stream's next change begin. A handler calls it if its change is made and it only waits to respond."""

    @property
    def now(self) -> str:
        """The request time in RFC 3339 format."""
        return rfc3339(self.now_ns)

    @property
    def is_confined(self) -> bool:
        """Whether the sender's router could not check all that the request may have the server publish."""
        return _CONFINED in self.headers

    @property
    def read_scope(self) -> ReadScope:
        """The subjects that the sender may read."""
        return ReadScope(self.headers)

    def stream(self) -> Stream:
        """Return the stream named in the subject, or raise ApiError."""
        stream = self.account.find_stream(self.args[0])
        if stream is None:
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        return stream

    def consumer(self) -> tuple[Stream, Consumer]:
        """Return the stream and consumer named in the subject, or raise ApiError."""
        stream = self.stream()
        consumer = stream.consumers.get(self.args[1])
        if consumer is None:
            raise ApiError(ErrorCode.CONSUMER_NOT_FOUND)
        return stream, consumer


class WithHeaders(Struct, frozen=True):
    """The body of a response, and its header block."""

    body: Struct
    headers: bytes


class Binary(Struct, frozen=True):
    """A response that is sent as it is, and is not JSON."""

    data: bytes


Payload: TypeAlias = Struct | bytes
"""The fields of a response except `type`. Bytes are an encoded object."""

AsyncHandler: TypeAlias = Callable[[Request], Awaitable[Payload]]
"""An `async def` function. Each request runs in its own task."""

SyncHandler: TypeAlias = Callable[[Request], Payload]
"""A plain function. It needs no task unless the request must wait for a leader."""

Proposer: TypeAlias = Callable[[Request], Proposal[Payload] | None]
"""Does what an endpoint's `AsyncHandler` does, if that is one command to a stream and needs no other wait.

A task costs more than such a request. If the proposer returns None or raises ApiError, it has changed nothing, and the
handler gets the request.
"""


class BatchHandler(Struct, frozen=True):
    """Waits once for all requests that one account made to the endpoint at the same time.

    `prepare` starts after the last of them has arrived, and returns the function that answers each. `prepare_now` does
    the same without waiting, or returns None if it would have to.
    """

    prepare: Callable[[Sequence[Request]], Awaitable[SyncHandler]]
    prepare_now: Callable[[Account], SyncHandler | None]


Handler: TypeAlias = AsyncHandler | SyncHandler | BatchHandler
