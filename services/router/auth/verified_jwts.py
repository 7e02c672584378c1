"""Remembers the claims of verified user JWTs, because reconnecting clients present the same token again.

Verification depends on the token alone. Everything that can change (trust, expiry, revocation, limits) is checked by the
caller on every login.
"""

from __future__ import annotations

import hashlib
from collections import OrderedDict
from contextlib import suppress
from typing import Final

import msgspec

from services.shared.identity.jwt_validation import Claims, verify_jwt
from services.shared.wire.untrusted_json import InvalidJsonError, decode_json

CACHE_BYTES_MAX: Final = 16 << 20
"""About 16,000 typical users."""
ENTRY_OVERHEAD_BYTES: Final = 200


class VerifiedJwts:
    """An LRU cache of encoded claims, by the SHA-256 digest of the token."""

    __slots__ = ("_bytes_free", "_claims")

    def __init__(self, *, bytes_max: int = CACHE_BYTES_MAX) -> None:
        self._claims: OrderedDict[bytes, bytes] = OrderedDict()
        self._bytes_free = bytes_max

    def verify(self, token: str) -> Claims:
        """Return the claims of a user JWT. Raise ClaimsError for a bad format, signature or type."""
        digest = hashlib.sha256(token.encode(errors="surrogatepass")).digest()
        if (encoded := self._claims.get(digest)) is not None:
            self._claims.move_to_end(digest)
            with suppress(InvalidJsonError):  # An unknown claim can hold a number that msgspec does not read.
                return decode_json(encoded, Claims)
        claims = verify_jwt(token, "user")
        if encoded is None:
            self._add(digest, msgspec.json.encode(claims))
        return claims

    def _add(self, digest: bytes, encoded: bytes) -> None:
        self._claims[digest] = encoded
        self._bytes_free -= len(encoded) + ENTRY_OVERHEAD_BYTES
        while self._bytes_free < 0:
            self._bytes_free += len(self._claims.popitem(last=False)[1]) + ENTRY_OVERHEAD_BYTES
