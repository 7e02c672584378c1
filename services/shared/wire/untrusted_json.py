"""The decoder for all JSON that a client, a peer or a stream can carry.

As in nats-server, each byte of invalid UTF-8 and each escaped lone surrogate becomes U+FFFD, so every decoded string can
be encoded again. Every failure is an `InvalidJsonError`. The limit on depth lets callers walk a value by recursion.
"""

from __future__ import annotations

import json
import re
import sys
from collections.abc import Callable
from functools import cache
from itertools import accumulate
from typing import Any, Final, NoReturn, TypeVar, overload

import msgspec

from natsfleet.shared.wire.quote import quote

T = TypeVar("T")

DEPTH_MAX: Final = 256
"""The deepest nesting of arrays and objects."""
BYTES_MAX: Final = 64 << 20
"""The largest text, unless the caller states another limit."""
BULK_BYTES_MAX: Final = 1 << 30
"""The limit for a monitoring response or a cache file, which can list every connection or certificate."""

_SURROGATE_ESCAPE: Final = re.compile(
    rb"\\(?:\\|u[dD][89abAB][0-9a-fA-F]{2}\\u[dD][c-fC-F][0-9a-fA-F]{2}|(u[dD][89a-fA-F][0-9a-fA-F]{2}))"
)
"""Matches an escaped backslash, a surrogate pair, or a lone surrogate. Only the last sets the group."""
_INVALID_BYTES: Final = dict.fromkeys(range(0xDC80, 0xDD00), "\ufffd")
"""Maps the result of the `surrogateescape` error handler to the replacement character."""
_DEPTH_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_NOT_STRUCTURE: Final = bytes(set(range(256)) - set(b'[]{}"'))
_SYNTAX_CONTEXTS: Final = (
    ("Expecting property name", "looking for beginning of object key string"),
    ("Illegal trailing comma before end of object", "looking for beginning of object key string"),
    ("Expecting ':'", "after object key"),
    ("Expecting ','", "after object key:value pair"),
    ("Extra data", "after top-level value"),
)
"""Maps Python's JSON syntax errors to Go's wording."""


class InvalidJsonError(ValueError):
    """The text is not JSON, exceeds a limit or does not fit the expected type."""


class TruncatedJsonError(InvalidJsonError):
    """The text ends before its value does."""

    def __init__(self) -> None:
        super().__init__("unexpected end of JSON input")


class UnexpectedCharacterError(InvalidJsonError):
    """A syntax error in Go's wording. `offset` counts the characters up to and including the unexpected one."""

    def __init__(self, character: str, *, context: str, offset: int) -> None:
        shown = {"'": "\\'", '"': '"'}.get(character) or quote(character)[1:-1]
        super().__init__(f"invalid character '{shown}' {context}")
        self.offset = offset


def _parse_finite(text: str) -> float:
    """Parse a number. One beyond the range of a float becomes the nearest float, because infinity cannot be encoded."""
    return max(-sys.float_info.max, min(float(text), sys.float_info.max))


def parse_json(text: bytes, *, parse_float: Callable[[str], object] = _parse_finite, bytes_max: int = BYTES_MAX) -> Any:
    """Decode JSON into dicts, lists and scalars. Raise InvalidJsonError."""
    characters = _normalize(text, bytes_max).decode()
    try:
        return _build_parser(parse_float)(characters)
    except json.JSONDecodeError as error:
        raise _syntax_error(characters, error) from None
    except InvalidJsonError:
        raise
    except ValueError:
        raise InvalidJsonError(f"a number has more than {sys.get_int_max_str_digits()} digits") from None


@overload
def decode_json(text: bytes, kind: type[T], *, bytes_max: int = BYTES_MAX) -> T: ...
@overload
def decode_json(text: bytes, kind: object, *, bytes_max: int = BYTES_MAX) -> Any: ...
def decode_json(text: bytes, kind: Any, *, bytes_max: int = BYTES_MAX) -> Any:
    """Decode JSON into a type that msgspec supports. Raise InvalidJsonError."""
    try:
        return _build_typed_decoder(kind)(_normalize(text, bytes_max))
    except msgspec.DecodeError as error:
        raise InvalidJsonError(str(error)) from None


@cache
def _build_parser(parse_float: Callable[[str], object]) -> Callable[[str], Any]:
    return json.JSONDecoder(parse_float=parse_float, parse_constant=_reject_constant).decode


@cache
def _build_typed_decoder(kind: Any) -> Callable[[bytes], Any]:
    return msgspec.json.Decoder(kind).decode


def _reject_constant(name: str) -> NoReturn:
    raise InvalidJsonError(f"{name} is not a valid JSON number")


def _normalize(text: bytes, bytes_max: int) -> bytes:
    """Check the limits, and return valid UTF-8 without lone surrogates."""
    if len(text) > bytes_max:
        raise InvalidJsonError(f"JSON of {len(text)} bytes exceeds the limit of {bytes_max}")
    if len(text) > DEPTH_MAX and text.count(b"[") + text.count(b"{") > DEPTH_MAX and _depth(text) > DEPTH_MAX:
        raise InvalidJsonError(f"JSON is nested more than {DEPTH_MAX} levels deep")
    try:
        text.decode()
    except UnicodeDecodeError:
        text = text.decode(errors="surrogateescape").translate(_INVALID_BYTES).encode()
    if b"\\ud" in text or b"\\uD" in text:
        text = _SURROGATE_ESCAPE.sub(lambda found: rb"\ufffd" if found[1] else found[0], text)
    return text


def _depth(text: bytes) -> int:
    """Return the deepest nesting. The result is exact up to the first syntax error, where every decoder stops."""
    structure = text.replace(b"\\\\", b"").replace(b'\\"', b"").translate(_DEPTH_STEPS, _NOT_STRUCTURE)
    outside_strings = b"".join(structure.replace(b'""', b"").split(b'"')[::2])
    return max(accumulate(memoryview(outside_strings).cast("b")), default=0)


def _syntax_error(text: str, error: json.JSONDecodeError) -> InvalidJsonError:
    offset = error.pos
    if offset >= len(text.rstrip()) or error.msg.startswith("Unterminated string"):
        return TruncatedJsonError()
    if error.msg.startswith("Illegal trailing comma"):  # Python points to the comma, Go to what follows it
        offset = len(text) - len(text[offset + 1 :].lstrip())
    context = next(
        (go_text for python_text, go_text in _SYNTAX_CONTEXTS if error.msg.startswith(python_text)),
        "looking for beginning of value",
    )
    return UnexpectedCharacterError(text[offset], context=context, offset=offset + 1)
