"""The nonce that the server sends in INFO for clients to sign."""

from __future__ import annotations

import base64
from typing import Final

NONCE_ENTROPY_BYTES: Final = 11


def encode_nonce(entropy: bytes) -> bytes:
    """Encode 11 random bytes as a 15-character nonce. Clients sign the encoded form."""
    if len(entropy) != NONCE_ENTROPY_BYTES:
        raise ValueError(f"a nonce requires {NONCE_ENTROPY_BYTES} bytes, found {len(entropy)}")
    return base64.urlsafe_b64encode(entropy).rstrip(b"=")
