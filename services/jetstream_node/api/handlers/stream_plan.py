"""`STREAM.PLAN`: says whether and where the streams of a restore or a migration can be staged. It changes nothing."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

from msgspec.structs import replace

from natsfleet.jetstream_node.api.handlers.confined_restores import check_restored_consumer
from natsfleet.jetstream_node.api.handlers.fragments import FragmentBuffers, decode_packed
from natsfleet.jetstream_node.api.handlers.rehearsal import Rehearsal
from natsfleet.jetstream_node.api.handlers.request import Request
from natsfleet.jetstream_node.api.handlers.responses import Empty
from natsfleet.jetstream_node.api.meta_leader.room import NodeSpace, sum_node_spaces
from natsfleet.jetstream_node.cluster.membership import Membership
from natsfleet.jetstream_node.cluster.peer_selector import PeerSelector
from natsfleet.jetstream_node.consumers.validation import normalize_restored
from natsfleet.jetstream_node.meta.state_machine import MetaStateMachine
from natsfleet.jetstream_node.rpc.messages import GetUsage
from natsfleet.jetstream_node.rpc.peer_rpc import PeerRpc
from natsfleet.jetstream_node.schema.config import ConsumerConfig, StreamConfig
from natsfleet.jetstream_node.schema.decoding import decode
from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.streams.registry import Registry
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.jetstream_node.streams.staging import add_marker
from natsfleet.shared.backup.plans import PLAN_BYTES_MAX, Plan, PlannedConsumer, PlanRequest, StreamPlan
from natsfleet.shared.process.batches import for_each_batch
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.quote import quote

MEASUREMENT_NS: Final = 10_000_000_000
"""How long the plans of further accounts use the sizes that were measured for the first."""


class _Measurement(NamedTuple):
    time_ns: int
    sizes: dict[int, int]
    nodes: dict[int, NodeSpace]


class PlanHandler:
    """Runs on the meta leader, without a lock. Staging repeats the checks, so a plan that is out of date does no harm."""

    def __init__(
        self,
        selector: PeerSelector,
        rpc: PeerRpc,
        registry: Registry,
        machine: MetaStateMachine,
        nodes: Membership,
        settings: NodeSettings,
    ) -> None:
        self._selector = selector
        self._rpc = rpc
        self._registry = registry
        self._machine = machine
        self._nodes = nodes
        self._settings = settings
        self._fragments = FragmentBuffers()
        self._measured = _Measurement(0, {}, {})

    async def handle(self, request: Request) -> Plan | Empty:
        """Buffer a fragment. After the last one, return the plan."""
        if (encoded := self._fragments.add(request, check_size=_check_size)) is None:
            return Empty()
        params = decode_packed(encoded, PlanRequest)
        if params.reads_back:
            request.read_scope.check_unrestricted("a restore")
        plan = Plan(request.now, streams=[], consumer_errors={}, shares=params.shares)
        await for_each_batch(params.consumers, lambda batch: self._check_consumers(request, batch, plan))
        return await self._plan_streams(request, params, plan) if params.streams else plan

    def _check_consumers(self, request: Request, consumers: Sequence[PlannedConsumer], plan: Plan) -> None:
        for each in consumers:
            try:
                config = normalize_restored(decode(each.config, ConsumerConfig, strict=False), each.name, each.stream)
                if (stream := request.account.find_stream(each.stream)) is not None:
                    request.read_scope.check_consumer(config, stream.config)
                check_restored_consumer(request, config)
            except ApiError as error:
                plan.consumer_errors.setdefault(each.stream, f"consumer {quote(each.name)}: {error}")

    async def _plan_streams(self, request: Request, params: PlanRequest, plan: Plan) -> Plan:
        if not params.shares or abs(request.now_ns - self._measured.time_ns) > MEASUREMENT_NS:
            self._measured = await self._measure(request.now_ns)
        _, sizes, nodes = self._measured
        selector = self._selector.without_pending()
        rehearsal = Rehearsal(request, selector, self._settings, nodes=nodes, sizes=sizes, shares=params.shares)
        await for_each_batch(list(request.account.streams.values()), rehearsal.copy)
        rehearsal.begin(self._registry.totals)
        configs, plans = dict[int, StreamConfig](), [StreamPlan()] * len(params.streams)

        def clear(index: int) -> None:
            config = configs[index] = add_marker(decode(params.streams[index].config, StreamConfig, strict=False), "")
            request.read_scope.check_stream(config, request.account.streams)
            rehearsal.clear(config.name, deletes_first=params.streams[index].deletes_first)

        def stage(index: int) -> None:
            size = params.streams[index].stored_bytes
            if configs[index].storage_tier:
                from natsfleet.jetstream_node.api.handlers.tiered_restores import estimate_local_bytes  # Lazy import.

                size = estimate_local_bytes(configs[index], size, object_bytes=self._settings.tier_object_bytes)
            plans[index] = StreamPlan(staging=rehearsal.stage(configs[index], size))

        def activate(index: int) -> None:
            plans[index] = rehearsal.activate(configs[index].name, plans[index].staging)

        await _apply_to_accepted(plans, clear)
        await _apply_to_accepted(plans, stage)
        while_staged = rehearsal.collect_shares()
        await _apply_to_accepted(plans, activate)
        return replace(plan, streams=plans, shares=rehearsal.collect_shares(at_least=while_staged))

    async def _measure(self, now_ns: int) -> _Measurement:
        usages = await self._rpc.call_leaders(list(self._registry.by_group), GetUsage())
        free_bytes = await self._rpc.fetch_free_space()
        sizes = {group: usage.bytes for group, usage in usages.items()}
        assignments = self._machine.by_group
        stored = [(assignments[group], size) for group, size in sizes.items() if group in assignments]
        return _Measurement(now_ns, sizes, sum_node_spaces(self._nodes.online_nodes(), stored, free_bytes))


def _check_size(size: int) -> None:
    if size > PLAN_BYTES_MAX:
        text = f"a plan may have {PLAN_BYTES_MAX >> 20} MiB of configurations; select fewer streams at a time"
        raise ApiError(ErrorCode.BAD_REQUEST, text)


async def _apply_to_accepted(plans: list[StreamPlan], step: Callable[[int], None]) -> None:
    """Run `step` with the index of each stream that has not been refused, and record its refusal."""

    def apply(indexes: Sequence[int]) -> None:
        for index in indexes:
            try:
                step(index)
            except ApiError as error:
                plans[index] = StreamPlan(error.info)

    await for_each_batch([index for index, plan in enumerate(plans) if plan.error is None], apply)
