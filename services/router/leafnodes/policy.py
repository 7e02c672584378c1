"""Leafnode authentication and permission policy, and the checks of an authenticated leafnode's CONNECT."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from types import MappingProxyType
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.directory import (
    AUTH_TIMEOUT_NS,
    AuthDirectory,
    ConnectionType,
    ListenerKind,
    ListenerPolicy,
    User,
    UserKind,
    default_auth_timeout_ns,
    maps_certificates,
)
from natsfleet.router.auth.result import Rejected
from natsfleet.router.leafnodes.protocol import SPACES_IN_CLUSTER, LeafConnect, has_whitespace
from natsfleet.router.leafnodes.session_place import SessionPlace, find_session_place
from natsfleet.shared.accounts.registry import GLOBAL_ACCOUNT
from natsfleet.shared.config.account_hashes import AccountHashError, AccountNames, expand_hashes
from natsfleet.shared.config.options.declarations import EdgeOptions
from natsfleet.shared.config.options.leafnodes import LeafnodesOptions, LeafUserOptions
from natsfleet.shared.config.options.node import Options
from natsfleet.shared.engine.handover import TimeoutOverrides
from natsfleet.shared.engine.limits import peer_timeouts
from natsfleet.shared.identity.permissions import Permissions, SubjectPermission
from natsfleet.shared.subjects.permission_entries import split_entry
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.quote import quote

JETSTREAM_SUBJECTS: Final = ("$JS.API.>", "$KV.>", "$OBJ.>")
SYSTEM_JETSTREAM_SUBJECTS: Final = (*JETSTREAM_SUBJECTS, "$JSC.>", "$NRG.>")
"""Subjects denied on a leafnode connection unless both sides share a JetStream domain."""

_VERSION: Final = re.compile(r"v?([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})")
RESERVED_CLUSTER: Final = "cluster name is reserved"
SAME_CLUSTER: Final = "remote leafnode has same cluster name"
WRONG_PORT: Final = "attempted to connect to leaf node port"


class LeafPolicy(Struct, frozen=True, kw_only=True):
    """Policy for leafnode connections. Anonymous leafnodes bind to `default_account`.

    `ping_interval_ns` and `timeouts` apply to both accepted and solicited connections.
    """

    directory: AuthDirectory
    default_account: str
    auth_timeout_ns: int
    min_version: str
    isolate: bool
    ping_interval_ns: int
    ping_max: int
    websocket_ping_interval_ns: int = 0
    timeouts: TimeoutOverrides
    open_accounts: frozenset[str] = frozenset()
    """Accounts with an empty `default_js_domain`: their JetStream subjects cross leafnode connections."""
    offers_jetstream: bool = False
    """Leafnodes in this server's domain may use its streams."""
    extends_hub: bool = False
    """Whether this server requests to extend a hub in the same JetStream domain."""
    pinned_certs: tuple[str, ...] = ()
    """The pins of the leafnode listener."""
    edge: EdgeOptions | None = None
    mqtt_sessions: SessionPlace | None = None
    """None without MQTT."""

    def ping_interval_for(self, *, websocket: bool) -> int:
        """Return a connection's ping interval in nanoseconds. That of the `websocket` block wins where it applies."""
        return (websocket and self.websocket_ping_interval_ns) or self.ping_interval_ns

    def silence_max_ns(self, *, websocket: bool) -> int:
        """Return a time within which a silent connection has been closed, with one interval as a margin."""
        return (self.ping_max + 2) * self.ping_interval_for(websocket=websocket)

    def blocked_subjects(self, account: str, *, is_system: bool) -> tuple[str, ...]:
        """Return the JetStream subjects denied on this account's leafnode connections."""
        if account in self.open_accounts:
            return ()
        return SYSTEM_JETSTREAM_SUBJECTS if is_system else JETSTREAM_SUBJECTS

    def is_too_old(self, version: str) -> bool:
        """Return whether `version` is below `min_version`. An unparsable version counts as too old."""
        if not self.min_version:
            return False
        actual, minimum = _VERSION.match(version), _VERSION.match(self.min_version)
        if actual is None or minimum is None:
            return True
        return tuple(map(int, actual.groups())) < tuple(map(int, minimum.groups()))


