"""Keeps one mirror or source connected to its origin."""

from __future__ import annotations

import math
import random
import time
from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext, suppress
from typing import Final, NamedTuple

import trio
from msgspec.structs import astuple, replace

from natsfleet.jetstream_node.schema.config import StreamSource
from natsfleet.jetstream_node.schema.errors import ApiError, as_api_error
from natsfleet.jetstream_node.schema.info import ExternalInfo, SourceInfo, TransformInfo
from natsfleet.jetstream_node.sourcing.consumer_request import DOMAIN_HEARTBEAT_NS, format_opening_subject
from natsfleet.jetstream_node.sourcing.identity import HistoryChange, describe_difference, describe_rebuild, mark_mirror
from natsfleet.jetstream_node.sourcing.origin_client import NoResponseError, OriginClient, OriginConsumer
from natsfleet.jetstream_node.sourcing.presence import Presence
from natsfleet.jetstream_node.storage.worker_client import WorkerClient
from natsfleet.jetstream_node.streams.source_validation import is_behind_mirror
from natsfleet.jetstream_node.streams.sources import format_label
from natsfleet.jetstream_node.transport.interest import InterestWatches
from natsfleet.shared.engine import commands, queries
from natsfleet.shared.engine.messages import KIND_BITS, SOURCED, Subscription
from natsfleet.shared.engine.queries import SourceView
from natsfleet.shared.system.harms import HarmCounts
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.jetstream_errors import ErrorCode
from natsfleet.shared.wire.jetstream_values import ErrorInfo

IN_FLIGHT_MAX: Final = 16
HOLD_S: Final = 0.05
"""How long an unanswered request counts as in flight. Origins that are down must not hold up the others."""
REQUEST_TIMEOUTS_S: Final = (1.0, 2.0, 4.0, 8.0, 15.0)
"""Timeouts of successive attempts. The first is short, because an origin that is starting may miss the request."""
ABSENT_TIMEOUT_S: Final = sum(REQUEST_TIMEOUTS_S)
"""An origin that is absent gets one attempt in place of those, because the router reports its return."""
ORIGINS_MAX: Final = 16
"""How many earlier origins a link remembers. From format 13 on, the stream keeps them for its next leader too."""
STALL_TIMEOUT_S: Final = 9.0
"""How late a heartbeat may be."""
STALL_TIMEOUT_MAX_S: Final = 160.0
"""The timeout doubles up to this while consumers deliver nothing at all, for a slow link that a probe does not cross."""
PROBES_MAX: Final = 240
"""A silent consumer is given up after so many probes without a response, which take about an hour."""
GAP_DELAY_S: Final = 0.25
"""Delay before reconnecting, in which the origin learns that the previous subscription has ended."""
BACKOFF_MIN_S: Final = 10.0
BACKOFF_MAX_S: Final = 120.0
TRANSIENT_BACKOFF_MIN_S: Final = 1.0
TRANSIENT_BACKOFF_MAX_S: Final = 10.0
_TRANSIENT: Final = (ErrorCode.UNAVAILABLE, ErrorCode.CONSUMER_NAME_IN_USE)
"""An election, or a durable consumer that is still bound to the previous leader."""
_JITTER: Final = (0.9, 1.1)
_SECOND_NS: Final = 1e9


class _Turn(NamedTuple):
    ended: trio.Event
    expires_at_s: float


class Pacer:
    """Lets requests start in the order of their arrival, with at most `IN_FLIGHT_MAX` recent ones unanswered."""

    def __init__(self) -> None:
        self._queue = trio.StrictFIFOLock()
        self._turns: deque[_Turn] = deque()

    @asynccontextmanager
    async def turn(self) -> AsyncIterator[None]:
        """Wait until a request may start. It is in flight for the duration of the block."""
        async with self._queue:
            if len(self._turns) >= IN_FLIGHT_MAX:
                if not (oldest := self._turns[0]).ended.is_set():
                    with trio.move_on_at(oldest.expires_at_s):
                        await oldest.ended.wait()
                self._turns.popleft()
            turn = _Turn(trio.Event(), trio.current_time() + HOLD_S)
            self._turns.append(turn)
        try:
            yield
        finally:
            turn.ended.set()


