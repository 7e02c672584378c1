"""Makes names with Latin-1 letters readable.

Older CAs put Latin-1 in a TeletexString, which RFC 5280 allows. `cryptography` decodes that type as UTF-8, and fails.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import suppress
from typing import Final

_OCTET_STRING: Final = 0x04
_UTF8_STRING: Final = 0x0C
_TELETEX_STRING: Final = 0x14
_SET: Final = 0x31
_CONSTRUCTED: Final = 0x20
_LONG_FORM: Final = 0x80
_DEPTH_MAX: Final = 16


def recode_teletex_strings(der: bytes) -> bytes:
    """Turn every TeletexString into a UTF8String, also in extensions. Raise ValueError if the DER is malformed."""
    return b"".join(_recode_elements(der, depth=0))


def _recode_elements(der: bytes, *, depth: int) -> Iterator[bytes]:
    if depth > _DEPTH_MAX:
        raise ValueError("the DER elements are nested too deeply")
    for tag, content in _split(der):
        if tag == _TELETEX_STRING:
            yield _encode(_UTF8_STRING, _to_utf8(content))
        elif tag & _CONSTRUCTED:
            elements = _recode_elements(content, depth=depth + 1)
            yield _encode(tag, b"".join(sorted(elements) if tag == _SET else elements))
        elif tag == _OCTET_STRING and content and content[0] & _CONSTRUCTED:
            recoded = content
            with suppress(ValueError):  # It holds the value of an extension, or else bytes that are not DER.
                recoded = b"".join(_recode_elements(content, depth=depth + 1))
            yield _encode(tag, recoded)
        else:
            yield _encode(tag, content)


def _to_utf8(text: bytes) -> bytes:
    try:
        return text.decode().encode()
    except UnicodeDecodeError:
        return text.decode("latin-1").encode()


def _split(der: bytes) -> Iterator[tuple[int, bytes]]:
    """Yield the tag and the content of each element."""
    at = 0
    while at < len(der):
        tag, length = der[at : at + 2]  # ValueError if only the tag is left
        start = at + 2
        if length & _LONG_FORM:
            start += length - _LONG_FORM
            length = int.from_bytes(der[at + 2 : start])
        if (at := start + length) > len(der):
            raise ValueError("a DER element is cut off")
        yield tag, der[start:at]


def _encode(tag: int, content: bytes) -> bytes:
    if len(content) < _LONG_FORM:
        return bytes([tag, len(content)]) + content
    length = len(content).to_bytes((len(content).bit_length() + 7) // 8)
    return bytes([tag, _LONG_FORM | len(length)]) + length + content
