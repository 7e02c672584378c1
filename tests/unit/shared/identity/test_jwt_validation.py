"""JWT verification and user limits."""

from __future__ import annotations

from typing import Any

import jwt as pyjwt
import pytest

from natsfleet.shared.identity.errors import ClaimsError
from natsfleet.shared.identity.jwt_signatures import issue_jwt
from natsfleet.shared.identity.jwt_validation import extract_jwt, verify_jwt
from natsfleet.shared.identity.permissions import Permissions, ResponsePermission, SubjectPermission
from natsfleet.shared.identity.user_limits import TimeRange, UserLimits, has_user_limits, parse_user_limits
from tests.kit.jwts import Issuer, account_jwt, operator_jwt, user_jwt
from tests.kit.user_keys import encode_base64url

OPERATOR, ACCOUNT, USER = Issuer("operator"), Issuer("account"), Issuer("user")


def test_standard_claims() -> None:
    jwt = user_jwt(USER, ACCOUNT, members={"name": "bob", "iat": 5, "exp": 10, "nbf": 3}, tags=["a:b"])
    claims = verify_jwt(jwt, "user")
    assert (claims.subject, claims.issuer, claims.name) == (USER.public, ACCOUNT.public, "bob")
    assert (claims.issued_s, claims.expires_s, claims.not_before_s, claims.tags) == (5, 10, 3, ("a:b",))
    assert [claims.check_validity_period(now_s) for now_s in (2, 3, 10, 11)] == [
        "claim is not yet valid",
        "",
        "",
        "claim is expired",
    ]


def test_payload_matches_pyjwt() -> None:
    text = account_jwt(ACCOUNT, OPERATOR, name="\u00e4\u4e16")
    assert verify_jwt(text, "account").payload == pyjwt.decode(text, options={"verify_signature": False})


def test_lone_surrogate_is_replaced() -> None:
    assert verify_jwt(user_jwt(USER, ACCOUNT, members={"name": "a\ud800"}), "user").name == "a\ufffd"


def test_v1_signs_only_payload() -> None:
    payload = encode_base64url(
        f'{{"iss":"{ACCOUNT.public}","sub":"{USER.public}","type":"user","issuer_account":"A","nats":{{}}}}'.encode()
    )
    header = encode_base64url(b'{"typ":"jwt","alg":"ed25519"}')
    jwt = f"{header}.{payload}.{ACCOUNT.sign(payload)}"
    claims = verify_jwt(jwt, "user")
    assert (claims.version, claims.nats["issuer_account"]) == (1, "A")


def test_jwt_is_extracted_from_decorated_file() -> None:
    jwt = operator_jwt(OPERATOR)
    decorated = f"-----BEGIN NATS OPERATOR JWT-----\n{jwt}\n------END NATS OPERATOR JWT------\n"
    assert extract_jwt(decorated) == extract_jwt(f"{jwt}\n") == jwt


@pytest.mark.parametrize(
    ("jwt", "reason"),
    [
        ("", "expected 3 chunks"),
        ("a.b.c", "JWT segment is not"),
        (operator_jwt(OPERATOR), "not user claim"),
        (user_jwt(USER, ACCOUNT, version=3), "newer version"),
        (user_jwt(USER, OPERATOR), "cannot issue user claims"),
        (user_jwt(USER, ACCOUNT) + "=", "claim failed V2 signature verification"),
        (user_jwt(USER, ACCOUNT, header={"typ": "JWT", "alg": "none"}), 'unexpected "none" algorithm'),
        (user_jwt(USER, ACCOUNT, header={"typ": "JWE", "alg": "ed25519"}), 'not supported type "JWE"'),
        (user_jwt(USER, ACCOUNT, members={"exp": "soon"}), 'claim "exp" must be an integer'),
        (user_jwt(USER, ACCOUNT, members={"exp": 1 << 70}), 'claim "exp" is out of range'),
        (user_jwt(USER, ACCOUNT, members={"name": float("nan")}), "JWT segment is not JSON"),
        ("x" * (1 << 21), "token size"),
    ],
)
def test_invalid_jwt_is_rejected(jwt: str, reason: str) -> None:
    with pytest.raises(ClaimsError, match=reason):
        verify_jwt(jwt, "user")


