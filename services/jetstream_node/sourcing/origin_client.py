"""Creates, resets and deletes the consumer of one mirror or source through the origin's JetStream API."""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import Final, TypeVar

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.jetstream_node.consumers.defaults import FLOW_ACK_HEARTBEAT_MAX_NS
from natsfleet.jetstream_node.schema.config import StreamSource
from natsfleet.jetstream_node.schema.decoding import decode_source
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.sourcing.consumer_request import (
    SECOND_NS,
    build_consumer_request,
    format_api_prefix,
    format_consumer_name,
    format_opening_subject,
)
from natsfleet.jetstream_node.sourcing.identity import build_identity_header, mark_mirror
from natsfleet.jetstream_node.sourcing.untrusted import build_setup_error, read_error, read_identity
from natsfleet.jetstream_node.streams.registry import Account, Stream
from natsfleet.jetstream_node.transport.requester import Requester, generate_token
from natsfleet.shared.engine.documents import SourceJson
from natsfleet.shared.engine.queries import SourceView
from natsfleet.shared.net.jetstream import JetStreamApi, Reply
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.copy_requests import PROBE_BODY, TIERED_KEY, CopyRequest
from natsfleet.shared.wire.go_json.encoding import encode_struct
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo, Sequence
from natsfleet.shared.wire.untrusted_json import InvalidJsonError

T = TypeVar("T")

_SOURCING_UNSUPPORTED: Final = (ErrorCode.INVALID_JSON, ErrorCode.API_LEVEL_REQUIRED)
"""Error codes returned by older servers that do not support sourcing consumers."""
_HEARTBEAT_DIFFERS: Final = "heart beats can not be updated"
"""nats-server before 2.15.4 gave a durable consumer a heartbeat of one second, and later ones take the requested one."""
_STORAGE_DIFFERS: Final = "storage type can not be updated"


class NoResponseError(ApiError):
    """The origin did not respond in time."""

    def __init__(self) -> None:
        super().__init__(ErrorCode.UNAVAILABLE, "no response from the origin stream")


class OriginConsumer(Struct, frozen=True, kw_only=True):
    """A consumer that starts to deliver once `deliver` has a subscriber."""

    deliver: str
    identity: str
    after_seq: int
    """The origin sequence before its first delivery; 0 if unknown."""
    takes_acks: bool
    has_messages: bool
    heartbeat_s: float
    is_tiered: bool = False
    """The origin's older messages may be in a tier."""
    rebuilds: int = 0
    """That of the progress after which it starts."""


class _Config(Struct, frozen=True):
    ack_policy: str = ""
    idle_heartbeat: int = 0
    metadata: dict[str, str] | None = None


class _Delivered(Struct, frozen=True):
    consumer_seq: Sequence = 0
    stream_seq: Sequence = 0


class _Body(Struct, frozen=True):
    config: _Config | None = None
    delivered: _Delivered = _Delivered()
    num_pending: int = 0


class _Response(Struct, frozen=True):
    body: _Body
    identity: str


