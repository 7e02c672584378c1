"""Receives JetStream API requests. Mutations are serialized per stream or consumer; other requests run concurrently."""

from __future__ import annotations

import math
import time
from collections import Counter
from collections.abc import Collection, Sequence
from functools import partial
from typing import Final, cast

import trio
from msgspec import Struct

from natsfleet.jetstream_node.api.handlers.request import BatchHandler, SyncHandler, parse_requester_account
from natsfleet.jetstream_node.api.serving.addressee import parse_routing
from natsfleet.jetstream_node.api.serving.backup_access import BACKUP_TOKENS, BackupAccess
from natsfleet.jetstream_node.api.serving.dispatcher import ApiCall, ApiDispatcher, Response, prepare_batch
from natsfleet.jetstream_node.api.serving.endpoint_table import ApiEndpoint, list_api_filters
from natsfleet.jetstream_node.api.serving.engine_reads import EngineReads
from natsfleet.jetstream_node.api.serving.locks import WHOLE_STREAM, LockScopes, StreamLock, StreamLocks
from natsfleet.jetstream_node.api.serving.queues import OverloadReporter, RequestQueue
from natsfleet.jetstream_node.api.serving.responses import ResponseSender
from natsfleet.jetstream_node.api.serving.routing import HostsOfflineError, RequestRouter, Route
from natsfleet.jetstream_node.api.serving.terms import TERM_ENDED, RequestTerms
from natsfleet.jetstream_node.meta.signals import GroupSignals
from natsfleet.jetstream_node.replicas.claims import Claims
from natsfleet.jetstream_node.schema.errors import ApiError, as_api_error, unavailable
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Registry, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.subjects import api_prefixes
from natsfleet.jetstream_node.transport.publisher import Publisher
from natsfleet.shared.engine.events import Delivery
from natsfleet.shared.engine.messages import REQUEST_TAG, SOLE_REQUEST_TAG, Subscription
from natsfleet.shared.engine.native import StreamWorker
from natsfleet.shared.engine.operations import META
from natsfleet.shared.subjects.tokens import matches
from natsfleet.shared.system.jetstream_status import ApiBacklog
from natsfleet.shared.telemetry.boundary import report_internal_error
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode

ATTEMPTS_MAX: Final = 5
"""Maximum number of attempts for a request interrupted by a leadership transfer."""


class _BatchKey(Struct, frozen=True):
    account: int
    pattern: str


