"""Lexing of scalars: strings, booleans, numbers, dates and variables.

The first character determines the type. A value that starts with a digit is read as a number or date, and falls back to
a string if it is neither. Double-quoted strings also have the escapes of JSON, which nats-server rejects.
"""

from __future__ import annotations

import re
from typing import Final, NamedTuple

from natsfleet.shared.config.syntax.cursor import END_OF_TEXT, Cursor, Token, TokenKind
from natsfleet.shared.config.syntax.values import FALSE_WORDS, TRUE_WORDS, byte_length

_BARE_STRING = re.compile(r"[^\n\r;,\]} \t'\\]*")
_QUOTED = re.compile(r'[^"\\]*')
_BLOCK_END = re.compile(r"\n\)(?=\r?\n|\r?\Z)")
_DIGITS = re.compile(r"\d+")
_SUFFIX = re.compile(r"[kKmMgGtTpPeE][bBiI]*")
_UNICODE_ESCAPE = re.compile(r"u(?:([dD][89abAB][0-9a-fA-F]{2})\\u([dD][c-fC-F][0-9a-fA-F]{2})|([0-9a-fA-F]{4}))")
_ADDRESS = re.compile(r"[\d.:\-]*")

_DATE_AFTER_YEAR: Final = "00-00T00:00:00Z"
_ESCAPES: Final = {"t": "\t", "n": "\n", "r": "\r", '"': '"', "\\": "\\"}
_JSON_ESCAPES: Final = {"/": "/", "b": "\b", "f": "\f"}
_BOOLEANS: Final = TRUE_WORDS | FALSE_WORDS
_ENDS_NUMBER: Final = frozenset("\n\r};, \t")


class _Escape(NamedTuple):
    text: str
    end: int


def read_scalar(cursor: Cursor) -> Token:
    """Read the scalar at the cursor, or raise ParseError."""
    char, start = cursor.peek(), cursor.pos
    match char:
        case "'":
            return _raw_string(cursor, start + 1)
        case '"':
            return _quoted_string(cursor, start + 1)
        case "(":
            return _block(cursor, start + 1)
        case "-":
            return _negative_number(cursor, start)
        case ".":
            raise cursor.error("Floats must start with a digit")
        case "\n" | "\r":
            raise cursor.error_at(char, "Expected value but found new line")
    if char.isdecimal():
        return _number(cursor, start)
    return _bare_string(cursor, start, read=start)


def _raw_string(cursor: Cursor, start: int) -> Token:
    end = cursor.text.find("'", start)
    if end < 0:
        cursor.advance(cursor.length)
        raise cursor.error("Unexpected EOF.")
    return cursor.slice_token(TokenKind.STRING, cursor.text[start:end], start=start, end=end, after=end + 1)


def _quoted_string(cursor: Cursor, start: int) -> Token:
    parts: list[str] = []
    pos = start
    while True:
        end = _end_of(_QUOTED, cursor.text, pos)
        parts.append(cursor.text[pos:end])
        if end == cursor.length:
            cursor.advance(end)
            raise cursor.error("Unexpected EOF.")
        if cursor.text[end] == '"':
            break
        decoded, pos = _json_escape(cursor, end + 1) or _escape(cursor, end + 1)
        parts.append(decoded)
    return cursor.slice_token(TokenKind.STRING, _join(parts), start=start, end=end, after=end + 1)


def _bare_string(cursor: Cursor, start: int, *, read: int) -> Token:
    """Read an unquoted string. Characters before index `read` are included unconditionally."""
    parts = [cursor.text[start:read]]
    escaped = False
    pos = read
    while True:
        end = _end_of(_BARE_STRING, cursor.text, pos)
        parts.append(cursor.text[pos:end])
        if cursor.text[end : end + 1] != "\\":
            break
        escaped = True
        decoded, pos = _escape(cursor, end + 1)
        parts.append(decoded)
    text = _join(parts)
    if cursor.text[end : end + 1] == "'":
        return cursor.slice_token(TokenKind.STRING, text, start=start, end=end, after=end + 1)
    if not escaped and text.lower() in _BOOLEANS:
        return cursor.slice_token(TokenKind.BOOLEAN, text, start=start, end=end)
    if not escaped and text == "null":
        return cursor.slice_token(TokenKind.BARE_NULL, text, start=start, end=end)
    if not escaped and text.startswith("$"):
        return cursor.slice_token(TokenKind.VARIABLE, text[1:], start=start, end=end)
    return cursor.slice_token(TokenKind.STRING, text, start=start, end=end)


def _json_escape(cursor: Cursor, pos: int) -> _Escape | None:
    """Decode the escape after a backslash if only JSON has it."""
    char = cursor.text[pos : pos + 1]
    if not cursor.has_json_escapes:
        return None
    if char != "u":
        return _Escape(_JSON_ESCAPES[char], pos + 1) if char in _JSON_ESCAPES else None
    match = _UNICODE_ESCAPE.match(cursor.text, pos)
    if match is None:
        cursor.advance(pos)
        raise cursor.error("Expected four hexadecimal digits after '\\u'. Write a backslash as '\\\\'.")
    if match[0] == "u0000":
        cursor.advance(pos)
        raise cursor.error("A string cannot contain the NUL character '\\u0000'.")
    try:
        return _Escape(bytes.fromhex("".join(match.groups(""))).decode("utf-16-be"), match.end())
    except UnicodeDecodeError:
        cursor.advance(pos)
        raise cursor.error("A '\\u' escape is half of a surrogate pair, which is not a character.") from None


