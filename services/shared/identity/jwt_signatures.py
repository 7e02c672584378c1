"""Issues and verifies NATS JWTs with PyJWT, through an `ed25519-nkey` algorithm whose keys are nkeys."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, Final, NoReturn

from jwt import PyJWS, PyJWTError
from jwt.algorithms import Algorithm

from natsfleet.shared.identity.nkeys import public_key, sign, verify

ALGORITHM: Final = "ed25519-nkey"


class _NkeyAlgorithm(Algorithm):
    """Ed25519 with an nkey seed to sign and a public nkey to verify."""

    def prepare_key(self, key: str) -> str:
        return key

    def sign(self, msg: bytes, key: str) -> bytes:
        return sign(key, msg)

    def verify(self, msg: bytes, key: str, sig: bytes) -> bool:
        return verify(key, message=msg, signature=sig)

    @staticmethod
    def to_jwk(key_obj: Any, as_dict: bool = False) -> NoReturn:
        raise TypeError("nkeys have no JWK form")

    @staticmethod
    def from_jwk(jwk: Any) -> NoReturn:
        raise TypeError("nkeys have no JWK form")


class _PayloadOnlyAlgorithm(_NkeyAlgorithm):
    """Version 1 signatures, which do not cover the header."""

    def verify(self, msg: bytes, key: str, sig: bytes) -> bool:
        return super().verify(msg.partition(b".")[2], key, sig)


@lru_cache(maxsize=16)
def _build_jws(algorithm: str, *, is_v1: bool) -> PyJWS:
    """The claims version selects the signed bytes, so one algorithm serves whatever name the header has."""
    jws = PyJWS(algorithms=())
    jws.register_algorithm(algorithm, _PayloadOnlyAlgorithm() if is_v1 else _NkeyAlgorithm())
    return jws


def sign_payload(payload: bytes, *, seed: str) -> str:
    """Return a JWT with this JSON payload. Raise NkeyError if the seed cannot sign."""
    return _build_jws(ALGORITHM, is_v1=False).encode(payload, seed, algorithm=ALGORITHM, sort_headers=False)


def has_valid_signature(token: str, *, issuer: str, algorithm: str, is_v1: bool) -> bool:
    """Return whether `issuer` signed the token. `algorithm` is the header's `alg`, which the caller has accepted."""
    if "=" in token:  # PyJWT accepts padding, and NATS does not.
        return False
    try:
        _build_jws(algorithm, is_v1=is_v1).decode_complete(token, issuer, algorithms=(algorithm,))
    except PyJWTError:
        return False
    return True


def issue_jwt(claims: Mapping[str, object], *, seed: str) -> str:
    """Sign `claims` with an nkey seed, adding `iss` and a `jti` derived from the content.

    Raise NkeyError if the seed cannot sign.
    """
    payload = {**claims, "iss": public_key(seed)}
    token_id = base64.b32encode(hashlib.sha256(_encode(payload)).digest()).decode().rstrip("=")
    return sign_payload(_encode({"jti": token_id, **payload}), seed=seed)


def _encode(payload: Mapping[str, object]) -> bytes:
    return json.dumps(payload, separators=(",", ":")).encode()
