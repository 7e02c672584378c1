"""Accept leafnode connections and maintain the connections to configured remotes."""

from __future__ import annotations

import contextlib
import socket
import time
from collections.abc import Callable
from functools import partial
from typing import Final

import trio
from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.leafnodes.acceptor import LeafAcceptor, LeafListenerConfig
from natsfleet.router.leafnodes.client_details import describe_leafnode, describe_pending_leafnode
from natsfleet.router.leafnodes.connect_handler import LeafConnectHandler
from natsfleet.router.leafnodes.connector import RemoteConnector, RemoteOutages
from natsfleet.router.leafnodes.credentials import Secret, build_credentials
from natsfleet.router.leafnodes.negotiation import choose_extensions
from natsfleet.router.leafnodes.outbound_handshake import LeafEstablished, LeafFailed
from natsfleet.router.leafnodes.policy import LeafPolicy
from natsfleet.router.leafnodes.protocol import (
    HubInfo,
    LocalServerInfo,
    encode_connect,
    encode_info_update,
    encode_lame_duck_info,
    parse_hub_info,
)
from natsfleet.router.leafnodes.registry import LeafPeer, describe_tls
from natsfleet.router.listeners.accept import WaitingConnections, accept_loop
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.cluster.links.dial import ErrorReporting, Link
from natsfleet.shared.cluster.routes.protocol import MalformedLineError
from natsfleet.shared.config.account_hashes import AccountHashError, AccountNames, expand_deny_rules
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.urls import LeafUrl, parse_leaf_url
from natsfleet.shared.engine.native import ForwardingEngine
from natsfleet.shared.net.tls import ChecksFor, no_checks
from natsfleet.shared.system.events import EventClient
from natsfleet.shared.telemetry.boundary import Boundary
from natsfleet.shared.telemetry.log import About, Logger
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.edge import SITE_USER
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.site_settings import CONTROL_PREFIX

ERROR_CHARS_MAX: Final = 200
UNNAMED_ACCOUNT: Final = "the hub has not named its account, which a deny rule needs for {{account-hash-leaf-remote()}}"
OFFER_TIMEOUT_S: Final = 3.0
"""A hub offers its JetStream as it accepts the connection, and says nothing if it has none to offer."""


class RemotesConfig(Struct, frozen=True, kw_only=True):
    """The configured remotes and their reconnect settings."""

    reconnect_ns: int
    reporting: ErrorReporting
    remotes: tuple[RemoteOptions, ...]
    checks: ChecksFor = no_checks


class LeafnodeConfig(Struct, frozen=True, kw_only=True):
    """The compiled leafnode options, replaced on reload. `server` lists only this server's URLs."""

    policy: LeafPolicy
    server: LocalServerInfo
    listener: LeafListenerConfig
    remotes: RemotesConfig


