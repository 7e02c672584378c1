"""Tokens and position tracking for the lexer.

As in nats-server, lines start at 1 and columns are byte offsets, 0-based on the first line and 1-based on the others.
The input contains no NUL, so NUL marks its end.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from enum import Enum
from typing import Final, NamedTuple

from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.config.syntax.values import Value, byte_length

END_OF_TEXT: Final = "\0"
_COMMENT = re.compile(r"[^\r\n]*")


class TokenKind(Enum):
    """The type of a token."""

    KEY = "key"
    ESCAPED_KEY = "escaped key"  # A JSON key that had an escape.
    STRING = "string"
    BOOLEAN = "boolean"
    INTEGER = "integer"
    FLOAT = "float"
    DATE = "date"
    JSON_NULL = "JSON null"
    BARE_NULL = "bare null"  # An unquoted `null` in nats.conf, where it is text.
    VARIABLE = "variable"
    INCLUDE = "include"
    MAP_START = "map start"
    MAP_END = "map end"
    ARRAY_START = "array start"
    ARRAY_END = "array end"
    BLOCK = "block"  # A whole map or array.
    END = "end"


class Block(NamedTuple):
    """A whole map or array, and the index after its closing bracket."""

    value: Value
    end: int


ReadBlock = Callable[[int, int], Block | None]
"""Is given the index of an opening bracket and the number of blocks around it. None leaves the block to the lexer."""


class Token(NamedTuple):
    """A token's unescaped text and source position. Only a BLOCK has a `value`."""

    kind: TokenKind
    text: str
    line: int
    column: int
    value: Value | None = None


class Cursor:
    """A forward-only read position. `pos` may be set directly if no newline is skipped."""

    def __init__(self, text: str, *, has_json_escapes: bool = True) -> None:
        self.text = text
        self.has_json_escapes = has_json_escapes
        self.length = len(text)
        self.pos = 0
        self.is_ascii = text.isascii()
        self._line = 1
        self._line_start = 0  # Index of the preceding newline, which makes columns 1-based.
        self._column_cache = (0, 0)  # Last (index, column) computed, to avoid rescanning long lines.

    def advance(self, end: int) -> None:
        """Move to `end`, counting lines."""
        newlines = self.text.count("\n", self.pos, end)
        if newlines:
            self._line += newlines
            self._line_start = self.text.rfind("\n", self.pos, end)
            self._column_cache = (self._line_start, 0)
        self.pos = end

    def column(self, index: int) -> int:
        """Return the column of `index`, which must be on the current line."""
        if self.is_ascii:
            return index - self._line_start
        cached_index, cached_column = self._column_cache
        if cached_index > index:
            cached_index, cached_column = self._line_start, 0
        self._column_cache = index, cached_column + byte_length(self.text[cached_index:index])
        return self._column_cache[1]

    def peek(self) -> str:
        """Return the current character, or NUL at the end of input."""
        return self.text[self.pos] if self.pos < self.length else END_OF_TEXT

    def skip(self, pattern: re.Pattern[str]) -> str:
        """Skip a match of `pattern` and return the next character."""
        match = pattern.match(self.text, self.pos)
        if match is not None:
            self.advance(match.end())
        return self.peek()

    def skip_comment(self) -> bool:
        """Skip a `#` or `//` comment and return whether there was one."""
        if self.peek() != "#" and not self.text.startswith("//", self.pos):
            return False
        self.skip(_COMMENT)
        return True

    def error(self, detail: str) -> ParseError:
        """Build a parse error for the current line."""
        return ParseError(f"Parse error on line {self._line}: '{detail}'")

    def error_at(self, char: str, detail: str) -> ParseError:
        """Build a parse error for `char`. A newline is reported on the following line."""
        if char == "\n":
            self._line += 1
        return self.error(detail.replace("%c", "\\n" if char == "\n" else char))

    def make_token(self, kind: TokenKind, text: str = "") -> Token:
        """Create a token at the current position."""
        return Token(kind, text, self._line, self.column(self.pos))

    def block_token(self, read_block: ReadBlock | None, *, depth: int) -> Token | None:
        """Skip the block that starts here and return it as one token, if `read_block` can read it."""
        if read_block is None or (block := read_block(self.pos, depth)) is None:
            return None
        self.advance(block.end)
        return Token(TokenKind.BLOCK, "", self._line, self.column(self.pos), block.value)

    def slice_token(self, kind: TokenKind, text: str, *, start: int, end: int, after: int = 0) -> Token:
        """Create a token for the source range `start:end`, and advance to `end` or `after`.

        nats-server derives the column from the end position and the decoded length, so escapes shift it.
        """
        column = self.column(start)
        if end - start != len(text):
            column += byte_length(self.text[start:end]) - byte_length(text)
        self.advance(end)
        token = Token(kind, text, self._line, column)
        if after > end:
            self.advance(after)
        return token