class OriginClient:
    """Sends the requests of one mirror or source. Methods raise ApiError."""

    def __init__(
        self,
        requester: Requester,
        account: Account,
        stream: Stream,
        source: StreamSource,
        *,
        domain: str,
    ) -> None:
        self.account: Final = account
        self.stream: Final = stream
        self.source: Final = source
        self.is_mirror: Final = stream.config.mirror is not None
        self.consumer_name: Final = format_consumer_name(stream, source, account=account.name, domain=domain)
        self._requester = requester
        self._domain = domain
        self._supports_sourcing = True
        self._in_memory = False
        self._has_short_heartbeat = False
        self._may_be_durable = True
        self._matched_json: SourceJson | None = None

    @cached_property
    def source_json(self) -> SourceJson:
        return SourceJson(encode_struct(self.source))

    def has_config(self, document: SourceJson) -> bool:
        """Return whether the stream worker's document is that of this source. An idle link asks every few seconds."""
        if document != self._matched_json and decode_source(document) != self.source:
            return False
        self._matched_json = document
        return True

    async def open_consumer(self, progress: SourceView, *, timeout_s: float) -> OriginConsumer:
        """Return a consumer that delivers at least the messages after `progress`."""
        if self.source.consumer.name:
            return replace(await self._reset(progress, timeout_s), rebuilds=progress.rebuilds)
        while True:
            try:
                return await self._resume(progress, timeout_s)
            except ApiError as error:
                if self._supports_sourcing and error.err_code in _SOURCING_UNSUPPORTED:
                    self._supports_sourcing = False
                elif not self._in_memory and error.description == _STORAGE_DIFFERS:
                    self._in_memory = True
                elif not self._has_short_heartbeat and error.description == _HEARTBEAT_DIFFERS:
                    self._has_short_heartbeat = True
                elif progress.identity and error.err_code == ErrorCode.STREAM_IDENTITY_MISMATCH:
                    progress = replace(progress, seq=0, message_seq=0, message_time=0, identity="")
                else:
                    raise

    async def delete_consumer(self, *, timeout_s: float) -> None:
        """Delete the durable consumer, if the origin has one."""
        await self._api(timeout_s).delete_consumer(self.source.name, self.consumer_name, needs_stream=False)

    async def probe(self, *, timeout_s: float) -> bool:
        """Send a request that changes nothing, and return whether there was a response, even "no responders".

        It has the subject that opens the consumer, because imports and permissions may allow no other.
        """
        response = await self._requester.request_message(
            self.account.number,
            format_opening_subject(self.source, self.consumer_name),
            PROBE_BODY,
            headers=b"",
            timeout_s=timeout_s,
            inbox_scope=self._format_inbox_scope(),
        )
        return response is not None

    async def _resume(self, progress: SourceView, timeout_s: float) -> OriginConsumer:
        """Start at the time of the last copied message, which also finds new messages under reused sequences.

        Later messages can have the same timestamp. A durable consumer cannot be replaced if it has passed over them, so
        the request includes that time unless the origin is known to have limits retention. The stream worker drops what
        was copied before.

        A copy that knows its origin's history asks by sequence, unless the origin may keep the consumer and its start.
        """
        is_exact = progress.has_history and (bool(progress.removals) or not self._may_be_durable)
        if is_exact or not progress.message_time or (self.is_mirror and progress.identity):
            return await self._create(progress, timeout_s)
        overlaps = self._may_be_durable
        consumer = await self._create(progress, timeout_s, start_ns=progress.message_time + int(not overlaps))
        if overlaps and consumer.is_tiered and not consumer.takes_acks and consumer.after_seq < progress.seq:
            # It would begin with a copied message, and so wait for the tier. Its origin has limits retention.
            overlaps = False
            consumer = await self._create(progress, timeout_s, start_ns=progress.message_time + 1)
        if consumer.takes_acks:
            return consumer
        if consumer.after_seq > progress.seq:
            # The messages in between have the same timestamp or were removed, or the origin's clock has stepped back.
            return await self._create(progress, timeout_s)
        is_shorter = not consumer.has_messages and consumer.after_seq < progress.message_seq
        if self.is_mirror and is_shorter and not progress.has_history:
            if overlaps:
                return await self._resume(progress, timeout_s)  # The filter may exclude a message of the same time.
            marked = replace(progress, identity=mark_mirror(equal_until=consumer.after_seq))
            return await self._create(marked, timeout_s)
        return consumer

    async def _create(self, progress: SourceView, timeout_s: float, *, start_ns: int = 0) -> OriginConsumer:
        request = build_consumer_request(
            self.stream,
            self.source,
            last_seq=progress.seq,
            start_ns=start_ns,
            identity=progress.identity,
            account=self.account.name,
            domain=self._domain,
            token=generate_token(),
            supports_sourcing=self._supports_sourcing,
            in_memory=self._in_memory,
            removals=progress.removals,
            is_full=progress.error is not None,
        )
        if self._has_short_heartbeat:
            request = replace(request, config=replace(request.config, idle_heartbeat=SECOND_NS))
        response = await self._request(request.subject, request.headers, request.encode(), timeout_s)
        consumer = self._describe(response, request.config.deliver_subject, progress.identity)
        self._may_be_durable = consumer.takes_acks
        return replace(consumer, rebuilds=progress.rebuilds)

    async def _reset(self, progress: SourceView, timeout_s: float) -> OriginConsumer:
        subject = format_opening_subject(self.source, self.consumer_name)
        restarts = progress.is_rebuilding and progress.seq == 0
        copy = CopyRequest(removals=progress.removals, is_full=progress.error is not None, restarts=restarts)
        headers = build_identity_header("" if self.is_mirror else progress.identity, copy=copy)
        response = await self._request(subject, headers, b"", timeout_s)
        consumer = self._describe(response, self.source.consumer.deliver_subject, progress.identity)
        if not consumer.takes_acks:
            raise ApiError(ErrorCode.MIRROR_NEEDS_FLOW_ACK if self.is_mirror else ErrorCode.SOURCE_NEEDS_FLOW_ACK)
        return consumer

    def _describe(self, response: _Response, deliver: str, known_identity: str) -> OriginConsumer:
        config, delivered = response.body.config, response.body.delivered
        if config is None:
            raise _build_setup_error(is_mirror=self.is_mirror)
        return OriginConsumer(
            deliver=deliver,
            identity=known_identity if self.is_mirror else response.identity or known_identity,
            after_seq=0 if delivered.consumer_seq else delivered.stream_seq,
            takes_acks=config.ack_policy == "flow_control",
            is_tiered=TIERED_KEY in (config.metadata or {}),
            has_messages=bool(response.body.num_pending or delivered.consumer_seq),
            heartbeat_s=min(max(config.idle_heartbeat, SECOND_NS), FLOW_ACK_HEARTBEAT_MAX_NS) / SECOND_NS,
        )

    async def _request(self, subject: str, headers: bytes, body: bytes, timeout_s: float) -> _Response:
        response = await self._api(timeout_s).send(_Body, subject, body, headers=headers)
        return _Response(response.body, read_identity(response.headers, is_mirror=self.is_mirror))

    def _api(self, timeout_s: float) -> JetStreamApi:
        return _OriginApi(self._requester, self, inbox_scope=self._format_inbox_scope(), timeout_s=timeout_s)

    def _format_inbox_scope(self) -> str:
        consumer = self.source.consumer.name or self.consumer_name
        return f"{self._domain or '_'}.{short_hash(self.account.name)}.{self.source.name}.{consumer}"


