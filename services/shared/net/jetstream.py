"""The JetStream client of every process: it encodes requests, decodes their responses, and finds the errors in them.

It imports no event loop, so a role loads only its own. Configurations stay plain JSON: they are written back in updates,
and a struct would drop the fields it does not know.

See `docs/design/operations.md#requests`.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Container
from typing import Any, ClassVar, Final, Generic, Protocol, TypeVar

import msgspec

from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo, SequencePair
from natsfleet.shared.wire.untrusted_json import BYTES_MAX, InvalidJsonError, decode_json

T = TypeVar("T")

_OVERLAP_DIVISOR: Final = 8
"""A page of names repeats an eighth of the page before it."""
_REFUSED_PAGES_MAX: Final = 3
"""A listing starts again so many times after the server has refused a later page."""


class Reply(Protocol):
    """A message from the engine or from a client connection."""

    @property
    def headers(self) -> bytes: ...

    @property
    def payload(self) -> bytes: ...


class Response(msgspec.Struct, Generic[T], frozen=True):
    """A decoded reply that is no error."""

    body: T
    headers: bytes


class StreamState(msgspec.Struct, frozen=True):
    """A stream's state. `deleted` is filled only if `deleted_details` was requested."""

    messages: int = 0
    bytes: int = 0
    first_seq: int = 0
    last_seq: int = 0
    num_deleted: int = 0
    deleted: list[int] = []


class _Cluster(msgspec.Struct, frozen=True):
    name: str = ""
    raft_group: str = ""


class StreamInfo(msgspec.Struct, frozen=True):
    """A stream's configuration and state."""

    config: dict[str, Any]
    state: StreamState
    created: str = ""
    cluster: _Cluster = _Cluster()

    @property
    def name(self) -> str:
        """The stream's name."""
        return str(self.config["name"])

    @property
    def has_origin(self) -> bool:
        """Whether the stream is a mirror or has sources."""
        return bool(self.config.get("mirror") or self.config.get("sources"))

    @property
    def changes_by_itself(self) -> bool:
        """Whether messages are added or removed without client activity, through sourcing, expiry or schedules."""
        return self.has_origin or any(map(self.config.get, ("max_age", "allow_msg_ttl", "allow_msg_schedules")))

    @property
    def metadata(self) -> dict[str, str]:
        """The metadata of the configuration."""
        return dict(self.config.get("metadata") or {})


class ConsumerInfo(msgspec.Struct, frozen=True):
    """A consumer's configuration and position."""

    name: str
    config: dict[str, Any]
    delivered: SequencePair
    ack_floor: SequencePair
    num_ack_pending: int = 0

    @property
    def filters(self) -> list[str]:
        """The subjects that the consumer reads, which is `>` if it has no filter."""
        return list(self.config.get("filter_subjects") or [self.config.get("filter_subject") or ">"])


class PubAck(msgspec.Struct, frozen=True):
    """A stream's answer to a message that it has stored."""

    stream: str = ""
    seq: int = 0
    duplicate: bool = False


class _Outcome(msgspec.Struct, frozen=True):
    error: ErrorInfo | None = None


class _Page(msgspec.Struct, frozen=True):
    total: int
    streams: list[str] | None = None
    consumers: list[str] | None = None


def encode_body(body: object) -> bytes:
    """Return the payload of an API request, which is empty for None."""
    return b"" if body is None else msgspec.json.encode(body)


