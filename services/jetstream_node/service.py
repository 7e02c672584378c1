"""Main loop of the JetStream role: startup, engine events, supervisor commands and shutdown."""

from __future__ import annotations

import math
import os
import random
import time
from contextlib import suppress
from typing import Final, Protocol, assert_never

import trio

from services.jetstream_node.api.server import REQUEST_TAG
from services.jetstream_node.backup.transfer import BACKUP_TAG
from services.jetstream_node.components import ANNOUNCEMENT_TAG, RPC_TAG, Components
from services.jetstream_node.meta.meta_identity import UNKNOWN
from services.jetstream_node.resources import NodeResources, register_accounts
from services.jetstream_node.schema.errors import ApiError
from services.jetstream_node.streams.advisories import Advisory
from services.jetstream_node.streams.registry import Account, Consumer, Stream
from services.jetstream_node.transport.requester import RESPONSE_TAG
from services.jetstream_node.transport.router_link import RouterLink
from services.shared.accounts.jwt_relay import AccountRelay
from services.shared.accounts.registry import jetstream_limits_by_account, system_account
from services.shared.cluster.advertised import configured_cluster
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
from services.shared.engine.forwarding import ForwardingEngine
from services.shared.engine.operations import LeaveMeta
from services.shared.engine.streams import META
from services.shared.files.atomic_write import CorruptFileError
from services.shared.process.control import (
    AccountLookupDone,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    LookupAccount,
    Ready,
    Reload,
    ReloadAck,
    ReloadOutcome,
    RequestReload,
    Stop,
    StreamsReady,
)
from services.shared.process.control_task import SupervisorCommand, run_control
from services.shared.process.role_plan import Identity, RolePlan
from services.shared.telemetry.log import Logger
from services.shared.wire.times import rfc3339

EVENTS_MAX: Final = 512
RECOVERY_TIMEOUT_S: Final = 2.0
"""Time that a clustered node waits for its streams to recover before it continues startup."""
TRANSFER_TIMEOUT_S: Final = 1.0
"""Time allowed for leadership transfers on shutdown."""
DRAIN_TIMEOUT_S: Final = 0.2
"""Time allowed after those transfers for in-flight requests to finish or be handed off."""
JOIN_TIMEOUT_S: Final = 5.0
"""How long the role waits for routes to the other nodes before it reports that it is ready."""
POLL_S: Final = 0.02
_ID_ALPHABET: Final = "0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_ID_CHARS: Final = 22


class MessageHandler(Protocol):
    """A component that receives messages from the engine."""

    def on_message(self, event: Delivery) -> None:
        """Handle a `deliver` event."""


