"""Where the kinds of resolvers differ in what they hear and how they answer (reference: security 6.2, 6.4, 6.5)."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from services.shared.config.options.operators import OperatorOptions

_ABOUT: Final = ("$SYS.REQ.ACCOUNT.*.CLAIMS.UPDATE", "$SYS.ACCOUNT.*.CLAIMS.UPDATE")


class Manner(Struct, frozen=True, kw_only=True):
    """`subjects` are those of requests, with their queue groups. The other texts begin an answer or are all of it.

    With `skipped` only accounts that are in force follow what is sent. A `stranger` is a JWT that no trusted operator has
    issued.
    """

    subjects: tuple[tuple[str, str], ...]
    updated: str
    failed: str = "jwt update resulted in error"
    invalid: str = "jwt validation failed"
    skipped: str = ""
    stranger: str = "issuer is not trusted"


FULL: Final = Manner(
    subjects=(
        ("$SYS.REQ.CLAIMS.UPDATE", ""),
        ("$SYS.REQ.CLAIMS.LIST", ""),
        ("$SYS.REQ.CLAIMS.DELETE", ""),
        *((subject, "") for subject in (*_ABOUT, "$SYS.REQ.ACCOUNT.*.CLAIMS.LOOKUP")),
        ("$SYS.REQ.CLAIMS.PACK", "responder"),
    ),
    updated="jwt updated",
)
CACHE: Final = Manner(
    subjects=(
        ("$SYS.REQ.CLAIMS.UPDATE", ""),
        ("$SYS.REQ.CLAIMS.LIST", ""),
        ("$SYS.REQ.CLAIMS.DELETE", ""),
        *((subject, "") for subject in _ABOUT),
    ),
    updated="jwt updated cache",
    failed="jwt update cache resulted in error",
    invalid="jwt update cache validation failed",
    skipped="jwt update cache skipped",
)
WEB: Final = Manner(
    subjects=tuple((subject, "") for subject in _ABOUT),
    updated="jwt updated",
    skipped="jwt update skipped",
    stranger="account validation failed",
)


def manner(operators: OperatorOptions) -> Manner:
    """How the resolver of these options behaves."""
    if operators.url:
        return WEB
    return CACHE if operators.directory is not None and operators.directory.is_cache else FULL
