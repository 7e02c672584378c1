"""The `leafnodes` block and its remotes (reference: operations 2.4)."""

from __future__ import annotations

import re
from typing import Final
from urllib.parse import urlsplit

from msgspec.structs import replace

from services.shared.config.assembly import Fields, assemble
from services.shared.config.errors import OptionProblem
from services.shared.config.leaf_urls import parse_leaf_url, shown_leaf_url
from services.shared.config.options.compression import CompressionOptions
from services.shared.config.options.leafnodes import (
    LeafnodesOptions,
    LeafUserOptions,
    RemoteOptions,
    RemoteProxyOptions,
)
from services.shared.config.options.tls import TlsOptions
from services.shared.config.parser import Value
from services.shared.config.reading import (
    Entry,
    Reading,
    boolean,
    duration,
    go_type,
    host_port,
    integer,
    map_of,
    read_block,
    seconds_or_duration,
    show,
    string,
    string_of,
    table,
    unknown_field,
    warn_high_timeout,
    write_timeout,
)
from services.shared.config.schema_permissions import subjects
from services.shared.config.units import SECOND
from services.shared.config.unsupported import is_switched_off, refuse_unsupported
from services.shared.wire.quote import quote

_VERSION: Final = re.compile(r"(\d+)\.(\d+)\.(\d+)(-.*)?")
_OLDEST_MIN_VERSION: Final = (2, 8, 0)


def leafnodes(entry: Entry) -> LeafnodesOptions:
    """The listener for leaf nodes and the hubs to dial."""
    if not isinstance(entry.value.data, dict):
        raise entry.problem(f"Expected map to define a leafnode, got {go_type(entry.value.data)}")
    options = assemble(LeafnodesOptions(), read_block(entry.value.data, _RULES, entry.reading))
    return replace(options, remotes=tuple(_with_default_dial(remote, options) for remote in options.remotes))


def _with_default_dial(remote: RemoteOptions, options: LeafnodesOptions) -> RemoteOptions:
    if remote.dial_timeout_ns == RemoteOptions().dial_timeout_ns:
        return replace(remote, dial_timeout_ns=options.dial_timeout_ns)
    return remote


def _unknown_in_remote(entry: Entry) -> None:
    _refuse("remote", entry)


def _unknown_in_proxy(entry: Entry) -> None:
    _refuse("remote proxy", entry)


def _refuse(block: str, entry: Entry) -> None:
    refuse_unsupported(block, entry)
    if not is_switched_off(block, entry):
        unknown_field(entry)


def _listen(entry: Entry) -> Fields:
    host, port = host_port(entry)
    return {"host": host or LeafnodesOptions().host, "port": port}


def _authorization(entry: Entry) -> Fields:
    fields = read_block(map_of(entry.value), _AUTHORIZATION_RULES, entry.reading)
    single = LeafUserOptions(
        user=str(fields.pop("user", "")), password=str(fields.pop("password", "")), nkey=str(fields.pop("nkey", "")),
        account=str(fields.get("account", "")),
    )  # fmt: skip
    proxied = bool(fields.pop("proxy_required", False))
    if single.nkey and single.user:
        raise entry.problem("can not have a user/pass and nkey")
    if (single.user or single.nkey) and "users" in fields:
        raise entry.problem(f"can not have a single {'nkey' if single.nkey else 'user/pass'} and a users array")
    if single.user or single.nkey:
        fields["users"] = (single,)
    if proxied:
        users = fields.get("users", ())
        if not isinstance(users, tuple) or not users:
            raise entry.problem("proxy_required is about users of the same block, and there are none")
        fields["users"] = tuple(replace(user, proxy_required=True) for user in users)
    return fields


def _nkey(entry: Entry) -> str:
    from services.shared.identity.nkeys import KeyKind, is_public  # Only files with nkeys pay for it.

    key = string(entry)
    if not is_public(key, KeyKind.USER):
        raise entry.problem("Not a valid public nkey for leafnode authorization")
    return key