class JetStreamApi(ABC):
    """The JetStream API of one account. An `endpoint` is a subject after `prefix`.

    A subclass supplies what its process decides: how a request travels, when it is repeated, and which exceptions report
    a failure. Since a request may be repeated, it must be idempotent.
    """

    response_bytes_max: ClassVar[int] = BYTES_MAX

    @property
    @abstractmethod
    def prefix(self) -> str:
        """What the API's subjects start with, such as `$JS.API.`."""

    @abstractmethod
    async def _exchange(self, subject: str, payload: bytes, *, headers: bytes, read: Callable[[Reply], T]) -> T:
        """Send a request, and return what `read` makes of its reply. `read` raises the two exceptions below."""

    @abstractmethod
    def _build_rejection(self, error: ErrorInfo, *, endpoint: str) -> Exception:
        """Return the exception for a response that is an error."""

    @abstractmethod
    def _build_invalid_response(self, error: InvalidJsonError) -> Exception:
        """Return the exception for a reply that does not have the expected form."""

    async def send(self, kind: type[T], subject: str, payload: bytes, *, headers: bytes = b"") -> Response[T]:
        """Send a request to any subject, and decode the response as `kind`."""

        def read(reply: Reply) -> Response[T]:
            self.check(reply.payload, subject.removeprefix(self.prefix))
            return Response(self.decode(reply.payload, kind), reply.headers)

        return await self._exchange(subject, payload, headers=headers, read=read)

    async def publish(self, subject: str, payload: bytes, *, headers: bytes) -> PubAck:
        """Store a message. Its headers must make a repetition harmless, with an ID or an expected sequence."""
        response = await self.send(PubAck, subject, payload, headers=headers)
        return response.body

    async def read(self, kind: type[T], endpoint: str, body: object = None) -> T:
        """Send an API request, and decode the response as `kind`."""
        response = await self.send(kind, self.prefix + endpoint, encode_body(body))
        return response.body

    async def call(self, endpoint: str, body: object = None) -> None:
        """Send an API request of which only the success matters."""
        await self.read(_Outcome, endpoint, body)

    async def find(self, kind: type[T], endpoint: str, body: object = None, *, missing: int) -> T | None:
        """Like `read`, but return None for the error code `missing`."""
        return await self._find(kind, endpoint, body, missing=(missing,))

    async def _find(self, kind: type[T], endpoint: str, body: object, *, missing: Container[int]) -> T | None:
        def read(reply: Reply) -> T | None:
            error = self.decode(reply.payload, _Outcome).error
            if error is None:
                return self.decode(reply.payload, kind)
            if error.err_code in missing:
                return None
            raise self._build_rejection(error, endpoint=endpoint)

        return await self._exchange(self.prefix + endpoint, encode_body(body), headers=b"", read=read)

    async def names(self, endpoint: str, **filters: str) -> list[str]:
        """Collect all pages of a NAMES request. LIST would omit offline streams and consumers.

        The result has every name that existed throughout. A deletion moves the later names to lower offsets, so the pages
        overlap, and the listing starts again if they have moved further than that, or if the server cannot continue it.
        """
        names: dict[str, None] = {}
        offset = overlap = 0
        refusals = 0
        while True:
            tolerated = [ErrorCode.BAD_REQUEST] if offset and refusals < _REFUSED_PAGES_MAX else []
            page = await self._find(_Page, endpoint, {"offset": offset, **filters}, missing=tolerated)
            if page is None:
                refusals += 1
                names.clear()
                offset = overlap = 0
                continue
            items = page.streams or page.consumers or []
            if overlap and names.keys().isdisjoint(items):
                names.clear()
                offset = overlap = 0
                continue
            names |= dict.fromkeys(items)
            if not items or offset + len(items) >= page.total:
                return list(names)
            overlap = len(items) // _OVERLAP_DIVISOR
            offset += len(items) - overlap

    async def stream(self, name: str, *, with_deleted: bool = False) -> StreamInfo:
        """Fetch a stream's info."""
        return await self.read(StreamInfo, f"STREAM.INFO.{name}", {"deleted_details": with_deleted})

    async def find_stream(self, name: str) -> StreamInfo | None:
        """Fetch a stream's info, or return None if there is no such stream."""
        return await self.find(StreamInfo, f"STREAM.INFO.{name}", missing=ErrorCode.STREAM_NOT_FOUND)

    async def delete_consumer(self, stream: str, name: str, *, needs_stream: bool = True) -> None:
        """Delete a consumer if it exists. A missing stream is an error only with `needs_stream`."""
        missing = [ErrorCode.CONSUMER_NOT_FOUND]
        if not needs_stream:
            missing.append(ErrorCode.STREAM_NOT_FOUND)
        await self._find(_Outcome, f"CONSUMER.DELETE.{stream}.{name}", None, missing=missing)

    def check(self, response: bytes, endpoint: str) -> bytes:
        """Return a response, or raise if it is an error. An empty one, which confirms a chunk of a restore, is none."""
        if response and (error := self.decode(response, _Outcome).error) is not None:
            raise self._build_rejection(error, endpoint=endpoint)
        return response

    def decode(self, response: bytes, kind: type[T]) -> T:
        """Decode a response as `kind`, without looking for an error in it."""
        try:
            return decode_json(response, kind, bytes_max=self.response_bytes_max)
        except InvalidJsonError as error:
            raise self._build_invalid_response(error) from None
