"""Key pairs that are generated once and shared by all rows."""

from __future__ import annotations

from functools import cache

from tests.kit.jwts import Issuer


@cache
def _issuer(kind: str, number: int) -> Issuer:
    return Issuer(kind)


def issuers(kind: str, count: int) -> list[Issuer]:
    return [_issuer(kind, number) for number in range(count)]


def public_keys(kind: str, count: int) -> list[str]:
    return [issuer.public for issuer in issuers(kind, count)]
