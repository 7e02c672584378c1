"""Lexer for the nats.conf format.

Errors match nats-server's messages. The parser interprets integer suffixes, variables and includes.

Unlike nats-server, this lexer rejects NUL bytes (treated there as end of file), map keys without a value (dropped
there), an opening quote at the end of the file, and nesting deeper than `NESTING_MAX`.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterator
from enum import Enum
from typing import Final

from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.config.syntax.cursor import END_OF_TEXT, Cursor, ReadBlock, Token, TokenKind
from natsfleet.shared.config.syntax.scalars import read_scalar
from natsfleet.shared.config.syntax.values import NESTING_MAX

# Whitespace as defined by Go; Python's \s matches four more control characters. Characters beyond Latin-1 are kept out
# of the regexes because compiling them takes longer than lexing most files.
_SPACES = re.compile(r"[\t-\r \x85\xa0]*")
_RARE_SPACES: Final = frozenset("\u1680\u2028\u2029\u202f\u205f\u3000") | frozenset(map(chr, range(0x2000, 0x200B)))
_BLANKS = re.compile(r"[ \t]*")
_BARE_KEY = re.compile(r"[^:=\t-\r \x85\xa0]*")
_BARE_INCLUDE = re.compile(r"[^\n\r;} \t]*")

_NOT_AN_INCLUDE: Final = {
    "[": "start of an array",
    "{": "start of a map",
    "(": "start of a block",
    "-": "start of a number",
    "\\": "escape sequence",
    "\n": "new line",
    "\r": "new line",
}


class _Context(Enum):
    """The construct enclosing the current token. WRAP is the optional `{ }` around a whole file."""

    TOP = "top"
    WRAP = "wrap"
    MAP = "map"
    ARRAY = "array"


class Lexer:
    """A state machine lexer. Each state reads at most one token and sets the next state."""

    def __init__(self, text: str, *, has_json_escapes: bool = True, read_block: ReadBlock | None = None) -> None:
        self._read_block = read_block
        self._cursor = Cursor(text, has_json_escapes=has_json_escapes)
        self._contexts: list[_Context] = [_Context.TOP]
        self._state: Callable[[], Token | None] = self._pair_start

    def tokens(self) -> Iterator[Token]:
        """Yield tokens lazily, ending with END. Raise ParseError on invalid input."""
        cursor = self._cursor
        if END_OF_TEXT in cursor.text:
            cursor.advance(cursor.text.index(END_OF_TEXT))
            raise cursor.error("Unexpected NUL byte.")
        try:
            while True:
                token = self._state()
                if token is not None:
                    yield token
                    if token.kind is TokenKind.END:
                        return
        finally:
            del (
                self._state
            )  # It refers to this lexer, which would keep the text and the tree until a garbage collection.

    @property
    def _context(self) -> _Context:
        return self._contexts[-1]

    def _enter(self, context: _Context) -> None:
        if len(self._contexts) > NESTING_MAX:
            raise self._cursor.error(f"Nesting is deeper than {NESTING_MAX} levels.")
        self._contexts.append(context)
        self._cursor.pos += 1

    def _skip_spaces(self) -> str:
        """Skip whitespace, including newlines, and return the next character."""
        cursor = self._cursor
        char = cursor.skip(_SPACES)
        while char in _RARE_SPACES:
            cursor.pos += 1
            char = cursor.skip(_SPACES)
        return char

    # Start of a key-value pair.

    def _pair_start(self) -> Token | None:
        """State before a key, at the top level or in a map."""
        cursor = self._cursor
        char = self._skip_spaces()
        if cursor.skip_comment():
            return None
        if self._context is _Context.MAP:
            return self._map_pair_start(char)
        if char == END_OF_TEXT:
            return cursor.make_token(TokenKind.END)
        if char == "/":
            raise cursor.error("Unexpected EOF.")
        if char == "{":
            self._enter(_Context.WRAP)
        elif char == "}" and self._context is _Context.WRAP:
            self._leave_wrap()
        elif char in ":=":
            raise cursor.error(f"Unexpected key separator '{char}'")
        else:
            return self._key(char)
        return None

    def _map_pair_start(self, char: str) -> Token | None:
        match char:
            case "}":
                return self._end_container(TokenKind.MAP_END)
            case "\0":
                raise self._cursor.error("Unexpected EOF processing map.")
            case "]":
                raise self._cursor.error("Unexpected array end ']' processing map.")
            case ":" | "=":
                raise self._cursor.error(f"Unexpected key separator '{char}'.")
            case "/":
                raise self._cursor.error("Expected a key or a comment, but got '/' instead.")
        return self._key(char)

    def _leave_wrap(self) -> None:
        self._cursor.pos += 1
        self._contexts.pop()
        self._state = self._wrap_end if self._context is _Context.WRAP else self._pair_start

    def _wrap_end(self) -> Token | None:
        """State after the inner `}` of a file wrapped in two pairs of braces."""
        cursor = self._cursor
        char = self._skip_spaces()
        if cursor.skip_comment():
            return None
        if char == "}":
            self._leave_wrap()
        elif char in ",;":
            cursor.pos += 1
            self._state = self._pair_start
        else:
            raise cursor.error(f"Expected a block-level to end with a '}}', but got '{char}' instead.")
        return None

    # Keys.

    def _key(self, char: str) -> Token | None:
        if char in "\"'":
            return self._quoted_key(char)
        cursor, start = self._cursor, self._cursor.pos
        # Any first character is part of the key, even a stray `}` at the end of the file.
        match = _BARE_KEY.match(cursor.text, start + 1)
        end = match.end() if match is not None else start + 1
        if not cursor.is_ascii:
            end = next((at for at in range(start + 1, end) if cursor.text[at] in _RARE_SPACES), end)
        if end == cursor.length and self._context is _Context.MAP:
            raise cursor.error("Unexpected EOF processing map key.")
        token = cursor.slice_token(TokenKind.KEY, cursor.text[start:end], start=start, end=end)
        if token.text.lower() == "include" and end < cursor.length and cursor.peek() not in ":=":
            self._state = self._include
            return None
        self._state = self._key_end
        return token

    def _quoted_key(self, quote: str) -> Token:
        cursor = self._cursor
        start, end = self._quoted(quote)
        if end < 0:
            if self._context is not _Context.MAP:
                raise cursor.error("Unexpected EOF.")
            double = "double " if quote == '"' else ""
            raise cursor.error(f"Unexpected EOF processing {double}quoted map key.")
        self._state = self._key_end
        return cursor.slice_token(TokenKind.KEY, cursor.text[start:end], start=start, end=end, after=end + 1)

    def _quoted(self, quote: str) -> tuple[int, int]:
        """Return the start and end of a quoted string. The end is -1 if it is unterminated."""
        cursor = self._cursor
        start = cursor.pos + 1
        end = cursor.text.find(quote, start)
        if end < 0:
            cursor.advance(cursor.length)
        return start, end

    def _key_end(self) -> Token | None:
        """State between a key and its value: whitespace and at most one separator."""
        cursor = self._cursor
        char = self._skip_spaces()
        in_map = self._context is _Context.MAP
        if char == END_OF_TEXT and not in_map:
            return cursor.make_token(TokenKind.END)
        if char in ":=":
            cursor.pos += 1
        self._state = self._value
        if in_map:
            char = self._skip_spaces()
            if char == ",":
                raise cursor.error('Unexpected map value terminator ",".')
            if char == "}":
                raise cursor.error("Expected a value for the key but found the end of the map.")
        return None

    def _include(self) -> Token:
        cursor = self._cursor
        char = cursor.skip(_BLANKS)
        self._state = self._value_end
        if char.isdecimal():
            raise cursor.error("Expected include value but found start of a number")
        if char in _NOT_AN_INCLUDE:
            raise cursor.error_at(char, f"Expected include value but found {_NOT_AN_INCLUDE[char]}")
        if char not in "\"'":
            start = cursor.pos
            match = _BARE_INCLUDE.match(cursor.text, start)
            end = match.end() if match is not None else start
            return cursor.slice_token(TokenKind.INCLUDE, cursor.text[start:end], start=start, end=end)
        start, end = self._quoted(char)
        if end < 0:
            raise cursor.error(f"Unexpected EOF in {'double ' if char == chr(34) else ''}quoted include")
        return cursor.slice_token(TokenKind.INCLUDE, cursor.text[start:end], start=start, end=end, after=end + 1)

    # Values and their terminators.

    def _value(self) -> Token | None:
        char = self._cursor.skip(_BLANKS)
        self._state = self._value_end
        if char in "[{" and (block := self._cursor.block_token(self._read_block, depth=len(self._contexts) - 1)):
            return block
        if char == "[":
            return self._open(TokenKind.ARRAY_START, _Context.ARRAY, self._array_start)
        if char == "{":
            return self._open(TokenKind.MAP_START, _Context.MAP, self._pair_start)
        return read_scalar(self._cursor)

    def _open(self, kind: TokenKind, context: _Context, state: Callable[[], Token | None]) -> Token:
        self._enter(context)
        self._state = state
        return self._cursor.make_token(kind)

    def _end_container(self, kind: TokenKind) -> Token:
        self._cursor.pos += 1
        self._contexts.pop()
        self._state = self._value_end
        return self._cursor.make_token(kind)

    def _value_end(self) -> Token | None:
        match self._context:
            case _Context.MAP:
                return self._map_value_end()
            case _Context.ARRAY:
                return self._array_value_end()
            case context:
                return self._pair_end(wrapped=context is _Context.WRAP)

    def _pair_end(self, *, wrapped: bool) -> Token | None:
        cursor = self._cursor
        char = cursor.skip(_BLANKS)
        if cursor.skip_comment():
            self._state = self._pair_start
        elif char == "/":
            cursor.pos += 1
        elif char == "}" and wrapped:
            self._leave_wrap()
        elif char in "\n\r;,}" or (char == END_OF_TEXT and not wrapped):
            cursor.advance(min(cursor.pos + 1, cursor.length))
            self._state = self._pair_start
        else:
            level = "block" if wrapped else "top"
            raise cursor.error(
                f"Expected a {level}-level value to end with a new line, comment or EOF, but got '{char}' instead."
            )
        return None

    def _map_value_end(self) -> Token | None:
        cursor = self._cursor
        char = cursor.skip(_BLANKS)
        if cursor.skip_comment():
            return None
        if char == "}":
            return self._end_container(TokenKind.MAP_END)
        if char not in "\n\r;,/":
            raise self._unterminated("map value", "map", "}", char)
        cursor.advance(cursor.pos + 1)
        self._state = self._pair_start
        return None

    def _array_start(self) -> Token | None:
        """State before an array element or the closing bracket."""
        cursor = self._cursor
        char = self._skip_spaces()
        if cursor.skip_comment():
            return None
        if char in ",/":
            raise cursor.error("Unexpected array value terminator ','.")
        if char == "]":
            return self._end_container(TokenKind.ARRAY_END)
        self._state = self._value
        return None

    def _array_value_end(self) -> Token | None:
        cursor = self._cursor
        char = cursor.skip(_BLANKS)
        if cursor.skip_comment():
            return None
        if char == "]":
            return self._end_container(TokenKind.ARRAY_END)
        if char not in ",\n\r":
            raise self._unterminated("array value", "array", "]", char)
        cursor.advance(cursor.pos + 1)
        self._state = self._array_start
        return None

    def _unterminated(self, value: str, container: str, end: str, char: str) -> ParseError:
        article = "an" if container == "array" else "a"
        return self._cursor.error(
            f'Expected {article} {value} terminator "," or {article} {container} terminator "{end}", '
            f"but got '{char}' instead."
        )
