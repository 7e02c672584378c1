"""Schema of the `leafnodes` block and its remotes."""

from __future__ import annotations

import re
from functools import partial
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from natsfleet.shared.config.account_hashes import AccountHashError, AccountNames, expand_deny_rules
from natsfleet.shared.config.errors import OptionError
from natsfleet.shared.config.nested_fields import Fields, apply_fields
from natsfleet.shared.config.options.cluster import CompressionOptions
from natsfleet.shared.config.options.leafnodes import (
    LeafnodesOptions,
    LeafUserOptions,
    RemoteOptions,
    RemoteProxyOptions,
)
from natsfleet.shared.config.schema.links import UrlRules
from natsfleet.shared.config.schema.rules import (
    GLOBAL_ACCOUNT,
    Entry,
    SchemaContext,
    as_map,
    boolean,
    derive_table,
    duration,
    expect_list,
    expect_map,
    format_value,
    go_type,
    integer,
    listen,
    login_timeout,
    read_block,
    read_record,
    string,
    table,
)
from natsfleet.shared.config.schema.unsupported import reject_unknown
from natsfleet.shared.config.syntax.values import Value
from natsfleet.shared.config.units import seconds_to_ns
from natsfleet.shared.config.urls import parse_leaf_url, redact_url
from natsfleet.shared.wire.quote import quote

_VERSION: Final = re.compile(r"([0-9]{1,18})\.([0-9]{1,18})\.([0-9]{1,18})(-.*)?")
_OLDEST_MIN_VERSION: Final = (2, 8, 0)


def parse_leafnodes(entry: Entry) -> LeafnodesOptions:
    options = read_record(entry, LeafnodesOptions(), _RULES, expected="Expected map to define a leafnode")
    return replace(options, remotes=tuple(_with_default_dial(remote, options) for remote in options.remotes))


def _with_default_dial(remote: RemoteOptions, options: LeafnodesOptions) -> RemoteOptions:
    """Apply the block's dial timeout to a remote without a positive one of its own."""
    if remote.dial_timeout_ns <= 0:
        return replace(remote, dial_timeout_ns=options.dial_timeout_ns)
    return remote


def _authorization(entry: Entry) -> Fields:
    fields = read_block(as_map(entry.value), _AUTHORIZATION_RULES, entry.context)
    single = LeafUserOptions(
        user=str(fields.pop("user", "")),
        password=str(fields.pop("password", "")),
        nkey=str(fields.pop("nkey", "")),
        account=str(fields.get("account", "")),
    )
    proxied = bool(fields.pop("proxy_required", False))
    if single.nkey and single.user:
        raise entry.error("can not have a user/pass and nkey")
    if (single.user or single.nkey) and "users" in fields:
        raise entry.error(f"can not have a single {'nkey' if single.nkey else 'user/pass'} and a users array")
    if single.user or single.nkey:
        fields["users"] = (single,)
    if proxied:
        users = fields.get("users", ())
        if not isinstance(users, tuple) or not users:
            raise entry.error("proxy_required needs at least one user in the same authorization block")
        fields["users"] = tuple(replace(user, proxy_required=True) for user in users)
    return fields


def _nkey(entry: Entry) -> str:
    from natsfleet.shared.identity.nkeys import KeyKind, is_public

    key = string(entry)
    if not is_public(key, KeyKind.USER):
        raise entry.error("Not a valid public nkey for leafnode authorization")
    return key


def _users(entry: Entry) -> tuple[LeafUserOptions, ...]:
    users: dict[str, LeafUserOptions] = {}
    if not isinstance(entry.value.data, list):
        raise entry.error(f"Expected users field to be an array, got {format_value(entry.value.data)}")
    for element in entry.value.data:
        user = apply_fields(LeafUserOptions(), read_block(as_map(element), _USER_RULES, entry.context))
        if not user.user:
            raise OptionError("leafnode authorization user requires a username", at=element.at)
        if user.user in users:
            raise OptionError(f"duplicate user {quote(user.user)} detected in leafnode authorization", at=element.at)
        users[user.user] = user
    return tuple(users.values())


def parse_min_version(entry: Entry) -> str:
    text = string(entry)
    found = _VERSION.fullmatch(text)
    if found is None:
        raise entry.error("invalid leafnode's minimum version: invalid semver")
    if tuple(int(part) for part in found.groups()[:3]) < _OLDEST_MIN_VERSION:
        raise entry.error("the minimum version should be at least 2.8.0")
    return text


def parse_remotes(entry: Entry) -> tuple[RemoteOptions, ...]:
    remotes = []
    for element in expect_list(entry.value, "Expected remotes field to be an array"):
        with entry.context.diagnostics.collecting():
            remotes.append(_remote(element, entry.context))
    return tuple(remotes)