def test_signature_from_wrong_key_is_rejected() -> None:
    jwt = account_jwt(ACCOUNT, OPERATOR)
    head, payload, _ = jwt.split(".")
    with pytest.raises(ClaimsError, match="signature"):
        verify_jwt(f"{head}.{payload}.{USER.sign(f'{head}.{payload}')}", "account")


def test_parse_user_limits() -> None:
    nats = {
        "pub": {"allow": ["a.>"]},
        "sub": {"deny": ["b", "c q"]},
        "resp": {"max": 3},
        "subs": 5,
        "payload": -1,
        "src": "10.0.0.0/8,::1/128",
        "times": [{"start": "01:00:00", "end": "02:00:01"}],
        "bearer_token": True,
    }
    assert parse_user_limits(nats, version=2) == UserLimits(
        permissions=Permissions(
            publish=SubjectPermission(allow=("a.>",)),
            subscribe=SubjectPermission(deny=("b", "c q")),
            responses=ResponsePermission(max_msgs=3),
        ),
        max_subscriptions=5,
        max_payload_bytes=-1,
        bearer=True,
        sources=("10.0.0.0/8", "::1/128"),
        times=(TimeRange(start_s=3600, end_s=7201),),
    )


def test_source_check_handles_ipv4_mapped_addresses() -> None:
    limits = parse_user_limits({"src": ["10.0.0.0/8"]}, version=2)
    seen = {address: limits.allows_address(address) for address in ("10.1.2.3", "::ffff:10.1.2.3", "11.0.0.1", "?")}
    assert seen == {"10.1.2.3": True, "::ffff:10.1.2.3": True, "11.0.0.1": False, "?": False}


@pytest.mark.parametrize(
    "nats",
    [
        {"pub": {"allow": ["a q"]}},
        {"sub": {"allow": ["a..b"]}},
        {"sub": {"allow": ["a q..x"]}},
        {"sub": {"allow": "a"}},
        {"src": ["10.0.0.0"]},
        {"times": [{"start": "25:00:00", "end": "26:00:00"}]},
        {"subs": True},
    ],
)
def test_invalid_user_limits_are_rejected(nats: dict[str, Any]) -> None:
    with pytest.raises(ClaimsError):
        parse_user_limits(nats, version=2)


def test_explicit_unlimited_counts_as_limit() -> None:
    assert has_user_limits({"subs": -1})
    assert not has_user_limits({"pub": {}, "sub": {}, "issuer_account": "A", "version": 2})


def test_issued_jwt_verifies() -> None:
    nats = {"type": "authorization_response", "version": 2, "error": "no"}
    token = issue_jwt({"sub": USER.public, "aud": "N", "nats": nats}, seed=ACCOUNT.seed)
    claims = verify_jwt(token, "authorization_response")
    assert (claims.issuer, claims.subject, claims.audience, claims.nats) == (ACCOUNT.public, USER.public, "N", nats)
    signed, _, signature = token.rpartition(".")
    assert signature == ACCOUNT.sign(signed)


@pytest.mark.parametrize("algorithm", ["ed25519", "ed25519-nkey", "ED25519-Nkey"])
def test_claims_version_selects_the_signed_bytes_under_any_algorithm_name(algorithm: str) -> None:
    assert verify_jwt(user_jwt(USER, ACCOUNT, header={"typ": "JWT", "alg": algorithm}), "user").version == 2


@pytest.mark.parametrize("extra", [{"kid": 1}, {"crit": ["unknown"]}, {"b64": False}])
def test_header_that_breaks_the_rules_of_jws_is_rejected(extra: dict[str, Any]) -> None:
    with pytest.raises(ClaimsError, match="signature"):
        verify_jwt(user_jwt(USER, ACCOUNT, header={"typ": "JWT", "alg": "ed25519-nkey", **extra}), "user")


def test_other_spellings_of_a_signature_are_rejected() -> None:
    """The last character has four unused bits, and padding would make the length a multiple of four."""
    jwt = user_jwt(USER, ACCOUNT)
    for spelling in (jwt[:-1] + chr(ord(jwt[-1]) + 1), jwt + "=="):
        with pytest.raises(ClaimsError, match="signature"):
            verify_jwt(spelling, "user")
