"""Signs and verifies NATS JWTs with PyJWT, through an `ed25519-nkey` algorithm whose keys are nkeys."""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from typing import Any, Final, NoReturn

from jwt import PyJWS, PyJWTError
from jwt.algorithms import Algorithm

from services.shared.identity.nkeys import sign, verify

ALGORITHM: Final = "ed25519-nkey"
VERIFIED_MAX: Final = 1 << 15
"""Number of valid signatures to remember, at about 160 bytes each."""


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
        raise NotImplementedError("nkeys have no JWK form")

    @staticmethod
    def from_jwk(jwk: Any) -> NoReturn:
        raise NotImplementedError("nkeys have no JWK form")


class _PayloadOnlyAlgorithm(_NkeyAlgorithm):
    """Version 1 signatures, which do not cover the header."""

    def verify(self, msg: bytes, key: str, sig: bytes) -> bool:
        return super().verify(msg.partition(b".")[2], key, sig)


class _NatsJws(PyJWS):
    """Uses one algorithm under every accepted name: the claims version selects the signed bytes, not `alg`."""

    def __init__(self, algorithm: Algorithm) -> None:
        super().__init__(algorithms=())
        self.register_algorithm(ALGORITHM, algorithm)

    def get_algorithm_by_name(self, alg_name: str) -> Algorithm:
        return super().get_algorithm_by_name(ALGORITHM)


_V1: Final = _NatsJws(_PayloadOnlyAlgorithm())
_V2: Final = _NatsJws(_NkeyAlgorithm())
_verified: Final[OrderedDict[bytes, None]] = OrderedDict()
"""SHA-256 digests of the arguments of successful verifications, least recently used first."""


def sign_payload(payload: bytes, *, seed: str) -> str:
    """Return a JWT with this JSON payload. Raise NkeyError if the seed cannot sign."""
    return _V2.encode(payload, seed, algorithm=ALGORITHM, sort_headers=False)


def has_valid_signature(token: str, *, issuer: str, algorithm: str, is_v1: bool) -> bool:
    """Return whether `issuer` signed the token. `algorithm` is the header's `alg`, which the caller has accepted.

    The answer depends on the arguments alone, so a positive one is remembered. Trust, expiry and revocation are not.
    """
    digest = hashlib.sha256(repr((token, issuer, algorithm, is_v1)).encode()).digest()
    if digest in _verified:
        _verified.move_to_end(digest)
        return True
    try:
        (_V1 if is_v1 else _V2).decode_complete(token, issuer, algorithms=(algorithm,))
    except PyJWTError:
        return False
    _verified[digest] = None
    if len(_verified) > VERIFIED_MAX:
        _verified.popitem(last=False)
    return True
