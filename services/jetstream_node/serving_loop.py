"""Runs the role: connects to the router, opens the streams, answers requests, obeys the supervisor."""

from __future__ import annotations

import math
import os
import random
import time
from contextlib import suppress
from typing import Final, Protocol, assert_never

import trio

from services.jetstream_node.accounts import Account, Consumer, Stream
from services.jetstream_node.advisories import Advisory
from services.jetstream_node.answers_loop import ANSWER_TAG
from services.jetstream_node.api_loop import REQUEST_TAG
from services.jetstream_node.assembly import ASK_TAG, HELLO_TAG, Assembly
from services.jetstream_node.backup.backup_loop import BACKUP_TAG
from services.jetstream_node.foundation import Foundation, name_accounts
from services.jetstream_node.nodes.meta_identity import UNKNOWN
from services.jetstream_node.refusals import Refusal
from services.jetstream_node.router_link_loop import RouterLink
from services.shared.config.options.jetstream import JetStreamOptions
from services.shared.config.options.node import Options
from services.shared.engine.events import (
    ConnectionClosed,
    Delivery,
    Event,
    InterestChanged,
    PeerInfoReceived,
    SlowConsumer,
)
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.operations import LeaveMeta
from services.shared.engine.streams import META
from services.shared.member.account_relay import AccountRelay
from services.shared.member.accounts import account_limits, system_account
from services.shared.member.cluster_face import shown_cluster
from services.shared.runtime.control import (
    AccountSought,
    AskReload,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    Ready,
    Reload,
    ReloadOutcome,
    SeekAccount,
    Stop,
    StreamsReady,
    TookOver,
)
from services.shared.runtime.control_loop import Order, run_control
from services.shared.runtime.durable_file import DamagedFileError
from services.shared.runtime.role_plan import Identity, RolePlan
from services.shared.telemetry.log import Logger
from services.shared.wire.times import rfc3339

EVENTS_MAX: Final = 512
RECOVER_S: Final = 2.0
"""How long a node of a cluster waits for the others before it lets clients in."""
HAND_OVER_S: Final = 1.0
"""How long a node that ends waits for others to lead what it leads."""
SETTLE_S: Final = 0.2
"""And then until its requests are answered, or left to them."""
JOIN_S: Final = 5.0
"""How long the role waits for routes to the other nodes before it reports that it is ready."""
POLL_S: Final = 0.02
_ID_DIGITS: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_ID_CHARS: Final = 22


class Receiver(Protocol):
    """Whom messages are for."""

    def take(self, event: Delivery) -> None:
        """One has come: a `deliver` event."""


