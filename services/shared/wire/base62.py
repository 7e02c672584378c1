"""The digits and letters of random subject tokens, event IDs and hashed names, as nats-server chooses them."""

from __future__ import annotations

import hashlib
from typing import Final

_DIGITS: Final = b"0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz"
_DIGIT_OF_BYTE: Final = (_DIGITS * 5)[:256]


def to_base62(data: bytes) -> str:
    """Return one digit for each byte. That cannot be reversed."""
    return data.translate(_DIGIT_OF_BYTE).decode()


def short_hash(text: str, *, chars: int = 8) -> str:
    """Return the hash that abbreviates a name, such as that of a server, an account or a stream."""
    return to_base62(hashlib.sha256(text.encode()).digest()[:chars])
