"""Dispatch of JetStream API requests to their handlers, and encoding of the responses."""

from __future__ import annotations

import inspect
import re
from collections.abc import Mapping, Sequence
from typing import Final, cast

from msgspec import Struct

from services.jetstream_node.api.handlers.backups import BackupHandlers
from services.jetstream_node.api.handlers.cluster import ClusterHandlers
from services.jetstream_node.api.handlers.consumers import ConsumerHandlers
from services.jetstream_node.api.handlers.forms import AsyncHandler, BatchHandler, Handler, Payload, SyncHandler
from services.jetstream_node.api.handlers.request import Request
from services.jetstream_node.api.handlers.rescue import RescueHandler
from services.jetstream_node.api.handlers.stream_import import ImportHandler
from services.jetstream_node.api.handlers.streams import StreamHandlers
from services.jetstream_node.api.serving.endpoint_table import (
    CLUSTERED_ONLY,
    META_LEADER_ENDPOINTS,
    STREAM_LEADER_ENDPOINTS,
    SYSTEM_ENDPOINTS,
)
from services.jetstream_node.schema.config import API_LEVEL
from services.jetstream_node.schema.decoding import is_empty
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.schema.fields import JsonObject
from services.jetstream_node.sourcing.identity import build_identity_response_header, parse_identity
from services.jetstream_node.streams.registry import Account
from services.shared.wire.jetstream_errors import ErrorCode
from services.shared.wire.json_text import encode_large_json

_TYPE: Final = "io.nats.jetstream.api.v1"
_SYSTEM_RESPONSE: Final = "system_response"
_LEVEL: Final = re.compile(rb"(?m)^Nats-Required-Api-Level: *([^\r\n]*)")
_INTEGER: Final = re.compile(rb"[+-]?[0-9]{1,18}")
_PAGING: Final = {"total": 0, "offset": 0, "limit": 0}
_ERROR_RESPONSE_FIELDS: Final[Mapping[str, JsonObject]] = {
    "stream_info_response": _PAGING,
    "stream_names_response": {**_PAGING, "streams": None},
    "stream_list_response": {**_PAGING, "streams": []},
    "consumer_names_response": {**_PAGING, "consumers": []},
    "consumer_list_response": {**_PAGING, "consumers": []},
    "stream_purge_response": {"purged": 0},
    "consumer_pause_response": {"paused": False, "pause_until": "0001-01-01T00:00:00Z"},
    "consumer_reset_response": {"reset_seq": 0},
    "stream_restore_response": {"deliver_subject": ""},
}
"""Fields that are present even in an error response."""

_SILENT: Final = ("CONSUMER.RESET.*.*",)
"""Endpoints that send no response if the stream or consumer does not exist."""
_WITH_IDENTITY: Final = ("CONSUMER.CREATE.>", "CONSUMER.DURABLE.CREATE.*.*", "CONSUMER.RESET.*.*")
"""Endpoints that mirrors and sources use. Their responses carry the stream identity."""
_UNCOUNTED: Final = ("STREAM.MSG.GET.*", "CONSUMER.RESET.*.*", "STREAM.IMPORT.*")
"""Endpoints that count toward the API statistics only when they fail."""
MUTATION_PREFIXES: Final = (
    "STREAM.CREATE",
    "STREAM.UPDATE",
    "STREAM.DELETE",
    "STREAM.PURGE",
    "STREAM.MSG.DELETE",
    "STREAM.RESTORE",
    "STREAM.PEER",
    "STREAM.CANCEL_MOVE",
    "STREAM.IMPORT",
    "CONSUMER.CREATE",
    "CONSUMER.DURABLE",
    "CONSUMER.DELETE",
    "CONSUMER.PAUSE",
    "CONSUMER.UNPIN",
    "CONSUMER.RESET",
)
"""Subject prefixes of requests that modify a stream. These are serialized per stream."""


class ApiEndpoint:
    """An API endpoint. `handler` is None if it needs a cluster and this node is standalone."""

    def __init__(self, pattern: str, response_type: str, handler: Handler | None = None) -> None:
        self.pattern: Final = pattern
        self.response_type: Final = response_type
        self.handler: Final = handler
        self.is_async: Final = inspect.iscoroutinefunction(handler)
        """Whether the handler is an `AsyncHandler`."""
        self.is_stream_scoped: Final = pattern in STREAM_LEADER_ENDPOINTS
        """Whether the leader of the stream named in the subject handles the request."""
        self.is_mutation: Final = pattern.startswith(MUTATION_PREFIXES)
        """Whether the request modifies a stream or one of its consumers."""
        self.is_info: Final = response_type.endswith(("_info_response", "_names_response", "_list_response"))
        """Whether the request counts against `info_queue_limit` instead of `request_queue_limit`."""
        self.is_idempotent: Final = pattern.startswith(
            ("STREAM.CREATE", "STREAM.UPDATE", "CONSUMER.CREATE", "CONSUMER.DURABLE")
        )
        """Whether the request is safe to execute twice."""
        self.is_step_down: Final = ".LEADER.STEPDOWN" in pattern
        """Whether the request asks a leader to transfer its leadership."""
        self._wildcards = pattern.count("*")

    def accepts(self, args: tuple[str, ...]) -> bool:
        """Return whether the tokens after the pattern's literal prefix match its wildcards."""
        return bool(args) if self.pattern[-1] == ">" else len(args) == self._wildcards

    def lock_scope(self, args: tuple[str, ...]) -> str:
        """Return the name of the consumer to lock, or an empty string to lock the whole stream."""
        return args[1] if self.pattern.startswith("CONSUMER.") and len(args) > 1 else ""


