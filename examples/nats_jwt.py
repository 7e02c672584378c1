"""NATS JWTs with PyJWT and nkeys: the `ed25519-nkey` algorithm, new user keys and user claims."""

from __future__ import annotations

import base64
import hashlib
import json
import os
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NoReturn

import jwt
import nkeys
from jwt.algorithms import Algorithm

ALGORITHM = "ed25519-nkey"
PUBLIC_KEY_BYTES = 35


class NkeyAlgorithm(Algorithm):
    """Signs with an `nkeys.KeyPair`."""

    def prepare_key(self, key: nkeys.KeyPair) -> nkeys.KeyPair:
        return key

    def sign(self, msg: bytes, key: nkeys.KeyPair) -> bytes:
        return bytes(key.sign(msg))

    def verify(self, msg: bytes, key: nkeys.KeyPair, sig: bytes) -> bool:
        try:
            return bool(key.verify(msg, sig))
        except nkeys.ErrInvalidSignature:
            return False

    @staticmethod
    def to_jwk(key_obj: Any, as_dict: bool = False) -> NoReturn:
        raise jwt.InvalidKeyError("nkeys have no JWK form")

    @staticmethod
    def from_jwk(jwk: Any) -> NoReturn:
        raise jwt.InvalidKeyError("nkeys have no JWK form")


jwt.register_algorithm(ALGORITHM, NkeyAlgorithm())


def read_key(path: Path) -> nkeys.KeyPair:
    """Read a file that holds a seed, such as one from `nsc`'s key store."""
    return nkeys.from_seed(path.read_text(encoding="utf-8-sig").strip().encode())


def create_user_seed() -> str:
    """Return the seed of a new user key."""
    return str(nkeys.encode_seed(os.urandom(32), nkeys.PREFIX_BYTE_USER).decode().rstrip("="))


def public_key(key: nkeys.KeyPair) -> str:
    return str(key.public_key.decode())


def is_user_key(text: str) -> bool:
    """Return whether `text` is a public user key with a correct checksum."""
    try:
        raw = base64.b32decode(text)
    except ValueError:
        return False
    return (
        len(raw) == PUBLIC_KEY_BYTES and raw[0] == nkeys.PREFIX_BYTE_USER and raw[-2:] == nkeys.crc16_checksum(raw[:-2])
    )


def issue_user_jwt(
    user: str,
    *,
    name: str,
    account: str,
    signing_key: nkeys.KeyPair,
    lifetime_s: int,
    publish: Sequence[str] = (),
    subscribe: Sequence[str] = (),
) -> str:
    """Return a JWT for the public key `user`. An empty `publish` or `subscribe` allows every subject."""
    now_s = int(time.time())
    claims = {
        "iat": now_s,
        "exp": now_s + lifetime_s,
        "iss": public_key(signing_key),
        "sub": user,
        "name": name,
        "nats": {
            "type": "user",
            "version": 2,
            "issuer_account": account,
            "pub": {"allow": list(publish)},
            "sub": {"allow": list(subscribe)},
            # -1 is unlimited.
            "subs": -1,
            "data": -1,
            "payload": -1,
        },
    }
    token_id = base64.b32encode(hashlib.sha256(json.dumps(claims).encode()).digest()).decode().rstrip("=")
    return jwt.encode({"jti": token_id, **claims}, signing_key, algorithm=ALGORITHM)


def format_credentials(user_jwt: str, seed: str) -> str:
    """Return the content of a `.creds` file."""
    return (
        f"-----BEGIN NATS USER JWT-----\n{user_jwt}\n------END NATS USER JWT------\n\n"
        f"-----BEGIN USER NKEY SEED-----\n{seed}\n------END USER NKEY SEED------\n"
    )