def _users(entry: Entry) -> tuple[LeafUserOptions, ...]:
    users: list[LeafUserOptions] = []
    if not isinstance(entry.value.data, list):
        raise entry.problem(f"Expected users field to be an array, got {show(entry.value.data)}")
    for element in entry.value.data:
        user = assemble(LeafUserOptions(), read_block(map_of(element), _USER_RULES, entry.reading))
        if not user.user:
            raise OptionProblem("leafnode authorization user requires a username", at=element.at)
        if user.user in {known.user for known in users}:
            raise OptionProblem(f"duplicate user {quote(user.user)} detected in leafnode authorization", at=element.at)
        users.append(user)
    return tuple(users)


def _timeout(entry: Entry) -> int:
    timeout_ns = seconds_or_duration(entry, what="leafnode authorization")
    warn_high_timeout(entry, timeout_ns=timeout_ns)
    return timeout_ns


def _min_version(entry: Entry) -> str:
    text = string(entry)
    found = _VERSION.fullmatch(text)
    if found is None:
        raise entry.problem("invalid leafnode's minimum version: invalid semver")
    if tuple(int(part) for part in found.groups()[:3]) < _OLDEST_MIN_VERSION:
        raise entry.problem("the minimum version should be at least 2.8.0")
    return text


def _remotes(entry: Entry) -> tuple[RemoteOptions, ...]:
    if not isinstance(entry.value.data, list):
        raise entry.problem(f"Expected remotes field to be an array, got {go_type(entry.value.data)}")
    return tuple(_remote(element, entry.reading) for element in entry.value.data)


def _remote(element: Value, reading: Reading) -> RemoteOptions:
    if not isinstance(element.data, dict):
        raise OptionProblem(
            f"Expected remote leafnode entry to be a map/struct, got {go_type(element.data)}", at=element.at
        )
    refused_before = reading.problems.refused
    remote = assemble(RemoteOptions(), read_block(element.data, _REMOTE_RULES, reading, unknown=_unknown_in_remote))
    if not remote.urls and reading.problems.refused == refused_before:
        raise OptionProblem("leafnode remote has no urls", at=element.at)
    if remote.proxy.url and remote.tls is None:
        _check_tunnel(remote, at=element)
    if remote.credentials and remote.nkey_seed:
        raise OptionProblem("Remote leafnode can not have both creds and nkey defined", at=element.at)
    return remote


def _check_tunnel(remote: RemoteOptions, *, at: Value) -> None:
    for text in remote.urls:
        url = parse_leaf_url(text)
        if url.websocket and url.tls:
            raise OptionProblem(
                f"proxy is configured but remote URL {shown_leaf_url(text)} requires TLS and no TLS configuration is "
                "provided. When using proxy with TLS endpoints, ensure TLS is properly configured for the leafnode remote",
                at=at.at,
            )


def _proxy(entry: Entry) -> RemoteProxyOptions:
    if not isinstance(entry.value.data, dict):
        raise entry.problem(f"Expected proxy to be a map, got {go_type(entry.value.data)}")
    fields = read_block(entry.value.data, _PROXY_RULES, entry.reading, unknown=_unknown_in_proxy)
    proxy = assemble(RemoteProxyOptions(), fields)
    if not proxy.url:
        if proxy != RemoteProxyOptions():
            raise entry.problem("proxy URL must be specified when other proxy options are set")
        return proxy
    scheme, _, rest = proxy.url.partition("://")
    if scheme not in ("http", "https"):
        raise entry.problem(f"proxy URL scheme must be http or https, got: {scheme}")
    try:
        host = urlsplit(proxy.url).hostname
    except ValueError:
        host = None
    if not rest or not host:
        raise entry.problem("proxy URL must specify a host")
    if scheme == "https":
        raise entry.problem("an https proxy is not supported yet: proxies are spoken to in clear")
    if bool(proxy.username) != bool(proxy.password):
        raise entry.problem("proxy username and password must both be specified or both be empty")
    return proxy


def _compression(entry: Entry) -> CompressionOptions:
    # Imported here: few say anything of it.
    from services.shared.config.schema_compression import compression

    return compression(entry, default="s2_auto", on="s2_auto")


