"""Validates subject mappings, with nats-server's error messages.

The engine compiles and applies mappings by the same rules; checking here lets errors include the file and line. Two
destinations that nats-server accepts are rejected: an empty one, which crashes it, and one with more than `TOKENS_MAX`
tokens.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from functools import cache
from itertools import count
from typing import Final, Protocol

from msgspec import Struct

from services.shared.subjects.tokens import FORBIDDEN, has_full_wildcard, is_valid_subject, wildcard_count
from services.shared.wire.quote import quote

TOKENS_MAX: Final = 255
WEIGHT_MAX: Final = 100
_INVALID_SUBJECT: Final = "invalid subject"
_INT32_MIN: Final = -(2**31)
_INT32_MAX: Final = 2**31 - 1
_INT64_MAX: Final = 2**63 - 1
_INTEGER: Final = re.compile(r"[+-]?[0-9]+")
_ASCII_SPACE: Final = " \t\n\r\f\v"


class _Function(Struct, frozen=True):
    """A mapping function. Each word of its name may be capitalized."""

    words: str
    takes_size: bool = False


@cache
def _call_regex(function: _Function) -> re.Pattern[str]:
    """Return a regex that matches `{{ name ( arguments ) }}` and captures the arguments."""
    name = "".join(f"[{word[0]}{word[0].upper()}]{word[1:]}" for word in function.words.split())
    return re.compile(r"\{\{\s*" + name + r"\s*\((.*)\)\s*\}\}", re.ASCII)


_WILDCARD: Final = _Function("wildcard")
_PARTITION: Final = _Function("partition")
_RANDOM: Final = _Function("random")
_SPLIT: Final = _Function("split")
_SIZED_FUNCTIONS: Final = tuple(
    _Function(words, takes_size=True)
    for words in ("split from left", "split from right", "slice from left", "slice from right", "left", "right")
)
_FUNCTIONS: Final = (_WILDCARD, _PARTITION, _RANDOM, *_SIZED_FUNCTIONS, _SPLIT)


class Destination(Protocol):
    """A mapping destination from the config file or a JWT."""

    @property
    def subject(self) -> str:
        """The destination subject, which may use `$n` and mapping functions."""

    @property
    def weight(self) -> int:
        """The percentage of messages sent here."""

    @property
    def cluster(self) -> str:
        """The cluster this destination applies to; empty for the default."""


class _TransformError(Exception):
    """An invalid mapping destination."""


def find_mapping_error(*, source: str, destinations: Iterable[Destination]) -> str | None:
    """Return the first error in a mapping, or None. The caller adds the context."""
    seen: set[str] = set()
    totals: Counter[str] = Counter()
    for destination in destinations:
        if destination.subject in seen:
            return f"duplicate entry for {quote(destination.subject)}"
        seen.add(destination.subject)
        if not 0 <= destination.weight <= WEIGHT_MAX:
            return "individual weights need to be <= 100"
        totals[destination.cluster] += destination.weight
        if totals[destination.cluster] > WEIGHT_MAX:
            return "total weight needs to be <= 100"
        error = find_transform_error(source=source, destination=destination.subject)
        if error is not None:
            return error
    return None


def find_transform_error(*, source: str, destination: str) -> str | None:
    """Return why `source` cannot be mapped to `destination`, or None if it can."""
    try:
        _check_tokens(destination.split("."))
        if (
            not is_valid_subject(source)
            or source.count(".") >= TOKENS_MAX
            or wildcard_count(destination)
            or has_full_wildcard(source) != has_full_wildcard(destination)
        ):
            return _INVALID_SUBJECT
        for token in destination.split("."):
            _check_references(token, source=source)
    except _TransformError as error:
        return str(error)
    return None


def find_import_error(*, subject: str, to: str) -> str | None:
    """Return why `subject` cannot be imported as `to`, or None if it can.

    `to` must reference each wildcard exactly once, by number (see `number_wildcards`).
    """
    error = find_transform_error(source=subject, destination=to)
    if error is not None:
        return error
    # Requests are mapped in reverse, so such a token would be read as a wildcard reference.
    if any(_is_reference(token) for token in subject.split(".")):
        return _INVALID_SUBJECT
    used: list[int] = []
    for token in to.split("."):
        call = _find_call(token) if _is_braced(token) else None
        if call is not None and call[0] is not _WILDCARD:
            reason = "the only mapping function allowed for import transforms is {{Wildcard()}}"
            return f"invalid mapping destination: {reason} in {token}"
        number = _integer(token[1:]) if token.startswith("$") else None
        if number is None and call is not None:
            number = _integer(call[1][0].strip(_ASCII_SPACE))
        if number is not None:
            used.append(number)
    if set(used) != set(range(1, wildcard_count(subject) + 1)):
        return f"invalid mapping destination: not using all of the token wildcard(s) in {to}"
    if len(set(used)) < len(used):
        return f"invalid mapping destination: a token wildcard is used twice in {to}"
    return None


def number_wildcards(pattern: str) -> str:
    """Replace each `*` with `$1`, `$2` and so on."""
    numbers = count(1)
    return ".".join(f"${next(numbers)}" if token == "*" else token for token in pattern.split("."))


def local_filter(to: str) -> str:
    """Convert an import's `to` to a filter by replacing wildcard references with `*`."""
    return ".".join("*" if _is_reference(token) else token for token in to.split("."))


