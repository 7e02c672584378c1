"""Turns an `Authorization` header into what a NATS client would send in CONNECT."""

from __future__ import annotations

from base64 import b64decode, urlsafe_b64decode

from natsfleet.http_api.web.problems import Problem, ProblemType
from natsfleet.shared.client.credentials import Login


def parse_authorization(header: bytes, *, is_operator_mode: bool) -> Login:
    """Basic without a password is a token, like the user part of a NATS URL. Raise Problem."""
    if not header:
        return Login()
    scheme, _, value = header.strip().partition(b" ")
    try:
        if scheme.lower() == b"bearer":
            return _present_token(value.strip().decode(), is_operator_mode=is_operator_mode)
        if scheme.lower() == b"basic":
            user, _, password = b64decode(value.strip(), validate=True).decode().partition(":")
            if password:
                return Login(user=user, password=password)
            return _present_token(user, is_operator_mode=is_operator_mode)
    except ValueError:
        raise Problem(ProblemType.UNAUTHENTICATED, "the Authorization header is malformed") from None
    raise Problem(ProblemType.UNAUTHENTICATED, "the Authorization header must have the scheme Bearer or Basic")


def _present_token(token: str, *, is_operator_mode: bool) -> Login:
    return Login(jwt=token) if is_operator_mode and _is_nats_jwt(token) else Login(token=token)


def _is_nats_jwt(token: str) -> bool:
    """Any other token is for an auth callout."""
    try:
        return b"ed25519" in urlsafe_b64decode(token.partition(".")[0] + "==")
    except ValueError:
        return False
