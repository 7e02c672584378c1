"""String quoting equivalent to Go's `%q`.

Subjects, queue names and usernames are quoted in `-ERR` and log lines so that they cannot inject line breaks. The
engine implements the same rule, and both are tested with the same examples.
"""

from __future__ import annotations

import re
from typing import Final

_SHORT: Final = {
    '"': '\\"',
    "\\": "\\\\",
    "\a": "\\a",
    "\b": "\\b",
    "\f": "\\f",
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\v": "\\v",
}
_UNESCAPED: Final = {escape: char for char, escape in _SHORT.items()}
_QUOTED: Final = re.compile(r'"((?:[^"\\]|\\.)*)"')
_ESCAPE: Final = re.compile(r"\\(?:x[0-9a-f]{2}|u[0-9a-f]{4}|U00(?:0[0-9a-f]|10)[0-9a-f]{4}|.)")


def quote(text: str | bytes) -> str:
    """Double-quote `text`, escaping quotes, backslashes and unprintable characters.

    Invalid UTF-8 bytes, which a str carries as lone surrogates, become hex escapes.
    """
    if isinstance(text, bytes):
        text = text.decode("utf-8", "surrogateescape")
    if text.isprintable() and '"' not in text and "\\" not in text:
        return f'"{text}"'
    return '"' + "".join(map(_escape, text)) + '"'


def _escape(char: str) -> str:
    short = _SHORT.get(char)
    if short is not None:
        return short
    if char.isprintable():
        return char
    code = ord(char)
    if 0xDC80 <= code <= 0xDCFF:  # An invalid UTF-8 byte.
        return f"\\x{code - 0xDC00:02x}"
    if code < 0x20 or code == 0x7F:
        return f"\\x{code:02x}"
    return f"\\u{code:04x}" if code < 0x10000 else f"\\U{code:08x}"


def find_quoted(line: bytes) -> str | None:
    """Return the first quoted text in a line, without its escapes.

    Quoting the expected text instead would not do, because servers differ in which characters they find printable.
    """
    found = _QUOTED.search(line.decode("utf-8", "surrogateescape"))
    return None if found is None else _ESCAPE.sub(_unescape, found[1])


def _unescape(found: re.Match[str]) -> str:
    if len(escape := found[0]) == 2:
        return _UNESCAPED.get(escape, escape)
    code = int(escape[2:], 16)
    return chr(0xDC00 + code if escape[1] == "x" and code >= 0x80 else code)


def quote_unprintable(text: str) -> str:
    """Return a text as it is, or quoted if it has characters that a terminal would act on."""
    return text if text.isprintable() else quote(text)
