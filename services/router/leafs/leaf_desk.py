"""Settles the CONNECTs of leaf nodes (reference: wire protocol 4.3, 4.4, 4.9, 4.14), and knows who is there.

The engine holds an accepted connection until its CONNECT is settled; then it carries it. So it does not matter what lies
below NATS. Deliberately absent: sockets, waiting.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, assert_never

from msgspec import Struct
from msgspec.structs import replace

from services.router.admission.decision import ConnectionFacts, decide_admission, effective_limits
from services.router.admission.desk import CheckLater
from services.router.admission.directory import ConnectionType, Directory, Listener
from services.router.admission.errors import MalformedHello
from services.router.admission.hello import Hello, parse_hello
from services.router.admission.recheck import Close, Keep, Outcome, ReplacePermissions, recheck
from services.router.admission.verdict import Admitted, AwaitAccount, CheckPassword, Refused, Verdict
from services.router.leafs.dialled_leaf import LeafFailed
from services.router.leafs.leaf_lines import (
    HubInfo,
    LeafConnect,
    OwnServer,
    connect_info,
    greeting,
    jetstream_offer,
    parse_leaf_connect,
    shown_connect,
)
from services.router.leafs.leaf_roster import LeafPeer, LeafRoster, leaf_note, leaf_prefix
from services.router.leafs.leaf_rules import LeafRules, seen_from_here
from services.router.leafs.shared_domain import LeafConnection, SharedDomain
from services.router.rib.permits import PermitBook
from services.shared.config.options.leafnodes import RemoteOptions
from services.shared.engine.forwarding import Forwarding
from services.shared.engine.handover import Handover
from services.shared.engine.rules import Permit, compile_permit
from services.shared.identity.certificates import PeerCertificate
from services.shared.identity.permissions import Permissions
from services.shared.member.accounts import GLOBAL_ACCOUNT, AccountNumbers
from services.shared.member.compression import NOT_SUPPORTED, OFF
from services.shared.member.engine_limits import payload_limit, subscription_limit
from services.shared.member.routes.route_info import MalformedLineError
from services.shared.telemetry.log import Logger
from services.shared.wire import errors
from services.shared.wire.close_reasons import CloseReason
from services.shared.wire.quote import quote

if TYPE_CHECKING:
    from services.router.endings import Endings

SPACES_IN_CLUSTER: Final = "cluster name cannot contain spaces"
RESERVED_CLUSTER: Final = "cluster name is reserved"
SAME_CLUSTER: Final = "remote leafnode has same cluster name"
WRONG_PORT: Final = "attempted to connect to leaf node port"


def loop_text(account: str) -> str:
    """What is said about a circle of servers."""
    return f"Loop detected for leafnode account={quote(account)}. Delaying attempt to reconnect for 30s"


class Below(Struct, frozen=True, kw_only=True):
    """What lies below NATS on a connection; `tls` are version and cipher suite. `certificate` is what the leaf node showed,
    where that may say who it is.
    """

    websocket: bool = False
    tls: tuple[str, str] = ("", "")
    certificate: PeerCertificate | None = None


class LeafNewcomer(Struct, frozen=True, kw_only=True):
    """A leaf node that has not proved who it is, with what it claims. `started_ns` is wall-clock time."""

    cid: int
    ip: str
    port: int
    nonce: bytes
    started_ns: int
    below: Below
    user: str = ""
    name: str = ""
    version: str = ""

    @property
    def log_prefix(self) -> str:
        """How the log names it."""
        return leaf_prefix(self.ip, self.port, self.cid, websocket=self.below.websocket)

    @property
    def note(self) -> dict[str, Any]:
        """What `connz` shows of it once it has gone."""
        below = self.below
        return leaf_note(
            ip=self.ip, port=self.port, started_ns=self.started_ns, websocket=below.websocket, tls=below.tls
        )  # fmt: skip


class _Refusal(Struct, frozen=True, kw_only=True):
    """Why a leaf node that proved who it is may not stay."""

    reason: CloseReason
    text: str


class LeafDesk:
    """Welcomes leaf nodes and settles what they say. `cluster` tells the name of this server's cluster."""

    __slots__ = ("_admitted", "_check", "_engine", "_log", "_newcomers", "_numbers", "_permits", "cluster", "endings",
                 "on_admitted", "roster", "rules", "server", "shared_domain", "wall_ns")  # fmt: skip

    def __init__(
        self, *, engine: Forwarding, rules: LeafRules, server: OwnServer, numbers: AccountNumbers, roster: LeafRoster,
        cluster: Callable[[], str], check: CheckLater, log: Logger,
    ) -> None:  # fmt: skip
        self.rules = rules
        self.server = server
        self.roster = roster
        self.cluster = cluster
        self._engine = engine
        self._numbers = numbers
        self._check = check
        self._log = log
        self._permits: PermitBook[Permit] = PermitBook(compile_permit)
        self._newcomers: dict[int, LeafNewcomer] = {}
        self._admitted: dict[int, Admitted] = {}
        self.on_admitted: Callable[[LeafPeer], None] = lambda peer: None
        self.wall_ns: Callable[[], int] = lambda: 0
        """The time that JWTs are judged by."""
        self.endings: Endings | None = None
        """Remembers until when they hold."""
        self.shared_domain = SharedDomain(apply=self._apply, offer=self._offer_jetstream, defers=not server.jetstream)

    def _apply(self, cid: int, permissions: Permissions) -> None:
        self._engine.set_permit(cid, self._permits.permit(permissions))

    def _offer_jetstream(self, cid: int) -> None:
        self._engine.tell_peer(cid, jetstream_offer(self.server, cluster=self.cluster(), client_id=cid))

    def extends(self, remote: RemoteOptions, hub: HubInfo) -> bool:
        """Whether this server asks to use the hub's streams on a connection that it dials."""
        is_system = (remote.account or GLOBAL_ACCOUNT) == self.directory.system_account
        return self.rules.extends_hub and is_system and not remote.hub and hub.domain == self.server.domain

    def follow(self, rules: LeafRules) -> None:
        """Another configuration is in force. Who may do something else now, or nothing, has to come again."""
        before, self.rules = self.rules.directory, rules
        self._permits.forget()
        for peer in self.roster:
            self._engine.set_watch(peer.cid, ping_interval_ns=rules.ping_interval_ns, watch=rules.watch)
        for cid, admitted in tuple(self._admitted.items()):
            outcome = self._recheck(cid, admitted, before)
            if not isinstance(outcome, Close) and self._is_moved(cid, admitted):
                outcome = Close(err_text=None, close_reason=CloseReason.CLIENT_CLOSED)
            match outcome:
                case Keep():
                    pass
                case ReplacePermissions(admitted=new):
                    # Both sides keep to the rights that were told when the connection came up.
                    if (new.permissions, new.limits) != (admitted.permissions, admitted.limits):
                        self._part(cid, CloseReason.AUTHENTICATION_EXPIRED, None, "its rights have changed")
                case Close(err_text=text, close_reason=reason, log_text=log_text):
                    self._part(cid, reason, text, log_text)
                case _:
                    assert_never(outcome)

    def _recheck(self, cid: int, admitted: Admitted, before: Directory) -> Outcome:
        """What the new rules say of a leaf node that is there."""
        user, peer = admitted.user, self.roster.find(cid)
        if user is None or user.credentials is None or peer is None:
            return recheck(admitted, self.directory)
        # Only nodes with trusted operators pay for it.
        from services.router.admission.claimed_recheck import recheck_claimed

        note = {
            "account": user.account, "username": user.name, "issuer": user.credentials.issuer, "ip": peer.ip,
            "jwt": user.credentials.jwt, "listener": admitted.listener.value, "type": admitted.connection_type.value,
        }  # fmt: skip
        return recheck_claimed(note, before=before, after=self.directory, now_ns=self.wall_ns())

    def _is_moved(self, cid: int, admitted: Admitted) -> bool:
        """Whether somebody whom nothing binds to an account is in another one than would be the case now."""
        peer = self.roster.find(cid)
        return admitted.user is None and peer is not None and peer.account != self.rules.default_account

    def _part(self, cid: int, reason: CloseReason, text: str | None, log_text: str) -> None:
        peer = self.roster.find(cid)
        if peer is not None and log_text:
            self._log.error(f"{peer.log_prefix} - {log_text}")
        self._engine.close(cid, reason, text)

    @property
    def directory(self) -> Directory:
        """Everybody who may connect as a leaf node."""
        return self.rules.directory

    def welcome(
        self, ip: str, port: int, *, nonce: bytes, now_ns: int, below: Below, compression: str
    ) -> tuple[bytes, Handover]:
        """The INFO for a leaf node that came, and how the engine should hold it."""
        newcomer = LeafNewcomer(
            cid=self._engine.next_cid(), ip=ip, port=port, nonce=nonce, started_ns=now_ns, below=below
        )
        self._newcomers[newcomer.cid] = newcomer
        self._log.info(f"{newcomer.log_prefix} - Leafnode connection created ")
        return self.greeting(newcomer.cid, compression=compression), self.held(newcomer.cid)

    def greeting(self, cid: int, *, compression: str) -> bytes:
        """The INFO for somebody who came; with no mode of compression nothing is said of it."""
        return greeting(
            self.server, cluster=self.cluster(), client_id=cid, nonce=self._newcomers[cid].nonce.decode(),
            compression=compression,
        )  # fmt: skip

    def secured(self, cid: int, tls: tuple[str, str], certificate: PeerCertificate | None) -> None:
        """The TLS handshake with somebody who came is done."""
        newcomer = self._newcomers[cid]
        below = replace(newcomer.below, tls=tls, certificate=certificate)
        self._newcomers[cid] = replace(newcomer, below=below)

    def lost(self, cid: int, reason: CloseReason, detail: str) -> None:
        """A connection ended before the engine had it."""
        newcomer = self._newcomers.pop(cid, None)
        if newcomer is not None:
            if detail:
                self._log.error(f"{newcomer.log_prefix} - {detail}")
            self._log.info(f"{newcomer.log_prefix} - Leafnode connection closed: {reason.text}")

    def held(self, cid: int) -> Handover:
        """A connection that may do nothing but CONNECT, in time."""
        return Handover(
            cid=cid,
            account=0,
            permit=None,
            verbose=False,
            pedantic=False,
            echo=False,
            headers=self.directory.headers_supported,
            no_responders=False,
            payload_max=payload_limit(self.directory.max_payload_bytes),
            subs_max=0,
            ping_interval_ns=self.rules.ping_interval_ns,
            first_pong_info=b"",
            about=b"",
            system=False,
            connect_within_ns=self.rules.connect_within_ns,
            kind="leaf_below",
            watch=self.rules.watch,
        )

    def connect(self, cid: int, text: bytes) -> bool:
        """CONNECT came; false when the connection is no leaf node's."""
        newcomer = self._newcomers.get(cid)
        if newcomer is None:
            return False
        if self._log.traces:
            self._log.trace(f"{newcomer.log_prefix} - <<- [CONNECT {shown_connect(text)}]")
        try:
            hello, connect = parse_hello(text), parse_leaf_connect(text)
        except (MalformedHello, MalformedLineError) as error:
            self._log.error(f"{newcomer.log_prefix} - {error}")
            self._engine.close(cid, CloseReason.PROTOCOL_VIOLATION)
            return True
        verdict = self._judge(newcomer, hello)
        if isinstance(verdict, CheckPassword | AwaitAccount):
            self._check(verdict, lambda settled: self._settle_later(newcomer, connect, settled))
        else:
            self._settle(newcomer, connect, verdict)
        return True

    def refuse_dialled(self, peer: LeafPeer) -> LeafFailed | None:
        """Why a hub that took us in is not wanted (reference: wire protocol 4.9); otherwise it stands in the roster."""
        if self.roster.reaches_cluster(peer.cluster, peer.account):
            return LeafFailed(text=loop_text(peer.account), err=loop_text(peer.account))
        self.roster.join(peer)
        return None

    def dialled(self, peer: LeafPeer, remote: RemoteOptions, info: HubInfo) -> Handover:
        """How the engine should carry a connection to a hub."""
        account, given = self.directory.accounts[peer.account], info.permissions
        permissions = seen_from_here(
            incoming=None if given is None else given.subscribe,
            outgoing=None if given is None else given.publish,
            incoming_denied=remote.deny_imports,
            outgoing_denied=remote.deny_exports,
            responses=given,
        )
        blocked = self.rules.blocked(account.name, is_system=account.is_system)
        hub = LeafConnection(server_id=peer.server_id, permissions=permissions, blocked=blocked)
        self.shared_domain.hub_joined(peer.cid, hub)
        if self.extends(remote, info) and not info.is_natsfleet:
            self._log.warn(
                f"{peer.log_prefix} - JetStream not extended: the hub is not natsfleet. Use default_js_domain"
            )
        limits = effective_limits(account, self.directory)
        return replace(
            self.held(peer.cid),
            account=self._numbers.number(account.name),
            permit=self._permits.permit(hub.effective()),
            headers=info.headers and self.directory.headers_supported,
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            system=account.is_system,
            connect_within_ns=None,
            kind="leaf_above" if peer.spoke else "leaf_below",
            leaf=(peer.cluster.encode(), peer.isolated),
        )

    def forget(self, cid: int) -> LeafNewcomer | None:
        """The connection is gone; returns it if it was never settled."""
        self._admitted.pop(cid, None)
        self.shared_domain.forget(cid)
        if self.endings is not None:
            self.endings.drop(cid)
        return self._newcomers.pop(cid, None)

    def newcomer(self, cid: int) -> LeafNewcomer | None:
        """The connection with this number, if it is not settled yet."""
        return self._newcomers.get(cid)

    def _judge(self, newcomer: LeafNewcomer, hello: Hello) -> Verdict:
        facts = ConnectionFacts(
            listener=Listener.LEAF,
            connection_type=ConnectionType.LEAFNODE_WS if newcomer.below.websocket else ConnectionType.LEAFNODE,
            nonce=newcomer.nonce,
            remote_ip=newcomer.ip,
            certificate=newcomer.below.certificate,
            tls=bool(newcomer.below.tls[0]),
            now_ns=self.wall_ns(),
        )
        # What only clients may ask for does not count.
        hello = replace(hello, protocol=1, no_responders=False, account="", new_account=False)
        return decide_admission(hello=hello, facts=facts, directory=self.directory)

    def _settle_later(self, newcomer: LeafNewcomer, connect: LeafConnect, verdict: Verdict) -> None:
        if newcomer.cid in self._newcomers:
            self._settle(newcomer, connect, verdict)

    def _settle(self, newcomer: LeafNewcomer, connect: LeafConnect, verdict: Verdict) -> None:
        match verdict:
            case Refused():
                self._newcomers[newcomer.cid] = replace(
                    newcomer, user=verdict.identity.user_id, name=connect.name, version=connect.version
                )
                for text in verdict.debug_texts:
                    self._log.debug(f"{newcomer.log_prefix} - {text}")
                self._log.error(f"{newcomer.log_prefix} - {verdict.log_text}")
                self._engine.close(newcomer.cid, verdict.close_reason, verdict.err_text)
            case Admitted():
                self._admitted[newcomer.cid] = verdict
                self._admit(newcomer, connect, self._bound(verdict))
            case CheckPassword() | AwaitAccount():
                raise TypeError("a password check ended in another one")
            case _:
                assert_never(verdict)

    def _bound(self, admitted: Admitted) -> Admitted:
        if admitted.user is not None:
            return admitted
        return replace(admitted, account=self.directory.accounts[self.rules.default_account])

    def _admit(self, newcomer: LeafNewcomer, connect: LeafConnect, admitted: Admitted) -> None:
        refusal = self._objection(connect, admitted)
        if refusal is not None:
            self._log.error(f"{newcomer.log_prefix} - {refusal.text}")
            self._engine.close(newcomer.cid, refusal.reason, refusal.text)
            return
        account = admitted.account
        peer = LeafPeer(
            cid=newcomer.cid,
            ip=newcomer.ip,
            port=newcomer.port,
            name=connect.name,
            server_id=connect.server_id,
            cluster=connect.cluster,
            account=account.name,
            remote_account=connect.remote_account,
            spoke=connect.is_hub,
            solicited=False,
            isolated=self.rules.isolate or connect.isolate,
            started_ns=newcomer.started_ns,
            user=admitted.identity.user_id,
            websocket=newcomer.below.websocket,
            version=connect.version,
            tls=newcomer.below.tls,
            compression=OFF if connect.compress_mode == OFF else NOT_SUPPORTED,
        )
        twin = self.roster.twin(peer)
        if twin is not None:
            text = CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION.text
            self._engine.close(twin.cid, CloseReason.DUPLICATE_REMOTE_LEAFNODE_CONNECTION, text)
        del self._newcomers[newcomer.cid]
        self.roster.join(peer)
        if self.endings is not None:
            self.endings.follow(newcomer.cid, admitted)
        domains = f"local {quote(self.server.domain)}, remote {quote(connect.domain)}"
        self._log.info(f"{peer.log_prefix} - JetStream using domains: {domains}")
        leaf = self._connection(connect, admitted)
        self._engine.readmit(self._handover(connect, admitted, peer, leaf))
        shares = self.rules.offers_jetstream and account.is_system and connect.domain == self.server.domain
        if extends := shares and connect.extends_jetstream:
            self._log.info(
                f"{peer.log_prefix} - Extending JetStream domain {quote(connect.domain)} to {peer.remote_name}"
            )
        self.shared_domain.leaf_joined(peer.cid, leaf, extends=extends)
        self.on_admitted(peer)

    def _objection(self, connect: LeafConnect, admitted: Admitted) -> _Refusal | None:
        """What stands against a leaf node that proved who it is, in nats-server's order."""
        limit = self.rules.directory.accounts[admitted.account.name].max_leafnodes
        if 0 <= limit <= self.roster.of_account(admitted.account.name):
            text = errors.MAXIMUM_ACCOUNT_ACTIVE_CONNECTIONS_EXCEEDED
            return _Refusal(reason=CloseReason.MAXIMUM_ACCOUNT_CONNECTIONS_EXCEEDED, text=text)
        if connect.lang:
            return _Refusal(reason=CloseReason.INCORRECT_PORT, text=WRONG_PORT)
        if " " in connect.cluster:
            return _Refusal(reason=CloseReason.PROTOCOL_VIOLATION, text=SPACES_IN_CLUSTER)
        if connect.cluster == "_":
            return _Refusal(reason=CloseReason.PROTOCOL_VIOLATION, text=RESERVED_CLUSTER)
        if self.rules.is_too_old(connect.version):
            text = f"connection rejected since minimum version required is {quote(self.rules.min_version)}"
            return _Refusal(reason=CloseReason.MINIMUM_VERSION_REQUIRED, text=text)
        if connect.gateway:
            text = f"Rejecting connection from gateway {quote(connect.gateway)} on the leafnode port"
            return _Refusal(reason=CloseReason.WRONG_GATEWAY, text=text)
        if connect.cluster and connect.cluster == self.cluster():
            return _Refusal(reason=CloseReason.CLUSTER_NAMES_IDENTICAL, text=SAME_CLUSTER)
        return None

    def _connection(self, connect: LeafConnect, admitted: Admitted) -> LeafConnection:
        account, given = admitted.account, admitted.permissions
        permissions = seen_from_here(
            incoming=None if given is None else given.publish,
            outgoing=None if given is None else given.subscribe,
            incoming_denied=(),
            outgoing_denied=connect.deny_publish,
            responses=given,
        )
        blocked = self.rules.blocked(account.name, is_system=account.is_system)
        return LeafConnection(server_id=connect.server_id, permissions=permissions, blocked=blocked)

    def _handover(self, connect: LeafConnect, admitted: Admitted, peer: LeafPeer, leaf: LeafConnection) -> Handover:
        account, limits, given = admitted.account, admitted.limits, admitted.permissions
        info = connect_info(
            self.server, cluster=self.cluster(), client_id=peer.cid, account=account.name, is_system=account.is_system,
            permissions=given,
        )  # fmt: skip
        return replace(
            self.held(peer.cid),
            account=self._numbers.number(account.name),
            permit=self._permits.permit(leaf.effective()),
            headers=connect.headers and self.directory.headers_supported,
            payload_max=payload_limit(limits.max_payload_bytes),
            subs_max=subscription_limit(limits.max_subscriptions),
            first_pong_info=info,
            system=account.is_system,
            connect_within_ns=None,
            kind="leaf_above" if peer.spoke else "leaf_below",
            leaf=(connect.cluster.encode(), peer.isolated),
        )