class Link:
    """Opens a consumer on the origin, and opens it again after a gap, a stall, a rejected message or an outage.

    `number` identifies the link in the stream worker's notifications. The links of a stream share one `pacer`.
    """

    def __init__(
        self, number: int, origin: OriginClient, store: WorkerClient, pacer: Pacer, log: Logger, harms: HarmCounts
    ) -> None:
        self.number: Final = number
        self.origin = origin
        self.connected: Final = trio.Event()
        self._has_durable = False
        self._store = store
        self.pacer: Final = pacer
        self._log = log
        self._harms = harms
        self._missed_until_seq = 0
        self._group = origin.stream.group
        self._error: ErrorInfo | None = None
        self._logged = ""
        self._stall_timeout_s = STALL_TIMEOUT_S
        self._heartbeat_ns = 0
        self._difference: ApiError | None = None
        self._change: HistoryChange | None = None
        self._left_at: dict[str, int] = {}
        """The last sequence copied from each origin that another one has replaced, by identity."""
        self._moved_to = ""
        """The identity of the origin at whose sequence the source was last put. Only a copied message records that."""
        self._gap = trio.Event()
        self._probing = trio.CancelScope()
        self._retry = trio.Event()
        self._scope = trio.CancelScope()
        self._presence = Presence(on_return=lambda: self.on_gap(None))
        self._reached_s = -math.inf
        """When the origin first answered after its last return."""

    def cancel(self) -> None:
        """End `run`."""
        self._scope.cancel()

    def on_gap(self, change: HistoryChange | None) -> None:
        """Reconnect, because the stream missed or rejected a message, or because the origin's history has changed."""
        self._change = change or self._change
        self._gap.set()
        self._probing.cancel()

    @property
    def may_own_durable(self) -> bool:
        """Whether the origin may keep a consumer for this link until it is deleted."""
        is_missing = self._error is not None and self._error.err_code == ErrorCode.STREAM_NOT_FOUND
        is_known = self.connected.is_set() or is_missing
        return not self.origin.source.consumer.name and (self._has_durable or not is_known)

    @property
    def owns_durable(self) -> bool:
        """Whether the origin is known to keep one."""
        return self._has_durable and self.may_own_durable

    def update(self, origin: OriginClient) -> bool:
        """Continue as `origin` after a stream update, or return false if that needs another consumer."""
        if origin.consumer_name != self.origin.consumer_name:
            old, new = (
                replace(each.source, opt_start_seq=0, opt_start_time="", given_keys={})
                for each in (self.origin, origin)
            )
            if old != new or origin.is_mirror != self.origin.is_mirror or self.may_own_durable:
                return False
            self.origin = origin
        self._retry.set()  # the new configuration may admit a rejected message
        return True

    def warn(self, text: str) -> None:
        """Log a problem, unless it repeats the previous one."""
        if text != self._logged:
            self._logged = text
            self._log.warn(self._label(text), self._about)

    @property
    def _about(self) -> About:
        return About(self.origin.account.name, self.origin.stream.name)

    def _label(self, text: str) -> str:
        origin = self.origin
        return (
            f"JetStream: stream '{origin.account.name} > {origin.stream.name}', origin '{origin.source.name}': {text}"
        )

    def build_info(self, state: SourceView | None) -> SourceInfo:
        """Build this link's entry in stream info. `state` is None until the stream worker knows the source."""
        error = self._error
        if error is None and state is not None and state.error is not None:
            error = ErrorInfo(*astuple(state.error))
        if error is None and self._difference:
            error = self._difference.info
        info = describe_source(self.origin.source, state, is_mirror=self.origin.is_mirror, error=error)
        # The first heartbeat after an outage may be seconds away.
        if (since_ns := (trio.current_time() - self._reached_s) * _SECOND_NS) < info.active:
            info = replace(info, active=int(since_ns))
        if self._heartbeat_ns > DOMAIN_HEARTBEAT_NS:
            info = replace(info, idle_heartbeat=self._heartbeat_ns)
        # nats-server reports a mirror's filter once it has asked for the consumer.
        has_filter = not self.origin.is_mirror or info.error is not None or self.connected.is_set()
        return info if has_filter else replace(info, filter_subject="")

    async def run(self, enabled: trio.Event, interest: InterestWatches) -> None:
        """Connect once `enabled` is set, and stay connected until cancelled."""
        origin, presence = self.origin, self._presence
        subject = format_opening_subject(origin.source, origin.consumer_name)
        watching = presence.watching(interest, origin.account.number, subject)
        with self._scope, watching if origin.source.external.api else nullcontext():
            await enabled.wait()
            backoff_s, failed_s, marker = 0.0, -math.inf, ""
            while True:
                self._retry = trio.Event()
                try:
                    consumer = await self._open(marker)
                    rejection = await self._consume(consumer)
                    marker = await self._follow_history(consumer)
                except Exception as failure:
                    error = as_api_error(failure, self._log, "a mirror or source")
                    self._error = error.info
                    self.warn(f"cannot set up the consumer: {error.description!r}")
                    if not isinstance(failure, NoResponseError):
                        presence.on_answered()
                    is_transient = error.err_code in _TRANSIENT or presence.is_starting
                    backoff_s = 0.0 if presence.returned_s > failed_s else backoff_s
                    backoff_s, failed_s = _next_backoff(backoff_s, is_transient=is_transient), trio.current_time()
                    with presence.until_return():
                        await trio.sleep(max(backoff_s, presence.pause_s) * random.uniform(*_JITTER))
                    continue
                if self._difference and consumer.takes_acks:
                    # Going on would acknowledge the messages that the mirror cannot store, and the origin drop them.
                    rejection, marker = "the mirror has its sequence already", ""
                if rejection:
                    self.warn(f"cannot store the next message: {rejection}")
                    backoff_s = _next_backoff(backoff_s, is_transient=True)
                    with trio.move_on_after(backoff_s):
                        await self._retry.wait()
                else:
                    backoff_s, self._logged = 0.0, ""
                await trio.sleep(GAP_DELAY_S)

    async def _follow_history(self, consumer: OriginConsumer) -> str:
        """Move a source to where the origin's new messages begin. For a mirror, return its new identity instead."""
        change, self._change = self._change, None
        if change is None:
            if consumer.takes_acks:
                self._set_difference("")
            return ""
        if self.origin.is_mirror:
            self._set_difference(marker := mark_mirror(equal_until=change.seq))
            return marker
        state = await self._query_state()
        if await self._move_source(state, change.seq):
            self._moved_to = consumer.identity
            text = f"the origin was restored from a backup; continuing after sequence {change.seq}"
            if change.is_loss:
                text = (
                    f"the origin has lost its messages {change.seq + 1} to {state.seq} and uses their sequences again; "
                    "this stream keeps its copies and adds the new messages"
                )
            self._log.warn(self._label(text), self._about)
        return ""

    def _set_difference(self, identity: str) -> None:
        previous, self._difference = self._difference, describe_difference(identity)
        if self._difference and not previous:
            self._log.error(self._label(self._difference.description), self._about)

    async def _open(self, marker: str) -> OriginConsumer:
        """Ask for a consumer. The attempts start over when the origin returns, because it has missed the earlier ones."""
        while True:
            with self._presence.until_return() as asking:
                consumer = await self._ask(marker)
            if not asking.cancel_called:
                self._presence.on_answered()
                if self._reached_s < self._presence.returned_s:
                    self._reached_s = trio.current_time()
                return consumer

    async def _ask(self, marker: str) -> OriginConsumer:
        deadline = trio.current_time() + ABSENT_TIMEOUT_S
        for usual_s in REQUEST_TIMEOUTS_S:
            with suppress(NoResponseError):
                async with self.pacer.turn():
                    state = await self._query_state()
                    progress = replace(state, identity=marker or state.identity or self._find_moved_to(state))
                    timeout_s = ABSENT_TIMEOUT_S if self._presence.is_absent else usual_s
                    consumer = await self.origin.open_consumer(progress, timeout_s=timeout_s)
                    self._count_missed(progress, consumer)
                    if progress.identity not in ("", consumer.identity) and not consumer.takes_acks:
                        return await self._change_origin(state, progress.identity, consumer, timeout_s=timeout_s)
                    return consumer
            if self._presence.is_absent:
                await trio.sleep_until(deadline)
                break
        raise NoResponseError

    def _find_moved_to(self, state: SourceView) -> str:
        """Return the origin at whose sequence this leader or an earlier one has put the source, if any."""
        at_position = [each.identity for each in state.earlier_origins if 0 < each.seq == state.seq]
        return self._moved_to or (at_position[0] if at_position else "")

    async def _change_origin(
        self, state: SourceView, left: str, consumer: OriginConsumer, *, timeout_s: float
    ) -> OriginConsumer:
        """Another origin than `left` has answered. If it has been copied before, continue where it was left.

        Otherwise, two sites that take turns under one name would each be copied from their start at every turn.
        """
        self._left_at[left], identity = state.seq, consumer.identity
        if len(self._left_at) > ORIGINS_MAX:
            del self._left_at[next(iter(self._left_at))]
        left_at = {each.identity: each.seq for each in state.earlier_origins} | self._left_at
        if seq := left_at.get(identity, 0):
            progress = replace(state, identity=identity, seq=seq, message_seq=0, message_time=0)
            consumer = await self.origin.open_consumer(progress, timeout_s=timeout_s)
        elif state.identity:
            return consumer  # The stream worker starts over, because the identity differs.
        # Going to the start first discards the timestamps of the other origin's messages.
        if consumer.identity != identity or not await self._move_source(state, 0, seq):
            raise NoResponseError
        self._moved_to = identity
        if seq:
            self.warn(f"two origins take turns under this name; continuing after sequence {seq} of the current one")
        return consumer

    async def _move_source(self, state: SourceView, *seqs: int) -> bool:
        """Put the source at each sequence in turn, with one command. Return false if that must be tried again."""
        # The command names the source by its index, which an update in progress may change.
        if self.origin.source not in self.origin.stream.config.sources[state.index : state.index + 1]:
            return False
        positions = [commands.SourcePosition(state.index, seq) for seq in seqs]
        await self._store.execute(self._group, commands.EndBatch([], positions))
        return True

    def _count_missed(self, progress: SourceView, consumer: OriginConsumer) -> None:
        """Count what the origin has removed while it had no consumer for this link.

        That cannot be told with a filter, and is no loss in a bucket, whose later messages replace earlier ones.
        """
        origin, source = self.origin, self.origin.source
        is_known = not (source.filter_subject or source.subject_transforms or source.name.startswith(("KV_", "OBJ_")))
        is_resumed = progress.seq and consumer.identity == progress.identity and not consumer.takes_acks
        if is_known and is_resumed and (count := consumer.after_seq - max(progress.seq, self._missed_until_seq)) > 0:
            self._missed_until_seq, detail = consumer.after_seq, f"up to sequence {consumer.after_seq} of {source.name}"
            names = {"account": origin.account.name, "stream": origin.stream.name}
            self._harms.add("source_gap", time.time(), count=count, detail=detail, **names)

    async def _consume(self, consumer: OriginConsumer) -> str:
        """Receive until the consumer must be reopened. Return why the stream rejected a message, if it did."""
        self._gap, self._change = trio.Event(), None
        self._has_durable |= consumer.takes_acks
        if self.origin.is_mirror and (consumer.identity or not consumer.takes_acks):
            self._set_difference(consumer.identity)
        state = await self._query_state()
        if state.is_rebuilding:
            self.warn(describe_rebuild().description)
        payload_bytes_max = self._store.payload_bytes_max()
        attach = commands.AttachSource(
            link=self.number,
            key=state.key,
            deliver=consumer.deliver,
            identity=consumer.identity,
            label=format_label(self.origin.source),
            after_seq=consumer.after_seq,
            takes_acks=consumer.takes_acks,
            rebuilds=consumer.rebuilds,
            is_behind_mirror=is_behind_mirror(self.origin.source, self.origin.account.streams),
            payload_bytes_max=payload_bytes_max,
        )
        await self._store.execute(self._group, attach)
        subscriptions = [Subscription(self.origin.account.number, consumer.deliver, self._group << KIND_BITS | SOURCED)]
        self._store.subscribe(subscriptions)
        try:
            self._error = None
            self._heartbeat_ns = round(consumer.heartbeat_s * _SECOND_NS)
            self.connected.set()
            idle_s, timeout_s, has_delivered = 0.0, consumer.heartbeat_s + self._stall_timeout_s, False
            while True:
                with trio.move_on_after(timeout_s - idle_s):
                    await self._gap.wait()
                state = await self._wait_behind_backlog(silence_max_s=timeout_s)
                idle_s = state.active / _SECOND_NS
                is_stalled = not 0 <= idle_s < timeout_s
                has_delivered |= not is_stalled
                # With its next consumer, a mirror of a bucket fetches the messages that were too large.
                admits_more = bool(state.removals) and self._store.payload_bytes_max() > payload_bytes_max
                if self._gap.is_set() or is_stalled or admits_more:
                    self._stall_timeout_s = (
                        STALL_TIMEOUT_S if has_delivered else min(2 * self._stall_timeout_s, STALL_TIMEOUT_MAX_S)
                    )
                    return state.error.description if state.error else ""
        finally:
            self._store.unsubscribe(subscriptions)

    async def _wait_behind_backlog(self, *, silence_max_s: float) -> SourceView:
        """Return the state, once a silent consumer has delivered or is known to have nothing on its way.

        On a slow link, heartbeats wait behind large messages. The response to a probe waits there too, so it arrives
        after them. Giving the consumer up earlier would discard those messages, and have them sent again.
        """
        state = await self._query_state()
        if not self.origin.source.external.api:
            return state  # A node of this cluster may answer the probe.
        for attempt in range(PROBES_MAX):
            is_silent = state.active / _SECOND_NS >= silence_max_s
            if not is_silent or self._gap.is_set() or self._presence.is_absent:
                break
            timeout_s = REQUEST_TIMEOUTS_S[min(attempt, len(REQUEST_TIMEOUTS_S) - 1)]
            is_answered = False
            self._probing = trio.CancelScope()
            with self._probing:
                async with self.pacer.turn():
                    is_answered = await self.origin.probe(timeout_s=timeout_s)
            state = await self._query_state()
            if is_answered:
                break
        return state

    async def _query_state(self) -> SourceView:
        origin = self.origin
        for state in await self._store.query(self._group, queries.Sources(origin.source_json)):
            if origin.has_config(state.config):
                return state
        raise ApiError(ErrorCode.UNAVAILABLE, "the stream is being updated")


def describe_source(
    source: StreamSource, state: SourceView | None, *, is_mirror: bool, error: ErrorInfo | None = None
) -> SourceInfo:
    """Describe a mirror or source by what a replica knows of it. `error` is that of the leader's link."""
    if error is None and (difference := describe_difference(state.identity if state else "")):
        error = difference.info
    if error is None and state and state.is_rebuilding:
        error = describe_rebuild().info
    return SourceInfo(
        name=source.name,
        lag=state.lag if state else 0,
        seq=state.seq if state and not is_mirror else 0,
        active=state.active if state else -1,
        external=ExternalInfo(source.external.api, source.external.deliver) if source.is_external else None,
        filter_subject=source.filter_subject,
        subject_transforms=[TransformInfo(each.src, each.dest) for each in source.subject_transforms],
        error=error,
    )


def _next_backoff(previous_s: float, *, is_transient: bool) -> float:
    if is_transient:
        return min(max(2 * previous_s, TRANSIENT_BACKOFF_MIN_S), TRANSIENT_BACKOFF_MAX_S)
    return min(max(2 * previous_s, BACKOFF_MIN_S), BACKOFF_MAX_S)
