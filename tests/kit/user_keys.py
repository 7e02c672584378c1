"""User nkeys and nonce signatures for tests."""

from __future__ import annotations

import base64
import os

import nkeys


class UserKey:
    """A fresh user nkey: `public` is the U... key, `seed` the SU... seed."""

    def __init__(self) -> None:
        self.seed = nkeys.encode_seed(os.urandom(32), nkeys.PREFIX_BYTE_USER).decode().rstrip("=")
        self._pair = nkeys.from_seed(self.seed.encode())
        self.public = self._pair.public_key.decode()

    def sign(self, nonce: str) -> bytes:
        """Return the raw signature of a nonce."""
        signature: bytes = self._pair.sign(nonce.encode())
        return signature

    def credentials(self, nonce: str) -> dict[str, str]:
        """Return the CONNECT fields that authenticate this user."""
        return {"nkey": self.public, "sig": encode_base64url(self.sign(nonce))}


def encode_base64url(data: bytes) -> str:
    """Encode as unpadded URL-safe base64, the form in which clients send signatures."""
    return base64.urlsafe_b64encode(data).decode().rstrip("=")
