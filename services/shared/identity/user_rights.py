"""What the JWT of a user, or the template of a scoped signing key, allows (reference: security 3.4, 3.5). Pure.

Everything that a user may be limited by is read; a member of the wrong form refuses the whole claim.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from ipaddress import ip_address, ip_network
from typing import Any, Final

from msgspec import Struct

from services.shared.identity.claims import member, objects, texts
from services.shared.identity.errors import ClaimsError
from services.shared.identity.permissions import (
    RESPONSES_EXPIRES_NS_DEFAULT,
    RESPONSES_MAX_DEFAULT,
    UNLIMITED,
    Permissions,
    ResponsePermission,
    SubjectPermission,
)
from services.shared.subjects.tokens import is_valid_subject
from services.shared.wire.quote import quote

DAY_S: Final = 86_400
_TIME: Final = re.compile(r"([01]\d|2[0-3]):([0-5]\d):([0-5]\d)")
_MEMBERS: Final = (
    "pub", "sub", "resp", "src", "times", "times_location", "subs", "data", "payload", "bearer_token", "proxy_required",
    "allowed_connection_types",
)  # fmt: skip


class TimeRange(Struct, frozen=True, kw_only=True):
    """A part of each day, in seconds from midnight; one that ends before it starts ends on the next day."""

    start_s: int
    end_s: int


class UserRights(Struct, frozen=True, kw_only=True):
    """What a user may do, from where, and when. Empty tuples limit nothing; -1 is unlimited."""

    permissions: Permissions | None = None
    max_subscriptions: int = UNLIMITED
    max_payload_bytes: int = UNLIMITED
    bearer: bool = False
    proxy_required: bool = False
    connection_types: tuple[str, ...] = ()
    sources: tuple[str, ...] = ()
    times: tuple[TimeRange, ...] = ()
    times_location: str = ""

    def admits_address(self, address: str) -> bool:
        """May the user come from this IP address?"""
        if not self.sources:
            return True
        try:
            found = ip_address(address)
        except ValueError:
            return False
        mapped = getattr(found, "ipv4_mapped", None)
        return any((mapped or found) in ip_network(source, strict=False) for source in self.sources)


def has_rights(nats: Mapping[str, Any]) -> bool:
    """Does a claim say anything of its own? That of a user with a scoped signing key may not."""
    return any(nats.get(name) not in (None, "", 0, False, [], {}) for name in _MEMBERS)


def read_rights(nats: Mapping[str, Any], *, version: int) -> UserRights:
    """The rights of a claim; raises ClaimsError. Limits that the first version leaves out are none, later ones are zero."""
    limits = {name: nats.get(name, UNLIMITED if version == 1 else 0) for name in ("subs", "payload")}
    return UserRights(
        permissions=read_permissions(nats),
        max_subscriptions=_limit(limits, "subs"),
        max_payload_bytes=_limit(limits, "payload"),
        bearer=member(nats, "bearer_token", bool),
        proxy_required=member(nats, "proxy_required", bool),
        connection_types=tuple(name.upper() for name in texts(nats, "allowed_connection_types")),
        sources=_sources(nats),
        times=tuple(_times(nats)),
        times_location=member(nats, "times_location", str),
    )


def read_permissions(nats: Mapping[str, Any]) -> Permissions | None:
    """`pub`, `sub` and `resp`; None where they say nothing."""
    publish, subscribe = _direction(nats, "pub", queues=False), _direction(nats, "sub", queues=True)
    responses = _responses(member(nats, "resp", dict)) if nats.get("resp") is not None else None
    if publish is None and subscribe is None and responses is None:
        return None
    return Permissions(publish=publish, subscribe=subscribe, responses=responses)


def _direction(nats: Mapping[str, Any], name: str, *, queues: bool) -> SubjectPermission | None:
    block = member(nats, name, dict)
    allow, deny = texts(block, "allow"), texts(block, "deny")
    for subject in (*allow, *deny):
        parts = subject.split(" ")
        if not all(map(is_valid_subject, parts)) or len(parts) > (2 if queues else 1):
            raise ClaimsError(f"subject {quote(subject)} is not a valid subject")
    return SubjectPermission(allow=allow or None, deny=deny) if allow or deny else None


def _responses(block: Mapping[str, Any]) -> ResponsePermission:
    return ResponsePermission(
        max_msgs=member(block, "max", int) or RESPONSES_MAX_DEFAULT,
        expires_ns=member(block, "ttl", int) or RESPONSES_EXPIRES_NS_DEFAULT,
    )


def _limit(limits: Mapping[str, Any], name: str) -> int:
    return max(member(limits, name, int), UNLIMITED)


def _sources(nats: Mapping[str, Any]) -> tuple[str, ...]:
    """Networks, as a list or as one text with commas."""
    given = nats.get("src")
    sources = tuple(filter(None, given.split(","))) if isinstance(given, str) else texts(nats, "src")
    for source in sources:
        try:
            if "/" not in source:
                raise ValueError(source)
            ip_network(source, strict=False)
        except ValueError:
            raise ClaimsError(f"invalid cidr {quote(source)} in user src limits") from None
    return sources


def _times(nats: Mapping[str, Any]) -> Iterator[TimeRange]:
    for block in objects(nats, "times"):
        yield TimeRange(start_s=_second(member(block, "start", str)), end_s=_second(member(block, "end", str)))


def _second(text: str) -> int:
    found = _TIME.fullmatch(text)
    if found is None:
        raise ClaimsError(f"invalid time {quote(text)} in user times, wanted HH:MM:SS")
    hours, minutes, seconds = map(int, found.groups())
    return (hours * 60 + minutes) * 60 + seconds
