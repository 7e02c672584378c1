"""Integers as decimal text and as varints.

`int` alone accepts other scripts and underscores, and fails on very long input.
"""

from __future__ import annotations

from typing import Final

_DIGITS_MAX: Final = 19


def parse_int64(text: str) -> int | None:
    """Parse a signed 64-bit decimal integer as Go does, or return None."""
    digits = text[1:] if text.startswith(("+", "-")) else text
    significant = digits.lstrip("0")
    if not (digits.isascii() and digits.isdecimal()) or len(significant) > _DIGITS_MAX:
        return None
    number = int(significant or "0") * (-1 if text.startswith("-") else 1)
    return number if -(1 << 63) <= number < 1 << 63 else None


def encode_varint(number: int) -> bytes:
    """Encode an unsigned integer in groups of seven bits, the lowest first."""
    out = bytearray()
    while number > 0x7F:
        out.append(number & 0x7F | 0x80)
        number >>= 7
    out.append(number)
    return bytes(out)
