"""Handlers for the `CONSUMER.*` API."""

from __future__ import annotations

import itertools
import math
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import astuple, replace

from natsfleet.jetstream_node.api.handlers import bodies
from natsfleet.jetstream_node.api.handlers.listings import Listings, Page, check_unchanged
from natsfleet.jetstream_node.api.handlers.metadata_check import MetadataCheck, UnknownTargetError
from natsfleet.jetstream_node.api.handlers.request import Payload, Request, WithHeaders
from natsfleet.jetstream_node.api.handlers.responses import (
    LIST_PAGE,
    NAMES_PAGE,
    ConsumerPage,
    Empty,
    Success,
)
from natsfleet.jetstream_node.consumers import sourcing, validation
from natsfleet.jetstream_node.consumers.confinement import is_confined, set_confined
from natsfleet.jetstream_node.consumers.defaults import has_default_lifetime
from natsfleet.jetstream_node.consumers.index import ComingLimits, ConsumerIndex
from natsfleet.jetstream_node.replicas.lifecycle import StreamLifecycle
from natsfleet.jetstream_node.replicas.stream_info import InfoBuilder
from natsfleet.jetstream_node.schema.config import ConsumerConfig, count_consumer_replicas, with_api_level
from natsfleet.jetstream_node.schema.decoding import decode, decode_optional, is_empty
from natsfleet.jetstream_node.schema.errors import ApiError, invalid_json
from natsfleet.jetstream_node.schema.info import ConsumerInfo
from natsfleet.jetstream_node.sourcing.identity import build_identity_response_header, check_identity
from natsfleet.jetstream_node.storage.meta_store import MetaStore
from natsfleet.jetstream_node.storage.proposal import Proposal
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams import advisories
from natsfleet.jetstream_node.streams.capacity import Capacity
from natsfleet.jetstream_node.streams.registry import Account, Consumer, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.subjects import is_reserved_destination
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.shared.config.options.jetstream import JetStreamLimits
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.engine.commands import PauseResult
from natsfleet.shared.engine.operations import CheckLease, NodeTime
from natsfleet.shared.engine.queries import ConsumerView
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.copy_requests import parse_copy_request, parse_identity
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import ZERO_TIME

ACTIONS: Final = ("", "create", "update")


class _Wanted(Struct, frozen=True):
    """A valid configuration with its defaults, and the consumer that already has its name."""

    stream: Stream
    index: ConsumerIndex
    name: str
    config: ConsumerConfig
    existing: Consumer | None

    @property
    def exceeded_limits(self) -> ComingLimits | None:
        """The `consumer_limits` that the stream is about to get, if the configuration is above them."""
        coming = self.index.coming_limits
        return coming if coming is not None and coming.limits.are_exceeded_by(self.config) else None


