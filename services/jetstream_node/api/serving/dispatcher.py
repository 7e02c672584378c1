"""Dispatch of JetStream API requests to their handlers, and encoding of the responses."""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Final, cast

from msgspec import Struct

from natsfleet.jetstream_node.api.handlers.request import (
    AsyncHandler,
    BatchHandler,
    Binary,
    Payload,
    Request,
    SyncHandler,
    WithHeaders,
)
from natsfleet.jetstream_node.api.handlers.responses import Failure, IncompletePageError, encode_typed
from natsfleet.jetstream_node.api.serving.addressee import ADDRESSEE_LINE, Addressee
from natsfleet.jetstream_node.api.serving.endpoint_table import ApiEndpoint
from natsfleet.jetstream_node.schema.config import API_LEVEL
from natsfleet.jetstream_node.schema.decoding import is_empty
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.proposal import Proposal
from natsfleet.jetstream_node.streams.registry import Account
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import SOLE_REQUEST_TAG, Message
from natsfleet.shared.engine.operations import META
from natsfleet.shared.wire.jetstream_errors import ErrorCode

FORWARDS_MAX: Final = 32
_FORWARDS: Final = re.compile(rb"Natsfleet-Forwards: ([0-9]{1,9})\r\n")
_LEVEL: Final = re.compile(rb"(?m)^Nats-Required-Api-Level: *([^\r\n]*)")
_INTEGER: Final = re.compile(rb"[+-]?[0-9]{1,18}")


class ApiCall(Struct):
    """A delivery that matched `endpoint` with `args`. `prepared` answers it once its batch is ready."""

    account: Account
    endpoint: ApiEndpoint
    args: tuple[str, ...]
    event: Delivery
    attempts: int = 0
    prepared: SyncHandler | None = None
    lock_scope: str = ""
    """The consumer that a mutation has locked. Empty if it has locked the whole stream."""
    group: int = META
    """The group whose leader had to answer when the request arrived."""
    is_granted: bool = False
    addressee: Addressee | None = None
    """The leader to which a change belongs. A request that every node gets has none."""
    receipt: int = 0
    """Unless this is 0, a router waits for it when the request is finished."""
    received_at: float = 0.0
    """The trio time of its admission."""
    unlock: Callable[[], None] = lambda: None
    """See `Request.unlock`."""

    @property
    def is_sole(self) -> bool:
        """Whether no other node has received the request."""
        return self.event.tag == SOLE_REQUEST_TAG

    @property
    def size_bytes(self) -> int:
        return len(self.event.headers) + len(self.event.payload)

    def to_forwarded(self) -> Message | None:
        """Return the request for another node, or None if it goes round in circles."""
        event = self.event
        forwards = int(found[1]) if (found := _FORWARDS.search(event.headers)) else 0
        lines = _FORWARDS.sub(b"", ADDRESSEE_LINE.sub(b"", event.headers)).removesuffix(b"\r\n") or b"NATS/1.0\r\n"
        headers = b"%sNatsfleet-Forwards: %d\r\n\r\n" % (lines, forwards + 1)
        return (
            Message(event.account, event.subject, event.payload, event.reply, headers)
            if forwards < FORWARDS_MAX
            else None
        )

    def to_request(self, now_ns: int) -> Request:
        """Return the request as a handler sees it at wall-clock time `now_ns`."""
        event = self.event
        return Request(
            account=self.account,
            args=self.args,
            body=event.payload,
            now_ns=now_ns,
            headers=event.headers,
            reply=event.reply,
            is_granted=self.is_granted,
            unlock=self.unlock,
        )


class Response(Struct, frozen=True, kw_only=True):
    """An encoded response. If `counted`, it appears in API statistics and audit advisories.

    `err_code` is 0 on success.
    """

    body: bytes
    headers: bytes = b""
    counted: bool = True
    err_code: int = 0


