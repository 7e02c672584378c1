"""Run the resolver: serve claims requests, activate accounts and synchronize with other servers."""

from __future__ import annotations

import random
import time
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final, assert_never

import trio

from natsfleet.resolver.activation import AccountActivator
from natsfleet.resolver.claims_handler import ClaimsHandler, ClaimsResult
from natsfleet.resolver.link import RouterLink
from natsfleet.resolver.loader import AccountLoader
from natsfleet.resolver.lookups import FetchError, PeerLookups, UrlLookups
from natsfleet.resolver.profiles import select_profile
from natsfleet.resolver.store import ClaimsStore
from natsfleet.shared.config.jwt.active_accounts import accounts_named_by_links
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.config.options.operators import ResolverDirectory
from natsfleet.shared.files.jwt_store import decode_jwt
from natsfleet.shared.identity.nkeys import KeyKind, is_public
from natsfleet.shared.net.certificate_time import hear_https_time
from natsfleet.shared.process.control import (
    AccountLookupDone,
    CatchUp,
    ControlChannel,
    Failed,
    Finished,
    LameDuck,
    LookupAccount,
    PrepareStop,
    Ready,
    Reload,
    ReloadAck,
    ReloadOutcome,
    ReloadRejections,
    SendToHub,
    Stop,
    StreamsReady,
)
from natsfleet.shared.process.control_task import SupervisorCommand, run_control
from natsfleet.shared.process.role_plan import ACCOUNT_SERVER_LISTENER, RESOLVER_ROLE, RolePlan
from natsfleet.shared.process.stall_detector import StallDetector
from natsfleet.shared.process.usage_reports import report_usage
from natsfleet.shared.role_link.dialer import LinkDialer
from natsfleet.shared.system.server_info import ServerBlock, server_info
from natsfleet.shared.telemetry.boundary import DESCRIPTION, Boundary
from natsfleet.shared.telemetry.log import Logger
from natsfleet.shared.wire.client_protocol import Message
from natsfleet.shared.wire.internal_subjects import (
    CLUSTER_PREFIX,
    CLUSTER_TIME,
    INTERNAL_ERRORS,
    LONG_STEPS,
    ROLE_USAGE,
)
from natsfleet.shared.wire.quote import quote

if TYPE_CHECKING:
    from natsfleet.resolver.account_server.listener import AccountServer
    from natsfleet.resolver.relay import Relay

SECOND_NS: Final = 1_000_000_000
INTERVAL_MIN_S: Final = 1.0
EXPIRY_INTERVAL_MAX_S: Final = 60.0
"""Maximum interval between cache expiry sweeps."""
INITIAL_BACKOFF_S: Final = 0.5
"""Peers may be unreachable at startup, so PACK requests are retried with exponential backoff from this value."""
REQUIRED_INTERVAL_S: Final = 1.0
"""Interval between fetches of a missing account that the node itself needs."""
_PACK: Final = "$SYS.REQ.CLAIMS.PACK"
_PACK_OF_EACH_CLUSTER: Final = f"{CLUSTER_PREFIX}CLAIMS.PACK"
"""Each cluster has its own queue group here. That of `_PACK` keeps a request in a cluster that has another resolver."""