class ConsumerHandlers:
    """Validates and executes consumer requests."""

    def __init__(
        self,
        lifecycle: StreamLifecycle,
        store: WorkerClient,
        *,
        info_builder: InfoBuilder,
        capacity: Capacity,
        settings: NodeSettings,
        metadata: MetadataCheck,
        meta: MetaStore,
        interest: InterestWatches,
    ) -> None:
        self._interest = interest
        self._meta = meta
        self._lifecycle = lifecycle
        self._store = store
        self._info_builder = info_builder
        self._capacity = capacity
        self._metadata = metadata
        self._settings = settings
        self._listings = Listings()
        self._token_numbers = itertools.count()

    async def create(self, request: Request) -> WithHeaders:
        """Create or update a consumer. The subject may carry its name and filter subject."""
        return await self._create(request, self._parse_create(request))

    async def create_durable(self, request: Request) -> WithHeaders:
        """Handle the legacy `CONSUMER.DURABLE.CREATE` request."""
        return await self._create(request, self._parse_create_durable(request))

    def propose_create(self, request: Request) -> Proposal[Payload] | None:
        """The proposer of `create`."""
        return self._propose_single_replica(request, self._parse_create(request))

    def propose_create_durable(self, request: Request) -> Proposal[Payload] | None:
        """The proposer of `create_durable`."""
        return self._propose_single_replica(request, self._parse_create_durable(request))

    def _parse_create(self, request: Request) -> bodies.CreateConsumer:
        params = self._decode_create(request)
        config = params.config
        rest = request.args[1:]
        if not rest:
            if config.durable_name:
                raise ApiError(ErrorCode.EPHEMERAL_WITH_DURABLE_NAME)
            return params
        name, subject = rest[0], ".".join(rest[1:])
        if config.durable_name and config.durable_name != name:
            raise ApiError(ErrorCode.DURABLE_SUBJECT_MISMATCH)
        if subject and config.filter_subjects:
            raise ApiError(ErrorCode.FILTERS_WITH_SUBJECT_API)
        if subject and config.filter_subject != subject:
            raise ApiError(ErrorCode.FILTER_SUBJECT_MISMATCH)
        return params if config.name == name else replace(params, config=replace(config, name=name))

    def _parse_create_durable(self, request: Request) -> bodies.CreateConsumer:
        params = self._decode_create(request)
        config = params.config
        if not config.durable_name:
            raise ApiError(ErrorCode.DURABLE_NAME_REQUIRED)
        if config.durable_name != request.args[1]:
            raise ApiError(ErrorCode.DURABLE_SUBJECT_MISMATCH)
        return replace(params, config=replace(config, name=config.durable_name))

    def _decode_create(self, request: Request) -> bodies.CreateConsumer:
        params = decode(request.body or b"{}", bodies.CreateConsumer, strict=self._settings.options.strict)
        action = params.action
        if action not in ACTIONS:
            raise invalid_json(f"unknown consumer action: {quote(action)}")
        if params.stream_name != request.args[0]:
            raise ApiError(ErrorCode.STREAM_NAME_MISMATCH)
        name = request.args[1] if len(request.args) > 1 else params.config.name
        if "/" in name or "\\" in name:
            raise ApiError(ErrorCode.CONSUMER_NAME_HAS_SEPARATOR)
        if is_reserved_destination(params.config.deliver_subject):
            raise ApiError(ErrorCode.DELIVER_SUBJECT_INVALID)
        return params

    def _normalize(self, request: Request, params: bodies.CreateConsumer, *, has_waited: bool = False) -> _Wanted:
        config = set_confined(params.config, confined=request.is_confined)
        if config.num_replicas > 1 and (self._settings.standalone or config.direct):
            raise ApiError(ErrorCode.REPLICAS_NEED_CLUSTER)
        account, stream = request.account, request.stream()
        token = ""
        if config.direct or not config.name:
            # Two requests can have the same time, and must not share a consumer.
            token = short_hash(f"{stream.name} {request.now_ns} {next(self._token_numbers)}")
        if config.direct or config.sourcing:
            check_identity(stream, config, request.headers)
            config = sourcing.adapt_config(config, stream=stream, token=token)
        self._metadata.check(account, stream, config, has_waited=has_waited)
        name = config.name or token
        existing = stream.consumers.get(name)
        if existing is not None and not params.config.direct:
            config = sourcing.keep_copy_request(config, existing=existing.config)
        config = validation.normalize_config(
            config,
            stream=stream.config,
            limits=self._effective_limits(account, stream, config),
            pedantic=params.pedantic,
            existing=existing.config if existing else None,
        )
        return _Wanted(stream, self._lifecycle.consumer_index(stream), name, config, existing)

    def _propose_single_replica(self, request: Request, params: bodies.CreateConsumer) -> Proposal[Payload] | None:
        """Propose a new consumer whose info needs no status from Raft. Every watcher and ordered consumer is one."""
        wanted = self._normalize(request, params)
        stream = wanted.stream
        if wanted.existing or wanted.exceeded_limits or count_consumer_replicas(wanted.config, stream.config) > 1:
            return None

        def respond(view: ConsumerView) -> Payload:
            consumer = stream.consumers[wanted.name]
            info = self._info_builder.single_replica_consumer_info(stream, consumer, view, now=consumer.created)
            return self._report(request, wanted, info)

        return self._propose_new(request, params, wanted).then(respond)

    def _propose_new(self, request: Request, params: bodies.CreateConsumer, wanted: _Wanted) -> Proposal[ConsumerView]:
        account, stream, config, index = request.account, wanted.stream, wanted.config, wanted.index
        request.read_scope.check_consumer(config, stream.config)
        if params.action == "update":
            raise ApiError(ErrorCode.CONSUMER_DOES_NOT_EXIST)
        if not (config.direct or config.sourcing):
            self._capacity.check_memory_for_consumer(stream.group)
            replicas = count_consumer_replicas(config, stream.config)
            alike = index.count_with_replicas(replicas, stream.config)
            self._capacity.check_consumer(account, stream, replicas=replicas, counted=index.counted, alike=alike)
        _check_workqueue(stream, index, config, name=wanted.name, is_new=True)
        return self._lifecycle.propose_consumer(account, stream, config, name=wanted.name, created=request.now)

    async def _create(self, request: Request, params: bodies.CreateConsumer) -> WithHeaders:
        try:
            wanted = self._normalize(request, params)
        except UnknownTargetError:
            await self._metadata.wait_for_target(request.account, params.config)
            wanted = self._normalize(request, params, has_waited=True)
        stream = wanted.stream
        if (coming := wanted.exceeded_limits) is not None:
            await self._wait_for_limits(stream, wanted.index, coming)
            return await self._create(request, params)
        if wanted.existing is None:
            view = await self._store.commit(self._propose_new(request, params, wanted))
        else:
            view = await self._update(request, params, wanted, wanted.existing)
        # A repeated request only reads the consumer, which the registry drops if leadership is lost meanwhile.
        if (consumer := stream.consumers.get(wanted.name, wanted.existing)) is None:
            raise ApiError(ErrorCode.UNAVAILABLE)
        info = await self._info_builder.consumer_info(stream, consumer, view, now=request.now, versions=True)
        return self._report(request, wanted, info)

    async def _update(
        self, request: Request, params: bodies.CreateConsumer, wanted: _Wanted, existing: Consumer
    ) -> ConsumerView:
        account, stream, name, config = request.account, wanted.stream, wanted.name, wanted.config
        for each in (config, existing.config):
            request.read_scope.check_consumer(each, stream.config)
        # Like nats-server, a cluster accepts any identical request, which may be a repeat after a lost response.
        is_exclusive = self._settings.standalone and has_default_lifetime(params.config, config, stream.config)
        is_repeat = set_confined(existing.config, confined=is_confined(config)) == config
        if params.action == "create" and (is_exclusive or not is_repeat):
            raise ApiError(ErrorCode.CONSUMER_EXISTS)
        is_redirected = existing.config.deliver_subject != config.deliver_subject
        bound = is_redirected and (await self._query_with_interest(account, stream, existing)).push_bound
        _check_workqueue(stream, wanted.index, config, name=name, is_new=False)
        config = validation.validate_update(existing.config, config, bound=bound)
        if existing.config == config and not sourcing.resumes_at_ack_floor(config):
            await self._store.operate(CheckLease(stream.group))  # a deposed leader may describe a deleted consumer
            return await self._query(stream, name)
        proposal = self._lifecycle.propose_consumer(account, stream, config, name=name, created=request.now)
        return await self._store.commit(proposal)

    def _report(self, request: Request, wanted: _Wanted, info: ConsumerInfo) -> WithHeaders:
        """Send the advisories that depend on a created or updated consumer's info, and return the response."""
        account = request.account
        stream, name, config, is_new = wanted.stream, wanted.name, wanted.config, wanted.existing is None
        if is_new and (cluster := info.cluster) and cluster.replicas is not None and cluster.leader:
            self._lifecycle.advise(
                account, advisories.leader_changed(account.name, stream.name, cluster, consumer=name)
            )
        if info.paused and (is_new or self._settings.standalone):
            self._lifecycle.advise(
                account, advisories.consumer_pause(stream.name, name, paused=True, pause_until=config.pause_until)
            )
        is_asked = parse_identity(request.headers) is not None
        return _add_identity(info, stream, is_wanted=config.direct or config.sourcing or is_asked)

    async def _wait_for_limits(self, stream: Stream, index: ConsumerIndex, coming: ComingLimits) -> None:
        """Wait until an update of `consumer_limits` is applied, or has most likely failed."""
        with trio.move_on_at(coming.deadline_s):
            await self._meta.wait_for(lambda: stream.assignment.version > coming.version, timeout_s=math.inf)
        if index.coming_limits is coming:
            index.coming_limits = None

    def _effective_limits(self, account: Account, stream: Stream, config: ConsumerConfig) -> JetStreamLimits:
        """Return the stricter of the server's and the account's limits."""
        server_limits = self._settings.options.limits
        own_tier = account.limits_for(count_consumer_replicas(config, stream.config))
        account_limits = own_tier or account.limits_for(stream.config.num_replicas)
        if account_limits is None or account_limits.max_ack_pending <= 0:
            return server_limits
        candidates = (server_limits.max_ack_pending, account_limits.max_ack_pending)
        return replace(server_limits, max_ack_pending=min(limit for limit in candidates if limit > 0))

    async def _query_with_interest(self, account: Account, stream: Stream, consumer: Consumer) -> ConsumerView:
        """The router may not have reported the subscriber of a push consumer that has only just been created."""
        if consumer.config.deliver_subject:
            await self._interest.flush(account.number)
        return await self._query(stream, consumer.name)

    async def _query(self, stream: Stream, name: str) -> ConsumerView:
        return await self._store.query(stream.group, queries.Consumer(name))

    async def names(self, request: Request) -> ConsumerPage:
        """Return a page of a stream's consumer names."""
        params = decode_optional(request.body, bodies.ConsumerList, strict=self._settings.options.strict)
        stream = request.stream()
        names = self._lifecycle.consumer_index(stream).visible_names()
        page = self._listings.open_page(request, names, scope=stream.name, offset=params.offset, limit=NAMES_PAGE)
        await self._check_page(stream, page)
        paging = self._listings.close_page(page, sent=len(page.names), now_ns=request.now_ns)
        return ConsumerPage(*astuple(paging), consumers=page.names)

    async def list(self, request: Request) -> ConsumerPage:
        """Return a page of consumer info for a stream."""
        params = decode_optional(request.body, bodies.ConsumerList, strict=self._settings.options.strict)
        if not self._settings.standalone and request.account.find_stream(request.args[0]) is None:
            # A missing stream is not an error in clustered mode.
            return ConsumerPage(limit=LIST_PAGE, consumers=[])
        stream = request.stream()
        # Keep a reference: the registry drops the consumers if leadership is lost during the awaits below.
        consumers = stream.consumers
        visible = self._lifecycle.consumer_index(stream).visible_names()
        page = self._listings.open_page(request, visible, scope=stream.name, offset=params.offset, limit=LIST_PAGE)
        await self._check_page(stream, page)
        names = page.names
        result = await self._store.query(stream.group, queries.Consumers(names)) if names else []
        views = {view.name: view for view in result}
        cluster = await self._info_builder.cluster_info(stream) if views else None
        now = request.now
        infos = [
            await self._info_builder.consumer_info(
                stream, consumers[name], views[name], now=now, stream_cluster=cluster
            )
            for name in names
            if name in views and name in consumers
        ]
        paging = self._listings.close_page(page, sent=len(infos), now_ns=request.now_ns)
        return ConsumerPage(*astuple(paging), consumers=infos)

    async def _check_page(self, stream: Stream, page: Page) -> None:
        if page.may_skip:
            deleted_ns = await self._store.query(stream.group, queries.LastConsumerDeletion())
            now_ns = await self._store.operate(NodeTime())
            check_unchanged(since_deletion_ns=now_ns - deleted_ns)

    async def info(self, request: Request) -> ConsumerInfo:
        """Return the configuration and state of a consumer."""
        if not is_empty(request.body):
            raise ApiError(ErrorCode.EMPTY_REQUEST_EXPECTED)
        stream, consumer = request.consumer()
        view = await self._query_with_interest(request.account, stream, consumer)
        return await self._info_builder.consumer_info(stream, consumer, view, now=request.now, versions=True)

    async def delete(self, request: Request) -> Payload:
        """Delete a consumer."""
        return await self._store.commit(self.propose_delete(request))

    def propose_delete(self, request: Request) -> Proposal[Payload]:
        """The proposer of `delete`."""
        if not is_empty(request.body):
            raise ApiError(ErrorCode.EMPTY_REQUEST_EXPECTED)
        return self._lifecycle.propose_deletion(request.account, *request.consumer()).then(lambda _: Success())

    async def pause(self, request: Request) -> PauseResult:
        """Pause delivery until a deadline, or resume it."""
        params = decode_optional(request.body, bodies.Pause, strict=self._settings.options.strict)
        stream, consumer = request.consumer()
        response = await self._store.execute(stream.group, commands.Pause(consumer.name, params.pause_until))
        until = response.pause_until.replace(ZERO_TIME, "")
        if until != consumer.config.pause_until.replace(ZERO_TIME, ""):
            self._lifecycle.advise(
                request.account,
                advisories.consumer_pause(
                    stream.name, consumer.name, paused=response.paused, pause_until=response.pause_until
                ),
            )
        config = replace(consumer.config, pause_until=until)
        consumer.config = with_api_level(config, validation.required_api_level(config))
        return response

    async def unpin(self, request: Request) -> Empty:
        """Unpin the current client of a priority group."""
        if not request.body:
            raise invalid_json("unexpected end of JSON input")
        group = decode(request.body, bodies.Unpin, strict=False).group
        if not group:
            raise invalid_json("consumer group not specified")
        validation.check_group_name(group)
        stream, consumer = request.consumer()
        if group not in consumer.config.priority_groups:
            raise ApiError(ErrorCode.PRIORITY_GROUP_UNKNOWN)
        await self._store.execute(stream.group, commands.Unpin(consumer.name, group))
        return Empty()

    async def reset(self, request: Request) -> WithHeaders:
        """Restart delivery after the ack floor, or at the requested sequence."""
        params = decode_optional(request.body, bodies.Reset, strict=False)
        stream, consumer = request.consumer()
        copy = parse_copy_request(request.headers)
        config = sourcing.follow_copy_request(consumer.config, copy, stream=stream)
        if config != consumer.config and not config.direct:
            update = self._lifecycle.propose_consumer(
                request.account, stream, config, name=consumer.name, created=request.now
            )
            await self._store.commit(update)
            consumer = stream.consumers.get(consumer.name, consumer)
        seq = params.seq
        if copy is not None and copy.restarts:
            seq = sourcing.find_restart_seq(config, stream=stream)
        view = await self._store.execute(stream.group, commands.Reset(consumer.name, seq))
        info = await self._info_builder.consumer_info(stream, consumer, view, now=request.now, versions=True)
        return _add_identity(info, stream, is_wanted=parse_identity(request.headers) is not None)


def _add_identity(info: ConsumerInfo, stream: Stream, *, is_wanted: bool) -> WithHeaders:
    """Tell a copy or a reader, in a header, which stream of that name its consumer belongs to."""
    return WithHeaders(info, build_identity_response_header(stream) if is_wanted else b"")


def _check_workqueue(stream: Stream, index: ConsumerIndex, config: ConsumerConfig, *, name: str, is_new: bool) -> None:
    """Apply the rules of work queue retention. The consumers of mirrors and sources are exempt."""
    if stream.config.retention != "workqueue" or config.direct or config.sourcing:
        return
    if is_new:
        validation.check_workqueue_policies(config)
    index.check_workqueue_overlap(name, config)
