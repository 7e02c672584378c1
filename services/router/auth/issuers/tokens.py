"""Parses the token of an identity provider, and checks its header and its standard claims (RFC 7519, RFC 8725)."""

from __future__ import annotations

from base64 import b64decode
from collections.abc import Mapping
from typing import Final, TypeAlias

from msgspec import Struct

from natsfleet.shared.config.options.issuers import TOKEN_BYTES_MAX, ClaimPath, IssuerOptions, format_claim_path
from natsfleet.shared.telemetry.redaction import repr_without
from natsfleet.shared.wire.quote import quote
from natsfleet.shared.wire.times import SECOND_NS, rfc3339
from natsfleet.shared.wire.untrusted_json import parse_json

ALGORITHMS: Final = ("RS256", "RS384", "RS512", "PS256", "PS384", "PS512", "ES256", "ES384", "ES512", "EdDSA")
ED25519: Final = "Ed25519"
"""The newer name of EdDSA on that curve."""
CLOCK_SKEW_S: Final = 60
"""How far the provider's clock may be ahead. Expiry has no such margin."""
NAME_CHARS_MAX: Final = 512
REPLACEMENT_CHARACTER: Final = "\ufffd"
"""The JSON decoder puts it in the place of any invalid character, so it can stand for different values."""

_TIME_S_MAX: Final = 9_000_000_000
"""The year 2255, which still fits 64 bits in nanoseconds."""
_USUAL_TYPES: Final = ("", "jwt", "jose", "at+jwt")
_SHOWN_CHARS_MAX: Final = 120

Claims: TypeAlias = Mapping[str, object]


class TokenError(ValueError):
    """Why a token does not log in. The message never has the token."""


class Token(Struct, frozen=True, kw_only=True):
    """A token whose signature has not been checked. `claims_json` is the text of `claims`."""

    header: Claims
    claims: Claims
    claims_json: bytes
    signed: bytes
    signature: bytes

    __repr__ = repr_without("signed", "signature")

    @property
    def algorithm(self) -> str:
        name = str(self.header.get("alg"))
        return "EdDSA" if name == ED25519 else name

    @property
    def key_id(self) -> str:
        return str(self.header.get("kid", ""))


def parse_token(text: str) -> Token:
    """Raise TokenError unless the text is a signed JWT in compact form."""
    if len(text) > TOKEN_BYTES_MAX:
        raise TokenError(f"the token has {len(text)} bytes, and the limit is {TOKEN_BYTES_MAX}")
    try:
        signed, _, signature = text.strip().encode("ascii").rpartition(b".")
        header_json, claims_json = map(_decode_part, signed.split(b"."))
        header, claims = parse_json(header_json), parse_json(claims_json)
        if isinstance(header, dict) and isinstance(claims, dict):
            return Token(
                header=header, claims=claims, claims_json=claims_json, signed=signed, signature=_decode_part(signature)
            )
    except ValueError:
        pass  # The decoders' messages may quote the token.
    raise TokenError("the token is not a signed JWT")


def _decode_part(part: bytes) -> bytes:
    return b64decode(part + b"=" * (-len(part) % 4), b"-_", validate=True)


def find_issuer(claims: Claims, issuers: Mapping[str, IssuerOptions]) -> IssuerOptions:
    """Return the issuer that the token names. Raise TokenError if it is not configured."""
    url = claims.get("iss")
    if not isinstance(url, str) or url not in issuers:
        raise TokenError(f"the token's issuer {show(url)} is not configured")
    return issuers[url]


def check_header(token: Token, issuer: IssuerOptions) -> None:
    """Raise TokenError for a symmetric or missing algorithm, an extension, or a JWT that has another purpose."""
    if token.algorithm not in ALGORITHMS:
        raise TokenError(f"the token's algorithm {show(token.header.get('alg'))} is not one of {', '.join(ALGORITHMS)}")
    if "crit" in token.header:
        raise TokenError("the token's header demands an extension with crit")
    if not accepts_type(issuer, read_type(token)):
        raise TokenError(f"the token's type {show(token.header.get('typ'))} is not accepted")


def read_type(token: Token) -> str:
    """Return the `typ` header, which is empty if the token has none."""
    return str(token.header.get("typ", ""))


def accepts_type(issuer: IssuerOptions, token_type: str) -> bool:
    accepted = (_media_type(issuer.token_type),) if issuer.token_type else _USUAL_TYPES
    return _media_type(token_type) in accepted


def _media_type(text: str) -> str:
    return text.lower().removeprefix("application/")


def names_only_its_client(claims: Claims) -> bool:
    """Return whether this is an access token of Amazon Cognito, whose `client_id` takes the place of `aud`."""
    return claims.get("aud") is None and claims.get("token_use") == "access"


def check_audience(claims: Claims, issuer: IssuerOptions) -> None:
    audience = claims.get("client_id" if names_only_its_client(claims) else "aud")
    if not any(each in issuer.audiences for each in as_list(audience)):
        raise TokenError(f"the token's audience is {show(audience)}, not {' or '.join(map(quote, issuer.audiences))}")


def check_times(claims: Claims, *, now_ns: int) -> int:
    """Return when the token expires. Raise TokenError if it is not valid now, or would never expire."""
    if (expires_ns := _read_time_ns(claims, "exp")) <= now_ns:
        raise TokenError(f"the token expired at {rfc3339(expires_ns)}")
    for name in ("nbf", "iat"):
        if name in claims and (start_ns := _read_time_ns(claims, name)) > now_ns + CLOCK_SKEW_S * SECOND_NS:
            raise TokenError(f"the token is not valid before {rfc3339(start_ns)}")
    return expires_ns


def _read_time_ns(claims: Claims, name: str) -> int:
    time_s = claims.get(name)
    if isinstance(time_s, bool) or not isinstance(time_s, int | float):
        raise TokenError(f"the token's claim {name} is {show(time_s)}, not a time")
    return int(max(0, min(time_s, _TIME_S_MAX))) * SECOND_NS


def read_user_name(claims: Claims, issuer: IssuerOptions) -> str:
    """Raise TokenError unless the claim can name a user in logs, events and headers."""
    name = find_claim(claims, issuer.user_claim)
    is_text = isinstance(name, str) and name.isprintable() and REPLACEMENT_CHARACTER not in name
    if not is_text or not 0 < len(str(name)) <= NAME_CHARS_MAX:
        raise TokenError(
            f"the token's claim {format_claim_path(issuer.user_claim)} is {show(name)}, and a user's name needs "
            f"1 to {NAME_CHARS_MAX} printable characters"
        )
    return str(name)


def find_claim(claims: Claims, path: ClaimPath) -> object:
    """Return a claim's value, or None if it is missing."""
    value: object = claims
    for name in path:
        value = value.get(name) if isinstance(value, dict) else None
    return value


def as_list(value: object) -> list[object]:
    return value if isinstance(value, list) else [value]


def show(value: object) -> str:
    """Format a value of a token for a message, on one short line."""
    if isinstance(value, list):
        text = f"[{', '.join('[...]' if isinstance(each, list) else show(each) for each in value[:8])}"
        return text + (", ...]" if len(value) > 8 else "]")
    if isinstance(value, str):
        return quote(value[:_SHOWN_CHARS_MAX]) + ("..." if len(value) > _SHOWN_CHARS_MAX else "")
    if isinstance(value, int | float):
        return str(value).lower()[:_SHOWN_CHARS_MAX]
    return "missing" if value is None else "an object"
