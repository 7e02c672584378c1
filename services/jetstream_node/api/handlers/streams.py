"""Handlers for account info and the `STREAM.*` API."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, NamedTuple

from msgspec.structs import astuple, replace

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.account_usage import AccountUsage, prepare_account_info
from natsfleet.jetstream_node.api.handlers.listings import Listings, Page, check_unchanged
from natsfleet.jetstream_node.api.handlers.request import BatchHandler, Request, SyncHandler
from natsfleet.jetstream_node.api.handlers.responses import (
    LIST_PAGE,
    NAMES_PAGE,
    FoundMessage,
    IncompletePageError,
    Purged,
    StreamPage,
    Success,
)
from natsfleet.jetstream_node.api.handlers.staged_streams import StagedStreams, parse_activation
from natsfleet.jetstream_node.api.handlers.usage_collector import UsageCollector
from natsfleet.jetstream_node.api.meta_leader.account_purge import AccountPurger
from natsfleet.jetstream_node.api.meta_leader.assignment_lock import Mode
from natsfleet.jetstream_node.api.meta_leader.assignments import Creation, StreamAssigner
from natsfleet.jetstream_node.api.meta_leader.moves import StreamMover, changes_peers
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.rpc import messages
from natsfleet.jetstream_node.rpc.peer_rpc import ELECTION_RETRY_DELAYS_S, PeerRpc
from natsfleet.jetstream_node.schema.config import StreamConfig, StreamConsumerLimits
from natsfleet.jetstream_node.schema.decoding import decode, decode_optional, is_empty
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.schema.info import StreamInfo
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams import validation
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.guarantees import refuse_new_sync_interval
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.sources import list_sources
from natsfleet.jetstream_node.streams.staging import is_staged
from natsfleet.shared.engine import queries
from natsfleet.shared.engine.operations import ConfirmLeadership, NodeTime
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.times import rfc3339

if TYPE_CHECKING:
    from natsfleet.jetstream_node.api.meta_leader.tier_recalls import RecallCheck

NAMED_MISSING_MAX: Final = 10
"""The error of an incomplete listing names this many streams."""
_MUTUALLY_EXCLUSIVE: Final = (
    {"seq", "last_by_subj"},
    {"seq", "start_time"},
    {"start_time", "last_by_subj"},
    {"last_by_subj", "next_by_subj"},
)


class _ValidCreate(NamedTuple):
    config: StreamConfig
    existing: Stream | None


def _find_new_limits(stream: Stream, config: StreamConfig) -> StreamConsumerLimits | None:
    """Return the `consumer_limits` of an update if the stream's consumers have to be checked against them."""
    is_new = config.consumer_limits not in (StreamConsumerLimits(), stream.config.consumer_limits)
    return config.consumer_limits if is_new and not is_staged(stream.config) else None


