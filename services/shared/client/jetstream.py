"""JetStream API client for the operator tools.

Configurations stay plain JSON: they are written back to the source, and a struct would drop the fields it does not know.
"""

from __future__ import annotations

import copy
import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

import anyio
import msgspec

from services.shared.client.client import Client, RequestError
from services.shared.client.errors import CommandError
from services.shared.wire.go_json.fields import JsonObject
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.jetstream_values import ErrorInfo, SequencePair
from services.shared.wire.untrusted_json import BULK_BYTES_MAX, InvalidJsonError, decode_json

T = TypeVar("T")
FIRST_ANSWER_S: Final = 4.0
"""A JetStream that has never answered is more likely misnamed than in an election."""
RETRY_FOR_S: Final = 30.0
RETRY_PAUSE_S: Final = 0.25
READER_PREFIX: Final = "natsfleet-migrate-"
"""Starts the names of the temporary consumers through which a migration reads."""
_PAUSE_LEVEL: Final = 1
_ARCHIVE_LEVEL: Final = 5


class ApiError(CommandError):
    """The server rejected a request or did not respond. In the second case, `unanswered` says why."""

    def __init__(self, text: str, err_code: int, unanswered: RequestError | None = None) -> None:
        super().__init__(text)
        self.unanswered = unanswered
        self.err_code = err_code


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

    config: JsonObject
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
    config: JsonObject
    delivered: SequencePair
    ack_floor: SequencePair
    num_ack_pending: int = 0


class _Response(msgspec.Struct, frozen=True):
    error: ErrorInfo | None = None


class _Page(msgspec.Struct, frozen=True):
    total: int
    streams: list[str] | None = None
    consumers: list[str] | None = None


class _ApiInfo(msgspec.Struct, frozen=True):
    level: int = 0


class _AccountInfo(msgspec.Struct, frozen=True):
    api: _ApiInfo = _ApiInfo()
    domain: str = ""


