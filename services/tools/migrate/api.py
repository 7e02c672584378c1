"""JetStream API client for the operator tools.

Configurations stay plain JSON: they are written back to the source, and a struct would drop the fields it does not know.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import msgspec
import nats.errors
from nats.aio.client import Client

from services.jetstream_node.api.import_handler import Fragment, ImportBatch
from services.jetstream_node.backup.consumers import SequencePair
from services.jetstream_node.schema.fields import JsonObject
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.untrusted_json import decode_json
from services.tools.command import CommandError

T = TypeVar("T")
REQUEST_TIMEOUT_S: Final = 10.0
RETRY_FOR_S: Final = 30.0
RETRY_PAUSE_S: Final = 0.25
FRAGMENT_OVERHEAD_BYTES: Final = 512


class ApiError(CommandError):
    """The server rejected a request or did not respond."""

    def __init__(self, text: str, err_code: int) -> None:
        super().__init__(text)
        self.err_code = err_code


class StreamState(msgspec.Struct, frozen=True):
    """A stream's state. `deleted` is filled only if `deleted_details` was requested."""

    messages: int = 0
    bytes: int = 0
    first_seq: int = 0
    last_seq: int = 0
    num_deleted: int = 0
    deleted: list[int] = []


class StreamInfo(msgspec.Struct, frozen=True):
    """A stream's configuration and state."""

    config: JsonObject
    state: StreamState
    created: str = ""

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
        """Whether messages are added or removed without client activity, through sourcing or expiry."""
        return self.has_origin or bool(self.config.get("max_age") or self.config.get("allow_msg_ttl"))


class ConsumerInfo(msgspec.Struct, frozen=True):
    """A consumer's configuration and position."""

    name: str
    config: JsonObject
    delivered: SequencePair
    ack_floor: SequencePair
    num_ack_pending: int = 0


class _Error(msgspec.Struct, frozen=True):
    description: str = ""
    err_code: int = 0


class _Response(msgspec.Struct, frozen=True):
    error: _Error | None = None


class _Page(msgspec.Struct, frozen=True):
    total: int
    streams: list[str] | None = None
    consumers: list[str] | None = None


class JetStream:
    """API client for one account on the source or target. Requests are retried during elections and reconnects."""

    def __init__(self, client: Client, *, side: str, domain: str | None) -> None:
        self.client = client
        self.side = side
        self._prefix = f"$JS.{domain}.API." if domain else "$JS.API."

    def is_at_least(self, minor: int) -> bool:
        """Return whether the server version is 2.`minor` or later."""
        version = self.client.connected_server_version
        return (version.major, version.minor) >= (2, minor)

    async def call(self, endpoint: str, body: object = None) -> bytes:
        """Send a request and return the raw response. Raise ApiError on failure."""
        return await retry(lambda: self._request(endpoint, b"" if body is None else msgspec.json.encode(body)))

    async def read(self, kind: type[T], endpoint: str, body: object = None) -> T:
        """Send a request and decode the response as `kind`. Raise ApiError on failure."""
        return decode_json(await self.call(endpoint, body), kind)

    async def find(self, kind: type[T], endpoint: str, body: object = None, *, missing: int) -> T | None:
        """Like `read`, but return None for the error code `missing`."""
        try:
            return await self.read(kind, endpoint, body)
        except ApiError as error:
            if error.err_code != missing:
                raise
        return None

    async def names(self, endpoint: str) -> list[str]:
        """Collect all pages of a NAMES request. LIST would omit offline streams and consumers."""
        names: list[str] = []
        while True:
            page = await self.read(_Page, endpoint, {"offset": len(names)})
            names += (items := page.streams or page.consumers or [])
            if not items or len(names) >= page.total:
                return names

    async def stream(self, name: str, *, with_deleted: bool = False) -> StreamInfo:
        """Fetch a stream's info."""
        return await self.read(StreamInfo, f"STREAM.INFO.{name}", {"deleted_details": with_deleted})

    async def consumers(self, stream: str) -> list[ConsumerInfo]:
        """Fetch a stream's consumers, excluding the internal ones of mirrors and sources."""
        items = [
            await self.find(ConsumerInfo, f"CONSUMER.INFO.{stream}.{name}", missing=ErrorCode.CONSUMER_NOT_FOUND)
            for name in await self.names(f"CONSUMER.NAMES.{stream}")
        ]
        return [info for info in items if info and not info.config.get("direct") and not info.config.get("sourcing")]

    async def load(self, stream: str, batch: ImportBatch) -> StreamState:
        """Import a batch into a staged stream and return its `messages` and `last_seq`."""
        encoded, size = msgspec.msgpack.encode(batch), max(self.client.max_payload - FRAGMENT_OVERHEAD_BYTES, 1)

        async def send() -> bytes:
            for offset in range(0, len(encoded), size):
                fragment = Fragment(offset, len(encoded), encoded[offset : offset + size])
                response = await self._request(f"STREAM.IMPORT.{stream}", msgspec.msgpack.encode(fragment))
            return response

        return decode_json(await retry(send), StreamState)

    async def check_import_api(self) -> None:
        """Probe for `STREAM.IMPORT` with a nonexistent stream. Raise CommandError if the server does not support it."""
        await self.check_enabled()
        try:
            await self._request(f"STREAM.IMPORT.{self.client.new_inbox().rpartition('.')[2]}", b"")
        except ApiError as error:
            if error.err_code != ErrorCode.STREAM_NOT_FOUND:
                raise CommandError(f"--to must be a natsfleet server that accepts imports ({error})") from None

    async def check_enabled(self) -> None:
        """Raise ApiError, without retrying, if JetStream is not enabled for the account."""
        await self._request("INFO", b"")

    async def _request(self, endpoint: str, body: bytes) -> bytes:
        try:
            reply = await self.client.request(self._prefix + endpoint, body, REQUEST_TIMEOUT_S)
        except nats.errors.Error as error:
            raise ApiError(
                f"JetStream on the {self.side} did not respond to {endpoint}: {error}", ErrorCode.UNAVAILABLE
            ) from None
        if (api_error := decode_json(reply.data, _Response).error) is not None:
            raise ApiError(f"the {self.side} rejected {endpoint}: {api_error.description}", api_error.err_code)
        return reply.data


async def retry(request: Callable[[], Awaitable[T]]) -> T:
    """Repeat a request while JetStream is unavailable, for up to `RETRY_FOR_S`."""
    clock = asyncio.get_running_loop().time
    deadline = clock() + RETRY_FOR_S
    while True:
        try:
            return await request()
        except ApiError as error:
            if error.err_code != ErrorCode.UNAVAILABLE or clock() > deadline:
                raise
        await asyncio.sleep(RETRY_PAUSE_S)
