"""Signs and verifies NATS JWTs with PyJWT, through an `ed25519-nkey` algorithm whose keys are nkeys."""

from __future__ import annotations

import binascii
from typing import Any, Final, NoReturn

from jwt import DecodeError, PyJWS, PyJWTError
from jwt.algorithms import Algorithm
from jwt.utils import base64url_decode, base64url_encode

from services.shared.identity.nkeys import sign, verify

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


class _NatsJws(PyJWS):
    """Uses one algorithm under every accepted name: the claims version selects the signed bytes, not `alg`."""

    def __init__(self, algorithm: Algorithm) -> None:
        super().__init__(algorithms=())
        self.register_algorithm(ALGORITHM, algorithm)

    def get_algorithm_by_name(self, alg_name: str) -> Algorithm:
        return super().get_algorithm_by_name(ALGORITHM)

    @staticmethod
    def _decode_base64url_segment(segment: bytes, name: str) -> bytes:
        """Accept only canonical, unpadded base64url. PyJWT also tests each character, which costs as much as Ed25519."""
        try:
            decoded = base64url_decode(segment)
        except binascii.Error as error:
            raise DecodeError(f"Invalid {name} encoding") from error
        if base64url_encode(decoded) != segment:
            raise DecodeError(f"Invalid {name} encoding")
        return decoded


_V1: Final = _NatsJws(_PayloadOnlyAlgorithm())
_V2: Final = _NatsJws(_NkeyAlgorithm())


def sign_payload(payload: bytes, *, seed: str) -> str:
    """Return a JWT with this JSON payload. Raise NkeyError if the seed cannot sign."""
    return _V2.encode(payload, seed, algorithm=ALGORITHM, sort_headers=False)


def has_valid_signature(token: str, *, issuer: str, algorithm: str, is_v1: bool) -> bool:
    """Return whether `issuer` signed the token. `algorithm` is the header's `alg`, which the caller has accepted."""
    try:
        (_V1 if is_v1 else _V2).decode_complete(token, issuer, algorithms=(algorithm,))
    except PyJWTError:
        return False
    return True