class Resolver:
    """The resolver's components and tasks."""

    def __init__(self, plan: RolePlan, channel: ControlChannel, log: Logger, store: ClaimsStore) -> None:
        self._options = plan.options
        self._channel = channel
        self._log = log
        self._store = store
        self._info = server_info(plan.options, plan.identity)
        self._seq = 0
        self._activator = AccountActivator(channel.send, plan.options)
        self._loader = AccountLoader(store, self._activator, handler=lambda: self._handler, find=self._find, log=log)
        self._handler: ClaimsHandler = self._make_handler(plan.options)
        self._inbox = f"_INBOX.{random.randbytes(11).hex()}"
        operators = plan.options.operators
        subjects = (*select_profile(operators).subjects, (self._inbox, ""), (f"{self._inbox}.*", ""))
        if operators.url:
            subjects += ((CLUSTER_TIME, ""),)
        self._pack_subjects = [_PACK]
        if store.is_full and plan.options.gateway is not None and plan.options.gateway.name:
            subjects += ((_PACK_OF_EACH_CLUSTER, f"cluster-{plan.options.gateway.name}"),)
            self._pack_subjects.append(_PACK_OF_EACH_CLUSTER)
        self._dialer = LinkDialer(plan, log)
        self._link = RouterLink(self._dialer, subjects, on_connect=self._on_link_connected)
        log.on_internal_error = lambda: self._link.publish(INTERNAL_ERRORS, RESOLVER_ROLE.encode())
        self._separate_pid = plan.node_pid if plan.is_separate else None
        self._relay = self._make_relay() if plan.is_separate else None
        self._peer_lookups = PeerLookups(self._inbox, self._link.publish)
        self._url_lookups = UrlLookups(operators.url, operators.url_tls) if operators.url else None
        self._account_server: AccountServer | None = None
        self._account_server_fd = plan.sockets.get(ACCOUNT_SERVER_LISTENER)
        self._pack_received = trio.Event()
        self._pack_deadline = 0.0
        self._link_connected = trio.Event()
        self._reloaded = trio.Event()

    def _on_link_connected(self) -> None:
        self._info = server_info(self._options, self._dialer.identity)
        self._link_connected.set()

    def _make_relay(self) -> Relay:
        from natsfleet.resolver.relay import Relay  # Lazy import: rarely used.

        relay = Relay(
            self._dialer,
            on_lookup=lambda account: self._nursery.start_soon(self._look_up, account),
            on_sync=self._on_sync,
        )
        self._activator.relay = relay.push
        return relay

    def _make_account_server(self) -> AccountServer | None:
        """Return the HTTP listener, if it is configured. Raise OSError or ValueError for invalid certificates."""
        options = self._options.fleet.account_server
        if options is None or self._account_server_fd is None:
            return None
        # Lazy import of the HTTP server.
        from natsfleet.resolver.account_server.accounts import AccountService
        from natsfleet.resolver.account_server.listener import AccountServer

        accounts = AccountService(self._store, self._loader, self._link, handler=lambda: self._handler)
        operator_jwt = next(iter(self._options.operators.jwts), "")
        return AccountServer(
            accounts,
            options,
            fd=self._account_server_fd,
            operator_jwt=operator_jwt,
            allowed_origins=self._options.fleet.console.allowed_origins,
            log=self._log,
        )

    def _make_handler(self, options: Options) -> ClaimsHandler:
        directory = options.operators.directory or ResolverDirectory(path="")
        self._interval_s = max(directory.interval_ns / SECOND_NS, INTERVAL_MIN_S)
        self._timeout_s = directory.timeout_ns / SECOND_NS
        return ClaimsHandler(
            self._store,
            options.operators,
            system_account=options.system_account,
            server=self._server,
            is_active=self._loader.is_in_use,
            active_token=self._activator.token_of,
        )

    def _server(self) -> ServerBlock:
        self._seq += 1
        return self._info.to_block(seq=self._seq, now_ns=time.time_ns())

    def _publish_usage(self, report: bytes) -> None:
        if self._link.is_connected:
            self._link.publish(ROLE_USAGE, report)

    async def serve(self) -> int:
        """Run until the supervisor sends a stop command or exits. Return the exit code."""
        try:
            self._account_server = self._make_account_server()
        except (OSError, ValueError) as error:
            self._channel.send(Failed(text=f"Can't start the account server: {error}"))
            return 1
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            detector = StallDetector(
                self._log,
                self._channel,
                count=lambda count: self._link.publish(LONG_STEPS, count.encode(RESOLVER_ROLE)),
            )
            nursery.start_soon(detector.run, self._options.fleet.long_step_ns, name="stall detector")
            nursery.start_soon(self._link.run, self._on_messages)
            if self._relay is not None:
                nursery.start_soon(self._relay.run)
            if self._separate_pid is not None:
                nursery.start_soon(report_usage, RESOLVER_ROLE, self._separate_pid, self._publish_usage, trio.sleep)
            if self._account_server is not None:
                nursery.start_soon(self._account_server.serve)
            directory = self._options.operators.directory
            if directory is not None:
                nursery.start_soon(self._expire if directory.is_cache else self._sync_with_peers)
            if self._url_lookups is not None:
                nursery.start_soon(self._refresh_from_url)
            nursery.start_soon(self._report_ready)
            await run_control(self._channel, self._handle_command, options=self._options)
            nursery.cancel_scope.cancel()
        return 0

    async def _report_ready(self) -> None:
        await self._link.is_up.wait()
        if self._url_lookups is not None:
            try:
                await self._url_lookups.find("", timeout_s=self._timeout_s)  # checks that the server responds
            except FetchError as error:
                self._channel.send(Failed(text=str(error)))
                return
            await self._loader.load(self._activator.missing)  # the URL is the only source of the system account
        is_bootstrapping = self._handler.system_account in self._activator.missing
        if is_bootstrapping:
            self._log.info("Using bootstrapping system account")
        self._channel.send(Ready())
        if self._options.operators.directory is not None:
            await self._loader.load(self._activator.missing)
        if self._options.operators.has_dynamic_resolver:
            await self._fetch_required(is_bootstrapping=is_bootstrapping)

    async def _fetch_required(self, *, is_bootstrapping: bool) -> None:
        """Keep fetching the system account and the accounts of leafnode remotes and dedicated routes while they are missing.

        No CONNECT triggers a lookup of these.
        """
        while True:
            await trio.sleep(REQUIRED_INTERVAL_S)
            system = self._handler.system_account
            required = {system, *accounts_named_by_links(self._options)}
            missing = [
                name for name in required if name in self._activator.missing and is_public(name, KeyKind.ACCOUNT)
            ]
            await self._loader.load(missing, is_quiet=True)
            if is_bootstrapping and system in self._activator.accounts:
                is_bootstrapping = False
                self._log.info("System account fetched and updated")

    async def _handle_command(self, command: SupervisorCommand) -> None:
        match command:
            case Stop():
                self._nursery.cancel_scope.cancel()
            case LameDuck():
                self._channel.send(Finished())
            case Reload():
                self._options = command.options
                self._activator.reload(command.options, command.changes)
                if not command.only_accounts:
                    self._reload_reporting(command.options)
                    self._handler = self._make_handler(command.options)
                    self._reload_store(command.options)
                    self._reload_account_server(command.options)
                    await self._reload_url_client(command.options)
                    self._reloaded.set()
                    if self._relay is not None:
                        self._relay.announce()
                self._channel.send(ReloadAck(loaded_at_ns=command.loaded_at_ns))
            case ReloadOutcome():
                self._activator.on_outcome(command)
            case LookupAccount():
                self._nursery.start_soon(self._look_up, command.account)
            case StreamsReady() | ReloadRejections() | SendToHub() | PrepareStop() | CatchUp() | AccountLookupDone():
                return
            case _:
                assert_never(command)

    def _reload_reporting(self, options: Options) -> None:
        self._log.debug_enabled = options.log.debug
        self._log.trace_enabled = options.log.trace
        self._info = server_info(options, self._dialer.identity)

    def _reload_account_server(self, options: Options) -> None:
        if self._account_server is None or options.fleet.account_server is None:
            return
        operator_jwt = next(iter(options.operators.jwts), "")
        try:
            self._account_server.reload(options.fleet.account_server, operator_jwt=operator_jwt)
        except (OSError, ValueError) as error:
            self._log.error(f"Failed to reload the account server's TLS settings, keeping the previous ones: {error}")

    async def _reload_url_client(self, options: Options) -> None:
        """Recreate the HTTP client to pick up changed certificates."""
        if self._url_lookups is None:
            return
        try:
            before, self._url_lookups = self._url_lookups, UrlLookups(options.operators.url, options.operators.url_tls)
        except (OSError, ValueError) as error:
            self._log.error(f"Failed to reload resolver_tls, keeping the previous settings: {error}")
            return
        await before.close()

    def _reload_store(self, options: Options) -> None:
        """Reread the directory and merge in the JWTs from the reloaded configuration."""
        self._store.configure(options.operators.directory)
        try:
            self._store.reload()
        except OSError as error:
            self._log.error(f"Failed to read the resolver directory: {error}")
            return
        for account in options.accounts:
            token = "" if account.claims is None else account.claims.jwt
            if token and options.operators.directory is None:
                self._store.put(account.name, token)
            elif token:
                self._handler.merge(f"{account.name}|{token}")

    # Account lookup.

    async def _find(self, account: str) -> str:
        if not is_public(account, KeyKind.ACCOUNT):  # it becomes part of a subject or a URL
            raise FetchError(f"not an account key: {quote(account)}")
        lookups = self._url_lookups or self._peer_lookups
        return await lookups.find(account, timeout_s=self._timeout_s)

    async def _refresh_from_url(self) -> None:
        """Look for changed JWTs at an interval and after a reload, because a web server announces no revocation."""
        while True:
            with trio.move_on_after(self._interval_s):
                await self._reloaded.wait()
            self._reloaded = trio.Event()
            with Boundary(self._log, "a refresh of the accounts"):
                await self._loader.refresh()

    async def _look_up(self, account: str) -> None:
        """Look up and activate an account that a connecting client is waiting for."""
        if is_public(account, KeyKind.ACCOUNT):
            await self._loader.load([account])
        if self._relay is not None:
            self._relay.lookup_done(account)
        else:
            self._channel.send(AccountLookupDone(account=account))

    def _on_sync(self, accounts: Sequence[str]) -> None:
        # With the memory resolver, the other role may have read a more recent configuration than this one.
        if self._options.operators.has_dynamic_resolver:
            self._nursery.start_soon(self._loader.synchronize, accounts)

    # Requests.

    async def _on_messages(self, messages: Sequence[Message]) -> None:
        """Handle a batch of requests, activating all changes together before responding."""
        with self._store.batch():
            handled = [(message.reply, result) for message in messages if (result := self._handle(message)) is not None]
        outcomes = self._handler.make_durable([result for _, result in handled])
        changes: dict[str, str] = {}
        for outcome in outcomes:
            changes |= outcome.changes
        error = DESCRIPTION
        with Boundary(self._log, "an account update"):
            error = await self._loader.apply(changes)
        for (reply, _), outcome in zip(handled, outcomes, strict=True):
            if reply:
                response = ClaimsResult(account=outcome.account, error=error) if error and outcome.changes else outcome
                self._link.publish(reply, self._handler.encode_response(response))

    def _handle(self, message: Message) -> ClaimsResult | None:
        with Boundary(self._log, "a resolver request"):
            return self._dispatch(message)
        return ClaimsResult(error=DESCRIPTION)

    def _dispatch(self, message: Message) -> ClaimsResult | None:
        """Return the result of a request that may modify the store. Respond to read-only requests immediately."""
        if self._peer_lookups.on_message(message):
            return None
        subject, body = message.subject, message.payload
        if subject == CLUSTER_TIME:
            hear_https_time(body)
            return None
        match subject.split("."):
            case [_, _, "CLAIMS", "UPDATE"]:
                return self._handler.update(decode_jwt(body))
            case [_, _, "CLAIMS", "DELETE"]:
                return self._handler.delete(decode_jwt(body))
            case [*_, account, "CLAIMS", "UPDATE"]:
                # nats-server reads headers as a part of the JWT here.
                return self._handler.update(decode_jwt(message.headers + body), expected_account=account)
            case [*_, account, "CLAIMS", "LOOKUP"]:
                self._respond(message, self._handler.lookup(account))
            case [_, _, "CLAIMS", "LIST"]:
                self._respond(message, self._handler.list_accounts(now_s=int(time.time())))
            case [*_, "CLAIMS", "PACK"]:
                for piece in self._handler.pack(body, now_s=int(time.time())):
                    self._respond(message, piece)
            case _:
                return self._on_pack_response(message)
        return None

    def _respond(self, message: Message, body: bytes | None) -> None:
        if message.reply and body is not None:
            self._link.publish(message.reply, body)

    async def _expire(self) -> None:
        """Periodically evict cache entries that have exceeded their TTL."""
        while True:
            directory = self._options.operators.directory
            ttl_s = 0.0 if directory is None else directory.ttl_ns / SECOND_NS
            await trio.sleep(min(ttl_s / 2, EXPIRY_INTERVAL_MAX_S) if ttl_s else EXPIRY_INTERVAL_MAX_S)
            try:
                self._store.expire()
            except OSError as error:
                self._log.error(f"Failed to remove expired JWTs from the cache: {error}")

    # Peer synchronization.

    async def _sync_with_peers(self) -> None:
        """Fetch missing or newer JWTs at the configured interval, and after the link to the router was down."""
        await self._link.is_up.wait()
        pause_s = INITIAL_BACKOFF_S
        while True:
            self._pack_received, self._link_connected = trio.Event(), trio.Event()
            self._pack_deadline = trio.current_time() + self._timeout_s
            for subject in self._pack_subjects:
                self._link.publish(subject, self._store.digest(), reply=self._inbox)
            with trio.move_on_after(self._timeout_s) as timeout:
                await self._pack_received.wait()
            no_peers = timeout.cancelled_caught
            pause_s = min(pause_s * 2, self._interval_s) if no_peers else self._interval_s
            with trio.move_on_after(pause_s):
                await self._link_connected.wait()
                pause_s = INITIAL_BACKOFF_S

    def _on_pack_response(self, message: Message) -> ClaimsResult | None:
        """Handle one line of a PACK response, or its terminator."""
        if message.headers or trio.current_time() > self._pack_deadline:
            return None
        self._pack_received.set()
        self._pack_deadline = trio.current_time() + self._timeout_s
        return ClaimsResult(changes=self._handler.merge(decode_jwt(message.payload))) if message.payload else None
