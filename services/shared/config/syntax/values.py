"""The tree of values that the parser builds."""

from __future__ import annotations

from typing import Final

from msgspec import Struct

from natsfleet.shared.config.errors import Position
from natsfleet.shared.telemetry.redaction import repr_without

VALUES_MAX: Final = 5_000_000
NESTING_MAX: Final = 100
BCRYPT_PREFIX: Final = "2a$"
TRUE_WORDS: Final = frozenset(("true", "on", "yes"))
FALSE_WORDS: Final = frozenset(("false", "off", "no"))
_MARK_CHARS: Final = 1024


class Date:
    """A UTC timestamp such as `2026-01-31T12:00:00Z`. Kept as a string because no option accepts one."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


class Source:
    """A file's text, in which positions are worked out only when a message needs them."""

    __slots__ = ("_marks", "_text")

    def __init__(self, text: str, *, file: str) -> None:
        self._text = text
        self._marks = [Position(file, 1, 0)]
        """The position of every `_MARK_CHARS`th character."""

    def locate(self, offset: int) -> Position:
        """Return the position of the character at `offset`."""
        marks, number = self._marks, offset // _MARK_CHARS
        for start in range((len(marks) - 1) * _MARK_CHARS, number * _MARK_CHARS, _MARK_CHARS):
            marks.append(_position_after(marks[-1], self._text[start : start + _MARK_CHARS]))
        return _position_after(marks[number], self._text[number * _MARK_CHARS : offset])


def _position_after(start: Position, text: str) -> Position:
    if newlines := text.count("\n"):
        return Position(start.file, start.line + newlines, byte_length(text[text.rindex("\n") :]))
    return Position(start.file, start.line, start.column + byte_length(text))


def byte_length(text: str) -> int:
    """Return the UTF-8 length of `text`, including surrogate-escaped bytes."""
    return len(text) if text.isascii() else len(text.encode("utf-8", "surrogateescape"))


ConfigMap = dict[str, "Value"]
Data = bool | int | float | str | Date | list["Value"] | ConfigMap


class Value(Struct, eq=False, gc=False):
    """A value and its source position, which is either `place` itself or the `offset` in it.

    `size` counts the values in it after expanding variables, and `referenced` is set if it was used as a variable. In a
    map, `replaced` holds the earlier values of the same key, and `order` never decreases from one definition to the next.
    The garbage collector does not visit values, so none may contain itself.
    """

    data: Data
    place: Position | Source
    offset: int = 0
    size: int = 1
    referenced: bool = False
    replaced: list[Value] | None = None
    order: int = 0

    __repr__ = repr_without("data")

    @property
    def at(self) -> Position:
        return self.place.locate(self.offset) if isinstance(self.place, Source) else self.place