class JetStream:
    """API client for one account on the source or target. Requests are retried during elections and reconnects."""

    def __init__(self, client: Client, *, side: str) -> None:
        self.client = client
        self.side = side
        self.prefix = client.settings.api_prefix
        self._account = _AccountInfo()
        self._has_answered = False

    def below(self, tokens: str) -> JetStream:
        """Return a client on the same connection whose requests have `tokens` after the API's prefix."""
        other = copy.copy(self)
        other.prefix += tokens
        return other

    @property
    def can_pause(self) -> bool:
        """Whether the server with the streams is nats-server 2.11 or later. Call `check_enabled` first."""
        return self._account.api.level >= _PAUSE_LEVEL

    @property
    def has_archives(self) -> bool:
        """Whether its snapshots have the format of nats-server 2.15. Call `check_enabled` first."""
        return self._account.api.level >= _ARCHIVE_LEVEL

    def may_cross_leafnode(self, stream: StreamInfo) -> bool:
        """Return whether a stream may be behind a leafnode connection, which a response above `max_payload` closes."""
        info = self.client.info
        is_elsewhere = stream.cluster.name not in ("", info.cluster) and bool(stream.cluster.raft_group or info.cluster)
        return not info.jetstream or info.domain != self._account.domain or is_elsewhere

    async def call(self, endpoint: str, body: object = None) -> bytes:
        """Send a request and return the raw response. Raise ApiError on failure."""
        encoded = b"" if body is None else msgspec.json.encode(body)
        patience_s = RETRY_FOR_S if self._has_answered else FIRST_ANSWER_S
        return await retry(lambda: self.request(self.prefix + endpoint, encoded), for_s=patience_s)

    async def read(self, kind: type[T], endpoint: str, body: object = None) -> T:
        """Send a request and decode the response as `kind`. Raise ApiError on failure."""
        return self.decode(await self.call(endpoint, body), kind)

    async def find(self, kind: type[T], endpoint: str, body: object = None, *, missing: int) -> T | None:
        """Like `read`, but return None for the error code `missing`."""
        try:
            return await self.read(kind, endpoint, body)
        except ApiError as error:
            if error.err_code != missing:
                raise
        return None

    async def names(self, endpoint: str, **filters: str) -> list[str]:
        """Collect all pages of a NAMES request. LIST would omit offline streams and consumers."""
        names: list[str] = []
        while True:
            page = await self.read(_Page, endpoint, {"offset": len(names), **filters})
            names += (items := page.streams or page.consumers or [])
            if not items or len(names) >= page.total:
                return names

    async def stream(self, name: str, *, with_deleted: bool = False) -> StreamInfo:
        """Fetch a stream's info."""
        return await self.read(StreamInfo, f"STREAM.INFO.{name}", {"deleted_details": with_deleted})

    async def find_stream(self, name: str) -> StreamInfo | None:
        """Fetch a stream's info, or return None if there is no such stream."""
        return await self.find(StreamInfo, f"STREAM.INFO.{name}", missing=ErrorCode.STREAM_NOT_FOUND)

    async def consumers(self, stream: str, *, of_sources: bool = False) -> list[ConsumerInfo]:
        """Fetch the consumers of a stream's applications, or else the internal ones of mirrors and sources."""
        items = [
            await self.find(ConsumerInfo, f"CONSUMER.INFO.{stream}.{name}", missing=ErrorCode.CONSUMER_NOT_FOUND)
            for name in await self.names(f"CONSUMER.NAMES.{stream}")
            if not name.startswith(READER_PREFIX)
        ]
        return [
            info
            for info in items
            if info and bool(info.config.get("direct") or info.config.get("sourcing")) == of_sources
        ]

    async def delete_consumer(self, stream: str, name: str) -> None:
        """Delete a consumer if it exists."""
        await self.find(object, f"CONSUMER.DELETE.{stream}.{name}", missing=ErrorCode.CONSUMER_NOT_FOUND)

    async def check_import_api(self) -> None:
        """Probe for `STREAM.IMPORT` with a nonexistent stream. Raise CommandError if the server does not support it."""
        await self.check_enabled()
        try:
            await self.request(f"{self.prefix}STREAM.IMPORT.{secrets.token_hex(11)}", b"")
        except ApiError as error:
            if error.err_code != ErrorCode.STREAM_NOT_FOUND:
                raise CommandError(f"--to must be a natsfleet server that accepts imports ({error})") from None

    async def check_enabled(self) -> None:
        """Ask for the release and domain of the server with the streams. Raise ApiError without JetStream."""
        self._account = await self.read(_AccountInfo, "INFO")

    async def request(
        self, subject: str, body: bytes, *, headers: bytes = b"", timeout_s: float = 0, is_binary: bool = False
    ) -> bytes:
        """Send one request to any subject. Raise ApiError if it fails or its response is an error.

        It is repeated only if a rate limit has kept the server from running it. If the response `is_binary`, only an
        error is JSON.
        """
        send = partial(self._request_once, subject, body, headers=headers, timeout_s=timeout_s, is_binary=is_binary)
        return await retry(send, on=ErrorCode.TOO_MANY_REQUESTS)

    async def _request_once(
        self, subject: str, body: bytes, *, headers: bytes, timeout_s: float, is_binary: bool
    ) -> bytes:
        endpoint = subject.removeprefix(self.prefix)
        try:
            reply = await self.client.request(subject, body, headers=headers, timeout_s=timeout_s)
        except RequestError as error:
            is_first = error.is_transient and not self._has_answered
            raise ApiError(
                f"JetStream on the {self.side} did not respond to {endpoint}: {error}"
                + "; check the domain, and that the account has JetStream" * is_first,
                ErrorCode.UNAVAILABLE if error.is_transient else ErrorCode.BAD_REQUEST,
                error,
            ) from None
        self._has_answered = True
        return reply.payload if is_binary and reply.payload[:1] != b"{" else self.check(reply.payload, endpoint)

    def check(self, response: bytes, endpoint: str) -> bytes:
        """Return a response, or raise ApiError if it is an error."""
        if response and (api_error := self.decode(response, _Response).error) is not None:
            raise ApiError(f"the {self.side} rejected {endpoint}: {api_error.description}", api_error.err_code)
        return response

    def decode(self, response: bytes, kind: type[T]) -> T:
        """Decode a response as `kind`, or raise CommandError."""
        try:
            return decode_json(response, kind, bytes_max=BULK_BYTES_MAX)
        except InvalidJsonError as error:
            raise CommandError(f"the {self.side} sent a response that is not from JetStream: {error}") from None


async def retry(
    request: Callable[[], Awaitable[T]], *, for_s: float = RETRY_FOR_S, on: ErrorCode = ErrorCode.UNAVAILABLE
) -> T:
    """Repeat a request while it fails with the error `on`."""
    deadline = anyio.current_time() + for_s
    while True:
        try:
            return await request()
        except ApiError as error:
            if error.err_code != on or anyio.current_time() > deadline:
                raise
        await anyio.sleep(RETRY_PAUSE_S)
