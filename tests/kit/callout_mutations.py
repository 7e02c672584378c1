"""Seeded mutations of valid auth callout replies, each with the only account that it may admit a user to."""

from __future__ import annotations

import base64
import binascii
import copy
import random
import time
from dataclasses import dataclass
from typing import Any

from tests.kit.auth_callout import ISSUER, CalloutRequest, CurveKey, OperatorCallout
from tests.kit.jwts import Issuer

STRANGER, STRANGER_XKEY = Issuer("account"), CurveKey()
OTHER_KEYS = [Issuer(kind) for kind in ("user", "server", "operator")]
CONFIGURED_ACCOUNTS = ("APP", "AUTH", "SYS", "$G")
TOP_LEVEL = ("sub", "aud", "iss", "exp", "nbf", "iat", "name", "type")
RESPONSE_CLAIMS = ("jwt", "error", "issuer_account", "type", "version", "tags")
USER_CLAIMS = (
    *("type", "version", "issuer_account", "pub", "sub", "resp", "src", "times", "times_location", "subs", "data"),
    *("payload", "tags", "bearer_token", "proxy_required", "allowed_connection_types"),
)
VALUES: list[Any] = [
    *(None, True, False, 0, 1, 2, 3, -1, -5, 1.5, 2**31, 2**32, 2**40, 2**63 - 1, -(2**63), 2**64),
    *("", " ", "*", "a\r\nb", "\0", "é" * 50, "\ud800", "../..", "user", "authorization_response", "SYS", "$G", "app"),
    *([], [""], [1], ["*"], ["STANDARD"], ["LEAFNODE"], ["127.0.0.0/8"], ["192.0.2.0/24"], [[]], {}, {"a": {}}),
    *({"allow": [subject]} for subject in ("", ">", "a..b", ">.a", "a b", "a\tb", "a\r\n", "é", "a\0", "x" * 5000, 7)),
    *({"deny": ["a"]}, {"max": 2**63 - 1, "ttl": 2**63 - 1}, {"max": -(2**63) + 1, "ttl": -7}, {"max": "1"}),
    *([{"start": "00:00:00", "end": "00:00:00"}], [{"start": "25:00:00"}], [{}]),
]


@dataclass(frozen=True, kw_only=True)
class Mutation:
    """A reply. `account` is None if the login must be refused; otherwise it may be refused or admitted there."""

    reply: bytes
    account: str | None
    description: str


@dataclass(kw_only=True)
class _Token:
    signer: Issuer
    top: dict[str, Any]
    nats: dict[str, Any]

    def encode(self) -> str:
        top = dict(self.top)
        return self.signer.issue(top.pop("sub", None), self.nats, **top)

    def is_authentic(self, kind: str, *, subject: str) -> bool:
        """Whether the token is a current one of this kind for the subject, and names the key that signed it."""
        expires, starts = self.top.get("exp") or 0, self.top.get("nbf") or 0
        return (
            type(expires) is int
            and type(starts) is int
            and starts <= time.time()
            and not 0 < expires < time.time()
            and self.nats.get("type") == kind
            and self.top.get("sub") == subject
            and self.top.get("iss", self.signer.public) == self.signer.public
        )


