"""Parses nats.conf into a tree of values, resolving variables and includes.

Errors match nats-server's messages. Each value records its source position; for a map entry, that is the position of
the key. `VALUES_MAX` prevents exponential growth through variable expansion.

A file that is one JSON object is read as JSON, in which `null` leaves an option unset.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from functools import partial
from itertools import count
from typing import Final

from natsfleet.shared.config.errors import MISSING_VARIABLE, ConfigError, NullSecretError, ParseError, Position
from natsfleet.shared.config.syntax.cursor import ReadBlock, Token, TokenKind
from natsfleet.shared.config.syntax.includes import IncludeStack, ReadFile, read_text, resolve
from natsfleet.shared.config.syntax.lexer import Lexer
from natsfleet.shared.config.syntax.values import BCRYPT_PREFIX, TRUE_WORDS, VALUES_MAX, ConfigMap, Data, Date, Value
from natsfleet.shared.config.units import parse_integer
from natsfleet.shared.wire.quote import quote

LARGE_TEXT_CHARS: Final = 4096
"""The lexer has read a shorter text before `plain_blocks` would be imported."""
_ENVIRONMENT_KEY: Final = "pk"
_EXACT_FLOAT_MAX: Final = 2**53
_STARTS_LIKE_JSON = re.compile(r'[ \t\r\n]*\{[ \t\r\n]*"')
_VARIABLE_REFERENCE = re.compile(r"\$\{?[A-Z_][A-Z0-9_]*\}?")
_JSON_ESCAPE = re.compile(r"\\(?:u[0-9a-fA-F]{4}|/)")

# nats-server reads a null as the text "null". For these keys, reading it as unset instead would admit more clients or
# lose track of stored data, and is more likely a missing secret than a choice.
_NEVER_NULL: Final = frozenset(
    " ".join(
        (
            "user username password pass alternate_password token client_token",
            "jwt_cookie user_cookie pass_cookie token_cookie",
            "publish pub import subscribe sub export allow resolver_pinned_accounts account local ca_file",
            "allowed_origins allowed_origin allow_origins allow_origin origins origin",
            "store_dir storedir store data_dir name domain js_domain",
            "key ek encryption_key prev_key prev_ek prev_encryption_key",
        )
    ).split()
)
_LOGIN_SECRETS: Final = frozenset(("password", "pass", "alternate_password", "token", "client_token", "scrape_token"))
_ENCRYPTION_KEYS: Final = frozenset(("key", "ek", "encryption_key"))
_OPTIONAL_SECRETS: Final = frozenset(("alternate_password", "scrape_token"))
"""An empty one of these admits nobody. With any other empty secret, a client needs none."""


class ParseNotes:
    """What the parser noticed, also if it then failed.

    `has_json` is set if a file was read as JSON, and nats-server may therefore read the configuration differently.
    """

    def __init__(self) -> None:
        self.warnings: list[str] = []
        self.has_json = False


def parse(
    text: str,
    *,
    file: str,
    environ: Mapping[str, str],
    read_file: ReadFile,
    notes: ParseNotes | None = None,
    as_nats_server: bool = False,
) -> ConfigMap:
    """Parse `text`, the content of `file`. Raise ParseError or FileError on failure.

    `as_nats_server` turns off everything that was added for JSON.
    """
    session = _Session(environ, read_file, IncludeStack(file), notes or ParseNotes(), as_nats_server=as_nats_server)
    return _Parser(file=file, session=session).run(text, is_main_file=True)


class _Session:
    """State shared while parsing a file, its includes and its environment variables."""

    def __init__(
        self,
        environ: Mapping[str, str],
        read_file: ReadFile,
        includes: IncludeStack,
        notes: ParseNotes,
        *,
        as_nats_server: bool,
    ) -> None:
        self.notes = notes
        self.as_nats_server = as_nats_server
        self.order = count(1)
        self.environ = environ
        self.read_file = read_file
        self.includes = includes
        self.resolving: set[str] = set()  # Environment variables being expanded, for cycle detection.


class _Frame:
    """An unclosed map or array. `key` is the key whose value comes next."""

    __slots__ = ("data", "is_key_escaped", "key", "key_at", "size")

    def __init__(self, data: list[Value] | ConfigMap) -> None:
        self.data = data
        self.key = ""
        self.is_key_escaped = False
        self.key_at = Position("", 0, 0)
        self.size = 1


class _Parser:
    def __init__(self, *, file: str, session: _Session) -> None:
        self._file = file
        self._session = session
        self._root: ConfigMap = {}
        self._frames = [_Frame(self._root)]

    def run(self, text: str, *, is_main_file: bool = False) -> ConfigMap:
        session = self._session
        is_json = not session.as_nats_server and _is_json(text)
        read_block = self._block_reader(text, is_json=is_json)
        if not is_json:
            return self._read(Lexer(text, has_json_escapes=not session.as_nats_server, read_block=read_block).tokens())
        if is_main_file and read_block is not None and (block := read_block(text.index("{"), 0)):
            assert isinstance(block.value.data, dict)
            return block.value.data  # Plain JSON means the same in both syntaxes.
        from natsfleet.shared.config.syntax.json_lexer import json_tokens

        session.notes.has_json = True
        return self._read(json_tokens(text, read_block))

    def _block_reader(self, text: str, *, is_json: bool) -> ReadBlock | None:
        if len(text) < LARGE_TEXT_CHARS:
            return None
        from natsfleet.shared.config.syntax.plain_blocks import PlainBlocks

        return PlainBlocks(text, file=self._file, is_json=is_json, find_variable=partial(_find, self._frames)).read

    def _read(self, tokens: Iterator[Token]) -> ConfigMap:
        previous: Token | None = None
        for token in tokens:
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
            case TokenKind.KEY | TokenKind.ESCAPED_KEY:
                self._key(token)
            case TokenKind.JSON_NULL:
                self._check_null(token)
            case TokenKind.BARE_NULL:
                self._refuse_null_secret()
                self._warn(
                    token, "an unquoted null is read as text; remove the option to leave it unset, or add quotes"
                )
                self._add_value(Value(token.text, self._position(token)))
            case TokenKind.FLOAT if not self._session.as_nats_server:
                self._add_value(Value(_whole_as_integer(_parse_float(token.text)), self._position(token)))
            case TokenKind.MAP_START:
                self._frames.append(_Frame({}))
            case TokenKind.ARRAY_START:
                self._frames.append(_Frame([]))
            case TokenKind.MAP_END | TokenKind.ARRAY_END:
                self._frames.pop()
                self._check_account_name(frame.data)
                self._add_value(Value(frame.data, self._position(token), size=frame.size))
            case TokenKind.BLOCK:
                assert token.value is not None
                self._check_account_name(token.value.data)
                self._add_value(token.value)
            case TokenKind.INCLUDE:
                self._include(token)
            case TokenKind.VARIABLE:
                self._add_value(self._variable(token))
            case _:
                self._add_value(Value(_scalar(token), self._position(token)))

    def _key(self, token: Token) -> None:
        frame = self._frames[-1]
        frame.key, frame.key_at = token.text, self._position(token)
        frame.is_key_escaped = token.kind is TokenKind.ESCAPED_KEY
        if not frame.is_key_escaped and _JSON_ESCAPE.search(token.text):
            self._warn(token, "the escape in this key is not decoded; write the character itself")

    def _check_null(self, token: Token) -> None:
        """Reject a JSON null that cannot simply be left out."""
        frame = self._frames[-1]
        if isinstance(frame.data, list):
            raise ParseError(f"{self._position(token)}: an array cannot contain null")
        self._refuse_null_secret()
        is_of_issuer = {"fleet", "issuers"} <= {each.key.lower() for each in self._frames}  # A rule would match more.
        if is_of_issuer or frame.key.lower() in _NEVER_NULL:
            raise ParseError(f"{frame.key_at}: {quote(frame.key)} is null; give it a value, or leave the key out")

    def _refuse_null_secret(self) -> None:
        """A template writes null for a missing value, and anybody can guess that text."""
        frame = self._frames[-1]
        if frame.key.lower() in _LOGIN_SECRETS:
            raise NullSecretError(f"{frame.key_at}: {quote(frame.key)} is null; give it a value, or leave the key out")
        if frame.key.lower() in _ENCRYPTION_KEYS:
            raise NullSecretError(
                f"{frame.key_at}: {quote(frame.key)} is null; give it a value, "
                'and add prev_key: "null" if a store has been encrypted with that text'
            )

    def _check_account_name(self, block: Data) -> None:
        """Streams are stored under their account's name, in which nats-server and earlier releases keep the escapes."""
        parent = self._frames[-1]
        if parent.is_key_escaped and isinstance(block, dict) and "jetstream" in map(str.lower, block):
            raise ParseError(
                f"{parent.key_at}: the name of an account with JetStream must be written without escapes, "
                f"as {quote(parent.key)}"
            )

    def _warn(self, token: Token, text: str) -> None:
        self._session.notes.warnings.append(f"{self._position(token)}: {text}")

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
            value.place = frame.key_at
            value.order = value.order or next(self._session.order)  # An included value already has its place.
            if (previous := frame.data.get(frame.key)) is not None:
                replaced, previous.replaced = previous.replaced or [], None
                replaced += (previous, *(value.replaced or ()))
                value.replaced = replaced
            frame.data[frame.key] = value

    def _variable(self, token: Token) -> Value:
        """Resolve a variable reference to a new `Value`."""
        value, key = self._look_up(token), self._frames[-1].key.lower()
        if value.data == "" and key in _LOGIN_SECRETS and key not in _OPTIONAL_SECRETS:
            raise ParseError(
                f"the variable {token.text} on line {token.line} must not be empty, because it is a {key}; "
                "give it a value, or remove the option"
            )
        return value

    def _look_up(self, token: Token) -> Value:
        name, at = token.text, self._position(token)
        if name.startswith(BCRYPT_PREFIX):
            return Value(f"${name}", at)
        if (found := _find(self._frames, name)) is not None:
            found.referenced = True
            return Value(found.data, at, size=found.size)
        if self._frames[-1].key.lower() in _LOGIN_SECRETS and name in self._session.environ:
            return Value(self._secret_from_environment(token), at)
        try:
            found = self._from_environment(name)
        except ConfigError as error:
            raise ParseError(
                f"variable reference for '{name}' on line {token.line} could not be parsed: {error}"
            ) from error
        if found is None:
            raise ParseError(f"variable reference for '{name}' on line {token.line} {MISSING_VARIABLE}")
        return Value(found.data, at, size=found.size)

    def _secret_from_environment(self, token: Token) -> str:
        """Read a token or password as a string of this syntax if it is one, and otherwise as it is written."""
        name, text = token.text, self._session.environ[token.text]
        try:
            parsed = self._parse_environment(name, text)
        except ConfigError:
            parsed = {}
        value = parsed.get(_ENVIRONMENT_KEY)
        secret = value.data if value is not None and isinstance(value.data, str) and len(parsed) == 1 else text
        what = self._frames[-1].key.lower()
        rest = text.strip().removeprefix(secret).lstrip() if secret and text.strip().startswith(secret) else ""
        if rest.startswith(("#", "//")):
            self._warn(token, f"the variable {name} ends with a comment, which is not part of the {what}")
        elif rest:
            secret = text  # a character such as `;` would have ended the string
        if secret == text and _VARIABLE_REFERENCE.fullmatch(text):
            self._warn(token, f"the variable {name} seems to name another that is not set; that name is the {what}")
        return secret

    def _from_environment(self, name: str) -> Value | None:
        text = self._session.environ.get(name)
        return None if text is None else self._parse_environment(name, text).get(_ENVIRONMENT_KEY)

    def _parse_environment(self, name: str, text: str) -> ConfigMap:
        resolving = self._session.resolving
        if name in resolving:
            raise ParseError(f"variable reference cycle for '{name}'")
        resolving.add(name)
        try:
            return _Parser(file=f"${name}", session=self._session).run(f"{_ENVIRONMENT_KEY}={text}")
        finally:
            resolving.discard(name)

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