class Serving:
    """The running role."""

    def __init__(self, plan: RolePlan, channel: ControlChannel | None, foundation: Foundation) -> None:
        options, cluster = plan.options, shown_cluster(plan.options)
        assert options.jetstream is not None, "the role is only started with JetStream"
        self.plan = plan
        self.channel = channel
        self.log: Logger = foundation.log
        self.engine: Forwarding = foundation.engine
        self.thread = foundation.thread
        self.settings: JetStreamOptions = options.jetstream
        self.alone = cluster is None
        self.router = RouterLink(plan, self.engine, self.log)
        self.numbers = foundation.numbers
        system = system_account(options)
        self.accounts = {
            self.numbers.number(name): Account(name, self.numbers.number(name), is_system=name == system, limits=limits)
            for name, limits in account_limits(options).items()
        }
        self.parts = Assembly(
            foundation, options, self.settings, identity=plan.identity, accounts=self.accounts,
            cluster=cluster.name if cluster is not None else "", publish=self._publish, tell=self._tell,
            expected=lambda: self.router.info.expected_nodes, turns=trio.Lock(), alone=self.alone,
            now=lambda: rfc3339(time.time_ns()),
        )  # fmt: skip
        self.parts.notes.retire = lambda *about: self.nursery.start_soon(self._retire, *about)
        self.parts.health.reaches_meta_leader = self._has_meta_leader
        self.parts.nodes.rejoin = self._rejoin
        self.parts.halt = self._halt
        self._file = foundation.file
        self._exit_code = 0
        self._resolver: AccountRelay | None = None
        if plan.is_separate and options.operators.finds_accounts and channel is not None and system is not None:
            self._resolver = AccountRelay(plan, channel, self.engine, account=self.numbers.number(system))
        self._takes_requests = False
        dials_hubs = options.leafnodes is not None and bool(options.leafnodes.remotes)
        self._extends_hub = dials_hubs and options.js_domain.extension_hint == "will_extend"
        self._defers_to_hub: bool | None = None

    async def serve(self) -> int:
        """Runs the loops until the supervisor says stop or is gone; returns the exit code."""
        parts = self.parts
        try:
            # Who has lost its log follows all entries again.
            has_others = not self.alone
            parts.streams.load(
                anew=has_others and not self.thread.knows_meta, has_others=has_others, warn=self.log.error
            )
        except (OSError, ValueError, DamagedFileError) as error:
            self._fail(f"Can't start JetStream: {error}")
            return 1
        async with trio.open_nursery() as nursery:
            self.nursery = nursery
            nursery.start_soon(parts.keeping.run, parts, name="streams")
            nursery.start_soon(self._run_events, name="events")
            for loop in (parts.api, parts.copying, parts.backups, parts.colleagues, parts.system):
                await nursery.start(loop.run)
            parts.listen_to_nodes()
            nursery.start_soon(parts.nodes.run, name="nodes")
            nursery.start_soon(parts.health.run, name="health")
            nursery.start_soon(self.router.run, self._connected, name="router")
            nursery.start_soon(self._open)
            if self.channel is not None:
                await run_control(self.channel, self._obey, options=self.plan.options)
                nursery.cancel_scope.cancel()
        self.thread.stop()
        self.engine.stop()
        return self._exit_code

    async def _open(self) -> None:
        """Opens the streams of this node, then lets clients in. In a cluster it does not wait long for other nodes."""
        served = trio.Event()
        self.nursery.start_soon(self._host, served)
        await self.router.greeted.wait()
        if self.alone:
            await served.wait()
        # In a cluster the other nodes leave requests to this one as soon as it is back.
        self._takes_requests = True
        self._follow_api()
        with trio.move_on_after(RECOVER_S):
            await served.wait()
        self.parts.copying.open()
        with trio.move_on_after(JOIN_S):
            while not self._reaches_all_nodes():
                await trio.sleep(POLL_S)
        await self.parts.system.tell()
        await self.parts.interest.flush(next(iter(self.accounts)))
        if self.channel is not None:
            self.channel.send(Ready())

    async def _host(self, served: trio.Event) -> None:
        """Has this node do its part for streams, as soon as it knows all that was decided while it was away."""
        parts = self.parts
        while True:
            with suppress(Refusal):
                await parts.catch_up()
                break
        if self.alone:
            await self._forget_memory()
        self._allow()
        self._follow_api()
        await self.nursery.start(parts.hosting.run, self.thread.groups)
        await parts.hosting.begun(within_s=math.inf)
        served.set()

    async def _forget_memory(self) -> None:
        """Without others a stream in memory ends with the process that had it."""
        for row in list(self.parts.streams.machine.rows.values()):
            if row.config["storage"] == "memory":
                await self.parts.streams.commit({"delete": {"account": row.account, "name": row.config["name"]}})

    def _reaches_all_nodes(self) -> bool:
        """Heartbeats use the system account's route, but a client's request needs the route of its own account."""
        return all(hello.server_id in self.router.info.connected for hello in self.parts.nodes.present()[1:])

    def _has_meta_leader(self) -> bool:
        """Whether requests of this node's clients reach a meta leader."""
        leader = self.parts.leaders.of(META)
        hello = self.parts.nodes.roster.others().get(leader)
        is_reached = hello is not None and hello.server_id in self.router.info.connected
        return is_reached or leader == self.parts.leaders.me

    def _connected(self, identity: Identity) -> None:
        self.parts.system.answer_as(identity)
        self.parts.nodes.announce(identity.server_id)
        if self._resolver is not None:
            self._resolver.synchronize()

    def _router_said(self, text: bytes) -> None:
        before = self.router.info
        self.router.received(text)
        info = self.router.info
        self.parts.health.is_lame_duck = info.lame_duck
        self.parts.nodes.announce()
        self.parts.nodes.may_bootstrap &= not info.joins_nats_server
        if (info.extends_hub or info.joins_nats_server) and not self._extends_hub:
            self._extends_hub = True
            self._follow_api()
        # Under one supervisor both come as orders.
        if self.plan.is_separate and info.lame_duck and not before.lame_duck:
            self.nursery.start_soon(lambda: self.parts.hand_over(within_s=HAND_OVER_S))
        if self.plan.is_separate and info.reloaded_ns > before.reloaded_ns and self.channel is not None:
            self.channel.send(AskReload(ask_id=0))

    def _follow_api(self) -> None:
        """Subscribes to the API of every account, unless the hub or nats-server answers. Local streams are never hidden."""
        if not self._takes_requests:
            return
        defers = self._extends_hub and not self.parts.streams.machine.rows
        self.parts.api.listen(self.thread, () if defers else self.accounts)
        if not self._extends_hub or defers == self._defers_to_hub:
            return
        self._defers_to_hub = self.parts.health.defers_to_hub = defers
        self.router.defer_to_hub(defers)
        if self.router.info.joins_nats_server and defers:
            self.log.info("JetStream in this cluster is run by nats-server; this node stores no streams")
        elif self.router.info.joins_nats_server:
            self.log.error(
                "This node has streams, and a nats-server in its cluster runs JetStream too. Clients see different streams "
                "on each: separate the two, or give them different domains"
            )
        elif defers:
            self.log.info(f"Extending JetStream domain {self.settings.domain!r}: the hub answers API requests")
        else:
            self.log.error(
                f"JetStream not extended: this leafnode shares domain {self.settings.domain!r} with its hub but has streams "
                "of its own. Give it another domain, or move the streams to the hub and restart"
            )

    async def _rejoin(self, reason: str) -> None:
        """Drops the meta replica and ends the process. The next one joins like a new node, and keeps the streams' files."""
        (self.log.error if self._file.has_data else self.log.warn)(
            f"Restarting JetStream to rejoin the meta group: {reason}"
        )
        self.parts.streams.abandon(reason)
        self.thread.operate(LeaveMeta())
        self.thread.stop()
        if not self._file.has_data:
            self._file.meta_id = UNKNOWN
            self._file.keep(self._file.promise)
        self._exit_code = os.EX_TEMPFAIL
        self.nursery.cancel_scope.cancel()
        await trio.sleep_forever()

    def _halt(self, text: str) -> None:
        self._fail(text)
        self._exit_code = 1
        self.nursery.cancel_scope.cancel()

    def _fail(self, text: str) -> None:
        """Ends a role that cannot serve; trying again would not help."""
        if self.channel is not None:
            self.channel.send(Failed(text=text))
        else:
            self.log.fatal(text)

    async def _obey(self, order: Order) -> None:
        match order:
            case Stop():
                await self.parts.hand_over(within_s=HAND_OVER_S)
                await self.parts.api.settled(within_s=SETTLE_S)
                self.parts.nodes.leave()
                self.parts.streams.store()
                self.nursery.cancel_scope.cancel()
            case LameDuck():
                await self.parts.hand_over(within_s=HAND_OVER_S)
                if self.channel is not None:
                    self.channel.send(Finished())
            case Reload():
                self._reload(order.options)
                if self.channel is not None:
                    self.channel.send(TookOver(loaded_at_ns=order.loaded_at_ns))
            case ReloadOutcome():
                if self._resolver is not None:
                    self._resolver.settled(order)
            case StreamsReady() | SeekAccount() | AccountSought():
                return
            case _:
                assert_never(order)

    def _reload(self, options: Options) -> None:
        """Takes over what may change while streams are there: accounts and limits."""
        settings, system = options.jetstream, system_account(options)
        if settings is None:
            return  # a reload that takes them away is refused
        self.log.debugs, self.log.traces = options.log.debug, options.log.trace
        self.parts.follow(settings)
        if self._resolver is not None:
            self._resolver.options = options
        name_accounts(self.engine, options, self.numbers)
        for name, limits in account_limits(options).items():
            number = self.numbers.number(name)
            if number in self.accounts:
                self.accounts[number].limits = limits
            else:
                self.accounts[number] = Account(name, number, is_system=name == system, limits=limits)
        self._allow()
        self.parts.books.enter(self.parts.streams.machine.rows.values())
        self.parts.hosting.look_again()
        self._follow_api()

    def _allow(self) -> None:
        for account in self.accounts.values():
            if (limits := account.limits) is not None:
                self.thread.allow(
                    account.number, memory_bytes=limits.max_memory_bytes, file_bytes=limits.max_file_bytes
                )  # fmt: skip

    async def _run_events(self) -> None:
        """Serves the engine's events for ever."""
        while True:
            await trio.lowlevel.wait_readable(self.engine.events_fd)
            while events := self.engine.events(at_most=EVENTS_MAX):
                for event in events:
                    self._take(event)
                await trio.lowlevel.checkpoint()

    def _take(self, event: Event) -> None:
        match event:
            case Delivery(tag=tag):
                if self._resolver is None or not self._resolver.take(event):
                    self._receiver(tag).take(event)
            case InterestChanged(watch, interested):
                self.parts.interest.report(watch, interested)
            case PeerInfoReceived(json=text):
                self._router_said(text)
            case ConnectionClosed(reason=reason, detail=detail):
                self.router.closed(detail or reason.text)
            case SlowConsumer(text=text):
                self.log.warn(f"JetStream: {text}")

    def _receiver(self, tag: int) -> Receiver:
        parts = self.parts
        if tag >= BACKUP_TAG:
            return parts.colleagues if tag >= ASK_TAG else parts.nodes if tag >= HELLO_TAG else parts.backups
        if tag >= ANSWER_TAG:
            return parts.answers
        return parts.api if tag >= REQUEST_TAG else parts.system

    def _publish(self, account: int, subject: bytes, reply: bytes, body: bytes) -> None:
        self.engine.publish([(account, subject, reply, 0, body)])

    def _tell(self, account: int, advisory: Advisory) -> None:
        system = self.parts.account if advisory.account else None
        for number in (account, system.number) if system is not None else (account,):
            body = advisory.body(
                advisory_id=_draw_id(), timestamp=rfc3339(time.time_ns()), domain=self.settings.domain,
                in_system=number != account,
            )  # fmt: skip
            self._publish(number, advisory.subject.encode(), b"", body)

    async def _retire(self, account: Account, stream: Stream, consumer: Consumer) -> None:
        """Nobody uses a consumer any more."""
        with suppress(Refusal):
            await self.parts.lifecycle.delete_consumer(account, stream, consumer)




def _draw_id() -> str:
    return "".join(random.choices(_ID_DIGITS, k=_ID_CHARS))