class Mutator:
    """Mutates replies for configuration mode, or for operator mode if `operator` is given."""

    def __init__(self, seed: int, *, sealed: bool, operator: OperatorCallout | None) -> None:
        self._random = random.Random(seed)
        self._sealed = sealed
        self._operator = operator
        self._signers = [STRANGER, ISSUER, *OTHER_KEYS]
        if operator is not None:
            self._signers += (*operator.accounts, operator.auth_key, operator.app_key, operator.scoped_key)

    def mutate(self, request: CalloutRequest) -> Mutation:
        operator, user_nkey = self._operator, request.nats["user_nkey"]
        user = _Token(
            signer=ISSUER if operator is None else operator.app,
            top={"sub": user_nkey, "aud": "APP", "name": "alice"},
            nats={"type": "user", "version": 2},
        )
        response = _Token(
            signer=ISSUER if operator is None else operator.auth,
            top={"sub": user_nkey, "aud": request.nats["server_id"]["id"]},
            nats={"type": "authorization_response", "version": 2},
        )
        layer = self._random.choice(("user", "user", "response", "user bytes", "response bytes", "reply"))
        changes = [self._change_claim(user, USER_CLAIMS) for _ in range(self._random.randint(1, 2) * (layer == "user"))]
        jwt = response.nats["jwt"] = user.encode()
        if layer == "user bytes":
            response.nats["jwt"] = self._change_bytes(jwt.encode()).decode("latin-1")
        if layer == "response":
            changes.append(self._change_claim(response, RESPONSE_CLAIMS))
        token = reply = response.encode().encode()
        if layer == "response bytes":
            reply = self._change_bytes(token)
        is_intact = _is_same_jwt(reply.decode("latin-1"), token.decode()) and _is_same_jwt(
            response.nats.get("jwt"), jwt
        )
        if self._sealed:
            reply = request.seal(reply)
        if layer == "reply":
            sealed_wrongly = [request.seal(token, STRANGER_XKEY)] if self._sealed else []
            reply, original = self._random.choice([self._change_bytes(reply)] * 8 + sealed_wrongly), reply
            is_intact = reply == original if self._sealed else _is_same_jwt(reply.decode("latin-1"), token.decode())
        is_valid = (
            is_intact and self._is_valid_response(response, request) and user.is_authentic("user", subject=user_nkey)
        )
        account = self._account(user) if is_valid else None
        return Mutation(reply=reply, account=account, description=f"{layer} {changes}: {reply!r}")

    def _is_valid_response(self, response: _Token, request: CalloutRequest) -> bool:
        operator = self._operator
        signers = (ISSUER,) if operator is None else (operator.auth, operator.auth_key)
        return (
            response.is_authentic("authorization_response", subject=request.nats["user_nkey"])
            and response.top.get("aud") == request.nats["server_id"]["id"]
            and not response.nats.get("error")
            and response.signer in signers
        )

    def _account(self, user: _Token) -> str | None:
        operator, claimed = self._operator, user.nats.get("issuer_account")
        if user.nats.get("proxy_required"):
            return None
        if operator is None:
            named = user.top.get("aud")
            return named if user.signer is ISSUER and not claimed and named in CONFIGURED_ACCOUNTS else None
        signers = {operator.auth: [operator.auth_key], operator.app: [operator.app_key, operator.scoped_key]}
        for account, keys in signers.items():
            if (claimed or user.signer.public) == account.public and user.signer in (account, *keys):
                return account.public
        return None

    def _change_claim(self, token: _Token, names: tuple[str, ...]) -> str:
        """Sign with another key, or remove or replace one claim."""
        choose, kind = self._random.choice, self._random.random()
        if kind < 0.15:
            token.signer = choose(self._signers)
            if self._operator is not None and choose((True, False)):
                token.nats["issuer_account"] = choose(list(self._operator.accounts)).public
            return f"signer {token.signer.public}, {token.nats.get('issuer_account')}"
        claims, name = (token.top, choose(TOP_LEVEL)) if kind < 0.5 else (token.nats, choose(names))
        if self._random.random() < 0.1:
            claims.pop(name, None)
            return f"no {name}"
        claims[name] = choose(self._signers).public if self._random.random() < 0.2 else copy.deepcopy(choose(VALUES))
        return f"{name}={claims[name]!r:.80}"

    def _change_bytes(self, data: bytes) -> bytes:
        at, choose = self._random.randrange(len(data)), self._random.choice
        noise = choose((self._random.randbytes(1), bytes([choose(b"AZaz09-_.=\n ")])))
        flipped = bytes([data[at] ^ 1 << self._random.randrange(8)])
        return data[:at] + choose(
            (flipped + data[at + 1 :], noise + data[at + 1 :], noise + data[at:], data[at + 1 :], b"", data[at:] * 2)
        )


def _is_same_jwt(text: object, original: str) -> bool:
    """Whether `text` differs at most in line breaks and in the unused bits of its signature."""
    if not isinstance(text, str):
        return False
    (signed, _, signature), (expected, _, valid) = (
        token.replace("\r", "").replace("\n", "").rpartition(".") for token in (text, original)
    )
    try:
        decoded, wanted = (base64.b64decode(part + "==", b"-_", validate=True) for part in (signature, valid))
    except (binascii.Error, ValueError):
        return False
    return signed == expected and decoded == wanted
