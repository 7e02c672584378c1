"""Surveys this node's streams every few seconds, in steps, and keeps the findings for the reports.

See `docs/design/operations.md#problems`.
"""

from __future__ import annotations

import time
from contextlib import suppress
from heapq import nlargest
from typing import Final

import msgspec
import trio

from natsfleet.jetstream_node.schema.errors import ApiError
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.capacity import find_consumer_limit
from natsfleet.jetstream_node.streams.registry import Account, Registry, Stream
from natsfleet.jetstream_node.streams.settings import NodeSettings
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.engine.operations import ClockProblem, NearQuotas, Status, Survey, TierStatuses
from natsfleet.shared.engine.queries import StreamSurvey
from natsfleet.shared.engine.stream_events import Notification
from natsfleet.shared.process.ticks import wait_for_tick
from natsfleet.shared.system import reports
from natsfleet.shared.system.causes import Cause, find_error_cause, is_unreadable
from natsfleet.shared.system.harms import HarmCounts
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import Logger

INTERVAL_S: Final = 5.0
SLOW_FSYNC_S: Final = 0.25
ACCOUNTS_PER_STEP: Final = 1000
_DROPS: Final = {
    "batch_abandoned": "a batch with the reason ",
    "dead_letter_removed": "the content of a dead letter, whose message was removed while it waited",
    "dead_letter_looped": "a dead letter at the hop limit",
    "source_looped": "a sourced message at the hop limit",
}


class SurveyResult(msgspec.Struct):
    """What one survey has found."""

    troubled: list[reports.TroubledConsumer] = []
    stuck_letters: list[reports.StuckLetters] = []
    near_limits: list[reports.LimitUse] = []
    waits: list[reports.ConsumerWait] = []
    clock: str = ""
    needed_tiers: set[str] = set()