class Response(Struct, frozen=True, kw_only=True):
    """An encoded response. If `counted`, it appears in API statistics and audit advisories.

    `err_code` is 0 on success.
    """

    body: bytes
    headers: bytes = b""
    counted: bool = True
    err_code: int = 0


def map_handlers(
    streams: StreamHandlers,
    consumers: ConsumerHandlers,
    cluster: ClusterHandlers,
    backups: BackupHandlers,
    imports: ImportHandler,
    rescue: RescueHandler,
) -> dict[str, Handler]:
    """Return the handler of each supported endpoint, by subject pattern."""
    return {
        "INFO": streams.account_info,
        "STREAM.CREATE.*": streams.create,
        "STREAM.UPDATE.*": streams.update,
        "STREAM.NAMES": streams.names,
        "STREAM.LIST": streams.list,
        "STREAM.INFO.*": streams.info,
        "STREAM.DELETE.*": streams.delete,
        "STREAM.PURGE.*": streams.purge,
        "STREAM.MSG.GET.*": streams.get_message,
        "STREAM.MSG.DELETE.*": streams.delete_message,
        "STREAM.SNAPSHOT.*": backups.snapshot,
        "STREAM.RESTORE.*": backups.restore,
        "STREAM.IMPORT.*": imports.handle,
        "CONSUMER.CREATE.>": consumers.create,
        "CONSUMER.DURABLE.CREATE.*.*": consumers.create_durable,
        "CONSUMER.NAMES.*": consumers.names,
        "CONSUMER.LIST.*": consumers.list,
        "CONSUMER.INFO.*.*": consumers.info,
        "CONSUMER.DELETE.*.*": consumers.delete,
        "CONSUMER.PAUSE.*.*": consumers.pause,
        "CONSUMER.UNPIN.*.*": consumers.unpin,
        "CONSUMER.RESET.*.*": consumers.reset,
        "STREAM.LEADER.STEPDOWN.*": cluster.step_down,
        "STREAM.PEER.REMOVE.*": cluster.replace_peer,
        "STREAM.PEER.EVACUATE.*": cluster.replace_peer,
        "STREAM.CANCEL_MOVE.*": cluster.cancel_move,
        "CONSUMER.LEADER.STEPDOWN.*.*": cluster.step_down_consumer,
        "META.LEADER.STEPDOWN": cluster.step_down_meta,
        "META.RESCUE": rescue.rescue,
        "SERVER.REMOVE": cluster.remove_server,
        "SERVER.EVACUATE": cluster.evacuate_server,
        "ACCOUNT.PURGE.*": cluster.purge_account,
        "ACCOUNT.STREAM.MOVE.*.*": cluster.move_account_stream,
        "ACCOUNT.STREAM.CANCEL_MOVE.*.*": cluster.cancel_account_move,
        "CONSUMER.PEER.REMOVE.*.*": cluster.replace_consumer_peer,
        "CONSUMER.PEER.EVACUATE.*.*": cluster.replace_consumer_peer,
    }


