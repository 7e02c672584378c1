"""Issue operator, account and user JWTs directly from nkeys."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import time
from collections.abc import Mapping
from typing import Any

import nkeys

from tests.kit.user_keys import encode_base64url

UNLIMITED_ACCOUNT = {
    "subs": -1,
    "data": -1,
    "payload": -1,
    "imports": -1,
    "exports": -1,
    "wildcards": True,
    "conn": -1,
    "leaf": -1,
}
UNLIMITED_USER = {"subs": -1, "data": -1, "payload": -1}
HEADER = {"typ": "JWT", "alg": "ed25519-nkey"}
_STARTED_S = int(time.time())


class Issuer:
    """A key pair of a `kind` ("operator", "account" or "user") that signs JWTs and nonces.

    It is fresh, unless its 32 bytes of `entropy` are given.
    """

    def __init__(self, kind: str, *, entropy: bytes = b"") -> None:
        prefix = getattr(nkeys, f"PREFIX_BYTE_{kind.upper()}")
        self.seed = nkeys.encode_seed(entropy or os.urandom(32), prefix).decode().rstrip("=")
        self._pair = nkeys.from_seed(self.seed.encode())
        self.public: str = self._pair.public_key.decode()

    def sign(self, text: str) -> str:
        """Sign a string and return the signature in the encoding used by JWTs and CONNECT."""
        return encode_base64url(self._pair.sign(text.encode()))

    def issue(
        self, subject: str, claims: dict[str, Any], *, header: dict[str, str] | None = None, **top_level: Any
    ) -> str:
        """Issue a JWT for `subject`.

        `claims` is the `nats` object; `top_level` adds claims such as `name` and `exp`.
        """
        payload = {"iat": int(time.time()), "iss": self.public, "sub": subject, **top_level, "nats": claims}
        digest = hashlib.sha256(json.dumps(payload).encode()).digest()
        payload = {"jti": base64.b32encode(digest).decode().rstrip("="), **payload}
        signed = f"{_encode_segment(header or HEADER)}.{_encode_segment(payload)}"
        return f"{signed}.{self.sign(signed)}"

    def issue_v1(self, subject: str, claims: dict[str, Any], **top_level: Any) -> str:
        """Issue a version 1 JWT from version 2 `claims`. Its signature covers only the payload."""
        nats = {name: value for name, value in claims.items() if name != "version"}
        moved = {name: nats.pop(name) for name in ("type", "tags", "issuer_account") if name in nats}
        if "kind" in nats:
            nats["type"] = nats.pop("kind")
        payload = {"iat": int(time.time()), "iss": self.public, "sub": subject, **moved, **top_level, "nats": nats}
        signed = _encode_segment(payload)
        return f"{_encode_segment({'typ': 'jwt', 'alg': 'ed25519'})}.{signed}.{self.sign(signed)}"


def _encode_segment(value: dict[str, Any]) -> str:
    return base64.urlsafe_b64encode(json.dumps(value).encode()).decode().rstrip("=")


def operator_jwt(operator: Issuer, **claims: Any) -> str:
    """Return a self-signed operator JWT. Equal claims give an equal JWT, because a reload rejects a changed operator."""
    return operator.issue(operator.public, {"type": "operator", "version": 2, **claims}, name="O", iat=_STARTED_S)


def account_jwt(
    account: Issuer,
    issuer: Issuer,
    *,
    name: str = "",
    limits: dict[str, Any] | None = None,
    exp: int = 0,
    **claims: Any,
) -> str:
    """Return an account JWT that is unlimited except for the given `limits`."""
    nats_claims = {
        "limits": UNLIMITED_ACCOUNT | (limits or {}),
        "default_permissions": {"pub": {}, "sub": {}},
        "authorization": {},
        "type": "account",
        "version": 2,
        **claims,
    }
    return issuer.issue(account.public, nats_claims, name=name, **({"exp": exp} if exp else {}))


def user_jwt(
    user: Issuer,
    issuer: Issuer,
    *,
    members: dict[str, Any] | None = None,
    header: dict[str, str] | None = None,
    **claims: Any,
) -> str:
    """Return a user JWT that is unlimited by default. `members` adds top-level claims."""
    nats_claims = {"pub": {}, "sub": {}, **UNLIMITED_USER, "type": "user", "version": 2, **claims}
    return issuer.issue(user.public, nats_claims, header=header, **(members or {}))


def format_creds_file(user: Issuer, jwt: str) -> str:
    """Return the contents of a credentials file, in the format that `nsc` writes."""
    return (
        f"-----BEGIN NATS USER JWT-----\n{jwt}\n------END NATS USER JWT------\n\n"
        f"-----BEGIN USER NKEY SEED-----\n{user.seed}\n------END USER NKEY SEED------\n"
    )


def operator_config(operator: Issuer, **claims: Any) -> str:
    """Return configuration that trusts this operator and uses the memory resolver."""
    return f'operator: "{operator_jwt(operator, **claims)}"\nresolver: MEMORY\n'


def resolver_preload_config(accounts: Mapping[Issuer, str]) -> str:
    """Return a `resolver_preload` block with these account JWTs."""
    lines = "\n".join(f'{account.public}: "{jwt}"' for account, jwt in accounts.items())
    return f"resolver_preload {{\n{lines}\n}}\n"


def full_resolver_config(
    operator: Issuer, system: Issuer, *, more: str = "", signed_by: Issuer | None = None, **claims: Any
) -> str:
    """Return configuration for a full resolver with only the system account preloaded."""
    system_jwt = account_jwt(system, signed_by or operator, name="SYS")
    trusted = f'operator: "{operator_jwt(operator, system_account=system.public, **claims)}"\n'
    return f'{trusted}resolver {{ type: full, dir: "$FOLDER/jwt", {more} }}\n' + resolver_preload_config(
        {system: system_jwt}
    )
