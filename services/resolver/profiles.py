"""Subscriptions and response messages of the full, cache, URL and memory resolver types."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.shared.config.options.operators import OperatorOptions

_ACCOUNT_UPDATE_SUBJECTS: Final = ("$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE", "$SYS.ACCOUNT.*.CLAIMS.UPDATE")


class ResolverProfile(Struct, frozen=True, kw_only=True):
    """`subjects` lists (subject, queue group) pairs. The other fields are response messages or their prefixes.

    If `skipped` is set, updates to inactive accounts are ignored with that message.
    """

    subjects: tuple[tuple[str, str], ...]
    updated: str
    failed: str = "jwt update resulted in error"
    invalid: str = "jwt validation failed"
    skipped: str = ""
    untrusted_issuer: str = "issuer is not trusted"


FULL: Final = ResolverProfile(
    subjects=(
        ("$SYS.REQ.CLAIMS.UPDATE", ""),
        ("$SYS.REQ.CLAIMS.LIST", ""),
        ("$SYS.REQ.CLAIMS.DELETE", ""),
        *((subject, "") for subject in (*_ACCOUNT_UPDATE_SUBJECTS, "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP")),
        ("$SYS.REQ.CLAIMS.PACK", "responder"),
    ),
    updated="jwt updated",
)
CACHE: Final = ResolverProfile(
    subjects=(
        ("$SYS.REQ.CLAIMS.UPDATE", ""),
        ("$SYS.REQ.CLAIMS.LIST", ""),
        ("$SYS.REQ.CLAIMS.DELETE", ""),
        *((subject, "") for subject in _ACCOUNT_UPDATE_SUBJECTS),
    ),
    updated="jwt updated cache",
    failed="jwt update cache resulted in error",
    invalid="jwt update cache validation failed",
    skipped="jwt update cache skipped",
)
URL_OR_MEMORY: Final = ResolverProfile(
    subjects=tuple((subject, "") for subject in _ACCOUNT_UPDATE_SUBJECTS),
    updated="jwt updated",
    skipped="jwt update skipped",
    untrusted_issuer="account validation failed",
)


def select_profile(operators: OperatorOptions) -> ResolverProfile:
    """Return the profile for the configured resolver type."""
    if operators.directory is None:
        return URL_OR_MEMORY
    return CACHE if operators.directory.is_cache else FULL