def compile_leaf_policy(options: Options, leafnodes: LeafnodesOptions, directory: AuthDirectory) -> LeafPolicy:
    """Compile the policy. Users in the `leafnodes` block, if any, replace the client users."""
    directory = replace(directory, issuers=MappingProxyType({}))  # A leafnode could not renew a token.
    open_accounts = frozenset(account for account, domain in options.default_js_domain.items() if not domain)
    domain, has_jetstream = options.js_domain, options.jetstream is not None
    is_declared = bool(domain.name) or domain.extension_hint == "will_extend"
    may_extend = is_declared or (has_jetstream and options.cluster is not None)
    extends_hub = may_extend and domain.extension_hint != "no_extend" and not open_accounts
    has_system_remote = any(remote.account == directory.system_account for remote in leafnodes.remotes)
    return LeafPolicy(
        open_accounts=open_accounts,
        offers_jetstream=(is_declared or has_jetstream) and not open_accounts,
        extends_hub=extends_hub,
        directory=_choose_users(options, leafnodes, directory),
        default_account=leafnodes.account or GLOBAL_ACCOUNT,
        auth_timeout_ns=leaf_auth_timeout_ns(leafnodes),
        min_version=leafnodes.min_version,
        isolate=leafnodes.isolate,
        edge=options.fleet.edge,
        mqtt_sessions=find_session_place(options, may_extend=extends_hub and has_system_remote),
        pinned_certs=() if leafnodes.tls is None else leafnodes.tls.pinned_certs,
        ping_interval_ns=leafnodes.ping_interval_ns or options.ping_interval_ns,
        ping_max=leafnodes.ping_max if leafnodes.ping_max > 0 else options.ping_max,
        websocket_ping_interval_ns=0 if options.websocket is None else max(options.websocket.ping_interval_ns, 0),
        timeouts=peer_timeouts(
            write_deadline_ns=leafnodes.write_deadline_ns,
            write_timeout=leafnodes.write_timeout,
            ping_max=leafnodes.ping_max,
        ),
    )


def leaf_auth_timeout_ns(leafnodes: LeafnodesOptions) -> int:
    """Return how long a leafnode has to authenticate."""
    return leafnodes.auth_timeout_ns or default_auth_timeout_ns(leafnodes.tls)


def _choose_users(options: Options, leafnodes: LeafnodesOptions, directory: AuthDirectory) -> AuthDirectory:
    if leafnodes.users:
        return _with_leafnode_users(leafnodes, directory)
    if options.fleet.edge is not None and not directory.operator_mode:
        return _with_users_for_leafnodes(leafnodes, directory)
    return _with_client_users(options, leafnodes, directory)


def _with_users_for_leafnodes(leafnodes: LeafnodesOptions, directory: AuthDirectory) -> AuthDirectory:
    """Sites reach a hub's port from anywhere. It admits nobody without credentials, and no login meant for clients."""

    def select(users: Mapping[str, User]) -> Mapping[str, User]:
        return MappingProxyType({name: user for name, user in users.items() if _is_for_leafnodes(user)})

    return replace(
        directory,
        users=select(directory.users),
        nkeys=select(directory.nkeys),
        names=tuple((name, user) for name, user in directory.names if _is_for_leafnodes(user)),
        listeners=MappingProxyType({ListenerKind.LEAF: _require_users(leafnodes)}),
    )


def _is_for_leafnodes(user: User) -> bool:
    return not user.connection_types.isdisjoint((ConnectionType.LEAFNODE, ConnectionType.LEAFNODE_WS))


def _require_users(leafnodes: LeafnodesOptions) -> ListenerPolicy:
    return ListenerPolicy(
        auth_required=True,
        auth_advertised=True,
        auth_timeout_ns=AUTH_TIMEOUT_NS,
        map_certificates=maps_certificates(leafnodes.tls),
    )


def _with_client_users(options: Options, leafnodes: LeafnodesOptions, directory: AuthDirectory) -> AuthDirectory:
    policy = replace(
        directory.listeners[ListenerKind.CLIENT],
        map_certificates=maps_certificates(leafnodes.tls),
        websocket_no_auth_user="" if options.websocket is None else options.websocket.no_auth_user,
    )
    return replace(directory, listeners=MappingProxyType({ListenerKind.LEAF: policy}))


