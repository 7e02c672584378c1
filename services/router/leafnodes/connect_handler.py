"""Authenticate leafnode CONNECTs and register the resulting connections.

The engine owns the socket before and after CONNECT, so this module does no I/O and is independent of the transport.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from natsfleet.router.accounts.permissions import PermissionCache
from natsfleet.router.auth.connect_options import ConnectOptions, parse_connect_options
from natsfleet.router.auth.directory import AuthDirectory
from natsfleet.router.auth.errors import MalformedConnectError
from natsfleet.router.auth.logins import Login
from natsfleet.router.auth.result import Authorized, Rejected
from natsfleet.router.auth.usage_limits import has_usage_limits
from natsfleet.router.connections.counts import LOW_MEMORY
from natsfleet.router.leafnodes.client_details import describe_pending_leafnode
from natsfleet.router.leafnodes.duplicates import Duplicates
from natsfleet.router.leafnodes.handovers import (
    Handovers,
    bind_account,
    build_initial_handover,
    describe_accepted_rights,
    describe_dialed_rights,
    describe_inbound,
)
from natsfleet.router.leafnodes.name_claims import NameClaims
from natsfleet.router.leafnodes.negotiation import choose_extensions, keeps_sessions
from natsfleet.router.leafnodes.outbound_handshake import LeafFailed
from natsfleet.router.leafnodes.payload_limits import PayloadLimits
from natsfleet.router.leafnodes.policy import (
    LeafPolicy,
    check_leafnode,
    reject_leafnode,
)
from natsfleet.router.leafnodes.protocol import (
    HubInfo,
    LeafConnect,
    LocalServerInfo,
    encode_initial_info,
    encode_jetstream_offer,
    encode_payload_limit,
    parse_leaf_connect,
    redact_leaf_connect,
)
from natsfleet.router.leafnodes.reauthorization import Reauthorization
from natsfleet.router.leafnodes.registry import LeafPeer, LeafRegistry, PendingLeaf, TransportInfo
from natsfleet.router.leafnodes.shared_domain import SharedDomain
from natsfleet.router.leafnodes.site_rights import (
    SiteLogin,
    authorize_site,
    encode_fixed_interest,
    has_expired,
    is_site_login,
    name_site,
    refuse_site,
)
from natsfleet.router.leafnodes.sites import Sites
from natsfleet.router.lifecycle.core import RouterCore
from natsfleet.shared.cluster.routes.protocol import MalformedLineError
from natsfleet.shared.config.options.leafnodes import RemoteOptions
from natsfleet.shared.engine.handover import Admission
from natsfleet.shared.identity.certificates import PeerCertificate
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.net.tls import UNPINNED_TEXT, matches_pins
from natsfleet.shared.system.enrolment import SiteRecord
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote


def format_loop_error(account: str) -> str:
    """Format the error for a detected leafnode loop."""
    return f"Loop detected for leafnode account={quote(account)}. Delaying attempt to reconnect for 30s"


class LeafConnectHandler:
    """Authenticates and registers leafnodes. `cluster` returns the local cluster name."""

    __slots__ = (
        "_counts",
        "_engine",
        "_handovers",
        "_log",
        "_logins",
        "_on_auth_error",
        "_pending",
        "_permission_cache",
        "_reauthorization",
        "clones",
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
        self._counts = core.counts
        self._engine = core.engine
        self._logins = core.logins
        self._log = core.log
        self._permission_cache = PermissionCache()
        self._pending: dict[int, PendingLeaf] = {}
        self._handovers = Handovers(core.numbers, self._permission_cache, self.payload_limits)
        self.clones: NameClaims | None = None
        """Set if this server accepts leafnodes."""
        self.on_connected: Callable[[LeafPeer], None] = lambda peer: None
        self.enrolled: dict[int, SiteRecord] = {}
        """The record with which each connection of an enrolled site has logged in."""
        self._reauthorization = Reauthorization(core, self.registry, self.payload_limits, self.enrolled)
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
        before = self.policy
        self.policy = policy
        self._permission_cache.clear()
        self._reauthorization.apply(before, policy, domain=self.server.domain)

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
        handover = build_initial_handover(pending.cid, self.policy, websocket=transport.websocket)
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
            admit=partial(self._admit, pending, connect, options),
            on_rejected=partial(self._on_rejected, pending, connect),
        )

    async def claim_site_name(self, login: SiteLogin, *, account: str) -> Rejected | None:
        """Refuse an enrolled site that has proved its identity if another server is connected under its name."""
        if self.clones is None or login.pending.cid not in self._pending:
            return None
        peer = describe_inbound(login.pending, login.connect, account=account, user="", policy=self.policy)
        return await self.clones.claim(peer)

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
        if self._counts.is_low_on_memory:
            return LeafFailed(text=LOW_MEMORY, err=LOW_MEMORY)
        self.registry.add(peer)
        return None

    def solicited_handover(self, peer: LeafPeer, remote: RemoteOptions, info: HubInfo) -> Admission:
        """Note what a hub offers, and build the handover for the connection to it."""
        account = self.directory.accounts[peer.account]
        hub = describe_dialed_rights(peer, remote, info, self.policy)
        self.shared_domain.hub_joined(peer.cid, hub)
        extensions = choose_extensions(remote, info, policy=self.policy, domain=self.server.domain)
        if keeps_sessions(remote, info, policy=self.policy) and not account.is_system:
            self.session_hubs[peer.cid] = account.name
        if extensions.extends_jetstream and not info.is_natsfleet:
            self._log.warn(
                f"{peer.log_prefix} - JetStream not extended: the hub is not natsfleet. Use default_js_domain"
            )
        return self._handovers.for_dialed(peer, info, hub, extensions=extensions, policy=self.policy)

    def remove(self, cid: int) -> PendingLeaf | None:
        """Stop tracking a closed connection and return its pending state, if any."""
        self._reauthorization.remove(cid)
        if self.clones is not None:
            self.clones.release(cid)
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

    def _admit(
        self, pending: PendingLeaf, connect: LeafConnect, options: ConnectOptions, authenticated: Authorized
    ) -> Rejected | None:
        authorized = bind_account(authenticated, self.policy)
        if (rejected := self._validate(pending, connect, authorized)) is not None:
            return rejected
        account = authorized.account
        user = authorized.identity.user_id
        peer = describe_inbound(pending, connect, account=account.name, user=user, policy=self.policy)
        if self.clones is not None and connect.domain and not self.clones.has_claimed(peer.cid):
            login = self._build_login(pending, connect, options)
            self.clones.start_claim(peer, partial(self._resume_login, login, authenticated, self.policy))
            return None
        self._reauthorization.add(pending.cid, authenticated)
        self._logins.has_usage_limits |= has_usage_limits(authorized)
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
        leaf = describe_accepted_rights(connect, authorized, self.policy)
        handover = self._handovers.for_accepted(
            peer,
            connect,
            authorized,
            leaf,
            site=self.enrolled.get(peer.cid),
            policy=self.policy,
            server=self.server,
            cluster=self.cluster(),
        )
        self._engine.readmit(handover)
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

    def _resume_login(self, login: Login, result: Authorized, policy: LeafPolicy, refusal: Rejected | None) -> None:
        """Go on with a login that has waited for the claim of its name. It was decided under `policy`."""
        if login.client.cid not in self._pending:
            return
        if refusal is None and policy is not self.policy:
            self._logins.start(login)
        else:
            self._logins.finish(login, refusal or result)

    def _validate(self, pending: PendingLeaf, connect: LeafConnect, authorized: Authorized) -> Rejected | None:
        """Run the post-authentication checks, in nats-server's order."""
        transport = pending.transport
        if not transport.websocket and not matches_pins(transport.certificate_der, self.policy.pinned_certs):
            return Rejected(err_text=None, close_reason=CloseReason.TLS_HANDSHAKE_FAILURE, log_text=UNPINNED_TEXT)
        limit = self.policy.directory.accounts[authorized.account.name].max_leafnodes
        if 0 <= limit <= self.registry.count(authorized.account.name):
            text = errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED
            return reject_leafnode(CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED, text)
        if self._counts.is_low_on_memory:
            return reject_leafnode(CloseReason.MAXIMUM_CONNECTIONS_EXCEEDED, LOW_MEMORY)
        return check_leafnode(connect, policy=self.policy, cluster=self.cluster())
