"""User permission records. The engine compiles them and enforces them per message."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

RESPONSES_MAX_DEFAULT: Final = 1
RESPONSES_EXPIRES_NS_DEFAULT: Final = 120_000_000_000
UNLIMITED: Final = -1


class SubjectPermission(Struct, frozen=True, kw_only=True):
    """Publish or subscribe permissions. An `allow` of None allows everything; `deny` takes precedence.

    Entries may contain wildcards, and subscribe entries may be `"subject queue"`.
    """

    allow: tuple[str, ...] | None = None
    deny: tuple[str, ...] = ()


class ResponsePermission(Struct, frozen=True, kw_only=True):
    """Permission to publish to the reply subjects of received requests. Negative values mean unlimited."""

    max_msgs: int = RESPONSES_MAX_DEFAULT
    expires_ns: int = RESPONSES_EXPIRES_NS_DEFAULT


class Permissions(Struct, frozen=True, kw_only=True):
    """A user's permissions. A `publish` or `subscribe` of None is unrestricted."""

    publish: SubjectPermission | None = None
    subscribe: SubjectPermission | None = None
    responses: ResponsePermission | None = None
    read_deny: tuple[str, ...] | None = None
    """Replaces the subscribe deny list where an account restricts stream reads."""
