"""Lexer for a file that is one JSON object.

nats.conf only resembles JSON: it keeps the escapes in keys, and reads `null`, `1e6` and the `1]` of `[1]` as text. This
lexer yields the same kinds of token with the meaning that JSON gives them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from services.shared.config.syntax.cursor import Cursor, Token, TokenKind
from services.shared.config.syntax.lexer import NESTING_MAX
from services.shared.config.syntax.scalars import read_scalar
from services.shared.config.units import INT64_MAX

_SPACES = re.compile(r"[ \t\r\n]*")
_COLON = re.compile(r"[ \t\r\n]*:")
# Python's encoder writes NaN and Infinity, which are recognized here in order to be rejected by name.
_LEXEME = re.compile(
    r'[ \t\r\n]*+(?:(?P<string>"(?:[^"\\\x00-\x1f]++|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*+")'
    r"|(?P<scalar>-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?|true|false|null|NaN|-?Infinity)"
    r"|(?P<mark>[{}\[\]:,]))"
)
_CLOSING: Final = {"{": "}", "[": "]"}
_VALUE_STARTS: Final = ("string", "scalar", "{", "[")
_KINDS: Final = {
    "{": TokenKind.MAP_START,
    "}": TokenKind.MAP_END,
    "[": TokenKind.ARRAY_START,
    "]": TokenKind.ARRAY_END,
    "true": TokenKind.BOOLEAN,
    "false": TokenKind.BOOLEAN,
    "null": TokenKind.JSON_NULL,
}


def is_json_object(text: str) -> bool:
    """Return whether `text` is exactly one JSON object, nested no deeper than `NESTING_MAX`."""
    closing: list[str] = []
    allowed: tuple[str, ...] = ("{",)
    is_key, pos = False, 0
    while match := _LEXEME.match(text, pos):
        symbol, pos = match["mark"] or match.lastgroup, match.end()
        if symbol not in allowed or len(closing) > NESTING_MAX:
            return False
        if symbol in _CLOSING:
            closing.append(_CLOSING[symbol])
        if symbol in ("{", "[", ","):
            is_key = closing[-1] == "}"
            allowed = (("string",) if is_key else _VALUE_STARTS) + (() if symbol == "," else (closing[-1],))
        elif symbol == ":":
            is_key, allowed = False, _VALUE_STARTS
        elif symbol == "string" and is_key:
            allowed = (":",)
        else:
            if symbol == closing[-1]:
                closing.pop()
            if not closing:
                return _SPACES.fullmatch(text, pos) is not None
            allowed = (",", closing[-1])
    return False


def json_tokens(text: str) -> Iterator[Token]:
    """Yield the tokens between the outer braces, then END. `text` must satisfy `is_json_object`."""
    cursor = Cursor(text)
    cursor.advance(text.index("{") + 1)
    end = text.rindex("}")
    while match := _LEXEME.match(text, cursor.pos, end):
        lexeme = match[0].lstrip()
        cursor.advance(match.end() - len(lexeme))
        if match["string"]:
            yield _string(cursor, lexeme)
        elif lexeme in _KINDS:
            yield cursor.make_token(_KINDS[lexeme], lexeme)
        elif match["scalar"]:
            yield _number(cursor, lexeme)
        cursor.advance(match.end())
    yield cursor.make_token(TokenKind.END)


def _string(cursor: Cursor, lexeme: str) -> Token:
    """Read a key or a string value. Its position is that of its first character, as in nats.conf."""
    column = cursor.column(cursor.pos + 1)
    token = read_scalar(cursor)._replace(column=column)
    if not _COLON.match(cursor.text, cursor.pos):
        return token
    return token._replace(kind=TokenKind.ESCAPED_KEY if "\\" in lexeme else TokenKind.KEY)


def _number(cursor: Cursor, lexeme: str) -> Token:
    """Read a number. JSON has only one type of them, so `2097152.0` and `2e6` are integers."""
    if lexeme.lstrip("-").isdecimal():
        return cursor.make_token(TokenKind.INTEGER, lexeme)
    if not lexeme[-1].isdecimal():
        raise cursor.error(f"{lexeme} is not a number that an option can have.")
    rounded = float(lexeme)
    if rounded.is_integer() and 0 < abs(rounded) <= INT64_MAX:
        from decimal import Decimal  # A float has too few digits for a large size.

        return cursor.make_token(TokenKind.INTEGER, str(round(Decimal(lexeme))))
    return cursor.make_token(TokenKind.FLOAT, lexeme)
