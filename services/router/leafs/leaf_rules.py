"""What the options say about leaf node connections, compiled (reference: operations 2.4, security 1.14). Pure."""

from __future__ import annotations

import re
from collections.abc import Iterable
from types import MappingProxyType
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from services.router.admission.directory import (
    AUTH_TIMEOUT_NS,
    TLS_GRACE_NS,
    Directory,
    Listener,
    ListenerPolicy,
    User,
    UserKind,
)
from services.shared.config.options.leafnodes import LeafnodesOptions, LeafUserOptions
from services.shared.config.options.node import Options
from services.shared.engine.handover import Watch
from services.shared.identity.permissions import Permissions, SubjectPermission
from services.shared.member.accounts import GLOBAL_ACCOUNT
from services.shared.member.engine_limits import peer_watch

STREAM_SUBJECTS: Final = ("$JS.API.>", "$KV.>", "$OBJ.>")
SYSTEM_STREAM_SUBJECTS: Final = (*STREAM_SUBJECTS, "$JSC.>", "$NRG.>")
"""What never crosses between different JetStream domains, nor where there are none (reference: wire protocol 4.12)."""

_VERSION: Final = re.compile(r"v?(\d+)\.(\d+)\.(\d+)")


class LeafRules(Struct, frozen=True, kw_only=True):
    """Who may connect as a leaf node, and as what. `default_account` is for those whom nothing else binds to one.

    `ping_interval_ns` and `watch` are for connections in both directions.
    """

    directory: Directory
    default_account: str
    connect_within_ns: int
    min_version: str
    isolate: bool
    ping_interval_ns: int
    watch: Watch
    open_accounts: frozenset[str] = frozenset()
    """Accounts with an empty `default_js_domain`: their JetStream subjects cross leafnode connections."""
    offers_jetstream: bool = False
    """Leafnodes in this server's domain may use its streams."""
    extends_hub: bool = False
    """This server asks to use the streams of a hub in its domain."""

    def blocked(self, account: str, *, is_system: bool) -> tuple[str, ...]:
        """The JetStream subjects that do not cross a connection of this account."""
        if account in self.open_accounts:
            return ()
        return SYSTEM_STREAM_SUBJECTS if is_system else STREAM_SUBJECTS

    def is_too_old(self, version: str) -> bool:
        """Whether a server of that version is refused; a version that cannot be read counts as too old."""
        if not self.min_version:
            return False
        found, wanted = _VERSION.match(version), _VERSION.match(self.min_version)
        if found is None or wanted is None:
            return True
        return tuple(map(int, found.groups())) < tuple(map(int, wanted.groups()))


def compile_leaf_rules(options: Options, leafnodes: LeafnodesOptions, directory: Directory) -> LeafRules:
    """The rules of a listener for leaf nodes. Users of the block replace those for clients."""
    open_accounts = frozenset(account for account, domain in options.default_js_domain.items() if not domain)
    domain, has_jetstream = options.js_domain, options.jetstream is not None
    is_declared = bool(domain.name) or domain.extension_hint == "will_extend"
    may_extend = is_declared or (has_jetstream and options.cluster is not None)
    return LeafRules(
        open_accounts=open_accounts,
        offers_jetstream=(is_declared or has_jetstream) and not open_accounts,
        extends_hub=may_extend and domain.extension_hint != "no_extend" and not open_accounts,
        directory=_own_users(leafnodes, directory) if leafnodes.users else _users_of_clients(leafnodes, directory),
        default_account=leafnodes.account or GLOBAL_ACCOUNT,
        connect_within_ns=connect_within_ns(leafnodes),
        min_version=leafnodes.min_version,
        isolate=leafnodes.isolate,
        ping_interval_ns=options.ping_interval_ns,
        watch=peer_watch(write_deadline_ns=leafnodes.write_deadline_ns, write_timeout=leafnodes.write_timeout),
    )


def connect_within_ns(leafnodes: LeafnodesOptions) -> int:
    """How long a leaf node may take to say who it is."""
    default_ns = AUTH_TIMEOUT_NS if leafnodes.tls is None else leafnodes.tls.timeout_ns + TLS_GRACE_NS
    return leafnodes.auth_timeout_ns or default_ns


def _users_of_clients(leafnodes: LeafnodesOptions, directory: Directory) -> Directory:
    policy = replace(directory.listeners[Listener.CLIENT], map_certificates=_maps(leafnodes))
    return replace(directory, listeners=MappingProxyType({Listener.LEAF: policy}))


def _own_users(leafnodes: LeafnodesOptions, directory: Directory) -> Directory:
    users = [_user(user) for user in leafnodes.users]
    policy = ListenerPolicy(
        auth_required=True, auth_advertised=True, auth_timeout_ns=AUTH_TIMEOUT_NS, map_certificates=_maps(leafnodes)
    )
    return replace(
        directory,
        users=MappingProxyType({user.name: user for user in users if user.kind is UserKind.PASSWORD}),
        nkeys=MappingProxyType({user.name: user for user in users if user.kind is UserKind.NKEY}),
        names=(),
        listeners=MappingProxyType({Listener.LEAF: policy}),
    )


def _maps(leafnodes: LeafnodesOptions) -> bool:
    """Whether the certificate says who somebody is."""
    return leafnodes.tls is not None and leafnodes.tls.verify_and_map


def _user(user: LeafUserOptions) -> User:
    return User(
        kind=UserKind.NKEY if user.nkey else UserKind.PASSWORD,
        name=user.nkey or user.user,
        secret="" if user.nkey else user.password,
        account=user.account or GLOBAL_ACCOUNT,
        proxy_required=user.proxy_required,
    )


def seen_from_here(
    *, incoming: SubjectPermission | None, outgoing: SubjectPermission | None, incoming_denied: Iterable[str],
    outgoing_denied: Iterable[str], responses: Permissions | None,
) -> Permissions:  # fmt: skip
    """What may come in over a leaf node connection (`publish`) and go out (`subscribe`)."""
    return Permissions(
        publish=_without(incoming, tuple(incoming_denied)),
        subscribe=_without(outgoing, tuple(outgoing_denied)),
        responses=None if responses is None else responses.responses,
    )


def with_denied(permissions: Permissions, *, incoming: tuple[str, ...], outgoing: tuple[str, ...]) -> Permissions:
    """The permissions of a connection with more subjects denied."""
    return replace(
        permissions,
        publish=_without(permissions.publish, incoming),
        subscribe=_without(permissions.subscribe, outgoing),
    )


def _without(side: SubjectPermission | None, denied: tuple[str, ...]) -> SubjectPermission:
    base = side or SubjectPermission()
    return SubjectPermission(allow=base.allow, deny=tuple(dict.fromkeys((*base.deny, *denied))))
