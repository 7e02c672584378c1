"""Receives JetStream API requests. Mutations are serialized per stream or consumer; other requests run concurrently."""

from __future__ import annotations

import time
from collections.abc import Collection, Mapping
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from services.jetstream_node.api.dispatcher import ApiDispatcher, ApiEndpoint, Response, list_api_filters
from services.jetstream_node.api.locks import StreamLock, StreamLocks
from services.jetstream_node.api.queues import OverloadReporter, RequestQueue
from services.jetstream_node.api.request_handoff import RequestHandoff, RequestKey, decode_handoff, encode_handoff
from services.jetstream_node.api.request_info import parse_client, parse_requester_account
from services.jetstream_node.api.routing import RequestRouter
from services.jetstream_node.cluster.leaders import Transferee
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.streams.advisories import audit
from services.jetstream_node.streams.registry import Account
from services.jetstream_node.streams.settings import NodeSettings
from services.jetstream_node.streams.subjects import api_prefixes
from services.jetstream_node.transport.publisher import Publisher
from services.jetstream_node.transport.tags import REQUEST_TAG
from services.shared.engine.events import Delivery
from services.shared.engine.streams import StreamWorker
from services.shared.telemetry.log import Logger
from services.shared.wire.jetstream_errors import ErrorCode

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts for a request interrupted by a leadership transfer."""


class _PendingRequest(Struct, frozen=True, kw_only=True):
    account: Account
    tokens: list[str]
    event: Delivery
    attempts: int = 1


class ApiServer:
    """Serves the JetStream API."""

    def __init__(
        self,
        dispatcher: ApiDispatcher,
        accounts: Mapping[int, Account],
        router: RequestRouter,
        publisher: Publisher,
        settings: NodeSettings,
        log: Logger,
    ) -> None:
        self._dispatcher = dispatcher
        self._accounts = accounts
        self._router = router
        self._publisher = publisher
        self._settings = settings
        self._log = log
        self._handoff_subject = publisher.subjects.handoff
        self._prefixes = api_prefixes(settings.domain)
        self._subscribed: set[int] = set()
        self._locks = StreamLocks()
        self._handoffs: RequestHandoff[_PendingRequest] = RequestHandoff()
        self._request_queues: dict[int, RequestQueue[_PendingRequest]] = {}
        self._info_queues: dict[int, RequestQueue[_PendingRequest]] = {}
        self.overload: Final = OverloadReporter(publisher, log, server=settings.name)
        self._in_flight = 0
        self._idle = trio.Event()

    def listen(self, worker: StreamWorker, accounts: Collection[int]) -> None:
        """Subscribe to the API subjects in these accounts and unsubscribe in all others."""
        before, self._subscribed = self._subscribed, set(accounts)
        subjects = [prefix + pattern for prefix in self._prefixes for pattern in list_api_filters()]
        worker.subscribe(
            [(account_id, subject, "", REQUEST_TAG) for account_id in self._subscribed - before for subject in subjects]
        )
        worker.unsubscribe(
            [(account_id, subject, REQUEST_TAG) for account_id in before - self._subscribed for subject in subjects]
        )

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run request handlers until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await self.overload.run()

    async def wait_idle(self, *, timeout_s: float) -> None:
        """Wait until every request has been handled or deferred to another node."""
        with trio.move_on_after(timeout_s):
            while self._in_flight:
                self._idle = trio.Event()
                await self._idle.wait()

    def on_message(self, event: Delivery) -> None:
        """Handle a delivery that carries an API request or a handoff notice."""
        subject = event.subject.decode(errors="replace")
        if subject == self._handoff_subject:
            self._on_handoff(event.payload)
            return
        prefix = next((prefix for prefix in self._prefixes if subject.startswith(prefix)), "")
        account = self._accounts.get(event.account)
        if not prefix or account is None:
            return
        if account.is_system and parse_requester_account(event.headers) not in ("", account.name):
            return  # duplicate: also delivered in the requester's account
        self._start(_PendingRequest(account=account, tokens=subject.removeprefix(prefix).split("."), event=event))

    def _start(self, request: _PendingRequest) -> None:
        matched = self._dispatcher.find(request.tokens)
        if matched is None:
            return
        endpoint, args = matched
        account, event, options = request.account, request.event, self._settings.options
        limit = (options.info_queue_limit if endpoint.is_info else 0) or options.request_queue_limit
        if self._router.is_step_down_of_peer(account, endpoint, args):
            self._defer(request, transferee=self._router.transferee(account, endpoint, args))
        elif self._queue(account, endpoint).offer(request, size_bytes=len(event.data), limit=limit):
            self._in_flight += 1
        elif self._router.may_respond(account, endpoint, args):
            self.overload.on_rejected(account.name)
            response = self._dispatcher.reject(account, endpoint, ApiError(ErrorCode.TOO_MANY_REQUESTS))
            if event.reply:
                self._publisher.publish(event.account, event.reply, response.body)
        else:
            self._defer(request, transferee=self._router.transferee(account, endpoint, args))

    def _queue(self, account: Account, endpoint: ApiEndpoint) -> RequestQueue[_PendingRequest]:
        queues = self._info_queues if endpoint.is_info else self._request_queues
        if account.number not in queues:
            queues[account.number] = RequestQueue(self._nursery, self._spawn)
        return queues[account.number]

    def _spawn(self, request: _PendingRequest) -> None:
        matched = self._dispatcher.find(request.tokens)
        assert matched is not None, "only requests for known endpoints are queued"
        endpoint, args = matched
        if endpoint.is_mutation:
            lock = self._locks.enqueue((request.account.number, args[0]), endpoint.lock_scope(args))
            self._nursery.start_soon(self._handle_locked, request, lock)
        else:
            self._nursery.start_soon(self._handle, request)

    async def _handle_locked(self, request: _PendingRequest, lock: StreamLock) -> None:
        async with lock:
            await self._handle(request)

    async def _handle(self, request: _PendingRequest) -> None:
        event, subject = request.event, request.event.subject
        matched = self._dispatcher.find(request.tokens)
        assert matched is not None, "only requests for known endpoints are queued"
        endpoint, args = matched
        try:
            response = await self._execute(request, endpoint, args)
        except Exception as error:
            # A malformed request must not crash the role.
            self._log.error(
                f"JetStream API request failed on {subject.decode(errors='replace')}: {type(error).__name__}: {error}"
            )
            response = self._dispatcher.reject(
                request.account,
                endpoint,
                ApiError(ErrorCode.STREAM_CREATE_FAILED, "internal error; see the server log"),
            )
        finally:
            self._queue(request.account, endpoint).finish(size_bytes=len(event.data))
            self._in_flight -= 1
            if not self._in_flight:
                self._idle.set()
        if response is None:
            return
        if event.reply:
            self._publisher.publish(event.account, event.reply, response.body, headers=response.headers)
        if response.counted and not request.account.is_system:
            advisory = audit(
                server=self._settings.name,
                client=parse_client(event.headers, account=request.account.name),
                subject=subject.decode(errors="replace"),
                request=event.payload,
                response=response.body,
            )
            self._publisher.advise(event.account, advisory)

    async def _execute(self, request: _PendingRequest, endpoint: ApiEndpoint, args: tuple[str, ...]) -> Response | None:
        """Execute a request. Return None if this node should not respond."""
        try:
            if not await self._router.should_handle(request.account, endpoint, args):
                self._defer(request, transferee=self._router.transferee(request.account, endpoint, args))
                return None
        except ApiError as error:
            return self._dispatcher.reject(request.account, endpoint, error)
        headers, body = request.event.headers, request.event.payload
        response = await self._dispatcher.dispatch(
            request.account,
            request.tokens,
            headers=headers,
            body=body,
            now_ns=time.time_ns(),
            reply=request.event.reply,
        )
        is_retryable = response is not None and response.err_code == ErrorCode.UNAVAILABLE and endpoint.is_idempotent
        if (
            is_retryable
            and request.attempts < ATTEMPTS_MAX
            and self._router.is_transferring(request.account, endpoint, args)
        ):
            # A leadership transfer interrupted the request.
            return await self._execute(replace(request, attempts=request.attempts + 1), endpoint, args)
        return response

    # Request handoff during a leadership transfer.

    def _defer(self, request: _PendingRequest, *, transferee: Transferee | None) -> None:
        """Leave a request to another node. Notify `transferee`, which may not know yet that it is the leader."""
        subject, reply, message = request.event.subject, request.event.reply, request.event.data
        if not reply or self._publisher.system is None:
            return
        key = RequestKey(request.account.name, subject.decode(errors="replace"), reply.decode(errors="replace"))
        if transferee is not None:
            self._publisher.broadcast(self._handoff_subject, encode_handoff(transferee, key))
        term = self._handoffs.defer(key, request, time.monotonic_ns(), size_bytes=len(message))
        if term:
            self._nursery.start_soon(self._resume, request, term)

    def _on_handoff(self, data: bytes) -> None:
        """Handle the previous leader's notice that it deferred a request."""
        handoff = decode_handoff(data)
        if handoff is None or handoff[0].node_id != self._router.local_id:
            return
        transferee, key = handoff
        request = self._handoffs.on_notice(key, transferee.term, time.monotonic_ns())
        if request is not None:
            self._nursery.start_soon(self._resume, request, transferee.term)

    async def _resume(self, request: _PendingRequest, term: int) -> None:
        matched = self._dispatcher.find(request.tokens)
        if matched is not None and await self._router.wait_elected(request.account, *matched, term=term):
            self._start(request)
        else:
            # Leadership has moved again. Keep the request in case it returns to this node.
            self._defer(request, transferee=None)