class ApiDispatcher:
    """Dispatches the API requests of all accounts."""

    __slots__ = ("_endpoints",)

    def __init__(self, handlers: Mapping[str, Handler], *, standalone: bool) -> None:
        enabled = {
            pattern: handler for pattern, handler in handlers.items() if not (standalone and pattern in CLUSTERED_ONLY)
        }
        response_types = {
            **META_LEADER_ENDPOINTS,
            **STREAM_LEADER_ENDPOINTS,
            **SYSTEM_ENDPOINTS,
        }
        self._endpoints = {
            literal_prefix(pattern): ApiEndpoint(pattern, response_type, enabled.get(pattern))
            for pattern, response_type in response_types.items()
        }

    def find(self, tokens: list[str]) -> tuple[ApiEndpoint, tuple[str, ...]] | None:
        """Match the subject tokens after the API prefix.

        Return the endpoint and the tokens that its wildcards matched.
        """
        for length in range(min(len(tokens), 3), 0, -1):
            if (endpoint := self._endpoints.get(".".join(tokens[:length]))) is not None:
                args = tuple(tokens[length:])
                return (endpoint, args) if endpoint.accepts(args) else None
        return None

    async def dispatch(
        self, account: Account, tokens: list[str], *, headers: bytes, body: bytes, now_ns: int, reply: bytes = b""
    ) -> Response | None:
        """Match and execute a request. Return the response, or None if no response should be sent."""
        matched = self.find(tokens)
        if matched is None:
            return None
        endpoint, args = matched
        request = Request(account=account, args=args, body=body, now_ns=now_ns, headers=headers, reply=reply)
        return await self.execute(endpoint, request)

    async def execute(self, endpoint: ApiEndpoint, request: Request) -> Response | None:
        """Execute a request with a handler of any form. Return None if no response should be sent."""
        account = request.account
        if endpoint.pattern in SYSTEM_ENDPOINTS:
            is_own_stream = endpoint.pattern.startswith("ACCOUNT.STREAM.") and request.args[0] == account.name
            if not (account.is_system or is_own_stream) or endpoint.handler is None:
                return None
        elif account.is_system and endpoint.pattern != "INFO":
            error = ApiError(ErrorCode.NOT_ENABLED_FOR_ACCOUNT).to_json()
            return Response(body=_encode_response(_SYSTEM_RESPONSE, {"error": error}))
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

    def _fail(self, account: Account, endpoint: ApiEndpoint, error: ApiError) -> Response | None:
        is_missing = error.err_code in (ErrorCode.CONSUMER_NOT_FOUND, ErrorCode.STREAM_NOT_FOUND)
        return None if is_missing and endpoint.pattern in _SILENT else self.reject(account, endpoint, error)

    def reject(self, account: Account, endpoint: ApiEndpoint, error: ApiError) -> Response:
        """Count a failed request and build its error response."""
        account.requests += 1
        account.errors += error.is_error
        extra = _ERROR_RESPONSE_FIELDS.get(endpoint.response_type, {})
        return Response(
            body=_encode_response(endpoint.response_type, {"error": error.to_json(), **extra}), err_code=error.err_code
        )


async def prepare_batch(endpoint: ApiEndpoint, requests: Sequence[Request]) -> SyncHandler:
    """Return the function that answers these requests. The endpoint's handler must not be an `AsyncHandler`."""
    if isinstance(endpoint.handler, BatchHandler):
        return await endpoint.handler.prepare(requests)
    return cast("SyncHandler", endpoint.handler)


def _check_request(endpoint: ApiEndpoint, request: Request) -> None:
    if endpoint.pattern != "CONSUMER.INFO.*.*" or is_empty(request.body):  # its handler rejects a body first
        _check_level(request.headers)
    if request.account.limits is None and endpoint.pattern not in SYSTEM_ENDPOINTS:
        raise ApiError(ErrorCode.NOT_ENABLED_FOR_ACCOUNT)
    if endpoint.handler is None:
        raise ApiError(ErrorCode.CLUSTER_REQUIRED)


def _succeed(endpoint: ApiEndpoint, request: Request, payload: Payload) -> Response:
    counted = endpoint.pattern not in _UNCOUNTED
    request.account.requests += counted
    has_identity = endpoint.pattern in _WITH_IDENTITY and not isinstance(payload, bytes)
    return Response(
        body=_encode_response(endpoint.response_type, payload),
        headers=_build_headers(request, cast("JsonObject", payload)) if has_identity else b"",
        counted=counted,
    )


def literal_prefix(pattern: str) -> str:
    """Return the part of a subject filter before its first wildcard."""
    return ".".join(token for token in pattern.split(".") if token not in ("*", ">"))


def list_api_filters() -> list[str]:
    """Return the filters to subscribe to under the API prefix.

    They also cover unknown requests, which must time out instead of failing with "no responders".
    """
    families = dict.fromkeys(
        ".".join(pattern.split(".")[:2]) for pattern in STREAM_LEADER_ENDPOINTS if pattern.startswith("CONSUMER.")
    )
    return ["*", "STREAM.>", "META.>", "SERVER.>", "ACCOUNT.>", *(f"{family}.>" for family in families)]


def _encode_response(response_type: str, payload: Payload) -> bytes:
    if isinstance(payload, bytes):
        return b"".join((f'{{"type":"{_TYPE}.{response_type}"'.encode(), b"," if payload[2:3] else b"", payload[1:]))
    return encode_large_json({"type": f"{_TYPE}.{response_type}", **payload})


def _build_headers(request: Request, payload: JsonObject) -> bytes:
    """Return the response headers: the stream identity for a mirror or source, otherwise none."""
    config = payload["config"]
    is_wanted = config.get("direct") or config.get("sourcing")
    if "reset_seq" in payload:
        is_wanted = parse_identity(request.headers) is not None
    stream = request.account.streams.get(request.args[0]) if is_wanted else None
    return build_identity_response_header(stream) if stream is not None else b""


def _check_level(headers: bytes) -> None:
    """Reject a request whose `Nats-Required-Api-Level` is invalid or above this server's level."""
    required = _LEVEL.search(headers) if b"Nats-Required-Api-Level" in headers else None
    if required is not None and required[1] and not (_INTEGER.fullmatch(required[1]) and int(required[1]) <= API_LEVEL):
        raise ApiError(ErrorCode.API_LEVEL_REQUIRED)
