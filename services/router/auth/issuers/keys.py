"""An issuer's public keys (RFC 7517), and the check of a signature with them.

Each key serves one algorithm. A token only selects a key by its ID: the `jwk`, `jku` and `x5u` headers are never read.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Any, Final

from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat
from jwt import PyJWK, PyJWTError

from natsfleet.router.auth.issuers.tokens import ALGORITHMS, ED25519, Token, TokenError, show
from natsfleet.shared.wire.untrusted_json import InvalidJsonError, parse_json

DOCUMENT_BYTES_MAX: Final = 1 << 20
KEYS_MAX: Final = 256
RSA_BITS: Final = range(2048, 8192 + 1)

_CURVES: Final = {"ES256": "P-256", "ES384": "P-384", "ES512": "P-521"}
_SIGNING_USES: Final = ("sig", "jwt-svid")
"""The second is that of a SPIFFE bundle."""


class KeySetError(ValueError):
    """Why an issuer's keys could not be read."""


class UnknownKeyError(TokenError):
    """The token names a key that the set lacks. A newer set may have it."""


class KeySet:
    """The usable keys of a JWK Set, whose text is `document`. `fingerprints` identify the keys whatever their IDs are."""

    __slots__ = ("_keys", "document", "fingerprints")

    def __init__(self, keys: list[PyJWK], document: bytes) -> None:
        self.document = document
        self.fingerprints = {key: _fingerprint(key) for key in keys}
        self._keys = dict[str, list[PyJWK]]()
        for key in keys:
            self._keys.setdefault(key.key_id or "", []).append(key)
        self._keys[""] = keys  # A token without a key ID may mean any of them.

    def __len__(self) -> int:
        return len(self._keys[""])

    def has(self, key_id: str) -> bool:
        return bool(self._keys.get(key_id))

    def verify(self, token: Token) -> str:
        """Return the fingerprint of the key that has signed the token. Raise TokenError if none has."""
        if not self.has(token.key_id):
            raise UnknownKeyError(f"the server has no key {show(token.key_id)} of the token's issuer")
        keys = [key for key in self._keys[token.key_id] if key.algorithm_name == token.algorithm]
        if not keys:
            raise TokenError(f"the issuer's key {show(token.key_id)} is not for the algorithm {token.algorithm}")
        if len(keys) > 1 and not token.key_id:
            raise TokenError("the token has no key ID, and the issuer has several keys")
        if not keys[0].Algorithm.verify(token.signed, keys[0].key, token.signature):
            raise TokenError("the token's signature is wrong")
        return self.fingerprints[keys[0]]


def _fingerprint(key: PyJWK) -> str:
    return sha256(key.key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)).hexdigest()[:32]


NO_KEYS: Final = KeySet([], b"")


def parse_key_set(document: bytes) -> KeySet:
    """Raise KeySetError unless there is a usable key. As RFC 7517 advises, the other keys are skipped."""
    try:
        content = parse_json(document, bytes_max=DOCUMENT_BYTES_MAX)
    except InvalidJsonError as error:
        raise KeySetError(f"the key set is not JSON: {error}") from None
    if not isinstance(content, dict) or not isinstance(listed := content.get("keys"), list):
        raise KeySetError('the key set has no array "keys"')
    if len(listed) > KEYS_MAX:
        raise KeySetError(f"the key set has {len(listed)} keys, and the limit is {KEYS_MAX}")
    if not (keys := [key for each in listed if isinstance(each, dict) and (key := _load_key(each))]):
        raise KeySetError("the key set has no public signing key of type EC, OKP, or RSA with 2048 to 8192 bits")
    return KeySet(keys, document)


def _load_key(written: dict[str, Any]) -> PyJWK | None:
    # Some providers write every member that a key can have.
    members = {name: value for name, value in written.items() if value not in (None, "", [])}
    if members.get("alg") == members.get("crv") == ED25519:
        members["alg"] = "EdDSA"
    try:
        is_for_signatures = members.get("use", "sig") in _SIGNING_USES and "verify" in members.get(
            "key_ops", ["verify"]
        )
        if not is_for_signatures or "d" in members or not isinstance(members.get("kid", ""), str):
            return None  # With "d", everybody who can read the set has the private key.
        if members.get("alg") not in (None, *ALGORITHMS):
            return None
        key = PyJWK(members)
    except (PyJWTError, KeyError, TypeError, ValueError):
        return None
    name = key.algorithm_name
    if name not in ALGORITHMS or (name in _CURVES and members.get("crv") != _CURVES[name]):
        return None
    return None if key.key_type == "RSA" and key.key.key_size not in RSA_BITS else key