class ApiServer:
    """Serves the JetStream API."""

    def __init__(
        self,
        dispatcher: ApiDispatcher,
        registry: Registry,
        router: RequestRouter,
        publisher: Publisher,
        settings: NodeSettings,
        log: Logger,
        *,
        store: WorkerClient,
        reads: EngineReads,
        claims: Claims,
        terms: RequestTerms,
        backup_access: BackupAccess,
    ) -> None:
        self._backup_access = backup_access
        self._store = store
        self._reads = reads
        self._claims = claims
        self._terms = terms
        self._dispatcher = dispatcher
        self._accounts = registry.accounts
        self._router = router
        self._settings = settings
        self._log = log
        self._prefixes = api_prefixes(settings.domain)
        self._subscribed: set[int] = set()
        self._locks = StreamLocks()
        self._lock_scopes = LockScopes()
        self._request_queues: dict[int, RequestQueue[ApiCall]] = {}
        self._info_queues: dict[int, RequestQueue[ApiCall]] = {}
        self._queues_of_turn: set[RequestQueue[ApiCall]] = set()
        self._batches: dict[_BatchKey, list[ApiCall]] = {}
        self._prepared: dict[_BatchKey, SyncHandler] = {}
        """The handlers that needed no wait. They answer the requests that have arrived, until `flush`."""
        self._responses = ResponseSender(publisher, server=settings.name, domain=settings.domain)
        self.overload: Final = OverloadReporter(publisher, log, server=settings.name)
        self._in_flight: Counter[int] = Counter()
        """The accepted requests by group."""
        self._answered = GroupSignals()

    def listen(self, worker: StreamWorker, accounts: Collection[int]) -> None:
        """Subscribe to the API subjects in these accounts and unsubscribe in all others."""
        before, self._subscribed = self._subscribed, set(accounts)
        subjects = [prefix + pattern for prefix in self._prefixes for pattern in list_api_filters()]

        def list_subscriptions(numbers: set[int]) -> list[Subscription]:
            return [Subscription(number, subject, REQUEST_TAG) for number in numbers for subject in subjects]

        worker.subscribe(list_subscriptions(self._subscribed - before))
        worker.unsubscribe(list_subscriptions(before - self._subscribed))

    async def run(self, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Run request handlers until cancelled."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            task_status.started()
            await self.overload.run()

    def backlog(self) -> ApiBacklog:
        return ApiBacklog(sum(map(len, self._request_queues.values())), sum(map(len, self._info_queues.values())))

    async def wait_idle(self, *, timeout_s: float) -> None:
        """Wait until every request has been answered or left to another node."""
        with trio.move_on_after(timeout_s):
            while self._in_flight:
                await self.wait_answered(next(iter(self._in_flight)))

    async def wait_answered(self, group: int) -> None:
        """Wait until no request for a group's leader is unanswered on this node."""
        await self._answered.wait_for(group, lambda: group not in self._in_flight, timeout_s=math.inf)

    def on_message(self, event: Delivery) -> None:
        """Handle a delivery that carries an API request. Call `after_events` after a series of them."""
        routing = parse_routing(event.headers if event.tag == SOLE_REQUEST_TAG else b"")
        if (call := self._match(event.subject.decode(errors="replace"), event)) is not None:
            call.addressee, call.receipt = routing.addressee if call.endpoint.is_change else None, routing.receipt
            self._admit(call)
        elif routing.receipt:
            self._claims.send_receipt(routing.receipt)

    def on_rejected(self, event: Delivery) -> None:
        """Count and report the requests that the engine has rejected."""
        if (account := self._accounts.get(event.account)) is not None:
            count = int(event.payload)
            account.requests += count
            account.errors += count
            self._dispatcher.on_error(account, ApiError(ErrorCode.TOO_MANY_REQUESTS), count)
            self.overload.on_rejected(account.name, count)

    def after_events(self) -> None:
        """Finish the requests that have arrived in one turn of the event loop."""
        self.flush()
        for queue in self._queues_of_turn:
            queue.renew_budget()
        self._queues_of_turn.clear()

    def flush(self) -> None:
        """Send the responses to the requests that were answered on arrival."""
        self._prepared.clear()
        self._responses.flush()

    def _match(self, subject: str, event: Delivery) -> ApiCall | None:
        prefix = self._prefixes[0] if subject.startswith(self._prefixes[0]) else self._prefixes[-1]
        account = self._accounts.get(event.account)
        if account is None or not subject.startswith(prefix):
            return None
        if account.is_system and parse_requester_account(event.headers) not in ("", account.name):
            return None  # duplicate: also delivered in the requester's account
        if account.imported_api and any(matches(imported, subject) for imported in account.imported_api):
            return None  # the exporting account or a leafnode answers
        tokens = subject[len(prefix) :].split(".")
        if account.is_system and tokens[: len(BACKUP_TOKENS)] == BACKUP_TOKENS:
            return self._backup_access.match(account, tokens[len(BACKUP_TOKENS) :], event)
        matched = self._dispatcher.find(tokens)
        return None if matched is None else ApiCall(account, matched[0], matched[1], event)

    def _admit(self, call: ApiCall) -> None:
        account, endpoint, options = call.account, call.endpoint, self._settings.options
        # Changes go on to another node only in `_execute`, where those of one stream keep their order.
        if call.addressee is None and self._router.route(call) is Route.ELSEWHERE:
            if (response := self._leave(call, self._router.group_of(call))) is not None:
                self._responses.add(call, response, is_audited=False)
            self._send_receipt(call)
            return
        if endpoint.is_account_info:
            self._reads.collect_counts()
        limit = (options.info_queue_limit if endpoint.is_info else 0) or options.request_queue_limit
        call.group, call.received_at = self._router.group_of(call), trio.current_time()
        self._in_flight[call.group] += 1
        queue = self._queue(call)
        self._queues_of_turn.add(queue)
        if queue.offer(call, size_bytes=call.size_bytes, limit=limit):
            return
        self._count_answered(call.group)
        self._send_receipt(call)
        if call.is_sole or self._router.may_respond(call):
            self.overload.on_rejected(account.name)
            response = self._dispatcher.reject(account, endpoint, ApiError(ErrorCode.TOO_MANY_REQUESTS))
            self._responses.add(call, response, is_audited=False)

    def _leave(self, call: ApiCall, group: int) -> Response | None:
        """Leave a request to the leader of a group. Return the error response if it cannot get there."""
        if not call.is_sole:
            return None
        if (request := call.to_forwarded()) is None:
            return self._dispatcher.reject(call.account, call.endpoint, ApiError(ErrorCode.UNAVAILABLE))
        self._claims.forward(group, request, receipt=call.receipt)
        call.receipt = 0
        return None

    def _send_receipt(self, call: ApiCall) -> None:
        if call.receipt:
            self._claims.send_receipt(call.receipt)
            call.receipt = 0

    def _count_answered(self, group: int) -> None:
        self._in_flight[group] -= 1
        if not self._in_flight[group]:
            del self._in_flight[group]
            self._answered.notify(group)

    def _queue(self, call: ApiCall) -> RequestQueue[ApiCall]:
        queues = self._info_queues if call.endpoint.is_info else self._request_queues
        queue = queues.get(call.account.number)
        if queue is None:
            queue = queues[call.account.number] = RequestQueue(self._nursery, self._start, self.flush)
        return queue

    def _start(self, call: ApiCall) -> bool:
        """Answer a request, add it to a batch or start its task. Return whether a task was started."""
        try:
            return self._choose_path(call)
        except Exception as error:
            self._finish(call, self._reject(call, error))
            return False

    def lock_stream(self, account: Account, name: str) -> StreamLock:
        """Queue a change that no client requested behind the requests that change the stream or its consumers."""
        return self._locks.enqueue((account.number, name), WHOLE_STREAM)

    def lock_consumer(self, account: Account, stream: Stream, consumer: Consumer) -> StreamLock:
        """Queue a change that no client requested behind the requests that change the consumer."""
        return self._locks.enqueue((account.number, stream.name), consumer.name)

    def _choose_path(self, call: ApiCall) -> bool:
        account, endpoint = call.account, call.endpoint
        if call.prepared is not None:
            self._answer(call, call.prepared)
            return False
        if endpoint.is_mutation:
            call.lock_scope = self._lock_scopes.choose(call)
            lock = self._locks.enqueue((account.number, call.args[0]), call.lock_scope)
            if endpoint.proposer is not None and lock.is_held and self._propose(call, lock):
                return False
            self._nursery.start_soon(self._handle_locked, call, lock, name="api")
            return True
        if call.attempts or not self._needs_no_task(call):
            self._nursery.start_soon(self._handle, call, name="api")
            return True
        key = _BatchKey(account.number, endpoint.pattern)
        if self._router.holds_meta_lease() and (handler := self._prepare_now(call, key)) is not None:
            self._answer(call, handler)
            return False
        if key not in self._batches:
            self._nursery.start_soon(self._run_batches, key, name="api batch")
        self._batches.setdefault(key, []).append(call)
        return False

    def _propose(self, call: ApiCall, lock: StreamLock) -> bool:
        """Submit a change without a task, if nothing has to be waited for. Return whether it was submitted."""
        router, group = self._router, self._router.group_of(call)
        if not router.serves_now(call) or not (call.addressee is None or self._terms.is_current(call.addressee, group)):
            return False
        try:
            proposal = self._dispatcher.propose(call.endpoint, call.to_request(time.time_ns()))
        except Exception:
            lock.release()
            raise
        if proposal is None:
            return False
        call.attempts += 1
        if call.is_sole:
            call.addressee = self._terms.current(group)
        self._store.submit(proposal, partial(self._on_proposed, call, lock))
        return True

    def _on_proposed(self, call: ApiCall, lock: StreamLock, result: Response | Exception) -> None:
        response = self._reject(call, result) if isinstance(result, Exception) else result
        self._reads.after_request(call, None)
        if self._must_retry(call, response):
            self._nursery.start_soon(self._handle_locked, call, lock, name="api")
            return
        lock.release()
        self._finish(call, response)
        self.flush()

    def _prepare_now(self, call: ApiCall, key: _BatchKey) -> SyncHandler | None:
        """Return the function that answers a request at once, or None if the request must join a batch."""
        handler = call.endpoint.handler
        if not isinstance(handler, BatchHandler):
            return cast("SyncHandler", handler)
        if key not in self._prepared and key not in self._batches and (prepared := handler.prepare_now(call.account)):
            self._prepared[key] = prepared
        return self._prepared.get(key)

    def _needs_no_task(self, call: ApiCall) -> bool:
        account, endpoint = call.account, call.endpoint
        if endpoint.is_async or endpoint.is_stream_scoped or endpoint.is_system:
            return False
        is_enabled = account.limits is not None and not account.is_system and endpoint.handler is not None
        return is_enabled and self._router.route(call) is Route.META_LEADER

    async def _run_batches(self, key: _BatchKey) -> None:
        """Prepare one batch at a time, so that the requests that arrive meanwhile share the next round trip."""
        while calls := self._batches[key]:
            self._batches[key] = []
            await self._prepare(calls)
        del self._batches[key]

    async def _prepare(self, calls: Sequence[ApiCall]) -> None:
        """Confirm leadership and prepare the handler once for a batch, then return its requests to their queue."""
        handler: SyncHandler | None = None
        try:
            if self._router.holds_meta_lease() or await self._router.confirm_meta_leadership():
                handler = await prepare_batch(calls[0].endpoint, [call.to_request(time.time_ns()) for call in calls])
        except Exception as error:
            for call in calls:
                self._finish(call, self._reject(call, error))
        else:
            for call in calls:
                # After a leader change, each request looks for the new leader by itself.
                call.prepared, call.attempts = handler, 1
                self._queue(call).schedule(call)
        self.flush()

    def _answer(self, call: ApiCall, handler: SyncHandler) -> None:
        try:
            response = self._dispatcher.answer(call.endpoint, call.to_request(time.time_ns()), handler)
        except Exception as error:
            response = self._reject(call, error)
        self._finish(call, response)

    async def _handle_locked(self, call: ApiCall, lock: StreamLock) -> None:
        def unlock() -> None:
            lock.release()
            self._send_receipt(call)

        call.unlock = unlock
        async with lock:
            await self._handle(call)

    async def _handle(self, call: ApiCall) -> None:
        try:
            response = await self._execute(call)
        except Exception as error:
            response = self._reject(call, error)
        self._finish(call, response)
        self.flush()

    def _reject(self, call: ApiCall, error: Exception) -> Response:
        """Build the response for any exception. This is the failure boundary of a request."""
        failure = as_api_error(error, self._log, f"the JetStream API request {call.endpoint.pattern}")
        return self._dispatcher.reject(call.account, call.endpoint, failure)

    def _finish(self, call: ApiCall, response: Response | None) -> None:
        self._queue(call).finish(size_bytes=call.size_bytes)
        self._count_answered(call.group)
        self._send_receipt(call)
        if response is not None:
            try:
                self._responses.add(call, response, is_audited=response.counted and not call.account.is_system)
            except Exception as error:
                report_internal_error(self._log, "a JetStream API response", error)

    async def _execute(self, call: ApiCall) -> Response | None:
        """Execute a request. Return None if this node should not respond."""
        while not self._is_for_deleted_stream(call):
            try:
                is_handled_here, group = await self._router.should_handle(call), self._router.group_of(call)
            except HostsOfflineError:
                if call.endpoint.when_offline is None or not await self._router.leads_meta_group():
                    raise
                return await self._answer_for_offline(call, call.endpoint.when_offline)
            if self._is_for_deleted_stream(call):
                break
            if call.addressee is not None and not (is_handled_here and self._terms.is_current(call.addressee, group)):
                await self._terms.check_may_pass_on(call.addressee)
                if is_handled_here:
                    call.addressee = self._terms.current(group)
                    continue
            if not is_handled_here:
                return self._leave(call, group)
            call.attempts += 1
            response = await (self._dispatch_change(call, group) if call.endpoint.is_change else self._dispatch(call))
            if not self._must_retry(call, response):
                return response
        return await self._answer_for_deleted(call)

    def _must_retry(self, call: ApiCall, response: Response | None) -> bool:
        """Return whether a leadership transfer has interrupted a request that may be executed again."""
        if response is None or response.err_code != ErrorCode.UNAVAILABLE:
            return False
        return call.endpoint.is_idempotent and call.attempts < ATTEMPTS_MAX and self._router.is_transferring(call)

    async def _answer_for_offline(self, call: ApiCall, endpoint: ApiEndpoint) -> Response | None:
        """Answer from the meta state. A change must have been sent to this meta leader."""
        if call.addressee is not None and not self._terms.is_current(call.addressee, META):
            raise unavailable(TERM_ENDED)
        return await self._dispatcher.execute(endpoint, call.to_request(time.time_ns()))

    def _is_for_deleted_stream(self, call: ApiCall) -> bool:
        return call.addressee is not None and call.addressee.group not in (META, self._router.group_of(call))

    async def _answer_for_deleted(self, call: ApiCall) -> Response | None:
        """Answer a change that was sent to a stream which no longer exists. It must not reach a new one of that name."""
        if not call.endpoint.is_stream_scoped or not self._router.is_caught_up or self._router.group_of(call) != META:
            raise unavailable(TERM_ENDED)
        return await self._dispatch(call)

    async def _dispatch_change(self, call: ApiCall, group: int) -> Response | None:
        addressee = self._terms.current(group)
        if call.is_sole:
            call.addressee = addressee
        with self._terms.confine(addressee):
            return await self._dispatch(call)

    async def _dispatch(self, call: ApiCall) -> Response | None:
        response = None
        self._reads.before_request(call)
        try:
            response = await self._dispatcher.execute(call.endpoint, call.to_request(time.time_ns()))
        finally:
            self._reads.after_request(call, None if response is None or response.err_code else response.body)
        return response
