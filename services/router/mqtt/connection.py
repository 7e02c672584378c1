"""The control plane's side of one MQTT connection. It has a task only while it has events to handle."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from typing import Final, NamedTuple, TypeAlias, assert_never

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.jetstream.client import RejectedError, StoreError
from natsfleet.router.mqtt.account import Account
from natsfleet.router.mqtt.client import ConflictError
from natsfleet.router.mqtt.consumers import session_token
from natsfleet.router.mqtt.ownership import Lease, wall_ms
from natsfleet.router.mqtt.records import digest
from natsfleet.router.mqtt.store import IN_FLIGHT
from natsfleet.router.mqtt.subscriptions import SessionSubscriptions
from natsfleet.router.mqtt.wills import list_pauses_s
from natsfleet.shared.engine.mqtt import (
    MemberRightsChanged,
    MembersRequested,
    MqttEvent,
    SessionEnded,
    SessionRequest,
    SessionRequested,
    SessionStart,
    StoredSubscription,
    SubscribeReceived,
    SubscriptionsDrained,
    UnsubscribeReceived,
)
from natsfleet.shared.engine.native import ForwardingEngine, MqttEngine
from natsfleet.shared.telemetry.boundary import Boundary, report_internal_error
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

RELEASE_PAUSE_S: Final = 1.0
WILL_PAUSE_MAX_S: Final = 5.0
"""While a will waits, the client cannot publish on its topic, so its attempts are more frequent."""
UNCLAIMED_S: Final = 60.0
"""How long a client stays connected if JetStream was too full to store its claim. It then connects again."""


class ConsumerDeleted(NamedTuple):
    """Someone deleted a consumer that the session may use."""

    name: str


Step: TypeAlias = MqttEvent | ConsumerDeleted


class Context(Struct, frozen=True, kw_only=True):
    """What the connections of a router share. `by_session` has the started ones, by `session_token`."""

    engine: ForwardingEngine
    mqtt: MqttEngine
    nursery: trio.Nursery
    log: Logger
    by_session: dict[str, Connection]
    on_released: Callable[[int], None]


class Connection:
    __slots__ = (
        "_cid",
        "_client_id",
        "_context",
        "_is_evicted",
        "_key",
        "_lease",
        "_steps",
        "_subscriptions",
        "_will_retries",
        "account",
    )

    def __init__(self, context: Context, account: Account, *, cid: int, client_id: str) -> None:
        self.account = account
        self._context = context
        self._cid = cid
        self._client_id = client_id
        self._key = digest(client_id)
        self._steps: list[Step] = []
        self._lease: Lease | None = None
        self._subscriptions: SessionSubscriptions | None = None
        self._is_evicted = False
        self._will_retries: trio.CancelScope | None = None

    def handle(self, step: Step) -> None:
        """Handle a step after those before it."""
        self._steps.append(step)
        if len(self._steps) == 1:
            self._context.nursery.start_soon(self._run, name="MQTT session")

    def uses(self, consumer: str) -> bool:
        entries = self._subscriptions.entries() if self._subscriptions else ()
        return any(subscription.consumer == consumer for subscription in entries)

    def evict(self) -> None:
        if not self._is_evicted and not self._has_ended:
            self._context.log.warn(
                f"{self._label} - Replacing the connection with a new one that has the same client ID",
                About(self.account.name),
            )
        self._is_evicted = True
        self._context.engine.close(self._cid, CloseReason.DUPLICATE_CLIENT_ID)

    def on_replaced(self, seq: int) -> None:
        if self._lease is not None and seq > self._lease.seq:
            self.evict()

    def fail(self, text: str) -> None:
        self._context.log.error(f"{self._label} - {text}", About(self.account.name))
        self._context.engine.close(self._cid, CloseReason.MQTT_STORAGE_FAILURE)

    @property
    def _has_ended(self) -> bool:
        return any(isinstance(step, SessionEnded) for step in self._steps)

    @property
    def _label(self) -> str:
        return f"mid:{self._cid} - MQTT client {quote(self._client_id)} in account {quote(self.account.name)}"

    async def _run(self) -> None:
        while self._steps:
            try:
                await self._take(self._steps[0])
            except ConflictError:
                self.evict()
            except StoreError as error:
                self.account.distrust_streams()
                self.fail(str(error))
            except Exception as error:
                report_internal_error(self._context.log, "an MQTT session", error)
                self._context.engine.close(self._cid, CloseReason.INTERNAL_ERROR)
            del self._steps[0]

    async def _take(self, step: Step) -> None:
        match step:
            case SessionRequested():
                await self._start(step.request)
            case SessionEnded():
                await self._end(step)
            case _ if self._subscriptions is None or self._lease is None:
                return
            case SubscribeReceived():
                granted = await self._subscriptions.subscribe(step.subscriptions, on_rejected=self._log_rejected)
                self._context.mqtt.apply_change(self._cid, [each.grant if each else None for each in granted])
            case UnsubscribeReceived():
                await self._subscriptions.unsubscribe(step.filters)
                self._context.mqtt.apply_change(self._cid, ())
            case SubscriptionsDrained():
                await self._subscriptions.on_drained(step.numbers)
            case MemberRightsChanged():
                await self.account.consumers.record_rights(step.consumer, step.denied, fence=self._lease.fence)
            case MembersRequested():
                members = await self.account.consumers.list_rights(step.consumer)
                self._context.mqtt.set_members(self.account.number, step.consumer, step.seq, members)
            case ConsumerDeleted():
                await self._subscriptions.restore_consumers(step.name)
            case _:
                assert_never(step)

    def _log_rejected(self, text: str, error: RejectedError) -> None:
        self._context.log.error(f"{self._label} - Cannot subscribe to {quote(text)}: {error}", About(self.account.name))

    async def _start(self, request: SessionRequest) -> None:
        account = self.account
        await account.open()
        if self._has_ended:
            return  # the client gave up, and its next attempt may already have the session
        await account.locks.acquire(self._key, self)
        lease, is_resumed, rejection = await account.ownership.claim(self._key, request)
        self._lease = lease
        if rejection:
            self._context.log.warn(
                f"{self._label} - Resuming the session without storing its owner: {rejection}", About(self.account.name)
            )
            self._context.nursery.start_soon(self._close_unclaimed)
        stored = await account.ownership.load_subscriptions(lease)
        record = (await account.store.read(IN_FLIGHT + self._key)).payload if is_resumed else b""
        subscriptions = SessionSubscriptions(account.store, account.consumers, lease, stored)
        await subscriptions.restore_consumers()
        self._subscriptions, self._context.by_session[session_token(lease.state.id)] = subscriptions, self
        lease.has_details |= request.expiry_s > 0
        start = SessionStart(
            id=lease.state.id,
            is_present=is_resumed,
            record_subject=account.store.prefix + IN_FLIGHT + self._key if request.expiry_s else "",
            record_headers=account.store.fence_headers(lease.fence),
            record=record,
            subscriptions=[
                StoredSubscription(each.filter, each.options, each.identifier, each.grant, each.is_draining)
                for each in subscriptions.entries()
            ],
        )
        if lease.state.waiting_wills:
            self._announce_wills(lease)
            self._will_retries = trio.CancelScope()
            self._context.nursery.start_soon(self._repeat_wills, lease, self._will_retries, name="waiting MQTT wills")
        self._context.mqtt.start_session(self._cid, start)

    def _announce_wills(self, lease: Lease) -> None:
        self._context.mqtt.set_waiting_wills(self._cid, [will.packet for will in lease.state.waiting_wills])

    async def _repeat_wills(self, lease: Lease, scope: trio.CancelScope) -> None:
        """Only the release stores the outcome, because a new state would fence the connection's own writes."""
        pauses_s = list_pauses_s()
        with scope, Boundary(self._context.log, "a waiting MQTT will"):
            while lease.state.waiting_wills:
                await trio.sleep(min(next(pauses_s), WILL_PAUSE_MAX_S))
                with suppress(StoreError):
                    waiting = await self.account.wills.repeat(lease.state.waiting_wills)
                    if not scope.cancel_called:
                        lease.state = replace(lease.state, waiting_wills=waiting)
                        self._announce_wills(lease)

    async def _close_unclaimed(self) -> None:
        await trio.sleep(UNCLAIMED_S)
        self._context.engine.close(self._cid, CloseReason.MQTT_STORAGE_FAILURE)

    async def _end(self, ended: SessionEnded) -> None:
        self._subscriptions = None
        if self._will_retries is not None:
            self._will_retries.cancel()
        if ended.failure:
            self.account.distrust_streams()
        try:
            if (lease := self._lease) is not None:
                self._context.by_session.pop(session_token(lease.state.id), None)
                expiry_s = lease.state.expiry_s if ended.expiry_s is None else ended.expiry_s
                will = lease.state.will if ended.publishes_will else b""
                lease.state = replace(lease.state, closed_ms=wall_ms(), expiry_s=expiry_s, will=will)
                await self._release(lease)
        finally:
            self.account.locks.release(self._key, self)
            self._context.on_released(self._cid)

    async def _release(self, lease: Lease) -> None:
        """Keep trying, because any other router would take the end of this connection for a crash."""
        prefix, is_logged = self.account.store.prefix, False
        while prefix == self.account.store.prefix:
            try:
                self.account.sweeper.schedule(self._key, await self.account.ownership.release(lease))
                self._log_waiting_wills(lease)
            except ConflictError:
                pass
            except StoreError as error:
                if not is_logged:
                    self._context.log.warn(
                        f"{self._label} - Cannot store the end of the connection yet: {error}", About(self.account.name)
                    )
                if not self._is_evicted:
                    is_logged = True
                    await trio.sleep(RELEASE_PAUSE_S)
                    continue
            return

    def _log_waiting_wills(self, lease: Lease) -> None:
        if count := len(lease.state.waiting_wills):
            text = f"Wills that wait for a stream which is full or offline: {count}"
            self._context.log.warn(f"{self._label} - {text}", About(self.account.name))