class _OriginApi(JetStreamApi):
    """Sends each request once, because the link paces the attempts."""

    def __init__(self, requester: Requester, origin: OriginClient, *, inbox_scope: str, timeout_s: float) -> None:
        self._requester = requester
        self._origin = origin
        self._inbox_scope = inbox_scope
        self._timeout_s = timeout_s

    @property
    def prefix(self) -> str:
        return format_api_prefix(self._origin.source)

    async def _exchange(self, subject: str, payload: bytes, *, headers: bytes, read: Callable[[Reply], T]) -> T:
        deadline = trio.current_time() + self._timeout_s
        account = self._origin.account.number
        message = await self._requester.request_message(
            account, subject, payload, headers=headers, timeout_s=self._timeout_s, inbox_scope=self._inbox_scope
        )
        if message is None or not message.payload:
            await trio.sleep_until(deadline)  # "no responders" arrives at once
            raise NoResponseError
        return read(message)

    def _build_rejection(self, error: ErrorInfo, *, endpoint: str) -> ApiError:
        return read_error(error, is_mirror=self._origin.is_mirror)

    def _build_invalid_response(self, error: InvalidJsonError) -> ApiError:
        return _build_setup_error(is_mirror=self._origin.is_mirror)


def _build_setup_error(*, is_mirror: bool) -> ApiError:
    return build_setup_error("invalid consumer create response", is_mirror=is_mirror)
