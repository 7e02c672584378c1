"""Lexer for a file that is one JSON object.

nats.conf only resembles JSON: it keeps the escapes in keys, and reads `null`, `1e6` and the `1]` of `[1]` as text. This
lexer yields the same kinds of token with the meaning that JSON gives them.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

from natsfleet.shared.config.syntax.cursor import Cursor, ReadBlock, Token, TokenKind
from natsfleet.shared.config.syntax.scalars import read_scalar
from natsfleet.shared.config.syntax.values import NESTING_MAX
from natsfleet.shared.config.units import INT64_MAX

_COLON = re.compile(r"[ \t\r\n]*:")
_STRING: Final = r'"(?:[^"\\\x00-\x1f]++|\\["\\/bfnrt]|\\u[0-9a-fA-F]{4})*+"'
# Python's encoder writes NaN and Infinity, which are recognized here in order to be rejected by name.
_SCALAR: Final = r"-?(?:0|[1-9][0-9]*)(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?|true|false|null|NaN|-?Infinity"
_LEXEME = re.compile(rf"[ \t\r\n]*+(?:(?P<string>{_STRING})|(?P<scalar>{_SCALAR})|[{{}}\[\]:,])")
# In the outline of a text, a quote stands for a string, and `0` for any other value. An invalid string takes the rest
# of the text with it, and so the last brace.
_STRINGS = re.compile(rf'"(?:{_STRING[1:]}|(?s:.*))')
_SCALARS = re.compile(rf"(?=[-0-9tfnNI])(?:{_SCALAR})")
_INNERMOST_BLOCKS = re.compile(r'\{(?:":["0](?:,":["0])*)?\}|\[(?:["0](?:,["0])*)?\]')
_WITHOUT_SPACES: Final = dict.fromkeys(b" \t\r\n")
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
    outline = _SCALARS.sub("0", _STRINGS.sub('"', text)).translate(_WITHOUT_SPACES)
    if not outline.startswith("{"):
        return False
    for _ in range(NESTING_MAX):
        outline, count = _INNERMOST_BLOCKS.subn("0", outline)
        if not count:
            break
    return outline == "0"


def json_tokens(text: str, read_block: ReadBlock | None = None) -> Iterator[Token]:
    """Yield the tokens between the outer braces, then END. `text` must satisfy `is_json_object`."""
    cursor = Cursor(text)
    cursor.advance(text.index("{") + 1)
    end = text.rindex("}")
    while match := _LEXEME.match(text, cursor.pos, end):
        lexeme = match[0].lstrip()
        cursor.advance(match.end() - len(lexeme))
        if lexeme in ("{", "[") and (
            block := cursor.block_token(read_block, depth=0)
        ):  # The depth is known to be valid.
            yield block
            continue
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
