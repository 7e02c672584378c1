"""The JetStream API of the source or the target. nats-py's own classes would drop configuration fields that they lack."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, TypeVar

import msgspec
import nats.errors
from nats.aio.client import Client

from services.jetstream_node.api.import_call import Fragment, ImportBatch
from services.jetstream_node.backup.consumers import SequencePair
from services.jetstream_node.configs import Config
from services.shared.wire.jetstream_errors import ErrorCode
from services.tools.command import CommandError

T = TypeVar("T")
REQUEST_TIMEOUT_S: Final = 10.0
RETRY_FOR_S: Final = 30.0
RETRY_PAUSE_S: Final = 0.25
FRAGMENT_OVERHEAD_BYTES: Final = 512


class ApiError(CommandError):
    """The server refused a request or did not answer."""

    def __init__(self, text: str, err_code: int) -> None:
        super().__init__(text)
        self.err_code = err_code


class StreamState(msgspec.Struct, frozen=True):
    """`deleted` is there only on request."""

    messages: int = 0
    bytes: int = 0
    first_seq: int = 0
    last_seq: int = 0
    num_deleted: int = 0
    deleted: list[int] = []


class StreamInfo(msgspec.Struct, frozen=True):
    """A stream's configuration and state."""

    config: Config
    state: StreamState
    created: str = ""

    @property
    def name(self) -> str:
        """The stream's name."""
        return str(self.config["name"])

    @property
    def has_origin(self) -> bool:
        """Whether it is a mirror or has sources."""
        return bool(self.config.get("mirror") or self.config.get("sources"))

    @property
    def changes_by_itself(self) -> bool:
        """Whether messages come or go without any client."""
        return self.has_origin or bool(self.config.get("max_age") or self.config.get("allow_msg_ttl"))


class ConsumerInfo(msgspec.Struct, frozen=True):
    """A consumer's configuration and position."""

    name: str
    config: Config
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
    """One account on one side. Requests are retried during an election or a reconnect."""

    def __init__(self, client: Client, *, side: str, domain: str | None) -> None:
        self.client = client
        self.side = side
        self._prefix = f"$JS.{domain}.API." if domain else "$JS.API."

    def is_at_least(self, minor: int) -> bool:
        """Whether the server has release 2.`minor` or a later one."""
        version = self.client.connected_server_version
        return (version.major, version.minor) >= (2, minor)

    async def call(self, endpoint: str, body: object = None) -> bytes:
        """The response. Raises ApiError."""
        return await _retried(lambda: self._request(endpoint, b"" if body is None else msgspec.json.encode(body)))

    async def read(self, kind: type[T], endpoint: str, body: object = None) -> T:
        """The decoded response. Raises ApiError."""
        return msgspec.json.decode(await self.call(endpoint, body), type=kind)

    async def find(self, kind: type[T], endpoint: str, body: object = None, *, missing: int) -> T | None:
        """The decoded response, or None for the error code `missing`."""
        try:
            return await self.read(kind, endpoint, body)
        except ApiError as error:
            if error.err_code != missing:
                raise
        return None

    async def names(self, endpoint: str) -> list[str]:
        """All pages of a NAMES request. LIST would leave out what is offline."""
        names: list[str] = []
        while True:
            page = await self.read(_Page, endpoint, {"offset": len(names)})
            names += (found := page.streams or page.consumers or [])
            if not found or len(names) >= page.total:
                return names

    async def stream(self, name: str, *, with_deleted: bool = False) -> StreamInfo:
        """A stream's info."""
        return await self.read(StreamInfo, f"STREAM.INFO.{name}", {"deleted_details": with_deleted})

    async def consumers(self, stream: str) -> list[ConsumerInfo]:
        """A stream's consumers, without the internal ones of mirrors and sources."""
        found = [
            await self.find(ConsumerInfo, f"CONSUMER.INFO.{stream}.{name}", missing=ErrorCode.CONSUMER_NOT_FOUND)
            for name in await self.names(f"CONSUMER.NAMES.{stream}")
        ]
        return [each for each in found if each and not each.config.get("direct") and not each.config.get("sourcing")]

    async def load(self, stream: str, batch: ImportBatch) -> StreamState:
        """Imports a batch into a staged stream, and returns its `messages` and `last_seq`."""
        encoded, size = msgspec.msgpack.encode(batch), max(self.client.max_payload - FRAGMENT_OVERHEAD_BYTES, 1)

        async def send() -> bytes:
            for offset in range(0, len(encoded), size):
                fragment = Fragment(offset, len(encoded), encoded[offset : offset + size])
                response = await self._request(f"STREAM.IMPORT.{stream}", msgspec.msgpack.encode(fragment))
            return response

        return msgspec.json.decode(await _retried(send), type=StreamState)

    async def check_import_api(self) -> None:
        """Raises CommandError unless the server answers an import into a missing stream as natsfleet does."""
        await self.check_enabled()
        try:
            await self._request(f"STREAM.IMPORT.{self.client.new_inbox().rpartition('.')[2]}", b"")
        except ApiError as error:
            if error.err_code != ErrorCode.STREAM_NOT_FOUND:
                raise CommandError(f"--to must be a natsfleet server that accepts imports ({error})") from None

    async def check_enabled(self) -> None:
        """Raises ApiError at once if the account has no JetStream."""
        await self._request("INFO", b"")

    async def _request(self, endpoint: str, body: bytes) -> bytes:
        try:
            reply = await self.client.request(self._prefix + endpoint, body, REQUEST_TIMEOUT_S)
        except nats.errors.Error as error:
            raise ApiError(f"JetStream on the {self.side} did not answer {endpoint}: {error}", ErrorCode.UNAVAILABLE) from None
        if (refusal := msgspec.json.decode(reply.data, type=_Response).error) is not None:
            raise ApiError(f"the {self.side} refused {endpoint}: {refusal.description}", refusal.err_code)
        return reply.data


async def _retried(request: Callable[[], Awaitable[bytes]]) -> bytes:
    clock = asyncio.get_running_loop().time
    deadline = clock() + RETRY_FOR_S
    while True:
        try:
            return await request()
        except ApiError as error:
            if error.err_code != ErrorCode.UNAVAILABLE or clock() > deadline:
                raise
        await asyncio.sleep(RETRY_PAUSE_S)
