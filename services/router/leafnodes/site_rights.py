"""Decides whether a leafnode is the enrolled site that it claims to be, and what it may do.

See docs/design/identity.md#edge-sites.
"""

from __future__ import annotations

import hmac
from collections.abc import Iterator, Mapping
from itertools import product
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from natsfleet.router.auth.connect_options import ConnectOptions
from natsfleet.router.auth.directory import Account, AuthDirectory, ConnectionType, ListenerKind, User, UserKind
from natsfleet.router.auth.result import Authorized, Rejected, UserIdentity, effective_limits, min_limit
from natsfleet.router.leafnodes.policy import LeafPolicy
from natsfleet.router.leafnodes.protocol import LeafConnect
from natsfleet.router.leafnodes.registry import PendingLeaf
from natsfleet.shared.config.declared_json import BUCKET_PREFIX
from natsfleet.shared.config.mirror_rules import MirrorRight, list_mirror_rights
from natsfleet.shared.config.options.declarations import EdgeOptions, SiteGrant
from natsfleet.shared.config.site_template import combine_grants
from natsfleet.shared.identity.nkeys import KeyKind, decode_signature, is_public, verify
from natsfleet.shared.identity.permissions import UNLIMITED, Permissions, ResponsePermission, SubjectPermission
from natsfleet.shared.subjects.tokens import covers
from natsfleet.shared.system.enrolment import SiteRecord, hash_secret
from natsfleet.shared.wire import edge as subjects
from natsfleet.shared.wire import errors
from natsfleet.shared.wire.base62 import short_hash
from natsfleet.shared.wire.close_reasons import CloseReason
from natsfleet.shared.wire.lines import encode_operation
from natsfleet.shared.wire.mqtt import with_mqtt_copies
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import SECOND_NS

SUBSCRIPTIONS_MAX: Final = 10_000
"""How many of a site's subscriptions the hub keeps. Those outside its rights do not count."""
_NEVER: Final = (f"{subjects.RECORDS_PREFIX}>", f"{subjects.INBOX_PREFIX}>")


class SiteLogin(Struct, frozen=True):
    """The CONNECT of a leafnode that claims to be an enrolled site."""

    pending: PendingLeaf
    connect: LeafConnect
    options: ConnectOptions


def is_site_login(options: ConnectOptions) -> bool:
    """A URL without a password makes nats-server send its user as a token."""
    return subjects.SITE_USER in (options.user, options.auth_token)


def name_site(connect: LeafConnect) -> LeafConnect:
    """Give a CONNECT the name of its site. The servers of a clustered site have that as their cluster and domain."""
    if connect.domain and connect.domain == connect.cluster != connect.name:
        return replace(connect, name=connect.domain, member=connect.name)
    return connect


def refuse_site(name: str, cause: str, *, is_known: bool) -> Rejected:
    """Only a device that has the site's token or key is told the cause."""
    return Rejected(
        err_text=f"{errors.AUTHORIZATION_VIOLATION}: {cause}" if is_known else errors.AUTHORIZATION_VIOLATION,
        close_reason=CloseReason.AUTHENTICATION_FAILURE,
        log_text=f"authentication error - Edge site {quote(name[: subjects.NAME_CHARS_MAX])}: {cause}",
    )


def check_claim(login: SiteLogin) -> Rejected | None:
    """Make the checks that need no record."""
    connect, options = login.connect, login.options
    signature = decode_signature(options.sig)
    if error := subjects.find_name_error(connect.name):
        return refuse_site(connect.name, error, is_known=False)
    if not (
        signature is not None
        and is_public(options.nkey, KeyKind.USER)
        and verify(options.nkey, message=login.pending.nonce, signature=signature)
    ):
        return refuse_site(connect.name, "it has not signed the nonce with an nkey", is_known=False)
    if connect.is_hub or not {connect.domain, connect.cluster} <= {"", connect.name}:
        cause = "an enrolled site is no hub, and its domain and cluster name equal its name"
        return refuse_site(connect.name, cause, is_known=True)
    return None


def check_record(login: SiteLogin, record: SiteRecord | None) -> SiteRecord | Rejected:
    """Return the record if the device has the site's key, or its unused token. The claim must have been checked."""
    name, key = login.connect.name, login.options.nkey
    if record is None:
        return refuse_site(name, "it has not been added", is_known=False)
    known_key = record.find_key(_name_server(login))
    if key != known_key and not hmac.compare_digest(hash_secret(login.options.password), record.token_sha256):
        return refuse_site(name, "it has neither the site's key nor its latest join token", is_known=False)
    if record.revoked_s:
        return refuse_site(name, "the site has been revoked", is_known=True)
    if known_key is None:
        return refuse_site(name, "the site was added without a server of this name", is_known=True)
    if known_key not in ("", key):
        return refuse_site(name, "another device has used the join token", is_known=True)
    return record


def has_joined(login: SiteLogin, record: SiteRecord) -> bool:
    """Return whether a device that has passed `check_record` has logged in before."""
    return bool(record.joined_s and record.find_key(_name_server(login)))


def join_site(login: SiteLogin, record: SiteRecord, now_s: int) -> SiteRecord | Rejected:
    """Return the record as it must be stored before a device that has passed `check_record` is first admitted."""
    server = _name_server(login)
    if not record.find_key(server) and now_s >= record.expires_s:
        return refuse_site(login.connect.name, "the join token has expired", is_known=True)
    return replace(record.with_key(server, login.options.nkey), joined_s=record.joined_s or now_s)


def _name_server(login: SiteLogin) -> str:
    return login.connect.member or login.connect.name