def _remote(element: Value, context: SchemaContext) -> RemoteOptions:
    block = expect_map(element, "Expected remote leafnode entry to be a map/struct")
    errors_before = context.diagnostics.error_count
    remote = apply_fields(RemoteOptions(dial_timeout_ns=0), read_block(block, _REMOTE_RULES, context))
    if not remote.urls and context.diagnostics.error_count == errors_before:
        raise OptionError("leafnode remote has no urls", at=element.at)
    if remote.proxy.url and remote.tls is None:
        _check_tunnel(remote, at=element)
    if remote.credentials and remote.nkey_seed:
        raise OptionError("Remote leafnode can not have both creds and nkey defined", at=element.at)
    try:
        return expand_deny_rules(remote, AccountNames(own=remote.account or GLOBAL_ACCOUNT, leaf_remote=None))
    except AccountHashError as error:
        raise OptionError(f"invalid deny_imports or deny_exports for a remote: {error}", at=element.at) from None


def _check_tunnel(remote: RemoteOptions, *, at: Value) -> None:
    for text in remote.urls:
        url = parse_leaf_url(text)
        if url.websocket and url.tls:
            raise OptionError(
                f"proxy is configured but remote URL {redact_url(text)} requires TLS and no TLS configuration is "
                "provided. When using proxy with TLS endpoints, ensure TLS is properly configured for the leafnode remote",
                at=at.at,
            )


def parse_migrate_delay(entry: Entry) -> int | None:
    data = entry.value.data
    if isinstance(data, bool):
        return 0 if data else None
    if not isinstance(data, dict):
        raise entry.error(f"Expected boolean or map for jetstream_cluster_migrate, got {go_type(data)}")
    fields = read_block(data, table(("leader_migrate_delay", "migrate_leaders_after_ns", duration)), entry.context)
    return apply_fields(RemoteOptions(migrate_leaders_after_ns=0), fields).migrate_leaders_after_ns


def parse_proxy(entry: Entry) -> RemoteProxyOptions:
    block = expect_map(entry.value, "Expected proxy to be a map")
    fields = read_block(block, _PROXY_RULES, entry.context, unknown=partial(reject_unknown, "remote proxy"))
    proxy = apply_fields(RemoteProxyOptions(), fields)
    if not proxy.url:
        if proxy != RemoteProxyOptions():
            raise entry.error("proxy URL must be specified when other proxy options are set")
        return proxy
    scheme, _, rest = proxy.url.partition("://")
    if scheme not in ("http", "https"):
        raise entry.error(f"proxy URL scheme must be http or https, got: {scheme}")
    try:
        host = urlsplit(proxy.url).hostname
    except ValueError:
        host = None
    if not rest or not host:
        raise entry.error("proxy URL must specify a host")
    if scheme == "https":
        raise entry.error("an https proxy is not supported yet: use a plain http proxy")
    if bool(proxy.username) != bool(proxy.password):
        raise entry.error("proxy username and password must both be specified or both be empty")
    return proxy


def parse_leaf_compression(entry: Entry) -> CompressionOptions:
    from natsfleet.shared.config.schema.compression import parse_compression

    return parse_compression(entry, default="s2_auto", on="s2_auto")


def parse_proxy_timeout(entry: Entry) -> int:
    if not isinstance(entry.value.data, str):
        diagnostics, message = entry.context.diagnostics, "proxy timeout should be converted to a duration"
        diagnostics.warn("proxy timeout", message, at=entry.value.at)
        return seconds_to_ns(integer(entry))
    return duration(entry)


def parse_urls(entry: Entry) -> tuple[str, ...]:
    urls = UrlRules("leafnode", parse_leaf_url, redact_url)
    if isinstance(entry.value.data, str):
        return urls.one(entry)
    if not isinstance(entry.value.data, list):
        raise entry.error(
            f"Expected remote leafnode url to be an array or string, got {format_value(entry.value.data)}"
        )
    return urls.many(entry)


def parse_seed(entry: Entry) -> str:
    from natsfleet.shared.identity.nkeys import KeyKind, decode_seed

    seed = string(entry)
    try:
        decode_seed(seed, KeyKind.USER)
    except ValueError:
        raise entry.error("Remote leafnode nkey is not a valid seed") from None
    return seed


def parse_path(entry: Entry) -> str:
    import os.path

    return os.path.expandvars(os.path.expanduser(string(entry)))


_RULES: Final = derive_table(LeafnodesOptions) | table(
    ("listen", "*", listen),
    ("authorization authentication", "*", _authorization),
)
_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("nkey", "nkey", _nkey),
    ("timeout", "auth_timeout_ns", partial(login_timeout, block_name="leafnode authorization")),
    ("account", "account", string),
    ("users", "users", _users),
    ("proxy_required", "proxy_required", boolean),
)
_USER_RULES: Final = derive_table(LeafUserOptions)
_REMOTE_RULES: Final = derive_table(RemoteOptions)
_PROXY_RULES: Final = derive_table(RemoteProxyOptions)
