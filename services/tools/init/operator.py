"""Generates an operator, the accounts SYS and APP, and credentials for their first users."""

from __future__ import annotations

import base64
import hashlib
import json
import time
from collections.abc import Mapping
from typing import Final

from natsfleet.shared.identity.nkeys import KeyKind, public_key, sign
from natsfleet.tools.init.directory import SecretsDirectory

_USER_LIMITS: Final = dict.fromkeys(("subs", "data", "payload"), -1)
_ACCOUNT_LIMITS: Final = _USER_LIMITS | dict.fromkeys(("imports", "exports", "conn", "leaf"), -1) | {"wildcards": True}
_JETSTREAM_LIMITS: Final = dict.fromkeys(("mem_storage", "disk_storage", "streams", "consumer"), -1)


def create_operator(directory: SecretsDirectory) -> None:
    """Write `operator.conf` and the keys and JWTs that `nsc` can import."""
    operator = directory.seed("operator", KeyKind.OPERATOR)
    system, app = directory.seed("SYS", KeyKind.ACCOUNT), directory.seed("APP", KeyKind.ACCOUNT)

    def token(name: str, seed: str, **claims: object) -> str:
        return directory.read_or_create(f"{name}.jwt", lambda: _issue(name, seed, operator, claims))

    def user(name: str, account: str) -> None:
        seed = directory.seed(f"{name}-user", KeyKind.USER)
        jwt = _issue(name, seed, account, {"type": "user", **_USER_LIMITS})
        directory.read_or_create(f"{name}.creds", lambda: _armor("NATS USER JWT", jwt) + _armor("USER NKEY SEED", seed))

    preload = {
        public_key(system): token("SYS", system, type="account", limits=_ACCOUNT_LIMITS),
        public_key(app): token("APP", app, type="account", limits=_ACCOUNT_LIMITS | _JETSTREAM_LIMITS),
    }
    jwt = token("natsfleet", operator, type="operator", system_account=public_key(system))
    directory.write("operator.conf", f'operator: "{jwt}"\nresolver_preload: {json.dumps(preload, indent=2)}')
    user("system", system)
    user("app", app)


def _issue(name: str, subject_seed: str, issuer_seed: str, claims: Mapping[str, object]) -> str:
    payload = {"iat": int(time.time()), "iss": public_key(issuer_seed), "name": name, "sub": public_key(subject_seed)}
    payload["nats"] = {**claims, "version": 2}
    payload["jti"] = base64.b32encode(hashlib.sha256(json.dumps(payload).encode()).digest()).decode().rstrip("=")
    signed = ".".join(
        _base64url(json.dumps(part).encode()) for part in ({"typ": "JWT", "alg": "ed25519-nkey"}, payload)
    )
    return f"{signed}.{_base64url(sign(issuer_seed, signed.encode()))}"


def _base64url(data: bytes) -> str:
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def _armor(title: str, text: str) -> str:
    return f"-----BEGIN {title}-----\n{text}\n------END {title}------\n\n"
