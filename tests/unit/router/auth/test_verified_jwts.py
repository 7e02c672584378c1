"""The cache of verified user JWTs."""

from __future__ import annotations

import json
from typing import Any

import pytest

from natsfleet.router.auth.jwt_validation import VerifiedJwts
from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_validation import verify_jwt
from tests.kit.call_counts import count_calls
from tests.kit.jwts import Issuer, account_jwt, user_jwt

ACCOUNT, USER = Issuer("account"), Issuer("user")


def is_cached(cache: VerifiedJwts, token: str) -> bool:
    return count_calls(lambda: cache.verify(token)) < 20


@pytest.mark.parametrize("unknown", [None, "é\n", 1.5, 1 << 70, json.loads("[" * 200 + "]" * 200)])
def test_cached_claims_equal_verified_ones(unknown: Any) -> None:
    cache, token = VerifiedJwts(), user_jwt(USER, ACCOUNT, pub={"Deny": ["a"]}, members={"exp": 7, "other": unknown})
    assert not is_cached(cache, token)
    assert cache.verify(token) == verify_jwt(token, "user")
    assert is_cached(cache, token)


def test_cached_token_validates_no_other() -> None:
    cache, token, other = VerifiedJwts(), user_jwt(USER, ACCOUNT), user_jwt(USER, ACCOUNT, bearer_token=True)
    assert cache.verify(token) != cache.verify(other)
    exchanged = f"{other.rpartition('.')[0]}.{token.rpartition('.')[2]}"
    for invalid in 2 * (exchanged, token[:-1], f"{token}\ud800", account_jwt(ACCOUNT, ACCOUNT)):
        with pytest.raises(ClaimsError):
            cache.verify(invalid)


def test_least_recently_used_token_is_evicted() -> None:
    cache = VerifiedJwts(bytes_max=12_000)
    first, second, third = (user_jwt(USER, ACCOUNT, members={"other": letter * 4_000}) for letter in "abc")
    for token in (first, second, first, third):
        cache.verify(token)
    assert [is_cached(cache, token) for token in (first, third, second)] == [True, True, False]
