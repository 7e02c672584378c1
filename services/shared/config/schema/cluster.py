"""Schema of the `cluster` block."""

from __future__ import annotations

from typing import Final

from natsfleet.shared.config.nested_fields import Fields
from natsfleet.shared.config.options.cluster import ROUTE_PING_INTERVAL_MAX_NS, ClusterOptions, CompressionOptions
from natsfleet.shared.config.schema.links import UrlRules, refuse_client_logins
from natsfleet.shared.config.schema.rules import (
    Entry,
    as_map,
    as_string,
    authorization_timeout,
    derive_table,
    duration,
    go_type,
    integer,
    listen,
    read_block,
    read_record,
    string,
    table,
)
from natsfleet.shared.config.urls import parse_route_url, redact_url
from natsfleet.shared.identity.permissions import Permissions
from natsfleet.shared.wire.times import format_go_duration

POOL_SIZE_MAX: Final = 64
"""Maximum routes per peer. Each one uses resources on both servers."""


def parse_cluster(entry: Entry) -> ClusterOptions:
    return read_record(entry, ClusterOptions(), _RULES, expected="Expected map to define cluster")


def parse_name(entry: Entry) -> str:
    name = string(entry)
    if " " in name:
        raise entry.error("cluster name cannot contain spaces")
    if name == "_":
        raise entry.error("cluster name is reserved")
    return name


def _authorization(entry: Entry) -> Fields:
    block = as_map(entry.value)
    refuse_client_logins(entry, block_name="Cluster")
    if "permissions" in {key.lower() for key in block}:
        entry.context.diagnostics.warn(
            entry.key, 'setting "permissions" within cluster authorization block is deprecated', at=entry.value.at
        )
    return read_block(block, _AUTHORIZATION_RULES, entry.context)


def parse_routes(entry: Entry) -> tuple[str, ...]:
    return UrlRules("route", parse_route_url, redact_url).many(entry)


def _password(entry: Entry) -> str:
    if not (password := string(entry)):
        raise entry.error("the password of routes must not be empty")
    return password


def _alternate_password(entry: Entry) -> str:
    from natsfleet.shared.identity.passwords import is_bcrypt

    if is_bcrypt(password := string(entry)):
        raise entry.error("alternate_password cannot be a bcrypt hash")
    return password


def parse_route_permissions(entry: Entry) -> Permissions:
    from natsfleet.shared.config.schema.permissions import parse_permissions

    parsed = parse_permissions(entry)
    if parsed.responses is not None:
        raise entry.error("allow_responses is not supported in cluster permissions")
    return parsed


def parse_route_compression(entry: Entry) -> CompressionOptions:
    from natsfleet.shared.config.schema.compression import parse_compression

    return parse_compression(entry, default="accept", on="s2_fast")


def parse_ping_interval(entry: Entry) -> int:
    interval = duration(entry)
    if interval > ROUTE_PING_INTERVAL_MAX_NS:
        longest = format_go_duration(ROUTE_PING_INTERVAL_MAX_NS)
        text = f"Cluster 'ping_interval' will reset to {longest} which is the max for routes"
        entry.context.diagnostics.warn_value(text, at=entry.value.at)
    return interval


def parse_pool_size(entry: Entry) -> int:
    """Parse `pool_size`: 0 selects the default, and a negative value disables pooling."""
    size = integer(entry) or ClusterOptions().pool_size
    if size > POOL_SIZE_MAX:
        raise entry.error(f"pool_size of {size} is too large: at most {POOL_SIZE_MAX} connections")
    return max(size, -1)


def parse_accounts(entry: Entry) -> tuple[str, ...]:
    if isinstance(entry.value.data, str):
        return (entry.value.data,)
    if not isinstance(entry.value.data, list):
        raise entry.error(f"error parsing accounts: unsupported type {go_type(entry.value.data)}")
    return tuple(as_string(element) for element in entry.value.data)


_RULES: Final = derive_table(ClusterOptions) | table(
    ("listen", "*", listen),
    ("authorization authentication", "*", _authorization),
)
_AUTHORIZATION_RULES: Final = table(
    ("user username", "user", string),
    ("password pass", "password", _password),
    ("alternate_password", "alternate_password", _alternate_password),
    ("timeout", "auth_timeout_ns", authorization_timeout),
    ("permissions", "permissions", parse_route_permissions),
)