class Surveyor:
    """`result` is that of the last complete survey. `harms` counts all harm of this role."""

    def __init__(
        self,
        store: WorkerClient,
        engine: ForwardingEngine,
        registry: Registry,
        settings: NodeSettings,
        log: Logger,
    ) -> None:
        self._store = store
        self._engine = engine
        self._registry = registry
        self.harms = HarmCounts()
        self._settings = settings
        self._log = log
        self._slow_fsyncs = 0
        self.result = SurveyResult()

    async def run(self) -> None:
        """Survey until cancelled."""
        while True:
            await wait_for_tick(INTERVAL_S)
            with Boundary(self._log, "the survey of the streams"), suppress(ApiError):  # the worker is stopping
                self.harms.add_refusals(self._engine.take_refusals(), time.time(), account_name=self._name_account)
                await self._count_slow_fsyncs()
                self.result = await self._survey()

    def count_api_error(self, account: Account, error: ApiError, count: int) -> None:
        """Count refused API requests. The mistakes of clients are in the account's statistics already."""
        description = error.info.description
        if is_unreadable(error.err_code, description):
            return  # No publish was refused, and the disk or the tier has a problem of its own.
        if (cause := find_error_cause(error.err_code, description)) != "client_error":
            self.harms.add(cause, time.time(), account=account.name, count=count, detail=description)

    def count_notification(self, account: Account, stream: Stream, notification: Notification) -> None:
        """Count the messages that a stream has not passed on, or not stored."""
        if notification.kind == "source_skipped":
            names = {"account": account.name, "stream": stream.name}
            self.harms.add("not_copied", time.time(), count=1, detail=notification.reason, **names)
        elif (what := _DROPS.get(notification.kind)) is not None:
            cause: Cause = "batch_abandoned" if notification.kind == "batch_abandoned" else "dropped"
            detail = what + notification.reason
            self.harms.add(cause, time.time(), account=account.name, stream=stream.name, detail=detail)

    def _name_account(self, number: int | None) -> str:
        account = None if number is None else self._registry.accounts.get(number)
        return account.name if account else ""

    async def _count_slow_fsyncs(self) -> None:
        fsync = (await self._store.operate(Status(with_groups=False))).disk.fsync
        before, self._slow_fsyncs = self._slow_fsyncs, fsync.count - fsync.buckets[fsync.bounds_s.index(SLOW_FSYNC_S)]
        if self._slow_fsyncs > before:
            detail = f"the WAL of {self._settings.name}"
            self.harms.add("slow_fsync", time.time(), count=self._slow_fsyncs - before, detail=detail)

    async def _survey(self) -> SurveyResult:
        result, request = SurveyResult(), Survey(group=0, after="", views=reports.FINDINGS_MAX)
        result.clock = await self._store.operate(ClockProblem())
        if views := await self._store.operate(TierStatuses()):
            from natsfleet.jetstream_node.monitoring.tier_needs import list_needed_tiers  # Lazy import.

            result.needed_tiers = await list_needed_tiers(self._store, views)
        result.near_limits += [
            reports.LimitUse(each.usage.limit, each.usage.used, each.usage.max, self._name_account(each.account))
            for each in (await self._store.operate(NearQuotas()))[: reports.FINDINGS_MAX]
        ]
        while True:
            step = await self._store.operate(request)
            for group, found in step.streams.items():
                if (registered := self._registry.by_group.get(group)) is not None:
                    self._count_harm(*registered, found)
                    self._add_findings(result, *registered, found)
            result.waits = nlargest(self._settings.metrics_objects_max, result.waits, key=lambda wait: wait.age_s)
            if not step.group:
                break
            request = Survey(step.group, step.after, views=reports.FINDINGS_MAX - len(result.troubled))
        for number, account in enumerate(list(self._registry.accounts.values()), 1):
            result.near_limits += _list_stream_counts(account) if account.streams else ()
            if number % ACCOUNTS_PER_STEP == 0:
                await trio.lowlevel.checkpoint()
        del result.near_limits[reports.FINDINGS_MAX :], result.stuck_letters[reports.FINDINGS_MAX :]
        return result

    def _count_harm(self, account: Account, stream: Stream, found: StreamSurvey) -> None:
        def add(cause: Cause, count: int, *, consumer: str = "", detail: str = "") -> None:
            if count:
                names = {"account": account.name, "stream": stream.name, "consumer": consumer}
                self.harms.add(cause, time.time(), count=count, detail=detail, **names)

        for refused in found.refused:
            error = refused.error
            cause = find_error_cause(error.err_code, error.description)
            # A client's mistake can quote the values of its headers.
            text = f"error {error.err_code}" if cause == "client_error" else error.description.partition(": ")[0]
            add(cause, refused.count, detail=f"{refused.subject}: {text}")
        for losses in found.losses:
            add("overtaken", losses.overtaken, consumer=losses.name)
            add("given_up", losses.given_up, consumer=losses.name)
            add("dead_lettered", losses.dead_lettered, consumer=losses.name)

    def _add_findings(self, result: SurveyResult, account: Account, stream: Stream, found: StreamSurvey) -> None:
        name = reports.StreamName(account.name, stream.name)
        for view in found.troubled:
            status = msgspec.convert(view, reports.ConsumerStatus, from_attributes=True)
            since_ns = view.trend.since_ns if view.trend else 0
            result.troubled.append(reports.TroubledConsumer(name, status, since_ns / 1e9))
        result.waits += [reports.ConsumerWait(name, each.name, each.age_ns / 1e9) for each in found.waiting]
        result.stuck_letters += [
            reports.StuckLetters(
                name, each.backlog.stream, each.backlog.pending, each.backlog.error, each.since_ns / 1e9
            )
            for each in found.dead_letters
        ]
        for use in found.near_limits:
            limit = use.max or find_consumer_limit(account, stream.config, self._settings)
            near = reports.LimitUse(use.limit, use.used, limit, account.name, stream.name)
            result.near_limits += [near] if use.max or near.is_near_count else []


def _list_stream_counts(account: Account) -> list[reports.LimitUse]:
    """Return the account's limits on the number of streams that are nearly reached."""
    if (limits := account.limits) is None:
        return []
    tiers = {tier.replicas: tier.limits for tier in limits.tiers}.items() if limits.tiers else [(None, limits)]
    uses = (
        reports.LimitUse("max_streams", account.totals.count(tier), each.max_streams, account.name)
        for tier, each in tiers
    )
    return [use for use in uses if use.is_near_count]
