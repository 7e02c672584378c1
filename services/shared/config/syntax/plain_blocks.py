"""Reads a whole map or array several times faster than the lexer and the parser do, if it is written plainly.

A plain block has no escape, float, date, null, include, environment variable, repeated key or multi-line string, and
no mistake. This reader reports nothing. It leaves any other block to the lexer, which offers it the blocks inside.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Final

from natsfleet.shared.config.errors import ParseError
from natsfleet.shared.config.syntax.cursor import Block, Cursor, TokenKind
from natsfleet.shared.config.syntax.scalars import read_scalar
from natsfleet.shared.config.syntax.values import (
    BCRYPT_PREFIX,
    FALSE_WORDS,
    NESTING_MAX,
    TRUE_WORDS,
    VALUES_MAX,
    ConfigMap,
    Source,
    Value,
)
from natsfleet.shared.config.units import parse_integer

# Only single characters are repeated possessively, because Python before 3.11.5 gets that wrong for groups.
_GAP: Final = r"[ \t\r\n]*+(?:(?![#/])|(?:(?:#|//)[^\r\n]*+[ \t\r\n]*+)+)"
_KEY: Final = r'(?:"([^"\\\n]++)"|(?![iI](?i:nclude)[ \t])([\w$][\w$.*>-]*+)(?=[ \t:=]))[ \t]*+[:=]?+[ \t]*+'
_VALUE: Final = r"""(?:"([^"\\\n]*+)"|'([^'\n]*+)'|(\{)|(\[)|([\w$*>-][^\n\r;,\]} \t'\\{\[]*+))"""
# Each matches the end of the previous value, and then the next entry or the end of the block.
_MAP_ENTRY: Final = re.compile(
    rf"(?:(?<=\{{)|(?<!\{{)[ \t]*+(?:[,;\n\r]|(?=[}}#]|//))){_GAP}(?:\}}|{_KEY}{_VALUE})", re.ASCII
).match
_ARRAY_ENTRY: Final = re.compile(
    rf"(?:(?<=\[)|(?<!\[)[ \t]*+(?:[,\n\r]|(?=[\]#]|//))){_GAP}(?:\]|()(){_VALUE})", re.ASCII
).match
_QUOTED_KEY, _BARE_KEY, _QUOTED, _SINGLE_QUOTED, _MAP, _ARRAY, _WORD = range(1, 8)
"""The groups of both patterns."""
_NUMBER_STARTS: Final = frozenset("-0123456789")


class _NotPlainError(Exception):
    """The block must be left to the lexer."""


class PlainBlocks:
    """The plain blocks of one text. `find_variable` searches the maps around the block that is being read."""

    def __init__(self, text: str, *, file: str, is_json: bool, find_variable: Callable[[str], Value | None]) -> None:
        self._text = text
        self._source = Source(text, file=file)
        self._is_json = is_json
        self._find_outside = find_variable
        self._open_maps: list[ConfigMap] = []
        self._not_plain: set[int] = set()
        """Where the blocks start that have failed, so that no text is read again for each level around it."""
        self._end = 0
        """Where the block ends that was read last."""

    def read(self, start: int, depth: int) -> Block | None:
        """Return the block whose bracket is at `start`, inside `depth` others, or None if it is not plain."""
        if start in self._not_plain:
            return None
        read = self._read_map if self._text[start] == "{" else self._read_array
        try:
            value = read(start + 1, depth + 1)
        except _NotPlainError:
            self._open_maps.clear()
            return None
        return Block(value, self._end)

    def _read_map(self, start: int, depth: int) -> Value:
        text, source, pos, size = self._text, self._source, start, 1
        entries: ConfigMap = {}
        self._open_maps.append(entries)
        try:
            while depth < NESTING_MAX and (match := _MAP_ENTRY(text, pos)):
                kind, pos = match.lastindex, match.end()
                if kind is None:
                    if size > VALUES_MAX:
                        break
                    self._open_maps.pop()
                    self._end = pos
                    return Value(entries, source, pos - self._is_json, size)
                if key := match[_BARE_KEY]:
                    offset = match.start(_BARE_KEY)
                else:
                    key, offset = match[_QUOTED_KEY], match.start(_QUOTED_KEY)
                if key in entries:
                    break
                if kind <= _SINGLE_QUOTED:
                    entries[key] = Value(match[kind], source, offset)
                    size += 1
                    continue
                if kind == _WORD:
                    value = self._read_word(match[kind], pos)
                else:
                    value = self._read_map(pos, depth + 1) if kind == _MAP else self._read_array(pos, depth + 1)
                    pos = self._end
                value.offset = offset
                entries[key] = value
                size += value.size
            raise _NotPlainError
        except _NotPlainError:
            self._not_plain.add(start - 1)
            raise

    def _read_array(self, start: int, depth: int) -> Value:
        text, source, pos, size = self._text, self._source, start, 1
        elements: list[Value] = []
        try:
            while depth < NESTING_MAX and (match := _ARRAY_ENTRY(text, pos)):
                kind, pos = match.lastindex, match.end()
                if kind is None:
                    if size > VALUES_MAX:
                        break
                    self._end = pos
                    return Value(elements, source, pos - self._is_json, size)
                if kind <= _SINGLE_QUOTED:
                    value = Value(match[kind], source, match.start(kind))
                elif kind == _WORD:
                    value = self._read_word(match[kind], pos)
                else:
                    value = self._read_map(pos, depth + 1) if kind == _MAP else self._read_array(pos, depth + 1)
                    pos = self._end
                elements.append(value)
                size += value.size
            raise _NotPlainError
        except _NotPlainError:
            self._not_plain.add(start - 1)
            raise

    def _read_word(self, word: str, end: int) -> Value:
        """Read an unquoted scalar that ends at `end`."""
        start, first = end - len(word), word[0]
        if first == "$":
            return self._read_variable(word[1:], start + 1)
        if first in _NUMBER_STARTS:
            return Value(self._read_number(self._text[start : end + 1]), self._source, start)
        if len(word) <= len("false"):
            if word == "null":
                raise _NotPlainError
            if (lower := word.lower()) in TRUE_WORDS or lower in FALSE_WORDS:
                return Value(lower in TRUE_WORDS, self._source, start)
        if self._is_json:  # NaN or Infinity
            raise _NotPlainError
        return Value(word, self._source, start)

    def _read_number(self, word_and_next: str) -> int | str:
        """Read an integer, or a string that starts like one. The character after it helps to decide which it is."""
        cursor = Cursor(word_and_next)
        try:
            token = read_scalar(cursor)
            if token.text == word_and_next[:-1] and cursor.pos == len(token.text):
                if token.kind is TokenKind.INTEGER:
                    return parse_integer(token.text)
                if token.kind is TokenKind.STRING and not self._is_json:
                    return token.text
        except ParseError:
            pass
        raise _NotPlainError

    def _read_variable(self, name: str, offset: int) -> Value:
        if name.startswith(BCRYPT_PREFIX):
            return Value(f"${name}", self._source, offset)
        for entries in reversed(self._open_maps):
            if (found := entries.get(name)) is not None:
                break
        else:
            found = self._find_outside(name)
        if found is None:
            raise _NotPlainError
        found.referenced = True  # The parser does the same if this block turns out not to be plain.
        return Value(found.data, self._source, offset, found.size)
