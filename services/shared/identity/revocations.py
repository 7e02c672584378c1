"""Revocation lists of users and activation tokens."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Mapping
from typing import Any, Final, NamedTuple, TypeAlias

from services.shared.identity.jwt_validation import get_claim

ALL_KEYS: Final = "*"


class Revocation(NamedTuple):
    """Revokes the tokens for `key` that were issued up to `until_s`, in Unix seconds."""

    key: str
    until_s: int


Revocations: TypeAlias = tuple[Revocation, ...]
"""Sorted by key, so that a long list does not slow down logins."""


def parse_revocations(block: Mapping[str, Any]) -> Revocations:
    """Parse the `revocations` claim of an account or export."""
    times = get_claim(block, "revocations", dict)
    return tuple(sorted(Revocation(key, get_claim(times, key, int)) for key in times))


def is_revoked(revocations: Revocations, subject: str, *, issued_s: int) -> bool:
    """Return whether a revocation for `subject`, or for all keys, covers the issue time."""
    for key in (subject, ALL_KEYS):
        index = bisect_left(revocations, (key, issued_s))
        if index < len(revocations) and revocations[index][0] == key:
            return True
    return False