def _is_reference(token: str) -> bool:
    return _is_braced(token) or (token.startswith("$") and _integer(token[1:]) is not None)


def _check_tokens(tokens: list[str]) -> None:
    """Run the destination checks that do not depend on the source."""
    for index, token in enumerate(tokens):
        if not token:
            raise _invalid_destination("invalid transform")
        if ">" in tokens[:index] or index >= TOKENS_MAX:
            raise _invalid_destination("invalid transform", token)
        if _is_braced(token):
            if _find_call(token) is None:
                raise _invalid_destination("unknown function", token)
        elif not FORBIDDEN.isdisjoint(token):
            raise _invalid_destination("invalid transform")


def _is_braced(token: str) -> bool:
    return len(token) > 4 and token.startswith("{{") and token.endswith("}}")


def _find_call(token: str) -> tuple[_Function, list[str]] | None:
    """Return the function and arguments in a token, ignoring whitespace after commas."""
    for function in _FUNCTIONS:
        match = _call_regex(function).search(token)
        if match is not None:
            first, *others = match[1].split(",")
            return function, [first, *(other.lstrip(_ASCII_SPACE) for other in others)]
    return None


def _check_references(token: str, *, source: str) -> None:
    """Check `$n` references and function arguments. Other tokens are literals."""
    if token.startswith("$"):
        number = _integer(token[1:])
        if number is not None:
            _check_index(number, token, source=source)
        return
    call = _find_call(token) if _is_braced(token) else None
    if call is None:
        return
    function, arguments = call
    if function is _PARTITION:
        indexes = [_number(argument, token) for argument in arguments[1:]]
        _number(arguments[0], token, maximum=_INT32_MAX)
        if has_full_wildcard(source) or wildcard_count(source):
            for index in indexes:
                _check_index(index, token, source=source)
    elif function is _RANDOM:
        if len(arguments) > 1:  # nats-server uses this message for too many arguments too.
            raise _invalid_destination("not enough arguments passed to the function", token)
        _number(arguments[0], token, maximum=_INT32_MAX)
    elif function is _WILDCARD:
        if arguments == [""]:
            raise _invalid_destination("not enough arguments passed to the function", token)
        _check_count(arguments, token, expected=1)
        _check_index(_number(arguments[0], token), token, source=source)
    else:
        _check_count(arguments, token, expected=2)
        index = _number(arguments[0], token)
        if function.takes_size:
            _number(arguments[1], token, minimum=_INT32_MIN, maximum=_INT32_MAX)
        elif not {" ", "."}.isdisjoint(arguments[1]):
            raise _bad_argument(token)
        _check_index(index, token, source=source)


def _check_count(arguments: list[str], token: str, *, expected: int) -> None:
    if len(arguments) < expected:
        raise _invalid_destination("not enough arguments passed to the function", token)
    if len(arguments) > expected:
        raise _invalid_destination("too many arguments passed to the function", token)


def _check_index(index: int, token: str, *, source: str) -> None:
    """Check a wildcard index. As in nats-server, indexes below 1 select the subject's first token."""
    count = wildcard_count(source)
    if not count and not has_full_wildcard(source):
        raise _invalid_destination("wildcard index out of range", token)
    if index > count:
        raise _TransformError(f"invalid mapping destination: wildcard index out of range in {token}: [{index}]")


def _number(text: str, token: str, *, minimum: int = -_INT64_MAX - 1, maximum: int = _INT64_MAX) -> int:
    number = _integer(text.strip(_ASCII_SPACE))
    if number is None or not minimum <= number <= maximum:
        raise _bad_argument(token)
    return number


def _integer(text: str) -> int | None:
    """Parse a signed 64-bit decimal integer, or return None."""
    if _INTEGER.fullmatch(text) is None or len(text) > TOKENS_MAX:
        return None
    number = int(text)
    return number if -_INT64_MAX - 1 <= number <= _INT64_MAX else None


def _bad_argument(token: str) -> _TransformError:
    return _invalid_destination("function argument is invalid or in the wrong format", token)


def _invalid_destination(reason: str, token: str | None = None) -> _TransformError:
    where = "" if token is None else f" in {token}"
    return _TransformError(f"invalid mapping destination: {reason}{where}")
