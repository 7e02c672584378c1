"""Authenticate leafnode CONNECTs and register the resulting connections.

The engine owns the socket before and after CONNECT, so this module does no I/O and is independent of the transport.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import assert_never

from msgspec.structs import replace

from natsfleet.router.accounts.permissions import PermissionCache
from natsfleet.router.auth.connect_options import ConnectOptions, parse_connect_options
from natsfleet.router.auth.directory import AuthDirectory, UserKind
from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.router.auth.logins import Login
from natsfleet.router.auth.recheck import SILENT_CLOSE, Close, Keep, RecheckResult, ReplacePermissions, recheck
from natsfleet.router.auth.result import Authorized, ConnectionLimits, Rejected, effective_limits
from natsfleet.router.auth.stamp import VIA_LEAFNODE, encode_login, encode_site
from natsfleet.router.auth.usage_limits import has_usage_limits, rate_limits
from natsfleet.router.leafnodes.client_details import describe_pending_leafnode
from natsfleet.router.leafnodes.duplicates import Duplicates
from natsfleet.router.leafnodes.negotiation import choose_extensions, describe_accepted, describe_dialed, keeps_sessions
from natsfleet.router.leafnodes.outbound_handshake import LeafFailed
from natsfleet.router.leafnodes.payload_limits import PayloadLimits
from natsfleet.router.leafnodes.policy import (
    LeafPolicy,
    build_leaf_permissions,
    check_leafnode,
    list_unwanted,
    reject_leafnode,
)
from natsfleet.router.leafnodes.protocol import (
    HubInfo,
    LeafConnect,
    LocalServerInfo,
    encode_connect_info,
    encode_initial_info,
    encode_jetstream_offer,
    encode_payload_limit,
    parse_leaf_connect,
    redact_leaf_connect,
)
from natsfleet.router.leafnodes.registry import LeafPeer, LeafRegistry, PendingLeaf, TransportInfo
from natsfleet.router.leafnodes.shared_domain import LeafConnection, SharedDomain
from natsfleet.router.leafnodes.site_rights import (
    SiteLogin,
    authorize_site,
    build_announced_permissions,
    encode_fixed_interest,
    has_expired,
    is_site_login,
    name_site,
    refuse_site,
)
from natsfleet.router.leafnodes.sites import Sites
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.cluster.compression import NOT_SUPPORTED, OFF
from natsfleet.shared.cluster.routes.protocol import MalformedLineError
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.config.site_servers import replicate_template
from natsfleet.shared.config.site_template import build_site_template
from natsfleet.shared.engine.handover import Admission, RemoteServer
from natsfleet.shared.engine.handover import ConnectOptions as ProtocolOptions
from natsfleet.shared.engine.limits import payload_limit, subscription_limit
from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.net.tls import UNPINNED_TEXT, matches_pins
from natsfleet.shared.process.wall_clock import WALL_CLOCK
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.go_json.fields import JsonObject
from natsfleet.shared.wire.quote import quote


def format_loop_error(account: str) -> str:
    """Format the error for a detected leafnode loop."""
    return f"Loop detected for leafnode account={quote(account)}. Delaying attempt to reconnect for 30s"


def _build_template(policy: LeafPolicy, site: SiteRecord) -> JsonObject | None:
    if policy.edge is None:
        return None
    return replicate_template(build_site_template(policy.edge, site.name), servers=len(site.servers))


class LeafConnectHandler:
    """Authenticates and registers leafnodes. `cluster` returns the local cluster name."""

    __slots__ = (
        "_authorized",
        "_engine",
        "_log",
        "_logins",
        "_numbers",
        "_on_auth_error",
        "_pending",
        "_permission_cache",
        "cluster",
        "duplicates",
        "enrolled",
        "on_connected",
        "on_site_admitted",
        "on_site_login",
        "payload_limits",
        "policy",
        "registry",
        "server",
        "session_hubs",
        "shared_domain",
        "sites",
    )

    def __init__(
        self,
        core: RouterCore,
        *,
        policy: LeafPolicy,
        server: LocalServerInfo,
        cluster: Callable[[], str],
    ) -> None:
        self.policy = policy
        self.server = server
        self.registry = LeafRegistry(core.counts)
        self.duplicates = Duplicates(core.log)
        self.sites = Sites(core.log)
        self.payload_limits = PayloadLimits(core.engine, self._encode_payload_limit)
        self.cluster = cluster
        self._engine = core.engine
        self._numbers = core.numbers
        self._logins = core.logins
        self._log = core.log
        self._permission_cache = PermissionCache()
        self._pending: dict[int, PendingLeaf] = {}
        self._authorized: dict[int, Authorized] = {}
        self.on_connected: Callable[[LeafPeer], None] = lambda peer: None
        self.enrolled: dict[int, SiteRecord] = {}
        """The record with which each connection of an enrolled site has logged in."""
        self.session_hubs: dict[int, str] = {}
        """The account of each connection to a hub that keeps this server's MQTT sessions."""
        self.on_site_login: Callable[[SiteLogin], None] | None = None
        """Reads the site's record, and then calls `finish_site_login`."""
        self.on_site_admitted: Callable[[LeafPeer, SiteRecord, LeafConnect], None] = lambda peer, record, connect: None
        self._on_auth_error = core.connect_handler.on_auth_error
        self.shared_domain = SharedDomain(
            apply=self._set_permissions, offer=self._offer_jetstream, defers=not server.jetstream
        )

    def _set_permissions(self, cid: int, permissions: Permissions) -> None:
        self._engine.set_permissions(cid, self._permission_cache.get(permissions))

    def _offer_jetstream(self, cid: int) -> None:
        self._engine.send_to_peer(cid, encode_jetstream_offer(self.server, cluster=self.cluster(), client_id=cid))

    def _encode_payload_limit(self, cid: int, limit_bytes: int) -> bytes:
        return encode_payload_limit(self.server, cluster=self.cluster(), client_id=cid, limit_bytes=limit_bytes)

    def reload(self, policy: LeafPolicy) -> None:
        """Apply a new policy and disconnect leafnodes whose authorization changed."""
        before, self.policy = self.policy, policy
        self._permission_cache.clear()
        for peer in self.registry:
            interval_ns = policy.ping_interval_for(websocket=peer.websocket)
            self._engine.set_timeouts(peer.cid, ping_interval_ns=interval_ns, overrides=policy.timeouts)
            if peer.solicited and (account := policy.directory.accounts.get(peer.account)) is not None:
                self._set_limits(peer.cid, effective_limits(account, policy.directory))
        for cid, authorized in tuple(self._authorized.items()):
            is_site = cid in self.enrolled
            outcome = self._recheck_site(cid, before) if is_site else self._recheck(cid, authorized, before.directory)
            if not isinstance(outcome, Close) and self._default_account_changed(cid, authorized):
                outcome = Close(err_text=None, close_reason=CloseReason.CLIENT_CLOSED)
            match outcome:
                case Keep():
                    pass
                case ReplacePermissions(authorized=new):
                    self._reauthorize(cid, before=authorized, after=new)
                case Close(err_text=text, close_reason=reason, log_text=log_text):
                    self._disconnect(cid, reason, text, log_text)
                case _:
                    assert_never(outcome)
            if not isinstance(outcome, Close) and (kept := self.registry.find(cid)) is not None:
                # Also after `Keep`, which does not look at the account of an anonymous leafnode.
                current = self._bind_account(self._authorized[cid])
                self._logins.update_usage_limits(cid, current, started_ns=kept.started_ns)

    def _reauthorize(self, cid: int, *, before: Authorized, after: Authorized) -> None:
        if after.permissions != before.permissions:
            # Permissions are only exchanged during the handshake, so a change requires a reconnect.
            text = "Permissions changed, closing leafnode connection"
            self._disconnect(cid, CloseReason.AUTHENTICATION_EXPIRED, None, text)
            return
        self._authorized[cid] = after
        self._set_limits(cid, after.limits)
        self._logins.schedule_expiry(cid, after)

    def _set_limits(self, cid: int, limits: ConnectionLimits) -> None:
        self._engine.set_limits(
            cid,
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
        )
        self.payload_limits.announce(cid, limits.max_payload_bytes)

    def _recheck(self, cid: int, authorized: Authorized, before: AuthDirectory) -> RecheckResult:
        """Reauthorize a connected leafnode against the new directory."""
        user, peer = authorized.user, self.registry.find(cid)
        if user is None or user.credentials is None or peer is None:
            return recheck(authorized, self.directory)
        # Lazy import: only needed in operator mode.
        from natsfleet.router.auth.jwt_recheck import JwtSession, recheck_jwt_user

        session = JwtSession(
            jwt=user.credentials.jwt,
            subject=user.name,
            issuer=user.credentials.issuer,
            account=user.account,
            remote_ip=peer.ip,
            listener=authorized.listener,
            connection_type=authorized.connection_type,
            proxy_key=authorized.proxy_key,
            sentinel_expires_ns=user.credentials.sentinel_expires_ns,
        )
        if user.kind is UserKind.CALLOUT:
            from natsfleet.router.auth.callout.users import recheck_callout_user

            return recheck_callout_user(
                session,
                identity=authorized.identity,
                before=before,
                after=self.directory,
                now_ns=self._logins.wall_ns(),
            )
        return recheck_jwt_user(session, before=before, after=self.directory, now_ns=self._logins.wall_ns())

    def _recheck_site(self, cid: int, before: LeafPolicy) -> RecheckResult:
        """A site learns its rights and its template only when it connects."""
        record, old = self.enrolled[cid], self._authorized[cid]
        new = authorize_site(record, self.policy, old.connection_type, domain=self.server.domain)
        if new is None or new.account.name != old.account.name:
            return SILENT_CLOSE
        if before.edge != self.policy.edge and _build_template(before, record) != _build_template(self.policy, record):
            return SILENT_CLOSE
        return Keep() if new == old else ReplacePermissions(authorized=new)

    def _default_account_changed(self, cid: int, authorized: Authorized) -> bool:
        """Return whether an anonymous leafnode is bound to an account that is no longer the default."""
        peer = self.registry.find(cid)
        return authorized.user is None and peer is not None and peer.account != self.policy.default_account

    def _disconnect(self, cid: int, reason: CloseReason, text: str | None, log_text: str) -> None:
        peer = self.registry.find(cid)
        if peer is not None and log_text:
            self._log.error(f"{peer.log_prefix} - {log_text}")
        self._engine.close(cid, reason, text)

    @property
    def directory(self) -> AuthDirectory:
        """The users and accounts available to leafnodes."""
        return self.policy.directory

    def register(
        self, ip: str, port: int, *, nonce: bytes, now_ns: int, transport: TransportInfo, compression: str
    ) -> tuple[bytes, Admission]:
        """Track an inbound connection and return its initial INFO and handover."""
        pending = PendingLeaf(
            cid=self._engine.next_cid(), ip=ip, port=port, nonce=nonce, started_ns=now_ns, transport=transport
        )
        self._pending[pending.cid] = pending
        self._log.info(f"{pending.log_prefix} - Leafnode connection created ")
        handover = self.initial_handover(pending.cid, websocket=transport.websocket)
        return self.initial_info(pending.cid, compression=compression), handover

    def initial_info(self, cid: int, *, compression: str) -> bytes:
        """Encode the INFO for an inbound connection. An empty `compression` is omitted."""
        return encode_initial_info(
            self.server,
            cluster=self.cluster(),
            client_id=cid,
            nonce=self._pending[cid].nonce.decode(),
            compression=compression,
        )

    def on_tls_established(
        self, cid: int, tls: tuple[str, str], *, der: bytes | None, certificate: PeerCertificate | None
    ) -> None:
        """Record the TLS details of an inbound connection."""
        pending = self._pending[cid]
        transport = replace(pending.transport, tls=tls, certificate_der=der, certificate=certificate)
        self._pending[cid] = replace(pending, transport=transport)

    def on_handshake_failed(self, cid: int, reason: CloseReason, detail: str) -> None:
        """Log and remove a connection that closed before handover."""
        pending = self._pending.pop(cid, None)
        if pending is not None:
            if detail:
                self._log.error(f"{pending.log_prefix} - {detail}")
            self._log.info(f"{pending.log_prefix} - Leafnode connection closed: {reason.text}")

    def initial_handover(self, cid: int, *, websocket: bool) -> Admission:
        """Build a handover that allows only CONNECT, within the auth timeout."""
        return Admission(
            cid=cid,
            account=0,
            permissions=None,
            options=ProtocolOptions(headers=self.directory.headers_supported),
            payload_max=payload_limit(self.directory.max_payload_bytes),
            subs_max=0,
            ping_interval_ns=self.policy.ping_interval_for(websocket=websocket),
            auth_timeout_ns=self.policy.auth_timeout_ns,
            kind="leaf_spoke",
            timeouts=self.policy.timeouts,
        )

    def handle_connect(self, cid: int, text: bytes) -> bool:
        """Handle CONNECT. Return False if `cid` is not a pending leafnode connection."""
        pending = self._pending.get(cid)
        if pending is None:
            return False
        if self._log.trace_enabled:
            self._log.trace(f"{pending.log_prefix} - <<- [CONNECT {redact_leaf_connect(text)}]")
        try:
            connect_options, connect = parse_connect_options(text), parse_leaf_connect(text)
        except (MalformedConnectError, MalformedLineError) as error:
            self._log.error(f"{pending.log_prefix} - {error}")
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return True
        if not is_site_login(connect_options):
            self._logins.start(self._build_login(pending, connect, connect_options))
        elif self.on_site_login is None:
            refusal = refuse_site(connect.name, "this node has no `edge` block", is_known=False)
            self.finish_site_login(SiteLogin(pending, connect, connect_options), refusal)
        else:
            self.on_site_login(SiteLogin(pending, name_site(connect), connect_options))
        return True

    def _build_login(self, pending: PendingLeaf, connect: LeafConnect, options: ConnectOptions) -> Login:
        return Login(
            client=pending,
            # Ignore CONNECT options that apply only to clients.
            connect_options=replace(options, protocol=1, no_responders=False, account="", new_account=False),
            directory=lambda: self.directory,
            admit=partial(self._admit, pending, connect),
            on_rejected=partial(self._on_rejected, pending, connect),
        )

    def finish_site_login(self, login: SiteLogin, result: SiteRecord | Rejected) -> None:
        """Admit or reject an enrolled site, unless its connection has closed meanwhile."""
        pending, connect = login.pending, login.connect
        if pending.cid not in self._pending:
            return
        outcome: Authorized | Rejected | None = result if isinstance(result, Rejected) else None
        if isinstance(result, SiteRecord):
            self.enrolled[pending.cid] = result
            kind = pending.auth_context.connection_type
            outcome = authorize_site(result, self.policy, kind, domain=self.server.domain)
            if outcome is not None and has_expired(outcome.account, now_ns=self._logins.wall_ns()):
                outcome = refuse_site(connect.name, "the hub's account or operator has expired", is_known=True)
        outcome = outcome or refuse_site(connect.name, "the hub has no account for its sites", is_known=True)
        self._logins.finish(self._build_login(pending, connect, login.options), outcome)

    def register_solicited(self, peer: LeafPeer) -> LeafFailed | None:
        """Register a connection to a hub, or return a failure if it would form a loop or exceed a limit."""
        if self.registry.is_hub_of(peer.cluster, peer.account) or self.registry.has_same_hub(peer):
            return LeafFailed(text=format_loop_error(peer.account), err=format_loop_error(peer.account))
        if 0 <= self.directory.accounts[peer.account].max_leafnodes <= self.registry.count(peer.account):
            text = errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED
            return LeafFailed(text=text, err=text)
        self.registry.add(peer)
        return None

    def solicited_handover(self, peer: LeafPeer, remote: RemoteOptions, info: HubInfo) -> Admission:
        """Build the handover for a connection to a hub."""
        account, granted = self.directory.accounts[peer.account], info.permissions
        permissions = build_leaf_permissions(
            incoming=None if granted is None else granted.subscribe,
            outgoing=None if granted is None else granted.publish,
            incoming_denied=remote.deny_imports,
            outgoing_denied=remote.deny_exports,
            responses=granted,
        )
        blocked = self.policy.blocked_subjects(account.name, is_system=account.is_system)
        hub = LeafConnection(server_id=peer.server_id, permissions=permissions, blocked=blocked)
        self.shared_domain.hub_joined(peer.cid, hub)
        extensions = choose_extensions(remote, info, policy=self.policy, domain=self.server.domain)
        if keeps_sessions(remote, info, policy=self.policy) and not account.is_system:
            self.session_hubs[peer.cid] = account.name
        if extensions.extends_jetstream and not info.is_natsfleet:
            self._log.warn(
                f"{peer.log_prefix} - JetStream not extended: the hub is not natsfleet. Use default_js_domain"
            )
        limits = effective_limits(account, self.directory)
        if info.payload_limit_bytes:
            self.payload_limits.add(peer.cid, announced_bytes=limits.max_payload_bytes)
        return replace(
            self.initial_handover(peer.cid, websocket=peer.websocket),
            account=self._numbers.number(account.name),
            permissions=self._permission_cache.get(hub.effective()),
            options=ProtocolOptions(headers=info.headers and self.directory.headers_supported),
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            system=account.is_system,
            auth_timeout_ns=None,
            kind="leaf_hub" if peer.spoke else "leaf_spoke",
            leaf=describe_dialed(peer, info, extensions),
            # A server that dials in can claim to be a hub, so only the one that this server has dialed is believed.
            remote=RemoteServer(
                peer.remote_name,
                info.traces,
                metadata=peer.metadata.encode(),
                verifies_stamps=peer.spoke and info.verifies_stamps,
                returns_deliveries=extensions.returns_deliveries,
            ),
            publisher=VIA_LEAFNODE,
        )

    def remove(self, cid: int) -> PendingLeaf | None:
        """Stop tracking a closed connection and return its pending state, if any."""
        self._authorized.pop(cid, None)
        self.enrolled.pop(cid, None)
        self.session_hubs.pop(cid, None)
        self.shared_domain.remove(cid)
        self.payload_limits.remove(cid)
        self._logins.on_closed(cid)
        return self._pending.pop(cid, None)

    def find_pending(self, cid: int) -> PendingLeaf | None:
        """Return the connection if it has not yet authenticated."""
        return self._pending.get(cid)

    def _on_rejected(self, pending: PendingLeaf, connect: LeafConnect, rejected: Rejected) -> None:
        # Keep the claimed identity so that monitoring can report it.
        claimed = replace(pending, user=rejected.identity.user_id, name=connect.name, version=connect.version)
        self._pending[pending.cid] = claimed
        if rejected.event_account:
            described = replace(describe_pending_leafnode(claimed), account=rejected.event_account)
            self._on_auth_error(described, rejected.reason)

    def _bind_account(self, authorized: Authorized) -> Authorized:
        if authorized.user is not None:
            return authorized
        return replace(authorized, account=self.directory.accounts[self.policy.default_account])

    def _admit(self, pending: PendingLeaf, connect: LeafConnect, authenticated: Authorized) -> Rejected | None:
        authorized = self._bind_account(authenticated)
        if (rejected := self._validate(pending, connect, authorized)) is not None:
            return rejected
        self._authorized[pending.cid] = authenticated
        self._logins.has_usage_limits |= has_usage_limits(authorized)
        account = authorized.account
        peer = LeafPeer(
            cid=pending.cid,
            ip=pending.ip,
            port=pending.port,
            name=connect.name,
            member=connect.member,
            server_id=connect.server_id,
            cluster=connect.cluster,
            account=account.name,
            remote_account=connect.remote_account,
            spoke=connect.is_hub,
            solicited=False,
            isolated=self.policy.isolate or connect.isolate,
            started_ns=pending.started_ns,
            user=authorized.identity.user_id,
            websocket=pending.transport.websocket,
            version=connect.version,
            tls=pending.transport.tls,
            compression=OFF if connect.compress_mode == OFF else NOT_SUPPORTED,
        )
        duplicate = self.registry.find_duplicate(peer)
        if duplicate is not None:
            text = CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION.text
            self._engine.close(duplicate.cid, CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION, text)
            self.duplicates.on_replaced(duplicate.site, peer.site, self._logins.wall_ns() / 1e9)
        del self._pending[pending.cid]
        self.registry.add(peer)
        self.sites.on_connected(peer, sends_status=connect.extensions.sends_status)
        if connect.extensions.sends_status:
            self._engine.watch_input_lag(peer.cid)
        domains = f"local {quote(self.server.domain)}, remote {quote(connect.domain)}"
        self._log.info(f"{peer.log_prefix} - JetStream using domains: {domains}")
        leaf = self._connection(connect, authorized)
        self._engine.readmit(self._build_handover(connect, authorized, peer, leaf))
        if peer.cid in self.enrolled:
            self._engine.send_to_peer(peer.cid, encode_fixed_interest(peer.name))
        shares = self.policy.offers_jetstream and account.is_system and connect.domain == self.server.domain
        if extends := shares and connect.extensions.extends_jetstream:
            self._log.info(
                f"{peer.log_prefix} - Extending JetStream domain {quote(connect.domain)} to {peer.remote_name}"
            )
        self.shared_domain.leaf_joined(peer.cid, leaf, extends=extends)
        if peer.cid in self.enrolled:
            self.on_site_admitted(peer, self.enrolled[peer.cid], connect)
        self.on_connected(peer)
        return None

    def _validate(self, pending: PendingLeaf, connect: LeafConnect, authorized: Authorized) -> Rejected | None:
        """Run the post-authentication checks, in nats-server's order."""
        transport = pending.transport
        if not transport.websocket and not matches_pins(transport.certificate_der, self.policy.pinned_certs):
            return Rejected(err_text=None, close_reason=CloseReason.TLS_HANDSHAKE_FAILURE, log_text=UNPINNED_TEXT)
        limit = self.policy.directory.accounts[authorized.account.name].max_leafnodes
        if 0 <= limit <= self.registry.count(authorized.account.name):
            text = errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED
            return reject_leafnode(CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED, text)
        return check_leafnode(connect, policy=self.policy, cluster=self.cluster())

    def _connection(self, connect: LeafConnect, authorized: Authorized) -> LeafConnection:
        account, granted = authorized.account, authorized.permissions
        permissions = build_leaf_permissions(
            incoming=None if granted is None else granted.publish,
            outgoing=None if granted is None else granted.subscribe,
            incoming_denied=(),
            outgoing_denied=list_unwanted(connect, account.name),
            responses=granted,
        )
        blocked = self.policy.blocked_subjects(account.name, is_system=account.is_system)
        return LeafConnection(server_id=connect.server_id, permissions=permissions, blocked=blocked)

    def _build_handover(
        self, connect: LeafConnect, authorized: Authorized, peer: LeafPeer, leaf: LeafConnection
    ) -> Admission:
        account, limits, granted = authorized.account, authorized.limits, authorized.permissions
        extensions = connect.extensions
        if (site := self.enrolled.get(peer.cid)) is not None and granted is not None:
            granted = build_announced_permissions(site.name, granted)
        if extensions.payload_limit_bytes:
            self.payload_limits.add(peer.cid, announced_bytes=limits.max_payload_bytes)
        info = encode_connect_info(
            self.server,
            cluster=self.cluster(),
            client_id=peer.cid,
            account=account.name,
            is_system=account.is_system,
            time_ns=WALL_CLOCK.readings_ns()[0] if extensions.sends_status else 0,
            permissions=granted,
            takes_status=extensions.sends_status,
            payload_limit_bytes=limits.max_payload_bytes if extensions.payload_limit_bytes else 0,
            site_template=None if site is None else _build_template(self.policy, site),
        )
        return replace(
            self.initial_handover(peer.cid, websocket=peer.websocket),
            account=self._numbers.number(account.name),
            permissions=self._permission_cache.get(leaf.effective()),
            options=ProtocolOptions(headers=connect.headers and self.directory.headers_supported),
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            rate_limits=rate_limits(authorized),
            publisher=encode_login(authorized) + VIA_LEAFNODE if site is None else encode_site(site.name),
            first_pong_info=info,
            system=account.is_system,
            auth_timeout_ns=None,
            kind="leaf_hub" if peer.spoke else "leaf_spoke",
            leaf=describe_accepted(peer, extensions, site="" if site is None else site.name),
            remote=RemoteServer(
                peer.remote_name,
                connect.traces,
                metadata=peer.metadata.with_authorization(authorized).encode(),
                returns_deliveries=extensions.returns_deliveries,
            ),
        )