class ApiDispatcher:
    """Dispatches the API requests of all accounts. An endpoint without a handler needs a cluster."""

    def __init__(
        self, endpoints: Iterable[ApiEndpoint], *, on_error: Callable[[Account, ApiError, int], None] = lambda *_: None
    ) -> None:
        self.on_error = on_error
        """Gets each error with the number of requests that have had it."""
        self._endpoints = {each.pattern.rstrip(".*>"): each for each in endpoints}

    def find(self, tokens: list[str]) -> tuple[ApiEndpoint, tuple[str, ...]] | None:
        """Match the subject tokens after the API prefix.

        Return the endpoint and the tokens that its wildcards matched.
        """
        for length in range(min(len(tokens), 3), 0, -1):
            if (endpoint := self._endpoints.get(".".join(tokens[:length]))) is not None:
                args = tuple(tokens[length:])
                return (endpoint, args) if endpoint.accepts(args) else None
        return None

    async def execute(self, endpoint: ApiEndpoint, request: Request) -> Response | None:
        """Execute a request with a handler of any form. Return None if no response should be sent."""
        account = request.account
        if endpoint.is_system:
            is_own_stream = endpoint.names_account and request.args[0] == account.name
            if not (account.is_system or is_own_stream) or endpoint.handler is None:
                return None
        elif account.is_system and not endpoint.is_account_info:
            error = ApiError(ErrorCode.NOT_ENABLED_FOR_ACCOUNT).info
            return Response(body=encode_typed("system", Failure(error)))
        try:
            _check_request(endpoint, request)
            if endpoint.is_async:
                payload = await cast("AsyncHandler", endpoint.handler)(request)
            else:
                payload = (await prepare_batch(endpoint, [request]))(request)
        except ApiError as error:
            return self._fail(account, endpoint, error)
        return _succeed(endpoint, request, payload)

    def answer(self, endpoint: ApiEndpoint, request: Request, handler: SyncHandler) -> Response | None:
        """Like `execute`, with a handler that does not wait. Not for the system account or its endpoints."""
        try:
            _check_request(endpoint, request)
            payload = handler(request)
        except ApiError as error:
            return self._fail(request.account, endpoint, error)
        return _succeed(endpoint, request, payload)

    def propose(self, endpoint: ApiEndpoint, request: Request) -> Proposal[Response] | None:
        """Return the proposal of the endpoint's proposer, or None if the request needs `execute`."""
        if endpoint.proposer is None or request.account.is_system:
            return None
        try:
            _check_request(endpoint, request)
            proposal = endpoint.proposer(request)
        except ApiError:
            return None
        return None if proposal is None else proposal.then(partial(_succeed, endpoint, request))

    def _fail(self, account: Account, endpoint: ApiEndpoint, error: ApiError) -> Response | None:
        is_missing = error.err_code in (ErrorCode.CONSUMER_NOT_FOUND, ErrorCode.STREAM_NOT_FOUND)
        return None if is_missing and endpoint.is_silent_if_missing else self.reject(account, endpoint, error)

    def reject(self, account: Account, endpoint: ApiEndpoint, error: ApiError) -> Response:
        """Count a failed request and build its error response."""
        account.requests += 1
        account.errors += error.is_error
        # For a stream that is offline, some endpoints answer with a code that otherwise means a storage limit.
        self.on_error(
            account, ApiError(ErrorCode.STREAM_OFFLINE) if error.err_code == endpoint.offline_error else error, 1
        )
        fields = error.page if isinstance(error, IncompletePageError) else endpoint.error_fields
        body = encode_typed(endpoint.response_type, Failure(error.info), fields)
        return Response(body=body, err_code=error.err_code)


async def prepare_batch(endpoint: ApiEndpoint, requests: Sequence[Request]) -> SyncHandler:
    """Return the function that answers these requests. The endpoint's handler must not be an `AsyncHandler`."""
    if isinstance(endpoint.handler, BatchHandler):
        return await endpoint.handler.prepare(requests)
    return cast("SyncHandler", endpoint.handler)


def _check_request(endpoint: ApiEndpoint, request: Request) -> None:
    if endpoint.engine_read != "consumer_info" or is_empty(request.body):  # its handler rejects a body first
        _check_level(request.headers)
    if request.account.limits is None and not endpoint.is_system:
        raise ApiError(ErrorCode.NOT_ENABLED_FOR_ACCOUNT)
    if endpoint.handler is None:
        raise ApiError(ErrorCode.CLUSTER_REQUIRED)


def _succeed(endpoint: ApiEndpoint, request: Request, payload: Payload) -> Response:
    request.account.requests += endpoint.is_counted
    if isinstance(payload, Binary):
        return Response(body=payload.data, counted=endpoint.is_counted)
    body, headers = (payload.body, payload.headers) if isinstance(payload, WithHeaders) else (payload, b"")
    return Response(body=encode_typed(endpoint.response_type, body), headers=headers, counted=endpoint.is_counted)


def _check_level(headers: bytes) -> None:
    """Reject a request whose `Nats-Required-Api-Level` is invalid or above this server's level."""
    required = _LEVEL.search(headers) if b"Nats-Required-Api-Level" in headers else None
    if required is not None and required[1] and not (_INTEGER.fullmatch(required[1]) and int(required[1]) <= API_LEVEL):
        raise ApiError(ErrorCode.API_LEVEL_REQUIRED)