def _is_json(text: str) -> bool:
    if not _STARTS_LIKE_JSON.match(text):
        return False
    from natsfleet.shared.config.syntax.json_lexer import is_json_object  # Lazy import: rarely used.

    return is_json_object(text)


def _find(frames: list[_Frame], name: str) -> Value | None:
    """Return the definition of a variable in the innermost open map that has one."""
    for frame in reversed(frames):
        if isinstance(frame.data, dict) and name in frame.data:
            return frame.data[name]
    return None


def _scalar(token: Token) -> Data:
    match token.kind:
        case TokenKind.STRING:
            return token.text
        case TokenKind.INTEGER:
            return parse_integer(token.text)
        case TokenKind.BOOLEAN:
            return token.text.lower() in TRUE_WORDS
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


def _whole_as_integer(number: float) -> int | float:
    """Return `2097152.0` as an integer, if that leaves the digest unchanged."""
    return int(number) if number.is_integer() and abs(number) < _EXACT_FLOAT_MAX and str(number) != "-0.0" else number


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


def is_same_data(first: Data, second: Data) -> bool:
    """Compare two values, ignoring their positions and the order of keys."""
    if isinstance(first, dict) and isinstance(second, dict):
        return first.keys() == second.keys() and all(is_same_data(first[key].data, second[key].data) for key in first)
    if isinstance(first, list) and isinstance(second, list):
        return len(first) == len(second) and all(
            is_same_data(one.data, other.data) for one, other in zip(first, second, strict=True)
        )
    if isinstance(first, Date) and isinstance(second, Date):
        return first.text == second.text
    return type(first) is type(second) and first == second


def describe_replacement(key: str, value: Value, replaced: Value) -> str:
    """Name both places, but neither value, since either may be a secret."""
    what = "the whole block" if isinstance(replaced.data, dict) else "the value"
    return f"{value.at}: {quote(key)} replaces {what} at {replaced.at}"


def find_replacements(config: ConfigMap) -> list[str]:
    """Return a warning for each value, at any depth, that is lost because its key is repeated."""
    warnings: list[str] = []
    visited: set[int] = set()

    def search(data: Data) -> None:
        if id(data) in visited:
            return
        visited.add(id(data))  # A variable shares its data with every reference to it.
        if isinstance(data, dict):
            for key, value in data.items():
                if value.replaced:
                    warnings.extend(_describe_losses(key, value))
                if not isinstance(value.data, str):
                    search(value.data)
        elif isinstance(data, list):
            for element in data:
                if not isinstance(element.data, str):
                    search(element.data)

    search(config)
    return warnings


def _describe_losses(key: str, value: Value) -> Iterator[str]:
    for replaced in value.replaced or ():
        is_variable = replaced.referenced and value.referenced
        if not is_variable and not is_same_data(replaced.data, value.data):
            yield describe_replacement(key, value, replaced)
