"""Dispatches a router's MQTT events and internal messages to accounts and connections."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.jetstream.client import StoreError
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.router.mqtt.account import Account
from natsfleet.router.mqtt.client import RESPONSE_TAG
from natsfleet.router.mqtt.clock import share_wall_clock
from natsfleet.router.mqtt.connection import Connection, ConsumerDeleted, Context
from natsfleet.router.mqtt.consumers import SHARED_PREFIX, session_of
from natsfleet.router.mqtt.ownership import router_subject
from natsfleet.router.mqtt.records import WaitingWill
from natsfleet.router.mqtt.settings import compile_settings
from natsfleet.router.mqtt.streams import MESSAGES, STREAMS, has_streams
from natsfleet.shared.config.options.listeners import MqttOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.events import Delivery, MqttStep
from natsfleet.shared.engine.messages import Message
from natsfleet.shared.engine.mqtt import MqttSettings, SessionEnded, SessionRequested, WillProgress
from natsfleet.shared.engine.native import MqttEngine
from natsfleet.shared.net.replies import PendingRequests
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import About
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, decode_json

CLOCK_INTERVAL_S: Final = 10.0
DISCOVERY_INTERVAL_S: Final = 4.0
HUB_DISCOVERY_INTERVAL_S: Final = 12.0
"""How often a leafnode asks its hub for the MQTT streams of an account, until they exist."""
_POLL_S: Final = 0.01
_ADVISORIES: Final = "$JS.EVENT.ADVISORY."


class _Advisory(Struct):
    stream: str = ""
    consumer: str = ""
    domain: str = ""


class MqttService:
    """An account's streams are created for its first MQTT client. Tasks run in `nursery`.

    `list_hub_accounts` returns the accounts that keep their sessions at a hub which is connected.
    """

    def __init__(
        self, core: RouterCore, options: Options, nursery: trio.Nursery, *, list_hub_accounts: Callable[[], list[str]]
    ) -> None:
        self._core = core
        self._nursery = nursery
        self._router_id = secrets.token_hex(8)
        self._engine = MqttEngine(core.engine)
        self._accounts: dict[int, Account] = {}
        self._account_scopes: dict[int, trio.CancelScope] = {}
        self._connections: dict[int, Connection] = {}
        self._wills = PendingRequests[SessionEnded]()
        self._context = Context(
            engine=core.engine,
            mqtt=self._engine,
            nursery=nursery,
            log=core.log,
            by_session={},
            on_released=self._forget,
        )
        self._handlers: dict[str, Callable[[Account, Delivery], None]] = {
            router_subject(self._router_id): self._on_eviction,
            f"{_ADVISORIES}CONSUMER.DELETED.{MESSAGES}.*": self._on_consumer_deleted,
            **{f"{_ADVISORIES}STREAM.LEADER_ELECTED.{name}": self._on_leader_elected for name in STREAMS},
            **{f"{_ADVISORIES}STREAM.DELETED.{name}": self._on_stream_deleted for name in STREAMS},
        }
        self._by_tag = dict(enumerate(self._handlers.values(), RESPONSE_TAG + 1))
        self.reload(options)
        nursery.start_soon(self._set_clock, name="MQTT clock")
        nursery.start_soon(self._discover_accounts, name="MQTT accounts")
        nursery.start_soon(self._discover_accounts_at_hubs, list_hub_accounts, name="MQTT accounts at hubs")

    def reload(self, options: Options) -> None:
        """Apply new options. A session gets them when it next connects or subscribes."""
        self._options, mqtt = options, options.mqtt or MqttOptions()
        settings = compile_settings(options, account="")
        self._engine.configure(
            MqttSettings(
                router_id=self._router_id,
                ack_wait_ns=settings.ack_wait_ns,
                timeout_ns=settings.timeout_ns,
                max_ack_pending=settings.max_ack_pending,
                reject_qos2_publish=mqtt.reject_qos2_publish,
                downgrade_qos2_subscribe=mqtt.downgrade_qos2_subscribe,
            )
        )
        for account in self._accounts.values():
            account.client.settings = compile_settings(options, account=account.name)

    def on_event(self, step: MqttStep) -> None:
        cid, event = step.cid, step.event
        if isinstance(event, SessionEnded):
            self._wills.deliver(cid, event)  # a will is published as a session that has no connection
        elif isinstance(event, SessionRequested):
            account = self._accounts.get(event.account) or self._add_account(event.account)
            self._connections[cid] = Connection(self._context, account, cid=cid, client_id=event.request.client_id)
        if (connection := self._connections.get(cid)) is not None:  # None if its first event failed
            connection.handle(event)

    def on_message(self, message: Delivery) -> bool:
        """Return False if the message is for another component."""
        if message.tag < RESPONSE_TAG:
            return False
        account = self._accounts.get(message.account)
        if account is None:  # it was removed while the message was on its way
            return True
        if message.tag == RESPONSE_TAG:
            account.client.on_response(message)
        else:
            self._by_tag[message.tag](account, message)
        return True

    def close_connections(self) -> None:
        for cid in self._connections:
            self._core.engine.close(cid, CloseReason.SERVER_SHUTDOWN)

    async def wait_until_released(self, *, timeout_s: float) -> None:
        """Give the sessions of closed connections time to store their end and publish their wills."""
        with trio.move_on_after(timeout_s):
            while self._connections:
                await trio.sleep(_POLL_S)

    def _forget(self, cid: int) -> None:
        del self._connections[cid]

    def _add_account(self, number: int) -> Account:
        name = self._core.numbers.name(number)
        account = self._accounts[number] = Account(
            self._engine,
            number=number,
            name=name,
            router_id=self._router_id,
            settings=compile_settings(self._options, account=name),
            attempt_will=partial(self._attempt_will, number),
            log=self._core.log,
        )
        for tag, subject in zip(self._by_tag, self._handlers, strict=True):
            self._engine.subscribe(number, subject, tag=tag)
        scope = self._account_scopes[number] = trio.CancelScope()
        self._nursery.start_soon(self._run_account, account, scope, name="MQTT account")
        return account

    async def _run_account(self, account: Account, scope: trio.CancelScope) -> None:
        def is_needed() -> bool:
            return bool(account.store.prefix) and self._has_account(account.name)

        with scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(account.sweeper.follow, is_needed, name="MQTT sessions")
                nursery.start_soon(account.sweeper.run_timers, name="MQTT wills and expiry")
                nursery.start_soon(account.wills.run, name="waiting MQTT wills")
                nursery.start_soon(account.clock.follow, name="MQTT clock check")

    def _has_account(self, name: str) -> bool:
        return name in self._core.connect_handler.config.directory.accounts

    def _drop_removed_accounts(self) -> None:
        """End the tasks and the subscriptions of each removed account whose connections have been released."""
        removed = {number for number, account in self._accounts.items() if not self._has_account(account.name)}
        if not removed:
            return
        in_use = {connection.account.number for connection in self._connections.values()}
        for number in removed - in_use:
            self._accounts.pop(number).clock.close()
            self._account_scopes.pop(number).cancel()
            self._engine.close_store(number, [RESPONSE_TAG, *self._by_tag])

    async def _discover_accounts(self) -> None:
        """Follow the stored sessions of accounts that have no client here, because their wills and expiry fall due too."""
        while True:
            await trio.sleep(DISCOVERY_INTERVAL_S)
            self._drop_removed_accounts()
            for number in self._engine.list_accounts():
                # The next round tries again.
                with Boundary(self._core.log, "the stored MQTT sessions of an account"), suppress(StoreError):
                    await self._follow_account(number)

    async def _discover_accounts_at_hubs(self, list_hub_accounts: Callable[[], list[str]]) -> None:
        """Like `_discover_accounts`. A hub does not announce the names of its streams, so a leafnode has to ask."""
        while True:
            await trio.sleep(DISCOVERY_INTERVAL_S)
            names = list_hub_accounts()
            for name in names:
                with Boundary(self._core.log, "the stored MQTT sessions of an account"), suppress(StoreError):
                    await self._follow_account(self._core.numbers.number(name), must_ask=True)
            if names:
                await trio.sleep(HUB_DISCOVERY_INTERVAL_S - DISCOVERY_INTERVAL_S)

    async def _follow_account(self, number: int, *, must_ask: bool = False) -> None:
        """`must_ask` says that the account's streams may not exist. Only a client causes them to be created."""
        if not self._has_account(self._core.numbers.name(number)):
            return
        account = self._accounts.get(number) or self._add_account(number)
        if account.store.prefix:
            return
        if not must_ask or await has_streams(account.client):
            await account.open()

    async def _set_clock(self) -> None:
        while True:
            share_wall_clock(self._engine)
            await trio.sleep(CLOCK_INTERVAL_S)

    async def _attempt_will(self, account: int, will: WaitingWill, wait_ns: int) -> WaitingWill | None:
        numbers = self._core.numbers
        stored = [numbers.number(name) for name in will.accounts if self._has_account(name)]
        before = WillProgress(will.is_published, is_stored=False, accounts=stored, is_at_hub=will.is_at_hub)
        cid = self._core.engine.next_cid()
        with self._wills.expect(cid) as outcome:
            self._engine.publish_will(cid, account, will.id, will.packet, before, wait_ns)
            ended = await outcome.next()
        after = ended.will or before
        if after.is_published and after.is_stored:
            if ended.failure:
                self._core.log.error(f"Cannot publish an MQTT will: {ended.failure}", About(numbers.name(account)))
            return None
        names = tuple(numbers.name(number) for number in after.accounts)
        return replace(will, is_published=after.is_published, accounts=names, is_at_hub=after.is_at_hub)

    def _on_eviction(self, account: Account, request: Delivery) -> None:
        async def release() -> None:
            with Boundary(self._core.log, "an MQTT take-over"):
                await account.locks.evict(request.payload.decode(errors="replace"))
                self._engine.publish(Message(account.number, request.reply))

        # The response has no permission check, so it may only go to another router.
        if b"$MQTT.inbox." in request.reply:
            self._nursery.start_soon(release, name="MQTT take-over")

    def _on_leader_elected(self, account: Account, message: Delivery) -> None:
        if _decode_advisory(account, message) is not None:
            self._engine.resynchronize(account.number)

    def _on_stream_deleted(self, account: Account, message: Delivery) -> None:
        if (advisory := _decode_advisory(account, message)) is not None:
            account.distrust_streams()
            for connection in self._connections.values():
                if connection.account is account:
                    connection.fail(f"Stream {quote(advisory.stream)} was deleted")

    def _on_consumer_deleted(self, account: Account, message: Delivery) -> None:
        if (advisory := _decode_advisory(account, message)) is None:
            return
        name, by_session = advisory.consumer, self._context.by_session
        candidates = by_session.values() if name.startswith(SHARED_PREFIX) else [by_session.get(session_of(name))]
        for connection in candidates:
            if connection is not None and connection.account is account and connection.uses(name):
                connection.handle(ConsumerDeleted(name))


def _decode_advisory(account: Account, message: Delivery) -> _Advisory | None:
    """Return an advisory about the account's own streams. Those of other domains cross leafnodes too."""
    try:
        advisory = decode_json(message.payload, _Advisory)
    except InvalidJsonError:
        return None
    return advisory if advisory.domain == account.domain else None
