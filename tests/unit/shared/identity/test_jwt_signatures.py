"""Remembered JWT signatures."""

from __future__ import annotations

from services.shared.identity.jwt_signatures import ALGORITHM, has_valid_signature
from tests.kit.call_counts import count_calls
from tests.kit.jwts import Issuer, user_jwt

ACCOUNT, OTHER, USER = Issuer("account"), Issuer("account"), Issuer("user")


def is_valid(token: str, *, issuer: Issuer = ACCOUNT, is_v1: bool = False) -> bool:
    return has_valid_signature(token, issuer=issuer.public, algorithm=ALGORITHM, is_v1=is_v1)


def test_valid_signature_is_verified_once() -> None:
    token = user_jwt(Issuer("user"), ACCOUNT)
    first, second = (count_calls(lambda: is_valid(token)) for _ in range(2))
    assert is_valid(token) and second < 20 < first


def test_remembered_signature_validates_nothing_else() -> None:
    token, other = user_jwt(USER, ACCOUNT), user_jwt(USER, ACCOUNT, bearer_token=True)
    assert is_valid(token) and is_valid(other)
    exchanged = f"{other.rpartition('.')[0]}.{token.rpartition('.')[2]}"
    for _ in range(2):
        assert not is_valid(exchanged)
        assert not is_valid(token, issuer=OTHER)
        assert not is_valid(token, is_v1=True)
