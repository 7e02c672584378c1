"""Permissions and limits from a user JWT or a scoped signing key template.

One malformed field invalidates the whole JWT.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final

from msgspec import Struct

from natsfleet.shared.identity.claim_rules import permission_errors
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import get_claim, get_objects, get_strings
from natsfleet.shared.identity.permissions import (
    RESPONSES_EXPIRES_NS_DEFAULT,
    RESPONSES_MAX_DEFAULT,
    UNLIMITED,
    Permissions,
    ResponsePermission,
    SubjectPermission,
)
from natsfleet.shared.wire.quote import quote

LIMIT_MAX: Final = (1 << 31) - 1
_TIME: Final = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9]):([0-5][0-9])")
_LIMIT_CLAIMS: Final = (
    "pub",
    "sub",
    "src",
    "times",
    "times_location",
    "subs",
    "data",
    "payload",
    "bearer_token",
    "proxy_required",
    "allowed_connection_types",
)


class TimeRange(Struct, frozen=True, kw_only=True):
    """A daily time range in seconds since midnight. It spans midnight if the end is before the start."""

    start_s: int
    end_s: int


class UserLimits(Struct, frozen=True, kw_only=True):
    """A user's permissions and connection limits. Empty tuples and -1 mean unrestricted."""

    permissions: Permissions | None = None
    max_subscriptions: int = UNLIMITED
    max_payload_bytes: int = UNLIMITED
    bearer: bool = False
    proxy_required: bool = False
    connection_types: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    times: tuple[TimeRange, ...] = ()
    times_location: str = ""

    def allows_address(self, address: str) -> bool:
        """Return whether the user may connect from this IP address."""
        if not self.sources:
            return True
        try:
            parsed = ip_address(address)
        except ValueError:
            return False
        mapped = getattr(parsed, "ipv4_mapped", None)
        return any((mapped or parsed) in ip_network(source, strict=False) for source in self.sources)


def has_user_limits(nats: Mapping[str, Any]) -> bool:
    """Return whether the claims set any permission or limit. Users issued by a scoped signing key must not."""
    return nats.get("resp") is not None or any(
        nats.get(name) not in (None, "", 0, False, [], {}) for name in _LIMIT_CLAIMS
    )


def parse_user_limits(nats: Mapping[str, Any], *, version: int) -> UserLimits:
    """Parse user limits, or raise ClaimsError. A missing limit is unlimited in version 1 and zero in later versions."""
    limits = {name: nats.get(name, UNLIMITED if version == 1 else 0) for name in ("subs", "payload")}
    return UserLimits(
        permissions=parse_permission_claims(nats),
        max_subscriptions=get_limit(limits, "subs"),
        max_payload_bytes=get_limit(limits, "payload"),
        bearer=get_claim(nats, "bearer_token", bool),
        proxy_required=get_claim(nats, "proxy_required", bool),
        connection_types=tuple(name.upper() for name in get_strings(nats, "allowed_connection_types")),
        sources=_sources(nats),
        times=tuple(_times(nats)),
        times_location=_time_zone(nats),
    )


def parse_permission_claims(nats: Mapping[str, Any]) -> Permissions | None:
    """Parse `pub`, `sub` and `resp`. Return None if all are unset."""
    if error := next(permission_errors(nats), ""):
        raise ClaimsError(error)
    publish, subscribe = _direction(nats, "pub"), _direction(nats, "sub")
    responses = _responses(get_claim(nats, "resp", dict)) if nats.get("resp") is not None else None
    if publish is None and subscribe is None and responses is None:
        return None
    return Permissions(publish=publish, subscribe=subscribe, responses=responses)


def _direction(nats: Mapping[str, Any], name: str) -> SubjectPermission | None:
    block = get_claim(nats, name, dict)
    allow, deny = get_strings(block, "allow"), get_strings(block, "deny")
    return SubjectPermission(allow=allow or None, deny=deny) if allow or deny else None


def _responses(block: Mapping[str, Any]) -> ResponsePermission:
    return ResponsePermission(
        max_msgs=get_claim(block, "max", int) or RESPONSES_MAX_DEFAULT,
        expires_ns=get_claim(block, "ttl", int) or RESPONSES_EXPIRES_NS_DEFAULT,
    )


def get_limit(limits: Mapping[str, Any], name: str) -> int:
    """Return a connection, subscription or payload limit. Only -1 is unlimited; other negative values allow nothing."""
    value = get_claim(limits, name, int)
    return value if value == UNLIMITED else max(min(value, LIMIT_MAX), 0)


def _time_zone(nats: Mapping[str, Any]) -> str:
    """Return the IANA name in `times_location`, or an empty string for the server's time zone."""
    name = get_claim(nats, "times_location", str)
    if name in ("", "Local"):
        return ""
    from zoneinfo import ZoneInfo, ZoneInfoNotFoundError  # Lazy import: rarely used.

    try:
        ZoneInfo(name)
    except (ZoneInfoNotFoundError, ValueError, OSError):  # OSError: the name is a directory
        raise ClaimsError(f"could not parse iana time zone by name: unknown time zone {quote(name)}") from None
    return name


def _sources(nats: Mapping[str, Any]) -> tuple[str, ...]:
    """Parse `src`: CIDR networks as a list or a comma-separated string."""
    raw = nats.get("src")
    sources = tuple(filter(None, map(str.strip, raw.split(",")))) if isinstance(raw, str) else get_strings(nats, "src")
    for source in sources:
        try:
            if not source.partition("/")[2].isdigit():
                raise ValueError(source)
            ip_network(source, strict=False)
        except ValueError:
            raise ClaimsError(f"invalid cidr {quote(source)} in user src limits") from None
    return sources


def _times(nats: Mapping[str, Any]) -> Iterator[TimeRange]:
    for block in get_objects(nats, "times"):
        yield TimeRange(
            start_s=_parse_time_of_day(get_claim(block, "start", str)),
            end_s=_parse_time_of_day(get_claim(block, "end", str)),
        )


def _parse_time_of_day(text: str) -> int:
    parsed = _TIME.fullmatch(text)
    if parsed is None:
        raise ClaimsError(f"invalid time {quote(text)} in user times, expected HH:MM:SS")
    hours, minutes, seconds = map(int, parsed.groups())
    return (hours * 60 + minutes) * 60 + seconds