class JetStreamService:
    """The running JetStream role."""

    def __init__(self, plan: RolePlan, channel: ControlChannel | None, resources: NodeResources) -> None:
        options, cluster = plan.options, configured_cluster(plan.options)
        assert options.jetstream is not None, "this role requires JetStream to be enabled"
        self.plan = plan
        self.channel = channel
        self.log: Logger = resources.log
        self.engine: ForwardingEngine = resources.engine
        self.worker = resources.worker
        self.settings: JetStreamOptions = options.jetstream
        self.standalone = cluster is None
        self.router = RouterLink(plan, self.engine, self.log)
        self.numbers = resources.numbers
        system = system_account(options)
        self.accounts = {
            self.numbers.number(name): Account(name, self.numbers.number(name), is_system=name == system, limits=limits)
            for name, limits in jetstream_limits_by_account(options).items()
        }
        self.components = Components(
            resources,
            options,
            self.settings,
            identity=plan.identity,
            accounts=self.accounts,
            cluster=cluster.name if cluster is not None else "",
            publish=self._publish,
            advise=self._advise,
            expected_nodes=lambda: self.router.info.expected_nodes,
            meta_lock=trio.Lock(),
            standalone=self.standalone,
            now=lambda: rfc3339(time.time_ns()),
        )
        self.components.events.on_inactive = lambda *args: self.nursery.start_soon(
            self._delete_inactive_consumer, *args
        )
        self.components.health.reaches_meta_leader = self._has_meta_leader
        self.components.nodes.rejoin = self._rejoin
        self.components.halt = self._halt
        self._file = resources.node_file
        self._exit_code = 0
        self._resolver: AccountRelay | None = None
        if plan.is_separate and options.operators.has_dynamic_resolver and channel is not None and system is not None:
            self._resolver = AccountRelay(plan, channel, self.engine, account=self.numbers.number(system))
        self._accepts_requests = False
        dials_hubs = options.leafnodes is not None and bool(options.leafnodes.remotes)
        self._extends_hub = dials_hubs and options.js_domain.extension_hint == "will_extend"
        self._defers_to_hub: bool | None = None

    async def serve(self) -> int:
        """Run until the supervisor stops the role or exits. Return the exit code."""
        components = self.components
        try:
            # A node that lost its WAL discards its checkpoint and recovers the meta state from peers.
            clustered = not self.standalone
            components.meta.load(
                discard=clustered and not self.worker.has_meta_group, clustered=clustered, warn=self.log.error
            )
        except (OSError, ValueError, CorruptFileError) as error:
            self._fail(f"Can't start JetStream: {error}")
            return 1
        async with trio.open_nursery() as nursery:
            self.nursery = nursery
            nursery.start_soon(components.store.run, components, name="streams")
            nursery.start_soon(self._run_events, name="events")
            for loop in (
                components.api,
                components.source_links,
                components.backups,
                components.rpc,
                components.system,
            ):
                await nursery.start(loop.run)
            components.subscribe_to_peers()
            nursery.start_soon(components.nodes.run, name="nodes")
            nursery.start_soon(components.health.run, name="health")
            nursery.start_soon(self.router.run, self._on_connected, name="router")
            nursery.start_soon(self._start_up)
            if self.channel is not None:
                await run_control(self.channel, self._handle_command, options=self.plan.options)
                nursery.cancel_scope.cancel()
        self.worker.stop()
        self.engine.stop()
        return self._exit_code

    async def _start_up(self) -> None:
        """Open this node's streams, then report readiness. In a cluster, the wait for peers is bounded."""
        served = trio.Event()
        self.nursery.start_soon(self._start_replicas, served)
        await self.router.info_received.wait()
        if self.standalone:
            await served.wait()
        # In a cluster, peers defer requests to this node as soon as it is back online.
        self._accepts_requests = True
        self._update_api_subscriptions()
        with trio.move_on_after(RECOVERY_TIMEOUT_S):
            await served.wait()
        self.components.source_links.enable()
        with trio.move_on_after(JOIN_TIMEOUT_S):
            while not self._reaches_all_nodes():
                await trio.sleep(POLL_S)
        await self.components.system.publish_stats()
        await self.components.interest.flush(next(iter(self.accounts)))
        if self.channel is not None:
            self.channel.send(Ready())

    async def _start_replicas(self, served: trio.Event) -> None:
        """Catch up with the meta log, then start the reconciler."""
        components = self.components
        while True:
            with suppress(ApiError):
                await components.catch_up()
                break
        if self.standalone:
            await self._delete_memory_streams()
        self._apply_account_limits()
        self._update_api_subscriptions()
        await self.nursery.start(components.reconciler.run, self.worker.groups)
        await components.reconciler.wait_unreplicated_streams(timeout_s=math.inf)
        served.set()

    async def _delete_memory_streams(self) -> None:
        """Delete memory streams, which do not survive a restart of a standalone node."""
        for assignment in list(self.components.meta.machine.assignments.values()):
            if assignment.config["storage"] == "memory":
                await self.components.meta.commit(
                    {"delete": {"account": assignment.account, "name": assignment.config["name"]}}
                )

    def _reaches_all_nodes(self) -> bool:
        """Check that all routes are up.

        Announcements use the system account's route, but clients need their own account's.
        """
        return all(
            announcement.server_id in self.router.info.connected
            for announcement in self.components.nodes.online_nodes()[1:]
        )

    def _has_meta_leader(self) -> bool:
        """Return whether requests from this node's clients can reach a meta leader."""
        leader = self.components.leaders.leader_of(META)
        announcement = self.components.nodes.roster.peers().get(leader)
        is_reached = announcement is not None and announcement.server_id in self.router.info.connected
        return is_reached or leader == self.components.leaders.local_id

    def _on_connected(self, identity: Identity) -> None:
        self.components.system.set_identity(identity)
        self.components.nodes.announce(identity.server_id)
        if self._resolver is not None:
            self._resolver.synchronize()

    def _on_router_info(self, text: bytes) -> None:
        before = self.router.info
        self.router.on_info(text)
        info = self.router.info
        self.components.health.is_lame_duck = info.lame_duck
        self.components.nodes.announce()
        self.components.nodes.may_bootstrap &= not info.joins_nats_server
        if (info.extends_hub or info.joins_nats_server) and not self._extends_hub:
            self._extends_hub = True
            self._update_api_subscriptions()
        # Under a shared supervisor, lame duck mode and reloads arrive as control commands instead.
        if self.plan.is_separate and info.lame_duck and not before.lame_duck:
            self.nursery.start_soon(lambda: self.components.transfer_all_leadership(timeout_s=TRANSFER_TIMEOUT_S))
        if self.plan.is_separate and info.reloaded_ns > before.reloaded_ns and self.channel is not None:
            self.channel.send(RequestReload(request_id=0))

    def _update_api_subscriptions(self) -> None:
        """Subscribe to the API in every account, unless a hub or nats-server serves it and there are no local streams."""
        if not self._accepts_requests:
            return
        defers = self._extends_hub and not self.components.meta.machine.assignments
        self.components.api.listen(self.worker, () if defers else self.accounts)
        if not self._extends_hub or defers == self._defers_to_hub:
            return
        self._defers_to_hub = self.components.health.defers_to_hub = defers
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
        """Drop the meta replica and exit. The restarted process joins as a new node and keeps its stream files."""
        (self.log.error if self._file.has_data else self.log.warn)(
            f"Restarting JetStream to rejoin the meta group: {reason}"
        )
        self.components.meta.abandon(reason)
        self.worker.operate(LeaveMeta())
        self.worker.stop()
        if not self._file.has_data:
            self._file.meta_id = UNKNOWN
            self._file.save(self._file.vote)
        self._exit_code = os.EX_TEMPFAIL
        self.nursery.cancel_scope.cancel()
        await trio.sleep_forever()

    def _halt(self, text: str) -> None:
        self._fail(text)
        self._exit_code = 1
        self.nursery.cancel_scope.cancel()

    def _fail(self, text: str) -> None:
        """Report a fatal error that a restart would not fix."""
        if self.channel is not None:
            self.channel.send(Failed(text=text))
        else:
            self.log.fatal(text)

    async def _handle_command(self, command: SupervisorCommand) -> None:
        match command:
            case Stop():
                await self.components.transfer_all_leadership(timeout_s=TRANSFER_TIMEOUT_S)
                await self.components.api.wait_idle(timeout_s=DRAIN_TIMEOUT_S)
                self.components.nodes.announce_shutdown()
                self.components.meta.checkpoint()
                self.nursery.cancel_scope.cancel()
            case LameDuck():
                await self.components.transfer_all_leadership(timeout_s=TRANSFER_TIMEOUT_S)
                if self.channel is not None:
                    self.channel.send(Finished())
            case Reload():
                self._reload(command.options)
                if self.channel is not None:
                    self.channel.send(ReloadAck(loaded_at_ns=command.loaded_at_ns))
            case ReloadOutcome():
                if self._resolver is not None:
                    self._resolver.on_reload_result(command)
            case StreamsReady() | LookupAccount() | AccountLookupDone():
                return
            case _:
                assert_never(command)

    def _reload(self, options: Options) -> None:
        """Apply reloaded log levels, accounts and limits."""
        settings, system = options.jetstream, system_account(options)
        if settings is None:
            return  # a reload cannot disable JetStream
        self.log.debug_enabled, self.log.trace_enabled = options.log.debug, options.log.trace
        self.components.apply_settings(settings)
        if self._resolver is not None:
            self._resolver.options = options
        register_accounts(self.engine, options, self.numbers)
        for name, limits in jetstream_limits_by_account(options).items():
            account_id = self.numbers.number(name)
            if account_id in self.accounts:
                self.accounts[account_id].limits = limits
            else:
                self.accounts[account_id] = Account(name, account_id, is_system=name == system, limits=limits)
        self._apply_account_limits()
        self.components.registry.add_missing(self.components.meta.machine.assignments.values())
        self.components.reconciler.retry_all()
        self._update_api_subscriptions()

    def _apply_account_limits(self) -> None:
        for account in self.accounts.values():
            if (limits := account.limits) is not None:
                self.worker.set_limits(
                    account.number, memory_bytes=limits.max_memory_bytes, file_bytes=limits.max_file_bytes
                )

    async def _run_events(self) -> None:
        """Dispatch engine events until cancelled."""
        while True:
            await trio.lowlevel.wait_readable(self.engine.events_fd)
            while events := self.engine.events(at_most=EVENTS_MAX):
                for event in events:
                    self._handle_event(event)
                await trio.lowlevel.checkpoint()

    def _handle_event(self, event: Event) -> None:
        match event:
            case Delivery(tag=tag):
                if self._resolver is None or not self._resolver.handle_event(event):
                    self._handler_for(tag).on_message(event)
            case InterestChanged(watch, interested):
                self.components.interest.on_interest(watch, interested)
            case PeerInfoReceived(json=text):
                self._on_router_info(text)
            case ConnectionClosed(reason=reason, detail=detail):
                self.router.on_closed(detail or reason.text)
            case SlowConsumer(text=text):
                self.log.warn(f"JetStream: {text}")

    def _handler_for(self, tag: int) -> MessageHandler:
        components = self.components
        if tag >= BACKUP_TAG:
            return (
                components.rpc
                if tag >= RPC_TAG
                else components.nodes
                if tag >= ANNOUNCEMENT_TAG
                else components.backups
            )
        if tag >= RESPONSE_TAG:
            return components.requester
        return components.api if tag >= REQUEST_TAG else components.system

    def _publish(self, account: int, subject: bytes, reply: bytes, body: bytes) -> None:
        self.engine.publish([(account, subject, reply, 0, body)])

    def _advise(self, account: int, advisory: Advisory) -> None:
        system = self.components.account if advisory.account else None
        for account_id in (account, system.number) if system is not None else (account,):
            body = advisory.encode(
                advisory_id=_generate_id(),
                timestamp=rfc3339(time.time_ns()),
                domain=self.settings.domain,
                in_system=account_id != account,
            )
            self._publish(account_id, advisory.subject.encode(), b"", body)

    async def _delete_inactive_consumer(self, account: Account, stream: Stream, consumer: Consumer) -> None:
        with suppress(ApiError):
            await self.components.lifecycle.delete_consumer(account, stream, consumer)


def _generate_id() -> str:
    return "".join(random.choices(_ID_ALPHABET, k=_ID_CHARS))