def _with_leafnode_users(leafnodes: LeafnodesOptions, directory: AuthDirectory) -> AuthDirectory:
    users = [_user(user) for user in leafnodes.users]
    if directory.callout is not None:
        # These users bypass the auth callout, and may forward the callout requests of their own servers.
        accounts = {name: replace(account, has_callout=False) for name, account in directory.accounts.items()}
        directory = replace(directory, callout=None, accounts=MappingProxyType(accounts))
    return replace(
        directory,
        users=MappingProxyType({user.name: user for user in users if user.kind is UserKind.PASSWORD}),
        nkeys=MappingProxyType({user.name: user for user in users if user.kind is UserKind.NKEY}),
        names=(),
        listeners=MappingProxyType({ListenerKind.LEAF: _require_users(leafnodes)}),
    )


def _user(user: LeafUserOptions) -> User:
    return User(
        kind=UserKind.NKEY if user.nkey else UserKind.PASSWORD,
        name=user.nkey or user.user,
        secret="" if user.nkey else user.password,
        account=user.account or GLOBAL_ACCOUNT,
        proxy_required=user.proxy_required,
    )


def build_leaf_permissions(
    *,
    incoming: SubjectPermission | None,
    outgoing: SubjectPermission | None,
    incoming_denied: Iterable[str],
    outgoing_denied: Iterable[str],
    responses: Permissions | None,
) -> Permissions:
    """Combine the rules for inbound (`publish`) and outbound (`subscribe`) messages on a leafnode connection."""
    return Permissions(
        publish=_add_denied(incoming and _without_queues(incoming), tuple(incoming_denied)),
        subscribe=_add_denied(outgoing, tuple(outgoing_denied)),
        responses=None if responses is None else responses.responses,
    )


def list_unwanted(connect: LeafConnect, account: str) -> list[str]:
    """Return the leafnode's `deny_imports`, which it has written from its own side. `account` is the local one.

    A rule that cannot be expanded here is left to the leafnode, which checks what it receives.
    """
    names = AccountNames(own=connect.remote_account, leaf_remote=account)
    unwanted = []
    for entry in map(split_entry, connect.deny_publish):
        with suppress(AccountHashError):
            unwanted.append(f"{expand_hashes(entry.subject, names)} {entry.queue}".removesuffix(" "))
    return unwanted


def _without_queues(permission: SubjectPermission) -> SubjectPermission:
    """Apply a hub's subscribe permission to the messages that it sends. The hub enforces the rules for queue groups."""
    allow = permission.allow and tuple(split_entry(entry).subject for entry in permission.allow)
    return SubjectPermission(
        allow=allow, deny=tuple(entry for entry in permission.deny if not split_entry(entry).queue)
    )


def with_denied(permissions: Permissions, *, incoming: tuple[str, ...], outgoing: tuple[str, ...]) -> Permissions:
    """Return `permissions` with additional denied subjects."""
    return replace(
        permissions,
        publish=_add_denied(permissions.publish, incoming),
        subscribe=_add_denied(permissions.subscribe, outgoing),
    )


def _add_denied(permission: SubjectPermission | None, denied: tuple[str, ...]) -> SubjectPermission:
    base = permission or SubjectPermission()
    return SubjectPermission(allow=base.allow, deny=tuple(dict.fromkeys((*base.deny, *denied))))


def reject_leafnode(reason: CloseReason, text: str) -> Rejected:
    """Reject an authenticated leafnode. `text` is both sent and logged."""
    return Rejected(err_text=text, close_reason=reason, log_text=text)


def check_leafnode(connect: LeafConnect, *, policy: LeafPolicy, cluster: str) -> Rejected | None:
    """Return the first reason to reject the leafnode, in nats-server's order. `cluster` is the local cluster name."""
    if connect.lang:
        return reject_leafnode(CloseReason.INCORRECT_PORT, WRONG_PORT)
    if has_whitespace(connect.cluster):
        return reject_leafnode(CloseReason.PROTOCOL_VIOLATION, SPACES_IN_CLUSTER)
    if connect.cluster == "_":
        return reject_leafnode(CloseReason.PROTOCOL_VIOLATION, RESERVED_CLUSTER)
    if policy.is_too_old(connect.version):
        text = f"connection rejected since minimum version required is {quote(policy.min_version)}"
        return reject_leafnode(CloseReason.MINIMUM_VERSION_REQUIRED, text)
    if connect.gateway:
        text = f"Rejecting connection from gateway {quote(connect.gateway)} on the leafnode port"
        return reject_leafnode(CloseReason.WRONG_GATEWAY, text)
    if connect.cluster and connect.cluster == cluster:
        return reject_leafnode(CloseReason.CLUSTER_NAMES_IDENTICAL, SAME_CLUSTER)
    return None