class StreamHandlers:
    """Validates and executes stream requests."""

    def __init__(
        self,
        store: WorkerClient,
        assigner: StreamAssigner,
        mover: StreamMover,
        rpc: PeerRpc,
        info_builder: InfoBuilder,
        capacity: Capacity,
        settings: NodeSettings,
        staged: StagedStreams,
        purger: AccountPurger,
        meta: MetaStore,
        registry: Registry,
        nodes: Membership,
    ) -> None:
        self._registry = registry
        self._nodes = nodes
        self._meta = meta
        self._purger = purger
        self._staged = staged
        self._store = store
        self._assigner = assigner
        self._mover = mover
        self._rpc = rpc
        self._info_builder = info_builder
        self._capacity = capacity
        self._settings = settings
        self._usage = UsageCollector(store, rpc)
        self._listings = Listings()
        self.account_info: Final = BatchHandler(self._prepare_account_info, self._prepare_local_account_info)

    async def _prepare_account_info(self, requests: Sequence[Request]) -> SyncHandler:
        """Collect an account's JetStream usage and limits."""
        account = requests[0].account
        return self._answer_account_info(account, await self._usage.collect(account))

    def _prepare_local_account_info(self, account: Account) -> SyncHandler | None:
        usage = self._usage.read_local(account)
        return None if usage is None else self._answer_account_info(account, usage)

    def _answer_account_info(self, account: Account, usage: AccountUsage) -> SyncHandler:
        encode = prepare_account_info(account, usage, domain=self._settings.domain)
        return lambda request: encode()

    # Streams.

    async def create(self, request: Request) -> StreamInfo:
        """Create a stream. Repeating the request with an identical configuration succeeds."""
        params = decode(request.body, bodies.StreamConfigRequest, strict=self._settings.options.strict)
        validation.check_name(params, request.args[0])
        account = request.account
        await self._purger.wait_until_purged(account)
        if is_staged(params):
            async with self._assigner.account_locks[account.name].hold(), self._assigner.lock.hold():
                outcome = await self._staged.create(request, params.to_config())
        else:
            outcome = await self._create_ordinary(request, params)
        if outcome.is_new:
            info = await self._assigner.finish_create(account, outcome.stream, now=request.now, is_restored=False)
        else:
            info = await self._assigner.fetch_info(outcome.stream, now=request.now)
        return replace(info, did_create=self._settings.standalone or outcome.is_new)

    async def _create_ordinary(self, request: Request, params: bodies.StreamConfigRequest) -> Creation:
        validation.check_creatable(params)
        # The validity of a mirror or source depends on other streams in ways that pending ones do not show.
        if not list_sources(params) and (outcome := await self._create_concurrently(request, params)):
            return outcome
        account = request.account
        async with self._assigner.account_locks[account.name].hold(), self._assigner.lock.hold():
            config, existing = self._validate_create(request, params)
            stream = existing or await self._assigner.create(account, config, created=request.now, reply=request.reply)
            return Creation(stream, is_new=existing is None)

    async def _create_concurrently(self, request: Request, params: bodies.StreamConfigRequest) -> Creation | None:
        """Create a stream without waiting for other creations. Return None if the request needs the lock to itself."""
        account, assigner = request.account, self._assigner
        async with assigner.account_locks[account.name].hold(Mode.CREATE), assigner.lock.hold(Mode.CREATE):
            if assigner.needs_barrier:
                return None
            try:
                config, existing = self._validate_create(request, params)
                if existing is not None:
                    return Creation(existing, is_new=False)
                entry = assigner.plan_create(account, config, created=request.now, reply=request.reply)
            except ApiError:
                if assigner.has_pending:
                    return None  # the cause may be a pending stream, which can still fail
                raise
            return Creation(await assigner.commit_create(account, entry), is_new=True)

    def _validate_create(self, request: Request, params: bodies.StreamConfigRequest) -> _ValidCreate:
        account, standalone = request.account, self._settings.standalone
        existing = account.streams.get(params.name)
        # A standalone nats-server checks limits first, and storage limits only if the request names a type.
        if standalone and decode(request.body, bodies.GivenStorage, strict=False).storage:
            self._capacity.check_stream(account, params, replacing=existing)
        elif standalone:
            self._capacity.check_counts(account, params, replacing=existing)
        config = self._normalize(account, params)
        validation.check_replicas(config, standalone=standalone)
        if existing is not None and existing.config != config:
            raise ApiError(ErrorCode.STREAM_NAME_IN_USE)
        if existing is None:
            validation.check_metadata_keys(config)
            request.read_scope.check_stream(config, account.streams)
            self._check_new_stream(account, config)
        return _ValidCreate(config, existing)

    def _check_new_stream(self, account: Account, config: StreamConfig) -> None:
        if self._settings.standalone:
            self._capacity.check_stream(account, config)
        validation.check_subject_overlap(config, account.overlap_candidates(config))
        if not self._settings.standalone:
            self._capacity.check_stream(account, config)
            validation.check_counters(config)  # delete markers may have enabled TTLs

    def _normalize(self, account: Account, params: bodies.StreamConfigRequest) -> StreamConfig:
        """Validate a request. The result depends on other streams, so the caller must hold the account's lock."""
        config = validation.normalize_config(
            params.to_config(), limits=self._settings.options.limits, pedantic=params.pedantic, account=account
        )
        if not self._settings.allows_sync_intervals:
            existing = account.streams.get(config.name)
            refuse_new_sync_interval(config, old=existing.config if existing else None)
        return config

    async def update(self, request: Request) -> StreamInfo:
        """Replace a stream's configuration."""
        params = decode(request.body, bodies.StreamConfigRequest, strict=self._settings.options.strict)
        account, is_prepared = request.account, False
        recall: RecallCheck | None = None
        while True:
            async with self._assigner.account_locks[account.name].hold(), self._assigner.lock.hold():
                if (staged := account.streams.get(request.args[0])) is not None and is_staged(staged.config):
                    config = self._staged.validate_update(request, staged, params.to_config())
                else:
                    config = self._validate_update(request, params)
                stream = request.stream()
                needs_sizes, limits = changes_peers(stream.config, config), _find_new_limits(stream, config)
                leaves_tier = bool(stream.config.storage_tier) and not config.storage_tier
                needs_recall = leaves_tier and recall is None
                if not needs_recall and (is_prepared or not (needs_sizes or limits)):
                    move = await self._mover.plan_update(stream, config)
                    if leaves_tier and recall is not None:
                        recall.check(account, stream, config, peers=move.peers if move else stream.assignment.peers)
                    await self._assigner.update(account, stream, config, now=request.now, move=move)
                    break
            # Other nodes may not answer for seconds, so no lock is held meanwhile.
            if needs_sizes:
                await self._mover.measure()
            if limits:
                await self._check_consumer_limits(stream, limits)
            if needs_recall:
                recall = await self._measure_recall()
            is_prepared = True
        return await self._assigner.fetch_updated_info(stream, now=request.now)

    async def _measure_recall(self) -> RecallCheck:
        from natsfleet.jetstream_node.api.meta_leader.tier_recalls import RecallCheck  # Lazy import.

        recall = RecallCheck(self._registry, self._nodes, self._rpc)
        await recall.measure()
        return recall

    def _validate_update(self, request: Request, params: bodies.StreamConfigRequest) -> StreamConfig:
        account = request.account
        config = self._normalize(account, params)
        validation.check_name(config, request.args[0])
        stream = request.stream()
        validation.check_counters(config)  # delete markers may have enabled TTLs
        validation.check_replicas(config, standalone=self._settings.standalone)
        config = validation.validate_update(stream.config, config)
        request.read_scope.check_stream(config, account.streams)
        self._capacity.check_stream(account, config, replacing=stream)
        validation.check_subject_overlap(config, account.overlap_candidates(config))
        return config

    async def _check_consumer_limits(self, stream: Stream, limits: StreamConsumerLimits) -> None:
        """Reject new `consumer_limits` that an existing consumer would exceed."""
        self._mover.check_quorum(stream)
        consumers = await self._rpc.call_leader(stream.group, messages.GetConsumers(exceeding=limits))
        if names := consumers.find_exceeding(limits):
            raise ApiError(ErrorCode.STREAM_UPDATE_FAILED, f"change to limits violates consumers: {', '.join(names)}")

    async def delete(self, request: Request) -> Success:
        """Delete a stream. A restore can have the stream's staged replacement take its place."""
        account = request.account
        if not is_empty(request.body):
            activation = parse_activation(request.body)
            async with self._assigner.account_locks[account.name].hold():
                async with self._assigner.lock.hold():
                    change = await self._staged.replace(request, activation)
                if change is not None:
                    await self._assigner.finish_replace(account, request.args[0], change)
        elif not await self._assigner.delete(request.stream().assignment):
            raise ApiError(ErrorCode.STREAM_NOT_FOUND)
        return Success()

    def names(self, request: Request) -> StreamPage:
        """Return a page of stream names, optionally filtered by subject."""
        params = decode_optional(request.body, bodies.StreamNames, strict=self._settings.options.strict)
        results = request.account.stream_names(params.subject)
        page = self._listings.open_page(request, results, scope=params.subject, offset=params.offset, limit=NAMES_PAGE)
        self._check_page(page)
        paging = self._listings.close_page(page, sent=len(page.names), now_ns=request.now_ns)
        is_null = not (page.names if self._settings.standalone else results)
        return StreamPage(*astuple(paging), streams=None if is_null else page.names)

    async def list(self, request: Request) -> StreamPage:
        """Return a page of stream info, optionally filtered by subject. It fails unless each stream's leader answers."""
        params = decode_optional(request.body, bodies.StreamList, strict=self._settings.options.strict)
        names = request.account.stream_names(params.subject)
        page = self._listings.open_page(request, names, scope=params.subject, offset=params.offset, limit=LIST_PAGE)
        self._check_page(page)
        streams = [request.account.streams[name] for name in page.names]
        results = await self._rpc.call_leaders(
            [stream.group for stream in streams],
            messages.GetInfo(request.now, versions=False),
            retry_delays_s=ELECTION_RETRY_DELAYS_S,
        )
        infos = [results[stream.group] for stream in streams if stream.group in results]
        silent = [stream for stream in streams if stream.group not in results]
        missing = [stream for stream in silent if request.account.streams.get(stream.name) is stream]
        paging = self._listings.close_page(page, sent=len(infos) + len(missing), now_ns=request.now_ns)
        response = StreamPage(*astuple(paging), streams=infos)
        if missing:
            raise self._describe_missing(response, missing)
        return response

    def _check_page(self, page: Page) -> None:
        if page.may_skip:
            check_unchanged(since_deletion_ns=self._meta.since_deletion_ns(page.account))

    def _describe_missing(self, page: StreamPage, missing: Sequence[Stream]) -> IncompletePageError:
        is_offline = any(map(self._info_builder.is_offline, missing))
        code = ErrorCode.STREAM_OFFLINE if is_offline else ErrorCode.UNAVAILABLE
        names = [stream.name for stream in missing]
        named = ", ".join(names[:NAMED_MISSING_MAX])
        if len(names) > NAMED_MISSING_MAX:
            named += f" and {len(names) - NAMED_MISSING_MAX} more"
        description = f"{code.description}: the list is incomplete, because no leader answers for {named}"
        return IncompletePageError(code, description, page=replace(page, missing=names))

    async def info(self, request: Request) -> StreamInfo:
        """Return stream info, with subject counts and deleted sequences if requested."""
        self._check_assigned(request)
        params = decode_optional(request.body, bodies.StreamInfoOptions, strict=self._settings.options.strict)
        stream = request.stream()
        if params.subjects_filter:
            request.read_scope.check_lookup(params.subjects_filter)
        view, builder = await self._store.query(stream.group, params.to_call()), self._info_builder
        await request.read_scope.check_subject_counts(view.state.subjects)
        # Routers rely on `ts`, so it is the node's time and not the system's, as in the engine's responses.
        now = rfc3339(await self._store.operate(NodeTime()))
        info = await builder.stream_info(stream, view.state, now=now, versions=True)
        return replace(
            info,
            total=view.total,
            offset=view.offset,
            limit=view.limit,
            cluster=info.cluster or builder.standalone_cluster,
            alternates=builder.alternates(request.account, stream, reply=request.reply),
        )

    def _check_assigned(self, request: Request) -> None:
        """In a cluster, an unknown stream is reported before an invalid request body."""
        if not self._settings.standalone:
            request.stream()

    # Messages.

    async def purge(self, request: Request) -> Purged:
        """Purge messages, optionally limited by sequence, subject filter or a number of messages to keep."""
        self._check_assigned(request)
        params = decode_optional(request.body, bodies.Purge, strict=self._settings.options.strict)
        if params.seq and params.keep:
            raise ApiError(ErrorCode.BAD_REQUEST)
        stream = request.stream()
        if stream.config.sealed:
            raise ApiError(ErrorCode.STREAM_SEALED)
        if stream.config.deny_purge:
            raise ApiError(ErrorCode.PURGE_DENIED)
        await self._refuse_converging_mirror(stream, ErrorCode.PURGE_DENIED)
        result = await self._store.execute(stream.group, params.to_call())
        return Purged(success=True, purged=result.purged)

    async def get_message(self, request: Request) -> FoundMessage:
        """Look up one message by sequence, subject or time."""
        self._check_assigned(request)
        params = decode(request.body, bodies.GetMessage, strict=self._settings.options.strict)
        selectors = {name for name in ("seq", "last_by_subj", "next_by_subj", "start_time") if getattr(params, name)}
        is_batch = params.batch > 0 or params.max_bytes > 0
        if not selectors or is_batch or any(pair <= selectors for pair in _MUTUALLY_EXCLUSIVE):
            raise ApiError(ErrorCode.BAD_REQUEST)
        stream, scope = request.stream(), request.read_scope
        scope.check_lookup(params.last_by_subj or params.next_by_subj)
        if len(stream.assignment.hosts) > 1:
            await self._store.operate(ConfirmLeadership(stream.group))  # a deposed leader would return an old message
        message = await self._store.query(stream.group, params.to_call())
        scope.check_stored([message.subject])
        return FoundMessage(message)

    async def delete_message(self, request: Request) -> Success:
        """Delete one message. A secure delete succeeds once the message is in no file of an online node."""
        self._check_assigned(request)
        if is_empty(request.body):
            raise ApiError(ErrorCode.BAD_REQUEST)
        params = decode(request.body, bodies.DeleteMessage, strict=self._settings.options.strict)
        stream = request.stream()
        if stream.config.sealed:
            raise ApiError(ErrorCode.STREAM_SEALED)
        if stream.config.deny_delete:
            raise ApiError(ErrorCode.MESSAGE_DELETE_FAILED, "message delete not permitted")
        await self._refuse_converging_mirror(stream, ErrorCode.MESSAGE_DELETE_FAILED)
        if params.no_erase:
            await self._remove_message(stream, params)
            return Success()
        from natsfleet.jetstream_node.api.handlers.secure_deletes import SecureDeletes  # Lazy import.

        secure_deletes = SecureDeletes(self._store, self._rpc)
        mqtt_message = await secure_deletes.read_mqtt_message(request.account, stream, params.seq)
        await self._remove_message(stream, params)
        request.unlock()
        await secure_deletes.finish(request.account, stream, mqtt_message)
        return Success()

    async def _remove_message(self, stream: Stream, params: bodies.DeleteMessage) -> None:
        try:
            await self._store.execute(stream.group, params.to_call())
        except ApiError as error:
            error.is_error = False
            raise

    async def _refuse_converging_mirror(self, stream: Stream, code: ErrorCode) -> None:
        """Raise ApiError for a mirror that follows a bucket's removals. It would never fetch a removed message again."""
        mirror = stream.config.mirror
        if mirror is None or mirror.consumer.name:
            return
        views = await self._store.query(stream.group, queries.Sources())
        if any(view.removals and view.has_history for view in views):
            raise ApiError(code, f"the stream mirrors the bucket {mirror.name}, so remove the messages there")