def _tls(entry: Entry) -> TlsOptions:
    # Imported here: only these read certificates.
    from services.shared.config.schema_tls import tls

    return tls(entry)


def _proxy_timeout(entry: Entry) -> int:
    if not isinstance(entry.value.data, str):
        problems, what = entry.reading.problems, "proxy timeout should be converted to a duration"
        problems.warn("proxy timeout", what, at=entry.value.at)
        return integer(entry) * SECOND
    return duration(entry)


def _urls(entry: Entry) -> tuple[str, ...]:
    if isinstance(entry.value.data, str):
        return (_checked(entry.value),)
    if not isinstance(entry.value.data, list):
        raise entry.problem(f"Expected remote leafnode url to be an array or string, got {show(entry.value.data)}")
    urls: list[str] = []
    for element in entry.value.data:
        url = _checked(element)
        if url in urls:
            warning = "Duplicate leafnode entry detected"
            entry.reading.problems.warn(shown_leaf_url(url), warning, at=element.at)
            continue
        urls.append(url)
    return tuple(urls)


def _checked(element: Value) -> str:
    text = string_of(element)
    try:
        parse_leaf_url(text)
    except ValueError as error:
        raise OptionProblem(str(error), at=element.at) from None
    return text


def _seed(entry: Entry) -> str:
    from services.shared.identity.nkeys import KeyKind, decode_seed  # Only files with nkeys pay for it.

    seed = string(entry)
    try:
        decode_seed(seed, KeyKind.USER)
    except ValueError:
        raise entry.problem("Remote leafnode nkey is not a valid seed") from None
    return seed


def _path(entry: Entry) -> str:
    import os.path  # Rare.

    return os.path.expandvars(os.path.expanduser(string(entry)))


_RULES: Final = table(
    ("listen", "*", _listen),
    ("host net", "host", string),
    ("port", "port", integer),
    ("advertise leafnode_advertise", "advertise", string),
    ("no_advertise", "no_advertise", boolean),
    ("authorization authentication", "*", _authorization),
    ("min_version minimum_version", "min_version", _min_version),
    ("isolate_leafnode_interest isolate", "isolate", boolean),
    ("reconnect reconnect_delay reconnect_interval", "reconnect_ns", duration),
    ("dial_timeout", "dial_timeout_ns", duration),
    ("write_deadline", "write_deadline_ns", duration),
    ("write_timeout", "write_timeout", write_timeout),
    ("compression", "compression", _compression),
    ("tls", "tls", _tls),
    ("remotes", "remotes", _remotes),
)
_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("nkey", "nkey", _nkey),
    ("timeout", "auth_timeout_ns", _timeout),
    ("account", "account", string),
    ("users", "users", _users),
    ("proxy_required", "proxy_required", boolean),
)
_USER_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", string),
    ("account", "account", string),
    ("proxy_required", "proxy_required", boolean),
)
_REMOTE_RULES: Final = table(
    ("url urls", "urls", _urls),
    ("account local", "account", string),
    ("credentials creds", "credentials", _path),
    ("nkey seed", "nkey_seed", _seed),
    ("hub", "hub", boolean),
    ("deny_imports deny_import", "deny_imports", subjects),
    ("deny_exports deny_export", "deny_exports", subjects),
    ("no_randomize dont_randomize", "no_randomize", boolean),
    ("first_info_timeout", "first_info_timeout_ns", duration),
    ("dial_timeout", "dial_timeout_ns", duration),
    ("disabled", "disabled", boolean),
    ("isolate_leafnode_interest isolate", "isolate", boolean),
    ("request_isolation", "request_isolation", boolean),
    ("ignore_discovered_servers", "ignore_discovered_servers", boolean),
    ("compression", "compression", _compression),
    ("tls", "tls", _tls),
    ("ws_compression ws_compress websocket_compress websocket_compression", "ws_compression", boolean),
    ("ws_no_masking websocket_no_masking", "ws_no_masking", boolean),
    ("proxy", "proxy", _proxy),
)
_PROXY_RULES: Final = table(
    ("url", "url", string),
    ("username", "username", string),
    ("password", "password", string),
    ("timeout", "timeout_ns", _proxy_timeout),
)