class LeafnodeService:
    """The router's interface to all leafnode connections."""

    def __init__(
        self, config: LeafnodeConfig, *, engine: ForwardingEngine, connect_handler: LeafConnectHandler, log: Logger
    ) -> None:
        self.connect_handler = connect_handler
        self.registry = connect_handler.registry
        self.acceptor = LeafAcceptor(config=config.listener, connect_handler=connect_handler, engine=engine, log=log)
        self.outages = RemoteOutages()
        self.on_status_wanted: Callable[[LeafPeer], None] = lambda hub: None
        self.on_hub_time: Callable[[int], None] = lambda time_ns: None
        self.on_template: Callable[[JsonObject], None] = lambda template: None
        self.takes_settings: Callable[[], bool] = lambda: False
        self.on_enrolled: Callable[[int], None] = lambda cid: None
        """Is given the connection on which this site has logged in with its key, if it takes settings."""
        self.on_hub_message: Callable[[int, bytes], None] = lambda cid, text: None
        self.on_site_message: Callable[[int, bytes], None] = lambda cid, text: None
        self.on_closing: Callable[[int, float], None] = lambda cid, silent_s: None
        self._engine = engine
        self._remotes = config.remotes
        self._log = log
        self._local_urls = connect_handler.server.urls
        self.accepting = trio.CancelScope()
        self._closed_events: dict[int, trio.Event] = {}
        self._solicited: dict[int, RemoteConnector] = {}
        self._nursery: trio.Nursery | None = None
        self._connectors: dict[tuple[object, ...], RemoteConnector] = {}
        self._last_errors: dict[int, str] = {}
        self._missing_accounts: set[str] = set()
        self._leaving: set[int] = set()

    @property
    def has_remotes(self) -> bool:
        """Whether any remotes are configured."""
        return bool(self._remotes.remotes)

    async def accept(self, listener: socket.socket) -> None:
        """Accept connections until `accepting` is cancelled."""
        with listener, self.accepting:
            async with trio.open_nursery() as nursery:

                def on_connection(connection: socket.socket, ip: str, port: int) -> None:
                    nursery.start_soon(self.acceptor.handle_connection, connection, ip, port)

                with contextlib.closing(WaitingConnections(self._log)) as waiting:
                    await accept_loop(listener, on_connection, self._log, waiting=waiting, is_urgent=True)

    async def dial(self) -> None:
        """Maintain connections to all remotes, including those added by a reload, until cancelled."""
        async with trio.open_nursery() as self._nursery:
            self._sync_remotes()
            await trio.sleep_forever()

    def _sync_remotes(self) -> None:
        """Disconnect removed remotes and connect new ones."""
        remotes = [remote for remote in self._remotes.remotes if not remote.disabled and self._has_account(remote)]
        desired = {remote.identity: remote for remote in remotes}
        reconnect_s = self._remotes.reconnect_ns / 1e9
        stopped: set[RemoteConnector] = set()
        for identity, connector in tuple(self._connectors.items()):
            remote = desired.get(identity)
            if remote is not None and connector.can_reload(remote):
                connector.reload(remote, reconnect_s=reconnect_s)
                continue
            del self._connectors[identity]
            connector.stop()
            stopped.add(connector)
        closing: list[trio.Event] = []
        for cid, connector in self._solicited.items():
            if connector in stopped:
                closing.append(self._closed_events[cid])
                self._engine.close(cid, CloseReason.CLIENT_CLOSED)
        for identity, remote in desired.items():
            if identity not in self._connectors and self._nursery is not None:
                connector = RemoteConnector(
                    remote,
                    host=self,
                    engine=self._engine,
                    reconnect_s=reconnect_s,
                    should_report=self._should_report,
                    checks=self._remotes.checks,
                    log=self._log,
                )
                self._connectors[identity] = connector
                self._nursery.start_soon(self._run_connector, connector, closing)

    def _has_account(self, remote: RemoteOptions) -> bool:
        """Return whether the remote's account is loaded. This is checked again when the resolver adds accounts."""
        known = (remote.account or GLOBAL_ACCOUNT) in self.connect_handler.directory.accounts
        if not known and remote.account not in self._missing_accounts:
            name = remote.account
            self._log.error(f"Unable to lookup account {name} for solicited leafnode connection: account missing")
        (self._missing_accounts.discard if known else self._missing_accounts.add)(remote.account)
        return known

    async def _run_connector(self, connector: RemoteConnector, closing: list[trio.Event]) -> None:
        """Run a connector once the old connections have closed; two connections to one cluster would look like a loop.

        The connectors of one reload share `closing`, and remove the connections that have closed from it.
        """
        while closing:
            await closing[-1].wait()
            while closing and closing[-1].is_set():
                closing.pop()
        await connector.run()

    def enter_lame_duck(self) -> None:
        """Ask the connected leafnodes to move to another node of the cluster."""
        server, cluster = self.connect_handler.server, self.connect_handler.cluster()
        for peer in self.registry if self._engine.routes() else ():
            if not peer.solicited:
                self._leaving.add(peer.cid)
                self._engine.send_to_peer(peer.cid, encode_lame_duck_info(server, cluster=cluster, client_id=peer.cid))

    @property
    def has_leaving(self) -> bool:
        """Whether a leafnode that was asked to move is still connected."""
        return any(map(self.registry.find, self._leaving))

    def reload(self, config: LeafnodeConfig) -> None:
        """Apply a new configuration and close connections whose account was removed."""
        self.connect_handler.server = replace(config.server, urls=self.connect_handler.server.urls)
        self.connect_handler.reload(config.policy)
        self.acceptor.config = config.listener
        for peer in self.registry:
            if peer.account not in config.policy.directory.accounts:
                self._engine.close(peer.cid, CloseReason.MISSING_ACCOUNT)
        self._remotes = config.remotes
        self._sync_remotes()

    def on_cluster_renamed(self) -> None:
        """Close solicited connections so that they reconnect with the new cluster name."""
        for cid in self._solicited:
            self._engine.close(cid, CloseReason.CLUSTER_NAME_CONFLICT)

    def update_urls(self, urls: tuple[str, ...]) -> None:
        """Advertise the leafnode URLs of cluster peers to accepted leafnodes."""
        connect_handler = self.connect_handler
        server = replace(connect_handler.server, urls=tuple(dict.fromkeys((*self._local_urls, *urls))))
        if server == connect_handler.server:
            return
        connect_handler.server = server
        for peer in self.registry:
            if not peer.solicited:
                self._engine.send_to_peer(
                    peer.cid, encode_info_update(server, cluster=connect_handler.cluster(), client_id=peer.cid)
                )

    def _should_report(self, attempt: int, connected: bool) -> bool:
        return self._remotes.reporting.is_due(attempt, connected_before=connected)

    # For the connectors.

    def build_connect(
        self, remote: RemoteOptions, url: LeafUrl, hub: HubInfo, *, secret: Secret | None, compression: str
    ) -> bytes:
        """Encode the CONNECT for a hub. Raise ValueError for invalid credentials."""
        extensions = choose_extensions(
            remote,
            hub,
            policy=self.connect_handler.policy,
            domain=self.connect_handler.server.domain,
            takes_settings=url.user == SITE_USER and self.takes_settings(),
        )
        return encode_connect(
            self.connect_handler.server,
            cluster=self.connect_handler.cluster(),
            headers=self.connect_handler.directory.headers_supported,
            is_hub=remote.hub,
            deny_publish=remote.deny_imports,
            isolate=remote.request_isolation,
            remote_account=remote.account or GLOBAL_ACCOUNT,
            compress_mode=compression,
            credentials=build_credentials(url, secret, nonce=hub.nonce),
            extensions=extensions,
        )

    def adopt(
        self,
        connector: RemoteConnector,
        cid: int,
        link: Link,
        established: LeafEstablished,
        *,
        websocket: bool,
        now_ns: int,
    ) -> trio.Event | LeafFailed:
        """Hand a hub connection over to the engine.

        Return an event that is set on close, or a failure if it is rejected.
        """
        info = established.info
        try:
            remote = expand_deny_rules(connector.remote, AccountNames(leaf_remote=info.remote_account))
        except AccountHashError:
            return LeafFailed(text=UNNAMED_ACCOUNT, err=UNNAMED_ACCOUNT)
        peer = LeafPeer(
            cid=cid,
            ip=link.ip,
            port=link.port,
            name=info.server_name,
            server_id=info.server_id,
            cluster=info.cluster,
            account=remote.account or GLOBAL_ACCOUNT,
            remote_account=info.remote_account,
            spoke=not remote.hub,
            solicited=True,
            isolated=remote.isolate,
            started_ns=now_ns,
            websocket=websocket,
            tls=describe_tls(link.stream.tls),
            compression=established.compression,
        )
        failed = self.connect_handler.register_solicited(peer)
        if failed is not None:
            return failed
        self._log.info(
            f"{peer.log_prefix} - Leafnode connection created for account: {peer.account} ", About(peer.account)
        )
        closed = self._closed_events[cid] = trio.Event()
        self._solicited[cid] = connector
        # The engine never reports the end of a connection that it did not get.
        on_failure = partial(self.on_closed, cid, CloseReason.INTERNAL_ERROR, "")
        with Boundary(self._log, "a leafnode handshake", on_failure=on_failure):
            handover = self.connect_handler.solicited_handover(peer, remote, info)
            fd, layers = link.stream.detach(established.rest)
            self._engine.adopt(
                fd, handover, received=layers.received, tls=layers.tls, framing=layers.framing, s2=layers.s2
            )
        if not closed.is_set():
            with Boundary(self._log, "a system event"):
                self.connect_handler.on_connected(peer)
            if info.time_ns and peer.spoke:
                self.on_hub_time(info.time_ns)
            if info.takes_status and peer.spoke:
                with Boundary(self._log, "the status for the hub"):
                    self.on_status_wanted(peer)
            if info.site_template is not None and any(parse_leaf_url(url).user == SITE_USER for url in remote.urls):
                self.on_template(info.site_template)
                if self.takes_settings():
                    self.on_enrolled(cid)
            if peer.account == self.connect_handler.directory.system_account and self._nursery is not None:
                self._nursery.start_soon(self._await_offer, cid, info)
        return closed

    async def _await_offer(self, cid: int, hub: HubInfo) -> None:
        """Tell a JetStream role that waits for its hub if no offer is coming."""
        domain = self.connect_handler.shared_domain
        if hub.domain != self.connect_handler.server.domain:
            domain.on_refusal("other_domain")
            return
        await trio.sleep(OFFER_TIMEOUT_S if hub.is_natsfleet else 0)
        domain.end_wait(cid)

    def list_errors(self) -> list[str]:
        """Return why the remotes without a connection have none."""
        return [each.error[:ERROR_CHARS_MAX] for each in self._connectors.values() if each.error]

    def pop_last_error(self, cid: int) -> str:
        """Remove and return the last error on a solicited connection, from either side."""
        return self._last_errors.pop(cid, "")

    # Engine events.

    def on_connect(self, cid: int, text: bytes) -> bool:
        """Handle CONNECT. Return False if `cid` is not a leafnode connection."""
        return self.connect_handler.handle_connect(cid, text)

    def on_info(self, cid: int, text: bytes) -> bool:
        """Handle INFO. Return False if `cid` is not a leafnode connection."""
        if (peer := self.registry.find(cid)) is None:
            return False
        if text.startswith(CONTROL_PREFIX):
            handle = self.on_hub_message if peer.solicited else self.on_site_message
            with Boundary(self._log, "a message about a site's settings"):
                handle(cid, text)
            self._engine.resume_peer(cid)
            return True
        if not self.connect_handler.sites.on_info(peer, text, time.time()):
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return True
        connector = self._solicited.get(cid)
        try:
            self.connect_handler.payload_limits.on_info(cid, text)
            if connector is not None:
                info = parse_hub_info(text)
                connector.update_urls(info)
                if info.lame_duck:
                    connector.on_lame_duck()
                if (
                    info.shares_jetstream
                    and self.connect_handler.policy.extends_hub
                    and info.domain == self.connect_handler.server.domain
                ):
                    self.connect_handler.shared_domain.hub_offered(cid)
        except MalformedLineError as error:
            self._log.error(f"{self.log_prefix(cid)} - Error processing leafnode INFO: {error}")
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return True
        self._engine.resume_peer(cid)
        return True

    def on_error(self, cid: int, text: bytes) -> None:
        """Handle an -ERR from the peer."""
        peer = self.registry.find(cid)
        if peer is not None:
            message = text.decode(errors="replace")
            self._log.error(f"{peer.log_prefix} - Leafnode Error {message}", About(peer.account))
            if cid in self._solicited:
                self._last_errors[cid] = message
            self._engine.resume_peer(cid)

    def client_info(self, cid: int) -> EventClient | None:
        """Describe the peer for system events, or return None if it is not a leafnode."""
        peer, pending = self.registry.find(cid), self.connect_handler.find_pending(cid)
        if pending is not None:
            return describe_pending_leafnode(pending)
        return None if peer is None else describe_leafnode(peer)

    def on_closed(self, cid: int, reason: CloseReason, detail: str) -> bytes | None:
        """Handle a closed connection. Return its JSON metadata if it was a leafnode."""
        pending, peer = self.connect_handler.remove(cid), self.registry.remove(cid)
        known = pending or peer
        if known is None:
            return None
        if detail:
            self._log.error(f"{known.log_prefix} - {detail}")
        if peer is not None:
            self._record_departure(peer, reason)
        closed = self._closed_events.pop(cid, None)
        if closed is not None:
            del self._solicited[cid]
            self._last_errors.setdefault(cid, detail)
            closed.set()
        remote = f" - Remote: {peer.remote_name}" if peer is not None and peer.remote_name else ""
        self._log.info(f"{known.log_prefix} - Leafnode connection closed: {reason.text}{remote}")
        return known.metadata.encode()

    def _record_departure(self, peer: LeafPeer, reason: CloseReason) -> None:
        handler, was_silent = self.connect_handler, reason == CloseReason.STALE_CONNECTION
        silent_s = handler.policy.silence_max_ns(websocket=peer.websocket) / 1e9 if was_silent else 0
        self.on_closing(peer.cid, silent_s)
        handler.sites.on_closed(peer.cid, reason=reason.text, now_s=time.time(), silent_s=silent_s)

    def log_prefix(self, cid: int) -> str:
        """Return the log prefix, or an empty string if `cid` is not a leafnode connection."""
        known: LeafPeer | None = self.registry.find(cid)
        if known is not None:
            return known.log_prefix
        pending = self.connect_handler.find_pending(cid)
        return "" if pending is None else pending.log_prefix