def find_account(edge: EdgeOptions, directory: AuthDirectory) -> Account | None:
    """In operator mode, `account` may also be the name in the JWT of exactly one loaded account."""
    account = directory.accounts.get(edge.account)
    if account is None and directory.operator_mode:
        named = [each for each in directory.accounts.values() if each.label == edge.account]
        account = named[0] if len(named) == 1 else None
    return None if account is None or account.is_system else account


def has_expired(account: Account, *, now_ns: int) -> bool:
    """Return whether the JWT of the sites' account, or that of its operator, has expired."""
    return account.claims is not None and 0 < account.claims.logins_end_s * SECOND_NS <= now_ns


def authorize_site(record: SiteRecord, policy: LeafPolicy, kind: ConnectionType, *, domain: str) -> Authorized | None:
    """Return None if the hub has no account for sites. `domain` is the hub's."""
    if policy.edge is None or (account := find_account(policy.edge, policy.directory)) is None:
        return None
    grant = combine_grants(policy.edge, record.name, record.group)
    mirrors = list_mirror_rights(policy.edge, record.name, record.group)
    hub_scope = f"{domain or '_'}.{short_hash(account.name)}"
    permissions = _build_permissions(record.name, grant, mirrors, hub_scope)
    if policy.edge.commands is not None:
        permissions = _add_commands(permissions, record.name, policy.edge.commands.hub.name, hub_scope=hub_scope)
    limits = effective_limits(account, policy.directory)
    return Authorized(
        account=account,
        identity=UserIdentity(nkey=record.key),
        user=User(kind=UserKind.NKEY, name=record.key, account=account.name, permissions=permissions),
        limits=replace(limits, max_subscriptions=min_limit(limits.max_subscriptions, SUBSCRIPTIONS_MAX)),
        listener=ListenerKind.LEAF,
        connection_type=kind,
    )


def _build_permissions(site: str, grant: SiteGrant, mirrors: Mapping[str, MirrorRight], hub_scope: str) -> Permissions:
    """`hub_scope` is the domain and the account's hash, with which the long forms of the hub's ack subjects start."""
    # The long forms of ack subjects have more tokens than any that a stream with the site's name has at the hub.
    ack = f"$JS.ACK.{site}.*.*.*"
    subscribe = (
        f"{subjects.format_downward_prefix(site)}.>",
        f"{subjects.format_site_reply_prefix(site)}.>",
        f"$JS.{site}.API.>",
        f"{ack}.*.*.*.*.*",
        f"{ack}.*.*.*.*.*.>",
        f"{ack}.HOLD",
        f"$JS.FC.{site}.*.*.*.*",
        *_list_mirrored_keys(mirrors),
        *with_mqtt_copies(grant.subscribe),
    )
    publish = (
        f"{subjects.format_upward_prefix(site)}.>",
        *_list_mirror_subjects(mirrors, hub_scope),
        *with_mqtt_copies(grant.publish),
    )
    return Permissions(
        publish=SubjectPermission(allow=publish, deny=_NEVER),
        subscribe=SubjectPermission(allow=subscribe, deny=_NEVER),
        responses=ResponsePermission(max_msgs=UNLIMITED),
    )


def _add_commands(granted: Permissions, site: str, stream: str, *, hub_scope: str) -> Permissions:
    """Let the site resume the consumer of its commands, and confirm what it has stored."""
    consumer, publish = subjects.format_command_consumer(site), granted.publish or SubjectPermission()
    added = (
        f"{subjects.MIRROR_API}.CONSUMER.RESET.{stream}.{consumer}",
        *_list_mirror_subjects({stream: MirrorRight([consumer], [])}, hub_scope),
    )
    allow = tuple(dict.fromkeys((*(publish.allow or ()), *added)))
    return replace(granted, publish=replace(publish, allow=allow))


def _list_mirrored_keys(mirrors: Mapping[str, MirrorRight]) -> Iterator[str]:
    """An account that restricts reads needs these subjects for the mirror of a bucket."""
    for stream, right in mirrors.items():
        if stream.startswith(BUCKET_PREFIX):
            all_keys = f"$KV.{stream.removeprefix(BUCKET_PREFIX)}.>"
            if right.allows([all_keys]):
                yield all_keys
            else:
                yield from (each for each in right.filters if covers(all_keys, each))


def _list_mirror_subjects(mirrors: Mapping[str, MirrorRight], hub_scope: str) -> Iterator[str]:
    # The router refuses a stream that the site may not mirror, with an error that the mirror shows.
    yield f"{subjects.MIRROR_API}.CONSUMER.CREATE.>"
    for stream, right in mirrors.items():
        for scope, consumer in product((stream, f"{hub_scope}.{stream}"), right.consumers):
            yield f"$JS.FC.{scope}.{consumer}.*"
            yield f"$JS.ACK.{scope}.{consumer}.HOLD"


def build_announced_permissions(site: str, granted: Permissions) -> Permissions:
    """Return what the site is told. It must take replies on any subject, and the engine narrows its interest."""
    publish = granted.publish or SubjectPermission()
    allow = (*(publish.allow or ()), f"{subjects.format_hub_reply_prefix(site)}.>")
    return Permissions(publish=replace(publish, allow=allow))


def encode_fixed_interest(site: str) -> bytes:
    """Return the interest that no subscription at the hub stands for."""
    replies = encode_operation("LS+", f"{subjects.format_hub_reply_prefix(site)}.>")
    return replies + encode_operation("LS+", f"{subjects.MIRROR_API}.CONSUMER.>")
