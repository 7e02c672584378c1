"""Parses nats.conf into a tree of values, resolving variables and includes.

Errors match nats-server's messages. Each value records its source position; for a map entry, that is the position of
the key. `VALUES_MAX` prevents exponential growth through variable expansion.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from services.shared.config.errors import ConfigError, ParseError, Position
from services.shared.config.syntax.cursor import Token, TokenKind
from services.shared.config.syntax.includes import IncludeStack, ReadFile, read_text, resolve
from services.shared.config.syntax.lexer import Lexer
from services.shared.config.units import parse_integer

VALUES_MAX: Final = 5_000_000
_BCRYPT: Final = "2a$"
_ENVIRONMENT_KEY: Final = "pk"
_TRUE: Final = frozenset(("true", "on", "yes"))


class Date:
    """A UTC timestamp such as `2026-01-31T12:00:00Z`. Kept as a string because no option accepts one."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text


ConfigMap = dict[str, "Value"]
Data = bool | int | float | str | Date | list["Value"] | ConfigMap


class Value:
    """A value and its source position. `referenced` is set if it was used as a variable."""

    __slots__ = ("at", "data", "referenced", "size")

    def __init__(self, data: Data, *, at: Position, size: int = 1) -> None:
        self.data = data
        self.at = at
        self.size = size
        self.referenced = False


def parse(text: str, *, file: str, environ: Mapping[str, str], read_file: ReadFile) -> ConfigMap:
    """Parse `text`, the content of `file`. Raise ParseError or FileError on failure."""
    return _Parser(file=file, session=_Session(environ, read_file, IncludeStack(file))).run(text)


class _Session:
    """State shared while parsing a file, its includes and its environment variables."""

    def __init__(self, environ: Mapping[str, str], read_file: ReadFile, includes: IncludeStack) -> None:
        self.environ = environ
        self.read_file = read_file
        self.includes = includes
        self.resolving: set[str] = set()  # Environment variables being expanded, for cycle detection.


class _Frame:
    """An unclosed map or array. `key` is the key whose value comes next."""

    __slots__ = ("data", "key", "key_at", "size")

    def __init__(self, data: list[Value] | ConfigMap) -> None:
        self.data = data
        self.key = ""
        self.key_at = Position("", 0, 0)
        self.size = 1


class _Parser:
    def __init__(self, *, file: str, session: _Session) -> None:
        self._file = file
        self._session = session
        self._root: ConfigMap = {}
        self._frames = [_Frame(self._root)]

    def run(self, text: str) -> ConfigMap:
        previous: Token | None = None
        for token in Lexer(text).tokens():
            if token.kind is TokenKind.END:
                # Tolerate a stray trailing `}`, which some generated files have.
                if previous is not None and previous.kind is TokenKind.KEY and previous.text != "}":
                    raise ParseError(f"config is invalid ({self._file}:{token.line}:{token.column})")
                break
            self._handle_token(token)
            previous = token
        return self._root

    def _handle_token(self, token: Token) -> None:
        frame = self._frames[-1]
        match token.kind:
            case TokenKind.KEY:
                frame.key = token.text
                frame.key_at = self._position(token)
            case TokenKind.MAP_START:
                self._frames.append(_Frame({}))
            case TokenKind.ARRAY_START:
                self._frames.append(_Frame([]))
            case TokenKind.MAP_END | TokenKind.ARRAY_END:
                self._frames.pop()
                self._add_value(Value(frame.data, at=self._position(token), size=frame.size))
            case TokenKind.INCLUDE:
                self._include(token)
            case TokenKind.VARIABLE:
                self._add_value(self._variable(token))
            case _:
                self._add_value(Value(_scalar(token), at=self._position(token)))

    def _position(self, token: Token) -> Position:
        return Position(self._file, token.line, token.column)

    def _add_value(self, value: Value) -> None:
        frame = self._frames[-1]
        frame.size += value.size
        if frame.size > VALUES_MAX:
            raise ParseError(f"more than {VALUES_MAX} values after expanding variables")
        if isinstance(frame.data, list):
            frame.data.append(value)
        else:
            value.at = frame.key_at
            frame.data[frame.key] = value

    def _variable(self, token: Token) -> Value:
        """Resolve a variable reference to a new `Value`."""
        name, at = token.text, self._position(token)
        if name.startswith(_BCRYPT):
            return Value(f"${name}", at=at)
        for frame in reversed(self._frames):
            found = frame.data.get(name) if isinstance(frame.data, dict) else None
            if found is not None:
                found.referenced = True
                return Value(found.data, at=at, size=found.size)
        try:
            found = self._from_environment(name)
        except ConfigError as error:
            raise ParseError(
                f"variable reference for '{name}' on line {token.line} could not be parsed: {error}"
            ) from error
        if found is None:
            raise ParseError(f"variable reference for '{name}' on line {token.line} can not be found")
        return Value(found.data, at=at, size=found.size)

    def _from_environment(self, name: str) -> Value | None:
        resolving = self._session.resolving
        if name in resolving:
            raise ParseError(f"variable reference cycle for '{name}'")
        text = self._session.environ.get(name)
        if text is None:
            return None
        resolving.add(name)
        try:
            parsed = _Parser(file=f"${name}", session=self._session).run(f"{_ENVIRONMENT_KEY}={text}")
        finally:
            resolving.discard(name)
        return parsed.get(_ENVIRONMENT_KEY)

    def _include(self, token: Token) -> None:
        try:
            included = self._read_include(resolve(token.text, parent=self._file))
        except ConfigError as error:
            raise ParseError(f"error parsing include file '{token.text}', {error}") from error
        frame = self._frames[-1]
        for key, value in included.items():
            frame.key, frame.key_at = key, value.at
            self._add_value(value)

    def _read_include(self, path: str) -> ConfigMap:
        session = self._session
        session.includes.enter(path)
        try:
            return _Parser(file=path, session=session).run(read_text(path, session.read_file))
        finally:
            session.includes.leave()


def _scalar(token: Token) -> Data:
    match token.kind:
        case TokenKind.STRING:
            return token.text
        case TokenKind.INTEGER:
            return parse_integer(token.text)
        case TokenKind.BOOLEAN:
            return token.text.lower() in _TRUE
        case TokenKind.FLOAT:
            return _parse_float(token.text)
        case TokenKind.DATE:
            return _parse_date(token.text)
    raise AssertionError(f"{token.kind} is not a scalar")


def _parse_float(text: str) -> float:
    if not text.isascii():
        raise ParseError(f"expected float, but got '{text}'")
    value = float(text)
    if value in (float("inf"), float("-inf")):
        raise ParseError(f"float '{text}' is out of the range")
    return value


def _parse_date(text: str) -> Date:
    if text.isascii():
        year, month, day = int(text[:4]), int(text[5:7]), int(text[8:10])
        hour, minute, second = int(text[11:13]), int(text[14:16]), int(text[17:19])
        if 1 <= month <= 12 and 1 <= day <= _days(year, month) and hour < 24 and minute < 60 and second < 60:
            return Date(text)
    raise ParseError(f"expected Zulu formatted DateTime, but got '{text}'")


def _days(year: int, month: int) -> int:
    if month == 2:
        return 29 if year % 4 == 0 and (year % 100 != 0 or year % 400 == 0) else 28
    return 30 if month in (4, 6, 9, 11) else 31
