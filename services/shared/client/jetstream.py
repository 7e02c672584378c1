"""The JetStream client on a client connection, for the operator tools and the console."""

from __future__ import annotations

import copy
import secrets
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, TypeVar

import anyio
import msgspec

from natsfleet.shared.client.client import Client, RequestError
from natsfleet.shared.client.errors import CommandError
from natsfleet.shared.net.jetstream import ConsumerInfo, JetStreamApi, Reply, StreamInfo
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo
from natsfleet.shared.wire.untrusted_json import BULK_BYTES_MAX, InvalidJsonError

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
    """The server rejected a request, and `rejection` is what it said, or it did not respond, and `unanswered` says why."""

    def __init__(
        self, text: str, err_code: int, unanswered: RequestError | None = None, *, rejection: ErrorInfo | None = None
    ) -> None:
        super().__init__(text)
        self.rejection = rejection
        self.unanswered = unanswered
        self.err_code = err_code


class _ApiInfo(msgspec.Struct, frozen=True):
    level: int = 0


class _AccountInfo(msgspec.Struct, frozen=True):
    api: _ApiInfo = _ApiInfo()
    domain: str = ""


class JetStream(JetStreamApi):
    """Repeats requests during elections and reconnects, except for `request`. Errors call the server `side`.

    Methods raise ApiError, or CommandError for a response that is not from JetStream.
    """

    response_bytes_max = BULK_BYTES_MAX

    def __init__(self, client: Client, *, side: str) -> None:
        self.client = client
        self.side = side
        self._prefix = client.settings.api_prefix
        self._account = _AccountInfo()
        self._has_answered = False

    @property
    def prefix(self) -> str:
        return self._prefix

    def below(self, tokens: str) -> JetStream:
        """Return a client on the same connection whose requests have `tokens` after the API's prefix."""
        other = copy.copy(self)
        other._prefix += tokens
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

        def read(reply: Reply) -> bytes:
            if is_binary and reply.payload[:1] != b"{":
                return reply.payload
            return self.check(reply.payload, subject.removeprefix(self.prefix))

        return await self._run_once(subject, body, headers=headers, timeout_s=timeout_s, read=read)

    async def _exchange(self, subject: str, payload: bytes, *, headers: bytes, read: Callable[[Reply], T]) -> T:
        patience_s = RETRY_FOR_S if self._has_answered else FIRST_ANSWER_S
        attempt = partial(self._run_once, subject, payload, headers=headers, timeout_s=0, read=read)
        return await retry(attempt, for_s=patience_s)

    async def _run_once(
        self, subject: str, payload: bytes, *, headers: bytes, timeout_s: float, read: Callable[[Reply], T]
    ) -> T:
        async def attempt() -> T:
            return read(await self._ask(subject, payload, headers=headers, timeout_s=timeout_s))

        return await retry(attempt, on=ErrorCode.TOO_MANY_REQUESTS)

    async def _ask(self, subject: str, payload: bytes, *, headers: bytes, timeout_s: float) -> Reply:
        try:
            reply = await self.client.request(subject, payload, headers=headers, timeout_s=timeout_s)
        except RequestError as error:
            text = f"JetStream on the {self.side} did not respond to {subject.removeprefix(self.prefix)}: {error}"
            if not error.is_transient:
                raise ApiError(text, ErrorCode.BAD_REQUEST, error) from None
            if not self._has_answered:
                text += "; check the domain, and that the account has JetStream"
            raise ApiError(text, ErrorCode.UNAVAILABLE, error) from None
        self._has_answered = True
        return reply

    def _build_rejection(self, error: ErrorInfo, *, endpoint: str) -> Exception:
        return ApiError(f"the {self.side} rejected {endpoint}: {error.description}", error.err_code, rejection=error)

    def _build_invalid_response(self, error: InvalidJsonError) -> CommandError:
        return CommandError(f"the {self.side} sent a response that is not from JetStream: {error}")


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
