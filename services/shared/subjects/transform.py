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
from services.shared.wire.integers import parse_int64
from services.shared.wire.quote import quote

TOKENS_MAX: Final = 255
WEIGHT_MAX: Final = 100
_INVALID_SUBJECT: Final = "invalid subject"
_INT32_MIN: Final = -(2**31)
_INT32_MAX: Final = 2**31 - 1
_INT64_MAX: Final = 2**63 - 1
_ASCII_SPACE: Final = " \t\n\r\f"
_ARGUMENTS: Final = re.compile(rf"(.*)\)[{_ASCII_SPACE}]*\}}\}}", re.DOTALL)
"""Matches up to the last `) }}`."""


class _Function(Struct, frozen=True):
    """A mapping function. Each word of its name may be capitalized."""

    words: str
    takes_size: bool = False


@cache
def _opening_regex(function: _Function) -> re.Pattern[str]:
    """Return a regex that matches `{{ name (`."""
    name = "".join(f"[{word[0]}{word[0].upper()}]{word[1:]}" for word in function.words.split())
    return re.compile(rf"\{{\{{[{_ASCII_SPACE}]*{name}[{_ASCII_SPACE}]*\(")


_WILDCARD: Final = _Function("wildcard")
_PARTITION: Final = _Function("partition")
_RANDOM: Final = _Function("random")
_SPLIT: Final = _Function("split")
_FUNCTIONS: Final = (
    _WILDCARD,
    _PARTITION,
    _RANDOM,
    *(_Function(f"{cut} from {side}", takes_size=True) for cut in ("split", "slice") for side in ("left", "right")),
    _SPLIT,
    *(_Function(side, takes_size=True) for side in ("left", "right")),
)
"""In the engine's order, which decides for a token that names several."""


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
        if (number := find_reference(token)) is not None:
            used.append(number)
    if set(used) != set(range(1, wildcard_count(subject) + 1)):
        return f"invalid mapping destination: not using all of the token wildcard(s) in {to}"
    if len(set(used)) < len(used):
        return f"invalid mapping destination: a token wildcard is used twice in {to}"
    return None


def find_reference(token: str) -> int | None:
    """Return the number in `$n` or `{{wildcard(n)}}`, or None for any other token."""
    if token.startswith("$"):
        return parse_int64(token[1:])
    call = _find_call(token) if _is_braced(token) else None
    return parse_int64(call[1][0].strip(_ASCII_SPACE)) if call is not None and call[0] is _WILDCARD else None


def number_wildcards(pattern: str) -> str:
    """Replace each `*` with `$1`, `$2` and so on."""
    numbers = count(1)
    return ".".join(f"${next(numbers)}" if token == "*" else token for token in pattern.split("."))


def local_filter(to: str) -> str:
    """Convert an import's `to` to a filter by replacing wildcard references with `*`."""
    return ".".join("*" if _is_reference(token) else token for token in to.split("."))


def _is_reference(token: str) -> bool:
    return _is_braced(token) or (token.startswith("$") and parse_int64(token[1:]) is not None)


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
    """Return the function and arguments in a token, ignoring whitespace after commas.

    The first opening decides. Trying the later ones would take quadratic time, here and in the engine.
    """
    for function in _FUNCTIONS:
        if (opening := _opening_regex(function).search(token)) is not None:
            arguments = _ARGUMENTS.match(token, opening.end())
            if arguments is None or "\n" in arguments[1]:
                return None
            first, *others = arguments[1].split(",")
            return function, [first, *(other.lstrip(_ASCII_SPACE) for other in others)]
    return None


def _check_references(token: str, *, source: str) -> None:
    """Check `$n` references and function arguments. Other tokens are literals."""
    if token.startswith("$"):
        number = parse_int64(token[1:])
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
    number = parse_int64(text.strip(_ASCII_SPACE))
    if number is None or not minimum <= number <= maximum:
        raise _bad_argument(token)
    return number


def _bad_argument(token: str) -> _TransformError:
    return _invalid_destination("function argument is invalid or in the wrong format", token)


def _invalid_destination(reason: str, token: str | None = None) -> _TransformError:
    where = "" if token is None else f" in {token}"
    return _TransformError(f"invalid mapping destination: {reason}{where}")