def _escape(cursor: Cursor, pos: int) -> _Escape:
    """Decode the escape after a backslash. Bytes above 0x7f become surrogates."""
    char = cursor.text[pos : pos + 1] or END_OF_TEXT
    if char in _ESCAPES:
        return _Escape(_ESCAPES[char], pos + 1)
    cursor.advance(pos)
    if char != "x":
        raise cursor.error_at(
            char,
            "Invalid escape character '%c'. Only the following escape characters are allowed: "
            '\\xXX, \\t, \\n, \\r, \\", \\\\.',
        )
    end = min(pos + 3, cursor.length)
    digits = cursor.text[end - 2 : end]
    if "\n" in digits or "\r" in digits:
        raise cursor.error_at("\n", "Expected two hexadecimal digits after '\\x', but hit end of line")
    try:
        if not digits.isalnum():
            raise ValueError(digits)
        code = int(digits, 16)
    except ValueError:
        raise cursor.error(f"Expected two hexadecimal digits after '\\x', but got '{digits}'") from None
    return _Escape(chr(code) if code < 0x80 else chr(0xDC00 + code), end)


def _block(cursor: Cursor, start: int) -> Token:
    match = _BLOCK_END.search(cursor.text, start)
    if match is None:
        cursor.advance(cursor.length)
        raise cursor.error("Unexpected EOF processing block.")
    end = match.start() + 1
    return cursor.slice_token(TokenKind.STRING, cursor.text[start:end], start=start, end=end, after=end + 1)


# Numbers, dates and strings that start with a digit.


def _negative_number(cursor: Cursor, start: int) -> Token:
    after = cursor.text[start + 1 : start + 2] or END_OF_TEXT
    if after == ".":
        raise cursor.error("Floats must start with a digit, not '.'.")
    if not after.isdecimal():
        raise cursor.error_at(after, "Expected a digit but got '%c'.")
    end = _end_of(_DIGITS, cursor.text, start + 1)
    char = cursor.text[end : end + 1]
    if char == ".":
        return _float(cursor, start, dot=end)
    suffix = _SUFFIX.match(cursor.text, end)
    if suffix is not None:
        return _suffixed(cursor, start, end=suffix.end())
    return cursor.slice_token(TokenKind.INTEGER, cursor.text[start:end], start=start, end=end)


def _number(cursor: Cursor, start: int) -> Token:
    end = _end_of(_DIGITS, cursor.text, start)
    char = cursor.text[end : end + 1]
    if char == "" or char in _ENDS_NUMBER:
        return cursor.slice_token(TokenKind.INTEGER, cursor.text[start:end], start=start, end=end)
    if char == "-":
        return _date(cursor, start, dash=end)
    if char == ".":
        return _float(cursor, start, dot=end)
    suffix = _SUFFIX.match(cursor.text, end)
    if suffix is not None:
        return _suffixed(cursor, start, end=suffix.end())
    return _bare_string(cursor, start, read=end + 1)


def _suffixed(cursor: Cursor, start: int, *, end: int) -> Token:
    char = cursor.text[end : end + 1]
    if char == "" or char in _ENDS_NUMBER:
        return cursor.slice_token(TokenKind.INTEGER, cursor.text[start:end], start=start, end=end)
    return _bare_string(cursor, start, read=end)


def _float(cursor: Cursor, start: int, *, dot: int) -> Token:
    after = cursor.text[dot + 1 : dot + 2] or END_OF_TEXT
    if not after.isdecimal():
        raise cursor.error_at(after, "Floats must have a digit after the '.', but got '%c' instead.")
    end = _end_of(_DIGITS, cursor.text, dot + 1)
    if cursor.text[end : end + 1] != ".":
        return cursor.slice_token(TokenKind.FLOAT, cursor.text[start:end], start=start, end=end)
    end = _end_of(_ADDRESS, cursor.text, end)
    return cursor.slice_token(TokenKind.STRING, cursor.text[start:end], start=start, end=end)


def _date(cursor: Cursor, start: int, *, dash: int) -> Token:
    if byte_length(cursor.text[start:dash]) != 4:
        raise cursor.error("All ISO8601 dates must be in full Zulu form.")
    pos = dash + 1
    for expected in _DATE_AFTER_YEAR:
        char = cursor.text[pos : pos + 1] or END_OF_TEXT
        if expected == "0" and not char.isdecimal():
            raise cursor.error_at(char, "Expected digit in ISO8601 datetime, but found '%c' instead.")
        if expected not in ("0", char):
            raise cursor.error_at(char, f"Expected '{expected}' in ISO8601 datetime, but found '%c' instead.")
        pos += 1
    return cursor.slice_token(TokenKind.DATE, cursor.text[start:pos], start=start, end=pos)


def _end_of(pattern: re.Pattern[str], text: str, start: int) -> int:
    match = pattern.match(text, start)
    return start if match is None else match.end()


def _join(parts: list[str]) -> str:
    """Join string parts, combining hex-escaped bytes into UTF-8 sequences."""
    text = "".join(parts)
    return text if text.isascii() else text.encode("utf-8", "surrogateescape").decode("utf-8", "surrogateescape")
