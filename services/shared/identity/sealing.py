"""Sealed messages between two curve keys (xkeys): `xkv1`, a 24-byte nonce and a NaCl box."""

from __future__ import annotations

from functools import lru_cache
from typing import Final

from nacl.exceptions import CryptoError
from nacl.public import Box, PrivateKey, PublicKey

from natsfleet.shared.identity.errors import NkeyError
from natsfleet.shared.identity.nkeys import KeyKind, decode_public, decode_seed

NONCE_BYTES: Final = 24
_VERSION: Final = b"xkv1"


class Sealer:
    """Seals messages for the public xkey `peer` and opens the messages that it sealed.

    Raise NkeyError if `seed` and `peer` are not usable curve keys.
    """

    __slots__ = ("_box",)

    def __init__(self, *, seed: str, peer: str) -> None:
        private, public = decode_seed(seed, KeyKind.CURVE), decode_public(peer, KeyKind.CURVE)
        try:
            self._box = Box(PrivateKey(private.raw), PublicKey(public.raw))
        except CryptoError:
            raise NkeyError(f"xkey {peer} is a low-order point") from None

    def seal(self, message: bytes, *, nonce: bytes) -> bytes:
        """Encrypt and authenticate `message`. `nonce` is `NONCE_BYTES` cryptographically random bytes."""
        return _VERSION + self._box.encrypt(message, nonce)

    def open(self, sealed: bytes) -> bytes:
        """Return the message. Raise NkeyError if it was changed or sealed with other keys."""
        if len(sealed) <= len(_VERSION) + NONCE_BYTES:
            raise NkeyError("the message is too short to be sealed")
        if not sealed.startswith(_VERSION):
            raise NkeyError("the message does not start with xkv1")
        try:
            return self._box.decrypt(sealed[len(_VERSION) :])
        except CryptoError:
            raise NkeyError("the message was changed or sealed with another xkey") from None


shared_sealer: Final = lru_cache(maxsize=1024)(Sealer)
"""Returns a cached `Sealer`, because key agreement costs more than sealing."""
